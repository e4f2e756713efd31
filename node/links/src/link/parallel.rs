//! Spreads the primary's stream over the other workers while the link's own worker cannot keep up.
//!
//! That worker then mostly parses and [plans]. A plan runs as the link's task, like one long
//! command: it enters the log, and is acknowledged, only as a whole. Meanwhile the next plan is
//! built from the input that arrives.

use ringfort_apply::plans::{self, PLAN_BYTES_MIN, is_order_free};
use ringfort_engine::locks::lock;
use ringfort_replication::apply::{Plan, Planner};
use ringfort_server::{Client, Connection, Wait, input, start_task};

use crate::Context;
use crate::link::{note_begun, note_ran, settle_link};

/// The period over which a link's load is measured. The link lags if running its commands takes
/// more than half of it.
const PERIOD_US: u64 = 4000;

/// A link's state of parallel apply.
#[derive(Default)]
pub struct ParallelApply {
    is_lagging: bool,
    period_start_us: u64,
    busy_us: u64,
    /// The plan for the front of the connection's input. `Some` only after a plan has started.
    next: Option<Planner>,
    /// A plan has yet to reach the other workers. Receiving or planning now would delay them.
    is_dispatching: bool,
}

impl ParallelApply {
    /// Records that the link's worker has run commands itself from `start_us` to `end_us`.
    pub fn note_busy(&mut self, start_us: u64, end_us: u64) {
        if start_us > self.period_start_us + PERIOD_US {
            self.period_start_us = start_us;
            self.busy_us = 0;
        }
        self.busy_us += end_us - start_us;
        self.is_lagging = self.busy_us > PERIOD_US / 2;
    }

    /// Returns whether a plan has started, but has not reached the other workers yet.
    pub fn is_dispatching(&self) -> bool {
        self.is_dispatching
    }

    /// Returns whether a plan is running, or has just ended.
    pub fn is_active(&self) -> bool {
        self.next.is_some()
    }
}

/// Returns whether the link should try a plan for its next commands.
fn wants_plan<C: Context>(cx: &C, connection: &Connection<C>) -> bool {
    let Some(link) = connection.kind().link() else { return false };
    link.parallel.is_lagging && cx.workers() > 1
}

/// Returns a planner that excludes indexed keys. Their writes may have to wait for an index, and a
/// plan cannot wait.
fn new_planner(cx: &impl Context, database: usize) -> Planner {
    let indexed_keys = cx.keyspace().databases[0].observed_keys();
    plans::new_planner(cx, database).excluding(indexed_keys)
}

/// Extends the next plan with the connection's input, while the previous one runs.
pub fn plan_ahead(connection: &mut Connection<impl Context>) {
    let next = connection.kind_mut().link_mut().filter(|link| !link.parallel.is_dispatching);
    let Some(mut planner) = next.and_then(|link| link.parallel.next.take()) else { return };
    planner.extend(connection.input());
    keep_planner(connection, planner);
}

fn keep_planner(connection: &mut Connection<impl Context>, planner: Planner) {
    if let Some(link) = connection.kind_mut().link_mut() {
        link.parallel.next = Some(planner);
    }
}

fn set_dispatching(connection: &mut Connection<impl Context>, is_dispatching: bool) {
    if let Some(link) = connection.kind_mut().link_mut() {
        link.parallel.is_dispatching = is_dispatching;
    }
}

/// Starts a plan for the front of the input of a link that is not waiting. Returns false if the
/// link must run the input itself. `is_held` tells whether it may start commands.
pub fn start_plan<C: Context>(
    cx: &mut C,
    connection: &mut Connection<C>,
    is_held: fn(&C, &Connection<C>) -> bool,
) -> bool {
    let planner = connection.kind_mut().link_mut().and_then(|link| link.parallel.next.take());
    if !wants_plan(cx, connection) || connection.input().len() < PLAN_BYTES_MIN {
        return false;
    }
    // Log the previous plan now: while the link lags, it is never idle at an iteration's end.
    settle_link(cx, connection);
    let is_busy = connection.is_closing() || connection.session().in_transaction();
    if is_busy || is_held(cx, connection) || !is_order_free(cx) {
        return false;
    }
    let mut planner = planner.unwrap_or_else(|| new_planner(cx, connection.session().database));
    planner.extend(connection.input());
    let plan = planner.finish();
    if plan.bytes < PLAN_BYTES_MIN {
        return false;
    }
    note_ran(connection, plan.bytes);
    connection.consume_input(plan.bytes, |connection, bytes| note_begun(cx, connection, bytes));
    connection.session_mut().database = plan.database;
    keep_planner(connection, new_planner(cx, connection.session().database));
    set_dispatching(connection, true);
    start_task(cx, connection.index(), connection, |client| run_plan(client, plan));
    connection.set_wait(Wait::Task);
    true
}

async fn run_plan(client: Client<impl Context>, plan: Plan) -> Vec<u8> {
    let locked = lock(&client.worker, plan.stripes).await;
    let planning = async {
        client.with_connection(|_, connection| set_dispatching(connection, false));
        // This plans ahead, and receives again.
        input::resumed(&mut *client.worker.borrow_mut(), client.index);
    };
    futures_util::future::join(plans::run_plan(&client.worker, plan, &locked), planning).await;
    locked.release(&client.worker);
    Vec::new()
}

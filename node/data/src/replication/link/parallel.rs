//! Spreads the primary's stream, or an AOF, over the other workers while the link's own worker
//! cannot keep up.
//!
//! That worker then only parses and plans ([`ringfort_replication::apply`]). A plan runs as the
//! link's task, like one long command: it enters the log, and is acknowledged, only as a whole.
//! Meanwhile the next plan is built from the input that arrives.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_config::PropagationError;
use ringfort_core::keyspace::guards::Loan;
use ringfort_engine::Context;
use ringfort_engine::locks::lock;
use ringfort_replication::apply::{Plan, Planner};
use ringfort_server::tasks::on_all_workers;
use ringfort_server::{ConnectionId, Wait, input};

use crate::replication::link::errors::{FatalError, note_failed_plan};
use crate::replication::link::{note_begun, note_ran, settle_link};
use crate::worker::{Client, Connection, Worker};

/// A shorter plan costs more in messages and locks than it saves.
pub const PLAN_BYTES_MIN: usize = 8 << 10;

/// A link lags if running its commands takes more than half of such a period.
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
            (self.period_start_us, self.busy_us) = (start_us, 0);
        }
        self.busy_us += end_us - start_us;
        self.is_lagging = self.busy_us > PERIOD_US / 2;
    }

    pub fn is_dispatching(&self) -> bool {
        self.is_dispatching
    }

    /// Returns whether a plan is running, or has just ended.
    pub fn is_active(&self) -> bool {
        self.next.is_some()
    }
}

/// Returns whether the link should try a plan for its next commands.
fn wants_plan(worker: &Worker, connection: &Connection) -> bool {
    let Some(link) = connection.kind().link() else { return false };
    (link.parallel.is_lagging || link.is_replay()) && worker.server().workers() > 1
}

/// Returns whether nothing observes or depends on the order of commands with different keys.
fn is_order_free(worker: &Worker) -> bool {
    let (settings, keyspace) = (worker.settings(), worker.keyspace());
    let config = &worker.node().config.replication;
    !worker.server().has_monitors()
        && keyspace.settings.notify.is_empty()
        && !keyspace.propagated.enabled
        && (settings.maxmemory == 0 || settings.replica_ignores_maxmemory)
        && config.propagation_error_behavior == PropagationError::Ignore
}

fn new_planner(worker: &Worker, connection: &Connection) -> Planner {
    let shares = worker.server().workers() - 1;
    Planner::new(shares, connection.session().database, worker.settings().databases)
}

/// Extends the next plan with the connection's input, while the previous one runs.
pub fn plan_ahead(connection: &mut Connection) {
    // A closing link has discarded its input.
    let next =
        connection.kind_mut().link_mut().filter(|it| !it.closing && !it.parallel.is_dispatching);
    let Some(mut planner) = next.and_then(|link| link.parallel.next.take()) else { return };
    planner.extend(connection.input());
    keep_planner(connection, planner);
}

fn keep_planner(connection: &mut Connection, planner: Planner) {
    if let Some(link) = connection.kind_mut().link_mut() {
        link.parallel.next = Some(planner);
    }
}

fn set_dispatching(connection: &mut Connection, is_dispatching: bool) {
    if let Some(link) = connection.kind_mut().link_mut() {
        link.parallel.is_dispatching = is_dispatching;
    }
}

/// Starts a plan for the front of the input of a link that is not waiting. Returns false if the
/// link must run the input itself. `is_held` tells whether it may start commands.
pub fn start_plan(
    worker: &mut Worker,
    index: ConnectionId,
    connection: &mut Connection,
    is_held: fn(&Worker, &Connection) -> bool,
) -> bool {
    let planner = connection.kind_mut().link_mut().and_then(|link| link.parallel.next.take());
    if !wants_plan(worker, connection) || connection.input().len() < PLAN_BYTES_MIN {
        return false;
    }
    // Log the previous plan now: while the link lags, it is never idle at an iteration's end.
    settle_link(worker, connection);
    let is_busy = connection.is_closing() || connection.session().in_transaction();
    if is_busy || is_held(worker, connection) || !is_order_free(worker) {
        return false;
    }
    let mut planner = planner.unwrap_or_else(|| new_planner(worker, connection));
    planner.extend(connection.input());
    let plan = planner.finish();
    if plan.bytes < PLAN_BYTES_MIN {
        return false;
    }
    note_ran(connection, plan.bytes);
    connection.consume_input(plan.bytes, note_begun);
    connection.session_mut().database = plan.database;
    keep_planner(connection, new_planner(worker, connection));
    set_dispatching(connection, true);
    worker.node().shared.replication.counters.parallel_commands.fetch_add(plan.commands, Relaxed);
    worker.start_task(index, connection, |client| run_plan(client, Arc::new(plan)));
    connection.set_wait(Wait::Task);
    true
}

async fn run_plan(client: Client, plan: Arc<Plan>) -> Vec<u8> {
    let (locked, commands) = (lock(&client.worker, plan.stripes).await, plan.commands);
    let (loan, context, link_worker) =
        (locked.loan(), client.context(), client.worker.borrow().server().id());
    let apply = move |worker: &mut Worker| {
        // The shares are numbered like the workers, without the link's own.
        let id = worker.server().id();
        let share = (id != link_worker).then(|| id - usize::from(id > link_worker))?;
        apply_share(worker, &plan, share, &loan, context)
    };
    let planning = async {
        // Wake the other workers now, not at the end of this iteration.
        client.worker.borrow_mut().server_mut().mailbox_mut().flush();
        client.with_connection(|_, connection| set_dispatching(connection, false));
        // This plans ahead, and receives again.
        input::resumed(&mut *client.worker.borrow_mut(), client.index);
    };
    let (failures, ()) =
        futures_util::future::join(on_all_workers(&client.worker, apply), planning).await;
    if let Some(failure) = failures.into_iter().flatten().next() {
        note_failed_plan(&mut client.worker.borrow_mut(), failure, commands);
        // Wait for the reads that were admitted before the failure, and have yet to find the locks.
        on_all_workers(&client.worker, |_| ()).await;
    }
    locked.release(&client.worker);
    Vec::new()
}

fn apply_share(
    worker: &mut Worker,
    plan: &Plan,
    share: usize,
    loan: &Loan,
    context: Context,
) -> Option<FatalError> {
    worker.inside(&loan.filter(|stripe| plan.share_of(stripe) == share), |worker| {
        for run in &plan.shares[share] {
            worker.apply_commands(Context { database: run.database, ..context }, &run.commands);
        }
    });
    worker.node_mut().replication.errors.take_pending()
}

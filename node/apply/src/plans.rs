//! Applies a [`Plan`] on several workers, while all of its stripes are locked.
//!
//! A plan is a part of the replication stream, split into partitions. Each stripe (a group of slots
//! with one lock) is in one partition, so a key's commands keep their order. The **planner** is the
//! worker that splits the stream, and its **helpers** each apply one partition.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::table::Command;
use ringfort_config::PropagationError;
use ringfort_core::keyspace::guards::ParkedRef;
use ringfort_engine::CommandContext;
use ringfort_engine::locks::TaskGuard;
use ringfort_replication::apply::{Plan, Planner};
use ringfort_resp::{Batch, Limits, Parser};
use ringfort_server::Handle;
use ringfort_server::tasks::{on_all_workers, on_workers};

use crate::Context;
use crate::errors::{FatalError, note_failed_plan};
use crate::history::adopt_dialect;

/// A shorter plan costs more in messages and locks than it saves.
pub const PLAN_BYTES_MIN: usize = 8 << 10;
/// Planning a SET takes about half as long as applying it, so three helpers keep a planner busy.
const HELPERS_MAX: usize = 3;

/// The number of commands that are parsed, and whose keys are prefetched, at once.
pub(crate) const BATCH_COMMANDS: usize = 64;

/// Returns whether nothing observes or depends on the order of commands with different keys.
pub fn is_order_free(cx: &impl Context) -> bool {
    let settings = cx.settings();
    let keyspace = cx.keyspace();
    let config = &cx.config().replication;
    !cx.has_monitors()
        && keyspace.settings.notify.is_empty()
        // Only a primary with an active log propagates the writes that it runs.
        && !keyspace.propagated.enabled
        // A helper applies its partition in one step, so it cannot wait for a value on disk.
        && cx.cold_reads().is_none()
        && (settings.maxmemory == 0 || settings.replica_ignores_maxmemory)
        && config.propagation_error_behavior == PropagationError::Ignore
}

/// Starts a plan at a point where the stream has selected `database`. With few helpers, this worker
/// has time left after planning, so it gets a partition too.
pub fn new_planner(cx: &impl Context, database: usize) -> Planner {
    let helpers = helpers(cx).count();
    let planner = Planner::new(helpers, database, cx.settings().databases);
    if helpers < HELPERS_MAX { planner.with_own_partition() } else { planner }
}

/// Returns the workers that apply this worker's plans, in the order of their partitions.
fn helpers<C: Context>(cx: &C) -> impl Iterator<Item = usize> + use<C> {
    let planner = cx.id();
    (0..cx.workers()).filter(move |id| *id != planner).take(HELPERS_MAX)
}

/// Applies `plan`, whose stripes are `locked`. An error that must end the stream becomes this
/// worker's [pending one](crate::errors::take_fatal).
pub async fn run_plan<C: Context>(cx: &Handle<C>, plan: Plan, locked: &TaskGuard) {
    let parked_ref = locked.parked_ref();
    let commands = plan.commands;
    let plan = Arc::new(plan);
    let planner = cx.borrow().id();
    let now = cx.borrow().now().wall_ms;
    cx.borrow().stream().shared.parallel_commands.fetch_add(commands, Relaxed);
    let own = async {
        // The helpers have their messages by this point. A sleeping one would not be woken until
        // this event loop iteration ends, after this worker's own partition, so wake them first.
        let cx = &mut *cx.borrow_mut();
        helpers(cx).for_each(|id| cx.waker_of(id).wake());
        if !plan.has_own_partition {
            return None;
        }
        let own_partition = plan.partitions.len() - 1;
        apply_partition(cx, &plan, own_partition, &parked_ref, now)
    };
    let their_plan = Arc::clone(&plan);
    let their_ref = parked_ref.clone();
    let helpers = helpers(&*cx.borrow());
    let theirs = on_workers(cx, helpers, move |cx: &mut C| {
        // The partitions are numbered like the workers, without the planner.
        let partition = cx.id() - usize::from(cx.id() > planner);
        apply_partition(cx, &their_plan, partition, &their_ref, now)
    });
    let (theirs, own) = futures_util::future::join(theirs, own).await;
    if let Some(failure) = theirs.into_iter().flatten().next().or(own) {
        note_failed_plan(&mut *cx.borrow_mut(), failure, commands);
        // A read that passed its checks before the failure may not have reached its lock yet. It
        // would see the half-applied plan once the stripes are unlocked, so wait for every worker:
        // each answers this empty message only between two commands.
        on_all_workers(cx, |_| ()).await;
    }
}

/// Applies one partition of `plan`, and returns the error that must end the stream, if any.
fn apply_partition(
    cx: &mut impl Context,
    plan: &Plan,
    partition: usize,
    parked_ref: &ParkedRef,
    now: i64,
) -> Option<FatalError> {
    let mut batch = Batch::default();
    let mut prepared = Vec::new();
    let mut reply = Vec::new();
    // Servers evaluate some writes differently, so follow the one that produced the stream.
    adopt_dialect(cx);
    // The planner's task holds the locks. This worker uses only its partition's stripes.
    cx.inside(&parked_ref.filter(|stripe| plan.partition_of(stripe) == partition), |cx| {
        for run in &plan.partitions[partition] {
            let context = CommandContext::of_node(run.database, now);
            let mut rest = &run.commands[..];
            while !rest.is_empty() {
                batch.clear();
                let (span, _) =
                    Parser::default().parse(rest, &Limits::NONE, BATCH_COMMANDS, &mut batch);
                assert!(span > 0, "the planner has parsed these commands");
                cx.look_up(run.database, &batch, rest, &mut prepared);
                for (at, prepared) in prepared.iter().enumerate() {
                    let spec = prepared.spec.expect("the planner has looked up this command");
                    let command = Command { spec, args: batch.args(at, rest) };
                    cx.apply_command(context, command, prepared, &mut reply);
                }
                rest = &rest[span..];
            }
        }
    });
    cx.stream_mut().errors.take_pending()
}

//! Delays writes while a [`Throttle`] is behind. The rules are in [`pressure`] for replicas and the
//! AOF, in [`backlog`] for exports, and in [`feed`] for indexes.
//!
//! A worker checks once per iteration in which it has written, and before each write while there is
//! any pressure or export. A delayed command has not started and holds no locks.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use ringfort_commands::cold;
use ringfort_commands::table::{Command, Flags, Handler};
use ringfort_core::keyspace::keys::Caller;
use ringfort_engine::KeyAccess;
use ringfort_engine::tier::WorkerTier;
use ringfort_links::pressure;
use ringfort_migration::backlog;
use ringfort_replication::throttle::Pressure;
use ringfort_server::conditions::{Signal, until_or_deadline, wake_all};
use ringfort_server::holds::{Actions, Throttle};
use ringfort_server::{ConnectionId, Flow, Service, Wait};

use crate::search::feed;
use crate::worker::{Connection, Worker, WorkerHandle};

/// Delayed writes are retried after this time. A stalled target or a failing disk causes no event.
const STALL_CHECK_US: u64 = 100_000;

/// One worker's state of the throttle.
#[derive(Default)]
pub struct WriteThrottle {
    /// The running waits of [`shared_relief`], each with the signal that resumes its connections.
    relief: BTreeMap<Throttle, Signal>,
    /// How often an export has caught up or ended.
    export_steps: u64,
}

/// Makes the connection wait if its command must be delayed. Returns `None` if it may proceed.
#[cold]
pub fn delay_write(
    worker: &mut Worker,
    index: ConnectionId,
    connection: &Connection,
    command: &Command,
) -> Option<Flow> {
    let writes = connection.session().runs_any(command, |it| worker.may_write(it));
    if !writes {
        return None;
    }
    let session = connection.session();
    // A promotion or a shutdown waits for the rest of the stream, which is short.
    if session.caller.is_primary && !worker.node().shared.replication.follower().is_following() {
        return None;
    }
    let action = if session.caller.is_primary { Actions::STREAM } else { Actions::CHANGE };
    if action == Actions::CHANGE {
        // With one worker, writes would otherwise be published only once per iteration.
        worker.publish_propagated();
    }
    let mut throttles = Throttle::ALL.into_iter().filter(|throttle| throttle.delays(action));
    let relief =
        throttles.find_map(|throttle| relief_if_behind(worker, throttle, connection, command))?;
    Some(worker.server_mut().suspend(index, Wait::Backlog, relief))
}

/// Returns what `command` must wait for, if `throttle` is behind with writes like it.
fn relief_if_behind(
    worker: &mut Worker,
    throttle: Throttle,
    connection: &Connection,
    command: &Command,
) -> Option<LocalBoxFuture<'static, ()>> {
    let session = connection.session();
    match throttle {
        Throttle::Export => {
            if !session.runs_any(command, |it| worker.may_write(it) && backlog::delays(worker, it))
            {
                return None;
            }
            let steps = worker.node().throttle.export_steps;
            Some(shared_relief(worker, throttle, move |worker| wait_for_export(worker, steps)))
        }
        Throttle::LogReader => {
            if !worker.node().replication.is_pressured()
                || pressure::update(worker) != Pressure::Full
            {
                return None;
            }
            worker.node().shared.replication.counters().throttled_writes.fetch_add(1, Relaxed);
            Some(shared_relief(worker, throttle, async |worker| {
                pressure::wait_for_relief(&worker).await
            }))
        }
        Throttle::Index if worker.node().search.is_behind => {
            Some(feed::delay(worker, connection, command)?.boxed_local())
        }
        Throttle::Index => None,
        Throttle::Tier => {
            let is_behind = worker.tier().is_some_and(|tier| waits_for(tier, session.caller));
            if !is_behind || !session.runs_any(command, needs_memory) {
                return None;
            }
            Some(shared_relief(worker, throttle, wait_for_tier))
        }
    }
}

/// Deleting keys needs no memory, but any write that loads a value does.
fn needs_memory(command: &Command) -> bool {
    command.spec.flags.contains(Flags::DENYOOM)
        || matches!(command.spec.handler, Handler::Script(_))
        || cold::value_keys(command).next().is_some()
}

/// Whether `caller` waits for the tier. A client gets an error instead while the disk fails.
fn waits_for(tier: &WorkerTier, caller: Caller) -> bool {
    tier.is_behind() && (caller.is_primary || tier.check_disk().is_ok())
}

/// Returns the end of `throttle`'s wait. One task does the `waiting`, however many connections are
/// delayed.
fn shared_relief<F: Future<Output = ()> + 'static>(
    worker: &mut Worker,
    throttle: Throttle,
    waiting: impl FnOnce(WorkerHandle) -> F,
) -> LocalBoxFuture<'static, ()> {
    let signals = &mut worker.node_mut().throttle.relief;
    let is_first = !signals.contains_key(&throttle);
    let relief = signals.entry(throttle).or_default().next();
    if is_first {
        let handle = worker.server().handle();
        let waiting = waiting(handle.clone());
        worker.server_mut().spawn(async move {
            waiting.await;
            let signal = handle.borrow_mut().node_mut().throttle.relief.remove(&throttle);
            signal.expect("only this task ends the wait").raise();
        });
    }
    relief.boxed_local()
}

/// Waits until an export has made progress since it had made `steps`.
async fn wait_for_export(worker: WorkerHandle, steps: u64) {
    // The worker that sends the full queue may be idle.
    wake_all(&mut *worker.borrow_mut());
    wait_briefly(&worker, move |worker| worker.node().throttle.export_steps != steps).await;
}

async fn wait_for_tier(worker: WorkerHandle) {
    wait_briefly(&worker, |worker| !worker.is_short_of_room()).await;
}

async fn wait_briefly(worker: &WorkerHandle, condition: impl Fn(&mut Worker) -> bool + 'static) {
    let deadline_us = worker.borrow().server().now().mono_us + STALL_CHECK_US;
    until_or_deadline(worker, deadline_us, condition).await;
}

/// Resumes the writers that an export has delayed. They wait again if it is still behind.
pub fn retry_throttled(worker: &mut Worker) {
    worker.node_mut().throttle.export_steps += 1;
}

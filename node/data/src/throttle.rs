//! Delays clients' writes while a replica, the AOF, a slot export, an index or the tier is behind.
//! The rules are in [`pressure`] for replicas and the AOF, in [`backlog`] for exports, and in [`feed`]
//! for indexes. A primary's stream waits only for an index or the tier.
//!
//! A worker checks once per iteration in which it has written, and before each write while there is
//! any pressure or export. A delayed command has not started and holds no locks.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::cold;
use ringfort_commands::table::{Command, Flags, Handler};
use ringfort_core::keyspace::keys::Caller;
use ringfort_engine::KeyAccess;
use ringfort_engine::tier::WorkerTier;
use ringfort_links::pressure;
use ringfort_migration::backlog;
use ringfort_replication::throttle::Pressure;
use ringfort_server::conditions::{Signal, until_or_deadline, wake_all};
use ringfort_server::{ConnectionId, Flow, Service, Wait};

use crate::search::feed;
use crate::worker::{Connection, Worker, WorkerHandle};

/// Delayed writes are retried after this time. A stalled target or a failing disk causes no event.
const STALL_CHECK_US: u64 = 100_000;

/// One worker's state of the throttle.
#[derive(Default)]
pub struct WriteThrottle {
    /// For each [`Cause`] that delays connections, the signal that resumes them.
    relief: [Option<Signal>; 3],
    /// How often an export has caught up or ended.
    export_steps: u64,
}

#[derive(Clone, Copy)]
enum Cause {
    /// A replica or the AOF, which delays all writes.
    LogReader,
    Export,
    Tier,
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
    if !session.caller.is_primary {
        // With one worker, writes would otherwise be published only once per iteration.
        worker.publish_propagated();
        if session.runs_any(command, |it| worker.may_write(it) && backlog::delays(worker, it)) {
            return Some(wait_for(worker, index, Cause::Export));
        }
        if worker.node().replication.is_pressured() && pressure::update(worker) == Pressure::Full {
            worker.node().shared.replication.counters().throttled_writes.fetch_add(1, Relaxed);
            return Some(wait_for(worker, index, Cause::LogReader));
        }
    }
    if worker.node().search.is_behind
        && let Some(room) = feed::delay(worker, connection, command)
    {
        return Some(worker.server_mut().suspend(index, Wait::Backlog, room));
    }
    // Deleting keys needs no memory, but any write that loads a value does.
    let adds_data = |it: &Command| {
        it.spec.flags.contains(Flags::DENYOOM)
            || matches!(it.spec.handler, Handler::Script(_))
            || cold::value_keys(it).next().is_some()
    };
    if worker.tier().is_some_and(|tier| waits_for(tier, session.caller))
        && session.runs_any(command, adds_data)
    {
        return Some(wait_for(worker, index, Cause::Tier));
    }
    None
}

/// Whether `caller` waits for the tier. A client gets an error instead while the disk fails.
fn waits_for(tier: &WorkerTier, caller: Caller) -> bool {
    tier.is_behind() && (caller.is_primary || tier.check_disk().is_ok())
}

/// Suspends a connection. One task watches each cause, however many connections it delays.
fn wait_for(worker: &mut Worker, index: ConnectionId, cause: Cause) -> Flow {
    let signal = &mut worker.node_mut().throttle.relief[cause as usize];
    let is_first = signal.is_none();
    let relief = signal.get_or_insert_default().next();
    if is_first {
        let task = watch(worker.server().handle(), cause, worker.node().throttle.export_steps);
        worker.server_mut().spawn(task);
    }
    worker.server_mut().suspend(index, Wait::Backlog, relief)
}

async fn watch(worker: WorkerHandle, cause: Cause, export_steps: u64) {
    let deadline_us = worker.borrow().server().now().mono_us + STALL_CHECK_US;
    match cause {
        Cause::LogReader => pressure::wait_for_relief(&worker).await,
        Cause::Export => {
            // The worker that sends the full queue may be idle.
            wake_all(&mut *worker.borrow_mut());
            let has_moved =
                move |worker: &mut Worker| worker.node().throttle.export_steps != export_steps;
            until_or_deadline(&worker, deadline_us, has_moved).await;
        }
        Cause::Tier => {
            let has_room = |worker: &mut Worker| !worker.is_short_of_room();
            until_or_deadline(&worker, deadline_us, has_room).await;
        }
    }
    let relief = worker.borrow_mut().node_mut().throttle.relief[cause as usize].take();
    relief.expect("only this task ends the wait").raise();
}

/// Resumes the writers that an export has delayed. They wait again if it is still behind.
pub fn retry_throttled(worker: &mut Worker) {
    worker.node_mut().throttle.export_steps += 1;
}

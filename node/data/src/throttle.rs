//! Delays clients' writes while a replica, the AOF or a slot export is behind. The rules are in
//! [`ringfort_replication::throttle`] for replicas, and in [`backlog`] for exports.
//!
//! A worker checks once per iteration in which it has written, and before each write while there is
//! any pressure or export. A delayed command has not started and holds no locks.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::table::Command;
use ringfort_replication::throttle::{Pressure, Produced};
use ringfort_server::conditions::{until, wake_all};
use ringfort_server::tasks::sleep_ms;
use ringfort_server::{ConnectionId, Flow, Service, Wait, lock};

use crate::slot_moves::backlog;
use crate::worker::{Connection, Worker};

/// Delayed writes are retried when an export has caught up or ended. This timer covers a target
/// that has stalled, which sends nothing.
const STALL_CHECK_MS: u64 = 100;

/// One worker's state of the throttle.
#[derive(Default)]
pub struct WriteThrottle {
    must_check: bool,
    /// For each [`Cause`], the delayed connections and whether a task will resume them.
    delayed: [Vec<ConnectionId>; 2],
    has_task: [bool; 2],
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// A replica or the AOF, which delays all writes.
    LogReader,
    Export,
}

impl WriteThrottle {
    #[inline]
    pub fn must_check(&self) -> bool {
        self.must_check
    }
}

/// Returns the lower of the two values of `client-output-buffer-limit replica`, if there is any.
pub fn output_limit_bytes(worker: &Worker) -> Option<u64> {
    let limit = worker.server().settings().output_replica;
    [limit.hard_bytes as u64, limit.soft_bytes as u64].into_iter().filter(|it| *it > 0).min()
}

pub fn produced(worker: &Worker) -> Produced {
    let workers = worker.shared().workers.iter();
    Produced {
        log_end: worker.node().shared.history.log.end(),
        old_value_bytes: workers.map(|it| it.handed_over_bytes.load(Relaxed) as u64).sum(),
    }
}

fn pressure(worker: &Worker) -> Pressure {
    if worker.node().persistence.aof.delays_writes() {
        return Pressure::Full;
    }
    let replication = &worker.node().shared.replication;
    if !replication.may_throttle.load(Relaxed) {
        return Pressure::None;
    }
    let (produced, now_ms) = (produced(worker), worker.server().now().mono_ms());
    let replicas = replication.replicas();
    let pressures = replicas.iter().map(|it| lock(&it.throttle).pressure(produced, now_ms));
    pressures.max().unwrap_or(Pressure::None)
}

/// Called after this worker has appended to the log.
pub fn update_pressure(worker: &mut Worker) -> Pressure {
    let found = pressure(worker);
    worker.node_mut().throttle.must_check = found != Pressure::None;
    found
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
    if !writes || connection.session().caller.is_primary {
        return None;
    }
    // With one worker, writes would otherwise be published only once per iteration.
    worker.publish_propagated();
    let cause = if connection.session().runs_any(command, |it| backlog::delays(worker, it)) {
        Cause::Export
    } else if worker.node().throttle.must_check && update_pressure(worker) == Pressure::Full {
        worker.node().shared.replication.counters.throttled_writes.fetch_add(1, Relaxed);
        Cause::LogReader
    } else {
        return None;
    };
    let throttle = &mut worker.node_mut().throttle;
    let is_first = throttle.delayed[cause as usize].is_empty();
    throttle.delayed[cause as usize].push(index);
    if !std::mem::replace(&mut throttle.has_task[cause as usize], true) {
        resume_later(worker, cause);
    }
    if is_first && cause == Cause::Export {
        // The worker that sends the full queue may be idle.
        wake_all(worker);
    }
    Some(Flow::Wait(Wait::Backlog))
}

fn resume_later(worker: &mut Worker, cause: Cause) {
    if cause == Cause::LogReader {
        worker.node().shared.replication.throttled_workers.fetch_add(1, Relaxed);
    }
    let handle = worker.server().handle();
    worker.server_mut().spawn(async move {
        if cause == Cause::LogReader {
            // A stalled replica sends no event, but periodic work makes the worker check this.
            until(&handle, |worker| pressure(worker) != Pressure::Full).await;
            handle.borrow().node().shared.replication.throttled_workers.fetch_sub(1, Relaxed);
        } else {
            sleep_ms(&handle, STALL_CHECK_MS).await;
        }
        let mut worker = handle.borrow_mut();
        worker.node_mut().throttle.has_task[cause as usize] = false;
        resume(&mut worker, cause);
    });
}

fn resume(worker: &mut Worker, cause: Cause) {
    for index in std::mem::take(&mut worker.node_mut().throttle.delayed[cause as usize]) {
        worker.server_mut().end_wait(index, Wait::Backlog);
    }
}

/// Resumes the writers that an export has delayed. They wait again if it is still behind.
pub fn retry_throttled(worker: &mut Worker) {
    resume(worker, Cause::Export);
}

/// Called after a send to a replica.
pub fn wake_writers(worker: &mut Worker) {
    let is_delaying = worker.node().shared.replication.throttled_workers.load(Relaxed) > 0;
    if is_delaying && pressure(worker) != Pressure::Full {
        wake_all(worker);
    }
}

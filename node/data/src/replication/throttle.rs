//! Delays clients' writes while a replica or the AOF is behind. [`ringfort_replication::throttle`]
//! has the rules for replicas.
//!
//! A worker checks once per iteration in which it has written, and before each write while there is
//! any pressure. A delayed command has not started and holds no locks.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::table::Command;
use ringfort_replication::throttle::{Pressure, Produced};
use ringfort_server::conditions::{until, wake_all};
use ringfort_server::{ConnectionId, Flow, Service, Wait, lock};

use crate::worker::{Connection, Worker};

/// One worker's state of the throttle.
#[derive(Default)]
pub struct Writers {
    must_check: bool,
    delayed: Vec<ConnectionId>,
}

impl Writers {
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
pub fn check_after_writes(worker: &mut Worker) {
    worker.node_mut().replication.writers.must_check = pressure(worker) != Pressure::None;
}

/// Makes the connection wait if its command writes while a replica or the AOF is too far behind.
/// Returns `None` if it may proceed.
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
    // With one worker, writes would otherwise reach the log only once per iteration.
    worker.publish_propagated();
    let found = pressure(worker);
    let writers = &mut worker.node_mut().replication.writers;
    writers.must_check = found != Pressure::None;
    if found != Pressure::Full {
        return None;
    }
    writers.delayed.push(index);
    if writers.delayed.len() == 1 {
        resume_when_relieved(worker);
    }
    worker.node().shared.replication.counters.throttled_writes.fetch_add(1, Relaxed);
    Some(Flow::Wait(Wait::Backlog))
}

/// A stalled replica sends no event, but periodic work makes the worker check the condition.
fn resume_when_relieved(worker: &mut Worker) {
    worker.node().shared.replication.throttled_workers.fetch_add(1, Relaxed);
    let handle = worker.server().handle();
    worker.server_mut().spawn(async move {
        until(&handle, |worker| pressure(worker) != Pressure::Full).await;
        let mut worker = handle.borrow_mut();
        worker.node().shared.replication.throttled_workers.fetch_sub(1, Relaxed);
        for index in std::mem::take(&mut worker.node_mut().replication.writers.delayed) {
            worker.server_mut().end_wait(index, Wait::Backlog);
        }
    });
}

/// Called after a send to a replica.
pub fn wake_writers(worker: &mut Worker) {
    let is_delaying = worker.node().shared.replication.throttled_workers.load(Relaxed) > 0;
    if is_delaying && pressure(worker) != Pressure::Full {
        wake_all(worker);
    }
}

//! Waiting for replicas to acknowledge a replication offset, for WAIT, SHUTDOWN and FAILOVER.
//!
//! Each of these requests an acknowledgement (REPLCONF GETACK) and rechecks the replicas whenever
//! one arrives ([`next_ack`]).

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use ringfort_server::calls::Answer;
use ringfort_server::{Role, lock};

use crate::replication::ReplicaStage;
use crate::replication::publish::{append_during_pause, append_keyless};
use crate::shared::Shared;
use crate::worker::{Worker, WorkerHandle};

const GETACK: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n";

/// The tasks to wake when any replica acknowledges, as pairs of worker index and one-shot wait ID.
#[derive(Debug, Default)]
pub struct AckWaiters(Mutex<BTreeSet<(usize, u64)>>);

/// Counts the online replicas that have acknowledged `offset`.
pub fn replicas_at(worker: &Worker, offset: u64) -> usize {
    let replicas = worker.node().shared.replication.replicas();
    let there = |replica: &&Arc<super::Replica>| {
        replica.stage() == ReplicaStage::Online && replica.ack.load(Relaxed) >= offset
    };
    replicas.iter().filter(there).count()
}

/// Counts the online replicas that have synced their AOF up to `offset`.
pub fn replicas_synced_at(worker: &Worker, offset: u64) -> usize {
    let replicas = worker.node().shared.replication.replicas();
    let there = |replica: &&Arc<super::Replica>| {
        replica.stage() == ReplicaStage::Online && replica.synced.load(Relaxed) >= offset
    };
    replicas.iter().filter(there).count()
}

/// Wakes all tasks that wait for acknowledgements from replicas, such as WAIT, so that they
/// recheck their condition.
pub fn wake_ack_waiters(worker: &mut Worker) {
    let calls = std::mem::take(&mut *lock(&worker.node().shared.replication.acks.0));
    for (to, number) in calls {
        worker.post(to, move |worker| worker.server_mut().calls_mut().finish(number, ()));
    }
}

/// Requests an acknowledgement from all replicas. If the stream is paused, the request is sent
/// when it resumes. Replicas also acknowledge once per second unprompted.
pub fn request_acks(worker: &mut Worker) {
    worker.publish_propagated();
    if !worker.node().replication.held.ends_with(GETACK) {
        append_keyless(worker, GETACK);
    }
}

/// Appends REPLCONF GETACK to the replication log immediately, for a caller that has paused the
/// stream itself. The request advances the log's end, which the caller must account for.
pub fn request_last_acks(worker: &mut Worker) {
    worker.publish_propagated();
    append_during_pause(worker, GETACK);
}

/// A wait for the next acknowledgement from any replica; see [`next_ack`].
pub struct NextAck {
    worker: WorkerHandle,
    shared: Arc<Shared>,
    /// The index of the worker that waits for a replica's acknowledgement, and the ID of its
    /// one-shot wait.
    call: (usize, u64),
    answer: Answer,
}

/// Registers a wait that ends when a replica acknowledges, connects or disconnects, when this node
/// becomes a replica, or at `deadline_ms` on the monotonic clock. Check the awaited condition
/// between this call and [`NextAck::arrives`]. Returns `None` if the deadline has passed.
pub fn next_ack(worker: &WorkerHandle, deadline_ms: Option<u64>) -> Option<NextAck> {
    let now_ms = ringfort_net::clock::monotonic_us() / 1000;
    if deadline_ms.is_some_and(|deadline_ms| deadline_ms <= now_ms) {
        return None;
    }
    let mut borrowed = worker.borrow_mut();
    let (number, answer) = borrowed.server_mut().calls_mut().expect();
    if let Some(deadline_ms) = deadline_ms {
        borrowed.server_mut().calls_mut().limit(number, deadline_ms.saturating_mul(1000));
    }
    let shared = Arc::clone(&borrowed.node().shared);
    let call = (borrowed.server().id(), number);
    lock(&shared.replication.acks.0).insert(call);
    Some(NextAck { worker: worker.clone(), shared, call, answer })
}

impl NextAck {
    /// Returns the ID of the one-shot wait on this worker. Completing it ends the wait for a
    /// replica's acknowledgement.
    pub fn call(&self) -> u64 {
        self.call.1
    }

    pub async fn arrives(mut self) {
        (&mut self.answer).await;
    }
}

/// Unregisters the wait for a replica's acknowledgement. Most waits time out, and on a primary
/// without replicas nothing else would ever remove them.
impl Drop for NextAck {
    fn drop(&mut self) {
        lock(&self.shared.replication.acks.0).remove(&self.call);
        self.worker.borrow_mut().server_mut().calls_mut().forget(self.call.1);
    }
}

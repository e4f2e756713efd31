//! Waiting for replicas to acknowledge a replication offset, for WAIT, SHUTDOWN and FAILOVER.
//!
//! Each of these requests an acknowledgement (REPLCONF GETACK) and rechecks the replicas whenever
//! one arrives ([`next_ack`]).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::{FutureExt, LocalBoxFuture, select};
use ringfort_server::Handle;
use ringfort_server::calls::Answer;

use crate::publish::{append_during_pause, append_keyless};
use crate::{Context, ReplicaStage};

const GETACK: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n";

/// Counts the online replicas that have acknowledged `offset`.
pub fn replicas_at(cx: &impl Context, offset: u64) -> usize {
    let replicas = cx.replication().shared.replicas();
    let has_offset = |replica: &&Arc<super::Replica>| {
        replica.stage() == ReplicaStage::Online && replica.ack.load(Relaxed) >= offset
    };
    replicas.iter().filter(has_offset).count()
}

/// Counts the online replicas that have synced their AOF up to `offset`.
pub fn replicas_synced_at(cx: &impl Context, offset: u64) -> usize {
    let replicas = cx.replication().shared.replicas();
    let has_offset = |replica: &&Arc<super::Replica>| {
        replica.stage() == ReplicaStage::Online && replica.synced.load(Relaxed) >= offset
    };
    replicas.iter().filter(has_offset).count()
}

/// Wakes all tasks that wait for acknowledgements from replicas, such as WAIT, so that they
/// recheck their condition.
pub fn wake_ack_waiters(cx: &mut impl Context) {
    cx.replication().shared.acks.raise();
}

/// Requests an acknowledgement from all replicas. If the stream is paused, the request is sent
/// when it resumes. Replicas also acknowledge once per second unprompted.
pub fn request_acks(cx: &mut impl Context) {
    cx.publish_propagated();
    if !cx.replication().held.ends_with(GETACK) {
        append_keyless(cx, GETACK);
    }
}

/// Appends REPLCONF GETACK to the replication log immediately, for a caller that has paused the
/// stream itself. The request advances the log's end, which the caller must account for.
pub fn request_last_acks(cx: &mut impl Context) {
    cx.publish_propagated();
    append_during_pause(cx, GETACK);
}

/// A wait for the next acknowledgement from any replica; see [`next_ack`].
pub struct NextAck<C: Context> {
    cx: Handle<C>,
    ack: LocalBoxFuture<'static, ()>,
    /// The one-shot wait that ends at the deadline.
    call: u64,
    answer: Answer,
}

/// Registers a wait that ends when a replica acknowledges, connects or disconnects, when this node
/// becomes a replica, or at `deadline_ms` on the monotonic clock. Check the awaited condition
/// between this call and [`NextAck::arrives`]. Returns `None` if the deadline has passed.
pub fn next_ack<C: Context>(cx: &Handle<C>, deadline_ms: Option<u64>) -> Option<NextAck<C>> {
    let now_ms = ringfort_net::clock::monotonic_us() / 1000;
    if deadline_ms.is_some_and(|deadline_ms| deadline_ms <= now_ms) {
        return None;
    }
    let mut borrowed = cx.borrow_mut();
    let (number, answer) = borrowed.calls().expect();
    if let Some(deadline_ms) = deadline_ms {
        borrowed.calls().limit(number, deadline_ms.saturating_mul(1000));
    }
    let ack = borrowed.replication().shared.acks.next().boxed_local();
    Some(NextAck { cx: cx.clone(), ack, call: number, answer })
}

impl<C: Context> NextAck<C> {
    /// Returns the ID of the one-shot wait on this worker. Completing it ends the wait for a
    /// replica's acknowledgement.
    pub fn call(&self) -> u64 {
        self.call
    }

    /// Waits for the acknowledgement, or for another event that [`next_ack`] lists.
    pub async fn arrives(mut self) {
        select(&mut self.ack, &mut self.answer).await;
    }
}

impl<C: Context> Drop for NextAck<C> {
    fn drop(&mut self) {
        self.cx.borrow_mut().calls().forget(self.call);
    }
}

/// Waits up to `timeout_ms` until all online replicas have acknowledged the log so far.
pub async fn wait_for_all(cx: &Handle<impl Context>, timeout_ms: u64) {
    let deadline_ms = ringfort_net::clock::monotonic_us() / 1000 + timeout_ms;
    cx.borrow_mut().publish_propagated();
    let end = cx.borrow().history().log.end();
    let online = cx.borrow().replication().shared.online().len();
    let mut has_asked = false;
    while replicas_at(&*cx.borrow(), end) < online {
        let Some(ack) = next_ack(cx, Some(deadline_ms)) else { break };
        if !has_asked {
            has_asked = true;
            request_acks(&mut *cx.borrow_mut());
        }
        ack.arrives().await;
    }
}

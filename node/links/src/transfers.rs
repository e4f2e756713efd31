//! The primary's interleaved syncs ([`ringfort_replication::interleaved`]).
//!
//! A *transfer* outlives the connection that started it. The replica may resume it on any worker,
//! so its state machine ([`primary::Transfer`]) is shared. A suspended transfer is cancelled:
//!
//! - after `repl-timeout`, or at the replica's output limit;
//! - when the same replica asks for another sync;
//! - at once for SAVE, BGSAVE and BGREWRITEAOF, and after five seconds for automatic ones.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use ringfort_persistence::ReplicaAddress;
use ringfort_persistence::snapshot::{self, sinks};
use ringfort_replication::interleaved::{
    Outgoing, PositionError, Progress, ResumePoint, Sender, Token,
};
use ringfort_replication::log::Reader;
use ringfort_replication::primary::{self, CancelReason, OutputLimit, SEND_BYTES_MAX};
use ringfort_replication::snapshot::SnapshotOutput;
use ringfort_replication::throttle::Limits;
use ringfort_resp::error::Error;
use ringfort_server::{Handle, lock};
use ringfort_store::garbage;

use crate::buffer_limits::snapshot_bytes_for;
use crate::session::{close_at, connection_at};
use crate::{Context, Replica, pressure};

/// The error for a token that names no transfer that can be resumed.
pub const NO_TRANSFER: Error = Error::new("ERR No such full sync to resume");

/// An interleaved sync to one replica.
pub struct Transfer {
    /// The name by which the replica resumes this transfer.
    pub token: Token,
    /// The replica that receives this transfer.
    pub replica: Arc<Replica>,
    /// The address of the first connection. The snapshot identifies this transfer by it, even after
    /// the replica has resumed on another connection.
    sink: ReplicaAddress,
    /// The worker that assembles the snapshot.
    streamer: usize,
    state: Mutex<primary::Transfer<ReplicaAddress>>,
}

impl Transfer {
    /// Starts a transfer to `replica` on the connection at `address`. `log` is at the snapshot
    /// point.
    pub fn begin(
        cx: &impl Context,
        replica: &Arc<Replica>,
        address: ReplicaAddress,
        log: Reader,
        streamer: usize,
    ) -> Arc<Transfer> {
        let dataset_bytes = cx.counted_memory_bytes();
        let now_ms = cx.now().mono_ms();
        let mut throttle = lock(&replica.throttle);
        throttle.set_limits(Some(Limits::for_sync(
            log.offset(),
            dataset_bytes,
            cx.server().settings().output_replica.lowest_bytes(),
        )));
        throttle.handle_sent(log.offset());
        drop(throttle);
        let transfer = Arc::new(Transfer {
            token: Token(ringfort_process::random::replid()),
            replica: Arc::clone(replica),
            sink: address,
            streamer,
            state: Mutex::new(primary::Transfer::new(address, log, dataset_bytes, now_ms)),
        });
        let replication = &cx.replication().shared;
        lock(&replication.transfers).push(Arc::clone(&transfer));
        replication.may_throttle.store(true, Relaxed);
        transfer
    }

    /// Queues the next part of the snapshot.
    pub fn add_snapshot(&self, cx: &mut impl Context, output: SnapshotOutput) {
        lock(&self.replica.throttle).set_snapshot_shrinking(output.is_shrinking);
        let Some(address) = lock(&self.state).handle_snapshot(output) else { return };
        cx.post(address.worker, move |cx| {
            if connection_at(cx, address).is_some() {
                cx.server_mut().list_dirty(address.index);
            }
        });
    }

    /// Takes the buffers of the next send on the connection at `address`.
    pub fn poll_send(&self, cx: &mut impl Context, address: ReplicaAddress) -> Vec<Bytes> {
        let now_ms = cx.now().mono_ms();
        let replica = &self.replica;
        let priority = lock(&replica.throttle).priority(pressure::produced(cx));
        let mut state = lock(&self.state);
        let outgoing = state.poll_send(address, priority, SEND_BYTES_MAX, now_ms);
        let Some(Outgoing { pieces, snapshot_bytes }) = outgoing else { return Vec::new() };
        let Some((sent, kept)) = state.log_offsets() else { return Vec::new() };
        replica.position.store(kept, Relaxed);
        drop(state);
        lock(&replica.throttle).handle_sent(sent);
        if snapshot_bytes > 0 {
            let sink = Some(self.sink);
            cx.post(self.streamer, move |cx| sinks::sink_sent(cx, sink, snapshot_bytes));
        }
        pieces
    }

    /// Handles the replica's confirmation that it has received the stream up to `position`.
    pub fn confirm(
        &self,
        cx: &impl Context,
        address: ReplicaAddress,
        position: u64,
    ) -> Result<(), PositionError> {
        let now_ms = cx.now().mono_ms();
        let bytes = lock(&self.state).handle_confirmation(address, position, now_ms)?;
        let log_end = cx.history().log.end();
        lock(&self.replica.throttle).handle_taken(bytes, log_end, now_ms);
        Ok(())
    }

    /// Ends the transfer, because the replica has acknowledged it. Returns `None` if the replica
    /// cannot have loaded the snapshot yet.
    pub fn finish(&self, cx: &impl Context, address: ReplicaAddress) -> Option<Sender> {
        let sender = lock(&self.state).handle_ack(address)?;
        self.unregister(cx);
        Some(sender)
    }

    fn unregister(&self, cx: &impl Context) {
        lock(&self.replica.throttle).set_limits(None);
        lock(&cx.replication().shared.transfers).retain(|other| other.token != self.token);
    }

    /// Returns whether the replica has resumed on another connection than the one at `address`.
    pub fn has_left(&self, address: ReplicaAddress) -> bool {
        lock(&self.state).connection() != Some(address)
    }

    /// Handles the loss of the connection at `address`.
    pub fn suspend(&self, cx: &mut impl Context, address: ReplicaAddress) {
        let mut state = lock(&self.state);
        if !state.handle_disconnect(address, cx.now().mono_ms()) {
            return;
        }
        // After the unlock, another worker may resume the transfer and list the replica again.
        // Remove the replica first, so that this does not undo that.
        cx.replication().shared.replicas().retain(|replica| replica.id != self.replica.id);
        let is_live = state.is_live();
        drop(state);
        if self.is_over_limit(cx) {
            self.cancel(cx);
        } else if is_live {
            ringfort_server::notice!(
                "The full sync of replica {} is suspended",
                self.replica.name()
            );
        }
    }

    /// Frees the transfer, closes its connection, and removes it from the snapshot.
    pub fn cancel(&self, cx: &mut impl Context) {
        let mut state = lock(&self.state);
        let Some(sender) = state.cancel() else { return };
        let connection = state.connection();
        drop(state);
        self.unregister(cx);
        let (_, reader) = sender.finish();
        garbage::discard(reader);
        snapshot::forget_sink(cx, self.replica.id);
        // The caller may be serving the connection, which cannot be closed meanwhile. So a task
        // does the rest.
        let handle = cx.task_handle();
        let sink = self.sink;
        let streamer = self.streamer;
        cx.spawn(async move {
            let mut cx = handle.borrow_mut();
            cx.post(streamer, move |cx| sinks::sink_failed(cx, Some(sink)));
            if let Some(address) = connection {
                close_at(&mut *cx, address);
            }
        });
    }

    /// Returns the unsent bytes of the log.
    pub fn held_log_bytes(&self, log_end: u64) -> u64 {
        lock(&self.state).held_log_bytes(log_end)
    }

    /// Checks `client-output-buffer-limit replica`, and starts or stops the timer of its soft
    /// limit.
    fn is_over_limit(&self, cx: &impl Context) -> bool {
        let limit = cx.server().settings().output_replica;
        let now_ms = cx.now().mono_ms();
        let log_bytes = self.held_log_bytes(cx.history().log.end()) as usize;
        let bytes = log_bytes + snapshot_bytes_for(cx, self.replica.stage(), log_bytes);
        let limit = OutputLimit {
            hard_bytes: limit.hard_bytes,
            soft_bytes: limit.soft_bytes,
            soft_ms: limit.soft_ms,
        };
        lock(&self.state).check_limit(bytes, limit, now_ms)
    }

    /// Returns whether the replica may have received the whole snapshot.
    pub fn has_ended(&self) -> bool {
        lock(&self.state).has_ended()
    }

    /// Returns since when the replica has owed a confirmation of snapshot data, if it does.
    pub fn stalled_since_ms(&self) -> Option<u64> {
        lock(&self.state).stalled_since_ms()
    }

    /// Returns whether a timeout of the connection only suspends the transfer.
    pub fn survives_timeout(&self) -> bool {
        lock(&self.state).survives_timeout()
    }

    /// Returns the progress of the snapshot, for INFO.
    pub fn progress(&self) -> Progress {
        lock(&self.state).progress()
    }

    /// Returns whether the transfer has no connection, and waits for the replica to resume it.
    pub fn is_suspended(&self) -> bool {
        lock(&self.state).connection().is_none()
    }
}

/// Returns the running and the suspended transfers.
pub fn all(cx: &impl Context) -> Vec<Arc<Transfer>> {
    lock(&cx.replication().shared.transfers).clone()
}

/// Returns the transfers that have no connection.
pub fn suspended(cx: &impl Context) -> Vec<Arc<Transfer>> {
    all(cx).into_iter().filter(|transfer| transfer.is_suspended()).collect()
}

/// Returns the transfer that receives the snapshot's output for `sink`.
pub fn of_sink(cx: &impl Context, sink: ReplicaAddress) -> Option<Arc<Transfer>> {
    lock(&cx.replication().shared.transfers).iter().find(|transfer| transfer.sink == sink).cloned()
}

/// Returns the transfer with `token`, or [`NO_TRANSFER`].
pub fn named(cx: &impl Context, token: Token) -> Result<Arc<Transfer>, Error> {
    all(cx).into_iter().find(|transfer| transfer.token == token).ok_or(NO_TRANSFER)
}

/// Moves a transfer to the connection at `address`. Closes the previous one, whose loss this node
/// may not have noticed.
pub fn resume(
    cx: &mut impl Context,
    point: ResumePoint,
    address: ReplicaAddress,
) -> Result<Arc<Transfer>, Error> {
    let transfer = named(cx, point.token)?;
    let mut state = lock(&transfer.state);
    if !state.is_live() {
        return Err(NO_TRANSFER);
    }
    let previous = state
        .handle_resume(address, point.position, cx.now().mono_ms())
        .map_err(|error| Error::text(format!("ERR Cannot resume the full sync: {error}")))?;
    drop(state);
    if let Some(previous) = previous {
        close_at(cx, previous);
    }
    cx.replication().shared.counters.sync_resumed.fetch_add(1, Relaxed);
    Ok(transfer)
}

/// Cancels the transfers that hold too much, or have been suspended for too long. Runs periodically
/// on worker 0.
pub fn expire_transfers(cx: &mut impl Context) {
    let now_ms = cx.now().mono_ms();
    let timeout_ms = cx.config().replication.timeout_ms();
    // A snapshot that is still due sets this again before the next call.
    let is_awaited = cx.replication().shared.persistence.take_snapshot_awaited();
    for transfer in all(cx) {
        let reason = match transfer.is_over_limit(cx) {
            true => Some(CancelReason::OutputLimit),
            false => lock(&transfer.state).tick(timeout_ms, is_awaited, now_ms),
        };
        if let Some(reason) = reason {
            cancel_because(cx, &transfer, reason);
        }
    }
}

/// Logs `reason` and cancels `transfer`.
pub fn cancel_because(cx: &mut impl Context, transfer: &Transfer, reason: impl std::fmt::Display) {
    let name = transfer.replica.name();
    ringfort_server::event!(Sync, Warning, "Cancelling the full sync of replica {name}: {reason}");
    transfer.cancel(cx);
}

/// Cancels the running snapshot if only suspended transfers use it, and waits until it has ended.
/// The caller must hold no stripes.
pub async fn yield_snapshot(cx: &Handle<impl Context>) {
    let mut transfers = suspended(&*cx.borrow());
    let Some(ids) = cx.borrow().replication().shared.persistence.snapshot_replicas() else {
        return;
    };
    transfers.retain(|transfer| ids.contains(&transfer.replica.id));
    if transfers.len() < ids.len() {
        return;
    }
    for transfer in transfers {
        cancel_because(&mut *cx.borrow_mut(), &transfer, "a client has asked for a snapshot");
    }
    snapshot::wait_for_cancelled(cx).await;
}

//! The primary's interleaved syncs ([`ringfort_replication::interleaved`]).
//!
//! A *transfer* outlives the connection that started it. Without one it is *suspended*: the
//! snapshot pauses for lack of credit, and the log grows. The replica may resume it on any worker,
//! so its state is shared. A suspended transfer is cancelled:
//!
//! - after `repl-timeout`, or at the replica's output limit;
//! - when the same replica asks for another sync;
//! - at once for SAVE, BGSAVE and BGREWRITEAOF, and after [`PATIENCE_MS`] for automatic ones.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use ringfort_core::error::Error;
use ringfort_core::store::garbage;
use ringfort_replication::interleaved::{
    Outgoing, PositionError, Progress, ResumePoint, Sender, Token,
};
use ringfort_replication::log::Reader;
use ringfort_replication::throttle::Limits;
use ringfort_server::conditions::until;
use ringfort_server::{Role, lock};

use crate::data::persistence::snapshot::{self, PATIENCE_MS, WantedBy};
use crate::data::persistence::{ReplicaAddress, SnapshotOutput};
use crate::data::replication::Replica;
use crate::data::replication::buffer_limits::snapshot_bytes_for;
use crate::data::replication::throttle::{self, output_limit_bytes};
use crate::data::worker::{Worker, WorkerHandle};

pub const NO_TRANSFER: Error = Error::new("ERR No such full sync to resume");

pub struct Transfer {
    pub token: Token,
    pub replica: Arc<Replica>,
    /// The first connection, by which the snapshot knows this transfer.
    sink: ReplicaAddress,
    /// The worker that assembles the snapshot.
    streamer: usize,
    state: Mutex<TransferState>,
}

struct TransferState {
    /// `None` once the transfer has finished or was cancelled.
    sender: Option<Sender>,
    connection: Option<ReplicaAddress>,
    /// When the replica last had nothing to confirm, confirmed something, or disconnected.
    active_ms: u64,
    is_snapshot_queued: bool,
    /// Since when the soft output limit is exceeded. A connection's own timer restarts at a resume.
    over_soft_limit_ms: Option<u64>,
}

/// Returns how many unconfirmed bytes a transfer of `dataset_bytes` may keep. The minimum exceeds
/// what a fast link has in flight, and the maximum allows 5 Gbit/s at 100 ms.
fn window_bytes(dataset_bytes: u64) -> u64 {
    (dataset_bytes / 64).clamp(4 << 20, 64 << 20)
}

impl Transfer {
    /// Starts a transfer to `replica` on the connection at `address`. `log` is at the snapshot
    /// point.
    pub fn begin(
        worker: &Worker,
        replica: &Arc<Replica>,
        address: ReplicaAddress,
        log: Reader,
        streamer: usize,
    ) -> Arc<Transfer> {
        let dataset_bytes = worker.counted_memory_bytes();
        let mut throttle = lock(&replica.throttle);
        throttle.set_limits(Some(Limits::for_sync(dataset_bytes, output_limit_bytes(worker))));
        throttle.handle_sent(log.offset());
        drop(throttle);
        let transfer = Arc::new(Transfer {
            token: Token(crate::random::replid()),
            replica: Arc::clone(replica),
            sink: address,
            streamer,
            state: Mutex::new(TransferState {
                sender: Some(Sender::new(log, window_bytes(dataset_bytes))),
                connection: Some(address),
                active_ms: worker.server().now().mono_ms(),
                is_snapshot_queued: false,
                over_soft_limit_ms: None,
            }),
        });
        let replication = &worker.node().shared.replication;
        lock(&replication.transfers).push(Arc::clone(&transfer));
        replication.may_throttle.store(true, Relaxed);
        transfer
    }

    /// Runs `work` unless the transfer has ended, or has moved on from the connection at `address`.
    fn on_connection<T>(
        &self,
        address: ReplicaAddress,
        work: impl FnOnce(&mut Sender, &mut u64) -> T,
    ) -> Option<T> {
        let TransferState { sender, connection, active_ms, .. } = &mut *lock(&self.state);
        let sender = sender.as_mut().filter(|_| *connection == Some(address))?;
        Some(work(sender, active_ms))
    }

    /// Queues the next part of the snapshot.
    pub fn add_snapshot(&self, worker: &mut Worker, output: SnapshotOutput) {
        let mut state = lock(&self.state);
        state.is_snapshot_queued = output.consistent_at.is_some();
        let Some(sender) = &mut state.sender else { return };
        sender.handle_snapshot(output.pieces, output.progress);
        output.consistent_at.into_iter().for_each(|offset| sender.handle_snapshot_end(offset));
        let connection = state.connection;
        drop(state);
        if let Some(ReplicaAddress { worker: to, index, generation }) = connection {
            worker.post(to, move |worker| {
                if worker.server_mut().connection_of(index, generation).is_some() {
                    worker.server_mut().list_dirty(index);
                }
            });
        }
    }

    /// Takes about `bytes_max` bytes to send on the connection at `address`.
    pub fn poll_send(
        &self,
        worker: &mut Worker,
        address: ReplicaAddress,
        bytes_max: usize,
    ) -> Outgoing {
        let (now_ms, replica) = (worker.server().now().mono_ms(), &self.replica);
        let priority = lock(&replica.throttle).priority(throttle::produced(worker));
        let poll = |sender: &mut Sender, active_ms: &mut u64| {
            if sender.unconfirmed_bytes() == 0 {
                *active_ms = now_ms;
            }
            let outgoing = sender.poll_send(priority, bytes_max);
            // If the link breaks just as the replica finishes, it asks for these bytes with PSYNC.
            let kept_bytes = if sender.has_ended() { sender.unconfirmed_bytes() } else { 0 };
            replica.position.store(sender.log_offset().saturating_sub(kept_bytes), Relaxed);
            (outgoing, sender.log_offset())
        };
        let Some((outgoing, offset)) = self.on_connection(address, poll) else {
            return Outgoing::default();
        };
        lock(&replica.throttle).handle_sent(offset);
        let (sink, bytes) = (self.sink, outgoing.snapshot_bytes);
        if bytes > 0 {
            worker.post(self.streamer, move |worker| snapshot::payload_sent(worker, sink, bytes));
        }
        outgoing
    }

    /// Handles the replica's confirmation that it has received the stream up to `position`.
    pub fn confirm(
        &self,
        worker: &Worker,
        address: ReplicaAddress,
        position: u64,
    ) -> Result<(), PositionError> {
        let now_ms = worker.server().now().mono_ms();
        let confirm = |sender: &mut Sender, active_ms: &mut u64| {
            let before = sender.confirmed();
            sender.handle_confirmation(position)?;
            if position > before {
                *active_ms = now_ms;
            }
            Ok(position - before)
        };
        let bytes = self.on_connection(address, confirm).unwrap_or(Ok(0))?;
        let log_end = worker.node().shared.history.log.end();
        lock(&self.replica.throttle).handle_taken(bytes, log_end, now_ms);
        Ok(())
    }

    /// Ends the transfer, because the replica has loaded it. Returns `None` if that cannot be true
    /// yet.
    pub fn finish(&self, worker: &Worker, address: ReplicaAddress) -> Option<Sender> {
        let mut state = lock(&self.state);
        let is_current = state.connection == Some(address);
        let sender = state.sender.take_if(|sender| is_current && sender.has_ended())?;
        drop(state);
        self.unregister(worker);
        Some(sender)
    }

    fn unregister(&self, worker: &Worker) {
        lock(&self.replica.throttle).set_limits(None);
        lock(&worker.node().shared.replication.transfers).retain(|it| it.token != self.token);
    }

    /// Returns whether the replica has resumed on another connection than the one at `address`.
    pub fn has_left(&self, address: ReplicaAddress) -> bool {
        lock(&self.state).connection != Some(address)
    }

    /// Handles the loss of the connection at `address`.
    pub fn suspend(&self, worker: &mut Worker, address: ReplicaAddress) {
        let mut state = lock(&self.state);
        if state.connection.take_if(|current| *current == address).is_none() {
            return;
        }
        state.active_ms = worker.server().now().mono_ms();
        // Unlist it before unlocking, or this could undo a resume on another worker.
        worker.node().shared.replication.replicas().retain(|it| it.id != self.replica.id);
        let is_live = state.sender.is_some();
        drop(state);
        if self.is_over_limit(worker) {
            self.cancel(worker);
        } else if is_live {
            crate::notice!("The full sync of replica {} is suspended", self.replica.name());
        }
    }

    /// Frees the transfer, closes its connection, and removes it from the snapshot.
    pub fn cancel(&self, worker: &mut Worker) {
        let mut state = lock(&self.state);
        let Some(sender) = state.sender.take() else { return };
        let connection = state.connection;
        drop(state);
        self.unregister(worker);
        garbage::discard(sender.finish().1);
        snapshot::forget_sink(worker, self.replica.id);
        // Defer these: the caller may be using the snapshot's merger or the connection.
        let (handle, sink, streamer) = (worker.server().handle(), self.sink, self.streamer);
        worker.server_mut().spawn(async move {
            let mut worker = handle.borrow_mut();
            worker.post(streamer, move |worker| snapshot::payload_sent(worker, sink, usize::MAX));
            connection.into_iter().for_each(|address| address.close(&mut worker));
        });
    }

    /// Returns the unsent bytes of the log, and the sent bytes that the replica has yet to confirm.
    pub fn held_bytes(&self, log_end: u64) -> (u64, u64) {
        lock(&self.state).sender.as_ref().map_or((0, 0), |sender| {
            (log_end.saturating_sub(sender.log_offset()), sender.unconfirmed_bytes())
        })
    }

    /// Checks `client-output-buffer-limit replica`, and starts or stops the timer of its soft
    /// limit.
    fn is_over_limit(&self, worker: &Worker) -> bool {
        let (limit, now_ms) =
            (worker.server().settings().output_replica, worker.server().now().mono_ms());
        let log_bytes = self.held_bytes(worker.node().shared.history.log.end()).0 as usize;
        let bytes = log_bytes + snapshot_bytes_for(worker, self.replica.stage(), log_bytes);
        let since_ms = &mut lock(&self.state).over_soft_limit_ms;
        *since_ms = (1..bytes).contains(&limit.soft_bytes).then(|| since_ms.unwrap_or(now_ms));
        (1..bytes).contains(&limit.hard_bytes)
            || since_ms.is_some_and(|since_ms| now_ms.saturating_sub(since_ms) > limit.soft_ms)
    }

    /// Returns whether the replica may have received the whole snapshot.
    pub fn has_ended(&self) -> bool {
        lock(&self.state).sender.as_ref().is_none_or(Sender::has_ended)
    }

    /// Returns since when the replica has owed a confirmation of snapshot data, if it does. After
    /// the snapshot it may rightly stop reading while it loads.
    pub fn stalled_since_ms(&self) -> Option<u64> {
        let state = lock(&self.state);
        let sender = state.sender.as_ref()?;
        (sender.unconfirmed_bytes() > 0 && !sender.has_ended()).then_some(state.active_ms)
    }

    pub fn progress(&self) -> Progress {
        lock(&self.state).sender.as_ref().map_or(Progress::COMPLETE, Sender::progress)
    }

    pub fn is_suspended(&self) -> bool {
        lock(&self.state).connection.is_none()
    }
}

pub fn all(worker: &Worker) -> Vec<Arc<Transfer>> {
    lock(&worker.node().shared.replication.transfers).clone()
}

pub fn suspended(worker: &Worker) -> Vec<Arc<Transfer>> {
    all(worker).into_iter().filter(|transfer| transfer.is_suspended()).collect()
}

/// Returns the transfer that receives the snapshot's output for `sink`.
pub fn of_sink(worker: &Worker, sink: ReplicaAddress) -> Option<Arc<Transfer>> {
    lock(&worker.node().shared.replication.transfers).iter().find(|it| it.sink == sink).cloned()
}

pub fn named(worker: &Worker, token: Token) -> Result<Arc<Transfer>, Error> {
    all(worker).into_iter().find(|transfer| transfer.token == token).ok_or(NO_TRANSFER)
}

/// Moves a transfer to the connection at `address`. Closes the previous one, whose loss this node
/// may not have noticed.
pub fn resume(
    worker: &mut Worker,
    point: ResumePoint,
    address: ReplicaAddress,
) -> Result<Arc<Transfer>, Error> {
    let transfer = named(worker, point.token)?;
    let mut state = lock(&transfer.state);
    let resumed = state.sender.as_mut().ok_or(NO_TRANSFER)?.handle_resume(point.position);
    resumed.map_err(|error| Error::text(format!("ERR Cannot resume the full sync: {error}")))?;
    state.active_ms = worker.server().now().mono_ms();
    let previous = state.connection.replace(address);
    drop(state);
    previous.into_iter().for_each(|previous| previous.close(worker));
    worker.node().shared.replication.counters.sync_resumed.fetch_add(1, Relaxed);
    Ok(transfer)
}

/// Cancels the transfers that hold too much, or have been suspended for too long. Runs periodically
/// on worker 0.
pub fn expire_transfers(worker: &mut Worker) {
    let now_ms = worker.server().now().mono_ms();
    let timeout_ms = u64::from(worker.node().config.replication.repl_timeout_seconds) * 1000;
    // A snapshot that is still due sets this again before the next call.
    let is_awaited =
        std::mem::take(&mut lock(&worker.node().shared.persistence.snapshot).is_awaited);
    for transfer in all(worker) {
        let state = lock(&transfer.state);
        let waited_ms = state.connection.map_or(now_ms.saturating_sub(state.active_ms), |_| 0);
        let is_in_the_way = is_awaited && !state.is_snapshot_queued;
        drop(state);
        let reason = if transfer.is_over_limit(worker) {
            "it has reached the output buffer limit"
        } else if waited_ms > timeout_ms {
            "the replica did not reconnect within repl-timeout"
        } else if waited_ms > PATIENCE_MS && is_in_the_way {
            "another snapshot is due"
        } else {
            continue;
        };
        cancel_because(worker, &transfer, reason);
    }
}

pub fn cancel_because(worker: &mut Worker, transfer: &Transfer, reason: &str) {
    let name = transfer.replica.name();
    crate::warning!("Cancelling the full sync of replica {name}: {reason}");
    transfer.cancel(worker);
}

/// Cancels the running snapshot if only suspended transfers use it, and waits until it has ended.
/// The caller must hold no stripes.
pub async fn yield_snapshot(worker: &WorkerHandle) {
    let mut transfers = suspended(&worker.borrow());
    let shared = Arc::clone(&worker.borrow().node().shared);
    {
        let report = lock(&shared.persistence.snapshot);
        let (true, WantedBy::Replicas(ids)) = (report.busy, &report.wanted_by) else { return };
        transfers.retain(|transfer| ids.contains(&transfer.replica.id));
        if transfers.len() < ids.len() {
            return;
        }
    }
    for transfer in transfers {
        cancel_because(&mut worker.borrow_mut(), &transfer, "a client has asked for a snapshot");
    }
    until(worker, move |_| {
        let report = lock(&shared.persistence.snapshot);
        !report.busy || !report.is_unwanted
    })
    .await;
}

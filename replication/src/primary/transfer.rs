//! The state machine of one interleaved sync on the primary, across its connections.
//!
//! Without a connection a transfer is *suspended*: the snapshot pauses because none of its chunks
//! are sent, and the log grows. Inputs from a connection that the replica has left are ignored.

use crate::interleaved::{Outgoing, PositionError, Priority, Progress, Sender};
use crate::log::Reader;
use crate::snapshot::{PATIENCE_MS, SnapshotOutput};

/// The bounds of the window: the unconfirmed bytes to keep, which are 1 % of the dataset. The
/// minimum exceeds the bytes in flight on a fast link, and the maximum allows 5 Gbit/s at 100 ms.
/// The window costs nearly twice its size while a replica is late with confirmations, because the
/// log then waits behind it.
const WINDOW_BYTES_MIN: u64 = 4 << 20;
const WINDOW_BYTES_MAX: u64 = 64 << 20;

/// The values of `client-output-buffer-limit replica`. 0 means no limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct OutputLimit {
    pub hard_bytes: usize,
    pub soft_bytes: usize,
    pub soft_ms: u64,
}

/// Why the primary gives up an interleaved sync, for the server log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CancelReason {
    #[error("it has reached the output buffer limit")]
    OutputLimit,
    #[error("the replica did not reconnect within repl-timeout")]
    Timeout,
    #[error("another snapshot is due")]
    SnapshotDue,
}

/// One interleaved sync on the primary. `C` identifies a connection.
pub struct Transfer<C> {
    /// `None` once the transfer has finished or was cancelled.
    sender: Option<Sender>,
    connection: Option<C>,
    /// When the replica last had nothing to confirm, confirmed something, or disconnected.
    active_ms: u64,
    is_snapshot_queued: bool,
    /// The replica has resumed, and has confirmed nothing new since.
    is_resumed_in_vain: bool,
    /// Since when the soft output limit is exceeded. A replica could evade the connection's own
    /// timer by resuming, so the transfer has one too.
    over_soft_limit_ms: Option<u64>,
}

impl<C: Copy + PartialEq> Transfer<C> {
    /// Starts a transfer of `dataset_bytes` on `connection`. `log` is at the snapshot point.
    pub fn new(connection: C, log: Reader, dataset_bytes: u64, now_ms: u64) -> Transfer<C> {
        let window_bytes = (dataset_bytes / 100).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
        Transfer {
            sender: Some(Sender::new(log, window_bytes)),
            connection: Some(connection),
            active_ms: now_ms,
            is_snapshot_queued: false,
            is_resumed_in_vain: false,
            over_soft_limit_ms: None,
        }
    }

    /// Queues the next part of the snapshot. Returns the connection that should send it.
    pub fn handle_snapshot(&mut self, output: SnapshotOutput) -> Option<C> {
        let sender = self.sender.as_mut()?;
        sender.handle_snapshot(output.pieces, output.progress);
        if let Some(offset) = output.consistent_at {
            sender.handle_snapshot_end(offset);
        }
        self.is_snapshot_queued = output.consistent_at.is_some();
        self.connection
    }

    /// Takes about `bytes_max` bytes to send on `connection`.
    pub fn poll_send(
        &mut self,
        connection: C,
        priority: Priority,
        bytes_max: usize,
        now_ms: u64,
    ) -> Option<Outgoing> {
        if self.connection != Some(connection) {
            return None;
        }
        let sender = self.sender.as_mut()?;
        if sender.unconfirmed_bytes() == 0 {
            self.active_ms = now_ms;
        }
        Some(sender.poll_send(priority, bytes_max))
    }

    /// Handles the replica's confirmation of the bytes up to `position`. Returns how many are new.
    pub fn handle_confirmation(
        &mut self,
        connection: C,
        position: u64,
        now_ms: u64,
    ) -> Result<u64, PositionError> {
        if self.connection != Some(connection) {
            return Ok(0);
        }
        let Some(sender) = &mut self.sender else { return Ok(0) };
        let before = sender.confirmed();
        sender.handle_confirmation(position)?;
        if position > before {
            self.active_ms = now_ms;
            self.is_resumed_in_vain = false;
        }
        Ok(position - before)
    }

    /// Ends the transfer, because the replica has loaded it. Returns `None` if the last frame has
    /// not been sent, or if the replica has left `connection`.
    pub fn handle_ack(&mut self, connection: C) -> Option<Sender> {
        self.sender.take_if(|sender| self.connection == Some(connection) && sender.has_ended())
    }

    /// Handles the loss of `connection`. Returns false if the replica had already left it.
    pub fn handle_disconnect(&mut self, connection: C, now_ms: u64) -> bool {
        let was_current = self.connection.take_if(|current| *current == connection).is_some();
        if was_current {
            self.active_ms = now_ms;
        }
        was_current
    }

    /// Continues from `position` on `connection`. Returns the previous connection, whose loss the
    /// primary has not noticed. The transfer must be live.
    pub fn handle_resume(
        &mut self,
        connection: C,
        position: u64,
        now_ms: u64,
    ) -> Result<Option<C>, PositionError> {
        self.sender.as_mut().expect("the transfer is live").handle_resume(position)?;
        self.active_ms = now_ms;
        self.is_resumed_in_vain = true;
        Ok(self.connection.replace(connection))
    }

    /// Ends the transfer, and returns its sender unless it had already ended.
    pub fn cancel(&mut self) -> Option<Sender> {
        self.sender.take()
    }

    /// Returns whether `held_bytes` exceed the limit, and starts or stops the soft limit's timer.
    pub fn check_limit(&mut self, held_bytes: usize, limit: OutputLimit, now_ms: u64) -> bool {
        let exceeds = |limit_bytes| (1..held_bytes).contains(&limit_bytes);
        let since_ms = &mut self.over_soft_limit_ms;
        *since_ms = exceeds(limit.soft_bytes).then(|| since_ms.unwrap_or(now_ms));
        exceeds(limit.hard_bytes)
            || since_ms.is_some_and(|since_ms| now_ms.saturating_sub(since_ms) > limit.soft_ms)
    }

    /// Returns why a suspended transfer must be cancelled now. `is_snapshot_awaited` if another
    /// snapshot is due.
    pub fn tick(
        &self,
        timeout_ms: u64,
        is_snapshot_awaited: bool,
        now_ms: u64,
    ) -> Option<CancelReason> {
        let waited_ms =
            if self.connection.is_some() { 0 } else { now_ms.saturating_sub(self.active_ms) };
        if waited_ms > timeout_ms {
            return Some(CancelReason::Timeout);
        }
        let is_in_the_way = is_snapshot_awaited && !self.is_snapshot_queued;
        (waited_ms > PATIENCE_MS && is_in_the_way).then_some(CancelReason::SnapshotDue)
    }

    /// Returns whether a timeout of the connection only suspends the transfer. A broken network
    /// often shows only as a timeout, so normally it does. But a replica that keeps resuming
    /// without reading would hold the snapshot forever, so it must have confirmed new bytes since
    /// it last resumed.
    pub fn survives_timeout(&self) -> bool {
        !self.is_resumed_in_vain
    }

    /// Returns whether the transfer has neither finished nor been cancelled.
    pub fn is_live(&self) -> bool {
        self.sender.is_some()
    }

    /// Returns the current connection, or `None` while the transfer is suspended.
    pub fn connection(&self) -> Option<C> {
        self.connection
    }

    /// Returns the offset up to which the log is sent, and the one from which the backlog must keep
    /// it. If the link breaks just as the replica finishes, it asks for the unconfirmed bytes with
    /// PSYNC.
    pub fn log_offsets(&self) -> Option<(u64, u64)> {
        let sender = self.sender.as_ref()?;
        let kept_bytes = if sender.has_ended() { sender.unconfirmed_bytes() } else { 0 };
        Some((sender.log_offset(), sender.log_offset().saturating_sub(kept_bytes)))
    }

    /// Returns the unsent bytes of the log.
    pub fn held_log_bytes(&self, log_end: u64) -> u64 {
        self.sender.as_ref().map_or(0, |sender| log_end.saturating_sub(sender.log_offset()))
    }

    /// Returns whether the replica may have received the whole snapshot.
    pub fn has_ended(&self) -> bool {
        self.sender.as_ref().is_none_or(Sender::has_ended)
    }

    /// Returns since when the replica has owed a confirmation of snapshot data, if it does. After
    /// the snapshot it may rightly stop reading while it loads.
    pub fn stalled_since_ms(&self) -> Option<u64> {
        let sender = self.sender.as_ref()?;
        (sender.unconfirmed_bytes() > 0 && !sender.has_ended()).then_some(self.active_ms)
    }

    pub fn progress(&self) -> Progress {
        self.sender.as_ref().map_or(Progress::COMPLETE, Sender::progress)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Log;

    /// Returns a transfer that has sent some of its snapshot, or all, on connection 1.
    fn transfer(is_whole: bool) -> Transfer<u8> {
        let log = Log::default();
        log.start(0);
        let mut transfer = Transfer::new(1, log.reader_at(0).unwrap(), 0, 0);
        let pieces = vec!["rdb".into()];
        let consistent_at = is_whole.then_some(0);
        transfer.handle_snapshot(SnapshotOutput {
            is_shrinking: false,
            pieces,
            progress: Progress::COMPLETE,
            consistent_at,
        });
        while !transfer.poll_send(1, Priority::Log, 1000, 0).unwrap().pieces.is_empty() {}
        transfer
    }

    #[test]
    fn a_connection_that_the_replica_has_left_changes_nothing() {
        let mut transfer = transfer(true);
        assert_eq!(transfer.handle_resume(2, 0, 0), Ok(Some(1)));
        assert!(transfer.poll_send(1, Priority::Log, 1000, 0).is_none());
        assert_eq!(transfer.handle_confirmation(1, 1, 0), Ok(0));
        assert!(transfer.handle_ack(1).is_none() && !transfer.handle_disconnect(1, 0));
        assert!(transfer.handle_ack(2).is_some());
    }

    #[test]
    fn an_acknowledgement_does_not_end_an_unsent_snapshot() {
        assert!(transfer(false).handle_ack(1).is_none());
    }

    #[test]
    fn a_suspended_transfer_yields_only_if_it_still_needs_the_snapshot() {
        let late_ms = PATIENCE_MS + 1;
        for (is_whole, reason) in [(false, Some(CancelReason::SnapshotDue)), (true, None)] {
            let mut transfer = transfer(is_whole);
            assert_eq!(transfer.tick(1, true, late_ms), None);
            transfer.handle_disconnect(1, 0);
            assert_eq!(transfer.tick(60_000, false, late_ms), None);
            assert_eq!(transfer.tick(60_000, true, late_ms), reason);
            assert_eq!(transfer.tick(60_000, false, 60_001), Some(CancelReason::Timeout));
        }
    }

    #[test]
    fn only_a_replica_that_makes_progress_may_resume_after_a_timeout() {
        let mut transfer = transfer(false);
        assert!(transfer.survives_timeout());
        transfer.handle_resume(2, 0, 0).unwrap();
        transfer.poll_send(2, Priority::Log, 1000, 0);
        assert!(!transfer.survives_timeout());
        transfer.handle_confirmation(2, 1, 0).unwrap();
        assert!(transfer.survives_timeout());
    }

    #[test]
    fn the_soft_limit_counts_across_a_resume() {
        let mut transfer = transfer(false);
        let limit = OutputLimit { hard_bytes: 100, soft_bytes: 10, soft_ms: 50 };
        assert!(!transfer.check_limit(11, limit, 0));
        transfer.handle_resume(2, 0, 40).unwrap();
        assert!(transfer.check_limit(11, limit, 51) && !transfer.check_limit(10, limit, 52));
        assert!(transfer.check_limit(101, limit, 52));
    }
}

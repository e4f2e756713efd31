//! The state of a slot export that all workers share, and the limit on its queues.
//!
//! Writes to keys that have already been sent are queued for the target. While the target answers,
//! [`backlog`](crate::backlog) keeps the queues short by delaying clients' writes. When it does
//! not, they grow up to the replica class of `client-output-buffer-limit`, and then the export
//! fails. The source still has every key, so nothing is lost.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use ringfort_commands::migration::SlotExporter;
use ringfort_server::lock;
use ringfort_server::outgoing::OutgoingError;

use crate::HELD_BYTES_MIN;

/// The target of a slot migration counts as stalled if it has not answered for this long. A stalled
/// target delays no writes. The stall itself fails the export only if it blocks the tier.
const STALL_MS: u64 = 500;

/// The reason why a slot export has failed, as CLUSTER GETSLOTMIGRATIONS shows it.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum ExportError {
    #[error("The migration was cancelled")]
    Cancelled,
    #[error("Unable to connect to target node: {0}")]
    Unreachable(String),
    #[error("Timed out after too long with no interaction")]
    Silent,
    #[error("Connection lost to target: {0}")]
    Lost(OutgoingError),
    /// The target's error reply.
    #[error("{0}")]
    Refused(String),
    /// The error of a read from the tier, which keeps cold values on disk.
    #[error("{0}")]
    Unreadable(String),
    #[error("The target has stalled, and the values queued for it leave the tier no room")]
    BlocksTier,
    #[error("The target does not support this slot migration protocol")]
    Unsupported,
    /// The export did not finish while writes were paused for the handover.
    #[error("Timed out before streaming completed")]
    PauseExpired,
    #[error("The source's synchronous replicas did not confirm its writes")]
    Uncommitted,
    #[error(
        "The writes queued for the target exceeded the {kind} limit of \
         client-output-buffer-limit replica ({limit_bytes} bytes)"
    )]
    OverLimit { kind: &'static str, limit_bytes: usize },
}

/// The state of one outgoing slot migration that all workers share.
pub struct Export {
    /// The outgoing queues of a slot migration, one per worker. Each worker scans the slots of the
    /// stripes that it owns. Any worker may write to any stripe, so it reports its changes to all
    /// queues.
    pub(super) exporters: Box<[Mutex<SlotExporter>]>,
    /// When the target of the slot migration last answered, in monotonic milliseconds, or 0.
    answered_ms: AtomicU64,
    failure: OnceLock<ExportError>,
}

impl Export {
    /// Creates the shared state of an outgoing slot migration, with one idle exporter per worker.
    pub fn new(workers: usize) -> Arc<Export> {
        let idle = |_| Mutex::new(SlotExporter::new(Vec::new(), 0, HELD_BYTES_MIN));
        Arc::new(Export {
            exporters: (0..workers).map(idle).collect(),
            answered_ms: AtomicU64::new(0),
            failure: OnceLock::new(),
        })
    }

    pub(super) fn exporter(&self, worker: usize) -> MutexGuard<'_, SlotExporter> {
        lock(&self.exporters[worker])
    }

    /// Reports a change to every worker's queues, and enforces the hard limit unless it is 0.
    pub(super) fn record(&self, limit_bytes: usize, change: impl Fn(&mut SlotExporter)) {
        let mut backlog_bytes = 0;
        for exporter in &self.exporters {
            let mut exporter = lock(exporter);
            change(&mut exporter);
            backlog_bytes += exporter.backlog_bytes();
        }
        if limit_bytes > 0 && backlog_bytes > limit_bytes {
            self.fail_at_limit("hard", limit_bytes);
        }
    }

    pub(super) fn backlog_bytes(&self) -> usize {
        self.exporters.iter().map(|exporter| lock(exporter).backlog_bytes()).sum()
    }

    /// Whether more than one part is queued for some worker of the target. A part is a batch of
    /// commands that such a worker runs at a time.
    pub(super) fn has_backlog(&self) -> bool {
        self.exporters.iter().any(|exporter| lock(exporter).backlog_cost() > 0)
    }

    pub(super) fn note_answer(&self, now_ms: u64) {
        self.answered_ms.fetch_max(now_ms, Relaxed);
    }

    /// Returns whether the target has stopped answering. Its first answer may take long, because it
    /// deletes old keys first. Nothing is queued until then, so that wait is not a stall.
    pub(super) fn is_stalled(&self, now_ms: u64) -> bool {
        let answered_ms = self.answered_ms.load(Relaxed);
        answered_ms > 0 && now_ms > answered_ms + STALL_MS
    }

    /// Fails the outgoing slot migration: frees its queues and stops recording writes. The first
    /// reason is kept.
    pub(super) fn fail(&self, reason: ExportError) {
        if self.failure.set(reason).is_ok() {
            self.exporters.iter().for_each(|exporter| lock(exporter).end());
        }
    }

    /// Fails the export at the output buffer limit whose `kind` is "hard" or "soft".
    #[cold]
    pub(super) fn fail_at_limit(&self, kind: &'static str, limit_bytes: usize) {
        self.fail(ExportError::OverLimit { kind, limit_bytes });
    }

    /// Returns the reason as an error if the outgoing slot migration has failed.
    ///
    /// The queues of a failed migration look as if everything had been sent, so call this after
    /// reading one and before trusting the result.
    pub(super) fn check(&self) -> Result<(), ExportError> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a blocked tier must not fail an export that has queued nothing yet.
    #[test]
    fn an_export_stalls_only_after_its_first_answer() {
        let export = Export::new(1);
        assert!(!export.is_stalled(10_000));
        export.note_answer(10_000);
        assert!(!export.is_stalled(10_000 + STALL_MS));
        assert!(export.is_stalled(10_001 + STALL_MS));
    }
}

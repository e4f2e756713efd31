//! The state machine of the AOF writer: which thread writes, when the file is synced, which writes
//! may be acknowledged, and how failures end.
//!
//! The node has two threads for it, a **writer** and a **syncer**, which ask for their next step.
//!
//! | `appendfsync` | written by | synced by |
//! | --- | --- | --- |
//! | `everysec`, `no` | a worker, at the end of its iteration; the writer while the disk is busy | the syncer |
//! | `always` | the writer | the writer, once for all waiting replies |
//!
//! A worker writes directly because copying into the page cache is cheaper than a round trip to a
//! thread.
//!
//! After a **failure** new writes are rejected. Unwritten data stays in the log and is retried ten
//! times per second. A failed sync is not retried: the kernel may have dropped the dirty pages and
//! would report success next time. Only a rewrite ends that failure.

use std::collections::VecDeque;

/// The interval between the starts of two syncs with `appendfsync everysec`.
const SYNC_PERIOD_MS: u64 = 1000;

/// The pause between attempts to write after a failure.
const RETRY_MS: u64 = 100;

/// The value of `appendfsync`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SyncPolicy {
    #[default]
    Always,
    EverySecond,
    Never,
}

/// A file operation that can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    /// Preallocating disk space. If this fails, writes that were already accepted still fit.
    Reserve,
    Write,
    Sync,
}

/// Which thread writes the new part of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    Worker,
    /// The write may block, so the worker wakes the writer.
    Writer,
    /// Writing fails, and the writer retries at its own pace.
    Retry,
}

/// The state that workers need on every iteration. All numbers are offsets of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriterStatus {
    pub written: u64,
    /// The end of the log when the AOF was closed. Nothing after it is written.
    pub closed_at: Option<u64>,
    pub route: Route,
    pub durability: Durability,
}

/// The state that held replies and WAITAOF wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Durability {
    /// Writes up to here may be acknowledged.
    pub stored: u64,
    /// Writes up to here survive a power loss. `None` while a restart would not load these files.
    pub synced: Option<u64>,
    /// A failure keeps `stored` from advancing.
    pub is_stuck: bool,
}

/// What the writer thread does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriterStep {
    Write,
    /// Gather the replies that will wait, then write and sync.
    Commit,
    /// Write and sync the rest, close the file and exit.
    Finish,
    /// Sleep until woken, or until this time.
    Sleep(Option<u64>),
}

/// What the syncer thread does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncerStep {
    /// Write and sync.
    Flush,
    Exit,
    /// Sleep until woken, or until this time.
    Sleep(u64),
}

/// An action for the caller of [`AofWriter::poll_action`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriterAction {
    WakeWriter,
    WakeSyncer,
    /// Log this line, and reject writes.
    Failed(String),
    /// All failures have ended.
    Recovered,
}

/// The state of one open AOF: how far it is written and synced, and which operations fail.
#[derive(Debug, Default)]
pub struct AofWriter {
    policy: SyncPolicy,
    /// A snapshot is being written, which may stall writes.
    is_disk_busy: bool,
    written: u64,
    synced: u64,
    /// The offset that the running sync covers.
    syncing: Option<u64>,
    closed_at: Option<u64>,
    /// A restart would load this AOF. Until then, a synced write is not durable.
    has_base: bool,
    /// The failing operations with their errors, the latest last.
    failures: Vec<(Operation, String)>,
    /// A sync has failed since the last rewrite's snapshot point, so its base does not replace
    /// every page that may be lost.
    has_recent_sync_failure: bool,
    retry_at_ms: Option<u64>,
    sync_at_ms: u64,
    actions: VecDeque<WriterAction>,
}

impl AofWriter {
    /// Creates the state of an AOF that continues the log at `offset`.
    pub fn new(offset: u64, now_ms: u64) -> AofWriter {
        AofWriter {
            policy: SyncPolicy::Always,
            written: offset,
            synced: offset,
            // The first write detects a full disk.
            retry_at_ms: Some(now_ms),
            sync_at_ms: now_ms + SYNC_PERIOD_MS,
            ..AofWriter::default()
        }
    }

    pub fn configure(&mut self, policy: SyncPolicy, is_disk_busy: bool) {
        self.is_disk_busy = is_disk_busy;
        if std::mem::replace(&mut self.policy, policy) != policy {
            self.actions.push_back(WriterAction::WakeWriter);
        }
    }

    /// Tells both threads to finish. Nothing after the offset `log_end` is written.
    pub fn close(&mut self, log_end: u64) {
        self.closed_at = Some(log_end);
        self.actions.extend([WriterAction::WakeWriter, WriterAction::WakeSyncer]);
    }

    /// With `everysec`, starts the next sync at once, because a client waits for it.
    pub fn hurry(&mut self) {
        if self.policy == SyncPolicy::EverySecond {
            self.actions.push_back(WriterAction::WakeSyncer);
        }
    }

    /// Handles the snapshot point of a rewrite, after which the log continues in a new file.
    pub fn handle_snapshot_point(&mut self) {
        self.has_recent_sync_failure = false;
        // All files except the last must be fully synced.
        self.actions.push_back(WriterAction::WakeSyncer);
    }

    /// Handles a manifest in which the rewrite's base has replaced the earlier files.
    pub fn handle_rebased(&mut self) {
        if !self.has_recent_sync_failure {
            self.note(Operation::Sync, Ok(()));
        }
    }

    /// Records that a restart would load this AOF.
    pub fn handle_listed(&mut self) {
        self.has_base = true;
    }

    /// Handles the end of a write, which has reached `offset` even if it has failed.
    pub fn handle_written(&mut self, offset: u64, result: Result<(), String>) {
        self.written = self.written.max(offset);
        self.note(Operation::Write, result);
    }

    /// Handles the result of preallocating disk space.
    pub fn handle_reserved(&mut self, result: Result<(), String>) {
        self.note(Operation::Reserve, result);
    }

    /// Starts a sync. Only one may run at a time.
    pub fn begin_sync(&mut self) {
        self.syncing = Some(self.written);
    }

    /// Handles the end of the running sync, and returns whether its data is durable.
    pub fn handle_synced(&mut self, result: Result<(), String>) -> bool {
        let offset = self.syncing.take().expect("a sync is running");
        if result.is_err() {
            self.has_recent_sync_failure = true;
            self.note(Operation::Sync, result);
        }
        let is_durable = !self.fails(Operation::Sync);
        if is_durable {
            self.synced = offset;
        }
        is_durable
    }

    /// Returns the writer thread's next step. `is_woken` is false if its sleep only timed out.
    pub fn poll_writer(&mut self, is_woken: bool, log_end: u64, now_ms: u64) -> WriterStep {
        if self.closed_at.is_some() {
            return WriterStep::Finish;
        }
        let is_behind = self.stored() < log_end;
        let is_due = is_woken && is_behind || self.retry_at_ms.is_some_and(|at| at <= now_ms);
        if !is_due {
            return WriterStep::Sleep(self.retry_at_ms);
        }
        self.retry_at_ms = (!self.failures.is_empty()).then_some(now_ms + RETRY_MS);
        match is_behind && self.policy == SyncPolicy::Always {
            true => WriterStep::Commit,
            false => WriterStep::Write,
        }
    }

    /// Returns the syncer thread's next step. A wake-up causes an fsync under any policy.
    pub fn poll_syncer(&mut self, is_woken: bool, now_ms: u64) -> SyncerStep {
        if self.closed_at.is_some() {
            return SyncerStep::Exit;
        }
        if is_woken || now_ms >= self.sync_at_ms {
            self.sync_at_ms = now_ms + SYNC_PERIOD_MS;
            if is_woken || self.policy == SyncPolicy::EverySecond {
                return SyncerStep::Flush;
            }
        }
        SyncerStep::Sleep(self.sync_at_ms)
    }

    pub fn poll_action(&mut self) -> Option<WriterAction> {
        self.actions.pop_front()
    }

    pub fn status(&self) -> WriterStatus {
        let is_always = self.policy == SyncPolicy::Always;
        let route = if self.fails(Operation::Write) {
            Route::Retry
        } else if is_always || self.is_syncing() || self.is_disk_busy {
            Route::Writer
        } else {
            Route::Worker
        };
        let durability = Durability {
            stored: self.stored(),
            synced: self.has_base.then_some(self.synced),
            is_stuck: route == Route::Retry || is_always && self.needs_rewrite(),
        };
        WriterStatus { written: self.written, closed_at: self.closed_at, route, durability }
    }

    /// Returns the latest error that has not ended.
    pub fn failure(&self) -> Option<&str> {
        self.failures.last().map(|(_, error)| error.as_str())
    }

    /// Whether an fsync has failed. The kernel may have dropped the data, so only a rewrite makes
    /// the AOF durable again.
    pub fn needs_rewrite(&self) -> bool {
        self.fails(Operation::Sync)
    }

    pub fn is_syncing(&self) -> bool {
        self.syncing.is_some()
    }

    fn stored(&self) -> u64 {
        if self.policy == SyncPolicy::Always { self.synced } else { self.written }
    }

    fn fails(&self, operation: Operation) -> bool {
        self.failures.iter().any(|(failed, _)| *failed == operation)
    }

    /// Records the result of `operation`, and queues actions if it has started or stopped failing.
    fn note(&mut self, operation: Operation, result: Result<(), String>) {
        if result.is_err() == self.fails(operation) {
            return;
        }
        match result {
            Err(error) => {
                self.actions.push_back(WriterAction::Failed(match operation {
                    Operation::Sync => format!("Cannot fsync the AOF: {error}"),
                    _ => format!("Cannot write to the AOF: {error}"),
                }));
                self.failures.push((operation, error));
                self.retry_at_ms.get_or_insert(0);
            }
            Ok(()) => {
                self.failures.retain(|(failed, _)| *failed != operation);
                if self.failures.is_empty() {
                    self.actions.push_back(WriterAction::Recovered);
                }
            }
        }
        self.actions.push_back(WriterAction::WakeWriter);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn writer(policy: SyncPolicy) -> AofWriter {
        let mut writer = AofWriter::new(0, 0);
        writer.configure(policy, false);
        writer.handle_listed();
        assert_eq!(writer.poll_writer(false, 0, 0), WriterStep::Write);
        writer.actions.clear();
        writer
    }

    fn sync(writer: &mut AofWriter, succeeds: bool) -> bool {
        writer.begin_sync();
        writer.handle_synced(if succeeds { Ok(()) } else { Err("I/O error".to_owned()) })
    }

    #[test]
    fn a_worker_writes_only_if_nothing_can_block_it() {
        let mut writer = writer(SyncPolicy::EverySecond);
        assert_eq!(writer.status().route, Route::Worker);
        writer.begin_sync();
        assert_eq!(writer.status().route, Route::Writer);
        writer.handle_synced(Ok(()));
        writer.configure(SyncPolicy::EverySecond, true);
        assert_eq!(writer.status().route, Route::Writer);
        writer.configure(SyncPolicy::Always, false);
        assert_eq!(writer.status().route, Route::Writer);
    }

    #[test]
    fn only_everysec_syncs_unasked() {
        let steps = |policy| {
            let mut writer = writer(policy);
            [999, 1000, 1001].map(|now_ms| writer.poll_syncer(false, now_ms))
        };
        use SyncerStep::{Flush, Sleep};
        assert_eq!(steps(SyncPolicy::EverySecond), [Sleep(1000), Flush, Sleep(2000)]);
        assert_eq!(steps(SyncPolicy::Never), [Sleep(1000), Sleep(2000), Sleep(2000)]);
    }

    #[test]
    fn a_failed_write_is_retried_until_it_succeeds() {
        let mut writer = writer(SyncPolicy::EverySecond);
        writer.handle_written(0, Err("No space".to_owned()));
        assert!(writer.status().durability.is_stuck);
        assert_eq!(writer.poll_writer(true, 10, 5), WriterStep::Write);
        assert_eq!(writer.poll_writer(false, 10, 6), WriterStep::Sleep(Some(105)));
        assert_eq!(writer.poll_writer(false, 10, 105), WriterStep::Write);
        writer.handle_written(10, Ok(()));
        assert!(writer.actions.contains(&WriterAction::Recovered));
        assert_eq!((writer.status().durability.stored, writer.failure()), (10, None));
    }

    #[test]
    fn only_a_later_snapshot_ends_a_sync_failure() {
        let mut writer = writer(SyncPolicy::Always);
        writer.handle_snapshot_point();
        assert!(!sync(&mut writer, false) && !sync(&mut writer, true));
        writer.handle_rebased();
        assert!(writer.needs_rewrite());
        writer.handle_snapshot_point();
        writer.handle_rebased();
        assert!(sync(&mut writer, true));
    }

    #[derive(Clone, Debug)]
    enum Event {
        Write(u64, bool),
        BeginSync,
        EndSync(bool),
        SnapshotPoint,
        Rebase,
    }

    fn event() -> impl Strategy<Value = Event> {
        let succeeds = || prop::bool::weighted(0.8);
        prop_oneof![
            3 => (0..9u64, succeeds()).prop_map(|(bytes, succeeds)| Event::Write(bytes, succeeds)),
            2 => Just(Event::BeginSync),
            2 => succeeds().prop_map(Event::EndSync),
            1 => Just(Event::SnapshotPoint),
            1 => Just(Event::Rebase),
        ]
    }

    /// A disk on which a failed sync drops all dirty bytes for good.
    #[derive(Default)]
    struct Disk {
        is_durable: Vec<bool>,
        /// The start of the dirty bytes, and the end of those in the running sync.
        dirty_from: usize,
        syncing_to: Option<usize>,
        snapshot_point: Option<usize>,
    }

    impl Disk {
        fn apply(&mut self, event: Event, writer: &mut AofWriter) {
            let end = self.is_durable.len();
            match (event, self.syncing_to, self.snapshot_point) {
                (Event::Write(bytes, succeeds), ..) => {
                    self.is_durable.resize(end + bytes as usize, false);
                    let result = if succeeds { Ok(()) } else { Err("No space".to_owned()) };
                    writer.handle_written(self.is_durable.len() as u64, result);
                }
                (Event::BeginSync, None, _) => {
                    self.syncing_to = Some(end);
                    writer.begin_sync();
                }
                (Event::EndSync(true), Some(to), _) => {
                    self.is_durable[self.dirty_from..to].fill(true);
                    self.dirty_from = to;
                    self.syncing_to = None;
                    writer.handle_synced(Ok(()));
                }
                (Event::EndSync(false), Some(_), _) => {
                    self.dirty_from = end;
                    self.syncing_to = None;
                    writer.handle_synced(Err("I/O error".to_owned()));
                }
                (Event::SnapshotPoint, ..) => {
                    self.snapshot_point = Some(end);
                    writer.handle_snapshot_point();
                }
                (Event::Rebase, None, Some(point)) => {
                    self.is_durable[..point].fill(true);
                    writer.handle_rebased();
                }
                _ => {}
            }
        }
    }

    proptest! {
        #[test]
        fn acknowledged_bytes_are_on_disk(events in prop::collection::vec(event(), 0..80)) {
            let mut writer = writer(SyncPolicy::Always);
            let mut disk = Disk::default();
            for event in events {
                disk.apply(event, &mut writer);
                let stored = writer.status().durability.stored as usize;
                prop_assert!(disk.is_durable[..stored].iter().all(|is_durable| *is_durable));
            }
        }
    }
}

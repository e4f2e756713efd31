//! Writes the replication log to the AOF and syncs it. One appender lasts from `appendonly yes` or
//! a full sync to the next such change. It is shared by the workers and its own two threads, a
//! **writer** and a **syncer**. No worker ever waits for a lock that is held during a sync.
//!
//! | `appendfsync` | written by | synced by |
//! | --- | --- | --- |
//! | `everysec`, `no` | a worker, at the end of its iteration; the writer while the disk or another worker is busy | the syncer |
//! | `always` | the writer | the writer, once for all waiting replies |
//!
//! A worker writes directly because copying into the page cache is cheaper than a round trip to a
//! thread.
//!
//! After a **failure** ([`AofOperation`]) new writes are rejected. Unwritten data stays in the log
//! and is retried ten times per second. A failed sync is not retried: the kernel may have dropped
//! the dirty pages and would report success next time. Only a rewrite fixes that.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, fence};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use ringfort_net::clock::{monotonic_us, wall_clock_ms};
use ringfort_net::{Waker, blocking};
use ringfort_replication::log::Log;
use ringfort_server::{lock, os_error_text};

use crate::config::AppendFsync;
use crate::data::persistence::append_only::group_commit::GroupCommit;
use crate::data::persistence::append_only::output::IncrementWriter;

/// The interval between the starts of two AOF fsyncs with `appendfsync everysec`.
const SYNC_EVERY: Duration = Duration::from_secs(1);

/// An AOF fsync that takes more than this many microseconds counts as delayed, as in Redis.
const DELAYED_US: u64 = 2_000_000;

const RETRY: Duration = Duration::from_millis(100);

/// How many microseconds a worker spins while another one is writing the AOF, before it leaves its
/// own write to the writer thread and holds back its replies.
const SPIN_US: u64 = 20;

pub struct Appender {
    log: Arc<Log>,
    /// The open incremental AOF file, locked during a write. `None` once the appender has finished.
    output: Mutex<Option<IncrementWriter>>,
    /// Incremental AOF files started by rewrites. Each becomes the current file at its own
    /// replication log offset.
    next: Mutex<VecDeque<IncrementWriter>>,
    /// AOF files that were written to since the last fsync began, oldest first.
    unsynced: Mutex<Vec<Arc<File>>>,
    /// Held during an fsync of the AOF.
    syncing: Mutex<()>,
    /// The replication log offset up to which the AOF is written. `synced` is the offset up to
    /// which it is fsynced.
    written: AtomicU64,
    synced: AtomicU64,
    /// The replication log offset at which the AOF appender was closed, or `u64::MAX` while it is
    /// open.
    last: AtomicU64,
    /// Whether the AOF manifest lists this appender's files together with a base file, so that a
    /// restart would load them.
    has_base: AtomicBool,
    /// The `appendfsync` policy, as an [`AppendFsync`].
    policy: AtomicU8,
    is_stamped: AtomicBool,
    is_disk_busy: AtomicBool,
    writer: HelperThread,
    syncer: HelperThread,
    pub(super) gather: GroupCommit,
    workers: Vec<Waker>,
    /// A bitmap of the workers to wake when the AOF advances or fails. The highest bit represents
    /// all workers from that index up.
    waiting: AtomicU64,
    /// A bitmap of the AOF operations that are failing: preallocation, write or fsync. Changed only
    /// while `failure` is locked.
    failing: AtomicU8,
    failure: Mutex<String>,
    /// Called when an AOF operation (preallocation, write or fsync) starts or stops failing.
    tell: Box<dyn Fn() + Send + Sync>,
    pub figures: AppenderStats,
}

/// AOF statistics for INFO and LATENCY.
#[derive(Default)]
pub struct AppenderStats {
    /// The size of the open incremental AOF file.
    pub open_bytes: AtomicU64,
    /// The total size of the AOF's base file and its earlier incremental files.
    pub closed_bytes: AtomicU64,
    pub is_syncing: AtomicBool,
    pub delayed_syncs: AtomicU64,
    pub failed_syncs: AtomicU64,
    /// The duration of the slowest AOF write since the value was last read. `slowest_sync_us`
    /// counts only fsyncs that replies waited for.
    pub slowest_write_us: AtomicU64,
    pub slowest_sync_us: AtomicU64,
}

/// An AOF operation that can fail.
#[derive(Clone, Copy)]
enum AofOperation {
    /// Preallocating disk space for the AOF. If this fails, writes that were already accepted are
    /// still stored.
    Room = 1,
    Write = 2,
    Sync = 4,
}

/// A handle for waking one of the AOF's background threads, which sleeps until it is signalled.
#[derive(Default)]
struct HelperThread {
    thread: OnceLock<Thread>,
    is_called: AtomicBool,
}

impl HelperThread {
    fn call(&self) {
        if !self.is_called.swap(true, SeqCst) {
            self.thread.get().inspect(|thread| thread.unpark());
        }
    }

    /// Blocks the helper thread until it is signalled (true) or `deadline` passes (false).
    fn wait(&self, deadline: Option<Instant>) -> bool {
        while !self.is_called.swap(false, SeqCst) {
            match deadline.map(|deadline| deadline.checked_duration_since(Instant::now())) {
                None => thread::park(),
                Some(Some(left)) => thread::park_timeout(left),
                Some(None) => return false,
            }
        }
        true
    }
}

/// The methods of the AOF appender that workers may call.
impl Appender {
    /// Creates the AOF appender, which copies `log` to `output`, and starts its threads. `workers`
    /// are woken when the AOF advances, and `tell` is called when it starts or stops failing. Fails
    /// if a thread cannot be spawned.
    pub(super) fn start(
        log: Arc<Log>,
        output: IncrementWriter,
        workers: Vec<Waker>,
        tell: Box<dyn Fn() + Send + Sync>,
    ) -> io::Result<Arc<Appender>> {
        let appender = Arc::new(Appender {
            log,
            written: output.offset().into(),
            synced: output.offset().into(),
            figures: AppenderStats {
                open_bytes: output.file_bytes.into(),
                ..AppenderStats::default()
            },
            output: Mutex::new(Some(output)),
            next: Mutex::default(),
            unsynced: Mutex::default(),
            syncing: Mutex::default(),
            last: u64::MAX.into(),
            has_base: false.into(),
            policy: (AppendFsync::Always as u8).into(),
            is_stamped: false.into(),
            is_disk_busy: false.into(),
            writer: HelperThread::default(),
            syncer: HelperThread::default(),
            gather: GroupCommit::default(),
            workers,
            waiting: 0.into(),
            failing: 0.into(),
            failure: Mutex::default(),
            tell,
        });
        // A simulation does the threads' work itself.
        #[cfg(test)]
        if ringfort_net::simulation::now_us().is_some() {
            return Ok(appender);
        }
        let start = |helper: &HelperThread, name, run: fn(&Appender)| {
            let own = Arc::clone(&appender);
            let thread = blocking::spawn(name, move || run(&own));
            thread.map(|thread| drop(helper.thread.set(thread))).inspect_err(|_| appender.close())
        };
        start(&appender.writer, "ringfort-aof", Appender::run_writer)?;
        start(&appender.syncer, "ringfort-sync", Appender::run_syncer)?;
        Ok(appender)
    }

    /// Updates the AOF settings. `is_stamped` enables timestamp annotations. `is_disk_busy` means
    /// that a snapshot is being written, which may stall writes.
    pub(super) fn configure(&self, policy: AppendFsync, is_stamped: bool, is_disk_busy: bool) {
        self.is_stamped.store(is_stamped, Relaxed);
        self.is_disk_busy.store(is_disk_busy, Relaxed);
        if self.policy.swap(policy as u8, SeqCst) != policy as u8 {
            self.writer.call();
            self.wake_waiting();
        }
    }

    /// Tells the AOF threads to store the replication log up to its current end and then exit.
    pub(super) fn close(&self) {
        self.last.store(self.log.end(), SeqCst);
        self.writer.call();
        self.syncer.call();
        self.wake_waiting();
    }

    /// Queues `output` as the next incremental AOF file, which takes over at its starting log
    /// offset. Call this at a rewrite's snapshot point, before any later write.
    pub(super) fn switch_increment(&self, output: IncrementWriter) {
        lock(&self.next).push_back(output);
        // All files except the last must be fully synced.
        self.syncer.call();
    }

    /// With `appendfsync everysec`, starts the next AOF fsync immediately because a client is
    /// waiting for it.
    pub fn hurry(&self) {
        if self.is(AppendFsync::EverySecond) {
            self.syncer.call();
        }
    }

    /// Gets the replication log into the AOF up to offset `end` (see [`Appender::stored`]), by
    /// writing now or by waking the writer thread.
    #[inline]
    pub(super) fn store(&self, end: u64) {
        if self.stored() >= end || self.fails(AofOperation::Write) {
            return;
        }
        let may_wait = self.is(AppendFsync::Always)
            || self.figures.is_syncing.load(Relaxed)
            || self.is_disk_busy.load(Relaxed);
        if may_wait || !self.write_at_once(end) {
            self.writer.call();
        }
    }

    /// Returns the replication log offset up to which writes may be acknowledged to clients: the
    /// AOF's fsynced offset with `appendfsync always`, and otherwise its written offset.
    #[inline]
    pub(super) fn stored(&self) -> u64 {
        if self.is(AppendFsync::Always) { &self.synced } else { &self.written }.load(Acquire)
    }

    /// Returns whether an AOF failure currently keeps further writes from being acknowledged; see
    /// [`Appender::stored`].
    pub(super) fn is_stuck(&self) -> bool {
        self.fails(AofOperation::Write)
            || self.is(AppendFsync::Always) && self.fails(AofOperation::Sync)
    }

    pub(super) fn synced(&self) -> Option<u64> {
        self.has_base.load(Acquire).then(|| self.synced.load(Acquire))
    }

    pub(super) fn unwritten_bytes(&self) -> u64 {
        self.log.end().saturating_sub(self.written.load(Relaxed))
    }

    /// Returns the total size of all AOF files in bytes.
    pub fn bytes(&self) -> u64 {
        self.figures.closed_bytes.load(Relaxed) + self.figures.open_bytes.load(Relaxed)
    }

    pub fn is_failing(&self) -> bool {
        self.failing.load(Acquire) != 0
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.is_failing().then(|| lock(&self.failure).clone())
    }

    pub(super) fn needs_rewrite(&self) -> bool {
        self.fails(AofOperation::Sync)
    }

    /// Records that the AOF manifest now lists this appender's files together with a base file, so
    /// that a restart would load them. Wakes the workers that wait for the AOF.
    pub(super) fn note_base(&self) {
        self.has_base.store(true, Release);
        self.wake_waiting();
    }

    /// Registers `worker` to be woken when the AOF advances or fails. The worker must check
    /// once more before it sleeps.
    pub(super) fn wait(&self, worker: usize) {
        self.waiting.fetch_or(bit(worker), SeqCst);
        fence(SeqCst);
    }

    fn wake_waiting(&self) {
        fence(SeqCst);
        if self.waiting.load(Relaxed) == 0 {
            return;
        }
        let waiting = self.waiting.swap(0, SeqCst);
        let workers =
            self.workers.iter().enumerate().filter(|(worker, _)| waiting & bit(*worker) != 0);
        workers.for_each(|(_, waker)| waker.wake());
    }

    fn is(&self, policy: AppendFsync) -> bool {
        self.policy.load(Relaxed) == policy as u8
    }

    fn fails(&self, step: AofOperation) -> bool {
        self.failing.load(Acquire) & step as u8 != 0
    }

    fn is_closed(&self) -> bool {
        self.last.load(SeqCst) != u64::MAX
    }

    /// Tries to write the replication log up to `end` to the AOF on the calling worker. Returns
    /// false if the writer thread must do it.
    fn write_at_once(&self, end: u64) -> bool {
        let mut since_us = None;
        while self.written.load(Acquire) < end {
            if let Ok(mut output) = self.output.try_lock() {
                return self.write(&mut output).is_ok();
            }
            let now_us = monotonic_us();
            if now_us - *since_us.get_or_insert(now_us) > SPIN_US {
                return false;
            }
            std::hint::spin_loop();
        }
        true
    }

    /// Writes the replication log to the AOF up to its current end and no further, because workers
    /// may append faster than this can write.
    fn write(&self, output: &mut Option<IncrementWriter>) -> io::Result<()> {
        let Some(output) = output else { return Ok(()) };
        let began_us = monotonic_us();
        let end = self.log.end().min(self.last.load(SeqCst));
        let written = self.write_increments(output, end);
        self.note(AofOperation::Write, &written);
        if !self.is(AppendFsync::Always) {
            self.wake_waiting();
        }
        self.note(AofOperation::Room, &output.keep_room());
        self.figures.slowest_write_us.fetch_max(monotonic_us() - began_us, Relaxed);
        written
    }

    fn write_increments(&self, output: &mut IncrementWriter, end: u64) -> io::Result<()> {
        let now_s = self.is_stamped.load(Relaxed).then(|| wall_clock_ms() / 1000);
        loop {
            // This is read after `end`, so no key change after a snapshot point can reach the
            // earlier file. Keyless commands can, because a snapshot point does not block them; the
            // next file repeats them.
            let cut = lock(&self.next).front().map(IncrementWriter::offset);
            let bytes_before = output.file_bytes;
            let written = output.write(cut.unwrap_or(end), now_s);
            self.figures.open_bytes.store(output.file_bytes, Relaxed);
            let mut unsynced = lock(&self.unsynced);
            let is_known = unsynced.last().is_some_and(|last| Arc::ptr_eq(last, &output.file));
            if output.file_bytes > bytes_before && !is_known {
                unsynced.push(Arc::clone(&output.file));
            }
            drop(unsynced);
            written?;
            self.written.fetch_max(output.offset(), Release);
            if cut.is_none() {
                return Ok(());
            }
            self.take_next(output);
        }
    }

    /// Closes `output` and replaces it with the next queued incremental AOF file. Returns false if
    /// there is none.
    fn take_next(&self, output: &mut IncrementWriter) -> bool {
        let Some(mut next) = lock(&self.next).pop_front() else { return false };
        (next.checksum_before, next.room_bytes) = (output.checksum(), output.room_bytes);
        self.figures.closed_bytes.fetch_add(self.figures.open_bytes.swap(0, Relaxed), Relaxed);
        std::mem::replace(output, next).end();
        true
    }

    /// Records the outcome of an AOF operation. If it has started or stopped failing, logs that and
    /// notifies the waiting workers.
    fn note(&self, step: AofOperation, outcome: &io::Result<()>) {
        if outcome.is_err() == self.fails(step) {
            return;
        }
        let mut failure = lock(&self.failure);
        if let Err(error) = outcome {
            *failure = os_error_text(error);
            self.failing.fetch_or(step as u8, SeqCst);
            match step {
                AofOperation::Sync => crate::warning!("Fail to fsync the AOF file: {failure}"),
                _ => crate::warning!("Error writing to the AOF file: {failure}"),
            }
        } else if self.failing.fetch_and(!(step as u8), SeqCst) == step as u8 {
            crate::notice!("AOF write error looks solved. The server can write again.");
        }
        drop(failure);
        (self.tell)();
        self.writer.call();
        self.wake_waiting();
    }
}

/// The methods of the AOF appender that block on the disk. Workers must not call them.
impl Appender {
    /// Writes the replication log to the AOF, up to its current end.
    pub(super) fn write_all(&self) -> io::Result<()> {
        self.write(&mut lock(&self.output))
    }

    /// Writes the replication log to the AOF, up to its current end, and fsyncs it.
    pub fn flush(&self) -> io::Result<()> {
        self.write_all().and(self.sync())
    }

    /// Returns the disk space preallocated past the end of the AOF, which the next incremental file
    /// needs too.
    pub(super) fn room_bytes(&self) -> u64 {
        lock(&self.output).as_ref().map_or(0, |output| output.room_bytes)
    }

    /// Flushes the AOF, then appends and fsyncs a final line that `line` builds from the checksum
    /// of all AOF files.
    pub(super) fn flush_with(&self, line: impl FnOnce(u64) -> String) -> io::Result<()> {
        self.flush()?;
        if let Some(output) = &mut *lock(&self.output) {
            output.add(line(output.checksum()).into_bytes());
        }
        self.flush()
    }

    /// Records that a new AOF base of size `bytes`, with `checksum`, has replaced all incremental
    /// files except the newest. An fsync failure is cleared unless another has occurred since the
    /// snapshot point, at which the count was `failed_syncs`.
    pub(super) fn rebase(&self, bytes: u64, checksum: u64, failed_syncs: u64) {
        if let Some(output) = &mut *lock(&self.output) {
            while self.take_next(output) {}
            output.checksum_before = checksum;
        }
        let _alone = lock(&self.syncing);
        if self.figures.failed_syncs.load(Relaxed) == failed_syncs && self.fails(AofOperation::Sync)
        {
            self.note(AofOperation::Sync, &Ok(()));
        }
        self.figures.closed_bytes.store(bytes, Relaxed);
    }

    /// Fsyncs everything that has been written to the AOF, advances the synced offset and wakes the
    /// waiting workers. After one failure it keeps failing until a rewrite.
    fn sync(&self) -> io::Result<()> {
        let _alone = lock(&self.syncing);
        let written = self.written.load(Acquire);
        let files = std::mem::take(&mut *lock(&self.unsynced));
        let began_us = monotonic_us();
        self.figures.is_syncing.store(true, Relaxed);
        let synced = files.iter().try_for_each(|file| file.sync_data());
        self.figures.is_syncing.store(false, Relaxed);
        if monotonic_us() - began_us > DELAYED_US {
            self.figures.delayed_syncs.fetch_add(1, Relaxed);
            crate::notice!("Asynchronous AOF fsync is taking too long (disk is busy?).");
        }
        if synced.is_err() {
            self.figures.failed_syncs.fetch_add(1, Relaxed);
            self.note(AofOperation::Sync, &synced);
        }
        if self.fails(AofOperation::Sync) {
            return synced.and(Err(io::Error::other("an earlier fsync has failed")));
        }
        self.synced.store(written, Release);
        self.wake_waiting();
        Ok(())
    }

    /// The loop of the thread that writes the AOF and, with `appendfsync always`, fsyncs it in
    /// group commits, until the appender is closed. Like the fsync thread it ignores errors, which
    /// [`Appender::note`] has already reported.
    fn run_writer(&self) {
        // This first write detects a full disk.
        let _ = self.write_all();
        while !self.is_closed() {
            self.writer.wait(self.is_failing().then(|| Instant::now() + RETRY));
            if self.stored() >= self.log.end() && !self.is_failing() {
                continue;
            }
            if !self.is(AppendFsync::Always) {
                let _ = self.write_all();
                continue;
            }
            self.gather.gather();
            let began_us = monotonic_us();
            let _ = self.flush();
            let took_us = monotonic_us() - began_us;
            self.gather.note_took(took_us);
            self.figures.slowest_sync_us.fetch_max(took_us, Relaxed);
        }
        let _ = self.flush();
        lock(&self.output).take().into_iter().for_each(IncrementWriter::end);
    }

    fn run_syncer(&self) {
        let mut due = Instant::now() + SYNC_EVERY;
        while !self.is_closed() {
            let is_called = self.syncer.wait(Some(due));
            due = Instant::now() + SYNC_EVERY;
            if is_called || self.is(AppendFsync::EverySecond) {
                let _ = self.flush();
            }
        }
    }
}

fn bit(worker: usize) -> u64 {
    1 << worker.min(63)
}

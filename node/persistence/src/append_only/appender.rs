//! Writes the replication log to the AOF and syncs it, as [`AofWriter`] decides. One appender lasts
//! from `appendonly yes` or a full sync to the next such change. It is shared by the workers and
//! its own two threads. No worker ever waits for a lock that is held during a sync.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, fence};
use std::sync::{Arc, Mutex};

use ringfort_net::clock::{monotonic_us, wall_clock_ms};
use ringfort_net::{Waker, blocking};
use ringfort_replication::append_only::checkpoints::Checkpoint;
use ringfort_replication::append_only::writer::{
    AofWriter, Route, SyncPolicy, SyncerStep, WriterAction, WriterStatus, WriterStep,
};
use ringfort_replication::log::{Log, Substitutes};
use ringfort_server::{lock, os_error_text};

use crate::append_only::group_commit::GroupCommit;
use crate::append_only::helper_thread::{HelperThread, Next, Pause};
use crate::append_only::output::IncrementWriter;
use crate::append_only::stats::AppenderStats;

/// An AOF fsync that takes more than this many microseconds counts as delayed, as in Redis.
const DELAYED_US: u64 = 2_000_000;

/// How many microseconds a worker spins while another one is writing the AOF, before it leaves its
/// own write to the writer thread and holds back its replies.
const SPIN_US: u64 = 20;

/// Stands for `None` in an atomic log offset.
const NO_OFFSET: u64 = u64::MAX;

/// Returns the position at the end of the log, if the AOF is to record it.
pub type CheckpointSource = Arc<dyn Fn() -> Option<Checkpoint> + Send + Sync>;

/// Copies the replication log to the AOF, and tracks how much of it is written and synced.
pub struct Appender {
    checkpoints: CheckpointSource,
    log: Arc<Log>,
    substitutes: Arc<Substitutes>,
    /// The open incremental AOF file, locked during a write. `None` once the appender has finished.
    output: Mutex<Option<IncrementWriter>>,
    /// Incremental AOF files started by rewrites. Each becomes the current file at its own
    /// replication log offset.
    next: Mutex<VecDeque<IncrementWriter>>,
    /// AOF files that were written to since the last fsync began, oldest first.
    unsynced: Mutex<Vec<Arc<File>>>,
    /// Held during an fsync of the AOF.
    syncing: Mutex<()>,
    /// Never locked during I/O.
    machine: Mutex<AofWriter>,
    status: PublishedStatus,
    is_stamped: AtomicBool,
    writer: HelperThread,
    syncer: HelperThread,
    pub(super) group_commit: GroupCommit,
    workers: Vec<Waker>,
    /// A bitmap of the workers to wake when the AOF advances or fails. The highest bit represents
    /// all workers from that index up.
    waiting: AtomicU64,
    /// Called when an AOF operation (preallocation, write or fsync) starts or stops failing.
    notify: Box<dyn Fn() + Send + Sync>,
    pub(crate) stats: AppenderStats,
}

/// A copy of the [`WriterStatus`] that workers read without a lock.
#[derive(Default)]
struct PublishedStatus {
    written: AtomicU64,
    closed_at: AtomicU64,
    route: AtomicU8,
    stored: AtomicU64,
    synced: AtomicU64,
    is_stuck: AtomicBool,
}

impl PublishedStatus {
    fn set(&self, status: WriterStatus) {
        self.written.store(status.written, Release);
        self.closed_at.store(status.closed_at.unwrap_or(NO_OFFSET), SeqCst);
        self.route.store(status.route as u8, Release);
        self.stored.store(status.durability.stored, Release);
        self.synced.store(status.durability.synced.unwrap_or(NO_OFFSET), Release);
        self.is_stuck.store(status.durability.is_stuck, Release);
    }
}

/// The methods of the AOF appender that workers may call.
impl Appender {
    /// Creates the AOF appender, which copies `log` to `output`, and starts its threads. `workers`
    /// are woken when the AOF advances, and `notify` is called when it starts or stops failing.
    /// Fails if a thread cannot be spawned.
    pub(super) fn start(
        log: Arc<Log>,
        checkpoints: CheckpointSource,
        output: IncrementWriter,
        workers: Vec<Waker>,
        notify: Box<dyn Fn() + Send + Sync>,
    ) -> io::Result<Arc<Appender>> {
        let appender = Arc::new(Appender {
            substitutes: log.record_substitutes(),
            log,
            checkpoints,
            machine: Mutex::new(AofWriter::new(output.offset(), now_ms())),
            status: PublishedStatus::default(),
            stats: AppenderStats {
                open_bytes: output.file_bytes.into(),
                ..AppenderStats::default()
            },
            output: Mutex::new(Some(output)),
            next: Mutex::default(),
            unsynced: Mutex::default(),
            syncing: Mutex::default(),
            is_stamped: false.into(),
            writer: HelperThread::default(),
            syncer: HelperThread::default(),
            group_commit: GroupCommit::default(),
            workers,
            waiting: 0.into(),
            notify,
        });
        appender.status.set(lock(&appender.machine).status());
        // A simulation does the threads' work itself.
        #[cfg(feature = "simulation")]
        if ringfort_net::simulation::now_us().is_some() {
            return Ok(appender);
        }
        let start = |name, run: fn(&Appender)| {
            let own = Arc::clone(&appender);
            blocking::spawn(name, move || run(&own)).inspect_err(|_| appender.close())
        };
        start("ringfort-aof", |own| own.writer.run(|| own.step_writer()))?;
        start("ringfort-sync", |own| own.syncer.run(|| own.step_syncer()))?;
        Ok(appender)
    }

    /// Passes an input to the state machine, publishes its status and performs its actions.
    fn update<T>(&self, input: impl FnOnce(&mut AofWriter) -> T) -> T {
        let mut machine = lock(&self.machine);
        let before = machine.status();
        let result = input(&mut machine);
        let status = machine.status();
        if status != before {
            self.status.set(status);
        }
        let actions: Vec<_> = std::iter::from_fn(|| machine.poll_action()).collect();
        drop(machine);
        actions.into_iter().for_each(|action| self.perform(action));
        if (status.durability, status.closed_at) != (before.durability, before.closed_at) {
            self.wake_waiting();
        }
        result
    }

    fn perform(&self, action: WriterAction) {
        match action {
            WriterAction::WakeWriter => self.writer.call(),
            WriterAction::WakeSyncer => self.syncer.call(),
            WriterAction::Failed(line) => {
                ringfort_server::warning!("{line}");
                (self.notify)();
            }
            WriterAction::Recovered => {
                ringfort_server::notice!("The AOF is writable again");
                (self.notify)();
            }
        }
    }

    /// Updates the AOF settings. `is_stamped` enables timestamp annotations. `is_disk_busy` means
    /// that a snapshot is being written, which may stall writes.
    pub(crate) fn configure(&self, policy: SyncPolicy, is_stamped: bool, is_disk_busy: bool) {
        self.is_stamped.store(is_stamped, Relaxed);
        self.stats.is_in_snapshot.store(is_disk_busy, Relaxed);
        self.update(|machine| machine.configure(policy, is_disk_busy));
    }

    /// Tells the AOF threads to store the replication log up to its current end and then exit.
    pub(super) fn close(&self) {
        self.update(|machine| machine.close(self.log.end()));
    }

    /// Queues `output` as the next incremental AOF file, which takes over at its starting log
    /// offset. Call this at a rewrite's snapshot point, before any later write.
    pub(super) fn switch_increment(&self, output: IncrementWriter) {
        lock(&self.next).push_back(output);
        self.update(AofWriter::handle_snapshot_point);
    }

    /// With `appendfsync everysec`, starts the next AOF fsync immediately because a client is
    /// waiting for it.
    pub fn hurry(&self) {
        self.update(AofWriter::hurry);
    }

    /// Gets the replication log into the AOF up to offset `end` (see [`Appender::stored`]), by
    /// writing now or by waking the writer thread.
    #[inline]
    pub(super) fn store(&self, end: u64) {
        if self.stored() >= end {
            return;
        }
        let route = self.status.route.load(Acquire);
        if route == Route::Writer as u8 || route == Route::Worker as u8 && !self.write_at_once(end)
        {
            self.writer.call();
        }
    }

    /// Returns the replication log offset up to which writes may be acknowledged to clients: the
    /// AOF's fsynced offset with `appendfsync always`, and otherwise its written offset.
    #[inline]
    pub(super) fn stored(&self) -> u64 {
        self.status.stored.load(Acquire)
    }

    /// Returns whether an AOF failure currently keeps further writes from being acknowledged; see
    /// [`Appender::stored`].
    pub(super) fn is_stuck(&self) -> bool {
        self.status.is_stuck.load(Acquire)
    }

    pub(super) fn synced(&self) -> Option<u64> {
        match self.status.synced.load(Acquire) {
            NO_OFFSET => None,
            synced => Some(synced),
        }
    }

    pub(super) fn unwritten_bytes(&self) -> u64 {
        self.log.readable_end().saturating_sub(self.status.written.load(Relaxed))
            + self.substitutes.bytes()
    }

    /// Returns whether so much is unwritten that clients and the primary's stream must wait.
    pub(super) fn is_far_behind(&self) -> bool {
        const UNWRITTEN_BYTES_MAX: u64 = 64 << 20;
        self.unwritten_bytes() > UNWRITTEN_BYTES_MAX
    }

    /// Returns the total size of all AOF files in bytes.
    pub fn bytes(&self) -> u64 {
        self.stats.closed_bytes.load(Relaxed) + self.stats.open_bytes.load(Relaxed)
    }

    /// Returns whether a preallocation, write or fsync has failed, and the AOF has not recovered.
    pub fn is_failing(&self) -> bool {
        lock(&self.machine).failure().is_some()
    }

    /// Returns whether an fsync is running.
    pub fn is_syncing(&self) -> bool {
        lock(&self.machine).is_syncing()
    }

    pub(super) fn failure(&self) -> Option<String> {
        lock(&self.machine).failure().map(str::to_owned)
    }

    pub(super) fn needs_rewrite(&self) -> bool {
        lock(&self.machine).needs_rewrite()
    }

    /// Records that the AOF manifest now lists this appender's files together with a base file, so
    /// that a restart would load them. Wakes the workers that wait for the AOF.
    pub(super) fn note_base(&self) {
        self.update(AofWriter::handle_listed);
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

    /// Tries to write the replication log up to `end` to the AOF on the calling worker. Returns
    /// false if the writer thread must do it.
    fn write_at_once(&self, end: u64) -> bool {
        let mut since_us = None;
        while self.status.written.load(Acquire) < end {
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
        let slowest_us = self.stats.slowest_write_us();
        let checkpoint = (self.checkpoints)();
        let end =
            checkpoint.as_ref().map_or_else(|| self.log.end(), |checkpoint| checkpoint.offset);
        // After the AOF is closed, the log may continue with other data. Neither that data nor a
        // checkpoint that covers it belongs in these files.
        let closed_at = self.status.closed_at.load(SeqCst);
        let checkpoint = if closed_at == NO_OFFSET { checkpoint } else { None };
        let mut reached = 0;
        let written =
            self.write_increments(output, end.min(closed_at), checkpoint.as_ref(), &mut reached);
        // After a crash, a synchronous member knows only the offset of the last checkpoint in its
        // AOF. So it must not acknowledge a later one, even if those commands are in the file.
        if checkpoint.is_some_and(|checkpoint| checkpoint.summary.is_some()) {
            reached = if written.is_ok() { end } else { 0 };
        }
        self.update(|machine| machine.handle_written(reached, described(&written)));
        if output.needs_room() {
            let reserved = output.add_room();
            self.update(|machine| machine.handle_reserved(described(&reserved)));
        }
        slowest_us.fetch_max(monotonic_us() - began_us, Relaxed);
        written
    }

    /// Writes up to `end`, through all queued files. Sets `reached` to the offset that is written.
    fn write_increments(
        &self,
        output: &mut IncrementWriter,
        end: u64,
        checkpoint: Option<&Checkpoint>,
        reached: &mut u64,
    ) -> io::Result<()> {
        let now_s = self.is_stamped.load(Relaxed).then(|| wall_clock_ms() / 1000);
        loop {
            // This is read after `end`, so no key change after a snapshot point can reach the
            // earlier file. Keyless commands can, because a snapshot point does not block them; the
            // next file repeats them.
            let snapshot_point = lock(&self.next).front().map(IncrementWriter::offset);
            let bytes_before = output.file_bytes;
            let (end, checkpoint) = match snapshot_point {
                Some(point) => (point, None),
                None => (end, checkpoint),
            };
            let written = output.write(&self.log, &self.substitutes, end, now_s, checkpoint);
            self.stats.open_bytes.store(output.file_bytes, Relaxed);
            let mut unsynced = lock(&self.unsynced);
            let is_known = unsynced.last().is_some_and(|last| Arc::ptr_eq(last, &output.file));
            if output.file_bytes > bytes_before && !is_known {
                unsynced.push(Arc::clone(&output.file));
            }
            drop(unsynced);
            written?;
            *reached = output.offset().max(*reached);
            if snapshot_point.is_none() {
                return Ok(());
            }
            self.take_next(output);
        }
    }

    /// Closes `output` and replaces it with the next queued incremental AOF file. Returns false if
    /// there is none.
    fn take_next(&self, output: &mut IncrementWriter) -> bool {
        let Some(mut next) = lock(&self.next).pop_front() else { return false };
        next.checksum_before = output.checksum();
        next.room_bytes = output.room_bytes;
        self.stats.closed_bytes.fetch_add(self.stats.open_bytes.swap(0, Relaxed), Relaxed);
        std::mem::replace(output, next).end();
        // A rewrite has covered whatever the previous file lacks.
        while self.substitutes.take_before(output.offset()).is_some() {}
        true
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
    /// files except the newest.
    pub(super) fn rebase(&self, bytes: u64, checksum: u64) {
        if let Some(output) = &mut *lock(&self.output) {
            while self.take_next(output) {}
            output.checksum_before = checksum;
        }
        let _alone = lock(&self.syncing);
        self.update(AofWriter::handle_rebased);
        self.stats.closed_bytes.store(bytes, Relaxed);
    }

    /// Fsyncs everything that has been written to the AOF, advances the synced offset and wakes the
    /// waiting workers. After one failure it keeps failing until a rewrite.
    fn sync(&self) -> io::Result<()> {
        let _alone = lock(&self.syncing);
        self.update(AofWriter::begin_sync);
        let files = std::mem::take(&mut *lock(&self.unsynced));
        let began_us = monotonic_us();
        self.stats.is_in_sync.store(true, Relaxed);
        let synced = files.iter().try_for_each(|file| sync_data(file));
        self.stats.is_in_sync.store(false, Relaxed);
        if monotonic_us() - began_us > DELAYED_US {
            self.stats.delayed_syncs.fetch_add(1, Relaxed);
            ringfort_server::notice!(
                "A background fsync of the AOF is slow. The disk may be overloaded"
            );
        }
        match self.update(|machine| machine.handle_synced(described(&synced))) {
            true => Ok(()),
            false => synced.and(Err(io::Error::other("an earlier fsync has failed"))),
        }
    }

    /// Performs the writer thread's next step. Both threads ignore errors, which the state machine
    /// has already reported.
    fn step_writer(&self) -> Next {
        let is_called = self.writer.take_call();
        match self
            .update(|machine| machine.poll_writer(is_called, self.log.readable_end(), now_ms()))
        {
            WriterStep::Sleep(until_ms) => return ControlFlow::Continue(Pause::Until(until_ms)),
            WriterStep::Write => drop(self.write_all()),
            WriterStep::Commit => self.commit(),
            WriterStep::Finish => {
                let _ = self.flush();
                if let Some(output) = lock(&self.output).take() {
                    output.end();
                }
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(Pause::None)
    }

    fn commit(&self) {
        self.group_commit.gather();
        let began_us = monotonic_us();
        let _ = self.flush();
        let took_us = monotonic_us() - began_us;
        self.group_commit.note_took(took_us);
        self.stats.slowest_sync_us.fetch_max(took_us, Relaxed);
    }

    fn step_syncer(&self) -> Next {
        let is_called = self.syncer.take_call();
        match self.update(|machine| machine.poll_syncer(is_called, now_ms())) {
            SyncerStep::Exit => ControlFlow::Break(()),
            SyncerStep::Sleep(until_ms) => ControlFlow::Continue(Pause::Until(Some(until_ms))),
            SyncerStep::Flush => {
                let _ = self.flush();
                ControlFlow::Continue(Pause::None)
            }
        }
    }

    /// Performs one step of each thread, for a simulation. Returns false once both have exited.
    #[cfg(feature = "simulation")]
    pub fn step_threads(&self) -> bool {
        self.step_syncer().is_continue() | self.step_writer().is_continue()
    }
}

fn sync_data(file: &File) -> io::Result<()> {
    #[cfg(feature = "simulation")]
    if let Some(devices) = ringfort_net::simulation::devices() {
        return devices.sync(file);
    }
    file.sync_data()
}

fn described(result: &io::Result<()>) -> Result<(), String> {
    result.as_ref().map_err(os_error_text).copied()
}

fn now_ms() -> u64 {
    monotonic_us() / 1000
}

/// Returns the bit of `worker` in the bitmap of waiting workers.
fn bit(worker: usize) -> u64 {
    const HIGHEST_BIT: usize = u64::BITS as usize - 1;
    1 << worker.min(HIGHEST_BIT)
}

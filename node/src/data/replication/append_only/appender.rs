//! Gets one history of the log into files and onto the disk: from `appendonly yes` or a full sync to the next such change. Shared by
//! the cores and two threads of its own, a **writer** and a **syncer**. No core ever waits for a lock that is held during a sync.
//!
//! | `appendfsync` | writes | syncs |
//! | --- | --- | --- |
//! | `everysec`, `no` | a core, at the end of its round; the writer while the disk is busy, or another core is | the syncer |
//! | `always` | the writer | the writer, once for all replies that wait |
//!
//! A core writes itself because a copy into the page cache costs less than to wake a thread and be woken by it.
//!
//! **Failures** refuse new writes ([`Step`]). What could not be written stays in the log, and is tried again ten times a second. A
//! sync is not tried again: the system may have dropped what it could not write, and say nothing the next time. Only a rewrite mends
//! that.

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

use super::gather::Gather;
use super::output::Output;
use crate::config::AppendFsync;

/// With `everysec`: from the begin of one sync to that of the next.
const SYNC_EVERY: Duration = Duration::from_secs(1);

/// A sync that takes longer counts as delayed, as in Redis; in microseconds.
const DELAYED_US: u64 = 2_000_000;

const RETRY: Duration = Duration::from_millis(100);

/// How long a core waits for another one that is writing, in microseconds, before it lets its replies wait.
const SPIN_US: u64 = 20;

pub struct Appender {
    log: Arc<Log>,
    /// Locked while it is written to. `None`: all is over.
    output: Mutex<Option<Output>>,
    /// Increments that rewrites have begun, each of which takes over where it stands in the log.
    next: Mutex<VecDeque<Output>>,
    /// Files that were written to since the last sync began, oldest first.
    unsynced: Mutex<Vec<Arc<File>>>,
    /// Held for a sync.
    syncing: Mutex<()>,
    /// Offsets of the log up to which the files have it, and the disk.
    written: AtomicU64,
    synced: AtomicU64,
    /// The offset at which it was closed; until then the largest number.
    last: AtomicU64,
    /// A start would find the files: a manifest names them, with a base.
    has_base: AtomicBool,
    /// An [`AppendFsync`].
    policy: AtomicU8,
    is_stamped: AtomicBool,
    is_disk_busy: AtomicBool,
    writer: Helper,
    syncer: Helper,
    pub(super) gather: Gather,
    cores: Vec<Waker>,
    /// Those that wait, one bit for each. The last stands for all from there on.
    waiting: AtomicU64,
    /// The steps that fail, a bit for each. Changed under the lock of what the system said last.
    failing: AtomicU8,
    failure: Mutex<String>,
    /// Called when that has changed.
    tell: Box<dyn Fn() + Send + Sync>,
    pub figures: Figures,
}

/// For INFO and LATENCY.
#[derive(Default)]
pub struct Figures {
    /// Of the increment that is open.
    pub open_bytes: AtomicU64,
    /// Of those before it, and of the base.
    pub closed_bytes: AtomicU64,
    pub is_syncing: AtomicBool,
    pub delayed_syncs: AtomicU64,
    pub failed_syncs: AtomicU64,
    /// Since somebody looked. Of syncs only those that replies have waited for.
    pub slowest_write_us: AtomicU64,
    pub slowest_sync_us: AtomicU64,
}

/// What can fail.
#[derive(Clone, Copy)]
enum Step {
    /// Setting room aside. Writes that were taken are still stored.
    Room = 1,
    Write = 2,
    Sync = 4,
}

/// A thread that sleeps until it is called.
#[derive(Default)]
struct Helper {
    thread: OnceLock<Thread>,
    is_called: AtomicBool,
}

impl Helper {
    fn call(&self) {
        if !self.is_called.swap(true, SeqCst) {
            self.thread.get().inspect(|thread| thread.unpark());
        }
    }

    /// On that thread: whether it was called before `deadline`.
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

/// What a core may call.
impl Appender {
    /// Error: there can be no threads.
    pub(super) fn start(
        log: Arc<Log>,
        output: Output,
        cores: Vec<Waker>,
        tell: Box<dyn Fn() + Send + Sync>,
    ) -> io::Result<Arc<Appender>> {
        let appender = Arc::new(Appender {
            log,
            written: output.offset().into(),
            synced: output.offset().into(),
            figures: Figures { open_bytes: output.file_bytes.into(), ..Figures::default() },
            output: Mutex::new(Some(output)),
            next: Mutex::default(),
            unsynced: Mutex::default(),
            syncing: Mutex::default(),
            last: u64::MAX.into(),
            has_base: false.into(),
            policy: (AppendFsync::Always as u8).into(),
            is_stamped: false.into(),
            is_disk_busy: false.into(),
            writer: Helper::default(),
            syncer: Helper::default(),
            gather: Gather::default(),
            cores,
            waiting: 0.into(),
            failing: 0.into(),
            failure: Mutex::default(),
            tell,
        });
        let start = |helper: &Helper, name, run: fn(&Appender)| {
            let own = Arc::clone(&appender);
            let thread = blocking::spawn(name, move || run(&own));
            thread.map(|thread| drop(helper.thread.set(thread))).inspect_err(|_| appender.close())
        };
        start(&appender.writer, "ringfort-aof", Appender::run_writer)?;
        start(&appender.syncer, "ringfort-sync", Appender::run_syncer)?;
        Ok(appender)
    }

    /// `is_disk_busy`: a snapshot is being written, which may keep a write waiting.
    pub(super) fn configure(&self, policy: AppendFsync, is_stamped: bool, is_disk_busy: bool) {
        self.is_stamped.store(is_stamped, Relaxed);
        self.is_disk_busy.store(is_disk_busy, Relaxed);
        if self.policy.swap(policy as u8, SeqCst) != policy as u8 {
            self.writer.call();
            self.wake_waiting();
        }
    }

    /// The threads store what the log has by now, and end.
    pub(super) fn close(&self) {
        self.last.store(self.log.end(), SeqCst);
        self.writer.call();
        self.syncer.call();
        self.wake_waiting();
    }

    /// At the cut of a rewrite, before any data changes behind it.
    pub(super) fn go_on_in(&self, output: Output) {
        lock(&self.next).push_back(output);
        // Of all files but the last everything is to be on the disk.
        self.syncer.call();
    }

    /// Somebody waits for the next sync of `everysec`, which need not wait for its second then.
    pub fn hurry(&self) {
        if self.is(AppendFsync::EverySecond) {
            self.syncer.call();
        }
    }

    /// Sees to it that [`Appender::stored`] gets to `end`, now or soon.
    #[inline]
    pub(super) fn store(&self, end: u64) {
        if self.stored() >= end || self.fails(Step::Write) {
            return;
        }
        let may_wait = self.is(AppendFsync::Always)
            || self.figures.is_syncing.load(Relaxed)
            || self.is_disk_busy.load(Relaxed);
        if may_wait || !self.write_at_once(end) {
            self.writer.call();
        }
    }

    /// The offset of the log up to which replies may tell of it.
    #[inline]
    pub(super) fn stored(&self) -> u64 {
        if self.is(AppendFsync::Always) { &self.synced } else { &self.written }.load(Acquire)
    }

    /// That will not get further for now.
    pub(super) fn is_stuck(&self) -> bool {
        self.fails(Step::Write) || self.is(AppendFsync::Always) && self.fails(Step::Sync)
    }

    pub(super) fn synced(&self) -> Option<u64> {
        self.has_base.load(Acquire).then(|| self.synced.load(Acquire))
    }

    pub(super) fn unwritten_bytes(&self) -> u64 {
        self.log.end().saturating_sub(self.written.load(Relaxed))
    }

    /// Bytes of all files.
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
        self.fails(Step::Sync)
    }

    /// The manifest names its files.
    pub(super) fn note_base(&self) {
        self.has_base.store(true, Release);
        self.wake_waiting();
    }

    /// `core` is woken when the files have got further, or cannot. It has to look once more before it sleeps.
    pub(super) fn wait(&self, core: usize) {
        self.waiting.fetch_or(bit(core), SeqCst);
        fence(SeqCst);
    }

    fn wake_waiting(&self) {
        fence(SeqCst);
        if self.waiting.load(Relaxed) == 0 {
            return;
        }
        let waiting = self.waiting.swap(0, SeqCst);
        let cores = self.cores.iter().enumerate().filter(|(core, _)| waiting & bit(*core) != 0);
        cores.for_each(|(_, waker)| waker.wake());
    }

    fn is(&self, policy: AppendFsync) -> bool {
        self.policy.load(Relaxed) == policy as u8
    }

    fn fails(&self, step: Step) -> bool {
        self.failing.load(Acquire) & step as u8 != 0
    }

    fn is_closed(&self) -> bool {
        self.last.load(SeqCst) != u64::MAX
    }

    /// `false`: somebody else has to write up to `end`.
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

    /// Writes what the log has now, and no more: others may append faster than this writes.
    fn write(&self, output: &mut Option<Output>) -> io::Result<()> {
        let Some(output) = output else { return Ok(()) };
        let began_us = monotonic_us();
        let end = self.log.end().min(self.last.load(SeqCst));
        let written = self.write_increments(output, end);
        self.note(Step::Write, &written);
        if !self.is(AppendFsync::Always) {
            self.wake_waiting();
        }
        self.note(Step::Room, &output.keep_room());
        self.figures.slowest_write_us.fetch_max(monotonic_us() - began_us, Relaxed);
        written
    }

    fn write_increments(&self, output: &mut Output, end: u64) -> io::Result<()> {
        let now_s = self.is_stamped.load(Relaxed).then(|| wall_clock_ms() / 1000);
        loop {
            // Looked for after `end` was read, so no change of a key behind a cut gets into the file before. Commands without
            // keys may, as a cut does not hold them up: the next file has them again.
            let cut = lock(&self.next).front().map(Output::offset);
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

    /// `false`: there is no next increment.
    fn take_next(&self, output: &mut Output) -> bool {
        let Some(mut next) = lock(&self.next).pop_front() else { return false };
        (next.checksum_before, next.room_bytes) = (output.checksum(), output.room_bytes);
        self.figures.closed_bytes.fetch_add(self.figures.open_bytes.swap(0, Relaxed), Relaxed);
        std::mem::replace(output, next).end();
        true
    }

    /// What came of a step.
    fn note(&self, step: Step, outcome: &io::Result<()>) {
        if outcome.is_err() == self.fails(step) {
            return;
        }
        let mut failure = lock(&self.failure);
        if let Err(error) = outcome {
            *failure = os_error_text(error);
            self.failing.fetch_or(step as u8, SeqCst);
            match step {
                Step::Sync => crate::warning!("Fail to fsync the AOF file: {failure}"),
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

/// What waits for the disk: not for a core.
impl Appender {
    /// Writes all that the log has.
    pub(super) fn write_all(&self) -> io::Result<()> {
        self.write(&mut lock(&self.output))
    }

    /// Writes and syncs all that the log has.
    pub(super) fn flush(&self) -> io::Result<()> {
        self.write_all().and(self.sync())
    }

    /// The size of the reserve for a full disk, which the next increment needs too.
    pub(super) fn room_bytes(&self) -> u64 {
        lock(&self.output).as_ref().map_or(0, |output| output.room_bytes)
    }

    /// Flushes, and appends a last line that is made from the checksum of all files.
    pub(super) fn flush_with(&self, line: impl FnOnce(u64) -> String) -> io::Result<()> {
        self.flush()?;
        if let Some(output) = &mut *lock(&self.output) {
            output.add(line(output.checksum()).into_bytes());
        }
        self.flush()
    }

    /// A base of `bytes` has taken the place of all increments but the last one begun. What went wrong with those matters no more.
    /// `failed_syncs`: as of its cut.
    pub(super) fn rebase(&self, bytes: u64, checksum: u64, failed_syncs: u64) {
        if let Some(output) = &mut *lock(&self.output) {
            while self.take_next(output) {}
            output.checksum_before = checksum;
        }
        let _alone = lock(&self.syncing);
        if self.figures.failed_syncs.load(Relaxed) == failed_syncs && self.fails(Step::Sync) {
            self.note(Step::Sync, &Ok(()));
        }
        self.figures.closed_bytes.store(bytes, Relaxed);
    }

    /// Syncs all that is written.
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
            self.note(Step::Sync, &synced);
        }
        if self.fails(Step::Sync) {
            return synced.and(Err(io::Error::other("an earlier fsync has failed")));
        }
        self.synced.store(written, Release);
        self.wake_waiting();
        Ok(())
    }

    /// Both threads drop their errors, of which [`Appender::note`] has told.
    fn run_writer(&self) {
        // Finds out whether there is room.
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
        lock(&self.output).take().into_iter().for_each(Output::end);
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

fn bit(core: usize) -> u64 {
    1 << core.min(63)
}

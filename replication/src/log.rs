//! The replication log, which is both the backlog and the output buffer of all replicas. A node has
//! one, and all workers write to it.
//!
//! The log is a chain of reference-counted blocks and a committed end offset.
//!
//! - **Writing.** A worker reserves a range for a batch of propagated commands, under a lock that it
//!   holds for a few instructions. It copies the batch without the lock. The end passes the whole
//!   range once the earlier ones are copied too (`commit`), so no reader sees a partial batch.
//! - **Reading** takes no lock. Each replica has a position in the chain, a [`Reader`], which keeps
//!   the blocks from there on alive. The backlog is the blocks that the log itself keeps. Ten
//!   replicas therefore cost no more memory than the slowest of them.
//! - **Offsets** count the bytes of the stream, so [`Log::end`] is `master_repl_offset`. A replica
//!   that has all bytes up to `end` requests `end + 1`.
//!
//! All threads share the log. It is the only part of this crate that deals with threads, and the
//! only one with `unsafe` code: `chain` and `page`, whose publication of bytes `model` checks with
//! loom.
//!
//! The log does not wake readers; the appending worker does. It knows no commands except the
//! SELECT, MULTI and EXEC that Redis 7.0 puts around propagated commands. As in Redis's stream, the
//! SELECT for a transaction's first command precedes MULTI, and later ones are inside the
//! transaction.

#[allow(unsafe_code)]
mod chain;
mod commit;
#[allow(unsafe_code)]
mod page;
mod substitutes;
mod sync {
    pub(super) use std::hint::spin_loop;
    pub(super) use std::sync::atomic::{AtomicU64, Ordering, fence};
    pub(super) use std::sync::{Condvar, Mutex, MutexGuard};

    pub(super) use super::page::{PAGE_BYTES, Page};

    /// An append spins this often, about a microsecond, before it defers its range.
    pub(super) const SPINS_MAX: u32 = 50;
}

use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use chain::{Chain, Reservation};
use commit::CommittedEnd;
use crossbeam_utils::CachePadded;
use ringfort_store::garbage::DropSome;
pub use substitutes::{Substitute, Substitutes};

/// The size of a replication log block in bytes. The log grows and shrinks by whole blocks.
pub const BLOCK_BYTES: u64 = page::PAGE_BYTES as u64;

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// A node's in-memory replication log, which is both the backlog and the output buffer of all
/// replicas. It starts inactive, and appending to an inactive log does nothing.
#[derive(Default)]
pub struct Log {
    state: CachePadded<Mutex<LogState>>,
    end: Arc<CommittedEnd>,
    /// This field and `active` mirror `state`, so that they can be read without the lock.
    first: AtomicU64,
    active: AtomicBool,
    /// See [`Log::only_writes_from`].
    only_writes_from: AtomicU64,
    /// The total size in bytes of the replication log's allocated blocks.
    memory: Arc<AtomicU64>,
}

#[derive(Default)]
struct LogState {
    chain: Option<Chain>,
    /// The database that the replication stream last selected, or `None` if a reader may have any
    /// database selected.
    database: Option<u32>,
    substitutes: Weak<Substitutes>,
    is_sealed: bool,
}

impl Log {
    /// Activates the replication log at `offset`, and drops any previous contents. The next
    /// propagated command is preceded by SELECT. Existing readers can read the old log to its end,
    /// and never see the new one.
    pub fn start(&self, offset: u64) {
        let mut state = self.lock_settled();
        state.chain = None;
        state.database = None;
        self.first.store(offset, Ordering::Release);
        state.chain = Some(Chain::new(offset, self.end.clone(), &self.memory));
        self.active.store(true, Ordering::Release);
    }

    /// Deactivates the replication log and drops its contents. The end offset stays readable, as
    /// the offset that the node has reached.
    pub fn stop(&self) {
        let mut state = self.lock_settled();
        state.chain = None;
        state.database = None;
        self.first.store(self.end(), Ordering::Release);
        self.active.store(false, Ordering::Release);
    }

    /// Makes the log refuse all further appends, because a shutdown has stored its end.
    pub fn seal(&self) {
        self.lock_settled().is_sealed = true;
    }

    /// Whether [`Log::seal`] has been called.
    pub fn is_sealed(&self) -> bool {
        self.lock().is_sealed
    }

    /// Whether the replication log is active, that is, stores appended commands.
    pub fn is_active(&self) -> bool {
        self.active.load(Ordering::Acquire)
    }

    /// Returns the replication log's committed end offset, which is the number of bytes in the
    /// replication stream so far. It covers all appends that have returned, so it may wait for an
    /// earlier append that is still copying. That would stall a worker, so code that runs in every
    /// event loop iteration uses [`Log::readable_end`] or [`Log::written_end`].
    #[inline]
    pub fn end(&self) -> u64 {
        self.end.settled()
    }

    /// Returns the offset up to which the log can be read now.
    #[inline]
    pub fn readable_end(&self) -> u64 {
        self.end.get()
    }

    /// Returns an offset that covers all appends that have returned. It may not be readable yet.
    #[inline]
    pub fn written_end(&self) -> u64 {
        self.end.written()
    }

    /// Returns an offset from which the log has nothing but writes and SELECTs, up to any
    /// [`Log::end`] that was read before. Earlier bytes may also be commands for replicas only,
    /// such as PING or PUBLISH. It never decreases, so it also holds for readers of earlier
    /// contents.
    pub fn only_writes_from(&self) -> u64 {
        self.only_writes_from.load(Ordering::Relaxed)
    }

    /// The oldest offset from which the replication log can still be read.
    pub fn first(&self) -> u64 {
        self.first.load(Ordering::Acquire)
    }

    /// Returns the number of bytes that the replication log currently holds for new readers. Only
    /// whole blocks are trimmed, so this may exceed the size passed to [`Log::trim`] by up to a
    /// block.
    pub fn backlog_bytes(&self) -> u64 {
        let first = self.first();
        self.readable_end().saturating_sub(first)
    }

    /// Returns the total size of the replication log's allocated blocks, including those that only
    /// a slow reader still holds.
    pub fn memory_bytes(&self) -> u64 {
        self.memory.load(Ordering::Relaxed)
    }

    /// Atomically appends `runs`, pairs of a database number and RESP-encoded commands, to the
    /// replication log. Inserts SELECT wherever the database changes. Returns the new end offset.
    /// `runs` must have only writes. It is iterated twice, first for its size.
    pub fn append_propagated<'b>(&self, runs: impl Runs<'b>) -> u64 {
        self.append(1, runs, |_, _| {})
    }

    /// Like [`Log::append_propagated`], for one run. With several workers, every write takes this
    /// path.
    pub fn append_run(&self, database: usize, bytes: &[u8]) {
        let mut state = self.lock();
        let is_selected = state.database == Some(number_of(database)) && !state.is_sealed;
        let (true, Some(chain)) = (is_selected, &mut state.chain) else {
            drop(state);
            self.append_propagated(std::iter::once((database, bytes)));
            return;
        };
        let mut reservation = chain.reserve(bytes.len() as u64);
        drop(state);
        reservation.write(bytes);
        self.commit(reservation);
    }

    /// Like [`Log::append_propagated`], for a transaction of `commands` commands. Wraps them in
    /// MULTI and EXEC if there is more than one. They need not be writes.
    pub fn append_transaction<'b>(&self, commands: usize, runs: impl Runs<'b>) -> u64 {
        self.append(commands, runs, |_, range| self.note_other_commands(&range))
    }

    /// Like [`Log::append_transaction`], for a script that has chosen different commands for the
    /// replicas and the AOF. The log gets the former, and the latter become its [`Substitute`].
    pub fn append_split(&self, replicas: &[(usize, &[u8])], aof: &[(usize, &[u8])]) {
        let mut substitutes = self.lock().substitutes.upgrade();
        if replicas == aof {
            substitutes = None;
        }
        let Some(substitutes) = substitutes else {
            self.append_transaction(replicas.len(), replicas.iter().copied());
            return;
        };
        let mut bytes = Vec::new();
        Encoder { output: &mut bytes, database: None }.transaction(aof.len(), aof.iter().copied());
        let substitute = |state: &mut LogState, range| {
            // The replicas' commands and the AOF's may end in different databases, so the next
            // command needs a SELECT.
            state.database = None;
            self.note_other_commands(&range);
            substitutes.push(Substitute { range, bytes });
        };
        match replicas.len() {
            // Replies wait for the AOF by offset, so the offset must advance.
            0 => self.append_bytes(PING, substitute),
            commands => self.append(commands, replicas.iter().copied(), substitute),
        };
    }

    /// Makes the AOF's writer insert `line` before the next command that is appended. No append may
    /// be running.
    pub fn annotate_aof(&self, line: Vec<u8>) {
        let state = self.lock_settled();
        if let Some(substitutes) = state.substitutes.upgrade() {
            let end = self.end();
            // The AOF's writer looks for substitutes only where it expects other commands.
            self.note_other_commands(&(end..end + 1));
            substitutes.push(Substitute { range: end..end, bytes: line });
        }
    }

    /// Returns the queue that receives the AOF's substitutes from now on, for as long as it exists.
    pub fn record_substitutes(&self) -> Arc<Substitutes> {
        let substitutes = Arc::default();
        self.lock_settled().substitutes = Arc::downgrade(&substitutes);
        substitutes
    }

    /// Appends bytes from the primary to the replication log unchanged, and returns the new end
    /// offset. The caller must report the selected database with [`Log::set_database`] before this
    /// node appends commands of its own.
    pub fn append_raw(&self, bytes: &[u8]) -> u64 {
        self.append_bytes(bytes, |_, range| self.note_other_commands(&range))
    }

    /// Like [`Log::append_raw`]. If there is an AOF, it gets the commands that `for_aof` returns
    /// instead, if any.
    pub fn append_raw_split(&self, bytes: &[u8], for_aof: impl FnOnce() -> Option<Vec<u8>>) {
        let substitutes = self.lock().substitutes.upgrade();
        let substituted = substitutes.and_then(|substitutes| Some((substitutes, for_aof()?)));
        self.append_bytes(bytes, |_, range| {
            self.note_other_commands(&range);
            if let Some((substitutes, bytes)) = substituted {
                substitutes.push(Substitute { range, bytes });
            }
        });
    }

    /// Appends a command that needs no database (PING, REPLCONF GETACK) to the replication log,
    /// without a SELECT. Returns the new end offset.
    pub fn append_keyless(&self, command: &[u8]) -> u64 {
        self.append_raw(command)
    }

    /// Forces a SELECT before the next propagated command. Call it when a reader joins whose
    /// selected database is unknown.
    pub fn forget_database(&self) {
        self.lock_settled().database = None;
    }

    /// Records that every reader of the replication stream has `database` selected.
    pub fn set_database(&self, database: u32) {
        self.lock_settled().database = Some(database);
    }

    /// Returns the database that every reader of the replication stream has selected, or `None` if
    /// it is unknown, which forces a SELECT.
    pub fn database(&self) -> Option<u32> {
        self.lock_settled().database
    }

    /// Releases old blocks of the replication log, but keeps at least the last `backlog_bytes`
    /// bytes, if there are that many. Readers keep the blocks they have not read. One call releases
    /// a bounded number of blocks, so call it regularly.
    pub fn trim(&self, backlog_bytes: u64) {
        self.trim_before(u64::MAX, backlog_bytes);
    }

    /// Releases old blocks of the replication log like [`Log::trim`], keeping the last
    /// `backlog_bytes` bytes and also everything from `offset` on, even if other workers append
    /// concurrently.
    pub fn trim_before(&self, offset: u64, backlog_bytes: u64) {
        let mut state = self.lock();
        if let Some(chain) = &mut state.chain {
            let dropped = chain.trim(backlog_bytes.max(self.readable_end().saturating_sub(offset)));
            self.first.store(chain.first(), Ordering::Release);
            // Free the blocks after unlocking, so that workers do not wait for it.
            drop(state);
            drop(dropped);
        }
    }

    /// Returns a replication log reader that starts after the first `offset` bytes of the stream.
    /// Returns `None` if `offset` is outside `first..=end`, or if the log is not active.
    pub fn reader_at(&self, offset: u64) -> Option<Reader> {
        Some(Reader { inner: self.lock().chain.as_ref()?.reader_at(offset)? })
    }

    /// Appends `runs`, as a transaction if they have several `commands`.
    fn append<'b>(
        &self,
        commands: usize,
        runs: impl Runs<'b>,
        on_reserved: impl FnOnce(&mut LogState, Range<u64>),
    ) -> u64 {
        // Check first, so that a node without replicas pays only one load.
        if !self.is_active() {
            return self.end();
        }
        let mut counted = runs.clone().peekable();
        let Some(&(first, _)) = counted.peek() else { return self.end() };
        let mut counter = Encoder { output: &mut 0, database: Some(number_of(first)) };
        counter.transaction(commands, counted);
        let mut selected = None;
        let measure = |database: &mut Option<u32>| {
            selected = std::mem::replace(database, counter.database);
            if selected != Some(number_of(first)) {
                Encoder { output: counter.output, database: None }.select(first);
            }
            *counter.output
        };
        let Some(mut reservation) = self.reserve(measure, on_reserved) else { return self.end() };
        Encoder { output: &mut reservation, database: selected }.transaction(commands, runs);
        self.commit(reservation)
    }

    /// Like [`Log::append`], for bytes that need no SELECT.
    fn append_bytes(
        &self,
        bytes: &[u8],
        on_reserved: impl FnOnce(&mut LogState, Range<u64>),
    ) -> u64 {
        let reserved = self.reserve(|_| bytes.len() as u64, on_reserved);
        let Some(mut reservation) = reserved else { return self.end() };
        reservation.write(bytes);
        self.commit(reservation)
    }

    /// Reserves the bytes that `measure` returns, given the selected database, which it updates.
    /// Both functions run under the lock. Returns `None` if the log is inactive or sealed.
    fn reserve(
        &self,
        measure: impl FnOnce(&mut Option<u32>) -> u64,
        on_reserved: impl FnOnce(&mut LogState, Range<u64>),
    ) -> Option<Reservation> {
        if !self.is_active() {
            return None;
        }
        let state = &mut *self.lock();
        if state.is_sealed {
            return None;
        }
        let reservation = state.chain.as_mut()?.reserve(measure(&mut state.database));
        on_reserved(state, reservation.range());
        Some(reservation)
    }

    #[inline]
    fn commit(&self, reservation: Reservation) -> u64 {
        let range = reservation.range();
        if !range.is_empty() {
            reservation.commit(&self.end);
        }
        range.end
    }

    /// Records that `range` may have commands other than writes.
    fn note_other_commands(&self, range: &Range<u64>) {
        self.only_writes_from.fetch_max(range.end, Ordering::Relaxed);
    }

    /// Locks the state once no append is in progress, so that it describes the committed end.
    fn lock_settled(&self) -> MutexGuard<'_, LogState> {
        let state = self.lock();
        while state.chain.as_ref().is_some_and(|chain| !chain.is_settled()) {
            std::thread::yield_now();
        }
        state
    }

    fn lock(&self) -> MutexGuard<'_, LogState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log")
            .field("active", &self.is_active())
            .field("first", &self.first())
            .field("end", &self.end())
            .field("memory_bytes", &self.memory_bytes())
            .finish()
    }
}

/// Pairs of a database number and RESP-encoded commands.
pub trait Runs<'b>: Iterator<Item = (usize, &'b [u8])> + Clone {}

impl<'b, I: Iterator<Item = (usize, &'b [u8])> + Clone> Runs<'b> for I {}

fn number_of(database: usize) -> u32 {
    u32::try_from(database).expect("the database index fits in 32 bits")
}

trait Output {
    fn write(&mut self, bytes: &[u8]);
}

impl Output for Reservation {
    fn write(&mut self, bytes: &[u8]) {
        Reservation::write(self, bytes);
    }
}

/// Only counts the bytes.
impl Output for u64 {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        *self += bytes.len() as u64;
    }
}

impl Output for Vec<u8> {
    fn write(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

/// Writes the commands of one append, with the SELECT, MULTI and EXEC that they need.
struct Encoder<'o, O> {
    output: &'o mut O,
    database: Option<u32>,
}

impl<O: Output> Encoder<'_, O> {
    fn transaction<'b>(&mut self, commands: usize, runs: impl Iterator<Item = (usize, &'b [u8])>) {
        if commands <= 1 {
            return self.propagate_all(runs);
        }
        let mut runs = runs.peekable();
        let Some(&(database, _)) = runs.peek() else { return };
        self.select(database);
        self.output.write(MULTI);
        self.propagate_all(runs);
        self.output.write(EXEC);
    }

    fn propagate_all<'b>(&mut self, runs: impl Iterator<Item = (usize, &'b [u8])>) {
        for (database, bytes) in runs {
            self.select(database);
            self.output.write(bytes);
        }
    }

    fn select(&mut self, database: usize) {
        let number = number_of(database);
        if self.database == Some(number) {
            return;
        }
        self.database = Some(number);
        let mut digits = itoa::Buffer::new();
        let mut length = itoa::Buffer::new();
        let digits = digits.format(number);
        self.output.write(b"*2\r\n$6\r\nSELECT\r\n$");
        self.output.write(length.format(digits.len()).as_bytes());
        self.output.write(b"\r\n");
        self.output.write(digits.as_bytes());
        self.output.write(b"\r\n");
    }
}

/// A read position in the replication log. It keeps the blocks from that position on alive, but no
/// earlier ones.
///
/// One thread owns it at a time, and it takes no lock. It is tied to the log contents it was
/// created for: after [`Log::start`] or [`Log::stop`], it ends where the old log ended.
#[derive(Clone)]
pub struct Reader {
    inner: chain::Reader,
}

impl Reader {
    /// Returns the replication offset of this log reader: the number of stream bytes before its
    /// position.
    pub fn offset(&self) -> u64 {
        self.inner.offset()
    }

    /// Returns the number of unread bytes up to `end`, which must be [`Log::end`] of this reader's
    /// log.
    pub fn available(&self, end: u64) -> u64 {
        end.saturating_sub(self.offset())
    }

    /// Reads up to `max` committed bytes of the replication log, but not beyond the current block,
    /// and advances past them. Returns `None` if there are none or `max` is 0. Nothing is copied:
    /// the bytes keep their block alive, so they may outlive the reader and the log.
    pub fn read(&mut self, max: usize) -> Option<Bytes> {
        self.inner.read(max).map(Bytes::from_owner)
    }
}

/// Incrementally frees the replication log blocks that only this reader keeps alive.
impl DropSome for Reader {
    fn drop_some(&mut self, budget: usize) -> bool {
        /// The cost of freeing one replication log block, in the units of the incremental freeing
        /// budget, where an ordinary allocation costs 1.
        const BLOCK_COST: usize = 50;
        (0..(budget / BLOCK_COST).max(1)).all(|_| self.read(usize::MAX).is_some())
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").field("offset", &self.offset()).finish()
    }
}

// Includes `chain.rs` and `commit.rs` a second time, to build them with loom's atomics.
#[cfg(test)]
#[allow(clippy::duplicate_mod, unsafe_code)]
mod model;

#[cfg(test)]
mod tests;

//! A fork-free snapshot of a database: writes its state at the *snapshot point* as RDB while
//! commands continue to modify it.
//!
//! Every entry has a phase bit, and so does each stripe of the database:
//!
//! 1. At the snapshot point ([`Database::begin_capture`]), each stripe's bit flips. All existing
//!    entries now have the opposite phase, which marks them as not yet serialized.
//! 2. The sweep ([`Database::capture_some`]) walks the tables in hash order. It serializes each
//!    such entry and sets it to its stripe's phase.
//! 3. Before a command modifies or removes an entry that the sweep has not reached, it serializes
//!    the old state ([`Capture::take`]).
//! 4. A new entry starts in its stripe's phase, so the sweep skips it.
//!
//! Each entry is thus serialized exactly once, as it was at the snapshot point. This is
//! copy-on-write per entry: the old state of overwritten entries is buffered until it is fetched.
//! All output is split into parts of the same size, so a step is bounded no matter how much was
//! overwritten.
//!
//! A large collection is not serialized immediately. It is shared with the capture ([`slices`]) and
//! written in slices. Its bytes must be contiguous: until its last slice is fetched,
//! [`SnapshotPart::is_open`] is set and other buffered entries wait.
//!
//! Buffering an old state is wasted if the replication log overwrites that entry anyway. So a
//! snapshot for Ringfort replicas may *omit* such an entry in step 3.
//!
//! A cold entry is not serialized here. It is passed on as a [`CapturedCold`], whose record the
//! caller reads.
//!
//! After a FLUSHALL during a snapshot, only the entries that are not yet serialized are kept.
//! SWAPDB swaps the captures along with the databases; each capture remembers its database number
//! at the snapshot point.
//!
//! Source: the versioned snapshots that Dragonfly describes (its docs/rdbsave.md). A bit per entry
//! replaces the version per bucket, which is enough for one snapshot at a time.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use ringfort_tier::{Extent, ExtentId, Record};

use super::cold::CapturedCold;
use super::database::Database;
use super::detached::CapturedTables;
use super::entry::EntryRef;
use super::garbage;
use super::stripe_data::StripeData;
use super::stripe_tables::StripeTables;
use crate::Key;
use crate::access_clock::AccessClock;
use crate::rdb::Format;
use crate::rdb::entry::{write_entry, write_entry_header, write_key};
use crate::rdb::pieces::Pieces;
use crate::rdb::slices::{self, Slices};
use crate::rdb::value::type_byte_of;

/// Settings for serializing a snapshot's entries.
#[derive(Clone, Copy, Debug)]
pub struct CaptureOptions {
    /// The RDB version and compression setting of a snapshot. Long strings are either compressed
    /// (for files) or sent by reference (for sockets), never both.
    pub format: Format,
    /// A snapshot sends a string that is stored outside its entry by reference, without copying it,
    /// if it has at least this many bytes.
    pub reference_bytes_min: usize,
    /// A snapshot keeps a shared reference to a collection of at least this many bytes and
    /// serializes it in slices, instead of all at once.
    pub held_bytes_min: usize,
    /// The approximate size of each part of a snapshot's output, in bytes. A single string may be
    /// longer.
    pub part_bytes: usize,
    /// The time of the snapshot point, in milliseconds since the Unix epoch.
    pub now: i64,
}

/// A stripe whose snapshot is in progress, as recorded by the worker that serializes it.
pub(super) struct CapturedStripe {
    stripe: usize,
    progress: Arc<CaptureProgress>,
    /// Whether the stripe's last part of snapshot output ended in the middle of an entry.
    is_open: bool,
}

/// Snapshot state shared between the worker that serializes a stripe and the workers that write to
/// it. It can be accessed without the stripe's lock.
#[derive(Default)]
struct CaptureProgress {
    /// Bytes of entries serialized for a snapshot that the worker producing the snapshot has not
    /// fetched yet.
    handed_over_bytes: AtomicUsize,
    /// Whether the snapshot was aborted. Entries are then marked as done (their phase bit is set)
    /// without being serialized.
    is_aborted: AtomicBool,
}

/// The snapshot state of one stripe: the sweep's position, and serialized entries that have not
/// been fetched yet.
pub(super) struct Capture {
    number: usize,
    options: CaptureOptions,
    /// The meaning of the entries' access clocks (LRU or LFU) when the snapshot started.
    clock: AccessClock,
    /// The index of the stripe's hash table in which the snapshot's scan continues, at `position`.
    table: usize,
    position: u32,
    /// The stripe's hash tables at its first flush since the snapshot point.
    flushed: Option<CapturedTables>,
    /// Buffers of complete RDB-encoded entries for the snapshot. The last one is being filled; the
    /// others are full.
    parts: VecDeque<CapturePart>,
    full_bytes: usize,
    progress: Arc<CaptureProgress>,
    /// Large entries that the snapshot serializes in slices. Once the first has started, its output
    /// is fetched before the buffers in `parts`.
    held: VecDeque<SlicedEntry>,
    /// The cold entries that the next part passes on.
    cold: Vec<CapturedCold>,
    omission: Omission,
    /// The number of entries of the snapshot point that are neither serialized nor omitted.
    left: u64,
    /// The number of entries omitted since the last part was fetched.
    omitted: u64,
}

/// Whether an entry that changes now is left out of the snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Omission {
    Off,
    On,
    /// Off until the snapshot ends.
    Forbidden,
}

/// A buffer of RDB-encoded keys and values that forms one part of a snapshot's output, with their
/// number.
struct CapturePart {
    bytes: Pieces,
    /// The number of entries (keys) whose encoding ends in this part of the snapshot output.
    entries: u64,
}

impl CapturePart {
    /// Creates an empty buffer for a part of snapshot output, preallocated for about `part_bytes`
    /// bytes, up to 80 KiB. The allocator reuses buffers of a fixed size between parts, whereas a
    /// growing buffer would need fresh memory at every intermediate size.
    fn new(part_bytes: usize) -> CapturePart {
        const ROOM_MAX: usize = 64 << 10;
        let room = part_bytes.min(ROOM_MAX);
        CapturePart { bytes: Pieces::with_capacity(room + room / 4), entries: 0 }
    }
}

/// A key with a large collection, which a snapshot serializes in slices over several steps.
struct SlicedEntry {
    /// The RDB bytes that precede the value of a large snapshot entry: its expiry, LRU or LFU hint,
    /// type and key. Empty once they have been output.
    front: Vec<u8>,
    slices: Box<dyn Slices>,
}

impl SlicedEntry {
    fn has_begun(&self) -> bool {
        self.front.is_empty()
    }

    /// Appends the next slice of a large snapshot entry, about `bytes_max` bytes of RDB, to `out`.
    /// Returns `true` if it was the last.
    fn write_some(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> bool {
        out.append(&mut self.front);
        self.slices.write_some(out, bytes_max)
    }
}

/// A part of a database's snapshot, encoded as RDB.
#[derive(Debug, Default)]
pub struct SnapshotPart {
    /// The index of the database that this snapshot part belongs to, as it was when the snapshot
    /// started. A later SWAPDB does not change it.
    pub database: usize,
    /// The number of entries (keys) whose encoding ends in this part of the snapshot.
    pub entries: u64,
    /// The number of entries that were left out since the previous part.
    pub omitted: u64,
    pub bytes: Pieces,
    /// Whether this snapshot part ends in the middle of an entry. The database's next part must
    /// then directly follow this one.
    pub is_open: bool,
    /// Entries that are in neither `bytes` nor `entries`, because they have yet to be read.
    pub cold: Vec<CapturedCold>,
}

impl Capture {
    /// Serializes the entry's current state into the snapshot's buffer, or keeps a reference to a
    /// large collection to serialize later. Marks the entry as done by setting its phase bit to
    /// `phase`. If the snapshot was aborted, only marks it.
    #[inline]
    pub(super) fn take(&mut self, entry: EntryRef<'_>, phase: bool) {
        entry.set_phase(phase);
        if self.progress.is_aborted.load(Relaxed) {
            return;
        }
        self.left -= 1;
        if self.omission == Omission::On {
            self.omitted += 1;
            return;
        }
        if entry.is_cold() {
            return self.take_cold(entry, entry.extent().expect("the entry is cold"));
        }
        let CaptureOptions { format, reference_bytes_min, held_bytes_min, now, .. } = self.options;
        let hint = self.clock.hint(entry.access(), now);
        let key = entry.key();
        let value = entry.value();
        let expire_at = entry.expire_at();
        if let Some(slices) = slices::hold(&value, format, held_bytes_min) {
            let mut front = Vec::new();
            write_key(&mut front, key, type_byte_of(&value, format), expire_at, hint);
            self.held.push_back(SlicedEntry { front, slices });
            return;
        }
        let part = self.part_to_fill();
        part.entries += 1;
        if !format.compress
            && let Some(value) = entry.share_large_from(reference_bytes_min)
        {
            write_entry_header(part.bytes.tail(), key, value.len(), expire_at, hint);
            part.bytes.refer(value);
        } else {
            write_entry(part.bytes.tail(), key, &value, expire_at, hint, format);
        }
        self.count_handed_over();
    }

    #[cold]
    fn take_cold(&mut self, entry: EntryRef<'_>, extent: Extent) {
        self.cold.push(self.describe_cold(entry, extent));
        self.count_handed_over();
    }

    fn describe_cold(&self, entry: EntryRef<'_>, extent: Extent) -> CapturedCold {
        CapturedCold {
            extent,
            database: self.number,
            expire_at: entry.expire_at(),
            hint: self.clock.hint(entry.access(), self.options.now),
            format: self.options.format,
        }
    }

    fn count_handed_over(&self) {
        let bytes = self.full_bytes + self.last_part_bytes() + size_of_val(&self.cold[..]);
        self.progress.handed_over_bytes.store(bytes, Relaxed);
    }

    fn part_to_fill(&mut self) -> &mut CapturePart {
        if self.parts.is_empty() || self.last_part_bytes() >= self.options.part_bytes {
            self.full_bytes += self.last_part_bytes();
            self.parts.push_back(CapturePart::new(self.options.part_bytes));
        }
        self.parts.back_mut().expect("a part is being filled")
    }

    fn last_part_bytes(&self) -> usize {
        self.parts.back().map_or(0, |part| part.bytes.len())
    }

    fn has_full_part(&self) -> bool {
        self.parts.len() > 1 || self.last_part_bytes() >= self.options.part_bytes
    }

    /// Removes and returns the oldest buffer of snapshot output, or an empty one if there is none.
    fn pop_part(&mut self) -> CapturePart {
        let Some(part) = self.parts.pop_front() else {
            return CapturePart { bytes: Pieces::default(), entries: 0 };
        };
        if !self.parts.is_empty() {
            self.full_bytes -= part.bytes.len();
        }
        self.count_handed_over();
        part
    }

    fn put_part_first(&mut self, part: CapturePart) {
        if !self.parts.is_empty() {
            self.full_bytes += part.bytes.len();
        }
        self.parts.push_front(part);
        self.count_handed_over();
    }

    /// Whether the last part of snapshot output that was fetched ends in the middle of an entry.
    fn is_open(&self) -> bool {
        self.held.front().is_some_and(SlicedEntry::has_begun)
    }

    /// Builds a part of snapshot output from the next slices of the large collections that are
    /// serialized incrementally. Unless an entry is half written, the part starts with buffered
    /// complete entries.
    fn write_held(&mut self) -> CapturePart {
        let part_bytes = self.options.part_bytes;
        let mut part = if self.is_open() { CapturePart::new(part_bytes) } else { self.pop_part() };
        while part.bytes.len() < part_bytes
            && let Some(held) = self.held.front_mut()
        {
            let written = part.bytes.len();
            if held.write_some(part.bytes.tail(), part_bytes - written) {
                part.entries += 1;
                self.drop_first_held();
            } else if part.bytes.len() == written {
                // The step only measured the length of a long string, and wrote nothing. Continuing
                // would make this call unbounded.
                break;
            }
        }
        part
    }

    fn drop_first_held(&mut self) {
        if let Some(held) = self.held.pop_front() {
            garbage::discard(held.slices);
        }
    }

    fn captured(&mut self, part: CapturePart) -> SnapshotPart {
        let CapturePart { bytes, entries } = part;
        let omitted = std::mem::take(&mut self.omitted);
        let cold = std::mem::take(&mut self.cold);
        self.count_handed_over();
        SnapshotPart {
            database: self.number,
            entries,
            omitted,
            bytes,
            is_open: self.is_open(),
            cold,
        }
    }

    /// Handles a flush of the stripe. If the removed tables have entries to serialize, calls
    /// `share` to keep them. With `omits`, those entries are left out instead, unless omission is
    /// forbidden.
    pub(super) fn handle_flush(&mut self, omits: bool, share: impl FnOnce() -> CapturedTables) {
        if self.flushed.is_some() || self.left == 0 || self.progress.is_aborted.load(Relaxed) {
            return;
        }
        if omits && self.omission != Omission::Forbidden {
            self.omitted += std::mem::take(&mut self.left);
        } else {
            self.flushed = Some(share());
        }
    }

    /// Restarts a snapshot's scan of a stripe after its entries moved to new hash tables. The scan
    /// skips those that are already serialized.
    pub(super) fn restart_sweep(&mut self) {
        self.table = 0;
        self.position = 0;
    }

    /// Discards all buffered output, because the snapshot was aborted.
    fn abandon(&mut self) {
        self.parts.clear();
        self.cold.clear();
        self.full_bytes = 0;
        while !self.held.is_empty() {
            self.drop_first_held();
        }
        self.count_handed_over();
    }
}

impl StripeData {
    /// Starts the snapshot of one stripe of database `number`: see [`Database::begin_capture`].
    /// Returns its shared progress, or `None` if the stripe is empty (`len` is 0).
    /// Flips the phase bit, which marks all entries as not yet serialized, even if the stripe is
    /// empty, so that stripes that are merged later have the same phase.
    fn begin_capture(
        &mut self,
        number: usize,
        options: CaptureOptions,
        clock: AccessClock,
        len: usize,
    ) -> Option<Arc<CaptureProgress>> {
        assert!(self.capture.is_none(), "a snapshot is already in progress");
        self.phase = !self.phase;
        if len == 0 {
            return None;
        }
        let progress: Arc<CaptureProgress> = Arc::default();
        self.capture = Some(Box::new(Capture {
            number,
            options,
            clock,
            table: 0,
            position: 0,
            flushed: None,
            parts: VecDeque::new(),
            full_bytes: 0,
            progress: Arc::clone(&progress),
            held: VecDeque::new(),
            cold: Vec::new(),
            omission: Omission::Off,
            left: len as u64,
            omitted: 0,
        }));
        Some(progress)
    }

    /// Returns the next part of one stripe's snapshot, after scanning up to about `entries_max`
    /// entries: see [`Database::capture_some`]. Leaves `self.capture` as `None` once the stripe is
    /// finished.
    fn capture_some(&mut self, entries_max: usize) -> Option<SnapshotPart> {
        let mut capture = self.capture.take()?;
        let phase = self.phase;
        if capture.progress.is_aborted.load(Relaxed) {
            capture.abandon();
        }
        if !capture.held.is_empty() {
            let part = capture.write_held();
            if !capture.held.is_empty() {
                let captured = capture.captured(part);
                self.capture = Some(capture);
                return Some(captured);
            }
            capture.put_part_first(part);
        }
        let mut looked_at = 0;
        // Sweep in small steps, so that one step cannot collect many large values.
        const STEP_ENTRIES: usize = 16;
        let mut through = false;
        while capture.held.is_empty() && !capture.has_full_part() && looked_at < entries_max {
            looked_at += STEP_ENTRIES;
            let take = |entry: EntryRef<'_>, capture: &mut Capture| {
                if entry.phase() != phase {
                    capture.take(entry, phase);
                }
            };
            if let Some(flushed) = &capture.flushed {
                match flushed.take_some(STEP_ENTRIES) {
                    Some((entries, examined)) => {
                        looked_at += examined;
                        entries.iter().for_each(|entry| capture.take(entry.get(), phase));
                    }
                    None => capture.flushed = None,
                }
                continue;
            }
            let mut table = capture.table;
            let mut position = capture.position;
            let take = |entry: EntryRef<'_>| take(entry, &mut capture);
            through = sweep(&self.stripe, &mut table, &mut position, STEP_ENTRIES, take);
            capture.table = table;
            capture.position = position;
            if through && capture.held.is_empty() {
                break;
            }
        }
        let part = capture.pop_part();
        let captured = capture.captured(part);
        let is_over = through
            && capture.held.is_empty()
            && capture.parts.is_empty()
            && capture.flushed.is_none();
        if !is_over {
            self.capture = Some(capture);
        }
        Some(captured)
    }
}

impl Database {
    /// Starts a point-in-time snapshot of this worker's stripes of the database, whose index is
    /// `number`. Their current state is what the snapshot will contain; nothing is serialized yet.
    ///
    /// # Panics
    /// If a snapshot is in progress.
    pub fn begin_capture(&mut self, number: usize, options: CaptureOptions, clock: AccessClock) {
        assert!(self.captured.is_empty(), "a snapshot is already in progress");
        self.stripes.phase = !self.stripes.phase;
        for stripe in self.stripes.own_used() {
            let (data, counters) = self.stripes.get_or_create(stripe);
            if let Some(progress) = data.begin_capture(number, options, clock, counters.len.get()) {
                self.captured.push(CapturedStripe { stripe, progress, is_open: false });
            }
        }
    }

    /// Serializes the key for a running snapshot that has not reached it.
    pub fn capture_key(&mut self, key: &Key<'_>) {
        if let Some(data) = self.stripes.get_for_snapshot(key.slot.stripe())
            && data.capture.is_some()
            && let Some(place) = data.place_of(key)
        {
            data.hand_over(key.slot, place);
        }
    }

    /// Takes a cold entry for the running snapshot, if it refers to the record `id` and the
    /// snapshot has not reached it. This lets the caller read the records in the order of the
    /// tier's file, instead of at random.
    pub fn capture_record(&mut self, key: &Key<'_>, id: ExtentId) -> Option<CapturedCold> {
        let (capture, entry) = self.claim_if(key, |entry| entry.record_id() == Some(id))?;
        Some(capture.describe_cold(entry, entry.extent().expect("the entry is cold")))
    }

    /// Gives a running snapshot that still needs `key` the record from which its value was loaded.
    /// A write would otherwise copy that value, and such copies could exceed the memory.
    pub fn capture_loaded(&mut self, key: &Key<'_>, record: &Record) {
        if let Some((capture, entry)) = self.claim_if(key, |_| true) {
            capture.take_cold(entry, record.extent());
        }
    }

    /// Whether a running snapshot has yet to reach the entry of `key`.
    pub fn is_awaited_by_snapshot(&mut self, key: &Key<'_>) -> bool {
        self.awaited_entry(key).is_some()
    }

    /// Marks the entry of `key` as captured, if a running snapshot needs it and it `is_wanted`.
    fn claim_if(
        &mut self,
        key: &Key<'_>,
        is_wanted: impl FnOnce(EntryRef<'_>) -> bool,
    ) -> Option<(&mut Capture, EntryRef<'_>)> {
        let (capture, entry) = self.awaited_entry(key)?;
        if !is_wanted(entry) {
            return None;
        }
        entry.set_phase(!entry.phase());
        capture.left -= 1;
        Some((capture, entry))
    }

    fn awaited_entry(&mut self, key: &Key<'_>) -> Option<(&mut Capture, EntryRef<'_>)> {
        let StripeData { stripe, capture, phase, .. } =
            self.stripes.get_for_snapshot(key.slot.stripe())?;
        let capture =
            capture.as_deref_mut().filter(|capture| !capture.progress.is_aborted.load(Relaxed))?;
        let (table, position) = stripe.locate(key)?;
        let (_, entry) = table.get(position, key.bytes)?;
        (entry.phase() != *phase).then_some((capture, entry))
    }

    /// Sets whether a running snapshot omits the entries of a locked stripe that change. Reset it
    /// before unlocking.
    pub fn set_omitting(&mut self, stripe: usize, omits: bool) {
        self.set_omission(stripe, if omits { Omission::On } else { Omission::Off });
    }

    /// Makes a running snapshot serialize all remaining entries. All stripes must be locked.
    pub fn forbid_omission(&mut self) {
        for stripe in self.stripes.used().iter() {
            self.set_omission(stripe, Omission::Forbidden);
        }
    }

    fn set_omission(&mut self, stripe: usize, omission: Omission) {
        let capture = self.stripes.get_for_snapshot(stripe).and_then(|data| data.capture.as_mut());
        if let Some(capture) = capture.filter(|capture| capture.omission != Omission::Forbidden) {
            capture.omission = omission;
        }
    }

    /// Whether a snapshot of this worker's stripes is in progress.
    pub fn is_captured(&self) -> bool {
        !self.captured.is_empty()
    }

    /// Returns the bytes of entries serialized for the running snapshot that have not been fetched
    /// yet.
    pub fn handed_over_bytes(&self) -> usize {
        self.captured.iter().map(|captured| captured.progress.handed_over_bytes.load(Relaxed)).sum()
    }

    /// Aborts the database's snapshot. Its scan of the entries must still run to the end, but
    /// produces no output.
    pub fn abort_capture(&mut self) {
        for captured in &mut self.captured {
            captured.is_open = false;
            captured.progress.is_aborted.store(true, Relaxed);
        }
    }

    /// Whether the last part of the database's snapshot output ended in the middle of an entry.
    pub fn is_capture_open(&self) -> bool {
        self.captured.iter().any(|captured| captured.is_open)
    }

    /// Returns the next part of the snapshot: buffered old entries first, otherwise the result of
    /// sweeping up to about `entries_max` entries. The part is empty while other workers have
    /// locked the remaining stripes. Returns `None` if the capture is complete or none is in
    /// progress. The part may be `scale` times the usual size.
    pub fn capture_some(&mut self, entries_max: usize, scale: usize) -> Option<SnapshotPart> {
        loop {
            // Prefer the stripe with the most buffered bytes, because only those cost extra memory.
            let fullest = |captured: &&mut CapturedStripe| {
                (captured.is_open, captured.progress.handed_over_bytes.load(Relaxed))
            };
            let stripes = &mut self.stripes;
            let fullest = self.captured.iter_mut().max_by_key(fullest)?;
            // The parts of one entry must be contiguous.
            let next = if stripes.lock_set().try_lock_in_background(fullest.stripe) {
                Some(fullest)
            } else if fullest.is_open {
                None
            } else {
                self.captured
                    .iter_mut()
                    .find(|captured| stripes.lock_set().try_lock_in_background(captured.stripe))
            };
            let Some(next) = next else { return Some(SnapshotPart::default()) };
            let data = stripes.get_for_snapshot(next.stripe).expect("a captured stripe exists");
            // Writing commands may fill a buffer in every stripe, and large ones would waste
            // memory. So the larger size applies only during this call.
            if let Some(capture) = &mut data.capture {
                capture.options.part_bytes *= scale;
            }
            let part = data.capture_some(entries_max);
            if let Some(capture) = &mut data.capture {
                capture.options.part_bytes /= scale;
            }
            next.is_open = part.as_ref().is_some_and(|part| part.is_open);
            let stripe = next.stripe;
            let is_over = data.capture.is_none();
            if is_over {
                self.captured.retain(|captured| captured.stripe != stripe);
            }
            let has_entries =
                |part: &SnapshotPart| part.entries + part.omitted > 0 || !part.cold.is_empty();
            if let Some(part) = part.filter(|part| has_entries(part) || !is_over) {
                return Some(part);
            }
        }
    }
}

/// Scans a stripe for a snapshot: calls `f` for about `limit` entries, starting at hash table
/// number `table` and hash `position`, and advances both. Returns `true` at the end of the stripe.
///
/// A long string costs three dependent cache misses: its entry, its `Arc` and its bytes.
/// Prefetching each level for several entries at once overlaps the misses.
fn sweep(
    stripe: &StripeTables,
    table: &mut usize,
    position: &mut u32,
    limit: usize,
    mut f: impl FnMut(EntryRef<'_>),
) -> bool {
    const AHEAD: usize = 2;
    let mut entries = Vec::with_capacity(2 * limit);
    let is_through = scan(stripe, table, position, limit, |entry| entries.push(entry));
    entries.iter().for_each(EntryRef::prefetch_large);
    let mut ahead = entries.iter();
    ahead.by_ref().take(AHEAD).for_each(EntryRef::prefetch_value);
    for entry in &entries {
        if let Some(later) = ahead.next() {
            later.prefetch_value();
        }
        f(*entry);
    }
    is_through
}

fn scan<'a>(
    stripe: &'a StripeTables,
    table: &mut usize,
    position: &mut u32,
    limit: usize,
    mut f: impl FnMut(EntryRef<'a>),
) -> bool {
    let mut visited = 0;
    while let Some(here) = stripe.tables.get(*table) {
        match here.scan(*position, limit, &mut visited, &mut |entry| f(entry)) {
            Some(next) => {
                *position = next;
                return false;
            }
            None => {
                *table += 1;
                *position = 0;
            }
        }
        if visited >= limit {
            return *table == stripe.tables.len();
        }
    }
    true
}

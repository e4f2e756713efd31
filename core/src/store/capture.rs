//! A fork-free snapshot of a database: its state at one moment, the *cut*, written as RDB while commands go on changing it.
//!
//! Every entry has a phase bit, and so has each section, the database's part in one block of slots:
//!
//! 1. At the cut ([`Database::begin_capture`]) the bit of each section flips. All entries that exist are then of the other phase,
//!    which means that they are still to be taken.
//! 2. The sweep ([`Database::capture_some`]) goes through the tables in the order of the hash. It writes every such entry and
//!    moves it to the phase of its section.
//! 3. A command that is about to change or remove an entry which the sweep has not reached first hands over the old state
//!    ([`Capture::take`]).
//! 4. A new entry has the section's phase from the beginning, so the sweep passes it by.
//!
//! So each entry is taken exactly once, as it was at the cut. This is copy-on-write by entry: it needs memory for the old state
//! of entries that were overwritten, until that is fetched. All that is taken comes in parts of one size, so a step is bounded
//! however much was overwritten.
//!
//! A large collection is not written when it is taken. It is shared with the capture ([`slices`]) and written in slices. Its
//! bytes must stay together: until its last slice is fetched, [`Captured::is_open`] is set, and what else is handed over waits.
//!
//! FLUSHALL in the middle of a snapshot: the emptied tables are kept until the sweep has been through them. SWAPDB exchanges the
//! captures together with the databases; a capture knows which number its database had at the cut.
//!
//! Source: the versioned snapshots that Dragonfly describes (its docs/rdbsave.md), with a bit per entry in place of a version per
//! bucket: one snapshot at a time needs no more.

use super::block::Block;
use super::database::Database;
use super::detached::Detached;
use super::entry::EntryRef;
use super::garbage;
use super::section::Section;
use crate::keyspace::shard::ShardSettings;
use crate::maintenance::eviction::access_hint;
use crate::rdb::Format;
use crate::rdb::entry::{write_entry, write_entry_front, write_key};
use crate::rdb::pieces::Pieces;
use crate::rdb::slices::{self, Slices};
use crate::rdb::value::type_byte_of;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

/// How entries are written.
#[derive(Clone, Copy, Debug)]
pub struct CaptureOptions {
    /// How values are written: long strings compressed (files), or sent by reference (sockets), never both.
    pub format: Format,
    /// Strings outside of their entry are sent by reference from this length on, in bytes.
    pub reference_bytes_min: usize,
    /// Large collections that occupy at least so many bytes are shared with the capture and written in slices.
    pub held_bytes_min: usize,
    /// What is taken comes in parts of about so many bytes; a single string may be longer.
    pub part_bytes: usize,
    /// The time of the cut, in milliseconds since the Unix epoch.
    pub now: i64,
}

/// A block of slots that is being captured, as the core that sweeps it sees it.
pub(super) struct CapturedBlock {
    block: usize,
    progress: Arc<Progress>,
    /// Its last part ended in the middle of an entry.
    is_open: bool,
}

/// Shared by the core that sweeps a block and the cores that write to it. Neither needs to have claimed the block to look at it.
#[derive(Default)]
struct Progress {
    /// Bytes that writes have handed over and the sweeping core has not fetched yet.
    handed_over_bytes: AtomicUsize,
    /// The rest is not wanted: entries are only moved to the new phase.
    is_given_up: AtomicBool,
}

/// What is still to be taken of a section, and what was handed over and not fetched yet.
pub(super) struct Capture {
    number: usize,
    options: CaptureOptions,
    /// The shard's at the cut: they say what an entry's access clock means.
    settings: ShardSettings,
    /// The table and the position in it where the sweep goes on.
    table: usize,
    position: u32,
    /// Tables that were taken out since, with the place where the sweep goes on in them.
    emptied: Vec<EmptiedBlock>,
    /// Whole entries. The last is being filled, those before it are full.
    parts: VecDeque<Part>,
    full_bytes: usize,
    progress: Arc<Progress>,
    /// Entries that are written in slices, to be fetched before `parts` once the first has begun.
    held: VecDeque<Held>,
}

struct EmptiedBlock {
    block: Block,
    table: usize,
    position: u32,
}

/// Entries in RDB form.
struct Part {
    bytes: Pieces,
    /// Those that end in it.
    entries: u64,
}

impl Part {
    /// Empty, with all of its memory. The allocator hands buffers of one size from one part to the next; a buffer that grew would
    /// take fresh memory of every size in between.
    fn new(part_bytes: usize) -> Part {
        const ROOM_MAX: usize = 64 << 10;
        let room = part_bytes.min(ROOM_MAX);
        Part { bytes: Pieces::with_capacity(room + room / 4), entries: 0 }
    }
}

/// An entry that is written in slices.
struct Held {
    /// The entry up to its value; empty once that was fetched.
    front: Vec<u8>,
    slices: Box<dyn Slices>,
}

impl Held {
    fn has_begun(&self) -> bool {
        self.front.is_empty()
    }

    /// Appends the next slice; `true`: it was the last.
    fn write_some(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> bool {
        out.append(&mut self.front);
        self.slices.write_some(out, bytes_max)
    }
}

/// Part of a database's state at the cut, in RDB form.
#[derive(Debug, Default)]
pub struct Captured {
    /// The number that the database had at the cut.
    pub database: usize,
    /// Entries that end in this part.
    pub entries: u64,
    pub bytes: Pieces,
    /// The last entry goes on in the database's next part, right behind this.
    pub is_open: bool,
}

impl Capture {
    /// Writes an entry as it is now, and moves it to the phase given.
    #[inline]
    pub(super) fn take(&mut self, entry: EntryRef<'_>, phase: bool) {
        entry.set_phase(phase);
        if self.progress.is_given_up.load(Relaxed) {
            return;
        }
        let CaptureOptions { format, reference_bytes_min, held_bytes_min, now, .. } = self.options;
        let hint = access_hint(entry.access(), &self.settings, now);
        let (key, value, expire_at) = (entry.key(), entry.value(), entry.expire_at());
        if let Some(slices) = slices::hold(&value, format, held_bytes_min) {
            let mut front = Vec::new();
            write_key(&mut front, key, type_byte_of(&value, format), expire_at, hint);
            self.held.push_back(Held { front, slices });
            return;
        }
        let part = self.part_to_fill();
        part.entries += 1;
        if !format.compress
            && let Some(value) = entry.share_large_from(reference_bytes_min)
        {
            write_entry_front(part.bytes.tail(), key, value.len(), expire_at, hint);
            part.bytes.refer(value);
        } else {
            write_entry(part.bytes.tail(), key, &value, expire_at, hint, format);
        }
        self.count_handed_over();
    }

    fn count_handed_over(&self) {
        let bytes = self.full_bytes + self.last_part_bytes();
        self.progress.handed_over_bytes.store(bytes, Relaxed);
    }

    fn part_to_fill(&mut self) -> &mut Part {
        if self.parts.is_empty() || self.last_part_bytes() >= self.options.part_bytes {
            self.full_bytes += self.last_part_bytes();
            self.parts.push_back(Part::new(self.options.part_bytes));
        }
        self.parts.back_mut().expect("one is being filled")
    }

    fn last_part_bytes(&self) -> usize {
        self.parts.back().map_or(0, |part| part.bytes.len())
    }

    fn has_full_part(&self) -> bool {
        self.parts.len() > 1 || self.last_part_bytes() >= self.options.part_bytes
    }

    /// The oldest part, which may be empty.
    fn pop_part(&mut self) -> Part {
        let Some(part) = self.parts.pop_front() else {
            return Part { bytes: Pieces::default(), entries: 0 };
        };
        if !self.parts.is_empty() {
            self.full_bytes -= part.bytes.len();
        }
        self.count_handed_over();
        part
    }

    fn put_part_first(&mut self, part: Part) {
        if !self.parts.is_empty() {
            self.full_bytes += part.bytes.len();
        }
        self.parts.push_front(part);
        self.count_handed_over();
    }

    /// Whether the last part that was fetched ends in the middle of an entry.
    fn is_open(&self) -> bool {
        self.held.front().is_some_and(Held::has_begun)
    }

    /// Whole entries, unless one is open, and the next slices of the collections that are shared with the capture.
    fn write_held(&mut self) -> Part {
        let part_bytes = self.options.part_bytes;
        let mut part = if self.is_open() { Part::new(part_bytes) } else { self.pop_part() };
        while part.bytes.len() < part_bytes
            && let Some(held) = self.held.front_mut()
        {
            let left = part_bytes - part.bytes.len();
            if held.write_some(part.bytes.tail(), left) {
                part.entries += 1;
                self.drop_first_held();
            }
        }
        part
    }

    fn drop_first_held(&mut self) {
        if let Some(held) = self.held.pop_front() {
            garbage::discard(held.slices);
        }
    }

    fn captured(&self, part: Part) -> Captured {
        let Part { bytes, entries } = part;
        Captured { database: self.number, entries, bytes, is_open: self.is_open() }
    }

    /// Keeps tables that were taken out until the sweep has been through them.
    pub(super) fn keep(&mut self, block: Block) {
        // What it has been through has nothing left to take.
        self.emptied.push(EmptiedBlock { block, table: self.table, position: self.position });
    }

    /// The entries have moved to other tables. The sweep skips those that it has taken already.
    pub(super) fn restart_sweep(&mut self) {
        (self.table, self.position) = (0, 0);
    }

    /// What was handed over is not wanted.
    fn give_up(&mut self) {
        self.parts.clear();
        self.full_bytes = 0;
        while !self.held.is_empty() {
            self.drop_first_held();
        }
        self.count_handed_over();
    }
}

impl Section {
    /// See [`Database::begin_capture`]. Also without entries: sections that will be put together stay in step.
    fn begin_capture(
        &mut self,
        number: usize,
        options: CaptureOptions,
        settings: &ShardSettings,
        has_entries: bool,
    ) -> Option<Arc<Progress>> {
        assert!(self.capture.is_none(), "one snapshot at a time");
        self.phase = !self.phase;
        if !has_entries {
            return None;
        }
        let progress: Arc<Progress> = Arc::default();
        self.capture = Some(Box::new(Capture {
            number,
            options,
            settings: settings.clone(),
            table: 0,
            position: 0,
            emptied: Vec::new(),
            parts: VecDeque::new(),
            full_bytes: 0,
            progress: Arc::clone(&progress),
            held: VecDeque::new(),
        }));
        Some(progress)
    }

    /// See [`Database::capture_some`]. The capture is over where the section has none any more.
    fn capture_some(&mut self, entries_max: usize, freed: &mut Vec<Detached>) -> Option<Captured> {
        let mut capture = self.capture.take()?;
        let phase = self.phase;
        if capture.progress.is_given_up.load(Relaxed) {
            capture.give_up();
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
        // Small steps, so that many large values do not come at once.
        const STEP_ENTRIES: usize = 16;
        let mut through = false;
        while capture.held.is_empty() && !capture.has_full_part() && looked_at < entries_max {
            looked_at += STEP_ENTRIES;
            let take = |entry: EntryRef<'_>, capture: &mut Capture| {
                if entry.phase() != phase {
                    capture.take(entry, phase);
                }
            };
            if let Some(mut emptied) = capture.emptied.pop() {
                let EmptiedBlock { block, table, position } = &mut emptied;
                if sweep(block, table, position, STEP_ENTRIES, |entry| take(entry, &mut capture)) {
                    let len = emptied.block.tables.iter().map(|table| table.len()).sum();
                    let mut detached = Detached::default();
                    detached.add(emptied.block, len, 0);
                    freed.push(detached);
                } else {
                    capture.emptied.push(emptied);
                }
                continue;
            }
            let (mut table, mut position) = (capture.table, capture.position);
            let take = |entry: EntryRef<'_>| take(entry, &mut capture);
            through = sweep(&self.block, &mut table, &mut position, STEP_ENTRIES, take);
            (capture.table, capture.position) = (table, position);
            if through && capture.held.is_empty() {
                break;
            }
        }
        let part = capture.pop_part();
        let captured = capture.captured(part);
        let is_over = through
            && capture.held.is_empty()
            && capture.parts.is_empty()
            && capture.emptied.is_empty();
        if !is_over {
            self.capture = Some(capture);
        }
        Some(captured)
    }
}

impl Database {
    /// The cut: from now on the database's present state is taken. `number` is the database's.
    ///
    /// # Panics
    /// If a capture is under way.
    pub fn begin_capture(
        &mut self,
        number: usize,
        options: CaptureOptions,
        settings: &ShardSettings,
    ) {
        assert!(self.captured.is_empty(), "one snapshot at a time");
        self.sections.phase = !self.sections.phase;
        for block in self.sections.own_used() {
            let (section, sums) = self.sections.get_or_create(block);
            let has_entries = sums.len.get() > 0;
            if let Some(progress) = section.begin_capture(number, options, settings, has_entries) {
                self.captured.push(CapturedBlock { block, progress, is_open: false });
            }
        }
    }

    pub fn is_captured(&self) -> bool {
        !self.captured.is_empty()
    }

    /// Bytes that writes have handed over and that are not fetched yet.
    pub fn handed_over_bytes(&self) -> usize {
        self.captured.iter().map(|captured| captured.progress.handed_over_bytes.load(Relaxed)).sum()
    }

    /// The rest is not wanted any more; the sweep must still go through, without bringing anything.
    pub fn give_up_capture(&mut self) {
        for captured in &mut self.captured {
            captured.is_open = false;
            captured.progress.is_given_up.store(true, Relaxed);
        }
    }

    /// Whether the last part ended in the middle of an entry.
    pub fn is_capture_open(&self) -> bool {
        self.captured.iter().any(|captured| captured.is_open)
    }

    /// The next part: of what was handed over, or else of the sweep's next entries, of which `entries_max` are looked at. `None`
    /// once all was taken, or while nothing is captured. The part is empty while other cores have claimed the blocks. Tables that
    /// were emptied come back in `freed` when the sweep has been through them.
    pub fn capture_some(
        &mut self,
        entries_max: usize,
        freed: &mut Vec<Detached>,
    ) -> Option<Captured> {
        loop {
            // What was handed over waits in memory, the rest lies where it lies.
            let fullest = |captured: &&mut CapturedBlock| {
                (captured.is_open, captured.progress.handed_over_bytes.load(Relaxed))
            };
            let sections = &mut self.sections;
            let fullest = self.captured.iter_mut().max_by_key(fullest)?;
            // Nothing may come between the parts of an entry.
            let next = if sections.try_take(fullest.block) {
                Some(fullest)
            } else if fullest.is_open {
                None
            } else {
                self.captured.iter_mut().find(|captured| sections.try_take(captured.block))
            };
            let Some(next) = next else { return Some(Captured::default()) };
            let (section, _) = sections.get_or_create(next.block);
            let part = section.capture_some(entries_max, freed);
            next.is_open = part.as_ref().is_some_and(|part| part.is_open);
            let (block, is_over) = (next.block, section.capture.is_none());
            if is_over {
                self.captured.retain(|captured| captured.block != block);
            }
            if let Some(part) = part.filter(|part| part.entries > 0 || !is_over) {
                return Some(part);
            }
        }
    }
}

/// Goes on through tables from a place on, until about `limit` entries were visited; `true` at the end.
///
/// A long string is three cache misses in a row: its entry, where it lies, its bytes. They overlap when each is begun for
/// several entries before any is waited for.
fn sweep(
    block: &Block,
    table: &mut usize,
    position: &mut u32,
    limit: usize,
    mut f: impl FnMut(EntryRef<'_>),
) -> bool {
    const AHEAD: usize = 2;
    let mut entries = Vec::with_capacity(2 * limit);
    let is_through = scan(block, table, position, limit, |entry| entries.push(entry));
    entries.iter().for_each(EntryRef::prefetch_large);
    let mut ahead = entries.iter();
    ahead.by_ref().take(AHEAD).for_each(EntryRef::prefetch_value);
    for entry in &entries {
        ahead.next().into_iter().for_each(EntryRef::prefetch_value);
        f(*entry);
    }
    is_through
}

fn scan<'a>(
    block: &'a Block,
    table: &mut usize,
    position: &mut u32,
    limit: usize,
    mut f: impl FnMut(EntryRef<'a>),
) -> bool {
    let mut visited = 0;
    while let Some(here) = block.tables.get(*table) {
        match here.scan(*position, limit, &mut visited, &mut |entry| f(entry)) {
            Some(next) => {
                *position = next;
                return false;
            }
            None => (*table, *position) = (*table + 1, 0),
        }
        if visited >= limit {
            return *table == block.tables.len();
        }
    }
    true
}

//! Scans over the key space, and their cursors.
//!
//! Slots are visited in ascending order, the entries of a slot in the order of their hashes, whatever the size of the table. A
//! cursor is a slot and a position in that order. So it means the same for any number of cores, and stays valid while tables grow
//! and shrink: what lies before it has been visited, what lies behind it will be. An entry that is there from the first call to
//! the last is visited at least once; when a table has shrunk in between, some are visited twice.
//!
//! Clients get coarser cursors ([`Database::scan_cells`]). Many keep them as floating-point numbers, and a proxy has to add some
//! bits that say which node a cursor belongs to.

use super::database::Database;
use super::entry::{EntryRef, OwnedEntry};
use super::expiry_queue::ExpiryStep;
use super::section::Beside;
use crate::slot::{BLOCK_SLOTS, SLOTS, Slot};
use std::ops::Range;

/// A place in a scan: slot × 2³² + position. It means something only to the process that made it, because positions
/// depend on its seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor(u64);

/// Bits of a position that clients do not see. They see its leading 22 bits, each value of which is a *cell* of the slot. With
/// the 14 bits of the slot a cursor has 36; a proxy adds 10 for the node. JavaScript's numbers hold 53 bits, and Lua writes out
/// 46.
const CELL_BITS: u32 = 10;

impl Cursor {
    pub const START: Cursor = Cursor(0);

    /// After the last slot. SCAN's reply shows it as 0, like [`Cursor::START`].
    pub const END: Cursor = Cursor((SLOTS as u64) << 32);

    /// The cursor a client sent. One that was never given out counts as the end.
    pub fn from_number(number: u64) -> Cursor {
        Cursor(number.min(Cursor::END.0 >> CELL_BITS) << CELL_BITS)
    }

    /// The number to show to a client, less than 2³⁶; 0 at the end.
    ///
    /// # Panics
    /// If it stands within a cell, where [`Database::scan_cells`] never ends.
    pub fn number(self) -> u64 {
        assert_eq!(self, self.cell_end(), "what is left of the cell would be missed or repeated");
        if self == Cursor::END { 0 } else { self.0 >> CELL_BITS }
    }

    /// The end of the cell that it stands in; itself between two cells.
    fn cell_end(self) -> Cursor {
        Cursor(self.0.next_multiple_of(1 << CELL_BITS))
    }

    /// The beginning of a slot, or the end for [`SLOTS`] and above.
    pub fn at_slot(slot: usize) -> Cursor {
        Cursor((slot as u64) << 32).min(Cursor::END)
    }

    /// The slot it stands in, or `None` at the end.
    pub fn slot(self) -> Option<Slot> {
        Slot::new((self.0 >> 32) as u16)
    }

    fn slot_number(self) -> usize {
        (self.0 >> 32) as usize
    }

    pub(super) fn position(self) -> u32 {
        self.0 as u32
    }

    pub(super) fn at(slot: usize, position: u32) -> Cursor {
        Cursor((slot as u64) << 32 | u64::from(position))
    }
}

impl Database {
    /// Of blocks that the core has claimed: visits entries from a cursor on, until `limit` or a few more were visited. Returns
    /// where to go on, or [`Cursor::END`].
    pub fn scan<'a>(&'a self, from: Cursor, limit: usize, f: impl FnMut(EntryRef<'a>)) -> Cursor {
        self.scan_slots(0..SLOTS, from, limit, f)
    }

    /// As [`Self::scan`], within a range of slots. At the range's end the cursor returned stands at its end.
    pub fn scan_slots<'a>(
        &'a self,
        slots: Range<usize>,
        from: Cursor,
        limit: usize,
        mut f: impl FnMut(EntryRef<'a>),
    ) -> Cursor {
        let slots = slots.start..slots.end.min(SLOTS);
        let mut visited = 0;
        let mut at = from.max(Cursor::at_slot(slots.start));
        while at.slot_number() < slots.end {
            let slot = at.slot_number();
            let Some(block) = self.sections.filled(slot / BLOCK_SLOTS) else {
                at = Cursor::at_slot((slot / BLOCK_SLOTS + 1) * BLOCK_SLOTS);
                continue;
            };
            let first = slot - slot % BLOCK_SLOTS;
            let end = slots.end.min(first + BLOCK_SLOTS);
            let places = slot - first..end - first;
            at = match block.scan(places, at.position(), limit, &mut visited, &mut f) {
                Some((place, position)) => return Cursor::at(first + place, position),
                None => Cursor::at_slot(end),
            };
            if visited >= limit {
                return at;
            }
        }
        Cursor::at_slot(slots.end).max(from)
    }

    /// As [`Self::scan_slots`], from one edge of a cell to another, which is where clients' cursors stand. An entry that is
    /// there from the first call to the last is visited exactly once.
    pub fn scan_cells<'a>(
        &'a self,
        slots: Range<usize>,
        from: Cursor,
        limit: usize,
        mut f: impl FnMut(EntryRef<'a>),
    ) -> Cursor {
        let from = from.max(Cursor::at_slot(slots.start));
        let mut at = from;
        let mut visited = 0;
        if from.position() > 0 {
            // The bucket may begin before the cell, with entries that have been visited.
            at = self.scan_bucket(at, |place, entry| {
                if place >= from {
                    visited += 1;
                    f(entry);
                }
            });
        }
        if visited < limit {
            at = self.scan_slots(slots, at, limit - visited, &mut f);
        }
        let end = at.cell_end();
        while at < end {
            at = self.scan_bucket(at, |place, entry| {
                if place < end {
                    f(entry);
                }
            });
        }
        end
    }

    /// Visits the next entries of the cursor's slot, those of a bucket or of a few. Returns where to go on.
    fn scan_bucket<'a>(&'a self, at: Cursor, mut f: impl FnMut(Cursor, EntryRef<'a>)) -> Cursor {
        let Some(slot) = at.slot() else { return Cursor::END };
        let number = slot.number().into();
        let visit = |position, entry| f(Cursor::at(number, position), entry);
        match self.scan_slot(slot, at.position(), 1, visit) {
            Some(position) => Cursor::at(number, position),
            None => Cursor::at_slot(number + 1),
        }
    }

    /// Visits entries of one slot with their positions in its table, from a position on, until about `limit` were visited.
    /// Returns the position to go on from, or `None` at the end. Those before it have been visited.
    pub fn scan_slot<'a>(
        &'a self,
        slot: Slot,
        from: u32,
        limit: usize,
        mut f: impl FnMut(u32, EntryRef<'a>),
    ) -> Option<u32> {
        let block = self.sections.filled(slot.block())?;
        let hasher = self.hasher();
        let mut visit = |entry: EntryRef<'a>| f(hasher.position(entry.key()), entry);
        let place = slot.place_in_block();
        block.scan(place..place + 1, from, limit, &mut 0, &mut visit).map(|(_, position)| position)
    }

    /// Active expiry: removes entries that expire before `now` and hands them to `f`, from the
    /// cursor's stripe on, until about `limit` entries were looked at. At the end the cursor is
    /// [`Cursor::END`]. Returns how many entries were looked at: see [`super::expiry_queue`].
    pub fn expire_step(
        &mut self,
        cursor: &mut Cursor,
        now: i64,
        limit: usize,
        mut f: impl FnMut(OwnedEntry),
    ) -> usize {
        let first = std::mem::replace(cursor, Cursor::END).slot_number() / BLOCK_SLOTS;
        let mut step = ExpiryStep { now, limit, looked_at: 0, removed: Vec::new() };
        for block in self.sections.own_used().filter(|block| *block >= first) {
            let is_due = self.sections.sums(block).is_some_and(|sums| sums.next_expiry() < now);
            // A stripe that another worker has locked waits for the next pass.
            if !is_due || !self.sections.try_take(block) {
                continue;
            }
            let (section, sums) = self.sections.get_or_create(block);
            let is_done = section.expire(Beside { hasher: &self.hasher, sums }, &mut step);
            self.sections.tell_of_block(block);
            step.removed.drain(..).for_each(&mut f);
            if step.is_over() {
                *cursor = Cursor::at_slot((block + usize::from(is_done)) * BLOCK_SLOTS);
                break;
            }
        }
        step.looked_at
    }
}

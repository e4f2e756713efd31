//! Scans over the key space, and their cursors.
//!
//! Slots are visited in ascending order, and the entries of a slot in hash order, whatever the size
//! of the table. A cursor is a slot and a position in that order. It therefore means the same for
//! any number of workers, and stays valid while tables grow and shrink: everything before it has
//! been visited, and everything after it will be. An entry that exists for the whole scan is
//! visited at least once. If a table shrinks during the scan, some entries are visited twice.
//!
//! Clients get coarser cursors ([`Database::scan_cells`]), because many store them as
//! floating-point numbers, and a proxy has to add bits that identify the node.

use std::ops::Range;

use ringfort_resp::slot::{SLOTS, STRIPE_SLOTS, Slot};

use super::database::Database;
use super::entry::{EntryRef, OwnedEntry};
use super::expiry_queue::ExpiryStep;
use super::stripe_data::StripeContext;

/// A cursor for scanning the key space: slot × 2³² + the key's hash position within the slot. It is
/// valid only in the process that created it, because positions depend on the hash seed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor(u64);

/// The number of low bits of a key's 32-bit hash position that SCAN cursors hide from clients. Each
/// value of the remaining 22 bits is a *cell* of the slot. With the slot's 14 bits, a client cursor
/// has 36 bits, and a proxy adds 17 of its own. JavaScript numbers hold 53 bits, and a Lua script
/// prints 46 exactly.
const CELL_BITS: u32 = 10;

impl Cursor {
    pub const START: Cursor = Cursor(0);

    /// The cursor after the last slot. SCAN replies with 0 for it, as for [`Cursor::START`].
    pub const END: Cursor = Cursor((SLOTS as u64) << 32);

    /// Converts the number that a client passed to SCAN into a cursor. A number beyond the last
    /// slot is treated as the end.
    pub fn from_number(number: u64) -> Cursor {
        Cursor(number.min(Cursor::END.0 >> CELL_BITS) << CELL_BITS)
    }

    /// Returns the cursor as SCAN reports it to clients: a number below 2³⁶, and 0 at the end.
    ///
    /// # Panics
    /// If the cursor is not on a cell boundary, a position that the coarser cursors of clients can
    /// represent. [`Database::scan_cells`] always stops on one.
    pub fn number(self) -> u64 {
        assert_eq!(self, self.cell_end(), "a client cursor must be on a cell boundary");
        if self == Cursor::END { 0 } else { self.0 >> CELL_BITS }
    }

    /// Rounds a scan cursor up to a cell boundary: a position that the coarser SCAN cursors of
    /// clients can represent.
    fn cell_end(self) -> Cursor {
        Cursor(self.0.next_multiple_of(1 << CELL_BITS))
    }

    /// Returns the cursor at the start of a slot, or [`Cursor::END`] for [`SLOTS`] and above.
    pub fn at_slot(slot: usize) -> Cursor {
        Cursor((slot as u64) << 32).min(Cursor::END)
    }

    /// Returns the cursor's slot, or `None` at the end.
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
    /// Visits entries from a cursor onward, until `limit` or slightly more have been visited.
    /// Returns the cursor to continue from, or [`Cursor::END`]. The worker must have locked the
    /// scanned stripes.
    pub fn scan<'a>(&'a self, from: Cursor, limit: usize, f: impl FnMut(EntryRef<'a>)) -> Cursor {
        self.scan_slots(0..SLOTS, from, limit, f)
    }

    /// Visits about `limit` entries from a cursor onward and returns the next cursor, like
    /// [`Self::scan`], but within a range of slots. When the range is finished, returns the cursor
    /// at its end.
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
            let Some(stripe) = self.stripes.filled(slot / STRIPE_SLOTS) else {
                at = Cursor::at_slot((slot / STRIPE_SLOTS + 1) * STRIPE_SLOTS);
                continue;
            };
            let first = slot - slot % STRIPE_SLOTS;
            let end = slots.end.min(first + STRIPE_SLOTS);
            let places = slot - first..end - first;
            at = match stripe.scan(places, at.position(), limit, &mut visited, &mut f) {
                Some((place, position)) => return Cursor::at(first + place, position),
                None => Cursor::at_slot(end),
            };
            if visited >= limit {
                return at;
            }
        }
        Cursor::at_slot(slots.end).max(from)
    }

    /// Visits about `limit` entries in a range of slots and returns the next cursor, like
    /// [`Self::scan_slots`]. It starts and stops only on cell boundaries, the positions that the
    /// coarser cursors of clients can represent. An entry that exists for the whole scan is visited
    /// exactly once.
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
            // The bucket may start before the cell, with entries that were already visited.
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

    /// Calls `f` for the entries of the next hash bucket, or the next few, of the cursor's slot,
    /// each with its own position as a cursor. Returns the cursor to continue from.
    fn scan_bucket<'a>(&'a self, at: Cursor, mut f: impl FnMut(Cursor, EntryRef<'a>)) -> Cursor {
        let Some(slot) = at.slot() else { return Cursor::END };
        let number = slot.number().into();
        let visit = |position, entry| f(Cursor::at(number, position), entry);
        match self.scan_slot(slot, at.position(), 1, visit) {
            Some(position) => Cursor::at(number, position),
            None => Cursor::at_slot(number + 1),
        }
    }

    /// Calls `f` for about `limit` entries of one slot, each with its position (its 32-bit key
    /// hash), starting at position `from`. Returns the position to continue from, or `None` at the
    /// end of the slot. All entries before that position have been visited.
    pub fn scan_slot<'a>(
        &'a self,
        slot: Slot,
        from: u32,
        limit: usize,
        mut f: impl FnMut(u32, EntryRef<'a>),
    ) -> Option<u32> {
        let stripe = self.stripes.filled(slot.stripe())?;
        let hasher = self.hasher();
        let mut visit = |entry: EntryRef<'a>| f(hasher.position(entry.key()), entry);
        let place = slot.place_in_stripe();
        stripe.scan(place..place + 1, from, limit, &mut 0, &mut visit).map(|(_, position)| position)
    }

    /// One step of active expiry: removes entries that expired before `now` and passes them to `f`.
    /// Starts at the cursor's stripe, and stops after examining about `limit` entries. Sets the
    /// cursor to [`Cursor::END`] when all stripes are done. Returns the number of entries examined:
    /// see [`super::expiry_queue`].
    ///
    /// With `omits`, a running snapshot leaves out the removed entries.
    pub fn expire_step(
        &mut self,
        cursor: &mut Cursor,
        now: i64,
        limit: usize,
        omits: bool,
        mut f: impl FnMut(OwnedEntry),
    ) -> usize {
        let first = std::mem::replace(cursor, Cursor::END).slot_number() / STRIPE_SLOTS;
        let mut step = ExpiryStep { now, limit, looked_at: 0, removed: Vec::new() };
        for stripe in self.stripes.own_used().filter(|stripe| *stripe >= first) {
            let is_due =
                self.stripes.counters(stripe).is_some_and(|counters| counters.next_expiry() < now);
            // A stripe that another worker has locked waits for the next pass.
            if !is_due || !self.stripes.lock_set().try_lock_in_background(stripe) {
                continue;
            }
            self.set_omitting(stripe, omits);
            let (data, counters) = self.stripes.get_or_create(stripe);
            let is_done = data.expire(StripeContext { hasher: &self.hasher, counters }, &mut step);
            self.set_omitting(stripe, false);
            self.stripes.publish_stripe_buckets(stripe);
            if let Some(feed) = &mut self.feed {
                step.removed.iter().for_each(|entry| feed.record(entry.get(), true));
            }
            step.removed.drain(..).for_each(&mut f);
            if step.is_over() {
                *cursor = Cursor::at_slot((stripe + usize::from(is_done)) * STRIPE_SLOTS);
                break;
            }
        }
        step.looked_at
    }
}

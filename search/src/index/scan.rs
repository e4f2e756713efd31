//! Which of the existing keys an index still has to read.

use std::collections::VecDeque;
use std::ops::Range;

use ringfort_resp::slot::{SLOTS, STRIPE_SLOTS, Slot};
use ringfort_store::Cursor;

/// Where a scan continues. Indexes at the same position can share a step.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScanPosition {
    first_slot: usize,
    end_slot: usize,
    pub cursor: Cursor,
}

impl ScanPosition {
    fn at_start_of(slots: Range<usize>) -> ScanPosition {
        let cursor = Cursor::at_slot(slots.start);
        ScanPosition { first_slot: slots.start, end_slot: slots.end, cursor }
    }

    /// Returns the slots to read, which are in one stripe.
    pub fn slots(&self) -> Range<usize> {
        self.first_slot..self.end_slot
    }

    /// Returns the stripe that must be locked.
    pub fn stripe(&self) -> usize {
        self.first_slot / STRIPE_SLOTS
    }
}

#[derive(Default)]
pub struct Scan {
    remaining: VecDeque<ScanPosition>,
    /// Whether the index has all keys, and only the fields of an FT.ALTER lack them.
    is_for_new_fields: bool,
    /// Whether a task is running it.
    pub has_scanner: bool,
}

impl Scan {
    pub fn is_done(&self) -> bool {
        self.remaining.is_empty()
    }

    /// Whether the index lacks some keys altogether.
    pub fn lacks_documents(&self) -> bool {
        !self.is_done() && !self.is_for_new_fields
    }

    /// Starts again from the first key.
    pub fn restart(&mut self) {
        let first_slots = (0..SLOTS).step_by(STRIPE_SLOTS);
        let stripes =
            first_slots.map(|first| ScanPosition::at_start_of(first..first + STRIPE_SLOTS));
        self.remaining = stripes.collect();
        self.is_for_new_fields = false;
    }

    /// Starts again from the first key, because fields have been added.
    pub fn restart_for_new_fields(&mut self) {
        let has_all_documents = !self.lacks_documents();
        self.restart();
        self.is_for_new_fields = has_all_documents;
    }

    /// Adds slots that have received keys in bulk.
    pub fn add_slots(&mut self, slots: &[Slot]) {
        for slot in slots {
            let number = usize::from(slot.number());
            self.remaining.push_back(ScanPosition::at_start_of(number..number + 1));
        }
        self.is_for_new_fields = false;
    }

    pub fn position(&self) -> Option<ScanPosition> {
        self.remaining.front().copied()
    }

    /// Continues at `cursor`, which the step at [`Scan::position`] has returned.
    pub fn advance(&mut self, cursor: Cursor) {
        let position = &mut self.remaining[0];
        position.cursor = cursor;
        if cursor >= Cursor::at_slot(position.end_slot) {
            self.remaining.pop_front();
        }
    }

    /// Returns the share of the slots that have been read, which is always below 1.
    pub fn finished_share(&self) -> f64 {
        let slots: usize = self.remaining.iter().map(|position| position.slots().len()).sum();
        1.0 - slots.clamp(1, SLOTS) as f64 / SLOTS as f64
    }
}

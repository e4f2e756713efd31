//! Visits every key once per pass, in an order in which any part of the pass is a fair sample.
//!
//! Keys with one hash tag are neighbours, and often equally hot. A sweep in key order would compare
//! them only with each other. So all stripes advance together, each in proportion to its size.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use ringfort_resp::slot::{STRIPE_SLOTS, STRIPES};
use ringfort_store::{Cursor, Database, EntryRef};

/// The entries that a step visits, in some microseconds.
const STEP_ENTRIES: usize = 64;

/// The [`StripeScan::progress`] of a whole pass.
const PASS: u64 = 1 << 40;

#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// The stripes that this pass has yet to finish.
    stripes: BinaryHeap<Reverse<StripeScan>>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct StripeScan {
    /// The point in the pass at which its next step is due.
    progress: u64,
    progress_per_step: u64,
    database: usize,
    stripe: usize,
    cursor: Cursor,
}

impl Sweep {
    pub(super) fn is_between_passes(&self) -> bool {
        self.stripes.is_empty()
    }

    /// Calls `visit` with some entries of one stripe, and their database's index. Returns `false` if
    /// the stripe is locked, so that this pass omits the rest of it.
    pub(super) fn step(
        &mut self,
        databases: &[&mut Database],
        mut visit: impl FnMut(usize, EntryRef),
    ) -> bool {
        if self.is_between_passes() {
            self.begin_pass(databases);
        }
        let Some(Reverse(mut scan)) = self.stripes.pop() else { return true };
        // The databases of a load or an import may have gone since the pass began.
        let Some(database) = databases.get(scan.database) else { return true };
        if !database.try_lock_unless_reserved(scan.stripe) {
            return false;
        }
        let slots = scan.stripe * STRIPE_SLOTS..(scan.stripe + 1) * STRIPE_SLOTS;
        let end = Cursor::at_slot(slots.end);
        let visit = |entry| visit(scan.database, entry);
        scan.cursor = database.scan_slots(slots, scan.cursor, STEP_ENTRIES, visit);
        if scan.cursor < end {
            scan.progress += scan.progress_per_step;
            self.stripes.push(Reverse(scan));
        }
        true
    }

    fn begin_pass(&mut self, databases: &[&mut Database]) {
        for (database, keys) in databases.iter().enumerate() {
            for (stripe, len) in keys.stripe_lens(false) {
                let progress_per_step = PASS / len.div_ceil(STEP_ENTRIES) as u64;
                // Otherwise all small stripes would take their only step at the start.
                let progress = progress_per_step / STRIPES as u64 * stripe as u64;
                let cursor = Cursor::START;
                let scan = StripeScan { progress, progress_per_step, database, stripe, cursor };
                self.stripes.push(Reverse(scan));
            }
        }
    }
}

//! The store's part in defragmentation: see `ringfort_core::maintenance::defrag`.

use ringfort_collections::defrag::Mover;
use ringfort_resp::slot::STRIPE_SLOTS;

use super::database::Database;
use super::scan::Cursor;
use crate::Key;

/// The number of entries that one call of [`Database::defragment_table`] examines.
const SCANNED_ENTRIES: usize = 64;

impl Database {
    /// One step of active defragmentation: examines the next few entries of the worker's own
    /// stripes from the cursor `at`, and reallocates their hash buckets if that reduces
    /// fragmentation. Calls `report` with each key that may be worth moving with
    /// [`Self::defragment_entry`]. Returns the cursor to continue from. Skips stripes that another
    /// worker has locked.
    pub fn defragment_table(
        &mut self,
        at: Cursor,
        mover: &mut Mover,
        mut report: impl FnMut(&[u8]),
    ) -> Cursor {
        let Some(slot) = at.slot() else { return Cursor::END };
        let stripe = slot.stripe();
        let number = usize::from(slot.number());
        if !self.stripes.own.has(stripe)
            || self.stripe_len(stripe, false) == 0
            || !self.stripes.try_lock(stripe)
        {
            let next = self.stripes.own_used().find(|next| *next > stripe);
            return next.map_or(Cursor::END, |next| Cursor::at_slot(next * STRIPE_SLOTS));
        }
        // Here the cursor's slot is an index into the stripe's tables. A compact stripe has only
        // one.
        let (data, _) = self.stripes.get_or_create(stripe);
        if at == Cursor::at_slot(stripe * STRIPE_SLOTS) {
            data.stripe.due_keys.iter_mut().for_each(|due| due.field_expiries.defragment());
            data.stripe.labels.iter_mut().for_each(|index| index.defragment());
        }
        let Some(table) = data.stripe.tables.get_mut(slot.place_in_stripe()) else {
            return Cursor::at_slot((stripe + 1) * STRIPE_SLOTS);
        };
        table.defragment_buckets(at.position(), mover);
        let rest = table.scan(at.position(), SCANNED_ENTRIES, &mut 0, &mut |entry| {
            mover.count_visit();
            if entry.may_be_worth_moving() {
                report(entry.key());
            }
        });
        self.stripes.publish_slot_buckets(slot);
        rest.map_or(Cursor::at_slot(number + 1), |position| Cursor::at(number, position))
    }

    /// Reallocates the entry of `key` and its value to reduce fragmentation, unless the key is gone
    /// or its stripe is locked. This is not a change: a snapshot in progress does not need the
    /// entry first.
    pub fn defragment_entry(&mut self, key: &Key<'_>, mover: &mut Mover) {
        if !self.stripes.try_lock(key.slot.stripe()) {
            return;
        }
        self.defragment_descriptor(key, mover);
        let is_document = self.get(key).is_some_and(|entry| self.is_document(entry));
        let Some((data, counters)) = self.stripes.get_mut(key.slot.stripe()) else { return };
        let Some(place) = data.place_of(key) else { return };
        let is_copied = is_document && data.capture.is_none();
        let number = data.stripe.table_number(key.slot);
        let table = &mut data.stripe.tables[number];
        if !is_copied {
            return table.update(place, |entry| entry.defragment(mover));
        }
        // An index shares the value. The copy of a part may have less spare capacity.
        let bytes_before = table.entry(place).memory_bytes();
        let has_copied =
            mover.copying_shared(|mover| table.update(place, |entry| entry.defragment(mover)));
        counters.entry_bytes.change(bytes_before, table.entry(place).memory_bytes());
        if has_copied {
            self.record_move(key);
        }
    }

    /// The label index shares a value's descriptor, so both must get the copy.
    fn defragment_descriptor(&mut self, key: &Key<'_>, mover: &mut Mover) {
        let Some(moved) = self.descriptor(key).and_then(|it| it.moved(mover)) else { return };
        self.rearrange(key, |entry| {
            if !entry.get().is_cold() {
                entry.set_descriptor(moved);
            }
        });
    }
}

//! The part of a database in one stripe of 64 slots: the slots' tables and the snapshot state.
//!
//! The form of the tables depends on the number of keys ([`super::stripe_tables`]). A worker that
//! has `&mut` access holds the stripe's lock ([`super::locks`]). The stripe's counters are stored
//! separately, so that all workers can read them ([`super::counters`]).

use ringfort_resp::slot::{STRIPE_SLOTS, Slot, slot_of};

use super::capture::Capture;
use super::counters::StripeCounters;
use super::entry::{EntryRef, OwnedEntry};
use super::expiry_queue::{self, ExpiryStep};
use super::field_expiries::KeyId;
use super::label_index::DescriptorState;
use super::stripe_tables::StripeTables;
use super::table::TableLocation;
#[cfg(any(test, feature = "testing"))]
use super::table::{SlotTable, TableCounts};
use crate::Hasher;
use crate::Key;
use crate::journal::Journals;

#[derive(Default)]
pub(super) struct StripeData {
    pub(super) stripe: StripeTables,
    pub(super) capture: Option<Box<Capture>>,
    pub(super) journals: Option<Box<Journals>>,
    /// The stripe's snapshot phase bit, which flips when a snapshot starts. An entry with the same
    /// bit has already been serialized or is newer than the snapshot.
    pub(super) phase: bool,
    /// Some entry has a TTL, or had one since active expiry last visited this stripe.
    pub(super) may_expire: bool,
}

/// The context needed to modify a stripe: the key hasher and the stripe's counters.
#[derive(Clone, Copy)]
pub(super) struct StripeContext<'a> {
    pub(super) hasher: &'a Hasher,
    pub(super) counters: &'a StripeCounters,
}

impl StripeData {
    #[inline(always)]
    pub(super) fn find(&self, key: &Key<'_>) -> Option<(TableLocation, EntryRef<'_>)> {
        let (table, position) = self.stripe.locate(key)?;
        table.get(position, key.bytes)
    }

    #[inline]
    pub(super) fn place_of(&self, key: &Key<'_>) -> Option<TableLocation> {
        let (table, position) = self.stripe.locate(key)?;
        table.find(position, key.bytes)
    }

    /// Returns the entry at a location from [`Self::find`].
    #[inline]
    pub(super) fn entry(&self, slot: Slot, place: TableLocation) -> EntryRef<'_> {
        self.stripe.table(slot).expect("the table of a found entry exists").entry(place)
    }

    /// Passes the entry's current state to a running snapshot that has not serialized it yet. Call
    /// it before modifying or removing the entry.
    #[inline]
    pub(super) fn hand_over(&mut self, slot: Slot, place: TableLocation) {
        if self.capture.is_some() {
            self.capture_before_write(slot, place);
        }
    }

    #[cold]
    fn capture_before_write(&mut self, slot: Slot, place: TableLocation) {
        let StripeData { stripe, capture: Some(capture), phase, .. } = self else { return };
        let entry = stripe.table(slot).expect("the table of a found entry exists").entry(place);
        if entry.phase() != *phase {
            capture.take(entry, *phase);
        }
    }

    /// Calls `f` to modify the entry at `place`, and updates the stripe's counters and expiry
    /// indexes. A running snapshot first receives the entry's old state. `f` also receives the
    /// hasher for collection members.
    #[inline]
    pub(super) fn update<R>(
        &mut self,
        context: StripeContext<'_>,
        slot: Slot,
        place: TableLocation,
        f: impl FnOnce(&mut OwnedEntry, &Hasher) -> R,
    ) -> R {
        let mut f = Some(f);
        let mut result = None;
        self.update_with(context, slot, place, &mut |entry, hasher| {
            result = f.take().map(|f| f(entry, hasher));
        });
        result.expect("the entry is updated once")
    }

    /// The body of [`Self::update`]. If it were generic, each write command would have its own
    /// copies of it and of `f`, so it takes a trait object.
    fn update_with(
        &mut self,
        context: StripeContext<'_>,
        slot: Slot,
        place: TableLocation,
        f: &mut dyn FnMut(&mut OwnedEntry, &Hasher),
    ) {
        self.hand_over(slot, place);
        let phase = self.phase;
        self.update_and_count(context, slot, place, |entry| {
            f(entry, context.hasher);
            // `f` may have swapped in an entry from a database with another phase.
            entry.get().set_phase(phase);
        });
    }

    /// Like [`Self::update`], but does not pass the entry's old state to a running snapshot.
    #[inline(always)]
    pub(super) fn update_and_count(
        &mut self,
        StripeContext { hasher, counters }: StripeContext<'_>,
        slot: Slot,
        place: TableLocation,
        f: impl FnOnce(&mut OwnedEntry),
    ) {
        let number = self.stripe.table_number(slot);
        let StripeTables { tables, due_keys, .. } = &mut self.stripe;
        let mut has_new_descriptor = false;
        let (before, after, earlier_expiry) = tables[number].update(place, |entry| {
            let before = entry.get().footprint();
            let old_expiry = entry.get().expire_at();
            let next_field = entry.get().field_deadline();
            let was_extended = entry.get().is_extended_stream();
            let descriptor = entry.get().descriptor_state();
            f(entry);
            let descriptor_now = entry.get().descriptor_state();
            has_new_descriptor =
                descriptor_now != descriptor && descriptor_now != DescriptorState::Cold;
            counters
                .extended_streams
                .change(was_extended.into(), entry.get().is_extended_stream().into());
            let next_field_now = entry.get().field_deadline();
            if next_field != next_field_now {
                let due = due_keys.get_or_insert_default();
                let id = KeyId::new(hasher.hash(entry.get().key()), slot);
                due.change(counters, |due| {
                    due.field_expiries.change(id, next_field, next_field_now)
                });
            }
            let is_earlier = |at: &i64| old_expiry.is_none_or(|old| *at < old);
            (before, entry.get().footprint(), entry.get().expire_at().filter(is_earlier))
        });
        if has_new_descriptor {
            let entry = self.stripe.tables[number].entry(place);
            let id = KeyId::new(hasher.hash(entry.key()), slot);
            let descriptor = entry.descriptor().cloned();
            self.stripe.set_descriptor(hasher, counters, id, descriptor.as_ref());
        }
        if let Some(at) = earlier_expiry {
            self.may_expire = true;
            expiry_queue::schedule(&mut self.stripe, counters, number, at, |stripe| {
                stripe.positions(hasher).of(stripe.tables[number].entry(place).key())
            });
        }
        if before != after {
            counters.entry_bytes.change(before.bytes(), after.bytes());
            counters.expiring.change(before.expires().into(), after.expires().into());
        }
    }

    /// Inserts an entry whose key is not present yet, and returns its location.
    #[inline]
    pub(super) fn insert_new(
        &mut self,
        context: StripeContext<'_>,
        key: &Key<'_>,
        entry: OwnedEntry,
    ) -> TableLocation {
        if let Some(count) = self.stripe.tables_to_grow() {
            self.rebuild(context, count);
        }
        if let Some(journals) = &mut self.journals {
            journals.record(entry.get(), false);
        }
        let stripe = &mut self.stripe;
        let counters = context.counters;
        let positions = stripe.positions(context.hasher);
        let number = stripe.table_number(key.slot);
        let position = positions.of_key(key);
        entry.get().set_phase(self.phase);
        counters.entry_bytes.change(0, entry.get().memory_bytes());
        counters.extended_streams.change(0, entry.get().is_extended_stream().into());
        if let Some(next) = entry.get().field_deadline() {
            stripe.add_field_expiry(counters, KeyId::new(key.hash, key.slot), next);
        }
        if let descriptor @ Some(_) = entry.get().descriptor() {
            let id = KeyId::new(key.hash, key.slot);
            stripe.set_descriptor(context.hasher, counters, id, descriptor);
        }
        if let Some(at) = entry.get().expire_at() {
            self.may_expire = true;
            expiry_queue::schedule(stripe, counters, number, at, |_| position);
        }
        stripe.change(counters, number, |table| table.insert(position, entry, positions))
    }

    /// Moves a stripe's entries into `count` new hash tables: none, one for the whole stripe, or
    /// one per slot.
    #[cold]
    fn rebuild(&mut self, StripeContext { hasher, counters }: StripeContext<'_>, count: usize) {
        self.stripe.rebuild(hasher, counters, count);
        if let Some(capture) = &mut self.capture {
            capture.restart_sweep();
        }
    }

    /// Removes a key's entry and returns it.
    pub(super) fn remove(
        &mut self,
        context: StripeContext<'_>,
        key: &Key<'_>,
    ) -> Option<OwnedEntry> {
        let place = self.place_of(key)?;
        let number = self.stripe.table_number(key.slot);
        let positions = self.stripe.positions(context.hasher);
        let entry =
            self.stripe.change(context.counters, number, |table| table.remove(place, positions));
        self.note_removed(context, entry.get());
        self.shrink(context);
        Some(entry)
    }

    /// Accounts for an entry that was removed from a stripe's hash table: passes it to a running
    /// snapshot that still needs it, subtracts its bytes, and removes its key from the
    /// stripe's indexes.
    #[inline]
    fn note_removed(
        &mut self,
        StripeContext { hasher, counters }: StripeContext<'_>,
        entry: EntryRef<'_>,
    ) {
        if let Some(capture) = &mut self.capture
            && entry.phase() != self.phase
        {
            capture.take(entry, self.phase);
        }
        if let Some(journals) = &mut self.journals {
            journals.record(entry, true);
        }
        counters.entry_bytes.change(entry.memory_bytes(), 0);
        counters.extended_streams.change(entry.is_extended_stream().into(), 0);
        if self.stripe.labels.is_some() && entry.descriptor_state() != DescriptorState::None {
            let id = KeyId::new(hasher.hash(entry.key()), slot_of(entry.key()));
            self.stripe.set_descriptor(hasher, counters, id, None);
        }
        if let Some(due) = &mut self.stripe.due_keys {
            due.change(counters, |due| {
                if let deadline @ Some(_) = entry.field_deadline() {
                    let id = KeyId::new(hasher.hash(entry.key()), slot_of(entry.key()));
                    due.field_expiries.change(id, deadline, None);
                }
                due.own_expiries.set(entry.key(), None);
            });
        }
    }

    #[inline]
    fn shrink(&mut self, context: StripeContext<'_>) {
        if let Some(count) = self.stripe.tables_to_shrink(context.counters.len.get()) {
            self.rebuild(context, count);
        }
    }

    /// Moves in all entries of `other`, the same stripe of another database, replacing those with
    /// the same key. Whole tables are moved where possible. Entries move one by one only if their
    /// table is compact or both sides have keys in their slot.
    ///
    /// # Panics
    /// If a snapshot of `other` is in progress, or if the two snapshot phases differ.
    pub(super) fn absorb(
        &mut self,
        context: StripeContext<'_>,
        other: StripeData,
        other_counters: &StripeCounters,
    ) {
        assert!(other.capture.is_none(), "cannot merge a stripe during its snapshot");
        assert_eq!(self.phase, other.phase, "the snapshot phases of the two stripes differ");
        self.may_expire |= other.may_expire;
        self.journals = None;
        let counters = context.counters;
        if self.stripe.tables.is_empty() {
            self.stripe = other.stripe;
            counters.copy_counts_from(other_counters);
            return;
        }
        let is_per_slot = other.stripe.is_per_slot();
        if is_per_slot && !self.stripe.is_per_slot() {
            self.rebuild(context, STRIPE_SLOTS);
        }
        // The expiry queue would miss the entries of tables that move as a whole, so it is
        // discarded.
        counters.table_bytes.change(self.stripe.expiry_queue_bytes(), 0);
        self.stripe.expiry_queue = None;
        counters.expires_at(other_counters.next_expiry());
        let mut moved_bytes = other_counters.entry_bytes.get();
        let mut moved_streams = other_counters.extended_streams.get();
        for (number, table) in other.stripe.tables.into_iter().enumerate() {
            if is_per_slot && self.stripe.tables[number].len() == 0 {
                self.stripe.change(counters, number, |own| *own = table);
                continue;
            }
            for entry in table.into_entries() {
                moved_bytes -= entry.get().memory_bytes();
                moved_streams -= usize::from(entry.get().is_extended_stream());
                let bytes = entry.get().key().to_vec();
                self.insert(context, &context.hasher.key(&bytes), entry);
            }
        }
        counters.entry_bytes.change(0, moved_bytes);
        counters.extended_streams.change(0, moved_streams);
        for (id, next) in other.stripe.due_keys.iter().flat_map(|due| due.field_expiries.iter()) {
            self.stripe.add_field_expiry(counters, id, next);
        }
        for (id, descriptor) in other.stripe.labels.iter().flat_map(|index| index.iter()) {
            self.stripe.set_descriptor(context.hasher, counters, id, Some(descriptor));
        }
    }

    /// Inserts an entry, and returns the one it replaces, if any.
    pub(super) fn insert(
        &mut self,
        context: StripeContext<'_>,
        key: &Key<'_>,
        entry: OwnedEntry,
    ) -> Option<OwnedEntry> {
        match self.place_of(key) {
            Some(place) => {
                let replace = |old: &mut OwnedEntry, _: &Hasher| std::mem::replace(old, entry);
                Some(self.update(context, key.slot, place, replace))
            }
            None => {
                self.insert_new(context, key, entry);
                None
            }
        }
    }

    /// Records, after a write on a replica, whether the replica must delete `key` itself when it
    /// expires. `is_own` is true if the write came from one of its own clients. See
    /// [`super::Database::note_own_expiry`].
    pub(super) fn note_own_expiry(
        &mut self,
        counters: &StripeCounters,
        key: &Key<'_>,
        is_own: bool,
    ) {
        let expire_at =
            if is_own { self.find(key).and_then(|(_, entry)| entry.expire_at()) } else { None };
        if expire_at.is_some() || self.stripe.due_keys.is_some() {
            let due = self.stripe.due_keys.get_or_insert_default();
            due.change(counters, |due| due.own_expiries.set(key.bytes, expire_at));
        }
    }

    /// Removes one stripe's expired keys for a step of active expiry
    /// ([`super::Database::expire_step`]). `step.removed` must be empty. Returns `false` if the
    /// step's budget ran out before the stripe was finished.
    pub(super) fn expire(&mut self, context: StripeContext<'_>, step: &mut ExpiryStep) -> bool {
        let StripeContext { hasher, counters } = context;
        let is_done = expiry_queue::expire(&mut self.stripe, hasher, counters, step);
        for entry in &step.removed {
            self.note_removed(context, entry.get());
        }
        self.may_expire = counters.expiring.get() > 0;
        self.shrink(context);
        is_done
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn check_invariants(&self, StripeContext { hasher, counters }: StripeContext<'_>) {
        let stripe = &self.stripe;
        assert_eq!(stripe.tables_to_shrink(counters.len.get()), None);
        assert!(self.may_expire || counters.expiring.get() == 0);
        let counts = || stripe.tables.iter().map(SlotTable::counts);
        let counted = TableCounts {
            len: counts().map(|counts| counts.len).sum(),
            expiring: counts().map(|counts| counts.expiring).sum(),
            table_bytes: stripe.memory_bytes(),
        };
        let len = counters.len.get();
        let expiring = counters.expiring.get();
        let table_bytes = counters.table_bytes.get();
        assert_eq!(counted, TableCounts { len, expiring, table_bytes });
        let mut entry_bytes = 0;
        let mut extended_streams = 0;
        let mut descriptors = 0;
        let mut deadlines = std::collections::BTreeMap::new();
        for table in &stripe.tables {
            table.check_invariants(stripe.positions(hasher));
            table.for_each(&mut |entry| {
                assert!(entry.expire_at().is_none_or(|at| at >= counters.next_expiry()));
                entry_bytes += entry.memory_bytes();
                extended_streams += usize::from(entry.is_extended_stream());
                let id = KeyId::new(hasher.hash(entry.key()), slot_of(entry.key()));
                deadlines.extend(entry.field_deadline().map(|next| (id, next)));
                let indexed = stripe.labels.as_ref().and_then(|index| index.get(id));
                assert!(entry.is_cold() || indexed == entry.descriptor());
                descriptors += usize::from(indexed.is_some());
            });
        }
        assert_eq!(descriptors, stripe.labels.iter().flat_map(|index| index.iter()).count());
        assert_eq!(entry_bytes, counters.entry_bytes.get());
        assert_eq!(extended_streams, counters.extended_streams.get());
        assert_eq!(deadlines.len(), counters.field_expiries.get());
        let indexed = stripe.due_keys.iter().flat_map(|due| due.field_expiries.iter());
        assert_eq!(deadlines, indexed.collect());
        if let Some(queue) = &stripe.expiry_queue {
            queue.check_invariants(stripe, hasher);
        }
    }
}

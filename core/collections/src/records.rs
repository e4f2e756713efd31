//! The members of one large set, hash or sorted set: records in an [`Arena`](super::arena), with a
//! hash index on their keys.
//!
//! Lookup, insertion and removal are O(1). A million 12-byte members use about 23 bytes each,
//! including all overhead.
//!
//! A [`Layout`] defines what a record holds besides its key: nothing for a set ([`Member`]), a
//! score for a sorted set ([`Scored`]), and a value and optional expiry time for a hash
//! ([`Field`]).
//!
//! Methods that take a `moved` callback may run garbage collection, which changes the [`RecordId`]
//! of other records. They call `moved` with each such record and its old and new ID. A caller that
//! stores IDs elsewhere, such as in a tree, must update them. IDs are otherwise stable.
//!
//! Hashes come from the process-wide [`Hasher`], so any worker can use a collection, and a key that
//! is looked up in several collections is hashed only once.

mod layout;
mod snapshot;

use std::marker::PhantomData;

pub use layout::{Field, FieldParts, Layout, Member, Scored};
pub use snapshot::RecordsSnapshot;

use super::arena::Arena;
pub use super::arena::RecordId;
use super::hash_index::HashIndex;
use crate::cow::CopyOnWrite;
use crate::defrag::{Defragment, Mover};
use crate::key::{Hasher, same_bytes};

pub struct Records<L> {
    arena: Arena,
    index: HashIndex,
    layout: PhantomData<L>,
}

impl<L: Layout> Records<L> {
    /// Creates an empty collection whose hash index expects `len` records.
    pub fn with_capacity(len: usize) -> Records<L> {
        Records { index: HashIndex::with_capacity(len), ..Records::default() }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.index.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Allocated memory, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.arena.memory_bytes() + self.index.memory_bytes()
    }

    /// Whether another record of any length fits. A collection is limited to about 16 GiB of
    /// records, not counting those over 1 KiB. Beyond that an insert panics, which aborts the node.
    ///
    /// Loaders check this before each element. Commands instead compare [`Self::arena_bytes`] with
    /// a slightly lower limit before they start: see [`Growth`](super::Growth).
    pub fn has_room(&self) -> bool {
        self.arena.has_room()
    }

    /// Bytes that the collection uses of the 16 GiB address space for its records, which limits its
    /// size. Counted in whole pages.
    #[inline]
    pub fn arena_bytes(&self) -> usize {
        self.arena.arena_bytes()
    }

    /// Returns the ID of the record whose member or field name is `key`. `hash` is [`Hasher::hash`]
    /// of the key.
    #[inline]
    pub fn find(&self, hash: u64, key: &[u8]) -> Option<RecordId> {
        let is_it = |number| same_bytes(L::key(self.arena.get(RecordId::from_bits(number))), key);
        self.index.find(hash, is_it).map(RecordId::from_bits)
    }

    #[inline]
    pub fn contains(&self, hash: u64, key: &[u8]) -> bool {
        self.find(hash, key).is_some()
    }

    /// Returns a record's raw bytes, encoded as its [`Layout`] defines.
    #[inline]
    pub fn record(&self, id: RecordId) -> &[u8] {
        self.arena.get(id)
    }

    /// Returns the allocation that contains a record.
    pub(crate) fn allocation(&self, id: RecordId) -> &CopyOnWrite<[u8]> {
        self.arena.allocation(id)
    }

    #[inline]
    pub fn key(&self, id: RecordId) -> &[u8] {
        L::key(self.arena.get(id))
    }

    /// Inserts a record whose key is not yet present. The record is the concatenation of `parts`
    /// (see the layout's `parts` function), and `hash` is the hash of its key. Returns the record's
    /// ID after any garbage collection, which calls `moved` with the bytes, old ID and new ID of
    /// each other record that it moves.
    ///
    /// # Panics
    ///
    /// If the collection is full. See [`Self::has_room`].
    #[inline]
    pub fn insert(
        &mut self,
        hasher: &Hasher,
        hash: u64,
        parts: &[&[u8]],
        moved: impl FnMut(&[u8], RecordId, RecordId),
    ) -> RecordId {
        let id = self.arena.push(parts);
        debug_assert_eq!(hash, hasher.hash(self.key(id)));
        let Records { arena, index, .. } = self;
        index.insert(hash, id.to_bits(), hash_of::<L>(arena, hasher));
        self.tidy(hasher, Some(id), moved).unwrap_or(id)
    }

    /// Replaces a record's bytes with the concatenation of `parts`, in place if they fit. The key
    /// must stay the same. Returns the record's current ID. If garbage collection moves other
    /// records, it calls `moved` with the bytes, old ID and new ID of each.
    #[inline]
    pub fn replace(
        &mut self,
        hasher: &Hasher,
        hash: u64,
        id: RecordId,
        parts: &[&[u8]],
        moved: impl FnMut(&[u8], RecordId, RecordId),
    ) -> RecordId {
        if self.arena.overwrite(id, parts) {
            return id;
        }
        let new = self.arena.push(parts);
        debug_assert_eq!(hash, hasher.hash(self.key(new)));
        self.index.replace(hash, id.to_bits(), new.to_bits());
        self.arena.free(id);
        self.tidy(hasher, Some(new), moved).unwrap_or(new)
    }

    /// Removes a record. `hash` is the hash of its key. If garbage collection moves other records,
    /// it calls `moved` with the bytes, old ID and new ID of each.
    #[inline]
    pub fn remove(
        &mut self,
        hasher: &Hasher,
        hash: u64,
        id: RecordId,
        moved: impl FnMut(&[u8], RecordId, RecordId),
    ) {
        let Records { arena, index, .. } = self;
        debug_assert_eq!(hash, hasher.hash(L::key(arena.get(id))));
        index.remove(hash, id.to_bits(), hash_of::<L>(arena, hasher));
        arena.free(id);
        self.tidy(hasher, None, moved);
    }

    /// Runs a step of garbage collection if one is due, and updates the hash index. Calls `moved`
    /// with the bytes, old ID and new ID of each moved record except `watched`. Returns the new ID
    /// of `watched`, or `None` if it did not move.
    #[inline]
    fn tidy(
        &mut self,
        hasher: &Hasher,
        watched: Option<RecordId>,
        mut moved: impl FnMut(&[u8], RecordId, RecordId),
    ) -> Option<RecordId> {
        let Records { arena, index, .. } = self;
        let mut renamed = None;
        arena.tidy(|record, old, new| {
            index.replace(hasher.hash(L::key(record)), old.to_bits(), new.to_bits());
            if renamed.or(watched) == Some(old) {
                renamed = Some(new);
            } else {
                moved(record, old, new);
            }
        });
        renamed
    }

    /// Visits at least `limit` records, or all remaining ones, in hash order. Starts at `cursor`
    /// (initially 0) and returns the next cursor, which is less than 2⁴⁶, or 0 at the end.
    ///
    /// A record that is present for the whole scan is visited at least once, regardless of changes
    /// between calls.
    pub fn scan(&self, cursor: u64, limit: usize, mut f: impl FnMut(RecordId, &[u8])) -> u64 {
        self.index.scan(cursor, limit, |number| {
            let id = RecordId::from_bits(number);
            f(id, self.arena.get(id));
        })
    }

    /// Picks a record using the bits of `random`. The choice is uniform to within a few percent.
    #[inline]
    pub fn random(&self, random: u64) -> Option<RecordId> {
        self.index.random(random).map(RecordId::from_bits)
    }

    /// Iterates over all records in memory order, which is arbitrary but the fastest.
    pub fn iter(&self) -> impl Iterator<Item = (RecordId, &[u8])> {
        self.arena.iter()
    }

    /// Returns a copy-on-write snapshot of the records, unaffected by later writes. Costs one step
    /// per 64 KiB.
    pub fn hold(&self) -> RecordsSnapshot<L> {
        RecordsSnapshot::new(self.arena.clone(), self.len())
    }

    /// Frees about `budget` of the collection's allocations, to drop it incrementally. Returns
    /// whether any remain. After the first call, no other method may be used.
    pub fn drop_some(&mut self, budget: usize) -> bool {
        self.index.drop_some(budget) | self.arena.drop_some(budget)
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self, hasher: &Hasher) {
        self.arena.check_invariants();
        self.index.check_invariants(hash_of::<L>(&self.arena, hasher));
        assert_eq!(self.arena.iter().count(), self.len());
    }
}

impl Records<Scored> {
    #[inline]
    pub fn score(&self, id: RecordId) -> f64 {
        Scored::score(self.arena.get(id))
    }

    /// Overwrites the score in a sorted set member's record `id`, in place.
    #[inline]
    pub fn set_score(&mut self, id: RecordId, score: f64) {
        Scored::set_score(self.arena.get_mut(id), score);
    }
}

impl Records<Field> {
    #[inline]
    pub fn value(&self, id: RecordId) -> &[u8] {
        Field::value(self.arena.get(id))
    }

    /// Returns a field's value for overwriting in place with one of the same length.
    #[inline]
    pub fn value_mut(&mut self, id: RecordId) -> &mut [u8] {
        Field::value_mut(self.arena.get_mut(id))
    }

    /// See [`Arena::is_frozen`].
    #[inline]
    pub fn is_frozen(&self, id: RecordId) -> bool {
        self.arena.is_frozen(id)
    }

    /// Overwrites the expiry time of a field that has one.
    #[inline]
    pub fn set_expire_at(&mut self, id: RecordId, at: i64) {
        Field::set_expire_at(self.arena.get_mut(id), at);
    }

    /// The expiry time of the hash field in record `id`, if it has one.
    #[inline]
    pub fn expire_at(&self, id: RecordId) -> Option<i64> {
        Field::expire_at(self.arena.get(id))
    }
}

impl<L: Layout> Default for Records<L> {
    fn default() -> Records<L> {
        Records { arena: Arena::default(), index: HashIndex::default(), layout: PhantomData }
    }
}

impl<L> Clone for Records<L> {
    /// Clones a large collection's records, preserving their IDs. The arena's pages and the
    /// index's segments are shared, copy-on-write. Snapshots need no index and use [`Self::hold`].
    fn clone(&self) -> Records<L> {
        Records { arena: self.arena.clone(), index: self.index.clone(), layout: PhantomData }
    }
}

/// Returns a function from a record's ID to the hash of its member or field name, which the hash
/// index needs for resizing.
#[inline]
fn hash_of<L: Layout>(arena: &Arena, hasher: &Hasher) -> impl Fn(u32) -> u64 {
    |number| hasher.hash(L::key(arena.get(RecordId::from_bits(number))))
}

impl<L> Defragment for Records<L> {
    fn defragment(&mut self, mover: &mut Mover) {
        self.arena.defragment(mover);
        self.index.defragment(mover);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    fn hasher() -> Hasher {
        Hasher::new([1, 2, 3, 4])
    }

    #[derive(Clone, Debug)]
    enum Step {
        /// A test step that sets a range of hash fields: first field, count, value length, optional
        /// expiry time.
        Set(u32, u32, usize, Option<i64>),
        Remove(u32, u32),
        Scan,
    }

    fn step() -> impl Strategy<Value = Step> {
        let length = prop_oneof![8 => 0..80usize, 1 => 3_000..6_000usize];
        let expiry = prop::option::of(any::<i64>());
        prop_oneof![
            3 => (0..3_000u32, 0..800u32, length, expiry)
                .prop_map(|(from, count, length, at)| Step::Set(from, count, length, at)),
            2 => (0..3_000u32, 0..800u32).prop_map(|(from, count)| Step::Remove(from, count)),
            1 => Just(Step::Scan),
        ]
    }

    fn key(number: u32) -> Vec<u8> {
        let mut key = format!("field:{number}").into_bytes();
        key.resize(key.len() + if number.is_multiple_of(50) { 100 } else { 0 }, b'.');
        key
    }

    /// A test helper that keeps its own copy of a collection's record IDs and follows their moves,
    /// as a sorted set's tree does.
    #[derive(Default)]
    struct Owner {
        records: Records<Field>,
        ids: BTreeMap<Vec<u8>, RecordId>,
        model: BTreeMap<Vec<u8>, (Vec<u8>, Option<i64>)>,
    }

    impl Owner {
        fn set(&mut self, hasher: &Hasher, key: Vec<u8>, value: Vec<u8>, at: Option<i64>) {
            let Owner { records, ids, model } = self;
            let hash = hasher.hash(&key);
            let parts = Field::parts(&key, &value, at);
            let moved = |record: &[u8], old, new| {
                assert_eq!(ids.insert(Field::key(record).to_vec(), new), Some(old));
            };
            let id = match records.find(hash, &key) {
                Some(id) => records.replace(hasher, hash, id, &parts.slices(), moved),
                None => records.insert(hasher, hash, &parts.slices(), moved),
            };
            ids.insert(key.clone(), id);
            model.insert(key, (value, at));
        }

        fn remove(&mut self, hasher: &Hasher, key: &[u8]) {
            let Owner { records, ids, model } = self;
            let hash = hasher.hash(key);
            let id = records.find(hash, key);
            assert_eq!(id, ids.remove(key));
            assert_eq!(id.is_some(), model.remove(key).is_some());
            let Some(id) = id else { return };
            records.remove(hasher, hash, id, |record, old, new| {
                assert_eq!(ids.insert(Field::key(record).to_vec(), new), Some(old));
            });
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn records_behave_like_a_map(steps in prop::collection::vec(step(), 0..24)) {
            let hasher = hasher();
            let mut owner = Owner::default();
            for step in steps {
                match step {
                    Step::Set(from, count, length, at) => {
                        for number in from..from + count {
                            let value = vec![number as u8; length];
                            owner.set(&hasher, key(number), value, at);
                        }
                    }
                    Step::Remove(from, count) => {
                        for number in from..from + count {
                            owner.remove(&hasher, &key(number));
                        }
                    }
                    Step::Scan => {
                        let mut seen = BTreeSet::new();
                        let mut cursor = 0;
                        loop {
                            cursor = owner.records.scan(cursor, 10, |_, record| {
                                seen.insert(Field::key(record).to_vec());
                            });
                            if cursor == 0 {
                                break;
                            }
                        }
                        prop_assert!(seen.iter().eq(owner.model.keys()));
                    }
                }
                owner.records.check_invariants(&hasher);
                prop_assert_eq!(owner.records.len(), owner.model.len());
            }
            let Owner { records, ids, model } = &owner;
            for (key, (value, at)) in model {
                let id = records.find(hasher.hash(key), key);
                prop_assert_eq!(id, Some(ids[key]));
                prop_assert_eq!(records.key(ids[key]), &key[..]);
                prop_assert_eq!(records.value(ids[key]), &value[..]);
                prop_assert_eq!(records.expire_at(ids[key]), *at);
            }
            let seen: BTreeMap<_, _> = records.iter().map(|(id, record)| (Field::key(record).to_vec(), id)).collect();
            prop_assert_eq!(&seen, ids);
            let clone = records.clone();
            clone.check_invariants(&hasher);
            if let Some(id) = clone.random(7) {
                prop_assert_eq!(clone.key(id), records.key(id));
            }
        }
    }

    #[test]
    fn twelve_byte_member_uses_under_24_bytes() {
        let hasher = hasher();
        for count in [100_000, 300_000, 500_000] {
            let mut records: Records<Member> = Records::default();
            for number in 0..count {
                let key = format!("member{number:06}");
                records.insert(
                    &hasher,
                    hasher.hash(key.as_bytes()),
                    &[key.as_bytes()],
                    |_, _, _| {},
                );
            }
            let each = records.memory_bytes() as f64 / f64::from(count);
            assert!(each < 24.0, "{each} bytes per member with {count} members");
        }
    }

    #[test]
    fn score_is_overwritten_in_place() {
        let hasher = hasher();
        let mut records: Records<Scored> = Records::default();
        let long = vec![b'x'; 10_000];
        for key in [&b"a"[..], b"", &long] {
            let hash = hasher.hash(key);
            let id = records.insert(
                &hasher,
                hash,
                &Scored::parts(&1.5f64.to_le_bytes(), key),
                |_, _, _| {},
            );
            assert_eq!(records.score(id), 1.5);
            records.set_score(id, -2.0);
            assert_eq!(records.find(hash, key), Some(id));
            assert_eq!(records.score(id), -2.0);
        }
    }

    #[test]
    fn value_is_overwritten_in_place() {
        let hasher = hasher();
        let mut records: Records<Field> = Records::default();
        let hash = hasher.hash(b"key");
        let id = records.insert(
            &hasher,
            hash,
            &Field::parts(b"key", b"old", Some(5)).slices(),
            |_, _, _| {},
        );
        records.value_mut(id).copy_from_slice(b"new");
        assert_eq!(
            (records.key(id), records.value(id), records.expire_at(id)),
            (&b"key"[..], &b"new"[..], Some(5))
        );
    }

    #[test]
    fn incremental_drop_frees_everything() {
        let hasher = hasher();
        let mut records: Records<Member> = Records::default();
        for number in 0..100_000u32 {
            let key = number.to_le_bytes();
            records.insert(&hasher, hasher.hash(&key), &[&key], |_, _, _| {});
        }
        let mut steps = 1;
        while records.drop_some(4) {
            steps += 1;
        }
        assert!((4..40).contains(&steps), "{steps}");
        assert_eq!(records.memory_bytes(), 0);
    }
}

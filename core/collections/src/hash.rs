//! The encoding for large hashes, with optional per-field expiry.
//!
//! Each field is one record in [`Records`]: name, value, and eight more bytes if it has an expiry
//! time. Such fields are also in an expiry index, so expired fields are found without a scan.
//! Setting or clearing an expiry time costs O(log n) in the number of expiring fields. A hash
//! without them has no overhead.
//!
//! The caller supplies the current time. An expired field stays until the caller removes it.
//!
//! Deliberately absent: small hashes, which are listpacks, and the conversion to this encoding
//! (`ringfort_store::values::hash`).

use super::records::{Field, RecordId, Records, RecordsSnapshot};
use crate::defrag::{Defragment, Mover};
use crate::key::Hasher;
use crate::sorted_chunks::SortedChunks;

/// The fields that have an expiry time, ordered by it.
type Expiries = SortedChunks<(i64, RecordId), (), 64>;

#[derive(Clone, Default)]
pub struct Hash {
    fields: Records<Field>,
    /// The expiry index: the expiry time and record ID of each expiring field.
    expiries: Expiries,
}

/// A borrowed view of one field of a [`struct@Hash`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FieldRef<'a> {
    pub name: &'a [u8],
    pub value: &'a [u8],
    pub expire_at: Option<i64>,
}

impl<'a> FieldRef<'a> {
    /// Decodes a field from its record.
    #[inline]
    pub fn of(record: &'a [u8]) -> FieldRef<'a> {
        let (name, value) = Field::key_and_value(record);
        FieldRef { name, value, expire_at: Field::expire_at(record) }
    }
}

/// How setting a hash field's value affects its expiry time: keep it, clear it, or set a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldExpiry {
    Keep,
    Clear,
    At(i64),
}

impl Hash {
    pub fn new() -> Hash {
        Hash::default()
    }

    /// Creates an empty hash that expects `len` fields.
    pub fn with_capacity(len: usize) -> Hash {
        Hash { fields: Records::with_capacity(len), expiries: Expiries::default() }
    }

    /// The number of fields, including expired ones that have not been removed yet.
    #[inline]
    pub fn len(&self) -> usize {
        self.fields.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// Allocated memory in bytes.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.fields.memory_bytes() + self.expiries.memory_bytes()
    }

    /// Bytes that the hash uses of the 16 GiB address space for its fields, which limits its size.
    /// See [`Records::arena_bytes`].
    #[inline]
    pub fn arena_bytes(&self) -> usize {
        self.fields.arena_bytes()
    }

    /// Whether the hash has room for another field within its size limit. See
    /// [`Records::has_room`].
    pub fn has_room(&self) -> bool {
        self.fields.has_room()
    }

    /// Looks up a field. In all methods, `hash` is [`Hasher::hash`] of the field name.
    #[inline]
    pub fn get(&self, hash: u64, name: &[u8]) -> Option<FieldRef<'_>> {
        let id = self.fields.find(hash, name)?;
        Some(FieldRef::of(self.fields.record(id)))
    }

    /// Sets a hash field's value, and keeps, clears or sets its expiry time according to `expiry`.
    /// `hash` is the hash of `name`. Returns `true` if the field is new.
    ///
    /// # Panics
    ///
    /// If the hash is full. See [`Self::has_room`].
    #[inline]
    pub fn set(
        &mut self,
        hasher: &Hasher,
        hash: u64,
        name: &[u8],
        value: &[u8],
        expiry: FieldExpiry,
    ) -> bool {
        let Some(id) = self.fields.find(hash, name) else {
            let expire_at = match expiry {
                FieldExpiry::At(at) => Some(at),
                FieldExpiry::Keep | FieldExpiry::Clear => None,
            };
            self.insert(hasher, hash, name, value, expire_at);
            return true;
        };
        let before = self.fields.expire_at(id);
        let after = match expiry {
            FieldExpiry::Keep => before,
            FieldExpiry::Clear => None,
            FieldExpiry::At(at) => Some(at),
        };
        if before == after
            && self.fields.value(id).len() == value.len()
            && !self.fields.is_frozen(id)
        {
            self.fields.value_mut(id).copy_from_slice(value);
        } else {
            self.replace(hasher, hash, id, (name, value), before, after);
        }
        false
    }

    /// Sets or clears a field's expiry time. Returns `false` if the field does not exist.
    pub fn set_expiry(
        &mut self,
        hasher: &Hasher,
        hash: u64,
        name: &[u8],
        expire_at: Option<i64>,
    ) -> bool {
        let Some(id) = self.fields.find(hash, name) else { return false };
        let before = self.fields.expire_at(id);
        if let (Some(old), Some(new)) = (before, expire_at)
            && !self.fields.is_frozen(id)
        {
            self.fields.set_expire_at(id, new);
            self.expiries.remove((old, id));
            self.expiries.insert((new, id), ());
        } else if before != expire_at {
            let value = self.fields.value(id).to_vec();
            self.replace(hasher, hash, id, (name, &value), before, expire_at);
        }
        true
    }

    /// Removes a field. Returns `false` if it does not exist.
    #[inline]
    pub fn remove(&mut self, hasher: &Hasher, hash: u64, name: &[u8]) -> bool {
        let Some(id) = self.fields.find(hash, name) else { return false };
        self.take_out(hasher, hash, id);
        true
    }

    /// The earliest expiry time of any field.
    #[inline]
    pub fn next_expiry(&self) -> Option<i64> {
        self.expiries.first_key().map(|(at, _)| at)
    }

    /// The number of fields that have an expiry time.
    pub fn expiring_len(&self) -> usize {
        self.expiries.len()
    }

    /// The number of fields that expire before `time`. The cost is linear in that number.
    #[inline]
    pub fn due_len(&self, time: i64) -> usize {
        match self.next_expiry() {
            Some(first) if first < time => {
                self.expiries.range(..(time, RecordId::from_bits(0))).count()
            }
            _ => 0,
        }
    }

    /// Removes the field with the earliest expiry time, if that is before `time`, and returns its
    /// name.
    pub fn take_due(&mut self, hasher: &Hasher, time: i64) -> Option<Vec<u8>> {
        let (at, id) = self.expiries.first_key()?;
        if at >= time {
            return None;
        }
        let name = self.fields.key(id).to_vec();
        self.take_out(hasher, hasher.hash(&name), id);
        Some(name)
    }

    /// Picks a field approximately uniformly, using the bits of `random`.
    #[inline]
    pub fn random(&self, random: u64) -> Option<FieldRef<'_>> {
        self.fields.random(random).map(|id| FieldRef::of(self.fields.record(id)))
    }

    /// Iterates over all fields. The order is stable until the hash is modified.
    pub fn iter(&self) -> impl Iterator<Item = FieldRef<'_>> {
        self.fields.iter().map(|(_, record)| FieldRef::of(record))
    }

    /// Runs one HSCAN step: calls `f` with about `limit` fields from `cursor`, including expired
    /// ones. Returns the next cursor, or 0 at the end. See [`Records::scan`].
    pub fn scan(&self, cursor: u64, limit: usize, mut f: impl FnMut(FieldRef<'_>)) -> u64 {
        self.fields.scan(cursor, limit, |_, record| f(FieldRef::of(record)))
    }

    /// Returns a copy-on-write snapshot of the hash's encoded fields, as [`Records::hold`] does.
    /// [`FieldRef::of`] decodes them.
    pub fn hold(&self) -> RecordsSnapshot<Field> {
        self.fields.hold()
    }

    /// Frees about `budget` of the hash's allocations, to drop it incrementally. Returns whether
    /// more remain. See [`Records::drop_some`].
    pub fn drop_some(&mut self, budget: usize) -> bool {
        self.fields.drop_some(budget) | self.expiries.drop_some(&mut { budget })
    }

    fn insert(
        &mut self,
        hasher: &Hasher,
        hash: u64,
        name: &[u8],
        value: &[u8],
        expire_at: Option<i64>,
    ) {
        let Hash { fields, expiries } = self;
        let parts = Field::parts(name, value, expire_at);
        let id = fields.insert(hasher, hash, &parts.slices(), |record, old, new| {
            follow(expiries, record, old, new);
        });
        if let Some(at) = expire_at {
            expiries.insert((at, id), ());
        }
    }

    /// Rewrites the hash field in record `id` with `name`, `value` and the expiry time `after`, and
    /// updates the expiry index. `before` is its previous expiry time.
    fn replace(
        &mut self,
        hasher: &Hasher,
        hash: u64,
        id: RecordId,
        (name, value): (&[u8], &[u8]),
        before: Option<i64>,
        after: Option<i64>,
    ) {
        let Hash { fields, expiries } = self;
        // Remove the index entry first, because another record may take over this ID.
        if let Some(at) = before {
            expiries.remove((at, id));
        }
        let parts = Field::parts(name, value, after);
        let id = fields.replace(hasher, hash, id, &parts.slices(), |record, old, new| {
            follow(expiries, record, old, new);
        });
        if let Some(at) = after {
            expiries.insert((at, id), ());
        }
    }

    fn take_out(&mut self, hasher: &Hasher, hash: u64, id: RecordId) {
        let Hash { fields, expiries } = self;
        if let Some(at) = fields.expire_at(id) {
            expiries.remove((at, id));
        }
        fields.remove(hasher, hash, id, |record, old, new| follow(expiries, record, old, new));
    }

    #[cfg(test)]
    fn check_invariants(&self, hasher: &Hasher) {
        self.fields.check_invariants(hasher);
        let expiring = |(id, record)| Some((Field::expire_at(record)?, id));
        let mut wanted: Vec<_> = self.fields.iter().filter_map(expiring).collect();
        wanted.sort();
        assert_eq!(self.expiries.range(..).map(|(key, ())| key).collect::<Vec<_>>(), wanted);
    }
}

/// Updates a hash's index of field expiry times after garbage collection moved the field `record`
/// from ID `old` to `new`. Does nothing if the field has no expiry time.
#[inline]
fn follow(expiries: &mut Expiries, record: &[u8], old: RecordId, new: RecordId) {
    if let Some(at) = Field::expire_at(record) {
        expiries.remove((at, old));
        expiries.insert((at, new), ());
    }
}

impl std::fmt::Debug for Hash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut fields: Vec<FieldRef> = self.iter().collect();
        fields.sort_by_key(|field| field.name);
        let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
        let shown = |field: FieldRef| (text(field.name), (text(field.value), field.expire_at));
        f.debug_map().entries(fields.into_iter().map(shown)).finish()
    }
}

impl Defragment for Hash {
    fn defragment(&mut self, mover: &mut Mover) {
        self.fields.defragment(mover);
        self.expiries.defragment(mover, &mut |_, ()| {});
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashSet};

    use proptest::prelude::*;

    use super::*;

    fn hasher() -> Hasher {
        Hasher::new([1, 2, 3, 4])
    }

    /// A test's reference model of a hash: maps each field name to its value and expiry time.
    type Model = BTreeMap<Vec<u8>, (Vec<u8>, Option<i64>)>;

    #[derive(Clone, Debug)]
    enum Step {
        /// A test step that sets a range of hash fields: first field, count, value length, expiry.
        Set(u32, u32, usize, FieldExpiry),
        SetExpiry(u32, u32, Option<i64>),
        Remove(u32, u32),
        /// A test step that removes the hash fields that expire before a time, up to a maximum
        /// count.
        TakeDue(i64, usize),
        Clone,
    }

    fn step() -> impl Strategy<Value = Step> {
        let length = prop_oneof![8 => 0..60usize, 1 => 3_000..6_000usize];
        let expiry = prop_oneof![
            Just(FieldExpiry::Keep),
            Just(FieldExpiry::Clear),
            (0..1000i64).prop_map(FieldExpiry::At),
        ];
        let (from, count) = (0..2_000u32, 0..500u32);
        prop_oneof![
            4 => (from.clone(), count.clone(), length, expiry)
                .prop_map(|(from, count, length, expiry)| Step::Set(from, count, length, expiry)),
            1 => (from.clone(), count.clone(), prop::option::of(0..1000i64))
                .prop_map(|(from, count, at)| Step::SetExpiry(from, count, at)),
            2 => (from, count).prop_map(|(from, count)| Step::Remove(from, count)),
            1 => (0..1000i64, 0..300usize).prop_map(|(time, max)| Step::TakeDue(time, max)),
            1 => Just(Step::Clone),
        ]
    }

    fn name(number: u32) -> Vec<u8> {
        format!("field:{number}").into_bytes()
    }

    fn apply(step: &Step, hash: &mut Hash, model: &mut Model) {
        let hasher = hasher();
        match *step {
            Step::Set(from, count, length, expiry) => {
                for number in from..from + count {
                    let (name, value) = (name(number), vec![b'a' + (number % 26) as u8; length]);
                    let is_new = hash.set(&hasher, hasher.hash(&name), &name, &value, expiry);
                    let before = model.get(&name);
                    assert_eq!(is_new, before.is_none());
                    let expire_at = match expiry {
                        FieldExpiry::Keep => before.and_then(|(_, at)| *at),
                        FieldExpiry::Clear => None,
                        FieldExpiry::At(at) => Some(at),
                    };
                    model.insert(name, (value, expire_at));
                }
            }
            Step::SetExpiry(from, count, at) => {
                for name in (from..from + count).map(name) {
                    let found = hash.set_expiry(&hasher, hasher.hash(&name), &name, at);
                    let field = model.get_mut(&name);
                    assert_eq!(found, field.is_some());
                    if let Some((_, expire_at)) = field {
                        *expire_at = at;
                    }
                }
            }
            Step::Remove(from, count) => {
                for name in (from..from + count).map(name) {
                    let removed = hash.remove(&hasher, hasher.hash(&name), &name);
                    assert_eq!(removed, model.remove(&name).is_some());
                }
            }
            Step::TakeDue(time, max) => {
                let due = model.values().filter(|(_, at)| at.is_some_and(|at| at < time)).count();
                assert_eq!(hash.due_len(time), due);
                let mut last = i64::MIN;
                for left in (0..due).rev().take(max) {
                    let name = hash.take_due(&hasher, time).expect("an expired field");
                    let at = model.remove(&name).and_then(|(_, at)| at).expect("it expires");
                    assert!(at >= last && at < time);
                    last = at;
                    assert_eq!(hash.due_len(time), left);
                }
                if due <= max {
                    assert_eq!(hash.take_due(&hasher, time), None);
                }
            }
            Step::Clone => *hash = hash.clone(),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

        #[test]
        fn hash_behaves_like_a_map_with_field_expiry(steps in prop::collection::vec(step(), 1..30)) {
            let (mut hash, mut model) = (Hash::new(), Model::new());
            for step in steps {
                apply(&step, &mut hash, &mut model);
                hash.check_invariants(&hasher());
                prop_assert_eq!(hash.len(), model.len());
                prop_assert_eq!(hash.next_expiry(), model.values().filter_map(|(_, at)| *at).min());
                prop_assert_eq!(
                    hash.expiring_len(),
                    model.values().filter(|(_, at)| at.is_some()).count()
                );
                let found: Model = hash
                    .iter()
                    .map(|field| (field.name.to_vec(), (field.value.to_vec(), field.expire_at)))
                    .collect();
                prop_assert_eq!(&found, &model);
            }
            for (name, (value, expire_at)) in &model {
                let wanted = FieldRef { name, value, expire_at: *expire_at };
                prop_assert_eq!(hash.get(hasher().hash(name), name), Some(wanted));
            }
        }
    }

    #[test]
    fn hash_is_send_and_drops_incrementally() {
        fn is_send<T: Send>(_: &T) {}
        let (hasher, mut hash) = (hasher(), Hash::new());
        is_send(&hash);
        assert_eq!(hash.memory_bytes(), 0);
        for number in 0..20_000 {
            let name = name(number);
            let expiry = FieldExpiry::At(number.into());
            hash.set(&hasher, hasher.hash(&name), &name, b"value", expiry);
        }
        assert!(hash.memory_bytes() > 20_000 * (11 + 5 + 8 + size_of::<(i64, RecordId)>()));
        let mut seen = HashSet::new();
        for random in 0..500 {
            seen.insert(hash.random(random).expect("the hash is not empty").name);
        }
        assert!(seen.len() > 400);
        let mut rounds = 0;
        while hash.drop_some(100) {
            rounds += 1;
        }
        assert!(rounds > 10 && rounds <= 200, "{rounds} rounds");
        assert_eq!(hash.memory_bytes(), 0);
    }

    /// Regression: a few random writes do not copy the pages that a snapshot shares.
    #[test]
    fn writes_during_a_snapshot_take_memory_in_proportion_to_their_size() {
        const FIELDS: usize = 100_000;
        ringfort_heap::register_worker();
        let (hasher, mut hash) = (hasher(), Hash::new());
        let set = |hash: &mut Hash, number: usize, value: u8| {
            let name = number.to_string().into_bytes();
            hash.set(&hasher, hasher.hash(&name), &name, &[value; 100], FieldExpiry::Clear);
        };
        (0..FIELDS).for_each(|number| set(&mut hash, number, 0));
        let before = ringfort_heap::thread_bytes();
        let snapshot = hash.hold();
        (0..FIELDS).step_by(50).for_each(|number| set(&mut hash, number, 1));
        let grown = (ringfort_heap::thread_bytes() - before) as usize;
        assert!(grown < hash.memory_bytes() / 10, "{grown} of {} bytes", hash.memory_bytes());
        let held = snapshot.iter_from(None).map(|(_, record)| FieldRef::of(record).value[0]);
        assert_eq!(held.collect::<Vec<_>>(), [0; FIELDS]);
        let changed = |hash: &Hash| hash.iter().filter(|field| field.value[0] == 1).count();
        assert_eq!((hash.iter().count(), changed(&hash)), (FIELDS, FIELDS / 50));
        drop(snapshot);
        for name in (1..FIELDS).step_by(2).map(|number| number.to_string().into_bytes()) {
            assert!(hash.remove(&hasher, hasher.hash(&name), &name));
        }
        hash.check_invariants(&hasher);
        assert_eq!((hash.iter().count(), changed(&hash)), (FIELDS / 2, FIELDS / 50));
    }
}

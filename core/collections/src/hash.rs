//! The encoding for hashes that are not listpacks, with optional per-field expiry.
//!
//! A hash of a few fields with long values or expiry times is one allocation. A table would add 500
//! to 900 bytes to it. It becomes a table when it outgrows that form.
//!
//! Deliberately absent: small hashes, which are listpacks, and the conversion to this encoding
//! (`ringfort_store::values::hash`).

mod flat;
mod table;

use flat::FlatFields;
use table::FieldTable;

use crate::cow::SharedSlice;
use crate::defrag::{Defragment, Mover};
use crate::key::Hasher;
use crate::records::{Field, RecordsSnapshot};

#[derive(Clone)]
pub struct Hash(Form);

#[derive(Clone)]
enum Form {
    Flat(FlatFields),
    Table(Box<FieldTable>),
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

impl FieldExpiry {
    #[inline]
    fn applied_to(self, before: Option<i64>) -> Option<i64> {
        match self {
            FieldExpiry::Keep => before,
            FieldExpiry::Clear => None,
            FieldExpiry::At(at) => Some(at),
        }
    }
}

impl Default for Hash {
    fn default() -> Hash {
        Hash(Form::Flat(FlatFields::default()))
    }
}

impl Hash {
    pub fn new() -> Hash {
        Hash::default()
    }

    /// Creates an empty hash that expects `len` fields.
    pub fn with_capacity(len: usize) -> Hash {
        match len <= crate::flat::RECORDS_MAX {
            true => Hash::new(),
            false => Hash(Form::Table(Box::new(FieldTable::with_capacity(len)))),
        }
    }

    #[inline]
    fn table(&self) -> Option<&FieldTable> {
        match &self.0 {
            Form::Flat(_) => None,
            Form::Table(table) => Some(table),
        }
    }

    #[inline]
    fn make_table(&mut self, hasher: &Hasher) -> &mut FieldTable {
        if let Form::Flat(flat) = &self.0 {
            self.0 = Form::Table(table_of(flat, hasher));
        }
        let Form::Table(table) = &mut self.0 else { unreachable!("it has been converted") };
        table
    }

    /// The number of fields, including expired ones that have not been removed yet.
    #[inline]
    pub fn len(&self) -> usize {
        match &self.0 {
            Form::Flat(flat) => flat.len(),
            Form::Table(table) => table.len(),
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Allocated memory in bytes.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        match &self.0 {
            Form::Flat(flat) => flat.memory_bytes(),
            Form::Table(table) => size_of::<FieldTable>() + table.memory_bytes(),
        }
    }

    /// Bytes that the hash uses of the 16 GiB address space for its fields, which limits its size.
    /// See [`Records::arena_bytes`](crate::records::Records::arena_bytes).
    #[inline]
    pub fn arena_bytes(&self) -> usize {
        match &self.0 {
            Form::Flat(flat) => flat.memory_bytes(),
            Form::Table(table) => table.arena_bytes(),
        }
    }

    /// Whether the hash has room for another field within its size limit.
    pub fn has_room(&self) -> bool {
        self.table().is_none_or(FieldTable::has_room)
    }

    /// Looks up a field. In all methods, `hash` is [`Hasher::hash`] of the field name.
    #[inline]
    pub fn get(&self, hash: u64, name: &[u8]) -> Option<FieldRef<'_>> {
        match &self.0 {
            Form::Flat(flat) => flat.get(name),
            Form::Table(table) => table.get(hash, name),
        }
    }

    /// Returns a field's value without copying it. The next write to its allocation copies that.
    pub fn share(&self, hash: u64, name: &[u8]) -> Option<SharedSlice> {
        match &self.0 {
            Form::Flat(flat) => flat.share(name),
            Form::Table(table) => table.share(hash, name),
        }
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
        if let Form::Flat(flat) = &mut self.0
            && let Some(is_new) = flat.set(name, value, expiry)
        {
            return is_new;
        }
        self.make_table(hasher).set(hasher, hash, name, value, expiry)
    }

    /// Makes a hash flat that has expiry times, or is about to get one, if it is small enough.
    /// Building it flat would take quadratic time.
    pub fn flatten(&mut self) {
        if let Some(flat) = self.table().and_then(FlatFields::of_table) {
            self.0 = Form::Flat(flat);
        }
    }

    /// Sets or clears a field's expiry time. Returns `false` if the field does not exist.
    pub fn set_expiry(
        &mut self,
        hasher: &Hasher,
        hash: u64,
        name: &[u8],
        expire_at: Option<i64>,
    ) -> bool {
        if let Form::Flat(flat) = &mut self.0
            && let Some(exists) = flat.set_expiry(name, expire_at)
        {
            return exists;
        }
        self.make_table(hasher).set_expiry(hasher, hash, name, expire_at)
    }

    /// Removes a field. Returns `false` if it does not exist.
    #[inline]
    pub fn remove(&mut self, hasher: &Hasher, hash: u64, name: &[u8]) -> bool {
        match &mut self.0 {
            Form::Flat(flat) => flat.remove(name),
            Form::Table(table) => table.remove(hasher, hash, name),
        }
    }

    /// The earliest expiry time of any field.
    #[inline]
    pub fn next_expiry(&self) -> Option<i64> {
        match &self.0 {
            Form::Flat(flat) => flat.next_expiry(),
            Form::Table(table) => table.next_expiry(),
        }
    }

    /// The number of fields that have an expiry time.
    pub fn expiring_len(&self) -> usize {
        match &self.0 {
            Form::Flat(flat) => flat.expiring_len(),
            Form::Table(table) => table.expiring_len(),
        }
    }

    /// The number of fields that expire before `time`. The cost is linear in that number.
    #[inline]
    pub fn due_len(&self, time: i64) -> usize {
        match &self.0 {
            Form::Flat(flat) => flat.due_len(time),
            Form::Table(table) => table.due_len(time),
        }
    }

    /// Removes the field with the earliest expiry time, if that is before `time`, and returns its
    /// name.
    pub fn take_due(&mut self, hasher: &Hasher, time: i64) -> Option<Vec<u8>> {
        match &mut self.0 {
            Form::Flat(flat) => flat.take_due(time),
            Form::Table(table) => table.take_due(hasher, time),
        }
    }

    /// Picks a field approximately uniformly, using the bits of `random`.
    #[inline]
    pub fn random(&self, random: u64) -> Option<FieldRef<'_>> {
        match &self.0 {
            Form::Flat(flat) => flat.random(random),
            Form::Table(table) => table.random(random),
        }
    }

    /// Iterates over all fields. The order is stable until the hash is modified.
    pub fn iter(&self) -> impl Iterator<Item = FieldRef<'_>> {
        let flat = match &self.0 {
            Form::Flat(flat) => Some(flat),
            Form::Table(_) => None,
        };
        let of_table = self.table().into_iter().flat_map(FieldTable::iter);
        flat.into_iter().flat_map(FlatFields::iter).chain(of_table)
    }

    /// Runs one HSCAN step: calls `f` with about `limit` fields from `cursor`, including expired
    /// ones. Returns the next cursor, or 0 at the end.
    pub fn scan(&self, cursor: u64, limit: usize, f: impl FnMut(FieldRef<'_>)) -> u64 {
        match &self.0 {
            Form::Flat(flat) => {
                flat.iter().for_each(f);
                0
            }
            Form::Table(table) => table.scan(cursor, limit, f),
        }
    }

    /// Returns a copy-on-write snapshot of the hash's encoded fields. [`FieldRef::of`] decodes them.
    pub fn hold(&self) -> RecordsSnapshot<Field> {
        match &self.0 {
            Form::Flat(flat) => RecordsSnapshot::copy_of(flat.records()),
            Form::Table(table) => table.hold(),
        }
    }

    /// Frees about `budget` of the hash's allocations, to drop it incrementally. Returns whether
    /// more remain.
    pub fn drop_some(&mut self, budget: usize) -> bool {
        match &mut self.0 {
            Form::Flat(_) => false,
            Form::Table(table) => table.drop_some(budget),
        }
    }

    #[cfg(test)]
    fn check_invariants(&self, hasher: &Hasher) {
        assert_eq!(self.iter().count(), self.len());
        self.table().inspect(|table| table.check_invariants(hasher));
    }
}

#[cold]
fn table_of(flat: &FlatFields, hasher: &Hasher) -> Box<FieldTable> {
    let mut table = Box::<FieldTable>::default();
    for FieldRef { name, value, expire_at } in flat.iter() {
        let expiry = expire_at.map_or(FieldExpiry::Clear, FieldExpiry::At);
        table.set(hasher, hasher.hash(name), name, value, expiry);
    }
    table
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
        match &mut self.0 {
            Form::Flat(flat) => flat.defragment(mover),
            Form::Table(table) => mover.in_box(table),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashSet};

    use proptest::prelude::*;

    use super::*;
    use crate::cow::COUNTS_BYTES;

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
        Flatten,
    }

    /// Returns steps on up to `count` of `names` fields.
    fn step(names: u32, count: u32) -> impl Strategy<Value = Step> {
        let length = prop_oneof![4 => 0..20usize, 4 => 0..60usize, 1 => 3_000..6_000usize];
        let expiry = prop_oneof![
            1 => Just(FieldExpiry::Keep),
            1 => Just(FieldExpiry::Clear),
            1 => (0..1000i64).prop_map(FieldExpiry::At),
        ];
        let (from, count) = (0..names, 0..count);
        prop_oneof![
            4 => (from.clone(), count.clone(), length, expiry)
                .prop_map(|(from, count, length, expiry)| Step::Set(from, count, length, expiry)),
            1 => (from.clone(), count.clone(), prop::option::of(0..1000i64))
                .prop_map(|(from, count, at)| Step::SetExpiry(from, count, at)),
            2 => (from, count).prop_map(|(from, count)| Step::Remove(from, count)),
            1 => (0..1000i64, 0..300usize).prop_map(|(time, max)| Step::TakeDue(time, max)),
            1 => Just(Step::Clone),
            1 => Just(Step::Flatten),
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
            Step::Flatten => hash.flatten(),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

        #[test]
        fn hash_behaves_like_a_map_with_field_expiry(
            steps in prop_oneof![Just((2_000, 500)), Just((18, 4)), Just((120, 30))]
                .prop_flat_map(|(names, count)| prop::collection::vec(step(names, count), 1..30)),
        ) {
            let (mut hash, mut model) = (Hash::new(), Model::new());
            for step in steps {
                let share = |name: &Vec<u8>| hash.share(hasher().hash(name), name).unwrap();
                let shared: Vec<_> =
                    model.iter().take(3).map(|(name, it)| (share(name), it.0.clone())).collect();
                apply(&step, &mut hash, &mut model);
                prop_assert!(shared.iter().all(|(slice, value)| **slice == **value));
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
        assert_eq!(hash.memory_bytes(), COUNTS_BYTES + 2);
        for number in 0..20_000 {
            let name = name(number);
            let expiry = FieldExpiry::At(number.into());
            hash.set(&hasher, hasher.hash(&name), &name, b"value", expiry);
        }
        assert!(
            hash.memory_bytes()
                > 20_000 * (11 + 5 + 8 + size_of::<(i64, crate::records::RecordId)>())
        );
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
        assert_eq!(hash.memory_bytes(), size_of::<FieldTable>());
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

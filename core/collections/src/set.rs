//! The encoding for sets that are not intsets or listpacks.
//!
//! Members are unordered byte strings. A set of a few long ones is one allocation. It becomes a
//! table of [`Records`], for good, when it outgrows that form.
//!
//! Deliberately absent: the packed encodings for small sets, and the conversion from them.

use std::fmt;

use super::records::{Member, Records, RecordsSnapshot};
use crate::defrag::{Defragment, Mover};
use crate::flat::{BYTES_MAX, FlatRecords, RECORDS_MAX};
use crate::key::{Hasher, same_bytes};

#[derive(Clone)]
pub struct Set(Form);

#[derive(Clone)]
enum Form {
    Flat(FlatRecords),
    Table(Box<Records<Member>>),
}

impl Default for Set {
    fn default() -> Set {
        Set(Form::Flat(FlatRecords::default()))
    }
}

impl Set {
    pub fn new() -> Set {
        Set::default()
    }

    /// Creates an empty set that expects `len` members.
    pub fn with_capacity(len: usize) -> Set {
        match len <= RECORDS_MAX {
            true => Set::new(),
            false => Set(Form::Table(Box::new(Records::with_capacity(len)))),
        }
    }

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

    /// Allocated memory, in bytes.
    pub fn memory_bytes(&self) -> usize {
        match &self.0 {
            Form::Flat(flat) => flat.memory_bytes(),
            Form::Table(table) => size_of_val(&**table) + table.memory_bytes(),
        }
    }

    /// Bytes that the set uses of the 16 GiB address space for its members, which limits its size.
    /// See [`Records::arena_bytes`].
    #[inline]
    pub fn arena_bytes(&self) -> usize {
        match &self.0 {
            Form::Flat(flat) => flat.memory_bytes(),
            Form::Table(table) => table.arena_bytes(),
        }
    }

    /// Whether the set has room for another member within its size limit. See
    /// [`Records::has_room`].
    pub fn has_room(&self) -> bool {
        !matches!(&self.0, Form::Table(table) if !table.has_room())
    }

    /// Whether `member` is in the set. `hash` is [`Hasher::hash`] of the member.
    #[inline]
    pub fn contains(&self, hash: u64, member: &[u8]) -> bool {
        match &self.0 {
            Form::Flat(flat) => flat.iter().any(|each| same_bytes(each, member)),
            Form::Table(table) => table.contains(hash, member),
        }
    }

    /// Adds a member. Returns `false` if it was already present.
    ///
    /// # Panics
    /// If the set is full. See [`Self::has_room`].
    #[inline]
    pub fn insert(&mut self, hasher: &Hasher, hash: u64, member: &[u8]) -> bool {
        if self.contains(hash, member) {
            return false;
        }
        match &mut self.0 {
            Form::Flat(flat) => {
                if flat.len() == RECORDS_MAX || !flat.put(None, [member, &[], &[]], BYTES_MAX) {
                    self.0 = Form::Table(table_of(flat.iter().chain([member]), hasher));
                }
            }
            Form::Table(table) => _ = table.insert(hasher, hash, &[member], |_, _, _| {}),
        }
        true
    }

    /// Removes a member. Returns `false` if it was not present.
    #[inline]
    pub fn remove(&mut self, hasher: &Hasher, hash: u64, member: &[u8]) -> bool {
        let removed = match &mut self.0 {
            Form::Flat(flat) => {
                flat.find(|each| same_bytes(each, member)).map(|place| flat.remove(place))
            }
            Form::Table(table) => {
                table.find(hash, member).map(|id| table.remove(hasher, hash, id, |_, _, _| {}))
            }
        };
        removed.is_some()
    }

    /// Picks a member approximately uniformly, using the bits of `random`.
    pub fn random(&self, random: u64) -> Option<&[u8]> {
        match &self.0 {
            Form::Flat(flat) => flat.random(random),
            Form::Table(table) => table.random(random).map(|id| table.key(id)),
        }
    }

    /// Iterates over all members. The order is stable until the set is modified.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let (flat, table) = match &self.0 {
            Form::Flat(flat) => (Some(flat), None),
            Form::Table(table) => (None, Some(table)),
        };
        let of_table = table.into_iter().flat_map(|table| table.iter().map(|(_, member)| member));
        flat.into_iter().flat_map(FlatRecords::iter).chain(of_table)
    }

    /// Calls `f` with each member until it returns `false`. This is faster than [`Self::iter`].
    #[inline]
    pub fn each_while<'a>(&'a self, mut f: impl FnMut(&'a [u8]) -> bool) {
        match &self.0 {
            Form::Flat(flat) => flat.iter().all(f),
            Form::Table(table) => table.iter().all(|(_, member)| f(member)),
        };
    }

    /// Runs one SSCAN step: calls `f` with about `limit` members from `cursor`. Returns the next
    /// cursor, or 0 at the end. See [`Records::scan`].
    pub fn scan(&self, cursor: u64, limit: usize, mut f: impl FnMut(&[u8])) -> u64 {
        match &self.0 {
            Form::Flat(flat) => {
                flat.iter().for_each(f);
                0
            }
            Form::Table(table) => table.scan(cursor, limit, |_, member| f(member)),
        }
    }

    /// Returns a copy-on-write snapshot of the members. See [`Records::hold`].
    pub fn hold(&self) -> RecordsSnapshot<Member> {
        match &self.0 {
            Form::Flat(flat) => RecordsSnapshot::copy_of(flat.iter()),
            Form::Table(table) => table.hold(),
        }
    }

    /// Frees about `budget` of the set's allocations, to drop it incrementally. Returns whether
    /// more remain. See [`Records::drop_some`].
    pub fn drop_some(&mut self, budget: usize) -> bool {
        match &mut self.0 {
            Form::Flat(_) => false,
            Form::Table(table) => table.drop_some(budget),
        }
    }
}

#[cold]
fn table_of<'a>(members: impl Iterator<Item = &'a [u8]>, hasher: &Hasher) -> Box<Records<Member>> {
    let mut table = Box::<Records<Member>>::default();
    for member in members {
        table.insert(hasher, hasher.hash(member), &[member], |_, _, _| {});
    }
    table
}

impl fmt::Debug for Set {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Set").field("len", &self.len()).finish_non_exhaustive()
    }
}

impl Defragment for Set {
    fn defragment(&mut self, mover: &mut Mover) {
        match &mut self.0 {
            Form::Flat(flat) => flat.defragment(mover),
            Form::Table(table) => mover.in_box(table),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn is_send<T: Send>(_: &T) {}

    proptest! {
        /// The members cross both limits of the flat form.
        #[test]
        fn a_small_set_behaves_like_a_model(
            bytes in prop_oneof![0..100_usize, 400..3000_usize],
            steps in prop::collection::vec((0..24_u8, prop::bool::weighted(0.7)), 0..80),
        ) {
            let hasher = Hasher::new([1, 2, 3, 4]);
            let mut set = Set::new();
            let mut model = BTreeSet::new();
            for (number, adds) in steps {
                let member = vec![number; bytes + usize::from(number % 3)];
                let hash = hasher.hash(&member);
                prop_assert_eq!(set.contains(hash, &member), model.contains(&member));
                if adds {
                    prop_assert_eq!(set.insert(&hasher, hash, &member), model.insert(member));
                } else {
                    prop_assert_eq!(set.remove(&hasher, hash, &member), model.remove(&member));
                }
                prop_assert_eq!((set.len(), set.hold().count()), (model.len(), model.len()));
                prop_assert!(set.iter().all(|member| model.contains(member)));
                prop_assert_eq!(set.iter().count(), model.len());
            }
        }
    }

    #[test]
    fn a_set_holds_each_member_once() {
        let hasher = Hasher::new([1, 2, 3, 4]);
        let mut set = Set::new();
        is_send(&set);
        let member = |number: u32| format!("{number}").into_bytes();
        let hash = |number| hasher.hash(&member(number));
        for number in 0..5_000 {
            assert!(set.insert(&hasher, hash(number), &member(number)));
            assert!(!set.insert(&hasher, hash(number), &member(number)));
        }
        for number in (0..5_000).filter(|number| number % 3 != 0) {
            assert!(set.remove(&hasher, hash(number), &member(number)));
            assert!(!set.remove(&hasher, hash(number), &member(number)));
        }
        let wanted: BTreeSet<Vec<u8>> = (0..5_000).step_by(3).map(member).collect();
        assert_eq!(set.len(), wanted.len());
        assert!(
            (0..5_000)
                .all(|number| set.contains(hash(number), &member(number)) == (number % 3 == 0))
        );
        assert_eq!(set.iter().map(<[u8]>::to_vec).collect::<BTreeSet<_>>(), wanted);
        assert!((0..100).all(|random| wanted.contains(set.random(random).unwrap())));
        let mut scanned = BTreeSet::new();
        assert_eq!(
            set.scan(0, 5_000, |member| {
                scanned.insert(member.to_vec());
            }),
            0
        );
        assert_eq!(scanned, wanted);
    }
}

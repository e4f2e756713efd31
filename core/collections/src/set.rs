//! The encoding for large sets: a thin wrapper around [`Records`].
//!
//! Members are unordered byte strings. Deliberately absent: the packed encodings for small sets,
//! and the conversion from them.

use std::fmt;

use super::records::{Member, Records, RecordsSnapshot};
use crate::defrag::{Defragment, Mover};
use crate::key::Hasher;

#[derive(Clone, Default)]
pub struct Set {
    members: Records<Member>,
}

impl Set {
    pub fn new() -> Set {
        Set::default()
    }

    /// Creates an empty set that expects `len` members.
    pub fn with_capacity(len: usize) -> Set {
        Set { members: Records::with_capacity(len) }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.members.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Allocated memory, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.members.memory_bytes()
    }

    /// Bytes that the set uses of the 16 GiB address space for its members, which limits its size.
    /// See [`Records::arena_bytes`].
    #[inline]
    pub fn arena_bytes(&self) -> usize {
        self.members.arena_bytes()
    }

    /// Whether the set has room for another member within its size limit. See
    /// [`Records::has_room`].
    pub fn has_room(&self) -> bool {
        self.members.has_room()
    }

    /// Whether `member` is in the set. `hash` is [`Hasher::hash`] of the member.
    #[inline]
    pub fn contains(&self, hash: u64, member: &[u8]) -> bool {
        self.members.contains(hash, member)
    }

    /// Adds a member. Returns `false` if it was already present.
    ///
    /// # Panics
    /// If the set is full. See [`Self::has_room`].
    #[inline]
    pub fn insert(&mut self, hasher: &Hasher, hash: u64, member: &[u8]) -> bool {
        let is_new = !self.members.contains(hash, member);
        if is_new {
            self.members.insert(hasher, hash, &[member], |_, _, _| {});
        }
        is_new
    }

    /// Removes a member. Returns `false` if it was not present.
    #[inline]
    pub fn remove(&mut self, hasher: &Hasher, hash: u64, member: &[u8]) -> bool {
        let found = self.members.find(hash, member);
        if let Some(id) = found {
            self.members.remove(hasher, hash, id, |_, _, _| {});
        }
        found.is_some()
    }

    /// Picks a member approximately uniformly, using the bits of `random`.
    pub fn random(&self, random: u64) -> Option<&[u8]> {
        self.members.random(random).map(|id| self.members.key(id))
    }

    /// Iterates over all members. The order is stable until the set is modified.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.members.iter().map(|(_, member)| member)
    }

    /// Runs one SSCAN step: calls `f` with about `limit` members from `cursor`. Returns the next
    /// cursor, or 0 at the end. See [`Records::scan`].
    pub fn scan(&self, cursor: u64, limit: usize, mut f: impl FnMut(&[u8])) -> u64 {
        self.members.scan(cursor, limit, |_, member| f(member))
    }

    /// Returns a copy-on-write snapshot of the members. See [`Records::hold`].
    pub fn hold(&self) -> RecordsSnapshot<Member> {
        self.members.hold()
    }

    /// Frees about `budget` of the set's allocations, to drop it incrementally. Returns whether
    /// more remain. See [`Records::drop_some`].
    pub fn drop_some(&mut self, budget: usize) -> bool {
        self.members.drop_some(budget)
    }
}

impl fmt::Debug for Set {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Set").field("len", &self.len()).finish_non_exhaustive()
    }
}

impl Defragment for Set {
    fn defragment(&mut self, mover: &mut Mover) {
        self.members.defragment(mover);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn is_send<T: Send>(_: &T) {}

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

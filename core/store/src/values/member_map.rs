//! A temporary hash map whose keys are members borrowed from sets or sorted sets.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::Hash;

use ringfort_collections::key::same_bytes;
use ringfort_collections::listpack::Element;

use crate::Hasher;

/// Maps members to values without copying them. An integer and its decimal text are the same key.
pub struct MemberMap<'a, V>(HashMap<Member<'a>, V, ahash::RandomState>);

/// A member that is an [`Element::Integer`] whenever its text allows.
struct Member<'a>(Element<'a>);

impl<'a, V: Copy> MemberMap<'a, V> {
    pub fn with_capacity(hasher: &Hasher, capacity: usize) -> MemberMap<'a, V> {
        // Clients choose the members, so the seeds derive from the process's secret one.
        let [a, b, c, d] = [0, 1, 2, 3].map(|number| hasher.hash(&[number]));
        let state = ahash::RandomState::with_seeds(a, b, c, d);
        MemberMap(HashMap::with_capacity_and_hasher(capacity, state))
    }

    #[inline]
    pub fn get(&self, member: Element) -> Option<V> {
        self.0.get(&Member::of(member)).copied()
    }

    /// Returns the member's value if it has one, and otherwise gives it `value`.
    #[inline]
    pub fn get_or_insert(&mut self, member: Element<'a>, value: V) -> Option<V> {
        match self.0.entry(Member::of(member)) {
            Entry::Occupied(entry) => Some(*entry.get()),
            Entry::Vacant(entry) => {
                entry.insert(value);
                None
            }
        }
    }
}

impl<'a> Member<'a> {
    #[inline]
    fn of(element: Element<'a>) -> Member<'a> {
        match element {
            Element::Bytes(text) => Member(Element::of(text)),
            Element::Integer(_) => Member(element),
        }
    }
}

impl Hash for Member<'_> {
    #[inline]
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        match self.0 {
            Element::Bytes(text) => state.write(text),
            Element::Integer(integer) => state.write_i64(integer),
        }
    }
}

impl PartialEq for Member<'_> {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        match (self.0, other.0) {
            (Element::Bytes(one), Element::Bytes(other)) => same_bytes(one, other),
            (one, other) => one == other,
        }
    }
}

impl Eq for Member<'_> {}

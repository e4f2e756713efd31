//! Repeated lookups in, and differences of, sets and sorted sets in any encoding.
//!
//! Deliberately absent: weights, and the encoding of results.

use ringfort_collections::listpack::Element;
use ringfort_sort::ColdSort;

use super::member_map::MemberMap;
use super::set::{MemberLookup, SetView};
use super::sorted_set::SortedSetView;
use crate::{Hasher, Type, Value};

/// Building a hash index of a listpack costs about as much as this many searches of it.
const SCANS_PER_INDEX: usize = 8;

/// Searching a listpack of fewer members costs about as much as a hash lookup.
const INDEXED_LEN_MIN: usize = 8;

/// The most operands that get an index, which bounds the temporary memory of a command.
const INDEXES_MAX: usize = 16;

/// A set or sorted set. The members of a set have the score 1.
#[derive(Clone, Copy, Debug)]
pub enum Operand<'a> {
    Set(SetView<'a>),
    Sorted(SortedSetView<'a>),
}

impl<'a> Operand<'a> {
    /// # Panics
    /// If the value is neither a set nor a sorted set.
    pub fn of(value: Value<'a>) -> Operand<'a> {
        match value.value_type() {
            Type::Set => Operand::Set(SetView::of(value)),
            _ => Operand::Sorted(SortedSetView::of(value)),
        }
    }

    pub fn len(self) -> usize {
        match self {
            Operand::Set(set) => set.len(),
            Operand::Sorted(set) => set.len(),
        }
    }

    /// Returns the average memory per element, or 0 for a packed collection.
    pub fn element_bytes(self) -> usize {
        match self {
            Operand::Set(set) => set.element_bytes(),
            Operand::Sorted(set) => set.element_bytes(),
        }
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Calls `f` with each member and its score until it returns `false`.
    #[inline]
    pub fn each_while(self, mut f: impl FnMut(Element<'a>, f64) -> bool) {
        match self {
            Operand::Set(set) => set.each_while(|member| f(member, 1.0)),
            Operand::Sorted(set) => set.each_while(0..set.len(), f),
        }
    }

    /// Calls `f` with each member and its score.
    #[inline]
    pub fn for_each(self, mut f: impl FnMut(Element<'a>, f64)) {
        self.each_while(|member, score| {
            f(member, score);
            true
        });
    }

    fn is_listpack(self) -> bool {
        matches!(
            self,
            Operand::Set(SetView::Listpack(_)) | Operand::Sorted(SortedSetView::Packed(_))
        )
    }
}

/// Looks up many members in one operand. A listpack gets a hash index once its linear searches have
/// cost about as much as building one, so a command that needs few lookups never pays for it.
pub struct Probe<'a> {
    operand: Operand<'a>,
    /// The lookups left until the index is built, or `None` if it never will be.
    scans_left: Option<usize>,
    index: Option<MemberMap<'a, f64>>,
}

impl<'a> Probe<'a> {
    /// Returns a probe for each of `operands`, in the same order.
    pub fn each(operands: impl IntoIterator<Item = Operand<'a>>) -> Vec<Probe<'a>> {
        let mut indexes = 0;
        let probe = |operand: Operand<'a>| {
            let may_index =
                indexes < INDEXES_MAX && operand.is_listpack() && operand.len() >= INDEXED_LEN_MIN;
            indexes += usize::from(may_index);
            Probe { operand, scans_left: may_index.then_some(SCANS_PER_INDEX), index: None }
        };
        operands.into_iter().map(probe).collect()
    }

    /// Returns the member's score, or `None` if the operand does not contain it.
    #[inline]
    pub fn score(&mut self, sought: &mut MemberLookup) -> Option<f64> {
        if self.scans_left == Some(0) {
            let index = self.index.get_or_insert_with(|| index_of(self.operand, sought.hasher()));
            return index.get(sought.member());
        }
        self.scans_left = self.scans_left.map(|left| left - 1);
        match self.operand {
            Operand::Set(set) => set.contains_lookup(sought).then_some(1.0),
            Operand::Sorted(set) => {
                sought.member().with_bytes(|member| set.score(sought.hasher(), member))
            }
        }
    }
}

#[inline(never)]
fn index_of<'a>(operand: Operand<'a>, hasher: &Hasher) -> MemberMap<'a, f64> {
    let mut index = MemberMap::with_capacity(hasher, operand.len());
    operand.for_each(|member, score| {
        index.get_or_insert(member, score);
    });
    index
}

/// Calls `f` with each member of `first` that is in none of `others`, and its score, in order.
///
/// Looking up every member in every other operand costs the product of their numbers. So the
/// members of smaller operands are looked up in an index of `first` instead, unless there are too
/// few such operands to pay for it.
pub fn each_in_difference<'a>(
    first: Operand<'a>,
    mut others: Vec<Operand<'a>>,
    hasher: &Hasher,
    mut f: impl FnMut(Element<'a>, f64),
) {
    const PROBED_SMALLER_MAX: usize = 4;
    // The largest come first, because they are the most likely to contain a member.
    others.cold_sort_by_key(|other| std::cmp::Reverse(other.len()));
    let len = first.len();
    let larger = others.partition_point(|other| other.len() > len);
    if others.len() - larger <= PROBED_SMALLER_MAX {
        return each_in_none(first, &others, hasher, f);
    }
    let mut members = Vec::new();
    each_in_none(first, &others[..larger], hasher, |member, score| {
        members.push(Some((member, score)));
    });
    let mut positions = MemberMap::with_capacity(hasher, members.len());
    for (position, &(member, _)) in members.iter().flatten().enumerate() {
        positions.get_or_insert(member, position);
    }
    let mut left = members.len();
    for other in &others[larger..] {
        other.each_while(|member, _| {
            let removed = positions.get(member).and_then(|position| members[position].take());
            left -= usize::from(removed.is_some());
            left > 0
        });
    }
    members.into_iter().flatten().for_each(|(member, score)| f(member, score));
}

/// Computes the difference by looking up each member of `first` in `others`.
fn each_in_none<'a>(
    first: Operand<'a>,
    others: &[Operand<'a>],
    hasher: &Hasher,
    mut f: impl FnMut(Element<'a>, f64),
) {
    let mut others = Probe::each(others.iter().copied());
    first.for_each(|member, score| {
        let mut sought = MemberLookup::new(member, hasher);
        if others.iter_mut().all(|other| other.score(&mut sought).is_none()) {
            f(member, score);
        }
    });
}

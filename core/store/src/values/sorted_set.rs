//! Sorted set operations on either encoding: a listpack, or a large [`SortedSet`].
//! [`SortedSetView`] reads a sorted set, and the free functions modify one in its entry.
//!
//! A sorted set is converted to the large encoding when it gets more or longer members than the
//! limits allow. It is never converted back. Ranges by score or by member are first converted to
//! ranges of ranks.

use std::cmp::Ordering;
use std::ops::Range;

use ringfort_collections::listpack::{self, Element};
use ringfort_collections::sorted_set::packed::{Packed, PackedMut};
use ringfort_collections::{Buffer, LargeSortedSet, Limits, SortedSet};
use ringfort_resp::error::Error;
use ringfort_resp::text::number;

use crate::{Collection, Hasher, LargeValue, OwnedEntry, Packing, Value, ValueMut};

/// A read-only view of a sorted set in either encoding.
#[derive(Clone, Copy, Debug)]
pub enum SortedSetView<'a> {
    Packed(Packed<'a>),
    Large(&'a SortedSet),
}

/// A range of scores, with inclusive or exclusive bounds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScoreRange {
    pub min: f64,
    pub min_excluded: bool,
    pub max: f64,
    pub max_excluded: bool,
}

/// One bound of a lexicographic range of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberBound<'a> {
    /// The lexicographic range bound `-`: before all members of a sorted set.
    First,
    /// The lexicographic range bound `+`: after all members of a sorted set.
    Last,
    Included(&'a [u8]),
    Excluded(&'a [u8]),
}

/// A lexicographic range of members, for a sorted set whose scores are all equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberRange<'a> {
    pub min: MemberBound<'a>,
    pub max: MemberBound<'a>,
}

impl ScoreRange {
    /// Parses a command's score bounds: each is a number, prefixed with `(` if it is exclusive.
    pub fn parse(min: &[u8], max: &[u8]) -> Result<ScoreRange, Error> {
        let bound = |text: &[u8]| {
            let (excluded, text) = match text {
                [b'(', rest @ ..] => (true, rest),
                _ => (false, text),
            };
            Some((parse_bound(text)?, excluded))
        };
        let ((min, min_excluded), (max, max_excluded)) =
            bound(min).zip(bound(max)).ok_or(Error::new("ERR min or max is not a float"))?;
        Ok(ScoreRange { min, min_excluded, max, max_excluded })
    }

    fn comes_after(&self, score: f64) -> bool {
        if self.min_excluded { score <= self.min } else { score < self.min }
    }

    fn comes_before(&self, score: f64) -> bool {
        if self.max_excluded { score >= self.max } else { score > self.max }
    }
}

/// Parses a score bound as `strtod` does: leading spaces are allowed, overflow gives infinity, and
/// empty text is zero.
fn parse_bound(text: &[u8]) -> Option<f64> {
    let text = text.trim_ascii_start();
    if text.is_empty() {
        return Some(0.0);
    }
    let too_large =
        || std::str::from_utf8(text).ok()?.parse().ok().filter(|bound: &f64| !bound.is_nan());
    number::parse_double(text).or_else(too_large)
}

impl<'a> MemberRange<'a> {
    /// Parses a command's lexicographic bounds: `-`, `+`, or a member prefixed with `[` (inclusive)
    /// or `(` (exclusive).
    pub fn parse(min: &'a [u8], max: &'a [u8]) -> Result<MemberRange<'a>, Error> {
        let bound = |text: &'a [u8]| match text {
            b"-" => Some(MemberBound::First),
            b"+" => Some(MemberBound::Last),
            [b'[', member @ ..] => Some(MemberBound::Included(member)),
            [b'(', member @ ..] => Some(MemberBound::Excluded(member)),
            _ => None,
        };
        let (min, max) = bound(min)
            .zip(bound(max))
            .ok_or(Error::new("ERR min or max not valid string range item"))?;
        Ok(MemberRange { min, max })
    }
}

impl<'a> SortedSetView<'a> {
    /// Creates a view of a sorted set value.
    ///
    /// # Panics
    /// If the value is not a sorted set.
    #[inline]
    pub fn of(value: Value<'a>) -> SortedSetView<'a> {
        match value {
            Value::Packed(Packing::SortedSet, packed) => SortedSetView::Packed(Packed::new(packed)),
            Value::SortedSet(LargeSortedSet::Tree(set)) => SortedSetView::Large(set),
            Value::SortedSet(LargeSortedSet::Packed(packed)) => {
                SortedSetView::Packed(Packed::new(packed))
            }
            _ => panic!("the value is not a sorted set"),
        }
    }

    #[inline]
    pub fn len(self) -> usize {
        match self {
            SortedSetView::Packed(packed) => packed.len(),
            SortedSetView::Large(set) => set.len(),
        }
    }

    /// Returns the average memory per element, or 0 for a packed collection.
    #[inline]
    pub fn element_bytes(self) -> usize {
        match self {
            SortedSetView::Large(large) => large.memory_bytes() / large.len().max(1),
            _ => 0,
        }
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Returns a member's score, or `None` if the sorted set does not contain it.
    #[inline]
    pub fn score(self, hasher: &Hasher, member: &[u8]) -> Option<f64> {
        match self {
            SortedSetView::Packed(packed) => packed.score(member),
            SortedSetView::Large(set) => set.score(hasher, member),
        }
    }

    /// Returns a member's zero-based rank and its score.
    #[inline]
    pub fn rank(self, hasher: &Hasher, member: &[u8]) -> Option<(usize, f64)> {
        match self {
            SortedSetView::Packed(packed) => packed.rank(member),
            SortedSetView::Large(set) => set.rank(hasher, member),
        }
    }

    /// Returns the member and score at `rank`.
    pub fn nth(self, rank: usize) -> Option<(Element<'a>, f64)> {
        match self {
            SortedSetView::Packed(packed) => packed.nth(rank).map(|pair| (pair.member, pair.score)),
            SortedSetView::Large(set) => {
                set.nth(rank).map(|(member, score)| (Element::Bytes(member), score))
            }
        }
    }

    /// Returns the ranks of the members whose scores are in `range`.
    pub fn ranks_of_scores(self, range: &ScoreRange) -> Range<usize> {
        let (start, end) = match self {
            SortedSetView::Packed(packed) => (
                packed.count_while(|pair| range.comes_after(pair.score)),
                packed.count_while(|pair| !range.comes_before(pair.score)),
            ),
            SortedSetView::Large(set) => {
                let count = |score, through| match through {
                    true => set.count_through(score),
                    false => set.count_below(score),
                };
                (count(range.min, range.min_excluded), count(range.max, !range.max_excluded))
            }
        };
        start..end.max(start)
    }

    /// Returns the ranks of the members in the lexicographic `range`.
    pub fn ranks_of_members(self, range: &MemberRange) -> Range<usize> {
        let count = |bound, is_end: bool| match bound {
            MemberBound::First => 0,
            MemberBound::Last => self.len(),
            MemberBound::Included(member) => self.members_before(member, is_end),
            MemberBound::Excluded(member) => self.members_before(member, !is_end),
        };
        let start = count(range.min, false);
        let end = count(range.max, true);
        start..end.max(start)
    }

    /// The number of sorted set members that are lexicographically less than `member`, or also
    /// equal if `through`. Assumes that all scores are equal.
    fn members_before(self, member: &[u8], through: bool) -> usize {
        match self {
            SortedSetView::Packed(packed) => packed.count_while(|pair| {
                let order = pair.member.with_bytes(|other| other.cmp(member));
                order == Ordering::Less || through && order == Ordering::Equal
            }),
            SortedSetView::Large(set) if through => set.count_members_through(member),
            SortedSetView::Large(set) => set.count_members_below(member),
        }
    }

    /// Calls `f` with each member and score in `ranks`, in descending order if `reverse`.
    #[inline]
    pub fn walk(self, ranks: Range<usize>, reverse: bool, mut f: impl FnMut(Element<'a>, f64)) {
        if ranks.is_empty() {
            return;
        }
        let count = ranks.len();
        let last = ranks.end - 1;
        match (self, reverse) {
            (SortedSetView::Packed(packed), false) => {
                packed.from(ranks.start).take(count).for_each(|pair| f(pair.member, pair.score));
            }
            (SortedSetView::Packed(packed), true) => {
                packed.down_from(last).take(count).for_each(|pair| f(pair.member, pair.score));
            }
            (SortedSetView::Large(set), false) => {
                let pairs = set.from(ranks.start).take(count);
                pairs.for_each(|(member, score)| f(Element::Bytes(member), score));
            }
            (SortedSetView::Large(set), true) => {
                let pairs = set.down_from(last).take(count);
                pairs.for_each(|(member, score)| f(Element::Bytes(member), score));
            }
        }
    }

    /// Like [`Self::walk`], but without the scores, which a packed sorted set may have to parse.
    #[inline]
    pub fn walk_members(self, ranks: Range<usize>, reverse: bool, mut f: impl FnMut(Element<'a>)) {
        match self {
            SortedSetView::Packed(packed) if reverse => packed.members(ranks).rev().for_each(f),
            SortedSetView::Packed(packed) => packed.members(ranks).for_each(f),
            SortedSetView::Large(_) => self.walk(ranks, reverse, |member, _| f(member)),
        }
    }

    /// Calls `f` with each member and score in `ranks`, in ascending order, until it returns
    /// `false`.
    #[inline]
    pub fn each_while(self, ranks: Range<usize>, mut f: impl FnMut(Element<'a>, f64) -> bool) {
        if ranks.is_empty() {
            return;
        }
        match self {
            SortedSetView::Packed(packed) => {
                packed.from(ranks.start).take(ranks.len()).all(|pair| f(pair.member, pair.score))
            }
            SortedSetView::Large(set) => {
                let mut pairs = set.from(ranks.start).take(ranks.len());
                pairs.all(|(member, score)| f(Element::Bytes(member), score))
            }
        };
    }

    /// Runs one ZSCAN step, calling `f` with each member and score. A packed sorted set is visited
    /// completely, and a large one for about `limit` members from `cursor`, as in
    /// [`SortedSet::scan`]. Returns the next cursor, or 0 at the end.
    pub fn scan(self, cursor: u64, limit: usize, mut f: impl FnMut(&[u8], f64)) -> u64 {
        match self {
            SortedSetView::Packed(packed) => {
                for pair in packed.iter() {
                    pair.member.with_bytes(|member| f(member, pair.score));
                }
                0
            }
            SortedSetView::Large(set) => set.scan(cursor, limit, f),
        }
    }
}

/// Whether a packed sorted set of `len` members and `bytes` bytes stays within the listpack limits
/// when `member` is added.
fn fits(limits: &Limits, len: usize, bytes: usize, member: &[u8]) -> bool {
    len < limits.zset_max_listpack_entries
        && member.len() <= limits.zset_max_listpack_value
        && bytes + member.len() < listpack::BYTES_MAX
}

/// Calls `f` with the member's current score, if any, and sets the score that it returns, adding
/// the member and converting the encoding if necessary. `None` from `f` changes nothing. Returns
/// the previous score.
///
/// # Panics
/// If the sorted set is full. See [`SortedSet::has_room`].
#[inline]
pub fn update(
    entry: &mut OwnedEntry,
    hasher: &Hasher,
    limits: &Limits,
    member: &[u8],
    f: impl FnOnce(Option<f64>) -> Option<f64>,
) -> Option<f64> {
    let (old, left_over) = match entry.value_mut() {
        ValueMut::SortedSet(LargeSortedSet::Tree(set)) => return set.update(hasher, member, f),
        ValueMut::SortedSet(LargeSortedSet::Packed(packed)) => {
            let fits = |len, bytes| LargeSortedSet::may_pack(limits, len + 1, bytes + member.len());
            let outcome = update_packed(packed, member, f, fits, LargeSortedSet::may_pack_score);
            packed.shrink_to_fit();
            outcome
        }
        ValueMut::Packed(Packing::SortedSet, mut buffer) => {
            let fits = |len, bytes| fits(limits, len, bytes, member);
            update_packed(&mut buffer, member, f, fits, |_| true)
        }
        _ => panic!("the value is not a sorted set"),
    };
    if let Some(score) = left_over {
        enlarge_with(entry, hasher, limits, member, score);
    }
    old
}

/// Like [`update`]. Also returns a score that it has not set, because `may_store` has rejected it, or
/// because the member is new and `fits` has rejected the set's length and bytes.
#[inline]
fn update_packed(
    buffer: &mut impl Buffer,
    member: &[u8],
    f: impl FnOnce(Option<f64>) -> Option<f64>,
    fits: impl FnOnce(usize, usize) -> bool,
    may_store: impl FnOnce(f64) -> bool,
) -> (Option<f64>, Option<f64>) {
    let mut packed = PackedMut::new(buffer);
    let view = packed.view();
    let len = view.len();
    let bytes = view.listpack().bytes().len();
    let found = view.find(member).map(|pair| (pair.position, pair.score));
    let old = found.map(|(_, score)| score);
    let Some(score) = f(old) else { return (old, None) };
    match found {
        Some((_, old)) if score == old => {}
        _ if !may_store(score) => return (old, Some(score)),
        Some((position, _)) => packed.rescore(position, member, score),
        None if fits(len, bytes) => packed.insert(member, score),
        None => return (None, Some(score)),
    }
    (old, None)
}

/// Sets a score that a packed sorted set has no room for, in a larger form.
#[cold]
fn enlarge_with(
    entry: &mut OwnedEntry,
    hasher: &Hasher,
    limits: &Limits,
    member: &[u8],
    score: f64,
) {
    let SortedSetView::Packed(view) = SortedSetView::of(entry.get().value()) else { return };
    let bytes = view.listpack().bytes();
    let may_pack = LargeSortedSet::may_pack(limits, view.len() + 1, bytes.len() + member.len());
    let large = if may_pack && LargeSortedSet::may_pack_score(score) {
        let mut packed = bytes.to_vec();
        PackedMut::new(&mut packed).insert(member, score);
        packed.shrink_to_fit();
        LargeSortedSet::Packed(packed)
    } else {
        let mut tree = SortedSet::of_packed(view, hasher);
        tree.set(hasher, member, score);
        LargeSortedSet::Tree(tree)
    };
    entry.set_collection(Collection::Large(LargeValue::SortedSet(Box::new(large))));
}

/// Returns a sorted set that exceeds the limits of a listpack as a value.
pub fn large(tree: SortedSet, limits: &Limits) -> Collection {
    Collection::Large(LargeValue::SortedSet(Box::new(LargeSortedSet::of(tree, limits))))
}

/// Removes a member and returns its score, or `None` if it was not present.
#[inline]
pub fn remove(entry: &mut OwnedEntry, hasher: &Hasher, member: &[u8]) -> Option<f64> {
    match entry.value_mut() {
        ValueMut::SortedSet(LargeSortedSet::Tree(set)) => set.remove(hasher, member),
        ValueMut::SortedSet(LargeSortedSet::Packed(packed)) => {
            let score = PackedMut::new(packed).remove(member);
            packed.shrink_to_fit();
            score
        }
        ValueMut::Packed(Packing::SortedSet, mut buffer) => {
            PackedMut::new(&mut buffer).remove(member)
        }
        _ => panic!("the value is not a sorted set"),
    }
}

/// Removes the members whose ranks are in `ranks`.
pub fn remove_ranks(entry: &mut OwnedEntry, hasher: &Hasher, ranks: Range<usize>) {
    match entry.value_mut() {
        ValueMut::SortedSet(LargeSortedSet::Tree(set)) => {
            set.remove_range(hasher, ranks.start, ranks.len(), |_, _| {});
        }
        ValueMut::SortedSet(LargeSortedSet::Packed(packed)) => {
            PackedMut::new(packed).remove_range(ranks.start, ranks.len());
            packed.shrink_to_fit();
        }
        ValueMut::Packed(Packing::SortedSet, mut buffer) => {
            PackedMut::new(&mut buffer).remove_range(ranks.start, ranks.len());
        }
        _ => panic!("the value is not a sorted set"),
    }
}

/// The members and scores of a command's result, copied into one buffer so that the result can
/// replace the keys that it came from.
#[derive(Default)]
pub struct ScoredMembers {
    text: Vec<u8>,
    /// Where each member ends in `text`, and its score.
    ends: Vec<(usize, f64)>,
}

impl ScoredMembers {
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// The total length of the members.
    pub fn text_bytes(&self) -> usize {
        self.text.len()
    }

    #[inline]
    pub fn push(&mut self, member: Element, score: f64) {
        member.with_bytes(|member| self.text.extend_from_slice(member));
        self.ends.push((self.text.len(), score));
    }

    /// Returns the score of the member that was pushed as number `index`, counting from 0.
    #[inline]
    pub fn score_mut(&mut self, index: usize) -> &mut f64 {
        let (_, score) = &mut self.ends[index];
        score
    }

    /// Returns the members and scores in the order in which they were pushed.
    pub fn pairs(&self) -> Vec<(&[u8], f64)> {
        let mut start = 0;
        let pair = |&(end, score)| (&self.text[std::mem::replace(&mut start, end)..end], score);
        self.ends.iter().map(pair).collect()
    }
}

/// Builds a sorted set from distinct members in any order. It is packed if the limits allow.
pub fn collect<M: AsRef<[u8]>>(
    mut members: Vec<(M, f64)>,
    hasher: &Hasher,
    limits: &Limits,
) -> Collection {
    let is_small = members.len() <= limits.zset_max_listpack_entries
        && members
            .iter()
            .all(|(member, _)| member.as_ref().len() <= limits.zset_max_listpack_value);
    sort(&mut members);
    if is_small {
        let mut packed = listpack::new_empty().to_vec();
        for (member, score) in &members {
            PackedMut::new(&mut packed).push_back(member.as_ref(), *score);
        }
        return Collection::Packed(Packing::SortedSet, packed);
    }
    let mut set = SortedSet::with_capacity(members.len());
    for (member, score) in &members {
        set.push_back(hasher, member.as_ref(), *score);
    }
    large(set, limits)
}

/// Sorts members by score, then by their bytes.
pub fn sort<M: AsRef<[u8]>>(members: &mut [(M, f64)]) {
    // The stable sort merges presorted runs, such as the inputs of a union.
    members.sort_by(|(one, score), (other, other_score)| {
        let by_score = score.partial_cmp(other_score).unwrap_or(Ordering::Equal);
        by_score.then_with(|| one.as_ref().cmp(other.as_ref()))
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_parsed_as_in_redis() {
        let range = |min: &str, max: &str| {
            let range = ScoreRange::parse(min.as_bytes(), max.as_bytes()).ok()?;
            Some((range.min, range.min_excluded, range.max, range.max_excluded))
        };
        assert_eq!(range("1", "(2.5"), Some((1.0, false, 2.5, true)));
        assert_eq!(range("(-inf", "+inf"), Some((f64::NEG_INFINITY, true, f64::INFINITY, false)));
        assert_eq!(range("", "("), Some((0.0, false, 0.0, true)));
        assert_eq!(range(" 3", "1e400"), Some((3.0, false, f64::INFINITY, false)));
        for text in ["x", "1 ", "nan", "((1", "[1"] {
            assert_eq!(range(text, "1"), None, "{text:?}");
        }
        let range = |min: &'static str, max: &'static str| {
            let range = MemberRange::parse(min.as_bytes(), max.as_bytes()).ok()?;
            Some((range.min, range.max))
        };
        assert_eq!(range("-", "+"), Some((MemberBound::First, MemberBound::Last)));
        assert_eq!(
            range("[a", "("),
            Some((MemberBound::Included(b"a"), MemberBound::Excluded(b"")))
        );
        for text in ["", "a", "-a", "++"] {
            assert_eq!(range(text, "+"), None, "{text:?}");
        }
    }
}

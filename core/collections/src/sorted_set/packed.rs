//! The encoding for small sorted sets: a sorted listpack of members, each followed by its score.
//!
//! Pairs are ordered by score, and then by member bytes. A whole-number score is stored as a
//! listpack integer, and any other as text ([`score`]). All lookups are linear scans, because
//! commands keep such sets small (`zset-max-listpack-entries`).
//!
//! Edits use [`PackedMut`]. Untrusted bytes are validated by [`load`].
//!
//! Source: `src/t_zset.c` of Redis 7.2.

use std::cmp::Ordering;
use std::collections::HashSet;
use std::ops::Range;

use ringfort_resp::text::number;
use ringfort_resp::text::score;

use crate::buffer::Buffer;
use crate::listpack::{self, Element, Listpack, ListpackMut};

/// A read-only view of a valid packed sorted set.
#[derive(Clone, Copy, Debug)]
pub struct Packed<'a> {
    listpack: Listpack<'a>,
}

/// A member and its score, borrowed from a packed sorted set.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Pair<'a> {
    pub member: Element<'a>,
    pub score: f64,
    /// The byte offset of the member in the sorted set's listpack.
    pub position: usize,
}

/// The error for bytes that are not a valid packed sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Invalid;

/// Converts a listpack element to a sorted set score. Returns 0 for invalid text, which validation
/// rules out.
#[inline]
fn score_of(element: Element) -> f64 {
    match element {
        Element::Integer(integer) => integer as f64,
        Element::Bytes(text) => score::parse(text).unwrap_or(0.0),
    }
}

/// Compares `pair` with `(score, member)` in sorted set order.
fn compare(pair: &Pair, score: f64, member: &[u8]) -> Ordering {
    let by_score = pair.score.partial_cmp(&score).unwrap_or(Ordering::Equal);
    by_score.then_with(|| pair.member.with_bytes(|bytes| bytes.cmp(member)))
}

impl<'a> Packed<'a> {
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Packed<'a> {
        Packed { listpack: Listpack::new(bytes) }
    }

    #[inline]
    pub fn listpack(self) -> Listpack<'a> {
        self.listpack
    }

    #[inline]
    pub fn len(self) -> usize {
        self.listpack.len() / 2
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        self.listpack.is_empty()
    }

    #[inline]
    fn pair(self, position: usize) -> Pair<'a> {
        let score = self.listpack.at(self.listpack.next(position));
        Pair { member: self.listpack.at(position), score: score_of(score), position }
    }

    pub fn find(self, member: &[u8]) -> Option<Pair<'a>> {
        let position = self.listpack.find(self.listpack.first(), member, 1)?;
        Some(self.pair(position))
    }

    pub fn score(self, member: &[u8]) -> Option<f64> {
        self.find(member).map(|pair| pair.score)
    }

    /// Returns a member's zero-based rank and its score.
    pub fn rank(self, member: &[u8]) -> Option<(usize, f64)> {
        let found = self.find(member)?;
        let before = self.listpack.iter_between(self.listpack.first(), found.position);
        Some((before.count() / 2, found.score))
    }

    /// Returns the member and score at the zero-based `rank`, or `None` if it is out of range.
    pub fn nth(self, rank: usize) -> Option<Pair<'a>> {
        let position = self.listpack.seek(rank as i64 * 2)?;
        Some(self.pair(position))
    }

    /// Counts the sorted set's leading member-score pairs for which `before` is true. It must be
    /// false for all later pairs.
    pub fn count_while(self, mut before: impl FnMut(&Pair<'a>) -> bool) -> usize {
        self.iter().take_while(|pair| before(pair)).count()
    }

    #[inline]
    pub fn iter(self) -> Pairs<'a> {
        Pairs(self.listpack.iter())
    }

    /// Iterates over the member-score pairs in ascending order, starting at the zero-based `rank`.
    pub fn from(self, rank: usize) -> Pairs<'a> {
        let end = self.listpack.end();
        let front = self.listpack.seek(rank as i64 * 2).unwrap_or(end);
        Pairs(self.listpack.iter_from(front))
    }

    /// Iterates over the member-score pairs from the ascending, zero-based `rank` down to rank 0.
    /// Starts at the last pair if `rank` is out of range.
    pub fn down_from(self, rank: usize) -> std::iter::Rev<Pairs<'a>> {
        let front = self.listpack.first();
        let back = self.listpack.seek(rank as i64 * 2 + 2).unwrap_or(self.listpack.end());
        Pairs(self.listpack.iter_between(front, back)).rev()
    }

    /// Iterates over the members at `ranks` in ascending order, without parsing their scores.
    pub fn members(self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = Element<'a>> {
        let position = |rank| self.listpack.seek(rank as i64 * 2).unwrap_or(self.listpack.end());
        Members(self.listpack.iter_between(position(ranks.start), position(ranks.end)))
    }
}

/// A double-ended iterator over the member-score pairs of a sorted set's listpack, in order.
#[derive(Clone, Debug)]
pub struct Pairs<'a>(listpack::Iter<'a>);

impl<'a> Iterator for Pairs<'a> {
    type Item = Pair<'a>;

    #[inline]
    fn next(&mut self) -> Option<Pair<'a>> {
        let position = self.0.position();
        let (member, score) = (self.0.next()?, self.0.next()?);
        Some(Pair { member, score: score_of(score), position })
    }

    #[inline]
    fn nth(&mut self, skipped: usize) -> Option<Pair<'a>> {
        for _ in 0..skipped {
            self.0.nth(1)?;
        }
        self.next()
    }
}

impl DoubleEndedIterator for Pairs<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        let (score, member) = (self.0.next_back()?, self.0.next_back()?);
        Some(Pair { member, score: score_of(score), position: self.0.position_back() })
    }
}

/// Like [`Pairs`], but yields only the members.
struct Members<'a>(listpack::Iter<'a>);

impl<'a> Iterator for Members<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        let member = self.0.next();
        self.0.next().and(member)
    }
}

impl DoubleEndedIterator for Members<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        self.0.nth_back(1)
    }
}

/// A mutable view of a valid packed sorted set.
#[derive(Debug)]
pub struct PackedMut<'b, B> {
    buffer: &'b mut B,
}

impl<'b, B: Buffer> PackedMut<'b, B> {
    #[inline]
    pub fn new(buffer: &'b mut B) -> PackedMut<'b, B> {
        PackedMut { buffer }
    }

    #[inline]
    pub fn view(&self) -> Packed<'_> {
        Packed::new(self.buffer.bytes())
    }

    /// Inserts a member that is not yet present, in sorted order.
    pub fn insert(&mut self, member: &[u8], score: f64) {
        let position = self.position_for(member, score);
        self.write(position..position, 0, member, score);
    }

    /// Changes the score of `member`, which is at the byte offset `position`, to a different one.
    pub fn rescore(&mut self, position: usize, member: &[u8], score: f64) {
        let listpack = self.view().listpack;
        let old_end = listpack.next(listpack.next(position));
        let target = self.position_for(member, score);
        // Rewriting and then rotating the pair resizes the buffer at most once.
        let end = self.write(position..old_end, 2, member, score);
        let bytes = self.buffer.bytes_mut();
        if target <= position {
            bytes[target..end].rotate_right(end - position);
        } else {
            bytes[position..target - old_end + end].rotate_left(end - position);
        }
    }

    /// Returns the byte offset of the first pair that does not sort before `(score, member)`.
    fn position_for(&self, member: &[u8], score: f64) -> usize {
        debug_assert!(!score.is_nan());
        let view = self.view();
        let end = view.listpack.end();
        let is_before = |pair: &Pair| compare(pair, score, member) == Ordering::Less;
        if view.iter().next_back().is_none_or(|last| is_before(&last)) {
            return end;
        }
        // Passing a pair costs much less than parsing its score, so only every eighth one is parsed
        // until the position is near.
        let mut rest = view.iter();
        let mut ahead = rest.clone();
        while ahead.nth(7).is_some_and(|pair| is_before(&pair)) {
            rest = ahead.clone();
        }
        rest.find(|pair| !is_before(pair)).map_or(end, |pair| pair.position)
    }

    /// Appends a new member, which must sort after all others.
    pub fn push_back(&mut self, member: &[u8], score: f64) {
        let end = self.view().listpack.end();
        self.write(end..end, 0, member, score);
    }

    /// Replaces the `removed` elements at the byte offsets `positions` with a pair. Returns the
    /// offset after the pair.
    fn write(
        &mut self,
        positions: Range<usize>,
        removed: usize,
        member: &[u8],
        score: f64,
    ) -> usize {
        let text;
        let score = match score::whole(score) {
            Some(integer) => Element::Integer(integer),
            None => {
                text = score::format(score);
                Element::Bytes(&text)
            }
        };
        let mut listpack = ListpackMut::new(self.buffer);
        listpack.exchange(positions, removed, &[Element::of(member), score])
    }

    /// Removes a member and returns its score, or `None` if it was not present.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let pair = self.view().find(member)?;
        let (position, score) = (pair.position, pair.score);
        ListpackMut::new(self.buffer).remove_many(position, 2);
        Some(score)
    }

    /// Removes up to `count` members with their scores, starting at `rank`. Returns the number of
    /// members removed.
    pub fn remove_range(&mut self, rank: usize, count: usize) -> usize {
        let listpack = self.view().listpack;
        let Some(position) = listpack.seek(rank as i64 * 2) else { return 0 };
        ListpackMut::new(self.buffer).remove_many(position, count.saturating_mul(2)) / 2
    }
}

/// Validates untrusted bytes as a packed sorted set and returns a copy, sorted if necessary.
pub fn load(bytes: &[u8]) -> Result<Vec<u8>, Invalid> {
    let count = listpack::validate(bytes).map_err(|_| Invalid)?;
    if count % 2 != 0 {
        return Err(Invalid);
    }
    let listpack = Listpack::new(bytes);
    let mut pairs: Vec<(Vec<u8>, f64)> = Vec::with_capacity(count / 2);
    let mut elements = listpack.iter();
    while let (Some(member), Some(score)) = (elements.next(), elements.next()) {
        let score = match score {
            Element::Integer(integer) => integer as f64,
            Element::Bytes(text) => number::parse_double(text).ok_or(Invalid)?,
        };
        pairs.push((member.to_vec(), score));
    }
    let members: HashSet<&[u8]> = pairs.iter().map(|(member, _)| &member[..]).collect();
    if members.len() != pairs.len() {
        return Err(Invalid);
    }
    let order = |one: &(Vec<u8>, f64), other: &(Vec<u8>, f64)| {
        one.1.partial_cmp(&other.1).expect("no score is NaN").then_with(|| one.0.cmp(&other.0))
    };
    if pairs.is_sorted_by(|one, other| order(one, other) == Ordering::Less) {
        return Ok(bytes.to_vec());
    }
    pairs.sort_by(order);
    let mut ordered = listpack::new_empty().to_vec();
    let mut packed = PackedMut::new(&mut ordered);
    for (member, score) in &pairs {
        packed.push_back(member, *score);
    }
    Ok(ordered)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn member() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            4 => (0u8..20).prop_map(|number| number.to_string().into_bytes()),
            4 => prop::collection::vec(b'a'..b'd', 0..3),
            1 => Just(vec![b'x'; 70]),
            1 => Just(b"-7".to_vec()),
        ]
    }

    fn score() -> impl Strategy<Value = f64> {
        prop_oneof![
            4 => (-3i32..4).prop_map(f64::from),
            2 => any::<f64>().prop_filter("a number", |score| !score.is_nan()),
            1 => prop::sample::select(vec![f64::INFINITY, f64::NEG_INFINITY, 0.5, 1e300, 1e17]),
        ]
    }

    #[derive(Clone, Debug)]
    enum Step {
        Set(Vec<u8>, f64),
        Remove(Vec<u8>),
        RemoveRange(usize, usize),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            6 => (member(), score()).prop_map(|(member, score)| Step::Set(member, score)),
            2 => member().prop_map(Step::Remove),
            1 => (0usize..30, 0usize..4).prop_map(|(rank, count)| Step::RemoveRange(rank, count)),
        ]
    }

    fn order(one: &(Vec<u8>, f64), other: &(Vec<u8>, f64)) -> Ordering {
        one.1.partial_cmp(&other.1).unwrap().then_with(|| one.0.cmp(&other.0))
    }

    fn plain(pair: Pair) -> (Vec<u8>, f64) {
        (pair.member.to_vec(), pair.score)
    }

    proptest! {
        #[test]
        fn packed_set_behaves_like_a_sorted_vector(
            steps in prop::collection::vec(step(), 0..60), other in member(),
        ) {
            let mut bytes = listpack::new_empty().to_vec();
            let mut packed = PackedMut::new(&mut bytes);
            let mut model: Vec<(Vec<u8>, f64)> = Vec::new();
            for step in steps {
                match step {
                    Step::Set(member, score) => {
                        let at = model.iter().position(|pair| pair.0 == member);
                        let old = at.map(|at| model.remove(at).1);
                        let found = packed.view().find(&member);
                        prop_assert_eq!(found.map(|pair| pair.score), old);
                        match found.map(|pair| pair.position) {
                            Some(_) if old == Some(score) => {}
                            Some(position) => packed.rescore(position, &member, score),
                            None => packed.insert(&member, score),
                        }
                        model.push((member, score));
                        model.sort_by(order);
                    }
                    Step::Remove(member) => {
                        let at = model.iter().position(|pair| pair.0 == member);
                        prop_assert_eq!(packed.remove(&member), at.map(|at| model.remove(at).1));
                    }
                    Step::RemoveRange(rank, count) => {
                        let start = rank.min(model.len());
                        let end = (start + count).min(model.len());
                        model.drain(start..end);
                        prop_assert_eq!(packed.remove_range(rank, count), end - start);
                    }
                }
            }
            let view = packed.view();
            prop_assert_eq!((view.len(), view.is_empty()), (model.len(), model.is_empty()));
            prop_assert_eq!(&view.iter().map(plain).collect::<Vec<_>>(), &model);
            for (rank, (member, score)) in model.iter().enumerate() {
                prop_assert_eq!(view.rank(member), Some((rank, *score)));
                prop_assert_eq!(view.nth(rank).map(plain), Some((member.clone(), *score)));
                prop_assert_eq!(&view.from(rank).map(plain).collect::<Vec<_>>()[..], &model[rank..]);
                let members = || model[rank / 2..=rank].iter().map(|pair| pair.0.clone());
                let found = || view.members(rank / 2..rank + 1).map(Element::to_vec);
                prop_assert!(found().eq(members()) && found().rev().eq(members().rev()));
                let mut down: Vec<_> = view.down_from(rank).map(plain).collect();
                down.reverse();
                prop_assert_eq!(&down[..], &model[..=rank]);
            }
            let known = model.iter().find(|pair| pair.0 == other).map(|pair| pair.1);
            prop_assert_eq!(view.score(&other), known);
            prop_assert!(view.nth(model.len()).is_none());
            prop_assert_eq!(load(&bytes), Ok(bytes.clone()));
        }

        #[test]
        fn load_sorts_unordered_input(
            pairs in prop::collection::btree_map(member(), score(), 0..20),
        ) {
            let texts: Vec<Vec<u8>> =
                pairs.iter().flat_map(|(member, score)| [member.clone(), score::format(*score).to_vec()]).collect();
            let bytes = load(&listpack::from_texts(texts.iter().map(Vec::as_slice))).unwrap();
            let mut model: Vec<_> = pairs.into_iter().collect();
            model.sort_by(order);
            prop_assert_eq!(Packed::new(&bytes).iter().map(plain).collect::<Vec<_>>(), model);
        }

        #[test]
        fn corrupted_bytes_are_rejected_or_load_sorted(
            texts in prop::collection::vec(member(), 0..8),
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        ) {
            let mut bytes = listpack::from_texts(texts.iter().map(Vec::as_slice));
            for (index, byte) in changes {
                let at = index.index(bytes.len());
                bytes[at] = byte;
            }
            if let Ok(loaded) = load(&bytes) {
                let pairs: Vec<_> = Packed::new(&loaded).iter().map(plain).collect();
                prop_assert!(pairs.is_sorted_by(|one, other| order(one, other) == Ordering::Less));
            }
        }
    }

    #[test]
    fn invalid_sorted_sets_are_rejected() {
        for texts in [&[&b"a"[..]][..], &[b"a", b"x"], &[b"a", b"nan"], &[b"a", b"1", b"a", b"2"]] {
            assert_eq!(load(&listpack::from_texts(texts.iter().copied())), Err(Invalid));
        }
        assert_eq!(load(b""), Err(Invalid));
    }

    /// Checks that a packed sorted set with integer, fractional and infinite scores has the same
    /// bytes as in Valkey 9's DUMP payload.
    #[test]
    fn encoding_matches_redis() {
        let mut bytes = listpack::new_empty().to_vec();
        let mut packed = PackedMut::new(&mut bytes);
        for (member, score) in
            [(&b"b"[..], 1.5), (b"a", 1.5), (b"7", -3.0), (b"m", 1e17), (b"i", f64::INFINITY)]
        {
            packed.insert(member, score);
        }
        let expected = b"1\0\0\0\x0a\0\x07\x01\xdf\xfd\x02\x81a\x02\x831.5\x04\x81b\x02\x831.5\x04\x81m\x02\xf4\0\0\x8a]xEc\x01\x09\x81i\x02\x83inf\x04\xff";
        assert_eq!(bytes, expected);
    }
}

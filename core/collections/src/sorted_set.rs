//! The encoding for large sorted sets: one record with score and member per element ([`Records`]),
//! and a B+tree for their order ([`RankTree`]).
//!
//! The records give a member's score in O(1). The tree stores scores and record IDs, and maps
//! between elements and ranks in O(log n). Ranges by score or by member are converted to ranges of
//! ranks. Updates cost O(log n).
//!
//! Small sorted sets use the [`packed`] encoding.

mod large;
pub mod packed;

use std::collections::HashMap;

pub use large::LargeSortedSet;

use super::ordered::{Element, Members, Moved, RankTree};
use super::records::{Layout, RecordId, Records, RecordsSnapshot, Scored};
use crate::defrag::{Defragment, Mover};
use crate::key::Hasher;

#[derive(Clone, Default)]
pub struct SortedSet {
    records: Records<Scored>,
    order: RankTree,
}

/// A snapshot of a sorted set, which can be serialized while the original keeps changing.
pub struct SortedSetSnapshot {
    records: RecordsSnapshot<Scored>,
    order: RankTree,
}

impl SortedSetSnapshot {
    pub fn count(&self) -> usize {
        self.order.len()
    }

    /// Frees about `budget` allocations of this sorted set snapshot, to drop it incrementally.
    /// Returns whether more remain. See [`SortedSet::drop_some`].
    pub fn drop_some(&mut self, budget: usize) -> bool {
        self.order.drop_some(budget) || self.records.drop_some(budget)
    }

    /// Iterates over members and scores from the ascending, zero-based `rank` down to rank 0.
    pub fn down_from(&self, rank: usize) -> impl Iterator<Item = (&[u8], f64)> {
        self.order.down_from(rank).map(|Element { score, id }| {
            (Scored::key(self.records.record(RecordId::from_bits(id))), score)
        })
    }
}

impl Members for Records<Scored> {
    #[inline]
    fn member(&self, id: u32) -> &[u8] {
        self.key(RecordId::from_bits(id))
    }
}

/// Resolves sorted set members by their old record IDs, after garbage collection has moved their
/// records.
struct MovedMembers<'a> {
    records: &'a Records<Scored>,
    new: HashMap<u32, u32>,
}

impl Members for MovedMembers<'_> {
    fn member(&self, id: u32) -> &[u8] {
        self.records.member(*self.new.get(&id).unwrap_or(&id))
    }
}

/// The score, old ID and new ID of each sorted set member's record that garbage collection moved
/// during an insert or removal. Usually empty.
#[derive(Default)]
struct Moves(Vec<Moved>);

impl Moves {
    fn push(&mut self, record: &[u8], old: RecordId, new: RecordId) {
        let moved = Moved { score: Scored::score(record), old: old.to_bits(), new: new.to_bits() };
        self.0.push(moved);
    }

    /// Collapses the listed garbage collection moves of the same record into one, from its first ID
    /// to its last.
    fn join(&mut self) {
        let mut index: HashMap<u32, usize> = HashMap::with_capacity(self.0.len());
        let mut joined: Vec<Moved> = Vec::with_capacity(self.0.len());
        for moved in self.0.drain(..) {
            let at = index.remove(&moved.old).unwrap_or_else(|| {
                joined.push(moved);
                joined.len() - 1
            });
            joined[at].new = moved.new;
            index.insert(moved.new, at);
        }
        self.0 = joined;
    }
}

impl std::fmt::Debug for SortedSet {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        f.debug_struct("SortedSet").field("len", &self.len()).finish_non_exhaustive()
    }
}

impl SortedSet {
    /// Creates an empty sorted set that expects `len` members.
    pub fn with_capacity(len: usize) -> SortedSet {
        SortedSet { records: Records::with_capacity(len), order: RankTree::default() }
    }

    pub fn of_packed(packed: packed::Packed, hasher: &Hasher) -> SortedSet {
        let mut set = SortedSet::with_capacity(packed.len());
        for pair in packed.iter() {
            let is_behind =
                pair.member.with_bytes(|member| set.push_back(hasher, member, pair.score));
            debug_assert!(is_behind, "a packed sorted set must be sorted");
        }
        set
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.order.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Allocated memory, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.records.memory_bytes() + self.order.memory_bytes()
    }

    /// Bytes that the sorted set uses of the 16 GiB address space for its members, which limits its
    /// size. See [`Records::arena_bytes`].
    #[inline]
    pub fn arena_bytes(&self) -> usize {
        self.records.arena_bytes()
    }

    /// Whether the sorted set has room for another member within its size limit. See
    /// [`Records::has_room`].
    pub fn has_room(&self) -> bool {
        self.records.has_room()
    }

    /// Frees about `budget` of the sorted set's allocations, to drop it incrementally. Returns
    /// whether any remain. After the first call, no other method may be used.
    pub fn drop_some(&mut self, budget: usize) -> bool {
        self.order.drop_some(budget) || self.records.drop_some(budget)
    }

    pub fn score(&self, hasher: &Hasher, member: &[u8]) -> Option<f64> {
        let id = self.records.find(hasher.hash(member), member)?;
        Some(self.records.score(id))
    }

    /// Returns a member's zero-based rank and its score.
    pub fn rank(&self, hasher: &Hasher, member: &[u8]) -> Option<(usize, f64)> {
        let id = self.records.find(hasher.hash(member), member)?;
        let score = self.records.score(id);
        let rank = self.order.rank(score, id.to_bits(), &self.records);
        debug_assert!(rank.is_some());
        Some((rank?, score))
    }

    /// Calls `f` with the member's current score, if any, and sets the score that it returns,
    /// adding the member if necessary. `None` from `f` changes nothing. Returns the previous score.
    /// Scores must not be NaN.
    ///
    /// # Panics
    /// If the sorted set is full. See [`Self::has_room`].
    pub fn update(
        &mut self,
        hasher: &Hasher,
        member: &[u8],
        f: impl FnOnce(Option<f64>) -> Option<f64>,
    ) -> Option<f64> {
        let hash = hasher.hash(member);
        let Some(id) = self.records.find(hash, member) else {
            if let Some(score) = f(None) {
                let id = self.insert_record(hasher, hash, member, score);
                self.order.insert(score, id.to_bits(), &self.records);
            }
            return None;
        };
        let old = self.records.score(id);
        if let Some(score) = f(Some(old)).filter(|&score| score != old) {
            self.order.update(old, score, id.to_bits(), &self.records);
            self.records.set_score(id, score);
        }
        Some(old)
    }

    /// Sets a member's score, adding the member if necessary. Returns the previous score.
    pub fn set(&mut self, hasher: &Hasher, member: &[u8], score: f64) -> Option<f64> {
        self.update(hasher, member, |_| Some(score))
    }

    /// Stores a new sorted set member with its score and returns its record ID. The caller must add
    /// that to the B+tree. `hash` is the member's hash.
    fn insert_record(&mut self, hasher: &Hasher, hash: u64, member: &[u8], score: f64) -> RecordId {
        let mut moves = Moves::default();
        let bytes = score.to_le_bytes();
        let parts = Scored::parts(&bytes, member);
        let id = self
            .records
            .insert(hasher, hash, &parts, |record, old, new| moves.push(record, old, new));
        self.follow(moves);
        id
    }

    /// Removes a member and returns its score, or `None` if it was not present.
    pub fn remove(&mut self, hasher: &Hasher, member: &[u8]) -> Option<f64> {
        let hash = hasher.hash(member);
        let id = self.records.find(hash, member)?;
        let score = self.records.score(id);
        let removed = self.order.remove(score, id.to_bits(), &self.records);
        debug_assert!(removed);
        let mut moves = Moves::default();
        self.records.remove(hasher, hash, id, |record, old, new| moves.push(record, old, new));
        self.follow(moves);
        Some(score)
    }

    /// Removes up to `count` members in ascending order, starting at `rank`, and passes each to
    /// `removed`.
    pub fn remove_range(
        &mut self,
        hasher: &Hasher,
        rank: usize,
        count: usize,
        mut removed: impl FnMut(&[u8], f64),
    ) {
        /// The number of elements that a sorted set's range removal takes from the B+tree at a
        /// time, before it removes their member records.
        const BATCH: usize = 64;
        let mut rest = count.min(self.len().saturating_sub(rank));
        if rest == 1 {
            return self.remove_nth(hasher, rank, removed);
        }
        let mut batch: Vec<Element> = Vec::with_capacity(rest.min(BATCH));
        while rest > 0 {
            batch.clear();
            self.order.remove_range(rank, rest.min(BATCH), |element| batch.push(element));
            rest -= batch.len();
            for index in 0..batch.len() {
                let Element { score, id } = batch[index];
                let id = RecordId::from_bits(id);
                let member = self.records.key(id);
                removed(member, score);
                let hash = hasher.hash(member);
                let mut moves = Moves::default();
                self.records.remove(hasher, hash, id, |record, old, new| {
                    match batch[index + 1..].iter_mut().find(|element| element.id == old.to_bits())
                    {
                        Some(element) => element.id = new.to_bits(),
                        None => moves.push(record, old, new),
                    }
                });
                self.follow(moves);
            }
        }
    }

    fn remove_nth(&mut self, hasher: &Hasher, rank: usize, removed: impl FnOnce(&[u8], f64)) {
        let Some(Element { score, id }) = self.order.nth(rank) else { return };
        let id = RecordId::from_bits(id);
        let member = self.records.key(id);
        removed(member, score);
        let hash = hasher.hash(member);
        self.order.remove_range(rank, 1, |_| {});
        let mut moves = Moves::default();
        self.records.remove(hasher, hash, id, |record, old, new| moves.push(record, old, new));
        self.follow(moves);
    }

    /// Updates the sorted set's B+tree with the new IDs of member records that garbage collection
    /// moved.
    #[inline]
    fn follow(&mut self, moves: Moves) {
        if !moves.0.is_empty() {
            self.follow_all(moves);
        }
    }

    #[cold]
    fn follow_all(&mut self, mut moves: Moves) {
        moves.join();
        let new = moves.0.iter().map(|moved| (moved.old, moved.new)).collect();
        self.order.replace_ids(&moves.0, &MovedMembers { records: &self.records, new });
    }

    /// Returns the member and score at `rank`.
    pub fn nth(&self, rank: usize) -> Option<(&[u8], f64)> {
        self.order.nth(rank).map(|element| self.resolve(element))
    }

    /// Iterates over members and scores in ascending order, starting at `rank`.
    pub fn from(&self, rank: usize) -> impl Iterator<Item = (&[u8], f64)> + Clone {
        self.order.from(rank).map(|element| self.resolve(element))
    }

    /// Iterates over members and scores from the ascending, zero-based `rank` down to rank 0.
    pub fn down_from(&self, rank: usize) -> impl Iterator<Item = (&[u8], f64)> + Clone {
        self.order.down_from(rank).map(|element| self.resolve(element))
    }

    #[inline]
    fn resolve(&self, element: Element) -> (&[u8], f64) {
        (self.records.member(element.id), element.score)
    }

    /// The number of members with a score less than `score`.
    pub fn count_below(&self, score: f64) -> usize {
        self.order.count_below(score)
    }

    /// The number of members with a score less than or equal to `score`.
    pub fn count_through(&self, score: f64) -> usize {
        self.order.count_through(score)
    }

    /// The number of members less than `member`. The result is unspecified unless all scores are
    /// equal.
    pub fn count_members_below(&self, member: &[u8]) -> usize {
        self.order.count_members_below(member, &self.records)
    }

    /// The number of members less than or equal to `member`. The result is unspecified unless all
    /// scores are equal.
    pub fn count_members_through(&self, member: &[u8]) -> usize {
        self.order.count_members_through(member, &self.records)
    }

    /// Runs one ZSCAN step: calls `f` with about `limit` members and their scores from `cursor`.
    /// Returns the next cursor, or 0 at the end. See [`Records::scan`].
    pub fn scan(&self, cursor: u64, limit: usize, mut f: impl FnMut(&[u8], f64)) -> u64 {
        self.records.scan(cursor, limit, |id, _| f(self.records.key(id), self.records.score(id)))
    }

    /// Returns a copy-on-write snapshot, unaffected by later writes. Costs one step per 64 KiB.
    pub fn hold(&self) -> SortedSetSnapshot {
        SortedSetSnapshot { records: self.records.hold(), order: self.order.clone() }
    }

    /// Appends a new member that sorts after all others. Returns `false` and changes nothing if it
    /// already exists or does not sort last.
    pub fn push_back(&mut self, hasher: &Hasher, member: &[u8], score: f64) -> bool {
        let hash = hasher.hash(member);
        let is_behind = self.order.last().is_none_or(|last| {
            last.score < score || last.score == score && self.records.member(last.id) < member
        });
        if !is_behind || self.records.contains(hash, member) {
            return false;
        }
        let id = self.insert_record(hasher, hash, member, score);
        self.order.push_back(score, id.to_bits());
        true
    }
}

impl Defragment for SortedSet {
    fn defragment(&mut self, mover: &mut Mover) {
        self.records.defragment(mover);
        self.order.defragment(mover);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn hasher() -> Hasher {
        Hasher::new([1, 2, 3, 4])
    }

    #[derive(Clone, Debug)]
    enum Step {
        /// A test step that sets the scores of a range of members: first member, count, base score,
        /// and whether they all get that same score.
        Set(u32, u32, f64, bool),
        Remove(u32, u32),
        RemoveRange(usize, usize),
    }

    fn step() -> impl Strategy<Value = Step> {
        let numbers = (0..4_000u32, 0..1_500u32);
        prop_oneof![
            4 => (numbers.clone(), 0..3i32, any::<bool>())
                .prop_map(|((from, count), score, few)| Step::Set(from, count, score.into(), few)),
            3 => numbers.prop_map(|(from, count)| Step::Remove(from, count)),
            1 => (0..4_000usize, prop_oneof![1 => Just(1usize), 2 => 0..2_000usize]).prop_map(|(rank, count)| Step::RemoveRange(rank, count)),
        ]
    }

    fn member(number: u32) -> Vec<u8> {
        format!("member:{}", number.wrapping_mul(2_654_435_761)).into_bytes()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn sorted_set_behaves_like_a_map(steps in prop::collection::vec(step(), 0..24)) {
            let hasher = hasher();
            let mut set = SortedSet::default();
            let mut model: BTreeMap<Vec<u8>, f64> = BTreeMap::new();
            let sorted = |model: &BTreeMap<Vec<u8>, f64>| {
                let mut all: Vec<_> = model.iter().map(|(member, score)| (member.clone(), *score)).collect();
                all.sort_by(|one, other| one.1.partial_cmp(&other.1).unwrap().then_with(|| one.0.cmp(&other.0)));
                all
            };
            for step in steps {
                match step {
                    Step::Set(from, count, score, few) => {
                        for number in from..from + count {
                            let score = if few { score } else { f64::from(number % 701) - score };
                            let old = set.set(&hasher, &member(number), score);
                            prop_assert_eq!(old, model.insert(member(number), score));
                        }
                    }
                    Step::Remove(from, count) => {
                        for number in from..from + count {
                            let old = set.remove(&hasher, &member(number));
                            prop_assert_eq!(old, model.remove(&member(number)));
                        }
                    }
                    Step::RemoveRange(rank, count) => {
                        let all = sorted(&model);
                        let start = rank.min(all.len());
                        let end = (start + count).min(all.len());
                        let mut removed = Vec::new();
                        set.remove_range(&hasher, rank, count, |member, score| {
                            removed.push((member.to_vec(), score));
                        });
                        prop_assert_eq!(&removed[..], &all[start..end]);
                        removed.iter().for_each(|(member, _)| {
                            model.remove(member);
                        });
                    }
                }
                set.records.check_invariants(&hasher);
                let all = sorted(&model);
                prop_assert_eq!(set.len(), all.len());
                prop_assert!(set.from(0).eq(all.iter().map(|(member, score)| (&member[..], *score))));
            }
            let all = sorted(&model);
            for (rank, (member, score)) in all.iter().enumerate() {
                prop_assert_eq!(set.rank(&hasher, member), Some((rank, *score)));
            }
            let mut copy = SortedSet::default();
            all.iter().for_each(|(member, score)| assert!(copy.push_back(&hasher, member, *score)));
            prop_assert!(copy.from(0).eq(set.clone().from(0)));
            if let Some((member, score)) = all.last() {
                prop_assert!(!copy.push_back(&hasher, member, *score));
            }
        }
    }

    #[test]
    fn tree_tracks_moved_records_with_equal_scores() {
        let hasher = hasher();
        let mut set = SortedSet::default();
        for number in 0..60_000 {
            set.set(&hasher, &member(number), 1.0);
        }
        for number in (0..60_000).filter(|number| number % 8 != 0) {
            assert_eq!(set.remove(&hasher, &member(number)), Some(1.0));
        }
        let mut left: Vec<_> = (0..60_000).step_by(8).map(member).collect();
        left.sort();
        assert!(set.from(0).map(|pair| pair.0).eq(left.iter().map(Vec::as_slice)));
        for (rank, member) in left.iter().enumerate() {
            assert_eq!(set.rank(&hasher, member), Some((rank, 1.0)));
            assert_eq!(set.count_members_below(member), rank);
        }
    }

    #[test]
    fn twelve_byte_member_uses_under_50_bytes() {
        let hasher = hasher();
        for count in [100_000u64, 300_000] {
            let mut set = SortedSet::default();
            for number in 0..count {
                let number = number * 7_919 % count;
                set.set(&hasher, format!("member{number:06}").as_bytes(), number as f64 * 0.5);
            }
            let each = set.memory_bytes() as f64 / count as f64;
            assert!(each < 50.0, "{each} bytes per member with {count} members");
        }
    }

    #[test]
    fn incremental_drop_frees_everything() {
        fn is_send<T: Send>(_: &T) {}
        let hasher = hasher();
        let mut set = SortedSet::default();
        is_send(&set);
        for number in 0..50_000 {
            set.set(&hasher, &member(number), f64::from(number));
        }
        let mut steps = 1;
        while set.drop_some(4) {
            steps += 1;
        }
        assert!((4..60).contains(&steps), "{steps}");
        assert!(set.memory_bytes() < 200);
    }
}

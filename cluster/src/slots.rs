//! Sets of slots, in the form used on the cluster bus: a bitmap of 16,384 bits.

use std::ops::Range;
use std::sync::{Arc, LazyLock};

use ringfort_resp::error::Error;
use ringfort_resp::slot::{SLOTS, Slot};
use ringfort_resp::text::number;

/// The size of a slot bitmap, in bytes.
pub const SET_BYTES: usize = SLOTS / 8;

/// A copy-on-write set of slots. Clones share their bitmap, because messages and node tables
/// contain many equal sets.
#[derive(Clone, PartialEq, Eq)]
pub struct SlotSet(Arc<[u8; SET_BYTES]>);

static EMPTY: LazyLock<SlotSet> = LazyLock::new(|| SlotSet(Arc::new([0; SET_BYTES])));

impl Default for SlotSet {
    fn default() -> Self {
        EMPTY.clone()
    }
}

impl SlotSet {
    /// Creates a set from a bitmap in which slot *n* is bit *n mod 8* of byte *n / 8*.
    pub fn from_bytes(bytes: &[u8; SET_BYTES]) -> SlotSet {
        SlotSet(Arc::new(*bytes))
    }

    pub fn as_bytes(&self) -> &[u8; SET_BYTES] {
        &self.0
    }

    pub fn insert(&mut self, slot: Slot) {
        Arc::make_mut(&mut self.0)[usize::from(slot.number() / 8)] |= 1 << (slot.number() % 8);
    }

    /// Inserts the slots with these numbers.
    pub fn insert_range(&mut self, numbers: Range<usize>) {
        let bytes = Arc::make_mut(&mut self.0);
        for number in numbers {
            bytes[number / 8] |= 1 << (number % 8);
        }
    }

    pub fn remove(&mut self, slot: Slot) {
        Arc::make_mut(&mut self.0)[usize::from(slot.number() / 8)] &= !(1 << (slot.number() % 8));
    }

    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        self.0[usize::from(slot.number() / 8)] & 1 << (slot.number() % 8) != 0
    }

    pub fn len(&self) -> usize {
        self.words().iter().map(|word| u64::from_le_bytes(*word).count_ones() as usize).sum()
    }

    pub fn is_empty(&self) -> bool {
        *self == *EMPTY
    }

    /// Returns the bitmap in groups of 64 slots, which are faster to scan than bytes.
    fn words(&self) -> &[[u8; 8]] {
        self.0.as_chunks().0
    }

    /// Returns the slots of this set that are not in `others`.
    pub fn without(&self, others: &SlotSet) -> SlotSet {
        if Arc::ptr_eq(&self.0, &others.0) {
            return SlotSet::default();
        }
        SlotSet(Arc::new(std::array::from_fn(|at| self.0[at] & !others.0[at])))
    }

    /// Returns the intersection of both sets.
    pub fn within(&self, others: &SlotSet) -> SlotSet {
        SlotSet(Arc::new(std::array::from_fn(|at| self.0[at] & others.0[at])))
    }

    /// Returns the union of both sets.
    pub fn with(&self, others: &SlotSet) -> SlotSet {
        if others.is_empty() {
            return self.clone();
        }
        SlotSet(Arc::new(std::array::from_fn(|at| self.0[at] | others.0[at])))
    }

    /// Iterates over the slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> {
        self.ranges().flat_map(|(first, last)| first.number()..=last.number()).filter_map(Slot::new)
    }

    /// Formats each contiguous range as `first-last`, with `separator` between the ranges.
    pub fn ranges_text(&self, separator: &str) -> String {
        let text = |(first, last): (Slot, Slot)| format!("{}-{}", first.number(), last.number());
        self.ranges().map(text).collect::<Vec<_>>().join(separator)
    }

    /// Returns the first and last slot of each contiguous range.
    pub fn ranges(&self) -> impl Iterator<Item = (Slot, Slot)> {
        let mut end = 0;
        std::iter::from_fn(move || {
            let first = self.next(end, true);
            end = self.next(first, false);
            Slot::new(first as u16).zip(Slot::new((end - 1) as u16))
        })
    }

    /// Returns the first slot number at or after `from` whose membership equals `is_in`, or `SLOTS`
    /// if there is none.
    fn next(&self, from: usize, is_in: bool) -> usize {
        let unwanted = if is_in { 0 } else { u64::MAX };
        let mut mask = u64::MAX << (from % 64);
        for (at, word) in self.words().iter().enumerate().skip(from / 64) {
            let wanted = (u64::from_le_bytes(*word) ^ unwanted) & mask;
            if wanted != 0 {
                return at * 64 + wanted.trailing_zeros() as usize;
            }
            mask = u64::MAX;
        }
        SLOTS
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut set = SlotSet::default();
        slots.into_iter().for_each(|slot| set.insert(slot));
        set
    }
}

impl std::fmt::Debug for SlotSet {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_list()
            .entries(self.ranges().map(|(first, last)| first.number()..=last.number()))
            .finish()
    }
}

/// Parses a command's slot argument. Fails with the error reply that Redis gives.
pub fn parse_slot(text: &[u8]) -> Result<Slot, Error> {
    let slot = number::parse_integer(text).and_then(|slot| Slot::new(u16::try_from(slot).ok()?));
    slot.ok_or(Error::new("ERR Invalid or out of range slot"))
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn a_set_has_the_slots_of_its_ranges(
            ranges in proptest::collection::vec((0..SLOTS as u16, 0..200u16), 0..8),
        ) {
            let numbers = ranges.iter().flat_map(|(first, len)| *first..first + len);
            let model: std::collections::BTreeSet<Slot> = numbers.filter_map(Slot::new).collect();
            let set: SlotSet = model.iter().copied().collect();
            assert!(set.iter().eq(model.iter().copied()));
            assert_eq!((set.len(), set.is_empty()), (model.len(), model.is_empty()));
        }
    }

    #[test]
    fn ranges_have_inclusive_bounds() {
        let slots = [0, 1, 2, 7, 8, 100, 16_382, 16_383];
        let mut set: SlotSet = slots.into_iter().filter_map(Slot::new).collect();
        let ends = |set: &SlotSet| -> Vec<(u16, u16)> {
            set.ranges().map(|(first, last)| (first.number(), last.number())).collect()
        };
        assert_eq!(ends(&set), [(0, 2), (7, 8), (100, 100), (16_382, 16_383)]);
        assert_eq!((set.len(), set.as_bytes()[0], set.as_bytes()[1]), (8, 0b1000_0111, 1));
        let before = set.clone();
        set.remove(Slot::new(1).unwrap());
        assert_eq!(ends(&set)[..2], [(0, 0), (2, 2)]);
        assert_eq!(ends(&before.without(&set)), [(1, 1)]);
        assert_eq!(ends(&Slot::all().collect()), [(0, 16_383)]);
        assert_eq!(ends(&SlotSet::default()), []);
    }
}

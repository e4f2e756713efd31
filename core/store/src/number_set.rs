//! Bit sets of numbers below 256, used for workers and stripes.

use std::cell::Cell;

/// The exclusive upper bound of the worker or stripe indexes that a [`NumberSet`] can hold.
pub const NUMBERS_MAX: usize = 256;

/// A bit set of numbers below 256, such as worker or stripe indexes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct NumberSet([u64; NUMBERS_MAX / 64]);

/// A [`NumberSet`] with interior mutability, for millions of single-bit updates per second. It is
/// accessed one word at a time, because a load that is wider than the preceding store stalls the
/// CPU.
#[derive(Debug, Default)]
pub struct NumberCells([Cell<u64>; NUMBERS_MAX / 64]);

impl From<NumberSet> for NumberCells {
    fn from(set: NumberSet) -> NumberCells {
        NumberCells(set.0.map(Cell::new))
    }
}

impl NumberCells {
    pub fn new(set: NumberSet) -> NumberCells {
        NumberCells(set.0.map(Cell::new))
    }

    #[inline]
    pub fn contains(&self, number: usize) -> bool {
        self.0[number / 64].get() & 1 << (number % 64) != 0
    }

    #[inline]
    pub fn insert(&self, number: usize) {
        let word = &self.0[number / 64];
        word.set(word.get() | 1 << (number % 64));
    }

    /// Empties the set, calling `visit` for each number in ascending order.
    #[inline]
    pub fn drain(&self, mut visit: impl FnMut(usize)) {
        for (at, cell) in self.0.iter().enumerate() {
            let mut word = cell.get();
            if word != 0 {
                cell.set(0);
            }
            while word != 0 {
                visit(at * 64 + word.trailing_zeros() as usize);
                word &= word - 1;
            }
        }
    }

    #[inline]
    pub fn get(&self) -> NumberSet {
        NumberSet(self.0.each_ref().map(Cell::get))
    }

    pub fn set(&self, set: NumberSet) {
        self.0.iter().zip(set.0).for_each(|(cell, word)| cell.set(word));
    }
}

impl NumberSet {
    pub const FULL: NumberSet = NumberSet([u64::MAX; NUMBERS_MAX / 64]);

    /// Creates a set from its bit representation: `n` is bit `n % 64` of word `n / 64`.
    #[inline]
    pub fn from_words(words: [u64; NUMBERS_MAX / 64]) -> Self {
        NumberSet(words)
    }

    /// Creates a set that contains only `number`.
    #[inline]
    pub fn of(number: usize) -> Self {
        let mut set = NumberSet::default();
        set.insert(number);
        set
    }

    /// Creates the set `0..count`.
    #[inline]
    pub fn all(count: usize) -> Self {
        assert!(count <= NUMBERS_MAX);
        let bits_in = |word: usize| count.saturating_sub(word * 64).min(64);
        NumberSet(std::array::from_fn(|word| ((1u128 << bits_in(word)) - 1) as u64))
    }

    #[inline]
    pub fn insert(&mut self, number: usize) {
        self.0[number / 64] |= 1 << (number % 64);
    }

    #[inline]
    pub fn contains(&self, number: usize) -> bool {
        self.0[number / 64] & 1 << (number % 64) != 0
    }

    /// Whether this set is a superset of `other`.
    #[inline]
    pub fn has_all(&self, other: &NumberSet) -> bool {
        self.0.iter().zip(other.0).all(|(own, others)| others & !own == 0)
    }

    /// Whether the two sets intersect.
    pub fn meets(&self, other: &NumberSet) -> bool {
        self.0.iter().zip(other.0).any(|(own, others)| own & others != 0)
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0 == [0; NUMBERS_MAX / 64]
    }

    /// Iterates over the numbers in ascending order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = usize> + use<> {
        let mut words = self.0;
        std::iter::from_fn(move || {
            let at = words.iter().position(|word| *word != 0)?;
            let bit = words[at].trailing_zeros() as usize;
            words[at] &= words[at] - 1;
            Some(at * 64 + bit)
        })
    }

    /// Returns the numbers that are not in `other`.
    pub fn without(mut self, other: &NumberSet) -> NumberSet {
        for (word, less) in self.0.iter_mut().zip(other.0) {
            *word &= !less;
        }
        self
    }

    pub fn union(mut self, other: NumberSet) -> NumberSet {
        for (word, more) in self.0.iter_mut().zip(other.0) {
            *word |= more;
        }
        self
    }

    /// Returns the numbers that are also in `other`.
    #[inline]
    pub fn within(self, other: &NumberSet) -> NumberSet {
        self.without(&self.without(other))
    }
}

impl FromIterator<usize> for NumberSet {
    fn from_iter<T: IntoIterator<Item = usize>>(numbers: T) -> Self {
        let mut set = NumberSet::default();
        numbers.into_iter().for_each(|number| set.insert(number));
        set
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_set_deduplicates_and_iterates_in_order() {
        let set: NumberSet = [200, 3, 70, 3].into_iter().collect();
        assert_eq!((set.len(), set.is_empty()), (3, false));
        assert_eq!(set.iter().collect::<Vec<_>>(), [3, 70, 200]);
        assert!((0..=NUMBERS_MAX).all(|count| NumberSet::all(count) == (0..count).collect()));
        assert!(NumberSet::all(256).has_all(&set) && !set.has_all(&NumberSet::all(256)));
        assert!(set.meets(&[70].into_iter().collect()) && !set.meets(&[71].into_iter().collect()));
    }

    #[test]
    fn number_cells_keep_members_until_drained() {
        let cells = NumberCells::default();
        [200, 3, 70, 3].into_iter().for_each(|number| cells.insert(number));
        assert!(cells.contains(200) && !cells.contains(199));
        let set = cells.get();
        let mut drained = Vec::new();
        cells.drain(|number| drained.push(number));
        assert_eq!(drained, [3, 70, 200]);
        assert!(cells.get().is_empty());
        cells.set(set);
        assert_eq!(cells.get(), NumberCells::new(set).get());
    }
}

//! A set of numbers below 256: cores, or blocks of slots.

use std::cell::Cell;

/// Numbers are below this.
pub const NUMBERS_MAX: usize = 256;

/// See the file head.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct NumberSet([u64; NUMBERS_MAX / 64]);

/// One that is changed number by number, many million times a second: a word at a time, as a processor waits where it reads more
/// than it has just written.
#[derive(Debug, Default)]
pub struct NumberCells([Cell<u64>; NUMBERS_MAX / 64]);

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

    /// Empties it, and visits what was there.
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

    /// Bit `n % 64` of word `n / 64` stands for `n`.
    #[inline]
    pub fn from_words(words: [u64; NUMBERS_MAX / 64]) -> Self {
        NumberSet(words)
    }

    /// One number.
    #[inline]
    pub fn of(number: usize) -> Self {
        let mut set = NumberSet::default();
        set.insert(number);
        set
    }

    /// The first `count` numbers.
    pub fn all(count: usize) -> Self {
        (0..count).collect()
    }

    #[inline]
    pub fn insert(&mut self, number: usize) {
        self.0[number / 64] |= 1 << (number % 64);
    }

    #[inline]
    pub fn contains(&self, number: usize) -> bool {
        self.0[number / 64] & 1 << (number % 64) != 0
    }

    /// `false`: it was not in the set.
    pub fn remove(&mut self, number: usize) -> bool {
        let had = self.contains(number);
        self.0[number / 64] &= !(1 << (number % 64));
        had
    }

    /// Whether all numbers of `other` are in it.
    #[inline]
    pub fn has_all(&self, other: &NumberSet) -> bool {
        self.0.iter().zip(other.0).all(|(own, others)| others & !own == 0)
    }

    /// Whether some number is in both.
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
    fn it_is_a_set_in_ascending_order() {
        let set: NumberSet = [200, 3, 70, 3].into_iter().collect();
        assert_eq!((set.len(), set.is_empty()), (3, false));
        assert_eq!(set.iter().collect::<Vec<_>>(), [3, 70, 200]);
        assert_eq!(NumberSet::all(1), NumberSet::of(0));
        assert!(NumberSet::all(256).has_all(&set) && !set.has_all(&NumberSet::all(256)));
        assert!(set.meets(&[70].into_iter().collect()) && !set.meets(&[71].into_iter().collect()));
    }

    #[test]
    fn cells_have_what_was_put_there_until_they_are_drained() {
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

//! Keeps the first items of a sequence in some order, without storing the others.

use std::cmp::Ordering;

/// `F` is the order.
pub struct Best<T, F> {
    items: Vec<T>,
    len_max: usize,
    /// Whether `items[len_max - 1]` is a bound: no item after it in the order is needed.
    has_bound: bool,
    compare: F,
}

impl<T, F: Fn(&T, &T) -> Ordering> Best<T, F> {
    /// Of equal items, the earlier one comes first.
    pub fn new(len_max: usize, compare: F) -> Self {
        Best { items: Vec::new(), len_max, has_bound: false, compare }
    }

    /// Returns an item that any further one must come before to be kept, if one is known.
    #[inline]
    pub fn bound(&self) -> Option<&T> {
        if self.has_bound { Some(&self.items[self.len_max - 1]) } else { None }
    }

    #[inline]
    pub fn push(&mut self, item: T) {
        let is_beyond = |bound| (self.compare)(&item, bound).is_ge();
        if self.len_max == 0 || self.bound().is_some_and(is_beyond) {
            return;
        }
        self.items.push(item);
        if self.items.len() / 2 >= self.len_max {
            self.trim();
            self.has_bound = true;
        }
    }

    fn trim(&mut self) {
        self.items.sort_by(&self.compare);
        self.items.truncate(self.len_max);
    }

    pub fn into_sorted(mut self) -> Vec<T> {
        self.trim();
        self.items
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_keeps_the_start_of_a_stable_sort(keys in prop::collection::vec(0..9u8, 0..99), len in 0..20usize) {
            let mut items: Vec<_> = keys.into_iter().enumerate().collect();
            let mut best = Best::new(len, |one: &(usize, u8), other| one.1.cmp(&other.1));
            items.iter().for_each(|item| best.push(*item));
            items.sort_by_key(|item| item.1);
            items.truncate(len);
            prop_assert_eq!(best.into_sorted(), items);
        }
    }
}

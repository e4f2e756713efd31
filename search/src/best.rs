//! Keeps the first items of a sequence in some order, without storing the others.

use std::cmp::Ordering;

pub struct Best<'a, T> {
    items: Vec<T>,
    len_max: usize,
    /// Whether `items[len_max - 1]` is a bound: no item after it in the order is needed.
    has_bound: bool,
    compare: &'a dyn Fn(&T, &T) -> Ordering,
}

impl<'a, T> Best<'a, T> {
    /// Of equal items, the earlier one comes first.
    pub fn new(len_max: usize, compare: &'a dyn Fn(&T, &T) -> Ordering) -> Self {
        Best { items: Vec::new(), len_max, has_bound: false, compare }
    }

    #[inline]
    pub fn push(&mut self, item: T) {
        let is_beyond = || (self.compare)(&item, &self.items[self.len_max - 1]).is_ge();
        if self.len_max == 0 || self.has_bound && is_beyond() {
            return;
        }
        self.items.push(item);
        if self.items.len() / 2 >= self.len_max {
            self.trim();
            self.has_bound = true;
        }
    }

    fn trim(&mut self) {
        self.items.sort_by(self.compare);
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
            let mut best = Best::new(len, &|one: &(usize, u8), other| one.1.cmp(&other.1));
            items.iter().for_each(|item| best.push(*item));
            items.sort_by_key(|item| item.1);
            items.truncate(len);
            prop_assert_eq!(best.into_sorted(), items);
        }
    }
}

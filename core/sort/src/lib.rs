//! A stable sort for rare operations and for a few elements, compiled only once.
//!
//! The standard library's sorts are generic over the element and the comparison. Each call site
//! generates about 7 KB of code, and they are among the slowest functions to compile. Use them only
//! where sorting is a large part of a frequent operation.

#![forbid(unsafe_code)]

use std::cmp::Ordering;

/// The stable sorts of a slice, with comparisons through a function pointer.
pub trait ColdSort<T> {
    fn cold_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering);

    fn cold_sort_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K) {
        self.cold_sort_by(|one, other| key(one).cmp(&key(other)));
    }

    fn cold_sort(&mut self)
    where
        T: Ord,
    {
        self.cold_sort_by(T::cmp);
    }
}

impl<T> ColdSort<T> for [T] {
    fn cold_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering) {
        sort(self.len(), &mut Sorted { items: self, compare });
    }
}

/// The elements to sort, known only by their indexes.
trait Elements {
    fn compare(&self, one: usize, other: usize) -> Ordering;
    fn swap(&mut self, one: usize, other: usize);
}

struct Sorted<'a, T, F> {
    items: &'a mut [T],
    compare: F,
}

impl<T, F: Fn(&T, &T) -> Ordering> Elements for Sorted<'_, T, F> {
    fn compare(&self, one: usize, other: usize) -> Ordering {
        (self.compare)(&self.items[one], &self.items[other])
    }

    fn swap(&mut self, one: usize, other: usize) {
        self.items.swap(one, other);
    }
}

/// Up to this many elements are sorted by insertion, which allocates nothing.
const INSERTION_MAX: usize = 8;

fn sort(len: usize, elements: &mut dyn Elements) {
    if len <= INSERTION_MAX {
        for mut at in 1..len {
            while at > 0 && elements.compare(at - 1, at).is_gt() {
                elements.swap(at - 1, at);
                at -= 1;
            }
        }
        return;
    }
    // `sources[at]` is the present index of the element that belongs at `at`.
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|&one, &other| elements.compare(one, other));
    for start in 0..len {
        let mut at = start;
        while sources[at] != start {
            let source = std::mem::replace(&mut sources[at], at);
            elements.swap(at, source);
            at = source;
        }
        sources[at] = at;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn order_equals_that_of_the_standard_stable_sort(
            keys in prop::collection::vec(0..10u8, 0..5 * INSERTION_MAX),
        ) {
            let mut items: Vec<(usize, u8)> = keys.into_iter().enumerate().collect();
            let mut expected = items.clone();
            expected.sort_by_key(|(_, key)| *key);
            items.cold_sort_by_key(|(_, key)| *key);
            prop_assert_eq!(items, expected);
        }
    }
}

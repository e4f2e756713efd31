//! Finds the keys with the highest total weight in a stream, in bounded memory.
//!
//! This is the Misra-Gries summary with weights, which subtracts the median count when it is full
//! (Anderson and others, "A High-Performance Algorithm for Identifying Frequent Items in Data
//! Streams", 2017). A reported weight is never too high. It is too low by at most 1/512 of the
//! stream's total, and exact if the key was never dropped.

use std::cmp::Reverse;
use std::collections::HashMap;

use ringfort_sort::ColdSort;

const KEYS_MAX: usize = 1024;
/// Longer keys are counted under a prefix of this length, to bound the memory.
const NAME_BYTES_MAX: usize = 1024;

#[derive(Default)]
pub struct TopKeys {
    counts: HashMap<Box<[u8]>, Count>,
}

struct Count {
    /// The key's weight since it was last inserted.
    weight: u64,
    /// The weight less all medians subtracted since. The key is dropped when this reaches 0.
    credit: u64,
}

impl TopKeys {
    /// Takes amortized constant time.
    pub fn add(&mut self, key: &[u8], weight: u64) {
        let name = &key[..key.len().min(NAME_BYTES_MAX)];
        if let Some(count) = self.counts.get_mut(name) {
            count.weight += weight;
            count.credit += weight;
            return;
        }
        if self.counts.len() == KEYS_MAX {
            self.drop_lighter_half();
        }
        self.counts.insert(name.into(), Count { weight, credit: weight });
    }

    /// Returns up to `limit` keys with their weights, the heaviest first.
    pub fn heaviest(&self, limit: usize) -> Vec<(Box<[u8]>, u64)> {
        ranked(self.counts.iter().map(|(name, count)| (&**name, count.weight)), limit)
    }

    fn drop_lighter_half(&mut self) {
        let mut credits: Vec<u64> = self.counts.values().map(|count| count.credit).collect();
        let median = *credits.select_nth_unstable(KEYS_MAX / 2).1;
        self.counts.retain(|_, count| {
            count.credit = count.credit.saturating_sub(median);
            count.credit > 0
        });
    }
}

/// Adds up the weights of equal keys in `parts`, and returns the `limit` heaviest keys.
pub fn merge<'a>(
    parts: impl Iterator<Item = &'a (Box<[u8]>, u64)>,
    limit: usize,
) -> Vec<(Box<[u8]>, u64)> {
    let mut sums: HashMap<&[u8], u64> = HashMap::new();
    for (name, weight) in parts {
        *sums.entry(name).or_default() += weight;
    }
    ranked(sums.into_iter(), limit)
}

fn ranked<'a>(keys: impl Iterator<Item = (&'a [u8], u64)>, limit: usize) -> Vec<(Box<[u8]>, u64)> {
    let mut keys: Vec<_> = keys.collect();
    keys.cold_sort_by_key(|(name, weight)| (Reverse(*weight), *name));
    keys.into_iter().take(limit).map(|(name, weight)| (name.into(), weight)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_that_becomes_hot_late_is_found_among_many_others() {
        let (mut top, mut total, mut of_hot) = (TopKeys::default(), 0, 0);
        for number in 0..50_000u64 {
            top.add(format!("cold:{number}").as_bytes(), 10 + number % 7);
            total += 10 + number % 7;
            if number > 20_000 && number % 50 == 0 {
                top.add(b"hot", 10);
                (total, of_hot) = (total + 10, of_hot + 10);
            }
            assert!(top.counts.len() <= KEYS_MAX);
        }
        let (name, weight) = top.heaviest(1).remove(0);
        assert_eq!(&*name, b"hot");
        assert!((of_hot - total / 512..=of_hot).contains(&weight), "{weight} of {of_hot}");
    }

    #[test]
    fn long_keys_are_counted_under_their_prefix() {
        let mut top = TopKeys::default();
        top.add(&[b'k'; 5000], 1);
        top.add(&[b'k'; 6000], 2);
        assert_eq!(top.heaviest(9), [(vec![b'k'; NAME_BYTES_MAX].into_boxed_slice(), 3)]);
    }
}

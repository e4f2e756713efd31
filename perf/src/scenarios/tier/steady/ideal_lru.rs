//! An exact LRU in front of a disk, to which a node's trace is replayed. No IO, no clock.
//!
//! It models only which values are in memory. The node decides which keys exist: a trace has no
//! GETs that found nothing, so both sides count the same GETs.

use std::collections::{BTreeMap, HashMap};

/// A request that used the value of the key with this number.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Access {
    Get(u64),
    Set(u64),
}

#[derive(Debug, Default, PartialEq)]
pub struct ReplayCounts {
    pub gets: u64,
    pub sets: u64,
    /// The GETs whose value was not in memory.
    pub disk_reads: u64,
    /// The values that entered the memory, by a GET or a SET.
    pub insertions: u64,
}

pub struct IdealLru {
    capacity: usize,
    /// The number of accesses so far, which serves as the time.
    clock: u64,
    last_use_by_key: HashMap<u64, u64>,
    key_by_last_use: BTreeMap<u64, u64>,
}

impl IdealLru {
    /// Creates an empty memory for `capacity` values.
    pub fn new(capacity: usize) -> IdealLru {
        IdealLru {
            capacity,
            clock: 0,
            last_use_by_key: HashMap::new(),
            key_by_last_use: BTreeMap::new(),
        }
    }

    /// Applies `trace` to the memory that earlier calls have left, and counts only this trace.
    pub fn replay(&mut self, trace: &[Access]) -> ReplayCounts {
        let mut counts = ReplayCounts::default();
        for &access in trace {
            let (Access::Get(key) | Access::Set(key)) = access;
            let was_in_memory = self.touch(key);
            if !was_in_memory {
                counts.insertions += 1;
            }
            match access {
                Access::Set(_) => counts.sets += 1,
                Access::Get(_) => {
                    counts.gets += 1;
                    if !was_in_memory {
                        counts.disk_reads += 1;
                    }
                }
            }
        }
        counts
    }

    /// Makes `key` the most recently used one. Returns whether its value was in memory.
    fn touch(&mut self, key: u64) -> bool {
        self.clock += 1;
        let previous_use = self.last_use_by_key.insert(key, self.clock);
        if let Some(previous_use) = previous_use {
            self.key_by_last_use.remove(&previous_use);
        }
        self.key_by_last_use.insert(self.clock, key);
        if self.key_by_last_use.len() > self.capacity
            && let Some((_, oldest_key)) = self.key_by_last_use.pop_first()
        {
            self.last_use_by_key.remove(&oldest_key);
        }
        previous_use.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::Access::{Get, Set};
    use super::*;
    use crate::generator::Random;

    #[track_caller]
    fn check(capacity: usize, trace: &[Access], disk_reads: u64) {
        assert_eq!(IdealLru::new(capacity).replay(trace).disk_reads, disk_reads);
    }

    #[test]
    fn values_that_fit_are_read_from_the_disk_once() {
        check(2, &[Get(1), Get(2), Get(1), Get(2)], 2);
    }

    #[test]
    fn a_set_fills_the_memory_without_a_read() {
        check(1, &[Set(1), Get(1)], 0);
        check(1, &[Set(1), Set(2), Get(1)], 1);
    }

    #[test]
    fn the_least_recently_used_value_leaves() {
        check(2, &[Set(1), Set(2), Get(1), Set(3), Get(1)], 0);
        check(2, &[Set(1), Set(2), Get(1), Set(3), Get(2)], 1);
        check(2, &[Set(1), Set(2), Set(1), Set(3), Get(1)], 0);
    }

    #[test]
    fn without_memory_every_get_reads_the_disk() {
        check(0, &[Set(1), Get(1), Get(1)], 2);
    }

    #[test]
    fn a_warm_up_leaves_its_values_but_not_its_counts() {
        let mut lru = IdealLru::new(2);
        lru.replay(&[Get(1), Set(2)]);
        let counts = lru.replay(&[Get(1), Get(3), Set(3), Set(4)]);
        assert_eq!(counts, ReplayCounts { gets: 2, sets: 2, disk_reads: 1, insertions: 2 });
    }

    #[test]
    fn random_gets_agree_with_a_plain_list() {
        const CAPACITY: usize = 8;
        let mut random = Random::new(1);
        let mut trace = Vec::new();
        let mut newest_first = Vec::new();
        let mut disk_reads = 0;
        for _ in 0..2_000 {
            let key = random.below(20);
            trace.push(Get(key));
            if !newest_first.contains(&key) {
                disk_reads += 1;
            }
            newest_first.retain(|other| *other != key);
            newest_first.insert(0, key);
            newest_first.truncate(CAPACITY);
        }
        check(CAPACITY, &trace, disk_reads);
    }
}

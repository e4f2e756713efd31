//! The tracking table, which the cores share: [`Part`]s, each behind a mutex, and the limit on their keys.
//!
//! The keys of a block of slots are spread over a few parts. Over all of them, a slot that leaves would have to be looked for
//! everywhere; in one, keys with the same hash tag would make a part that takes long to resize.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicIsize, AtomicUsize};
use std::sync::{Mutex, PoisonError};

use super::part::{Part, Place, home, prefetch_run};
use super::readers::Readers;
use crate::slot::BLOCKS;
use crate::store::number_set::NumberSet;
use crate::store::{Key, garbage, prefetch_to_write};

pub(super) const PARTS: usize = BLOCKS;
const PARTS_OF_BLOCK: usize = 16;

/// Aligned, as `keys` is written in most rounds.
#[repr(align(64))]
pub(super) struct Table {
    /// As of the last round of each core.
    keys: AtomicIsize,
    parts: [Locked; PARTS],
    /// For prefetching without the lock: the address and the number of each part's places. They seldom change.
    whereabouts: [(AtomicUsize, AtomicUsize); PARTS],
}

#[derive(Default)]
#[repr(align(128))]
struct Locked(Mutex<Part>);

/// Where a core goes on evicting.
pub(super) struct EvictionCursor {
    part: usize,
    /// How many keys have gone from it.
    evicted: usize,
    random: u64,
}

impl EvictionCursor {
    pub fn new(core: usize) -> EvictionCursor {
        EvictionCursor { part: core * 97 % PARTS, evicted: 0, random: core as u64 + 1 }
    }
}

/// The parts that have the keys of these blocks.
pub fn parts_of(blocks: &NumberSet) -> NumberSet {
    blocks.iter().flat_map(|block| block..block + PARTS_OF_BLOCK).map(|part| part % PARTS).collect()
}

#[inline]
fn part_of(key: &Key) -> usize {
    (key.slot.block() + key.hash as usize % PARTS_OF_BLOCK) % PARTS
}

impl Default for Table {
    fn default() -> Table {
        Table {
            keys: AtomicIsize::new(0),
            parts: std::array::from_fn(|_| Locked::default()),
            whereabouts: std::array::from_fn(|_| Default::default()),
        }
    }
}

impl Table {
    #[inline]
    pub fn with_part_of<T>(&self, key: &Key, work: impl FnOnce(&mut Part) -> T) -> T {
        self.with_part(part_of(key), work)
    }

    #[inline]
    pub fn with_part<T>(&self, number: usize, work: impl FnOnce(&mut Part) -> T) -> T {
        let mut part = self.parts[number].0.lock().unwrap_or_else(PoisonError::into_inner);
        let before: *const [Place] = part.places();
        let result = work(&mut part);
        if !std::ptr::eq(before, part.places()) {
            let (address, places) = &self.whereabouts[number];
            address.store(part.places().as_ptr().addr(), Relaxed);
            places.store(part.places().len(), Relaxed);
        }
        result
    }

    #[inline]
    pub fn prefetch_entry(&self, key: &Key) {
        let (address, places) = &self.whereabouts[part_of(key)];
        let first = std::ptr::without_provenance::<Place>(address.load(Relaxed));
        let place = first.wrapping_add(home(key.position(), places.load(Relaxed)));
        prefetch_to_write(&self.parts[part_of(key)]);
        prefetch_run(place);
    }

    #[inline]
    pub fn prefetch_found<'k>(&self, keys: impl Iterator<Item = Key<'k>> + Clone) {
        let parts = keys
            .filter_map(|key| Some((self.parts[part_of(&key)].0.try_lock().ok()?, key.position())));
        if parts.clone().fold(false, |is_deeper, (part, at)| part.prefetch_name(at) || is_deeper) {
            parts.for_each(|(part, at)| part.prefetch_readers(at));
        }
    }

    /// Returns how many keys there were. They are freed in steps.
    pub fn clear(&self) -> usize {
        let clear = |number| {
            let part = self.with_part(number, std::mem::take);
            let keys = part.len();
            garbage::discard(part);
            keys
        };
        (0..PARTS).map(clear).sum()
    }

    pub fn keys_and_items(&self) -> (usize, usize) {
        (0..PARTS).fold((0, 0), |(keys, items), number| {
            self.with_part(number, |part| (keys + part.len(), items + part.items()))
        })
    }

    pub fn count_in(&self, keys: isize) {
        if keys != 0 {
            self.keys.fetch_add(keys, Relaxed);
        }
    }

    /// Removes up to `budget` of the keys beyond `keys_max`, and returns how many. They are counted out already.
    pub fn evict(
        &self,
        keys_max: usize,
        budget: usize,
        cursor: &mut EvictionCursor,
        mut evicted: impl FnMut(&[u8], &Readers),
    ) -> usize {
        /// A part loses one in so many of its keys before the next one has its turn, so that all keys have the same chance.
        const SHARE: usize = 64;
        let excess = |keys: isize| (keys.max(0) as usize).saturating_sub(keys_max).min(budget);
        // Counted out first, or two cores would evict for the same excess.
        let less = |keys| (keys_max > 0 && excess(keys) > 0).then(|| keys - excess(keys) as isize);
        let wanted = self.keys.fetch_update(Relaxed, Relaxed, less).map_or(0, excess);
        let (mut left, mut parts_in_vain) = (wanted, 0);
        while left > 0 && parts_in_vain <= PARTS {
            self.with_part(cursor.part, |part| {
                let count = part.len().div_ceil(SHARE).saturating_sub(cursor.evicted).min(left);
                if count > 0 {
                    part.evict(count, &mut cursor.random, &mut evicted);
                    (left, cursor.evicted, parts_in_vain) =
                        (left - count, cursor.evicted + count, 0);
                }
            });
            if left > 0 {
                (cursor.part, cursor.evicted) = ((cursor.part + 1) % PARTS, 0);
                parts_in_vain += 1;
            }
        }
        self.count_in(left as isize);
        wanted - left
    }
}

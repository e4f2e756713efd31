//! The tracking table, which all workers share: partitions ([`TablePartition`]), each behind a
//! mutex, and the limit on the number of keys.
//!
//! The keys of a stripe are spread over a few partitions. If they were spread over all, a departing
//! slot would require searching every partition. If they were all in one, keys with the same hash
//! tag would create a partition that is slow to resize.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicIsize, AtomicUsize};
use std::sync::{Mutex, PoisonError};

use ringfort_resp::slot::STRIPES;
use ringfort_store::number_set::NumberSet;
use ringfort_store::{Key, garbage, prefetch_to_write};

use super::partition::{PartitionCell, TablePartition, home, prefetch_run};
use super::readers::Readers;

pub(super) const PARTS: usize = STRIPES;
const PARTS_OF_STRIPE: usize = 16;

/// The client-side caching tracking table, which maps keys to the clients that have read them. It
/// is cache-line aligned, because most event loop iterations write its key count.
#[repr(align(64))]
pub(super) struct TrackingTable {
    /// The number of keys in the client-side caching tracking table, as of each worker's last event
    /// loop iteration.
    keys: AtomicIsize,
    parts: [Locked; PARTS],
    cell_arrays: [CellArray; PARTS],
}

/// Where a partition's cells are, for prefetching them and for skipping an empty partition without
/// its mutex. It rarely changes.
#[derive(Default)]
struct CellArray {
    address: AtomicUsize,
    len: AtomicUsize,
}

#[derive(Default)]
#[repr(align(128))]
struct Locked(Mutex<TablePartition>);

/// The point at which a worker continues to remove keys from the tracking table when it exceeds
/// `tracking-table-max-keys`.
pub(super) struct EvictionCursor {
    part: usize,
    /// The number of keys removed from the tracking table's current partition to enforce
    /// `tracking-table-max-keys`.
    evicted: usize,
    random: u64,
}

impl EvictionCursor {
    pub fn new(worker: usize) -> EvictionCursor {
        EvictionCursor { part: worker * 97 % PARTS, evicted: 0, random: worker as u64 + 1 }
    }
}

/// Returns the partitions of the client-side caching tracking table that hold the keys of these
/// stripes.
pub fn parts_of(stripes: &NumberSet) -> NumberSet {
    stripes
        .iter()
        .flat_map(|stripe| stripe..stripe + PARTS_OF_STRIPE)
        .map(|part| part % PARTS)
        .collect()
}

#[inline]
fn part_of(key: &Key) -> usize {
    (key.slot.stripe() + key.hash as usize % PARTS_OF_STRIPE) % PARTS
}

impl Default for TrackingTable {
    fn default() -> TrackingTable {
        TrackingTable {
            keys: AtomicIsize::new(0),
            parts: std::array::from_fn(|_| Locked::default()),
            cell_arrays: std::array::from_fn(|_| CellArray::default()),
        }
    }
}

impl TrackingTable {
    #[inline]
    pub fn with_part_of<T>(&self, key: &Key, work: impl FnOnce(&mut TablePartition) -> T) -> T {
        self.with_part(part_of(key), work)
    }

    #[inline]
    pub fn with_part<T>(&self, number: usize, work: impl FnOnce(&mut TablePartition) -> T) -> T {
        let mut part = self.parts[number].0.lock().unwrap_or_else(PoisonError::into_inner);
        let before: *const [PartitionCell] = part.places();
        let result = work(&mut part);
        if !std::ptr::eq(before, part.places()) {
            let CellArray { address, len } = &self.cell_arrays[number];
            address.store(part.places().as_ptr().addr(), Relaxed);
            len.store(part.places().len(), Relaxed);
        }
        result
    }

    #[inline]
    pub fn prefetch_entry(&self, key: &Key) {
        let CellArray { address, len } = &self.cell_arrays[part_of(key)];
        let first = std::ptr::without_provenance::<PartitionCell>(address.load(Relaxed));
        let place = first.wrapping_add(home(key.position(), len.load(Relaxed)));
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

    /// Empties the client-side caching tracking table and returns the number of keys it had. Their
    /// memory is freed incrementally.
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
        (self.sum_over_parts(TablePartition::len), self.sum_over_parts(TablePartition::items))
    }

    pub fn memory_bytes(&self) -> usize {
        self.sum_over_parts(TablePartition::memory_bytes)
    }

    fn sum_over_parts(&self, figure: impl Fn(&TablePartition) -> usize) -> usize {
        // Most nodes track nothing, and locking every partition would be a tenth of INFO's cost.
        let has_cells = |number: &usize| self.cell_arrays[*number].len.load(Relaxed) > 0;
        (0..PARTS).filter(has_cells).map(|number| self.with_part(number, |part| figure(part))).sum()
    }

    pub fn add_to_key_count(&self, keys: isize) {
        if keys != 0 {
            self.keys.fetch_add(keys, Relaxed);
        }
    }

    /// Removes up to `budget` of the keys by which the tracking table exceeds `keys_max`
    /// (`tracking-table-max-keys`, or 0 for no limit), passes each with its readers to `evicted`,
    /// and returns their number. Also subtracts that number from the shared key count.
    pub fn evict(
        &self,
        keys_max: usize,
        budget: usize,
        cursor: &mut EvictionCursor,
        mut evicted: impl FnMut(&[u8], &Readers),
    ) -> usize {
        /// When `tracking-table-max-keys` is enforced, each partition of the tracking table loses
        /// one in this many of its keys before the next one's turn, so that all keys are equally
        /// likely to be removed.
        const SHARE: usize = 64;
        let excess = |keys: isize| (keys.max(0) as usize).saturating_sub(keys_max).min(budget);
        // Reduce the count first, or two workers would evict for the same excess.
        let less = |keys| (keys_max > 0 && excess(keys) > 0).then(|| keys - excess(keys) as isize);
        #[allow(deprecated, reason = "its new name, `try_update`, needs Rust 1.95")]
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
        self.add_to_key_count(left as isize);
        wanted - left
    }
}

//! Top-K: the most frequent items of a stream. Rows of buckets estimate counts, and a heap holds
//! the items with the highest estimates.
//!
//! An item that meets another item's bucket decrements it with a probability that falls with its
//! count. The random numbers come from a generator whose state is part of the value, so replicas
//! draw the same ones.
//!
//! Source: Gong et al., "HeavyKeeper: An Accurate Algorithm for Finding Top-k Elephant Flows",
//! 2018.

pub mod commands;
mod format;
mod heap;

use ringfort_collections::defrag::{Defragment, Mover};
use ringfort_collections::murmur;
use ringfort_store::DropSome;
use ringfort_store::extension::{ExtensionType, ExtensionValue, Saved};

use self::heap::{Heap, Item};
use crate::paged::Paged;

pub(crate) const TYPE: ExtensionType =
    ExtensionType { name: "TopK-TYPE", version: 0, load: format::load, loader: None };

#[derive(Clone, Debug)]
struct TopK {
    width: u32,
    depth: u32,
    /// A bucket is decremented with the probability `decay ^ count`.
    decay: f64,
    /// `depth` rows of `width` [buckets](Bucket).
    buckets: Paged<u64>,
    heap: Heap,
    random_state: u64,
}

#[derive(Clone, Copy)]
struct Bucket {
    fingerprint: u32,
    count: u32,
}

impl Bucket {
    fn unpack(bits: u64) -> Bucket {
        Bucket { fingerprint: bits as u32, count: (bits >> 32) as u32 }
    }

    fn pack(self) -> u64 {
        u64::from(self.count) << 32 | u64::from(self.fingerprint)
    }
}

fn fingerprint(item: &[u8]) -> u32 {
    murmur::hash32(item, 1919)
}

impl TopK {
    /// Counts `increment` occurrences. Returns the item that this expels from the heap.
    fn add(&mut self, item: &[u8], increment: u32) -> Option<Item> {
        let (fingerprint, mut estimate) = (fingerprint(item), 0);
        for row in 0..self.depth {
            let index = self.index(item, row);
            let mut bucket = Bucket::unpack(self.buckets.get(index));
            if bucket.count == 0 || bucket.fingerprint == fingerprint {
                bucket = Bucket { fingerprint, count: bucket.count.saturating_add(increment) };
            } else {
                bucket = self.contest(bucket, Bucket { fingerprint, count: increment });
            }
            if bucket.fingerprint == fingerprint {
                estimate = estimate.max(bucket.count);
            }
            *self.buckets.get_mut(index) = bucket.pack();
        }
        self.heap.offer(item, fingerprint, estimate)
    }

    /// Lets each occurrence of `challenger` try to decrement `holder`. The one that empties the
    /// bucket takes it, together with those that are left.
    fn contest(&mut self, mut holder: Bucket, challenger: Bucket) -> Bucket {
        let mut probability = power(self.decay, holder.count);
        for left in (1..=challenger.count).rev() {
            if probability < f64::EPSILON {
                break;
            }
            if self.random() < probability {
                holder.count -= 1;
                if holder.count == 0 {
                    return Bucket { count: left, ..challenger };
                }
                probability = power(self.decay, holder.count);
            }
        }
        holder
    }

    /// Returns a number in [0, 1) from SplitMix64.
    fn random(&mut self) -> f64 {
        self.random_state = self.random_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.random_state;
        bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((bits ^ bits >> 31) >> 11) as f64 / (1u64 << 53) as f64
    }

    fn count(&self, item: &[u8]) -> u32 {
        let fingerprint = fingerprint(item);
        let floor =
            if self.heap.contains(item, fingerprint) { self.heap.lowest_count() } else { 0 };
        (0..self.depth)
            .map(|row| Bucket::unpack(self.buckets.get(self.index(item, row))))
            .filter(|bucket| bucket.fingerprint == fingerprint && bucket.count >= floor)
            .fold(0, |count, bucket| count.max(bucket.count))
    }

    fn index(&self, item: &[u8], row: u32) -> usize {
        row as usize * self.width as usize + (murmur::hash32(item, row) % self.width) as usize
    }
}

/// Unlike `f64::powi`, this has the same result on every platform.
fn power(mut base: f64, mut exponent: u32) -> f64 {
    let mut result = 1.0;
    while exponent > 0 {
        if exponent % 2 == 1 {
            result *= base;
        }
        (base, exponent) = (base * base, exponent / 2);
    }
    result
}

impl ExtensionValue for TopK {
    fn extension_type(&self) -> &'static ExtensionType {
        &TYPE
    }

    fn memory_bytes(&self) -> usize {
        self.buckets.memory_bytes() + self.heap.memory_bytes()
    }

    fn expanded_bytes(&self) -> usize {
        self.buckets.expanded_bytes() + self.heap.memory_bytes()
    }

    fn save(&self) -> Vec<Saved> {
        format::save(self)
    }
}

impl Defragment for TopK {
    fn defragment(&mut self, mover: &mut Mover) {
        self.buckets.defragment(mover);
        self.heap.defragment(mover);
    }
}

impl DropSome for TopK {
    fn drop_some(&mut self, budget: usize) -> bool {
        self.buckets.drop_some(budget) || self.heap.drop_some(budget)
    }
}

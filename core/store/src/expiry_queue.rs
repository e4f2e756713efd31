//! A queue of the keys of a stripe that expire soonest. It gives active expiry a constant amortised
//! cost per key, without an index of all keys that have a TTL.
//!
//! When a stripe has an expired key and no queue, its expiry times are sampled to choose a
//! **horizon**: a time before which about an eighth of the keys expire. A scan, in bounded steps,
//! then queues the time and position of every entry that expires before the horizon. Expiry is
//! served from the queue until the horizon has passed. By then an eighth of the keys have expired
//! or been rewritten, which pays for the next scan. The queue costs about one byte per key with a
//! TTL.
//!
//! Invariant: once the scan has passed it, an entry that expires before the horizon has an item
//! with its position and a time no later than its own. An item is only a hint. Deleting a key or
//! extending its TTL leaves the item in place; when it becomes due, it is dropped or queued again.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use ringfort_resp::slot::STRIPE_SLOTS;

use super::counters::StripeCounters;
use super::entry::{EntryRef, OwnedEntry};
use super::stripe_tables::StripeTables;
use crate::Hasher;

/// The bit offset of the expiry time in a 64-bit item of the active expiry queue. From high bits to
/// low, an item holds a time, a hash table index and the key's hash position.
const TIME_SHIFT: u32 = u32::BITS + STRIPE_SLOTS.ilog2();

/// The range of times that the active expiry queue can encode, in milliseconds (about 18 hours). It
/// ends at the horizon, the time before which expiring keys are queued.
const SPAN_MS: i64 = 1 << (u64::BITS - TIME_SHIFT);

/// Active expiry samples this many runs of `WINDOW_ENTRIES` consecutive entries to choose its
/// horizon, the time before which expiring keys are queued.
const SAMPLE_WINDOWS: usize = 8;
const WINDOW_ENTRIES: usize = 8;

pub(super) struct ExpiryQueue {
    items: BinaryHeap<Reverse<u64>>,
    /// Keys that expire before this time are put in the active expiry queue. In milliseconds since
    /// the Unix epoch.
    horizon: i64,
    /// The hash table index and hash position at which the scan that fills the active expiry queue
    /// continues; `None` once it is complete.
    scan: Option<(usize, u32)>,
}

/// An unpacked item of the queue: the entries at `position` in the stripe's hash table number
/// `table` must be examined after the time `at`.
struct Item {
    table: usize,
    position: u32,
    at: i64,
}

/// The limits and the progress of one step of active expiry.
pub(super) struct ExpiryStep {
    /// The current time of a step of active expiry, in Unix milliseconds. Keys that expire before
    /// it are removed.
    pub(super) now: i64,
    /// A step of active expiry ends after examining this many entries. It may exceed that by up to
    /// one hash table segment.
    pub(super) limit: usize,
    pub(super) looked_at: usize,
    pub(super) removed: Vec<OwnedEntry>,
}

impl ExpiryStep {
    pub(super) fn is_over(&self) -> bool {
        self.looked_at >= self.limit
    }
}

/// Returns the number of keys that a scan of a stripe aims to put in the active expiry queue. A
/// scan also reads the buckets of keys without a TTL, so it queues a larger fraction if those are
/// the majority.
fn target_len(counters: &StripeCounters) -> usize {
    (counters.expiring.get() / 8).max(counters.len.get() / 64).max(16)
}

/// Tells a stripe's active expiry queue that an entry of hash table number `table` expires at `at`.
/// Call it when the entry gets a TTL or its expiry time moves earlier. `position` returns the key's
/// hash position, and is called only if the entry has to be queued.
#[inline]
pub(super) fn schedule(
    stripe: &mut StripeTables,
    counters: &StripeCounters,
    table: usize,
    at: i64,
    position: impl FnOnce(&StripeTables) -> u32,
) {
    counters.expires_at(at);
    if stripe.expiry_queue.as_ref().is_some_and(|queue| at < queue.horizon) {
        let position = position(stripe);
        enqueue(stripe, counters, table, position, at);
    }
}

#[inline(never)]
fn enqueue(
    stripe: &mut StripeTables,
    counters: &StripeCounters,
    table: usize,
    position: u32,
    at: i64,
) {
    let bytes = stripe.expiry_queue_bytes();
    match &mut stripe.expiry_queue {
        Some(queue) if queue.items.len() < 3 * target_len(counters) => {
            queue.push(table, position, at)
        }
        // These writes have overfilled the queue, so drop it. They amortise the cost of another
        // scan.
        queue => *queue = None,
    }
    counters.table_bytes.change(bytes, stripe.expiry_queue_bytes());
}

/// Runs active expiry on one stripe: moves its expired entries to `step.removed`. Finds them
/// through the stripe's queue of soon-expiring keys, which it builds by scanning the tables when
/// needed. Returns `false` if the step's budget ran out before the stripe was finished.
pub(super) fn expire(
    stripe: &mut StripeTables,
    hasher: &Hasher,
    counters: &StripeCounters,
    step: &mut ExpiryStep,
) -> bool {
    let bytes = stripe.expiry_queue_bytes();
    let mut queue = stripe.expiry_queue.take().and_then(|mut queue| {
        let is_current = queue.scan.is_some() || queue.horizon >= step.now;
        (is_current && queue.serve(stripe, hasher, counters, step)).then_some(queue)
    });
    let mut is_done = true;
    if queue.is_none() && counters.expiring.get() == 0 {
        counters.set_next_expiry(i64::MAX);
    } else {
        let queue = queue.get_or_insert_with(|| ExpiryQueue::new(stripe, counters, step));
        queue.continue_scan(stripe, hasher, counters, step);
        // If the horizon passed during the scan, continue in the next pass, so that this stripe
        // does not starve the others.
        is_done = queue.scan.is_none() && queue.next_time() >= step.now.min(queue.horizon);
        if queue.scan.is_none() {
            counters.set_next_expiry(queue.next_time());
        }
    }
    stripe.expiry_queue = queue;
    counters.table_bytes.change(bytes, stripe.expiry_queue_bytes());
    is_done
}

impl ExpiryQueue {
    /// Creates a stripe's empty active expiry queue, and chooses its horizon: the time before which
    /// expiring keys will be queued. The scan that fills it has not started. The stripe must have
    /// entries with a TTL.
    fn new(
        stripe: &StripeTables,
        counters: &StripeCounters,
        step: &mut ExpiryStep,
    ) -> Box<ExpiryQueue> {
        let expiring = counters.expiring.get();
        let target = target_len(counters);
        let mut horizon = i64::MAX;
        if target < expiring {
            let mut times = Vec::with_capacity(SAMPLE_WINDOWS * WINDOW_ENTRIES);
            let count = WINDOW_ENTRIES.min(expiring / SAMPLE_WINDOWS);
            let mut random = step.now as u64 | 1;
            for window in 0..SAMPLE_WINDOWS {
                let index = window * expiring / SAMPLE_WINDOWS;
                let mut note = |entry: EntryRef<'_>| times.extend(entry.expire_at());
                stripe.sample(index, count, true, &mut random, &mut note);
            }
            step.looked_at += times.len();
            let rank = times.len() * target / expiring;
            let (_, time_at_rank, _) = times.select_nth_unstable(rank);
            horizon = *time_at_rank;
        }
        Box::new(ExpiryQueue {
            items: BinaryHeap::with_capacity(expiring.min(target + target / 2)),
            horizon: horizon.clamp(step.now, step.now.saturating_add(SPAN_MS - 1)),
            scan: Some((0, 0)),
        })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<ExpiryQueue>() + self.items.capacity() * size_of::<u64>()
    }

    /// Returns the time to which the times in the active expiry queue's items are relative. Items
    /// at or before this time are always due.
    fn origin(&self) -> i64 {
        self.horizon.saturating_sub(SPAN_MS)
    }

    fn push(&mut self, table: usize, position: u32, at: i64) {
        let time = at.saturating_sub(self.origin()).max(0) as u64;
        let item = time << TIME_SHIFT | (table as u64) << u32::BITS | u64::from(position);
        self.items.push(Reverse(item));
    }

    /// Unpacks an item of the active expiry queue into its hash table index, hash position and
    /// expiry time.
    fn decode(&self, item: u64) -> Item {
        let time = (item >> TIME_SHIFT) as i64;
        let at = if time == 0 { i64::MIN } else { self.origin() + time };
        Item { table: (item >> u32::BITS) as usize % STRIPE_SLOTS, position: item as u32, at }
    }

    /// Returns a lower bound for the expiry times of all entries in the stripe. Valid only once the
    /// scan that fills the active expiry queue is complete.
    fn next_time(&self) -> i64 {
        self.items.peek().map_or(self.horizon, |Reverse(item)| self.decode(*item).at)
    }

    /// Pops the due items of a stripe's active expiry queue and removes their expired entries.
    /// Returns `false` if the clock has moved back beyond the range that items can express, which
    /// makes the queue useless.
    fn serve(
        &mut self,
        stripe: &mut StripeTables,
        hasher: &Hasher,
        counters: &StripeCounters,
        step: &mut ExpiryStep,
    ) -> bool {
        let now = step.now;
        let positions = stripe.positions(hasher);
        while !step.is_over()
            && self.next_time() < now
            && let Some(Reverse(item)) = self.items.pop()
        {
            let Item { table, position, .. } = self.decode(item);
            step.looked_at += 1;
            // Several keys may share the position.
            let mut renewed_at = self.horizon;
            let mut is_due = |entry: EntryRef<'_>| {
                let Some(at) = entry.expire_at() else { return false };
                if at >= now && at < renewed_at && positions.of(entry.key()) == position {
                    renewed_at = at;
                }
                at < now
            };
            while let Some(place) = stripe.tables[table].find_by(position, &mut is_due) {
                let entry = stripe.change(counters, table, |table| table.remove(place, positions));
                step.removed.push(entry);
            }
            if renewed_at <= self.origin() {
                return false;
            }
            if renewed_at < self.horizon {
                self.push(table, position, renewed_at);
            }
        }
        true
    }

    /// Continues the scan that fills a stripe's active expiry queue, one hash table segment at a
    /// time: removes expired entries, and queues those that expire before the queue's cutoff time
    /// (its horizon).
    fn continue_scan(
        &mut self,
        stripe: &mut StripeTables,
        hasher: &Hasher,
        counters: &StripeCounters,
        step: &mut ExpiryStep,
    ) {
        let positions = stripe.positions(hasher);
        while !step.is_over()
            && let Some((number, from)) = self.scan
        {
            let mut note = |entry: EntryRef<'_>, at: i64| {
                if at < self.horizon {
                    self.push(number, positions.of(entry.key()), at);
                }
            };
            let next = stripe.change(counters, number, |table| {
                table.expire_segment(from, positions, step, &mut note)
            });
            self.scan = match next {
                Some(position) => Some((number, position)),
                None => (number + 1 < stripe.tables.len()).then_some((number + 1, 0)),
            };
            if self.scan.is_none() && self.items.len() < self.items.capacity() / 2 {
                self.items.shrink_to_fit();
            }
        }
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn check_invariants(&self, stripe: &StripeTables, hasher: &Hasher) {
        let mut queued = std::collections::HashMap::new();
        for Item { table, position, at } in
            self.items.iter().map(|Reverse(item)| self.decode(*item))
        {
            let earliest = queued.entry((table, position)).or_insert(at);
            *earliest = at.min(*earliest);
        }
        for (number, table) in stripe.tables.iter().enumerate() {
            table.for_each(&mut |entry| {
                let address = (number, stripe.positions(hasher).of(entry.key()));
                if let Some(at) = entry.expire_at().filter(|at| *at < self.horizon)
                    && self.scan.is_none_or(|next| address < next)
                {
                    assert!(queued.get(&address).is_some_and(|time| *time <= at), "{entry:?}");
                }
            });
        }
    }
}

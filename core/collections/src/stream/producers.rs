//! The deduplication state of idempotent XADD: for each producer, the idempotent IDs (IIDs) of its
//! recent messages, and the entries that they became.
//!
//! A record expires a fixed time after the timestamp in its entry's ID. Expired records are hidden
//! at once, and removed when later entries are added, so that replicas remove the same ones.
//!
//! Cloning costs one step per producer. The first write to a shared producer copies its records.
//!
//! Source of the rules: redis.io on idempotent message processing; checked against redis-server
//! 8.8.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use super::id::StreamId;
use super::memory::tree_bytes;
use crate::cow::COUNTS_BYTES;

/// The number of expired records that one added entry removes at most, which bounds its latency.
const EXPIRED_PER_STEP: usize = 64;

/// How long and how many records a stream keeps (XCFGSET).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerLimits {
    pub duration_seconds: u64,
    /// The maximum number of records per producer.
    pub records_max: u64,
}

impl ProducerLimits {
    pub const DEFAULT: ProducerLimits = ProducerLimits { duration_seconds: 100, records_max: 100 };
    pub const MAX: ProducerLimits =
        ProducerLimits { duration_seconds: 86_400, records_max: 10_000 };

    fn has_expired(&self, id: StreamId, now_ms: u64) -> bool {
        id.ms.saturating_add(self.duration_seconds * 1000) <= now_ms
    }
}

#[derive(Clone, Debug)]
pub struct Producers {
    limits: ProducerLimits,
    /// The number of records ever made.
    pub added: u64,
    /// The number of messages that were recognized as duplicates.
    pub duplicates: u64,
    /// No producer is without records.
    by_name: BTreeMap<Arc<[u8]>, Arc<Producer>>,
    /// Each producer's name, ordered by the entry of its oldest record.
    by_age: BTreeSet<(StreamId, Arc<[u8]>)>,
    /// The sum of [`Producer::memory_bytes`] and the names' bytes over all producers.
    bytes: usize,
}

/// The records of one producer.
#[derive(Clone, Debug, Default)]
pub struct Producer {
    /// The records, oldest first.
    queue: VecDeque<(Arc<[u8]>, StreamId)>,
    by_iid: BTreeMap<Arc<[u8]>, StreamId>,
    iid_bytes: usize,
}

impl Default for Producers {
    fn default() -> Producers {
        Producers::new(ProducerLimits::DEFAULT)
    }
}

impl Producers {
    /// Creates an empty state. `limits` must be between 1 and [`ProducerLimits::MAX`].
    pub fn new(limits: ProducerLimits) -> Producers {
        let (by_name, by_age) = Default::default();
        Producers { limits, added: 0, duplicates: 0, by_name, by_age, bytes: 0 }
    }

    pub fn limits(&self) -> ProducerLimits {
        self.limits
    }

    /// Whether this is the state of a stream that has never used idempotent XADD.
    pub fn is_unused(&self) -> bool {
        self.limits == ProducerLimits::DEFAULT
            && (self.added, self.duplicates) == (0, 0)
            && self.by_name.is_empty()
    }

    /// The number of producers, including those with only expired records.
    pub fn count(&self) -> usize {
        self.by_name.len()
    }

    /// Iterates over the producers sorted by name, starting at `start`.
    pub fn iter_from(&self, start: Bound<&[u8]>) -> impl Iterator<Item = (&[u8], &Producer)> {
        let producers = self.by_name.range::<[u8], _>((start, Bound::Unbounded));
        producers.map(|(name, producer)| (&name[..], &**producer))
    }

    /// Returns the entry that the producer's message `iid` became, unless its record has expired.
    pub fn find(&self, producer: &[u8], iid: &[u8], now_ms: u64) -> Option<StreamId> {
        let id = *self.by_name.get(producer)?.by_iid.get(iid)?;
        (!self.limits.has_expired(id, now_ms)).then_some(id)
    }

    /// Counts the producers and the records that have not expired. O(producers).
    pub fn tracked(&self, now_ms: u64) -> (usize, usize) {
        let live = self.by_name.values().map(|producer| {
            let queue = &producer.queue;
            queue.len() - queue.partition_point(|(_, id)| self.limits.has_expired(*id, now_ms))
        });
        live.fold((0, 0), |(producers, records), live| (producers + live.min(1), records + live))
    }

    /// Records that the producer's message `iid` became the entry `id`. This replaces an earlier
    /// record of `iid`, and removes the producer's oldest record if it has too many.
    pub fn record(&mut self, producer: &[u8], iid: &[u8], id: StreamId) {
        self.added = self.added.saturating_add(1);
        let records_max = self.limits.records_max;
        self.change(producer, |producer| {
            producer.remove(iid);
            if producer.queue.len() as u64 >= records_max {
                producer.remove_at(0);
            }
            let iid: Arc<[u8]> = iid.into();
            producer.iid_bytes += COUNTS_BYTES + iid.len();
            producer.by_iid.insert(Arc::clone(&iid), id);
            producer.queue.push_back((iid, id));
        });
    }

    /// Removes some of the records that have expired at `now_ms`.
    pub fn expire_some(&mut self, now_ms: u64) {
        for _ in 0..EXPIRED_PER_STEP {
            let oldest = self.by_age.first().filter(|(id, _)| self.limits.has_expired(*id, now_ms));
            let Some((_, name)) = oldest.cloned() else { return };
            self.change(&name, |producer| producer.remove_at(0));
        }
    }

    /// Calls `f` to modify a producer, which is created or removed as needed.
    fn change(&mut self, name: &[u8], f: impl FnOnce(&mut Producer)) {
        let found = self.by_name.remove_entry(name);
        let (name, mut shared) = found.unwrap_or_else(|| (name.into(), Arc::default()));
        if let Some(&(_, oldest)) = shared.queue.front() {
            self.by_age.remove(&(oldest, Arc::clone(&name)));
            self.bytes -= COUNTS_BYTES + name.len() + shared.memory_bytes();
        }
        f(Arc::make_mut(&mut shared));
        if let Some(&(_, oldest)) = shared.queue.front() {
            self.by_age.insert((oldest, Arc::clone(&name)));
            self.bytes += COUNTS_BYTES + name.len() + shared.memory_bytes();
            self.by_name.insert(name, shared);
        }
    }

    /// Approximate allocated memory in bytes, counting shared parts in full. O(1).
    pub fn memory_bytes(&self) -> usize {
        size_of::<Producers>()
            + self.bytes
            + tree_bytes::<Arc<[u8]>, Arc<Producer>>(self.count())
            + tree_bytes::<(StreamId, Arc<[u8]>), ()>(self.count())
    }

    /// Frees about `budget` records and returns whether any remain. After the first call, no other
    /// method may be used.
    pub fn drop_some(&mut self, mut budget: usize) -> bool {
        while budget > 0
            && let Some((_, producer)) = self.by_name.pop_last()
        {
            self.by_age.pop_last();
            budget = budget.saturating_sub(producer.queue.len());
        }
        !self.by_name.is_empty()
    }
}

impl Producer {
    /// Iterates over the IIDs and their entries, oldest first.
    pub fn records(&self) -> impl ExactSizeIterator<Item = (&[u8], StreamId)> {
        self.queue.iter().map(|(iid, id)| (&iid[..], *id))
    }

    fn remove(&mut self, iid: &[u8]) {
        if self.by_iid.contains_key(iid)
            && let Some(index) = self.queue.iter().position(|(other, _)| **other == *iid)
        {
            self.remove_at(index);
        }
    }

    fn remove_at(&mut self, index: usize) {
        if let Some((iid, _)) = self.queue.remove(index) {
            self.by_iid.remove(&iid);
            self.iid_bytes -= COUNTS_BYTES + iid.len();
        }
    }

    /// Uses the queue's length, because a copy has another capacity.
    fn memory_bytes(&self) -> usize {
        COUNTS_BYTES
            + size_of::<Producer>()
            + self.iid_bytes
            + self.queue.len() * size_of::<(Arc<[u8]>, StreamId)>()
            + tree_bytes::<Arc<[u8]>, StreamId>(self.queue.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(ms: u64) -> StreamId {
        StreamId::new(ms, 0)
    }

    #[test]
    fn records_are_limited_by_number_and_age() {
        let mut producers = Producers::new(ProducerLimits { duration_seconds: 1, records_max: 2 });
        let empty_bytes = producers.memory_bytes();
        for (ms, iid) in [(10, b"a"), (20, b"b"), (30, b"c")] {
            producers.record(b"p", iid, id(ms));
        }
        producers.record(b"q", b"a", id(40));
        let found = |now| [b"a", b"b", b"c"].map(|iid| producers.find(b"p", iid, now));
        assert_eq!(found(1019), [None, Some(id(20)), Some(id(30))]);
        assert_eq!(found(1020), [None, None, Some(id(30))]);
        assert_eq!([1019, 1020, 1030].map(|now| producers.tracked(now)), [(2, 3), (2, 2), (1, 1)]);
        producers.expire_some(1030);
        assert_eq!(producers.count(), 1);
        producers.expire_some(1040);
        assert_eq!((producers.count(), producers.memory_bytes()), (0, empty_bytes));
    }

    #[test]
    fn clone_is_unaffected_by_later_records() {
        let mut producers = Producers::default();
        producers.record(b"p", b"a", id(1));
        let clone = producers.clone();
        producers.record(b"p", b"a", id(2));
        assert_eq!(
            [&clone, &producers].map(|it| it.find(b"p", b"a", 0)),
            [1, 2].map(|ms| Some(id(ms)))
        );
        assert_eq!(producers.tracked(0), (1, 1));
    }
}

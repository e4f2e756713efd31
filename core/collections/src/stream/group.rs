//! A consumer group: its read position, its consumers, and its pending entries (delivered but not
//! acknowledged).
//!
//! Each pending entry is stored twice: in the group with its delivery data, and as a bare ID in the
//! consumer that last received it. Only this module keeps the two in sync. Both are in
//! copy-on-write maps ([`SortedChunks`]), so the cost of cloning a group depends on its consumers,
//! not its pending entries.
//!
//! An entry that XNACK has **released** is pending without a consumer, and waits in a queue.
//!
//! Deliberately absent: the stream entries themselves (a pending entry may have been deleted),
//! clocks, and the logic of XCLAIM.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use super::id::StreamId;
use super::memory::tree_bytes;
use super::pending_ids::{PENDING_PER_CHUNK, PendingIds};
use crate::cow::COUNTS_BYTES;
use crate::sorted_chunks::SortedChunks;

type ReleaseQueue = SortedChunks<ConsumerId, StreamId, PENDING_PER_CHUNK>;
type DeliveryTimes = SortedChunks<(i64, StreamId), (), PENDING_PER_CHUNK>;

/// Identifies a consumer within its group. IDs are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerId(u64);

/// The placeholder consumer ID of a pending stream entry that has no consumer yet while an RDB is
/// loaded, between [`Group::add_unassigned_pending`] and [`Group::assign_pending`].
const UNASSIGNED: ConsumerId = ConsumerId(u64::MAX);

/// A released entry has this value plus its position in the release queue instead of a consumer,
/// so that [`Pending`] needs no further field.
const RELEASED: u64 = 1 << 63;

/// The delivery state of a stream entry that a consumer has not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The time at which a pending stream entry was last delivered, in milliseconds since the Unix
    /// epoch.
    pub delivered_at: i64,
    /// The number of times that a pending stream entry has been delivered.
    pub deliveries: u64,
    /// The consumer to which a pending stream entry was last delivered. Meaningless if the entry
    /// [is released](Pending::is_released).
    pub consumer: ConsumerId,
}

impl Pending {
    pub const DELIVERIES_MAX: u64 = i64::MAX as u64;

    /// Whether XNACK has released the entry, so that it has no consumer.
    pub fn is_released(&self) -> bool {
        self.consumer.0 >= RELEASED
    }

    /// The delivery count after one more delivery. It stops at the largest integer reply, which
    /// XNACK FATAL uses as a mark.
    pub fn next_deliveries(&self) -> u64 {
        self.deliveries.saturating_add(1).min(Pending::DELIVERIES_MAX)
    }

    /// Whether the entry has been idle for `min_idle` milliseconds at `now`. A released entry
    /// always has.
    pub fn is_idle(&self, min_idle: i64, now: i64) -> bool {
        min_idle == 0 || self.is_released() || now.saturating_sub(self.delivered_at) >= min_idle
    }
}

#[derive(Clone, Debug)]
pub struct Consumer {
    name: Arc<[u8]>,
    /// The time of a stream consumer's last attempt to read or claim, in milliseconds since the
    /// Unix epoch.
    pub seen_at: i64,
    /// The time of a stream consumer's last read or claim that returned an entry, or `None` if
    /// there was none.
    pub active_at: Option<i64>,
    pending: PendingIds,
}

impl Consumer {
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Returns a reference-counted handle to the consumer's name.
    pub fn shared_name(&self) -> Arc<[u8]> {
        Arc::clone(&self.name)
    }

    /// The number of entries pending for this consumer.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// Iterates over the IDs of this consumer's pending entries, in order.
    pub fn pending_ids(&self) -> impl DoubleEndedIterator<Item = StreamId> {
        self.pending_ids_in(..)
    }

    /// Iterates over the IDs in `range` of this consumer's pending entries, in order.
    pub fn pending_ids_in(
        &self,
        range: impl RangeBounds<StreamId>,
    ) -> impl DoubleEndedIterator<Item = StreamId> {
        self.pending.range(range)
    }

    fn memory_bytes(&self) -> usize {
        let name = COUNTS_BYTES + self.name.len();
        size_of::<Consumer>() + name + self.pending.memory_bytes()
    }
}

#[derive(Clone, Debug, Default)]
pub struct Group {
    /// The ID of the last stream entry delivered to the consumer group: its read position. Later
    /// entries have not been delivered.
    pub last_delivered_id: StreamId,
    /// A consumer group's read counter: the number of entries ever added to the stream up to
    /// `last_delivered_id`, or `None` if unknown.
    pub entries_read: Option<u64>,
    pending: SortedChunks<StreamId, Pending, PENDING_PER_CHUNK>,
    /// The released entries in the order of their release. `None` until the first one.
    released: Option<Box<ReleaseQueue>>,
    /// The entries that have a consumer, by delivery time. `None` until
    /// [`Group::index_delivery_times`], so that only users of XREADGROUP CLAIM pay for it.
    by_time: Option<Box<DeliveryTimes>>,
    names: BTreeMap<Arc<[u8]>, ConsumerId>,
    consumers: BTreeMap<ConsumerId, Box<Consumer>>,
    next_consumer: u64,
    /// The sum of [`Consumer::memory_bytes`] over all consumers.
    consumer_bytes: usize,
}

impl Group {
    pub fn new(last_delivered_id: StreamId, entries_read: Option<u64>) -> Self {
        Group { last_delivered_id, entries_read, ..Group::default() }
    }

    // Consumers.

    pub fn consumers_len(&self) -> usize {
        self.consumers.len()
    }

    /// Iterates over all consumers, sorted by name.
    pub fn consumers(&self) -> impl Iterator<Item = (ConsumerId, &Consumer)> {
        self.consumers_from(Bound::Unbounded)
    }

    /// Iterates over the consumers sorted by name, starting at `start`.
    pub fn consumers_from(
        &self,
        start: Bound<&[u8]>,
    ) -> impl Iterator<Item = (ConsumerId, &Consumer)> {
        let names = self.names.range::<[u8], _>((start, Bound::Unbounded));
        names.map(|(_, &id)| (id, self.consumer(id)))
    }

    /// Looks up a consumer by name.
    pub fn find_consumer(&self, name: &[u8]) -> Option<ConsumerId> {
        self.names.get(name).copied()
    }

    /// Returns the consumer `id`. Panics if it was removed.
    pub fn consumer(&self, id: ConsumerId) -> &Consumer {
        &self.consumers[&id]
    }

    /// Sets a stream consumer's seen time, that of its last attempt to read or claim, to `now`.
    /// Panics if it was removed.
    pub fn consumer_seen(&mut self, id: ConsumerId, now: i64) {
        self.consumer_mut(id).seen_at = now;
    }

    /// Sets a stream consumer's active time, when it last received an entry, to `now`. Panics if it
    /// was removed.
    pub fn consumer_active(&mut self, id: ConsumerId, now: i64) {
        self.consumer_mut(id).active_at = Some(now);
    }

    /// Creates a consumer that was seen at `now` and has not been active. Returns `None` if the
    /// name is taken.
    pub fn create_consumer(&mut self, name: &[u8], now: i64) -> Option<ConsumerId> {
        if self.names.contains_key(name) {
            return None;
        }
        let id = ConsumerId(self.next_consumer);
        self.next_consumer += 1;
        let name: Arc<[u8]> = name.into();
        let pending = PendingIds::None;
        let consumer = Consumer { name: Arc::clone(&name), seen_at: now, active_at: None, pending };
        self.consumer_bytes += consumer.memory_bytes();
        self.names.insert(name, id);
        self.consumers.insert(id, Box::new(consumer));
        Some(id)
    }

    /// Removes a consumer and its pending entries. Returns their number, or `None` if the consumer
    /// does not exist. Costs one map removal per pending entry.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let id = self.names.remove(name)?;
        let consumer = self.consumers.remove(&id).expect("a named consumer exists");
        self.consumer_bytes -= consumer.memory_bytes();
        for entry in consumer.pending_ids() {
            if let (Some(old), Some(by_time)) = (self.pending.remove(entry), &mut self.by_time) {
                by_time.remove((old.delivered_at, entry));
            }
        }
        Some(consumer.pending.len())
    }

    fn consumer_mut(&mut self, id: ConsumerId) -> &mut Consumer {
        self.consumers.get_mut(&id).expect("the consumer exists")
    }

    // Pending entries.

    /// The number of pending entries in the group.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// Returns the delivery state of entry `id`, if it is pending.
    pub fn pending(&self, id: StreamId) -> Option<&Pending> {
        self.pending.get(id)
    }

    /// Iterates over the pending entries in `range`, in order.
    pub fn pending_in(
        &self,
        range: impl RangeBounds<StreamId>,
    ) -> impl DoubleEndedIterator<Item = (StreamId, &Pending)> {
        self.pending.range(range)
    }

    /// Iterates over one consumer's pending entries in `range`, in order. Panics if the consumer
    /// was removed.
    pub fn pending_of(
        &self,
        consumer: ConsumerId,
        range: impl RangeBounds<StreamId>,
    ) -> impl Iterator<Item = (StreamId, &Pending)> {
        self.consumer(consumer).pending_ids_in(range).map(|id| {
            (id, self.pending.get(id).expect("a consumer's pending entry is also in its group"))
        })
    }

    /// Adds or updates a pending entry, and assigns it to `pending.consumer`. Panics if that
    /// consumer was removed.
    pub fn set_pending(&mut self, id: StreamId, pending: Pending) {
        let old = self.pending.insert(id, pending);
        if let Some(by_time) = &mut self.by_time {
            if let Some(old) = old {
                by_time.remove((old.delivered_at, id));
            }
            by_time.insert((pending.delivered_at, id), ());
        }
        match old {
            Some(old) if old.consumer == pending.consumer => return,
            Some(old) => self.detach(&old, id),
            None => {}
        }
        self.change_pending_of(pending.consumer, |ids| ids.insert(id));
    }

    /// Returns the name of a pending entry's consumer, which is empty for a released entry.
    pub fn owner_name(&self, pending: &Pending) -> &[u8] {
        if pending.is_released() { b"" } else { self.consumer(pending.consumer).name() }
    }

    /// Adds a pending entry without a consumer, because an RDB lists all pending entries before the
    /// consumers. The group must not be used until every such entry is assigned. Returns `false` if
    /// `id` was already pending.
    pub fn add_unassigned_pending(
        &mut self,
        id: StreamId,
        delivered_at: i64,
        deliveries: u64,
    ) -> bool {
        self.pending
            .insert(id, Pending { delivered_at, deliveries, consumer: UNASSIGNED })
            .is_none()
    }

    /// Assigns an unassigned pending entry to `consumer`. Returns `false` if it is not pending or
    /// is already assigned.
    pub fn assign_pending(&mut self, id: StreamId, consumer: ConsumerId) -> bool {
        let pending = self.pending.get_mut(id).filter(|pending| pending.consumer == UNASSIGNED);
        let Some(pending) = pending else { return false };
        pending.consumer = consumer;
        self.change_pending_of(consumer, |ids| ids.insert(id));
        true
    }

    /// Marks an unassigned pending entry as released. Returns `false` if it is not pending or is
    /// already assigned.
    pub fn assign_released(&mut self, id: StreamId) -> bool {
        let pending = self.pending.get(id).filter(|pending| pending.consumer == UNASSIGNED);
        let Some(&Pending { deliveries, .. }) = pending else { return false };
        self.enqueue_released(id, deliveries);
        true
    }

    /// Sets the delivery time and count of an entry that is not released. Returns `false` if it is
    /// not pending.
    pub fn set_delivery(&mut self, id: StreamId, delivered_at: i64, deliveries: u64) -> bool {
        let Some(pending) = self.pending.get_mut(id) else { return false };
        if let Some(by_time) = &mut self.by_time {
            by_time.remove((pending.delivered_at, id));
            by_time.insert((delivered_at, id), ());
        }
        (pending.delivered_at, pending.deliveries) = (delivered_at, deliveries);
        true
    }

    /// Acknowledges the stream entry `id`: removes it from the pending entries of the group and of
    /// its consumer. Returns `false` if it was not pending.
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        let Some(pending) = self.pending.remove(id) else { return false };
        if let Some(by_time) = &mut self.by_time {
            by_time.remove((pending.delivered_at, id));
        }
        self.detach(&pending, id);
        true
    }

    /// Removes the entry `id` from its consumer, or from the release queue.
    fn detach(&mut self, pending: &Pending, id: StreamId) {
        match &mut self.released {
            Some(queue) if pending.is_released() => _ = queue.remove(pending.consumer),
            _ => self.change_pending_of(pending.consumer, |ids| ids.remove(id)),
        }
    }

    fn change_pending_of(&mut self, consumer: ConsumerId, change: impl FnOnce(&mut PendingIds)) {
        let ids = &mut self.consumers.get_mut(&consumer).expect("the consumer exists").pending;
        let before = ids.memory_bytes();
        change(ids);
        self.consumer_bytes = self.consumer_bytes + ids.memory_bytes() - before;
    }

    // Released and idle entries.

    pub fn released_len(&self) -> usize {
        self.released.as_ref().map_or(0, |queue| queue.len())
    }

    /// Iterates over the released entries, oldest release first, with their positions in the queue.
    pub fn released_from(
        &self,
        start: Bound<ConsumerId>,
    ) -> impl Iterator<Item = (ConsumerId, StreamId)> {
        let queue = self.released.iter().flat_map(move |it| it.range((start, Bound::Unbounded)));
        queue.map(|(position, id)| (position, *id))
    }

    /// Makes `id` pending without a consumer, at the end of the release queue.
    pub fn release(&mut self, id: StreamId, deliveries: u64) {
        self.acknowledge(id);
        self.enqueue_released(id, deliveries);
    }

    fn enqueue_released(&mut self, id: StreamId, deliveries: u64) {
        let queue = self.released.get_or_insert_default();
        let last = queue.range(..).next_back();
        let position = ConsumerId(last.map_or(RELEASED, |(last, _)| last.0 + 1));
        queue.insert(position, id);
        self.pending.insert(id, Pending { delivered_at: 0, deliveries, consumer: position });
    }

    /// Gives the released entries to a consumer with an empty name, for RDB types in which every
    /// pending entry has one. Their delivery time of 0 still lets any claim succeed.
    pub fn adopt_released(&mut self) {
        let ids: Vec<_> = self.released_from(Bound::Unbounded).map(|(_, id)| id).collect();
        for id in ids {
            let nameless = self.find_consumer(b"").or_else(|| self.create_consumer(b"", 0));
            if let (Some(consumer), Some(&old)) = (nameless, self.pending(id)) {
                self.set_pending(id, Pending { consumer, ..old });
            }
        }
    }

    pub fn has_delivery_time_index(&self) -> bool {
        self.by_time.is_some()
    }

    /// Starts to keep the pending entries sorted by delivery time. O(n log n) the first time.
    pub fn index_delivery_times(&mut self) {
        let all = &self.pending;
        self.by_time.get_or_insert_with(|| {
            let mut by_time = Box::<DeliveryTimes>::default();
            for (id, pending) in all.range(..).filter(|(_, pending)| !pending.is_released()) {
                by_time.insert((pending.delivered_at, id), ());
            }
            by_time
        });
    }

    /// Iterates over the entries that were last delivered at or before `time`: the released ones,
    /// whose time is 0, and then the others, oldest first. The others are only found after
    /// [`Group::index_delivery_times`].
    pub fn delivered_until(&self, time: i64) -> impl Iterator<Item = StreamId> {
        let released = self.released_from(Bound::Unbounded).take_while(move |_| time >= 0);
        let owned = self.by_time.iter().flat_map(move |it| it.range(..=(time, StreamId::MAX)));
        released.map(|(_, id)| id).chain(owned.map(|((_, id), ())| id))
    }

    // Memory.

    /// Approximate allocated memory in bytes, counting shared parts in full. O(1).
    pub fn memory_bytes(&self) -> usize {
        self.consumer_bytes
            + self.pending.memory_bytes()
            + self.released.as_ref().map_or(0, |queue| queue.memory_bytes())
            + self.by_time.as_ref().map_or(0, |by_time| by_time.memory_bytes())
            + tree_bytes::<Arc<[u8]>, ConsumerId>(self.names.len())
            + tree_bytes::<ConsumerId, Box<Consumer>>(self.consumers.len())
    }

    /// Frees about `budget` of a consumer group's pending entries or consumers and returns whether
    /// any remain. Subtracts the work done from `budget`. After the first call, no other method may
    /// be used.
    pub(super) fn drop_parts(&mut self, budget: &mut usize) -> bool {
        if self.pending.drop_some(budget)
            || self.released.as_mut().is_some_and(|queue| queue.drop_some(budget))
            || self.by_time.as_mut().is_some_and(|by_time| by_time.drop_some(budget))
        {
            return true;
        }
        while *budget > 0 {
            let Some(mut last) = self.consumers.last_entry() else {
                if self.names.pop_first().is_none() {
                    return false;
                }
                *budget -= 1;
                continue;
            };
            if last.get_mut().pending.drop_some(budget) {
                return true;
            }
            last.remove();
            *budget = budget.saturating_sub(1);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn id(seq: u64) -> StreamId {
        StreamId::new(1, seq)
    }

    /// A simple reference model of a stream consumer group, for tests.
    #[derive(Default)]
    struct Model {
        pending: BTreeMap<StreamId, (Vec<u8>, i64, u64)>,
        consumers: BTreeSet<Vec<u8>>,
    }

    impl Model {
        fn of(&self, name: &[u8]) -> Vec<StreamId> {
            self.pending
                .iter()
                .filter(|(_, (owner, ..))| owner == name)
                .map(|(&id, _)| id)
                .collect()
        }
    }

    fn check(group: &Group, model: &Model) {
        let consumers: Vec<_> = group.consumers().map(|(_, c)| c.name().to_vec()).collect();
        assert_eq!(consumers, model.consumers.iter().cloned().collect::<Vec<_>>());
        assert_eq!(group.consumers_len(), consumers.len());
        assert_eq!(group.pending_len(), model.pending.len());
        let all: Vec<_> = group
            .pending_in(StreamId::MIN..=StreamId::MAX)
            .map(|(id, p)| {
                let owner = group.consumer(p.consumer).name().to_vec();
                (id, (owner, p.delivered_at, p.deliveries))
            })
            .collect();
        assert_eq!(all, model.pending.clone().into_iter().collect::<Vec<_>>());
        let mut consumer_bytes = 0;
        for (number, consumer) in group.consumers() {
            assert_eq!(consumer.pending_len(), model.of(consumer.name()).len());
            assert_eq!(consumer.pending_ids().collect::<Vec<_>>(), model.of(consumer.name()));
            let range = id(5)..=id(20);
            let part: Vec<_> = group.pending_of(number, range.clone()).map(|(id, _)| id).collect();
            let mut expected = model.of(consumer.name());
            expected.retain(|id| range.contains(id));
            assert_eq!(part, expected);
            consumer_bytes += consumer.memory_bytes();
        }
        assert_eq!(group.consumer_bytes, consumer_bytes);
    }

    proptest! {
        #[test]
        fn group_matches_a_plain_model(
            steps in prop::collection::vec((0u8..8, 0u64..30, 0u8..4, any::<u16>()), 1..200),
        ) {
            let mut group = Group::new(StreamId::MIN, Some(0));
            let mut model = Model::default();
            for (step, seq, name, value) in steps {
                let name = vec![b'a' + name];
                let (at, deliveries) = (i64::from(value), u64::from(value) + 1);
                match step {
                    0 => {
                        let created = group.create_consumer(&name, at).is_some();
                        prop_assert_eq!(created, model.consumers.insert(name));
                    }
                    1 => {
                        let removed = group.remove_consumer(&name);
                        let expected =
                            model.consumers.remove(&name).then(|| model.of(&name).len());
                        prop_assert_eq!(removed, expected);
                        model.pending.retain(|_, (owner, ..)| *owner != name);
                    }
                    2 => {
                        let acknowledged = group.acknowledge(id(seq));
                        prop_assert_eq!(acknowledged, model.pending.remove(&id(seq)).is_some());
                    }
                    3 => {
                        let changed = group.set_delivery(id(seq), at, deliveries);
                        let expected = model.pending.get_mut(&id(seq));
                        prop_assert_eq!(changed, expected.is_some());
                        if let Some(pending) = expected {
                            (pending.1, pending.2) = (at, deliveries);
                        }
                    }
                    _ => {
                        let Some(consumer) = group.find_consumer(&name) else { continue };
                        group.set_pending(
                            id(seq),
                            Pending { delivered_at: at, deliveries, consumer },
                        );
                        model.pending.insert(id(seq), (name, at, deliveries));
                    }
                }
                check(&group, &model);
            }
            let clone = group.clone();
            let mut rounds = 0;
            while group.drop_parts(&mut 3) {
                rounds += 1;
                prop_assert!(rounds <= 100);
            }
            prop_assert_eq!(group.memory_bytes() - group.consumer_bytes, 0);
            check(&clone, &model);
        }
    }

    #[test]
    fn seen_and_active_times_are_kept_per_consumer() {
        let mut group = Group::new(id(1), None);
        let one = group.create_consumer(b"one", 5).unwrap();
        let two = group.create_consumer(b"two", 6).unwrap();
        group.consumer_seen(one, 8);
        group.consumer_active(two, 9);
        assert_eq!((group.consumer(one).seen_at, group.consumer(one).active_at), (8, None));
        assert_eq!((group.consumer(two).seen_at, group.consumer(two).active_at), (6, Some(9)));
        group.remove_consumer(b"one");
        assert_ne!(group.create_consumer(b"one", 5), Some(one));
    }

    proptest! {
        #[test]
        fn claim_order_follows_releases_and_delivery_times(
            steps in prop::collection::vec((0u8..6, 0u64..20, 1i64..9), 1..200),
        ) {
            let mut group = Group::new(StreamId::MIN, None);
            // Each pending entry with its sort key: the delivery time, then its rank among equals.
            let mut model = BTreeMap::new();
            for (number, (step, seq, at)) in (0u64..).zip(steps) {
                let found = group.find_consumer(b"c");
                let consumer = found.or_else(|| group.create_consumer(b"c", 0)).unwrap();
                match step {
                    0 => {
                        group.release(id(seq), 1);
                        model.insert(id(seq), (0, number));
                    }
                    1 => {
                        let was_pending = model.remove(&id(seq)).is_some();
                        prop_assert_eq!(group.acknowledge(id(seq)), was_pending);
                    }
                    2 if seq == 0 => {
                        group.remove_consumer(b"c");
                        model.retain(|_, (at, _)| *at == 0);
                    }
                    2 => group.index_delivery_times(),
                    3 if model.get(&id(seq)).is_some_and(|(at, _)| *at > 0) => {
                        group.set_delivery(id(seq), at, 2);
                        model.insert(id(seq), (at, seq));
                    }
                    _ => {
                        let pending = Pending { delivered_at: at, deliveries: 1, consumer };
                        group.set_pending(id(seq), pending);
                        model.insert(id(seq), (at, seq));
                    }
                }
            }
            group.index_delivery_times();
            let mut expected: Vec<_> =
                model.keys().copied().filter(|id| model[id].0 <= 5).collect();
            expected.sort_by_key(|id| model[id]);
            prop_assert_eq!(group.delivered_until(5).collect::<Vec<_>>(), expected);
            prop_assert_eq!(group.pending_len(), model.len());
        }
    }

    #[test]
    fn inverted_range_is_empty() {
        let mut group = Group::new(id(1), None);
        let consumer = group.create_consumer(b"c", 0).unwrap();
        group.set_pending(id(3), Pending { delivered_at: 0, deliveries: 1, consumer });
        assert_eq!(group.pending_in(id(9)..=id(1)).count(), 0);
        assert_eq!(group.pending_of(consumer, id(9)..=id(1)).count(), 0);
        assert_eq!(group.pending_of(consumer, id(1)..=id(9)).count(), 1);
    }

    #[test]
    fn memory_tracks_pending_entries() {
        let mut group = Group::new(id(1), None);
        assert_eq!(group.memory_bytes(), 0);
        let consumer = group.create_consumer(b"c", 0).unwrap();
        let pending = Pending { delivered_at: 0, deliveries: 1, consumer };
        group.set_pending(id(0), pending);
        assert_eq!(group.consumer(consumer).pending.memory_bytes(), 0);
        group.set_pending(id(1), pending);
        let two = group.memory_bytes();
        for seq in 0..1000 {
            group.set_pending(id(seq), pending);
        }
        let full = group.memory_bytes();
        assert!(full > two + 900 * (size_of::<Pending>() + 2 * size_of::<StreamId>()));
        (0..1000).for_each(|seq| assert!(group.acknowledge(id(seq))));
        // The capacity for four pending entries is kept for reuse.
        let entry_bytes = size_of::<Pending>() + 2 * size_of::<StreamId>();
        assert_eq!(group.memory_bytes(), two + 2 * entry_bytes);
    }

    #[test]
    fn clone_is_unaffected_by_changes_to_the_group() {
        let mut group = Group::new(id(1), None);
        let consumer = group.create_consumer(b"c", 0).unwrap();
        let other = group.create_consumer(b"d", 0).unwrap();
        let pending = Pending { delivered_at: 0, deliveries: 1, consumer };
        (0..1000).for_each(|seq| group.set_pending(id(seq), pending));
        let clone = group.clone();
        (0..500).for_each(|seq| assert!(group.acknowledge(id(seq))));
        (500..700)
            .for_each(|seq| group.set_pending(id(seq), Pending { consumer: other, ..pending }));
        (700..800).for_each(|seq| assert!(group.set_delivery(id(seq), 5, 2)));
        group.remove_consumer(b"c");
        assert_eq!(group.pending_len(), 200);
        assert!(clone.pending_in(..).eq((0..1000).map(|seq| (id(seq), &pending))));
        assert!(clone.pending_of(consumer, ..).eq(clone.pending_in(..)));
        assert_eq!(clone.consumer(other).pending_len(), 0);
    }
}

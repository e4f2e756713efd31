//! The node's subscriber counts, and the messages on their way to each worker's subscribers.
//!
//! - Channels are spread over **buckets**. Patterns and the channels of keyspace events concern many
//!   publishers, so each worker has a **copy** of their counts. A change locks all copies.
//! - Messages enter the **inboxes** of all their workers in one step. So all subscribers see one
//!   order, in which a message follows those that have caused it.
//! - A transaction or script counts the receivers of a message at once, for its reply, and **holds**
//!   the message until it commits. A subscription change that it has not counted comes after the
//!   unit, and is confirmed only then ([`Directory::poll_sent`]).
//!
//! Mutexes are locked in the order copies, buckets, order, inboxes; each kind by ascending index.
//!
//! This file is compiled twice: with std's mutexes for production, and with loom's in `model`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, PoisonError};
use std::task::{Poll, Waker};

use crossbeam_utils::CachePadded;
use ringfort_resp::slot::{STRIPES, slot_of};
use ringfort_resp::text::glob::{self, Case};
use ringfort_store::number_set::NumberSet;

use super::sync::Ordering::Relaxed;
use super::sync::{AtomicU64, Mutex, MutexGuard};
use super::{MessageReceivers, SubscriberCounts, SubscriptionKind, Version};
use crate::keyspace::notify::is_event_channel;

/// The approximate memory of a message, apart from its channel and payload.
pub const MESSAGE_OVERHEAD_BYTES: usize = 128;

pub struct Directory {
    /// Each worker's copy of the counts of patterns and event channels.
    copies: Box<[CachePadded<Mutex<SubscriberCounts>>]>,
    buckets: Box<[Arc<Mutex<Bucket>>]>,
    /// See [`Directory::lock_order`].
    order: Mutex<()>,
    /// By worker.
    inboxes: Box<[CachePadded<Mutex<Inbox>>]>,
    /// The number of subscription changes. It rises under the mutexes of the changed name.
    version: CachePadded<AtomicU64>,
}

type Inbox = VecDeque<Arc<Publication>>;

#[derive(Default)]
struct Bucket {
    counts: SubscriberCounts,
    /// The held messages, by their IDs.
    held: BTreeMap<u64, Unsent>,
    next_id: u64,
}

struct Unsent {
    publication: Arc<Publication>,
    /// The subscription changes that wait for it.
    wakers: Vec<Waker>,
}

/// A message whose receivers have been counted.
#[derive(Debug)]
pub struct Publication {
    pub kind: SubscriptionKind,
    pub channel: Box<[u8]>,
    pub message: Box<[u8]>,
    pub version: Version,
    pub workers: NumberSet,
    receivers: usize,
    /// Whether it may announce a write that is not durable yet, and so must wait like its reply.
    pub follows_write: bool,
    /// The number of `workers` that have delivered it.
    deliveries: AtomicU64,
}

impl Publication {
    pub fn bytes(&self) -> usize {
        self.channel.len() + self.message.len() + MESSAGE_OVERHEAD_BYTES
    }

    /// Records that one of its workers has delivered it. Returns whether that was the last.
    pub fn note_delivered(&self) -> bool {
        self.deliveries.fetch_add(1, Relaxed) + 1 == self.workers.len() as u64
    }

    fn concerns(&self, kind: SubscriptionKind, name: &[u8]) -> bool {
        match kind {
            SubscriptionKind::Pattern => {
                self.kind == SubscriptionKind::Channel
                    && glob::matches(name, &self.channel, Case::Sensitive)
            }
            _ => self.kind == kind && *self.channel == *name,
        }
    }
}

/// The receivers of one message.
#[derive(Clone, Copy)]
pub struct Audience<'c> {
    kind: SubscriptionKind,
    channel: &'c [u8],
    pub version: Version,
    pub counted: MessageReceivers,
}

impl Audience<'_> {
    /// Returns the receivers of an `earlier` message of the same unit, if that has the same channel.
    /// A subscription that has changed since then comes after the whole unit.
    pub fn of_earlier(mut self, earlier: &Publication) -> Option<Self> {
        self.version = earlier.version;
        self.counted.workers = earlier.workers;
        self.counted.receivers = earlier.receivers;
        (earlier.kind == self.kind && *earlier.channel == *self.channel).then_some(self)
    }

    /// Copies `message` for these receivers.
    pub fn address(&self, message: &[u8], follows_write: bool) -> Arc<Publication> {
        Arc::new(Publication {
            kind: self.kind,
            channel: self.channel.into(),
            message: message.into(),
            version: self.version,
            workers: self.counted.workers,
            receivers: self.counted.receivers,
            follows_write,
            deliveries: AtomicU64::new(0),
        })
    }
}

/// Keeps other publishers and subscription changes away from some channels.
#[must_use]
pub struct ChannelGuard<'d>(MutexGuard<'d, Bucket>);

/// A message of an unfinished unit. Dropping it lets the subscription changes behind it complete.
pub struct HeldMessage {
    pub publication: Arc<Publication>,
    bucket: Arc<Mutex<Bucket>>,
    id: u64,
}

impl Drop for HeldMessage {
    fn drop(&mut self) {
        let unsent = lock(&self.bucket).held.remove(&self.id);
        unsent.into_iter().flat_map(|unsent| unsent.wakers).for_each(Waker::wake);
    }
}

impl std::fmt::Debug for HeldMessage {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.publication.fmt(formatter)
    }
}

/// One worker's view of the subscriptions to keyspace events.
pub struct EventSubscriptions<'d> {
    copy: MutexGuard<'d, SubscriberCounts>,
    version: &'d AtomicU64,
}

impl EventSubscriptions<'_> {
    pub fn is_empty(&self) -> bool {
        self.copy.is_empty()
    }

    pub fn audience<'c>(&self, channel: &'c [u8]) -> Audience<'c> {
        let kind = SubscriptionKind::Channel;
        let counted = self.copy.audience(kind, channel);
        // Without receivers, an event must not read anything that other workers write.
        let version = if counted.receivers > 0 { self.version.load(Relaxed) } else { 0 };
        Audience { kind, channel, version: Version(version), counted }
    }
}

impl Directory {
    pub fn new(workers: usize) -> Directory {
        let buckets = (16 * (workers - 1)).clamp(1, STRIPES);
        Directory {
            copies: (0..workers).map(|_| CachePadded::default()).collect(),
            buckets: (0..buckets).map(|_| Arc::default()).collect(),
            order: Mutex::default(),
            inboxes: (0..workers).map(|_| CachePadded::default()).collect(),
            version: CachePadded::new(AtomicU64::new(0)),
        }
    }

    /// Counts one more subscriber on `worker`. Returns the first version that has it.
    pub fn add(&self, kind: SubscriptionKind, name: &[u8], worker: usize) -> Version {
        self.change(kind, name, |counts| counts.add(kind, name, worker))
    }

    /// Counts one subscriber fewer on `worker`. Returns the first version without it.
    pub fn remove(&self, kind: SubscriptionKind, name: &[u8], worker: usize) -> Version {
        self.change(kind, name, |counts| counts.remove(kind, name, worker))
    }

    fn change(
        &self,
        kind: SubscriptionKind,
        name: &[u8],
        change: impl Fn(&mut SubscriberCounts),
    ) -> Version {
        let next_version = || Version(self.version.fetch_add(1, Relaxed) + 1);
        if is_copied(kind, name) {
            let mut copies: Vec<_> = self.copies.iter().map(|copy| lock(copy)).collect();
            copies.iter_mut().for_each(|copy| change(copy));
            return next_version();
        }
        let mut bucket = lock(self.bucket_of(name));
        change(&mut bucket.counts);
        next_version()
    }

    /// Returns whether all messages for `name` that are older than `version` are in their inboxes.
    /// Otherwise `waker` is woken when that may have changed.
    pub fn poll_sent(
        &self,
        kind: SubscriptionKind,
        name: &[u8],
        version: Version,
        waker: &Waker,
    ) -> Poll<()> {
        let buckets = match kind {
            SubscriptionKind::Pattern => &self.buckets[..],
            _ => std::slice::from_ref(self.bucket_of(name)),
        };
        for bucket in buckets {
            let mut bucket = lock(bucket);
            let is_awaited = |unsent: &&mut Unsent| {
                unsent.publication.version < version && unsent.publication.concerns(kind, name)
            };
            if let Some(unsent) = bucket.held.values_mut().rfind(is_awaited) {
                unsent.wakers.push(waker.clone());
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }

    /// Counts the receivers of a message from `worker`. Send the message before dropping the guard.
    pub fn count<'c>(
        &self,
        worker: usize,
        kind: SubscriptionKind,
        channel: &'c [u8],
    ) -> (Audience<'c>, ChannelGuard<'_>) {
        let copy = lock(&self.copies[worker]);
        let copied = copy.audience(kind, channel);
        let bucket = lock(self.bucket_of(channel));
        let counted = copied.union(bucket.counts.audience(kind, channel));
        let version = Version(self.version.load(Relaxed));
        (Audience { kind, channel, version, counted }, ChannelGuard(bucket))
    }

    /// Holds `publication`, for which [`Directory::count`] has returned `guard`.
    pub fn hold(&self, mut guard: ChannelGuard, publication: Arc<Publication>) -> HeldMessage {
        let id = guard.0.next_id;
        guard.0.next_id += 1;
        let unsent = Unsent { publication: Arc::clone(&publication), wakers: Vec::new() };
        guard.0.held.insert(id, unsent);
        let bucket = Arc::clone(self.bucket_of(&publication.channel));
        HeldMessage { publication, bucket, id }
    }

    /// Locks `channels`, so that their messages reach other nodes in the same order as this one's
    /// subscribers.
    pub fn lock_channels<'c>(
        &self,
        channels: impl Iterator<Item = &'c [u8]>,
    ) -> Vec<ChannelGuard<'_>> {
        let buckets: NumberSet = channels.map(|channel| self.bucket_index(channel)).collect();
        buckets.iter().map(|index| ChannelGuard(lock(&self.buckets[index]))).collect()
    }

    /// Keeps other units from sending until the guard is dropped. Without it, a replica's subscribers
    /// could see units on different channels in another order. Lock the channels first.
    pub fn lock_order(&self) -> MutexGuard<'_, ()> {
        lock(&self.order)
    }

    pub fn event_subscriptions(&self, worker: usize) -> EventSubscriptions<'_> {
        EventSubscriptions { copy: lock(&self.copies[worker]), version: &self.version }
    }

    /// Adds `publications` to their inboxes, as one step. Returns the workers whose inboxes were
    /// empty, which the caller must notify.
    pub fn send(&self, publications: Vec<Arc<Publication>>) -> NumberSet {
        let all =
            publications.iter().fold(NumberSet::default(), |all, next| all.union(next.workers));
        let mut inboxes: Vec<_> = all.iter().map(|to| (to, lock(&self.inboxes[to]))).collect();
        let idle =
            inboxes.iter().filter(|(_, inbox)| inbox.is_empty()).map(|(to, _)| *to).collect();
        for publication in publications {
            let receivers = inboxes.iter_mut().filter(|(to, _)| publication.workers.contains(*to));
            receivers.for_each(|(_, inbox)| inbox.push_back(Arc::clone(&publication)));
        }
        idle
    }

    /// Takes up to `max` messages from the inbox of `worker`, and returns whether it has more.
    pub fn receive(&self, worker: usize, max: usize) -> (Inbox, bool) {
        let mut inbox = lock(&self.inboxes[worker]);
        match inbox.len() > max {
            true => (inbox.drain(..max).collect(), true),
            false => (std::mem::take(&mut inbox), false),
        }
    }

    /// Calls `visit` with each part of the subscriber counts, as `worker` sees them.
    pub fn visit_counts(&self, worker: usize, mut visit: impl FnMut(&SubscriberCounts)) {
        visit(&lock(&self.copies[worker]));
        self.buckets.iter().for_each(|bucket| visit(&lock(bucket).counts));
    }

    /// Returns the number of clients that subscribe to exactly this name, as `worker` sees it.
    pub fn listeners(&self, worker: usize, kind: SubscriptionKind, name: &[u8]) -> usize {
        match is_copied(kind, name) {
            true => lock(&self.copies[worker]).listeners(kind, name),
            false => lock(self.bucket_of(name)).counts.listeners(kind, name),
        }
    }

    fn bucket_of(&self, channel: &[u8]) -> &Arc<Mutex<Bucket>> {
        &self.buckets[self.bucket_index(channel)]
    }

    fn bucket_index(&self, channel: &[u8]) -> usize {
        match self.buckets.len() {
            1 => 0,
            buckets => slot_of(channel).stripe() % buckets,
        }
    }
}

pub(super) fn is_copied(kind: SubscriptionKind, name: &[u8]) -> bool {
    match kind {
        SubscriptionKind::Pattern => true,
        SubscriptionKind::Channel => is_event_channel(name),
        SubscriptionKind::ShardChannel => false,
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

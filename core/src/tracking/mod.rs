//! Client-side caching: records which clients may have cached a key, and sends them invalidations.
//!
//! A client with CLIENT TRACKING is a **tracker**. The keys it reads are recorded in the tracking
//! table by name, regardless of the database. A write removes the name and posts a notice to the
//! **inbox** of each reader's connection, and of each broadcast-mode tracker with a matching
//! prefix. At the end of its event loop iteration, the writing worker wakes the workers of these
//! connections.
//!
//! The order of replies and invalidations comes from the stripe locks, not from that wakeup. A
//! notice is posted before the key's stripe is unlocked, and a connection drains its inbox after
//! locking the stripe for a read. Invalidations for all writes that a read sees therefore precede
//! its reply, and those for later writes follow it.
//!
//! Mutexes are held briefly, and taken in this order: a partition of the table, the trackers, an
//! inbox. A read takes only the first.
//!
//! Source: redis.io, "Client-side caching reference".

mod inbox;
mod names;
mod notices;
mod options;
mod partition;
mod prefixes;
mod readers;
mod table;
mod trackers;
mod sync {
    pub(super) use std::sync::atomic::{AtomicBool, Ordering};
    pub(super) use std::sync::{Mutex, MutexGuard};
}
// Includes `inbox.rs` a second time, to build it with loom's types.
#[cfg(test)]
#[allow(clippy::duplicate_mod)]
mod model;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::sync::Arc;

pub use inbox::Inbox;
pub use notices::{BACKLOG_BYTES_MAX, ConnectionAddress, Notices};
pub use options::{TrackingMode, TrackingOptions, TrackingRequest};
pub use readers::TrackerId;
use ringfort_resp::slot::{Slot, slot_of};
use ringfort_store::Key;
pub use table::parts_of;
use table::{EvictionCursor, PARTS, TrackingTable};
use trackers::{NoticeSender, Trackers};
pub use trackers::{ReadPermissions, Tracker};

/// The client-side caching (CLIENT TRACKING) state that all workers of a node share.
#[derive(Default)]
pub struct SharedTracking {
    table: TrackingTable,
    trackers: Trackers,
}

/// One worker's handle to the node's shared client-side caching (CLIENT TRACKING) state.
pub struct Tracking {
    shared: Arc<SharedTracking>,
    sender: NoticeSender,
    /// The net number of keys that this worker has added to the client-side caching tracking table
    /// since it last updated the shared count. Batching keeps reads from contending on one counter.
    uncounted: isize,
    /// `tracking-table-max-keys`. 0 means no limit.
    keys_max: usize,
    /// Whether the client-side caching tracking table may still exceed `tracking-table-max-keys`,
    /// so that more tracked keys must be invalidated and removed.
    is_over_limit: bool,
    eviction: EvictionCursor,
    /// The IDs of former CLIENT TRACKING clients that are being removed from the tracking table,
    /// and the table's next partition to remove them from.
    sweep: (readers::RetiredTrackers, usize),
}

/// The client-side caching (CLIENT TRACKING) statistics for INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrackingStats {
    pub clients: usize,
    pub keys: usize,
    /// The number of (key, client) pairs in the client-side caching tracking table
    /// (`tracking_total_items` in INFO).
    pub items: usize,
    pub prefixes: usize,
}

/// Registering and removing trackers: the clients that have CLIENT TRACKING enabled.
impl Tracking {
    pub fn new(shared: Arc<SharedTracking>, worker: usize) -> Tracking {
        Tracking {
            shared,
            sender: NoticeSender::new(worker),
            uncounted: 0,
            keys_max: 0,
            is_over_limit: false,
            eviction: EvictionCursor::new(worker),
            sweep: Default::default(),
        }
    }

    /// Whether any client has tracking enabled. This is a single load, and the only cost to writes
    /// while none has.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.shared.trackers.count() > 0
    }

    /// Registers a client that has enabled CLIENT TRACKING, and returns its tracker ID. If `id` is
    /// given, replaces that registration but keeps its tracked keys and prefixes.
    pub fn register(&self, id: Option<TrackerId>, tracker: Tracker) -> TrackerId {
        self.shared.trackers.register(id, tracker)
    }

    /// Subscribes a client in CLIENT TRACKING's BCAST mode to invalidations for all keys that start
    /// with `prefix`. Returns the node's shared copy of the prefix.
    pub fn add_prefix(&self, id: TrackerId, prefix: &[u8]) -> Arc<[u8]> {
        self.shared.trackers.write().prefixes.add(prefix, id)
    }

    /// Ends CLIENT TRACKING for a client, so that it gets no more invalidations.
    /// [`Tracking::sweep`] later removes it from the tracking table.
    pub fn end(&self, options: &TrackingOptions) {
        // Take the lock once per prefix, because writes wait for it.
        for prefix in &options.prefixes {
            self.shared.trackers.write().prefixes.remove(prefix, options.id);
        }
        self.shared.trackers.end(options.id);
    }

    /// Updates the ACL user of a client with CLIENT TRACKING. If it may have lost access to a key,
    /// it is told to flush its whole cache, because it must no longer be sent that key's name.
    pub fn set_user<U: ReadPermissions>(&mut self, id: TrackerId, user: &Arc<U>) {
        let mut registry = self.shared.trackers.write();
        let Some(tracker) = registry.get_mut(id) else { return };
        let former = std::mem::replace(&mut tracker.user, user.clone());
        let former = (&*former as &dyn Any).downcast_ref();
        if !former.is_some_and(|former| user.covers_reads_of(former)) {
            self.sender.flush(tracker);
        }
    }

    /// Closes a connection's inbox of client-side caching invalidations. If that discards
    /// redirected invalidations, each client that redirects to the connection is told that its
    /// redirect is broken.
    pub fn close(&mut self, inbox: &Inbox) {
        if inbox.close() {
            let is_there =
                |it: &&Tracker| it.redirect.as_ref().is_some_and(|to| to.address == inbox.address);
            self.shared.trackers.read().all().filter(is_there).for_each(|it| self.sender.flush(it));
        }
    }

    pub fn figures(&self) -> TrackingStats {
        let SharedTracking { table, trackers } = &*self.shared;
        let (keys, items) = table.keys_and_items();
        let (clients, prefixes) = (trackers.count(), trackers.read().prefixes.len());
        TrackingStats { clients, keys, items, prefixes }
    }

    /// Returns the memory of the node's tracking table.
    pub fn table_bytes(&self) -> usize {
        self.shared.table.memory_bytes()
    }
}

/// Client-side caching operations on keys: recording reads and sending invalidations. The caller
/// must have locked the keys' stripes, except when prefetching.
impl Tracking {
    /// Prefetches a key's cell in the client-side caching tracking table into the CPU cache. Uses
    /// only the key's slot and hash.
    #[inline]
    pub fn prefetch_entry(&self, key: &Key) {
        self.shared.table.prefetch_entry(key);
    }

    /// The second stage of prefetching from the client-side caching tracking table: loads the
    /// stored names and reader sets of a batch of keys into the CPU cache.
    #[inline]
    pub fn prefetch_found<'k>(&self, keys: impl Iterator<Item = Key<'k>> + Clone) {
        self.shared.table.prefetch_found(keys);
    }

    /// Records in the client-side caching tracking table that client `id` has read `key`, whether
    /// or not the key exists.
    #[inline]
    pub fn remember(&mut self, key: &Key, id: TrackerId) {
        match self.shared.table.with_part_of(key, |part| part.insert(key, id)) {
            Ok(is_new) => self.uncounted += isize::from(is_new),
            Err(names::NameBufferFull) => self.forbid_caching(key, id),
        }
    }

    /// Whether client `id` is in BCAST mode, in which it may cache any reply.
    pub fn is_broadcast(&self, id: TrackerId) -> bool {
        self.shared.trackers.read().get(id).is_some_and(|tracker| tracker.is_broadcast)
    }

    /// Invalidates `key` for client `id` alone, so that it does not cache the reply to its read.
    #[cold]
    pub fn forbid_caching(&mut self, key: &Key, id: TrackerId) {
        self.sender.invalidate(&self.shared.trackers.read(), key.bytes, [id].into_iter());
    }

    /// Sends client-side caching invalidations for a modified key: to the clients that have read
    /// it, which removes it from the tracking table, and to BCAST clients with a matching prefix.
    /// `by` is the tracking client whose command modified it, which is skipped if it has NOLOOP.
    #[inline(never)]
    pub fn invalidate(&mut self, database: usize, key: &Key, by: Option<TrackerId>) {
        let SharedTracking { table, trackers } = &*self.shared;
        let readers = table.with_part_of(key, |part| part.remove(key));
        let registry = trackers.read();
        let spared = by.filter(|id| registry.get(*id).is_some_and(|it| it.no_loop));
        if let Some(readers) = readers {
            self.uncounted -= 1;
            let told = readers.iter().filter(|id| Some(*id) != spared);
            self.sender.invalidate(&registry, key.bytes, told);
        }
        self.sender.broadcast(&registry, database, key.bytes, spared);
    }

    /// Clears the client-side caching tracking table, and tells all tracking clients to flush their
    /// caches.
    pub fn invalidate_all(&mut self) {
        self.uncounted -= self.shared.table.clear() as isize;
        self.shared.trackers.read().all().for_each(|tracker| self.sender.flush(tracker));
    }
}

/// Maintenance of the client-side caching tracking table. It needs no stripe locks: invalidations
/// are posted under the mutex of the table's partition, so a write that finds a key missing from
/// the table is ordered after them.
impl Tracking {
    /// Invalidates and removes the client-side caching tracking table's keys in partition `part`
    /// (see [`parts_of`]) whose slot has left this node, as `has_left` tells. The node will not see
    /// writes to them any more.
    pub fn invalidate_slots(&mut self, part: usize, has_left: impl Fn(Slot) -> bool) {
        let SharedTracking { table, trackers } = &*self.shared;
        let removed = table.with_part(part, |part| {
            part.remove_if(|name, readers| {
                let goes = has_left(slot_of(name));
                if goes {
                    self.sender.invalidate(&trackers.read(), name, readers.iter());
                }
                goes
            })
        });
        self.uncounted -= removed as isize;
    }

    /// Tells all clients in CLIENT TRACKING's BCAST mode to flush their caches. Used when slots
    /// leave this node, because it does not know which keys these clients have cached.
    pub fn flush_broadcast_trackers(&mut self) {
        let registry = self.shared.trackers.read();
        registry.all().filter(|it| it.is_broadcast).for_each(|it| self.sender.flush(it));
    }

    /// Whether client-side caching has work for [`Tracking::end_iteration`] at the end of this
    /// event loop iteration: connections to wake, or the tracking table's size to update or
    /// enforce.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.sender.has_posted() || self.uncounted != 0 || self.is_over_limit
    }

    pub fn set_limit(&mut self, keys_max: usize) {
        self.keys_max = keys_max;
        self.enforce_limit();
    }

    /// Invalidates and removes random tracked keys while the client-side caching tracking table
    /// exceeds `tracking-table-max-keys`. One call removes at most as many as this worker added
    /// since the last call, plus a fixed number.
    fn enforce_limit(&mut self) {
        const EVICTIONS_PER_ITERATION: usize = 500;
        let SharedTracking { table, trackers } = &*self.shared;
        let added = std::mem::take(&mut self.uncounted);
        table.add_to_key_count(added);
        let budget = added.max(0) as usize + EVICTIONS_PER_ITERATION;
        let evicted = table.evict(self.keys_max, budget, &mut self.eviction, |name, readers| {
            self.sender.invalidate(&trackers.read(), name, readers.iter());
        });
        self.is_over_limit = evicted == budget;
    }

    /// Enforces `tracking-table-max-keys` at the end of an event loop iteration. Returns the
    /// connections that this worker has posted invalidations to since the last call, sorted. The
    /// caller must wake them.
    pub fn end_iteration(&mut self) -> Vec<ConnectionAddress> {
        self.enforce_limit();
        self.sender.end_iteration()
    }

    /// Removes former CLIENT TRACKING clients from the next few partitions of the tracking table,
    /// and frees their IDs after the last partition. Only one worker may call this, periodically.
    pub fn sweep(&mut self) {
        const PARTS_AT_A_TIME: usize = PARTS / 32;
        let (SharedTracking { table, trackers }, (retired, next)) =
            (&*self.shared, &mut self.sweep);
        if retired.is_empty() {
            if !trackers.read().has_retired() {
                return;
            }
            (*retired, *next) = (trackers.write().take_retired(), 0);
        }
        for part in *next..*next + PARTS_AT_A_TIME {
            let removed = table.with_part(part, |part| part.remove_readers(retired));
            self.uncounted -= removed as isize;
        }
        *next += PARTS_AT_A_TIME;
        if *next == PARTS {
            trackers.write().free(std::mem::take(retired));
        }
    }
}

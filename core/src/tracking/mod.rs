//! Client-side caching: which clients may have a key in their cache, and the invalidations that they are owed.
//!
//! A client with CLIENT TRACKING is a **tracker**. What it reads is noted in the tracking table, by name, whatever the database.
//! A change takes the name out and posts a notice to the **inbox** of each reader's connection, as it does for trackers in broadcast
//! mode whose prefix matches. At the end of its round the writing core has the cores of these connections look.
//!
//! The order of replies and invalidations comes from the claims, not from that message. A notice is posted before the key's block
//! is given back, and a connection empties its inbox when it has claimed the block for a read. So the invalidations for all that a
//! read sees are in front of its reply, and those for later changes behind it.
//!
//! Locks are held for a moment, and taken in this order: a part of the table, the trackers, an inbox. A read takes only the first.
//!
//! Source: redis.io, "Client-side caching reference".

mod in_flight;
mod inbox;
mod names;
mod notices;
mod options;
mod part;
mod prefixes;
mod readers;
mod table;
mod trackers;
mod sync {
    pub(super) use std::sync::atomic::{AtomicBool, Ordering};
    pub(super) use std::sync::{Mutex, MutexGuard};
}
// Takes `inbox.rs` a second time, to build it with loom's types.
#[cfg(test)]
#[allow(clippy::duplicate_mod)]
mod model;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;

use crate::slot::{Slot, slot_of};
use crate::store::Key;
pub use in_flight::InFlight;
pub use inbox::Inbox;
pub use notices::{Address, BACKLOG_BYTES_MAX, Notices};
pub use options::{Mode, Options, Request, set_caching, write_info};
pub use readers::TrackerId;
pub use table::parts_of;
use table::{EvictionCursor, PARTS, Table};
pub use trackers::Tracker;
use trackers::{Sender, Trackers};

/// What the cores of a node share.
#[derive(Default)]
pub struct Shared {
    table: Table,
    trackers: Trackers,
}

/// One core's access to it.
pub struct Tracking {
    shared: Arc<Shared>,
    sender: Sender,
    /// Names that this core has added to the table, less those that it has removed, since it last counted them in. So reads share
    /// no counter.
    uncounted: isize,
    /// `tracking-table-max-keys`; 0: no limit.
    keys_max: usize,
    /// The table may have more names than its limit.
    is_over_limit: bool,
    eviction: EvictionCursor,
    /// Trackers that have ended and are being taken out of the table, and the next part for that.
    sweep: (readers::Retired, usize),
}

/// For INFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    pub clients: usize,
    pub keys: usize,
    /// Pairs of a key and a reader.
    pub items: usize,
    pub prefixes: usize,
}

/// Trackers.
impl Tracking {
    pub fn new(shared: Arc<Shared>, core: usize) -> Tracking {
        Tracking {
            shared,
            sender: Sender::new(core),
            uncounted: 0,
            keys_max: 0,
            is_over_limit: false,
            eviction: EvictionCursor::new(core),
            sweep: Default::default(),
        }
    }

    /// Whether any client tracks. Costs one load: all that a write pays while none does.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.shared.trackers.count() > 0
    }

    /// Adds a tracker, or replaces the one with this id, which keeps its keys and prefixes.
    pub fn register(&self, id: Option<TrackerId>, tracker: Tracker) -> TrackerId {
        self.shared.trackers.register(id, tracker)
    }

    /// The tracker hears of all keys that begin so. Returns the prefix, of which the node has one copy.
    pub fn add_prefix(&self, id: TrackerId, prefix: &[u8]) -> Arc<[u8]> {
        self.shared.trackers.write().prefixes.add(prefix, id)
    }

    /// The tracker is told nothing more. [`Tracking::sweep`] takes it out of the table.
    pub fn end(&self, options: &Options) {
        // One at a time, as writers wait for the lock.
        for prefix in &options.prefixes {
            self.shared.trackers.write().prefixes.remove(prefix, options.id);
        }
        self.shared.trackers.end(options.id);
    }

    /// The tracker has other rights now. If it may have lost one to a key, it loses its whole cache: it must not hear the name.
    pub fn set_user(&mut self, id: TrackerId, user: &Arc<crate::acl::User>) {
        let mut registry = self.shared.trackers.write();
        let Some(tracker) = registry.get_mut(id) else { return };
        let former = std::mem::replace(&mut tracker.user, Arc::clone(user));
        if !user.reads_all_that(&former) {
            self.sender.flush(tracker);
        }
    }

    /// The connection of an inbox is closed. If notices are lost by that, the trackers that redirect there are told.
    pub fn close(&mut self, inbox: &Inbox) {
        if inbox.close() {
            let is_there =
                |it: &&Tracker| it.redirect.as_ref().is_some_and(|to| to.address == inbox.address);
            self.shared.trackers.read().all().filter(is_there).for_each(|it| self.sender.flush(it));
        }
    }

    pub fn figures(&self) -> Figures {
        let Shared { table, trackers } = &*self.shared;
        let (keys, items) = table.keys_and_items();
        Figures { clients: trackers.count(), keys, items, prefixes: trackers.read().prefixes.len() }
    }
}

/// Keys. The caller has claimed their blocks, but for a prefetch.
impl Tracking {
    /// Asks for the place of a key in the table. Only its slot and hash matter.
    #[inline]
    pub fn prefetch_entry(&self, key: &Key) {
        self.shared.table.prefetch_entry(key);
    }

    /// The same for what is found there, for all keys of a batch.
    #[inline]
    pub fn prefetch_found<'k>(&self, keys: impl Iterator<Item = Key<'k>> + Clone) {
        self.shared.table.prefetch_found(keys);
    }

    /// The tracker has read a key, or found that there is none.
    #[inline]
    pub fn remember(&mut self, key: &Key, id: TrackerId) {
        match self.shared.table.with_part_of(key, |part| part.insert(key, id)) {
            Ok(is_new) => self.uncounted += isize::from(is_new),
            Err(names::Full) => {
                self.sender.invalidate(&self.shared.trackers.read(), key.bytes, [id].into_iter());
            }
        }
    }

    /// A key has changed. `by`: the tracker whose command has done it, for NOLOOP.
    #[inline(never)]
    pub fn invalidate(&mut self, database: usize, key: &Key, by: Option<TrackerId>) {
        let Shared { table, trackers } = &*self.shared;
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

    /// Any key may have changed.
    pub fn invalidate_all(&mut self) {
        self.uncounted -= self.shared.table.clear() as isize;
        self.shared.trackers.read().all().for_each(|tracker| self.sender.flush(tracker));
    }
}

/// Upkeep. It needs no claims: notices are posted under the lock of the part, so a write that finds a name gone comes after them.
impl Tracking {
    /// This node does not see changes in some slots any more: invalidates their keys in one part of the table ([`parts_of`]).
    pub fn invalidate_slots(&mut self, part: usize, has_left: impl Fn(Slot) -> bool) {
        let Shared { table, trackers } = &*self.shared;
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

    /// The same for trackers in broadcast mode, of which the node does not know what they have.
    pub fn flush_broadcast_trackers(&mut self) {
        let registry = self.shared.trackers.read();
        registry.all().filter(|it| it.is_broadcast).for_each(|it| self.sender.flush(it));
    }

    /// Whether [`Tracking::end_round`] has something to do.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.sender.has_posted() || self.uncounted != 0 || self.is_over_limit
    }

    pub fn set_limit(&mut self, keys_max: usize) {
        self.keys_max = keys_max;
        self.keep_limit();
    }

    /// Invalidates random keys while the table has more than its limit: as many as this core has added since the
    /// last call, and a bounded number more.
    fn keep_limit(&mut self) {
        const EVICTIONS_PER_ROUND: usize = 500;
        let Shared { table, trackers } = &*self.shared;
        let added = std::mem::take(&mut self.uncounted);
        table.count_in(added);
        let budget = added.max(0) as usize + EVICTIONS_PER_ROUND;
        let evicted = table.evict(self.keys_max, budget, &mut self.eviction, |name, readers| {
            self.sender.invalidate(&trackers.read(), name, readers.iter());
        });
        self.is_over_limit = evicted == budget;
    }

    /// Keeps the limit. Returns the connections to which this core has posted since the last call, in order: they have to look into
    /// their inboxes.
    pub fn end_round(&mut self) -> Vec<Address> {
        self.keep_limit();
        self.sender.end_round()
    }

    /// Takes trackers that have ended out of some parts of the table. After the last part their ids are free. For one core to call,
    /// by the clock.
    pub fn sweep(&mut self) {
        const PARTS_AT_A_TIME: usize = PARTS / 32;
        let (Shared { table, trackers }, (retired, next)) = (&*self.shared, &mut self.sweep);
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

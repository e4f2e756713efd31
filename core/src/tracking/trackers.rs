//! The registry of a node's trackers, and the sender with which a worker posts notices to them.
//!
//! Write commands look trackers up under a sharded read-write lock, in which each thread reads its
//! own part. Read commands do not look trackers up.

use std::any::Any;
use std::collections::BTreeSet;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};

use crossbeam_utils::sync::{ShardedLock, ShardedLockReadGuard, ShardedLockWriteGuard};

use super::inbox::{Inbox, PostOutcome};
use super::notices::{ConnectionAddress, IterationId, Notice, NoticeKind};
use super::prefixes::Prefixes;
use super::readers::{RetiredTrackers, TrackerId};

/// The keys that a client's ACL user may read, and so may be sent invalidations for.
pub trait ReadPermissions: Any + Send + Sync {
    /// Whether the user may read `key` with some command, in `database` or, for `None`, in any
    /// database.
    fn may_read(&self, key: &[u8], database: Option<usize>) -> bool;

    /// Whether the user may learn that `key` exists.
    fn may_name(&self, key: &[u8]) -> bool;

    /// Whether this user can certainly read everything that `other` can.
    fn covers_reads_of(&self, other: &Self) -> bool
    where
        Self: Sized;
}

/// What all workers know about a client with CLIENT TRACKING enabled: its ACL user, where its
/// invalidations go, and its NOLOOP and BCAST options.
pub struct Tracker {
    pub user: Arc<dyn ReadPermissions>,
    /// The queue of pending invalidation messages for a tracking client's own connection.
    pub inbox: Arc<Inbox>,
    /// The invalidation queue of the connection named by CLIENT TRACKING's REDIRECT option, or
    /// `None` if the client receives its invalidations itself.
    pub redirect: Option<Arc<Inbox>>,
    pub no_loop: bool,
    pub is_broadcast: bool,
}

#[derive(Default)]
pub(super) struct Trackers {
    count: AtomicUsize,
    registry: ShardedLock<Registry>,
}

#[derive(Default)]
pub(super) struct Registry {
    by_id: Vec<Option<Tracker>>,
    /// The unused IDs for CLIENT TRACKING clients. The lowest is reused first, which keeps the
    /// bitmaps of each key's readers short.
    free: BTreeSet<TrackerId>,
    retired: RetiredTrackers,
    pub prefixes: Prefixes,
}

impl Trackers {
    /// Returns the number of clients with CLIENT TRACKING enabled. A relaxed load is enough: a
    /// writer locks the key's stripe after the client's read did, so it sees that client counted.
    #[inline]
    pub fn count(&self) -> usize {
        self.count.load(Relaxed)
    }

    pub fn read(&self) -> ShardedLockReadGuard<'_, Registry> {
        self.registry.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn write(&self) -> ShardedLockWriteGuard<'_, Registry> {
        self.registry.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn register(&self, id: Option<TrackerId>, tracker: Tracker) -> TrackerId {
        let mut registry = self.write();
        let id = id.or_else(|| registry.free.pop_first()).unwrap_or_else(|| {
            registry.by_id.push(None);
            TrackerId::at(registry.by_id.len() - 1)
        });
        if registry.by_id[id.index()].replace(tracker).is_none() {
            self.count.fetch_add(1, Relaxed);
        }
        id
    }

    pub fn end(&self, id: TrackerId) {
        let mut registry = self.write();
        registry.by_id[id.index()] = None;
        registry.retired.insert(id);
        self.count.fetch_sub(1, Relaxed);
    }
}

impl Registry {
    /// Returns the record of the CLIENT TRACKING client with this ID, or `None` if its tracking has
    /// ended.
    pub fn get(&self, id: TrackerId) -> Option<&Tracker> {
        self.by_id[id.index()].as_ref()
    }

    pub fn get_mut(&mut self, id: TrackerId) -> Option<&mut Tracker> {
        self.by_id[id.index()].as_mut()
    }

    pub fn all(&self) -> impl Iterator<Item = &Tracker> {
        self.by_id.iter().flatten()
    }

    pub fn has_retired(&self) -> bool {
        !self.retired.is_empty()
    }

    pub fn take_retired(&mut self) -> RetiredTrackers {
        std::mem::take(&mut self.retired)
    }

    /// Makes the IDs of former CLIENT TRACKING clients available for reuse. The tracking table must
    /// no longer contain them.
    pub fn free(&mut self, retired: RetiredTrackers) {
        self.free.extend(retired.iter());
    }
}

/// Posts one worker's client-side caching invalidations to the inboxes of connections. It checks
/// the tracking client's ACL permissions; those of the receiving connection are checked when the
/// message is written.
pub(super) struct NoticeSender {
    iteration: IterationId,
    receivers: BTreeSet<ConnectionAddress>,
}

impl NoticeSender {
    pub fn new(worker: usize) -> NoticeSender {
        NoticeSender { iteration: IterationId::first_of(worker), receivers: BTreeSet::new() }
    }

    /// Posts an invalidation of the key `name` to the tracking clients that have read it. Skips a
    /// client that has since lost permission for the key, because its cache was flushed at that
    /// time.
    pub fn invalidate(
        &mut self,
        registry: &Registry,
        name: &[u8],
        readers: impl Iterator<Item = TrackerId>,
    ) {
        for tracker in readers.filter_map(|id| registry.get(id)).filter(|it| it.user.may_name(name))
        {
            self.send(tracker, NoticeKind::Key, name);
        }
    }

    pub fn broadcast(
        &mut self,
        registry: &Registry,
        database: usize,
        name: &[u8],
        spared: Option<TrackerId>,
    ) {
        let iteration = self.iteration;
        for (id, prefix_bytes) in registry.prefixes.matching(name) {
            if Some(id) != spared
                && let Some(tracker) = registry.get(id)
                && tracker.user.may_read(name, Some(database))
            {
                self.send(
                    tracker,
                    NoticeKind::Broadcast { iteration, database, prefix_bytes },
                    name,
                );
            }
        }
    }

    pub fn flush(&mut self, tracker: &Tracker) {
        self.send(tracker, NoticeKind::Flush, b"");
    }

    pub fn has_posted(&self) -> bool {
        !self.receivers.is_empty()
    }

    pub fn end_iteration(&mut self) -> Vec<ConnectionAddress> {
        self.iteration = self.iteration.next();
        std::mem::take(&mut self.receivers).into_iter().collect()
    }

    fn send(&mut self, tracker: &Tracker, kind: NoticeKind, name: &[u8]) {
        let kind = match &tracker.redirect {
            None => kind,
            Some(to) if self.post(to, Notice { kind, name, is_redirected: true }) => return,
            Some(to) => NoticeKind::RedirectBroken { client: to.address.client },
        };
        self.post(&tracker.inbox, Notice { kind, name, is_redirected: false });
    }

    /// Posts a client-side caching invalidation to a connection's inbox. Returns `false` if the
    /// connection is closed.
    fn post(&mut self, inbox: &Inbox, notice: Notice) -> bool {
        let posted = inbox.post(notice, self.iteration);
        if posted == PostOutcome::FirstOfIteration {
            self.receivers.insert(inbox.address);
        }
        posted != PostOutcome::Closed
    }
}

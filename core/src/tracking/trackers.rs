//! The trackers of a node, and how a core posts notices to them.
//!
//! Writes look trackers up, under a lock of which each thread reads its own part. Reads never do.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};

use crossbeam_utils::sync::{ShardedLock, ShardedLockReadGuard, ShardedLockWriteGuard};

use super::inbox::{Inbox, Posted};
use super::notices::{Address, Kind, Notice, Round};
use super::prefixes::Prefixes;
use super::readers::{Retired, TrackerId};
use crate::acl::User;

/// A client that tracks, as all cores see it.
pub struct Tracker {
    pub user: Arc<User>,
    /// That of its own connection.
    pub inbox: Arc<Inbox>,
    /// That of the connection which gets its invalidations instead.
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
    /// The lowest is used first, which keeps the bitmaps of readers short.
    free: BTreeSet<TrackerId>,
    retired: Retired,
    pub prefixes: Prefixes,
}

impl Trackers {
    /// A core that changes a key has claimed its block after the tracker's read did, and so sees the tracker counted.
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
    /// `None`: it has ended.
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

    pub fn take_retired(&mut self) -> Retired {
        std::mem::take(&mut self.retired)
    }

    /// The table has none of them any more.
    pub fn free(&mut self, retired: Retired) {
        self.free.extend(retired.iter());
    }
}

/// One core's end of the inboxes. It checks the rights of trackers; those of the receivers are checked when a notice is written.
pub(super) struct Sender {
    round: Round,
    receivers: BTreeSet<Address>,
}

impl Sender {
    pub fn new(core: usize) -> Sender {
        Sender { round: Round::first_of(core), receivers: BTreeSet::new() }
    }

    /// One that has lost the key since it read it has lost its cache then, and does not hear that the key changes.
    pub fn invalidate(
        &mut self,
        registry: &Registry,
        name: &[u8],
        readers: impl Iterator<Item = TrackerId>,
    ) {
        for tracker in readers.filter_map(|id| registry.get(id)).filter(|it| it.user.may_name(name))
        {
            self.send(tracker, Kind::Key, name);
        }
    }

    pub fn broadcast(
        &mut self,
        registry: &Registry,
        database: usize,
        name: &[u8],
        spared: Option<TrackerId>,
    ) {
        for (id, prefix_bytes) in
            registry.prefixes.matching(name).filter(|(id, _)| Some(*id) != spared)
        {
            if let Some(tracker) =
                registry.get(id).filter(|it| it.user.may_read(name, Some(database)))
            {
                self.send(
                    tracker,
                    Kind::Broadcast { round: self.round, database, prefix_bytes },
                    name,
                );
            }
        }
    }

    pub fn flush(&mut self, tracker: &Tracker) {
        self.send(tracker, Kind::Flush, b"");
    }

    pub fn has_posted(&self) -> bool {
        !self.receivers.is_empty()
    }

    pub fn end_round(&mut self) -> Vec<Address> {
        self.round = self.round.next();
        std::mem::take(&mut self.receivers).into_iter().collect()
    }

    fn send(&mut self, tracker: &Tracker, kind: Kind, name: &[u8]) {
        let kind = match &tracker.redirect {
            None => kind,
            Some(to) if self.post(to, Notice { kind, name, is_redirected: true }) => return,
            Some(to) => Kind::RedirectBroken { client: to.address.client },
        };
        self.post(&tracker.inbox, Notice { kind, name, is_redirected: false });
    }

    /// `false`: its connection is closed.
    fn post(&mut self, inbox: &Inbox, notice: Notice) -> bool {
        let posted = inbox.post(notice, self.round);
        if posted == Posted::FirstOfRound {
            self.receivers.insert(inbox.address);
        }
        posted != Posted::Closed
    }
}

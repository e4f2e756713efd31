//! The slot maps against which one worker of a cluster node checks commands.
//!
//! A map is first *announced*, and later *installed*. Installing may wait for running commands, for
//! example to merge imported keys or to change the role. A command must pass both maps, so whatever
//! the new one forbids ends at once, and whatever it allows begins when the data is ready.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};

use ringfort_control::SlotMap;
use ringfort_core::keyspace::keys::Caller;
use ringfort_resp::error::Error;
use ringfort_resp::slot::Slot;
use ringfort_server::lock;

/// The control thread's latest map. Workers look here before they run new input, so that none serves
/// a request that a client has sent after another worker's redirection.
#[derive(Default)]
pub struct Announcements {
    count: AtomicU64,
    latest: Mutex<Option<Arc<SlotMap>>>,
}

impl Announcements {
    pub fn publish(&self, map: Arc<SlotMap>) {
        let mut latest = lock(&self.latest);
        *latest = Some(map);
        self.count.fetch_add(1, SeqCst);
    }
}

#[derive(Clone)]
pub struct Routing {
    installed: Arc<SlotMap>,
    /// The latest map, until it is installed.
    announced: Option<Arc<SlotMap>>,
    announcements_seen: u64,
}

impl Routing {
    pub fn new(installed: Arc<SlotMap>) -> Routing {
        Routing { installed, announced: None, announcements_seen: 0 }
    }

    pub fn installed(&self) -> &Arc<SlotMap> {
        &self.installed
    }

    #[inline]
    pub fn has_news(&self, announcements: &Announcements) -> bool {
        announcements.count.load(SeqCst) != self.announcements_seen
    }

    pub fn take_news(&mut self, announcements: &Announcements) {
        let latest = lock(&announcements.latest);
        self.announcements_seen = announcements.count.load(SeqCst);
        // The map may have been installed meanwhile.
        self.announced = latest.clone().filter(|map| map.number > self.installed.number);
    }

    pub fn install(&mut self, map: Arc<SlotMap>) {
        self.announced.take_if(|announced| announced.number <= map.number);
        self.installed = map;
    }

    /// Stops serving `slot` until the next map is installed.
    pub fn withhold(&mut self, slot: Slot) {
        if ringfort_engine::SlotMap::serves(&*self.installed, slot) {
            Arc::make_mut(&mut self.installed).withhold(slot);
        }
    }

    /// Whether a map has been announced, but is not installed yet.
    pub fn is_installing(&self) -> bool {
        self.announced.is_some()
    }

    /// Whether the cluster regards this node as a primary, as far as this worker knows.
    pub fn is_primary(&self) -> bool {
        self.announced.as_ref().unwrap_or(&self.installed).is_primary
    }

    /// Whether the cluster has promoted this node, which cannot serve its new slots yet.
    pub fn is_taking_over(&self) -> bool {
        self.is_primary() && !self.installed.is_primary
    }
}

impl ringfort_engine::SlotMap for Routing {
    #[inline]
    fn serves(&self, slot: Slot) -> bool {
        self.installed.serves(slot) && self.announced.as_ref().is_none_or(|map| map.serves(slot))
    }

    fn is_open(&self, slot: Slot) -> bool {
        self.installed.is_open(slot)
    }

    fn refusal(&self, slot: Slot, writes: bool, caller: Caller) -> Option<Error> {
        let announced = self.announced.as_ref().and_then(|map| map.refusal(slot, writes, caller));
        announced.or_else(|| self.installed.refusal(slot, writes, caller))
    }

    fn redirection(&self, slot: Slot, here: bool, several: bool, caller: Caller) -> Option<Error> {
        self.installed.redirection(slot, here, several, caller)
    }
}

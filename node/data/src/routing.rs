//! The slot maps against which one worker of a cluster node checks commands.
//!
//! A map is first *announced*, and later *installed*. Installing may wait for running commands, for
//! example to merge imported keys or to change the role. A command must pass both maps, so whatever
//! the new one forbids ends at once, and whatever it allows begins when the data is ready.

use std::sync::Arc;

use ringfort_control::SlotMap;
use ringfort_core::keyspace::keys::Caller;
use ringfort_resp::error::Error;
use ringfort_resp::slot::Slot;

#[derive(Clone)]
pub struct Routing {
    installed: Arc<SlotMap>,
    /// The latest map, until it is installed.
    announced: Option<Arc<SlotMap>>,
}

impl Routing {
    pub fn new(installed: Arc<SlotMap>) -> Routing {
        Routing { installed, announced: None }
    }

    pub fn installed(&self) -> &Arc<SlotMap> {
        &self.installed
    }

    /// Both steps come from different threads, so a map may be installed before it is announced.
    pub fn announce(&mut self, map: Arc<SlotMap>) {
        if map.number > self.installed.number {
            self.announced = Some(map);
        }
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

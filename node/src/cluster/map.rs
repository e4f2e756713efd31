//! The slot map: which node serves which slot. Cores that hold data check every command against it, and find redirections in
//! it.
//!
//! The control core makes a new map whenever slot owners, addresses, roles or the cluster's health change. Between two maps a
//! core changes its own copy only by [`SlotMap::withhold`].

use std::collections::BTreeMap;

use ringfort_cluster::machine::{Machine, Service};
use ringfort_cluster::slots::SlotSet;
use ringfort_cluster::state::Node;
use ringfort_cluster::view::{Address, View};
use ringfort_core::error::Error;
use ringfort_core::keyspace::keys::Caller;
use ringfort_core::slot::{SLOTS, Slot};

#[derive(Clone, Debug)]
pub struct SlotMap {
    /// Counts the maps of this node.
    pub number: u64,
    /// Slots whose commands run here without a further check: this node owns them, they are not migrating, and the cluster
    /// serves.
    served: SlotSet,
    own: SlotSet,
    /// Slots of this node's primary: reads of clients that said READONLY run here.
    copied: SlotSet,
    /// Slots on their way to another node, with the address that clients are told.
    leaving: BTreeMap<Slot, Address>,
    /// Slots on their way here.
    coming: SlotSet,
    /// Own slots that are closed for clients: another node may have claimed them already, or is about to get them.
    withheld: SlotSet,
    /// Writes wait for the next map, because a majority has not confirmed the slots of this node yet. `false` if writes are
    /// refused anyway: clients that wait must hear that.
    pub holds_writes: bool,
    /// Whether replicas may sync from this node. A primary that has restarted may have less data than they.
    pub feeds_replicas: bool,
    service: Service,
    /// By slot, a place in `nodes`.
    owners: Box<[u16; SLOTS]>,
    /// Where clients are sent.
    nodes: Vec<Address>,
}

const NOBODY: u16 = u16::MAX;

impl SlotMap {
    pub fn new(number: u64, machine: &Machine, view: &View) -> SlotMap {
        let state = view.state;
        let (myself, service) = (state.myself(), machine.service());
        let mut map = SlotMap {
            number,
            served: SlotSet::default(),
            own: SlotSet::default(),
            copied: SlotSet::default(),
            leaving: BTreeMap::new(),
            coming: SlotSet::default(),
            withheld: machine.withheld(),
            holds_writes: machine.is_unconfirmed() && service == Service::Everything,
            feeds_replicas: machine.feeds_replicas(),
            service,
            owners: Box::new([NOBODY; SLOTS]),
            nodes: Vec::new(),
        };
        let owners = state.nodes().filter(|node: &&Node| node.slots_len() > 0);
        for (place, node) in (0u16..).zip(owners) {
            map.nodes.push(view.address(node));
            for (first, last) in node.slots().ranges() {
                map.owners[usize::from(first.number())..=usize::from(last.number())].fill(place);
            }
            if node.id == myself.id {
                map.own = node.slots().clone();
            } else if myself.primary == Some(node.id) {
                map.copied = node.slots().clone();
            }
        }
        for (slot, to) in &state.migrating {
            map.leaving.extend(state.node(to).map(|node| (*slot, view.address(node))));
        }
        state.importing.keys().for_each(|slot| map.coming.insert(*slot));
        if service == Service::Everything {
            map.served = map.own.without(&map.withheld);
            map.leaving.keys().for_each(|slot| map.served.remove(*slot));
        }
        map
    }

    /// Whether commands on keys of this slot run here without a further check.
    #[inline]
    pub fn serves(&self, slot: Slot) -> bool {
        self.served.contains(slot)
    }

    /// Closes the slot for clients until the next map.
    pub fn withhold(&mut self, slot: Slot) {
        self.served.remove(slot);
        self.withheld.insert(slot);
    }

    /// Whether this node has no longer to do with the slot, neither as its owner nor as a replica of that.
    pub fn has_left(&self, slot: Slot) -> bool {
        !self.own.contains(slot) && !self.copied.contains(slot)
    }

    /// Whether all of these are this node's own.
    pub fn owns(&self, slots: &SlotSet) -> bool {
        slots.without(&self.own).is_empty()
    }

    /// Whether they are, and no other node may have claimed one.
    pub fn keeps(&self, slots: &SlotSet) -> bool {
        slots.without(&self.own.without(&self.withheld)).is_empty()
    }

    /// Own slots that are no longer so in the `next` map.
    pub fn lost_to(&self, next: &SlotMap) -> SlotSet {
        self.own.without(&next.own)
    }

    /// Slots that clients may have read here, and whose changes this node may not see with the `next` map: it has no more to do
    /// with them, or they begin to migrate, so that new keys are made elsewhere.
    pub fn unseen_in(&self, next: &SlotMap) -> SlotSet {
        let readable = self.own.with(&self.copied).with(&self.coming);
        let opened = next.leaving.keys().filter(|slot| !self.leaving.contains_key(slot));
        next.without_held(&readable).without(&next.coming).with(&opened.copied().collect())
    }

    /// Those of a set that neither this node owns nor its primary.
    pub fn without_held(&self, slots: &SlotSet) -> SlotSet {
        slots.without(&self.own).without(&self.copied)
    }

    /// Whether keys of any of these have to do with this node: the slot is its own, its primary's, or on its way here.
    pub fn has_any(&self, slots: &SlotSet) -> bool {
        self.without_held(slots).without(&self.coming) != *slots
    }

    /// Whether keys of the slot may be elsewhere: it is on its way from here, or to here.
    pub fn is_open(&self, slot: Slot) -> bool {
        self.leaving.contains_key(&slot) || self.coming.contains(slot)
    }

    /// What to answer a client whose command has keys in an open slot of which some are not `here`. `several`: it has
    /// more than one.
    pub fn redirection(
        &self,
        slot: Slot,
        here: bool,
        several: bool,
        caller: Caller,
    ) -> Option<Error> {
        match self.leaving.get(&slot) {
            Some(address) if !here => Some(Error::text(format!(
                "ASK {} {}",
                slot.number(),
                address.of(slot, caller.is_tls)
            ))),
            None if !several => None,
            _ => Some(Error::TRY_AGAIN),
        }
    }

    /// Why a command on keys of `slot` does not run here.
    #[cold]
    pub fn refusal(&self, slot: Slot, writes: bool, caller: Caller) -> Option<Error> {
        if self.serves(slot) {
            return None;
        }
        let owner = self.owners[usize::from(slot.number())];
        if owner == NOBODY {
            return Some(Error::new("CLUSTERDOWN Hash slot not served"));
        }
        match self.service {
            Service::Nothing => return Some(Error::new("CLUSTERDOWN The cluster is down")),
            Service::Reads if writes => {
                return Some(Error::new(
                    "CLUSTERDOWN The cluster is down and only accepts read commands",
                ));
            }
            Service::Reads | Service::Everything => {}
        }
        if self.withheld.contains(slot) {
            return Some(Error::new("TRYAGAIN The slot is being handed over to another node"));
        }
        if self.own.contains(slot)
            || caller.reads_copies && !writes && self.copied.contains(slot)
            || caller.asking && self.coming.contains(slot)
        {
            return None;
        }
        let address = self.nodes[usize::from(owner)].of(slot, caller.is_tls);
        Some(Error::text(format!("MOVED {} {address}", slot.number())))
    }
}

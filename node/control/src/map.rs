//! The slot map, which says which node serves each slot. Data workers check every command against
//! it, and use it to build redirections.
//!
//! The control worker builds a new map whenever slot owners, addresses, roles or the cluster's
//! health change. Between two maps, a worker changes its own copy only through
//! [`SlotMap::withhold`].

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfort_cluster::machine::{Machine, Service};
use ringfort_cluster::message::Ports;
use ringfort_cluster::slots::SlotSet;
use ringfort_cluster::state::Node;
use ringfort_cluster::view::{Address, Client, View};
use ringfort_core::keyspace::keys::Caller;
use ringfort_resp::error::{Error, ErrorKind};
use ringfort_resp::slot::{SLOTS, Slot};

#[derive(Clone, Debug)]
pub struct SlotMap {
    /// The sequence number of this cluster slot map among those that this node has given its
    /// workers.
    pub number: u64,
    /// The slots whose commands run here without further checks: this node owns them, they are not
    /// migrating, and the cluster is up.
    served: SlotSet,
    own: SlotSet,
    /// The slots of this node's primary, which READONLY clients may read here.
    copied: SlotSet,
    /// The slots that are migrating away (CLUSTER SETSLOT MIGRATING), each with the address for ASK
    /// redirections.
    leaving: BTreeMap<Slot, Address>,
    /// The slots that this node or its primary is importing (CLUSTER SETSLOT IMPORTING).
    coming: SlotSet,
    /// Owned slots that are closed to clients, because another node may have claimed them or is
    /// about to get them.
    withheld: SlotSet,
    /// Whether writes must wait for the next map, because a majority has not yet confirmed this
    /// node's slots. It is `false` if writes are refused anyway, so that waiting clients get the
    /// error.
    pub holds_writes: bool,
    /// Whether replicas may sync from this node. It is `false` for a restarted primary that may
    /// have less data than they do.
    pub feeds_replicas: bool,
    pub is_primary: bool,
    /// Whether the cluster knows another node of this node's shard.
    pub has_shard_peers: bool,
    /// See [`Machine::logged_slots`].
    pub logged_slots: Option<(u64, Arc<str>)>,
    service: Service,
    /// For each slot, the index of its owner in `nodes`.
    owners: Box<[u16; SLOTS]>,
    /// The redirection addresses of the nodes that own slots.
    nodes: Vec<Address>,
    /// The nodes that own slots, or to which this node is migrating keys.
    pub primaries: Vec<Primary>,
}

/// A primary as other nodes reach it.
#[derive(Clone, Debug)]
pub struct Primary {
    host: String,
    ports: Ports,
    /// Whether this node is migrating keys to it one by one.
    pub is_importing: bool,
}

impl Primary {
    /// Returns `host:port`.
    pub fn address(&self, is_tls: bool) -> String {
        format!("{}:{}", self.host, self.ports.for_clients(is_tls))
    }
}

const NOBODY: u16 = u16::MAX;

/// Returns the properties of a caller that decide which addresses it is told.
pub fn client_of(caller: Caller) -> Client {
    Client { is_ipv6: caller.is_ipv6, is_tls: caller.is_tls }
}

impl SlotMap {
    pub fn new(number: u64, machine: &Machine, view: &View) -> SlotMap {
        let state = view.state;
        let (myself, service) = (state.myself(), machine.service());
        let is_shard_peer = |node: &Node| {
            node.id != myself.id
                && (node.shard_id == myself.shard_id || node.primary == Some(myself.id))
        };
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
            is_primary: !myself.is_replica(),
            has_shard_peers: state.nodes().any(is_shard_peer),
            logged_slots: machine.logged_slots().map(|(period, text)| (period, text.into())),
            service,
            owners: Box::new([NOBODY; SLOTS]),
            nodes: Vec::new(),
            primaries: Vec::new(),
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
        let is_importing = |node: &Node| state.migrating.values().any(|to| *to == node.id);
        let is_shard = |node: &&Node| node.slots_len() > 0 || is_importing(node);
        map.primaries.extend(state.nodes().filter(is_shard).map(|node| Primary {
            // A node learns its own address only from another one.
            host: node.ip.as_ref().map_or("127.0.0.1".to_owned(), ToString::to_string),
            ports: node.ports,
            is_importing: is_importing(node),
        }));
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

    /// Stops serving the slot to clients until the next cluster slot map replaces this one.
    pub fn withhold(&mut self, slot: Slot) {
        self.served.remove(slot);
        self.withheld.insert(slot);
    }

    pub fn owns_any(&self) -> bool {
        !self.own.is_empty()
    }

    /// Whether this node has all keys of the cluster, as their primary or as a replica.
    pub fn reads_all_slots(&self) -> bool {
        let has_copy = self.copied.len() == SLOTS && self.leaving.is_empty();
        self.served.len() == SLOTS || has_copy && self.service != Service::Nothing
    }

    /// Returns the slots that this node may read: those with all their keys here, those that are
    /// migrating away key by key, and those that are being imported in that way.
    pub fn holdings(&self) -> [SlotSet; 3] {
        if self.service == Service::Nothing || !self.is_primary {
            return Default::default();
        }
        let leaving: SlotSet = self.leaving.keys().copied().collect();
        [self.own.without(&self.withheld).without(&leaving), leaving, self.coming.clone()]
    }

    /// Whether neither this node nor its primary owns the slot.
    pub fn has_left(&self, slot: Slot) -> bool {
        !self.own.contains(slot) && !self.copied.contains(slot)
    }

    /// Whether this node owns all of `slots`.
    pub fn owns(&self, slots: &SlotSet) -> bool {
        slots.without(&self.own).is_empty()
    }

    /// Whether this node owns all of `slots`, and no other node may have claimed any of them.
    pub fn keeps(&self, slots: &SlotSet) -> bool {
        slots.without(&self.own.without(&self.withheld)).is_empty()
    }

    /// Returns the migrating slots that this node's shard no longer owns. They stay open until they
    /// have no keys here.
    pub fn draining(&self) -> SlotSet {
        self.leaving.keys().copied().filter(|slot| self.has_left(*slot)).collect()
    }

    /// Returns the slots that this node owns in this map but not in `next`.
    pub fn lost_to(&self, next: &SlotMap) -> SlotSet {
        self.own.without(&next.own)
    }

    /// Returns the slots that clients may have read here, but whose changes this node may miss
    /// under the `next` slot map. Either it no longer owns, replicates or imports them, or they
    /// start migrating, so that new keys are created elsewhere.
    pub fn unseen_in(&self, next: &SlotMap) -> SlotSet {
        let readable = self.own.with(&self.copied).with(&self.coming);
        let opened = next.leaving.keys().filter(|slot| !self.leaving.contains_key(slot));
        next.without_held(&readable).without(&next.coming).with(&opened.copied().collect())
    }

    /// Returns those of `slots` that neither this node nor its primary owns.
    pub fn without_held(&self, slots: &SlotSet) -> SlotSet {
        slots.without(&self.own).without(&self.copied)
    }

    /// Whether any of `slots` is owned by this node or its primary, or is being imported.
    pub fn has_any(&self, slots: &SlotSet) -> bool {
        self.without_held(slots).without(&self.coming) != *slots
    }
}

impl ringfort_engine::SlotMap for SlotMap {
    /// Whether commands on keys in this slot run here without further checks: this node owns it, it
    /// is not being migrated, and the cluster is up.
    #[inline]
    fn serves(&self, slot: Slot) -> bool {
        self.served.contains(slot)
    }

    /// Whether the slot is migrating or importing, so that some of its keys may be on another node.
    fn is_open(&self, slot: Slot) -> bool {
        self.leaving.contains_key(&slot) || self.coming.contains(slot)
    }

    /// Returns the ASK or TRYAGAIN error for a command on a migrating or importing slot whose keys
    /// are not all present, or `None` if it may run. `here` says whether any of its keys are
    /// present, and `several` whether it has more than one.
    fn redirection(&self, slot: Slot, here: bool, several: bool, caller: Caller) -> Option<Error> {
        match self.leaving.get(&slot) {
            Some(address) if !here => Some(Error::text(format!(
                "ASK {} {}",
                slot.number(),
                address.of(slot, client_of(caller))
            ))),
            None if !several => None,
            _ => Some(Error::TRY_AGAIN),
        }
    }

    /// Returns the error, such as MOVED or CLUSTERDOWN, for a command on `slot`, or `None` if it
    /// may run on this node. `writes` says whether it is a write command.
    #[cold]
    fn refusal(&self, slot: Slot, writes: bool, caller: Caller) -> Option<Error> {
        if self.serves(slot) {
            return None;
        }
        let owner = self.owners[usize::from(slot.number())];
        if owner == NOBODY {
            return Some(Error::new("CLUSTERDOWN Hash slot not served"));
        }
        let down = |text| Some(Error::new(text).with_kind(ErrorKind::ClusterDown));
        match self.service {
            Service::Nothing => return down("CLUSTERDOWN The cluster is down"),
            Service::Reads if writes => {
                return down("CLUSTERDOWN The cluster is down and only accepts read commands");
            }
            Service::Reads | Service::Everything => {}
        }
        if self.withheld.contains(slot) {
            return Some(Error::new("TRYAGAIN The slot is being handed over to another node"));
        }
        // A replica also has the keys that its primary has imported so far.
        let has_copy = self.copied.contains(slot) || caller.asking && self.coming.contains(slot);
        if self.own.contains(slot)
            || caller.reads_replicas && !writes && has_copy
            || caller.asking && self.is_primary && self.is_open(slot)
        {
            return None;
        }
        let address = self.nodes[usize::from(owner)].of(slot, client_of(caller));
        Some(Error::text(format!("MOVED {} {address}", slot.number())))
    }
}

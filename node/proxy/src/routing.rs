//! A worker's routing table, which maps keys to nodes.

use std::collections::HashMap;

use ringfort_resp::slot::{SLOTS, slot_of};
use ringfort_routing::cluster_slots::{Address, SlotRange};
use ringfort_routing::groups::{self, Route, RouteMap};
use ringfort_routing::ring::Ring;
use ringfort_sort::ColdSort;

use super::backends::Reads;

/// The index of a backend node among those that this proxy worker knows.
pub type NodeNumber = u16;

pub const NOBODY: NodeNumber = NodeNumber::MAX;

/// The routing unit of a key: a slot, or a server of a ring. Keys with the same value can be used
/// in one command.
pub type KeyPartition = u32;

/// The backend topology, which worker 0 distributes to all workers.
#[derive(Clone, Debug, PartialEq)]
pub enum TopologyView {
    /// The proxy does not know the backend topology, because no node has answered yet.
    Unknown,
    /// A cluster's slot ranges, and the measured round-trip time of each node.
    Cluster { ranges: Vec<SlotRange>, round_trips_us: Vec<(Address, u64)> },
    /// Whether each server of the hash ring is in use rather than ejected, in configuration order.
    Ring(Vec<bool>),
    /// The address of each group's primary, indexed by group number.
    Groups(Vec<Option<Address>>),
}

pub enum RoutingTable {
    Unknown,
    Cluster {
        primaries: Box<[NodeNumber; SLOTS]>,
        /// The node that serves read-only commands for each slot.
        readers: Box<[NodeNumber; SLOTS]>,
    },
    /// Routing by consistent hashing: the ring, whose server indexes are backend node numbers, and
    /// the live nodes.
    Ring(Ring, Vec<NodeNumber>),
    /// Routing by backend groups: the map from slots to groups, and each group's primary node by
    /// group number.
    Groups(RouteMap, Vec<NodeNumber>),
}

impl RoutingTable {
    /// Builds the proxy's routing table for a cluster. `reads` and the nodes' round-trip times
    /// determine which node serves each slot's reads. `number` maps an address to its node number.
    pub fn of_cluster(
        ranges: &[SlotRange],
        round_trips_us: &[(Address, u64)],
        reads: Reads,
        mut number: impl FnMut(&Address) -> NodeNumber,
    ) -> RoutingTable {
        let distances: HashMap<&Address, u64> =
            round_trips_us.iter().map(|(address, us)| (address, *us)).collect();
        let distance = |address: &&Address| distances.get(address).copied().unwrap_or(u64::MAX);
        let mut primaries = Box::new([NOBODY; SLOTS]);
        let mut readers = Box::new([NOBODY; SLOTS]);
        for range in ranges {
            let slots = usize::from(range.first)..=usize::from(range.last);
            let reader = match reads {
                Reads::Primary => None,
                Reads::Replica => range.replicas.iter().min_by_key(distance),
                Reads::Nearest => {
                    std::iter::once(&range.primary).chain(&range.replicas).min_by_key(distance)
                }
            };
            let primary = number(&range.primary);
            readers[slots.clone()].fill(reader.map_or(primary, &mut number));
            primaries[slots].fill(primary);
        }
        RoutingTable::Cluster { primaries, readers }
    }

    #[inline]
    pub fn place_of(&self, key: &[u8]) -> KeyPartition {
        match self {
            RoutingTable::Unknown => 0,
            RoutingTable::Groups(..) => groups::Slot::of(key).number().into(),
            RoutingTable::Cluster { .. } => slot_of(key).number().into(),
            RoutingTable::Ring(ring, _) => {
                ring.server_of(key).map_or(KeyPartition::MAX, |server| server as KeyPartition)
            }
        }
    }

    /// Returns the place by which to route a command with keys in `one` and `other`, or `None` if
    /// no node can run it. If a slot is not at one group now, the result is that slot, so that the
    /// command takes the path of a retry, which considers all its keys.
    #[inline]
    pub fn join(
        &self,
        one: KeyPartition,
        other: KeyPartition,
        now_ms: u64,
    ) -> Option<KeyPartition> {
        let RoutingTable::Groups(map, _) = self else { return (one == other).then_some(one) };
        match [group_slot(one)?, group_slot(other)?].map(|slot| map.route(slot, now_ms)) {
            [Route::To(first), Route::To(second)] => (first == second).then_some(one),
            [Route::To(_), _] => Some(other),
            _ => Some(one),
        }
    }

    /// Whether one group has all slots.
    pub fn has_one_group(&self, now_ms: u64) -> bool {
        let RoutingTable::Groups(map, _) = self else { return false };
        let mut routes = groups::Slot::all().map(|slot| map.route(slot, now_ms));
        routes.next().is_some_and(|first| {
            matches!(first, Route::To(_)) && routes.all(|route| route == first)
        })
    }

    /// Returns a slot or server for a keyless command that any node can run.
    pub fn any(&self) -> KeyPartition {
        match self {
            RoutingTable::Groups(map, _) => {
                let is_open = |slot: &groups::Slot| matches!(map.route(*slot, 0), Route::To(_));
                groups::Slot::all().find(is_open).map_or(0, |slot| slot.number().into())
            }
            RoutingTable::Cluster { primaries, .. } => {
                primaries.iter().position(|node| *node != NOBODY).unwrap_or(0) as KeyPartition
            }
            RoutingTable::Unknown | RoutingTable::Ring(..) => self.place_of(b""),
        }
    }

    /// Returns the node that serves the slot or ring server `place`, or `None` if there currently
    /// is none. With `is_read`, it may be a replica. `now_ms` is for checking group leases.
    #[inline]
    pub fn node_of(&self, place: KeyPartition, is_read: bool, now_ms: u64) -> Option<NodeNumber> {
        let node = match self {
            RoutingTable::Unknown => NOBODY,
            RoutingTable::Cluster { primaries, readers } => {
                let nodes = if is_read { readers } else { primaries };
                nodes[place as usize]
            }
            RoutingTable::Ring(..) => NodeNumber::try_from(place).unwrap_or(NOBODY),
            RoutingTable::Groups(map, nodes) => {
                match group_slot(place).map(|slot| map.route(slot, now_ms)) {
                    Some(Route::To(group)) => nodes.get(group.index()).copied().unwrap_or(NOBODY),
                    _ => NOBODY,
                }
            }
        };
        (node != NOBODY).then_some(node)
    }

    /// Returns the distinct backend nodes that hold keys: the primaries, or the live servers of a
    /// ring.
    pub fn nodes(&self) -> Vec<NodeNumber> {
        let mut nodes = match self {
            RoutingTable::Unknown => Vec::new(),
            RoutingTable::Cluster { primaries, .. } => primaries.to_vec(),
            RoutingTable::Ring(_, alive) => alive.clone(),
            RoutingTable::Groups(_, nodes) => nodes.clone(),
        };
        nodes.dedup();
        nodes.retain(|node| *node != NOBODY);
        nodes.cold_sort();
        nodes.dedup();
        nodes
    }

    /// Returns the numbers of those of a ring's `servers` that are out of it.
    pub fn ejected(&self, servers: usize) -> Vec<usize> {
        let RoutingTable::Ring(_, alive) = self else { return Vec::new() };
        (0..servers).filter(|number| !alive.contains(&(*number as NodeNumber))).collect()
    }

    /// Records `node` as a cluster slot's primary and read target, after a MOVED redirection.
    /// Returns whether the primary changed. Does nothing for other backends.
    pub fn learn(&mut self, slot: u16, node: NodeNumber) -> bool {
        let RoutingTable::Cluster { primaries, readers } = self else { return false };
        readers[usize::from(slot)] = node;
        std::mem::replace(&mut primaries[usize::from(slot)], node) != node
    }

    /// Whether the backend is a Redis Cluster, which rejects commands across slots even if one node
    /// has them all.
    pub fn has_slots(&self) -> bool {
        matches!(self, RoutingTable::Cluster { .. })
    }
}

pub fn group_slot(place: KeyPartition) -> Option<groups::Slot> {
    groups::Slot::new(u16::try_from(place).ok()?)
}

//! Replies to the read-only CLUSTER subcommands. Nodes with the same state give the same replies,
//! with nodes in the same order.
//!
//! This module changes no state; the state machine does.
//!
//! The replies match those of Valkey 9.1 and Redis 7.0 byte for byte, except for the order of
//! nodes, which is random there.

mod info;
mod links;
pub(crate) mod node_line;
mod nodes;
mod shards;
mod slot_moves;
mod slots;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;

pub use info::{BusStats, info};
pub use links::{Link, write_links};
use ringfort_resp::slot::{STRIPE_SLOTS, Slot};

use crate::id::NodeId;
use crate::ip_or_name::IpOrName;
use crate::message::ShardPorts;
use crate::state::{ClusterState, Node};

/// The inputs for a read-only CLUSTER reply.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    pub state: &'a ClusterState,
    /// This node's replication offset. Those of other nodes are in `state`.
    pub offset: u64,
    pub endpoint: Endpoint,
    pub client: Client,
}

/// The kind of address that clients are told to connect to: `cluster-preferred-endpoint-type`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Endpoint {
    #[default]
    Ip,
    HostName,
    /// Cluster replies and redirections give no host: clients reuse the one that they are already
    /// connected to.
    Unknown,
}

/// Whether a client is connected over IPv6 and over TLS. Cluster replies give it addresses of other
/// nodes that it can reach in the same way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Client {
    pub is_ipv6: bool,
    pub is_tls: bool,
}

impl View<'_> {
    /// Returns the address of `node` for MOVED and ASK redirections, for all kinds of clients.
    pub fn address(&self, node: &Node) -> Address {
        let endpoint =
            |is_ipv6| View { client: Client { is_ipv6, ..self.client }, ..*self }.endpoint(node);
        Address {
            endpoint: endpoint(false),
            ipv6_endpoint: endpoint(true),
            port: plain_port(node),
            tls_port: tls_port(node),
            shard_ports: node.announced.shard_ports,
        }
    }

    fn endpoint(&self, node: &Node) -> String {
        match self.endpoint {
            Endpoint::Ip => self.ip(node),
            Endpoint::HostName if node.announced.host_name.is_empty() => "?".to_owned(),
            Endpoint::HostName => node.announced.host_name.clone(),
            Endpoint::Unknown => String::new(),
        }
    }

    /// Returns the node's IP address for this client, or an empty string if it is unknown. A node
    /// does not know its own until another node has connected to it.
    fn ip(&self, node: &Node) -> String {
        self.client_ip(node).map(|ip| ip.to_string()).unwrap_or_default()
    }

    fn client_ip(&self, node: &Node) -> Option<IpOrName> {
        let announced = if self.client.is_ipv6 {
            node.announced.client_ipv6.map(IpAddr::V6)
        } else {
            node.announced.client_ipv4.map(IpAddr::V4)
        };
        announced.map(IpOrName::Ip).or(node.ip)
    }

    fn port(&self, node: &Node) -> u16 {
        if self.client.is_tls { tls_port(node) } else { plain_port(node) }
    }

    /// Returns the client port of `node` for `slot`: the port of the slot's worker with
    /// `cluster-shard-ports`, otherwise the main one. `node` is the slot's `owner` or one of its
    /// replicas, and uses its main port for TLS or if their worker counts differ.
    fn port_of(&self, slot: Slot, owner: &Node, node: &Node) -> u16 {
        // A replica with a different number of workers divides the slots differently.
        let workers = owner.announced.shard_ports.map(ShardPorts::workers);
        match node.announced.shard_ports {
            Some(ports) if Some(ports.workers()) == workers && !self.client.is_tls => {
                ports.of(slot)
            }
            _ => self.port(node),
        }
    }

    /// Returns a node's slots as ranges that each map to one port. With `cluster-shard-ports`,
    /// ranges are split at the boundaries of the 64-slot stripes that workers own.
    fn port_ranges(&self, node: &Node) -> Vec<(Slot, Slot)> {
        let ranges = node.slots().ranges();
        let workers = node.announced.shard_ports.map_or(1, ShardPorts::workers);
        if workers == 1 || self.client.is_tls {
            return ranges.collect();
        }
        let in_stripes = ranges.flat_map(|(first, last)| {
            let first = usize::from(first.number());
            let last = usize::from(last.number());
            (first / STRIPE_SLOTS..=last / STRIPE_SLOTS).map(move |stripe| {
                let start = stripe * STRIPE_SLOTS;
                let end = (stripe + 1) * STRIPE_SLOTS - 1;
                let slot = |number: usize| Slot::new(number as u16).expect("of a range");
                (slot(start.max(first)), slot(end.min(last)))
            })
        });
        in_stripes.collect()
    }

    /// Returns the node's replication offset.
    fn offset(&self, node: &Node) -> u64 {
        if node.id == self.state.myself().id { self.offset } else { node.offset }
    }

    /// Returns the replicas of each primary, in ID order.
    fn replicas(&self) -> BTreeMap<NodeId, Vec<&Node>> {
        let mut replicas: BTreeMap<NodeId, Vec<&Node>> = BTreeMap::new();
        for node in self.state.nodes() {
            if let Some(primary) = node.primary {
                replicas.entry(primary).or_default().push(node);
            }
        }
        replicas
    }
}

/// A node's address for MOVED and ASK, including its per-worker ports if it has them.
#[derive(Clone, Debug)]
pub struct Address {
    endpoint: String,
    /// The endpoint for clients that are connected over IPv6.
    ipv6_endpoint: String,
    port: u16,
    tls_port: u16,
    shard_ports: Option<ShardPorts>,
}

impl Address {
    /// Formats the redirection target for `slot` as `<endpoint>:<port>`.
    pub fn of(&self, slot: Slot, client: Client) -> String {
        let plain = self.shard_ports.map_or(self.port, |ports| ports.of(slot));
        let port = if client.is_tls { self.tls_port } else { plain };
        let endpoint = if client.is_ipv6 { &self.ipv6_endpoint } else { &self.endpoint };
        format!("{endpoint}:{port}")
    }
}

fn plain_port(node: &Node) -> u16 {
    node.announced.client_port.unwrap_or(node.ports.client)
}

fn tls_port(node: &Node) -> u16 {
    node.announced.client_tls_port.unwrap_or(node.ports.client_tls)
}

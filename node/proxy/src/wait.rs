//! WAIT, for the nodes to which a client has written.
//!
//! A node's WAIT covers the writes of its own connection, which the proxy shares and must not block.
//! So the proxy reads the node's offset, and then polls the offsets of its replicas.

use ringfort_commands::handlers::blocking::deadline_in_ms;
use ringfort_net::clock::monotonic_us;
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::text::number;
use ringfort_routing::cluster_slots::Address;
use ringfort_server::outgoing::{Target, ask};
use ringfort_server::tasks::join_all;

use super::across::{Block, BlockEnd};
use super::queries::{Replication, replication, timeout_ms};
use super::routing::NodeNumber;
use super::upstream::Origin;
use super::{Client, Connection, Proxy};

/// The pause between two polls starts at the first value, and doubles up to the second.
const PAUSE_US_MIN: u64 = 200;
const PAUSE_US_MAX: u64 = 50_000;

/// The nodes to which a client has written.
#[derive(Default)]
pub struct Writes(Vec<Written>);

struct Written {
    node: NodeNumber,
    /// The node's count of lost connections at the first write that no replica has confirmed. If
    /// the count has changed, the node may have restarted without that write.
    losses: u32,
    /// An offset after the last write, once a WAIT has asked for one.
    goal: Option<i64>,
    is_confirmed: bool,
}

impl Writes {
    #[inline]
    fn note(&mut self, node: NodeNumber, losses: u32) {
        let new = Written { node, losses, goal: None, is_confirmed: false };
        match self.0.iter_mut().find(|written| written.node == node) {
            Some(known) if known.is_confirmed => *known = new,
            Some(known) => known.goal = None,
            None => self.0.push(new),
        }
    }

    /// Returns how many replicas of `node` have the writes. A failure is reported only once.
    fn count(&mut self, node: NodeNumber, role: Result<Replication, Error>) -> Result<i64, Error> {
        let role = role.inspect_err(|_| self.0.retain(|written| written.node != node))?;
        let mut written = self.0.iter_mut().find(|written| written.node == node);
        let goal = written.as_mut().map_or(0, |written| *written.goal.get_or_insert(role.offset));
        let count = role.replicas.iter().filter(|(_, offset)| *offset >= goal).count();
        if let Some(written) = written {
            written.is_confirmed |= count > 0;
        }
        Ok(count as i64)
    }
}

impl Proxy {
    /// Records that `node` has answered a command from `origin` that may have written.
    #[inline]
    pub(super) fn note_write(&mut self, origin: Origin, node: NodeNumber) {
        if let Some(
            Origin::Client { index, generation, .. }
            | Origin::Task { taker: Some((index, generation)), .. },
        ) = self.gathers.whole(origin)
            && let Some(client) = self.server.connection_of(index, generation)
        {
            client.pending_replies_mut().writes.note(node, self.nodes[usize::from(node)].losses);
        }
    }

    pub(super) fn note_write_everywhere(&mut self, client: &mut Connection) {
        for node in self.places.nodes() {
            client.pending_replies_mut().writes.note(node, self.nodes[usize::from(node)].losses);
        }
    }

    /// Records that keys have begun to move from the node `source` to `target`. They may include
    /// any client's unconfirmed writes, which WAIT must then find at the replicas of `target` too.
    pub(super) fn note_moved_writes(&mut self, source: NodeNumber, target: NodeNumber) {
        let losses = self.nodes[usize::from(target)].losses;
        let clients: Vec<_> = self.server.connections().iter().map(|(index, _)| index).collect();
        for index in clients {
            let Some(client) = self.server.connection(index) else { continue };
            let writes = &mut client.pending_replies_mut().writes;
            if writes.0.iter().any(|written| written.node == source && !written.is_confirmed) {
                writes.note(target, losses);
            }
        }
    }

    /// Returns the nodes that have the client's writes, or all if it has made none. Fails once for
    /// writes that may be lost.
    fn nodes_to_wait_for(
        &mut self,
        client: &mut Connection,
    ) -> Result<Vec<(NodeNumber, Address)>, Error> {
        let current = self.places.nodes();
        let node = |number| &self.nodes[usize::from(number)];
        let is_stale = |written: &mut Written| {
            node(written.node).losses != written.losses
                || written.is_confirmed && !current.contains(&written.node)
        };
        let writes = &mut client.pending_replies_mut().writes.0;
        if let Some(lost) =
            writes.extract_if(.., is_stale).filter(|written| !written.is_confirmed).last()
        {
            return Err(Error::text(format!(
                "ERR WAIT cannot confirm the writes to {}, because a connection to it was lost since",
                node(lost.node).address
            )));
        }
        let numbers = if writes.is_empty() {
            current
        } else {
            writes.iter().map(|written| written.node).collect()
        };
        Ok(numbers.into_iter().map(|number| (number, node(number).address.clone())).collect())
    }
}

pub async fn run(client: &Client, args: &Args<'_>) -> Result<Vec<u8>, Error> {
    let wanted = number::integer(args.at(1))?;
    let deadline_us = deadline_in_ms(args.at(2), client.now)?.map_or(u64::MAX, |at_ms| {
        monotonic_us().saturating_add(((at_ms - client.now) as u64).saturating_mul(1000))
    });
    let mut pause_us = PAUSE_US_MIN;
    let count = loop {
        let nodes = client.with_connection(Proxy::nodes_to_wait_for).ok_or(Error::UNBLOCKED)??;
        let roles = join_all(nodes.iter().map(|(_, address)| replication(client, address))).await;
        // A node may have restarted before it has answered.
        client.with_connection(Proxy::nodes_to_wait_for).ok_or(Error::UNBLOCKED)??;
        let mut counts = Vec::new();
        for ((node, _), role) in nodes.into_iter().zip(roles) {
            let count = client.with_connection(|_, connection| {
                connection.pending_replies_mut().writes.count(node, role)
            });
            let count = count.ok_or(Error::UNBLOCKED)??;
            if pause_us == PAUSE_US_MIN && count < wanted {
                request_acknowledgements(client, node.into());
            }
            counts.push(count);
        }
        let fewest = counts.into_iter().min().unwrap_or(0);
        if fewest >= wanted || monotonic_us() >= deadline_us {
            break fewest;
        }
        let until_us = Some(deadline_us.min(monotonic_us() + pause_us));
        let pause = Block::begin(&client.worker, (client.index, client.generation), until_us)?;
        if pause.end().await? == BlockEnd::Unblocked {
            break fewest;
        }
        pause_us = PAUSE_US_MAX.min(2 * pause_us);
    };
    Ok(client.reply(|reply| reply.int(count)))
}

/// Makes `node` ask its replicas for their offsets, which they would send only once per second. It
/// does so for a WAIT that blocks. Concurrent requests for one node are combined.
fn request_acknowledgements(client: &Client, node: usize) {
    let worker = client.worker.clone();
    let timeout_ms = timeout_ms(client);
    let mut proxy = client.worker.borrow_mut();
    // This option gives the target a connection of its own.
    let target =
        Target { skips_backoff: true, ..proxy.shared.target(&proxy.nodes[node].address, 0) };
    proxy.nodes[node].acknowledgement_requests += 1;
    if proxy.nodes[node].acknowledgement_requests > 1 {
        return;
    }
    proxy.server.spawn(async move {
        loop {
            let served = worker.borrow().nodes[node].acknowledgement_requests;
            let _ = ask(&worker, &target, [&b"WAIT"[..], b"1000000", b"1"], timeout_ms).await;
            let requests = &mut worker.borrow_mut().nodes[node].acknowledgement_requests;
            *requests -= served;
            if *requests == 0 {
                return;
            }
        }
    });
}

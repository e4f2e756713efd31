//! WAIT, for the nodes to which a client has written.
//!
//! A node's WAIT covers the writes of its own connection, which the proxy shares and must not block.
//! So the proxy reads the node's offset, and then polls the offsets of its replicas.

use ringfort_commands::handlers::blocking::deadline_in_ms;
use ringfort_net::clock::monotonic_us;
use ringfort_proxy::cluster_slots::Address;
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::text::number;
use ringfort_server::outgoing::{Target, ask};
use ringfort_server::tasks::join_all;

use super::across::{Block, BlockEnd};
use super::queries::{primaries, replication, timeout_ms};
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
    is_confirmed: bool,
}

impl Writes {
    #[inline]
    fn note(&mut self, node: NodeNumber, losses: u32) {
        let new = Written { node, losses, is_confirmed: false };
        match self.0.iter_mut().find(|it| it.node == node) {
            Some(known) if known.is_confirmed => *known = new,
            Some(_) => {}
            None => self.0.push(new),
        }
    }
}

impl Proxy {
    /// Records that `node` has answered a command from `origin` that may have written.
    #[inline]
    pub(super) fn note_write(&mut self, origin: Origin, node: NodeNumber) {
        if let Some(Origin::Client { index, generation, .. }) = self.gathers.whole(origin)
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

    /// Returns the nodes that have the client's writes. Fails once for writes that may be lost.
    fn written_nodes(&mut self, client: &mut Connection) -> Result<Vec<Address>, Error> {
        let (current, node) =
            (self.places.nodes(), |it: &Written| &self.nodes[usize::from(it.node)]);
        let is_stale =
            |it: &mut Written| !current.contains(&it.node) || node(it).losses != it.losses;
        let writes = &mut client.pending_replies_mut().writes.0;
        match writes.extract_if(.., is_stale).filter(|it| !it.is_confirmed).last() {
            Some(lost) => Err(Error::text(format!(
                "ERR WAIT cannot confirm the writes to {}, which has since been disconnected or replaced",
                node(&lost).address
            ))),
            None => Ok(writes.iter().map(|it| node(it).address.clone()).collect()),
        }
    }
}

pub async fn run(client: &Client, args: &Args<'_>) -> Result<Vec<u8>, Error> {
    let wanted = number::integer(args.at(1))?;
    let timeout_ms =
        deadline_in_ms(args.at(2), client.now)?.map(|at_ms| (at_ms - client.now) as u64);
    let deadline_us =
        monotonic_us().saturating_add(timeout_ms.map_or(u64::MAX, |ms| ms.saturating_mul(1000)));
    let written = || client.with_connection(Proxy::written_nodes).ok_or(Error::UNBLOCKED)?;
    let nodes =
        Some(written()?).filter(|it| !it.is_empty()).map_or_else(|| primaries(client), Ok)?;
    let (mut goals, mut pause_us) = (vec![None; nodes.len()], PAUSE_US_MIN);
    let count = loop {
        let roles = join_all(nodes.iter().map(|node| replication(client, node))).await;
        written()?;
        let mut fewest = i64::MAX;
        for ((role, goal), node) in roles.into_iter().zip(&mut goals).zip(&nodes) {
            let (role, is_first) = (role?, goal.is_none());
            let goal = *goal.get_or_insert(role.offset);
            let count = role.replicas.iter().filter(|(_, offset)| *offset >= goal).count() as i64;
            if is_first && count < wanted {
                request_acknowledgements(client, node);
            }
            fewest = fewest.min(count);
        }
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
    client.with_connection(|_, connection| {
        connection
            .pending_replies_mut()
            .writes
            .0
            .iter_mut()
            .for_each(|it| it.is_confirmed |= count > 0)
    });
    Ok(client.reply(|reply| reply.int(count)))
}

/// Makes `node` ask its replicas for their offsets, which they would send only once per second. It
/// does so for a WAIT that blocks. Concurrent requests for one node are combined.
fn request_acknowledgements(client: &Client, node: &Address) {
    let (worker, timeout_ms) = (client.worker.clone(), timeout_ms(client));
    let mut proxy = client.worker.borrow_mut();
    // This option gives the target a connection of its own.
    let target = Target { skips_backoff: true, ..proxy.shared.target(node, 0) };
    let node = usize::from(proxy.node_at(node));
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

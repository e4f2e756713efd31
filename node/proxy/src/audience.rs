//! Subscriber counts. A node counts each worker of a proxy as one subscriber, so the proxy replaces
//! its own connections in those counts with its clients.

use std::collections::HashMap;
use std::sync::Arc;

use ringfort_commands::table::NodeCommand;
use ringfort_core::clients::pubsub::{SubscriberCounts, SubscriptionKind};
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_routing::cluster_slots::Address;
use ringfort_server::lock;

use super::Client;
use super::queries::{ask_each, integer, primaries};

/// The subscriptions of all workers.
#[derive(Default)]
pub struct Audience {
    pub clients: SubscriberCounts,
    /// What each worker has subscribed to at each node. An entry lasts from the request until the
    /// node confirms its end, so that a connection is never taken for another subscriber.
    links: HashMap<Address, HashMap<usize, SubscriberCounts>>,
}

/// How many of the subscribers that a node counts are this proxy's connections, and for how many
/// clients those stand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Correction {
    links: u32,
    clients: u32,
}

impl Correction {
    pub fn apply(self, counted: i64) -> i64 {
        self.others(counted) + i64::from(self.clients)
    }

    fn others(self, counted: i64) -> i64 {
        (counted - i64::from(self.links)).max(0)
    }
}

impl Audience {
    pub fn of_link(&mut self, node: &Address, worker: usize) -> &mut SubscriberCounts {
        self.links.entry(node.clone()).or_default().entry(worker).or_default()
    }

    pub fn correction(
        &self,
        node: &Address,
        count: impl Fn(&SubscriberCounts) -> usize,
    ) -> Correction {
        let links = self.links.get(node).into_iter().flat_map(HashMap::values);
        Correction {
            links: links.map(&count).sum::<usize>() as u32,
            clients: count(&self.clients) as u32,
        }
    }
}

/// Runs PUBSUB NUMSUB or PUBSUB SHARDNUMSUB.
pub async fn count(client: &Client, which: NodeCommand, args: &Args<'_>) -> Result<Vec<u8>, Error> {
    let kind = match which {
        NodeCommand::PubsubNumsub => SubscriptionKind::Channel,
        _ => SubscriptionKind::ShardChannel,
    };
    let shared = Arc::clone(&client.worker.borrow().shared);
    let nodes = primaries(client)?;
    let words: Vec<&[u8]> = args.iter().collect();
    let of_name = |name: &&[u8]| -> Vec<Correction> {
        let audience = lock(&shared.audience);
        nodes
            .iter()
            .map(|node| audience.correction(node, |counts| counts.listeners(kind, name)))
            .collect()
    };
    let corrections: Vec<_> = words[2..].iter().map(of_name).collect();
    let replies =
        ask_each(client, &nodes, &words).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    let is_cluster = client.worker.borrow().places.has_slots();
    Ok(client.reply(|reply| {
        reply.array(2 * corrections.len());
        for (at, corrections) in corrections.iter().enumerate() {
            let counted =
                replies.iter().map(|answer| answer.members().get(2 * at + 1).map_or(0, integer));
            let others =
                counted.zip(corrections).map(|(counted, correction)| correction.others(counted));
            // Outside a cluster, other proxies subscribe at every node.
            let others = if is_cluster { others.sum() } else { others.max().unwrap_or(0) };
            reply.bulk(words[at + 2]);
            reply.int(others + i64::from(corrections[0].clients));
        }
    }))
}

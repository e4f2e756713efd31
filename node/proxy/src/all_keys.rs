//! KEYS, DBSIZE and RANDOMKEY, and the nodes that they must ask.
//!
//! The routing table of a cluster may be seconds old, and omits a node that is importing its first
//! slot. No redirection reveals that to a command without keys, so the primaries are asked first.

use std::collections::HashSet;

use ringfort_resp::Value;
use ringfort_resp::error::Error;
use ringfort_routing::cluster_slots::Address;
use ringfort_routing::groups;
use ringfort_routing::scan::{ClusterSurvey, Layout};
use ringfort_server::tasks::join_all;

use super::Client;
use super::queries::{
    ask_each, ask_node, ask_within, await_refresh, integer, primaries, text, timeout_ms, write,
};
use super::routing::RoutingTable;

const CLUSTER_NODES: &[&[u8]] = &[b"CLUSTER", b"NODES"];

/// The nodes that have keys.
pub struct KeyHolders {
    primaries: Vec<Address>,
    /// The nodes of a cluster that import their first slot.
    pub importers: Vec<Address>,
    /// `None` if keys may be moving in ways that a layout does not describe.
    layout: Option<Layout>,
}

impl KeyHolders {
    /// Fails if a cluster's primary is unreachable, or if the routing table does not catch up with
    /// the cluster within `backend timeout`.
    pub async fn find(client: &Client) -> Result<KeyHolders, Error> {
        let began_us = client.worker.borrow().server.now().mono_us;
        loop {
            if let Some(holders) = KeyHolders::survey(client).await? {
                return Ok(holders);
            }
            if client.worker.borrow().has_timed_out(began_us) {
                return Err(Error::new(
                    "ERR the nodes behind this proxy disagree about which of them have slots. Try \
                     again, or compare their CLUSTER NODES",
                ));
            }
            await_refresh(client).await;
        }
    }

    /// Returns `None` if the routing table is out of date.
    async fn survey(client: &Client) -> Result<Option<KeyHolders>, Error> {
        let mut holders = KeyHolders {
            primaries: primaries(client)?,
            importers: Vec::new(),
            layout: Some(Layout::default()),
        };
        {
            let proxy = client.worker.borrow();
            if let RoutingTable::Groups(map, _) = &proxy.places {
                holders.layout = map.layout(proxy.server.now().mono_ms());
            }
            if !proxy.places.has_slots() {
                return Ok(Some(holders));
            }
        }
        let ask = |node| ask_within(client, node, CLUSTER_NODES, timeout_ms(client));
        let answers = join_all(holders.primaries.iter().map(ask)).await;
        let replies = answers.into_iter().collect::<Result<Vec<Value>, Error>>()?;
        // The proxy's user may lack that command.
        if replies.iter().any(Value::is_error) {
            return Ok(Some(holders));
        }
        let replies: Vec<String> = replies.iter().map(text).collect();
        let Some(survey) = ClusterSurvey::read(&replies) else { return Ok(None) };
        holders.importers = survey.importers();
        holders.layout = survey.layout();
        Ok(Some(holders))
    }

    fn nodes(&self) -> Vec<Address> {
        [&self.primaries[..], &self.importers[..]].concat()
    }

    /// Whether no key has moved since the `earlier` survey.
    fn is_settled_since(&self, earlier: &KeyHolders) -> bool {
        self.layout == earlier.layout
            && self.layout.as_ref().is_some_and(|layout| !layout.has_open_slots)
    }
}

/// Runs KEYS. A key is missed if it moves from a node that has yet to answer to one that has
/// answered. It is then at its target for a second pass.
pub async fn keys(client: &Client, words: &[&[u8]]) -> Result<Vec<u8>, Error> {
    let before = KeyHolders::find(client).await?;
    let mut replies = ask_each(client, &before.nodes(), words).await;
    let after = KeyHolders::find(client).await?;
    let may_have_moved = !after.is_settled_since(&before);
    if may_have_moved && replies.iter().all(Result::is_ok) {
        replies.extend(ask_each(client, &after.nodes(), words).await);
    }
    let replies = replies.into_iter().collect::<Result<Vec<Value>, Error>>()?;
    let mut keys: Vec<&Value> =
        replies.iter().flat_map(Value::members).filter(|key| is_clients(key)).collect();
    if may_have_moved {
        let mut seen = HashSet::new();
        keys.retain(|key| seen.insert(Value::bytes(key)));
    }
    Ok(client.reply(|reply| reply.array_of(keys, write)))
}

pub async fn dbsize(client: &Client) -> Result<Vec<u8>, Error> {
    let nodes = KeyHolders::find(client).await?.nodes();
    let keys = count_keys(client, &nodes).await?.iter().sum();
    Ok(client.reply(|reply| reply.int(keys)))
}

/// Runs RANDOMKEY. Any key will do, but none is found if the last ones have just moved.
pub async fn random_key(client: &Client) -> Result<Vec<u8>, Error> {
    let mut key = draw_key(client, &primaries(client)?).await?;
    if key == Value::Null {
        key = draw_key(client, &KeyHolders::find(client).await?.nodes()).await?;
    }
    Ok(client.reply(|reply| write(reply, &key)))
}

/// Whether `key` is a client's key, not one in which the proxies store their shared state.
pub fn is_clients(key: &Value) -> bool {
    !key.bytes().is_some_and(|key| key.starts_with(groups::scripts::PREFIX))
}

/// Returns the number of clients' keys on each of `nodes`.
pub async fn count_keys(client: &Client, nodes: &[Address]) -> Result<Vec<i64>, Error> {
    // One step, because the proxies' own keys come back at any moment after a flush.
    const SCRIPT: &str = "return redis.call('DBSIZE') - redis.call('EXISTS', unpack(KEYS))";
    let has_own_keys = client.worker.borrow().shared.connection_name.is_some();
    let words =
        if has_own_keys { on_own_keys(&["EVAL", SCRIPT, "3"]) } else { vec![&b"DBSIZE"[..]] };
    ask_each(client, nodes, &words).await.into_iter().map(|count| Ok(integer(&count?))).collect()
}

pub fn on_own_keys(start: &[&'static str]) -> Vec<&'static [u8]> {
    start.iter().copied().chain(groups::scripts::KEYS).map(str::as_bytes).collect()
}

/// Returns a random key or nil, choosing each node with a probability proportional to its key count.
async fn draw_key(client: &Client, nodes: &[Address]) -> Result<Value, Error> {
    /// How many times to draw before returning nil. At most three of a node's keys are internal, so
    /// all draws miss a client's only key there with a probability below 10^-12.
    const ATTEMPTS: usize = 100;
    let sizes = count_keys(client, nodes).await?;
    let all = sizes.iter().sum::<i64>() as u64;
    for _ in 0..ATTEMPTS {
        let drawn = u64::from_ne_bytes(ringfort_process::random::bytes()).checked_rem(all);
        let Some(mut left) = drawn.map(|drawn| drawn as i64) else { break };
        for (node, size) in nodes.iter().zip(&sizes) {
            if left < *size {
                let key = ask_node(client, node, &[b"RANDOMKEY"]).await?;
                if key != Value::Null && is_clients(&key) {
                    return Ok(key);
                }
                break;
            }
            left -= size;
        }
    }
    Ok(Value::Null)
}

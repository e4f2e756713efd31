//! Pub/Sub: each worker subscribes at the nodes once per channel, on behalf of all its clients.
//!
//! A script can publish on any node, and each node has its own keyspace events, so a worker
//! subscribes at all of them. The nodes of a cluster forward messages to each other. There, one is
//! enough for everything but those events.

use std::collections::{HashMap, HashSet};

use ringfort_commands::table::NodeCommand;
use ringfort_core::clients::pubsub::{SubscriberCounts, Subscribers, SubscriptionKind, Version};
use ringfort_net::{Stream, Token};
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_resp::{ReplyLimits, ReplyParser, Value};
use ringfort_routing::groups::scripts::KEYS;
use ringfort_server::outgoing::encoded;
use ringfort_server::subscribe::{self, Change};
use ringfort_server::tasks::sleep_ms;
use ringfort_server::{ConnectionId, Flow, Push, lock, start_task};

use super::routing::NodeNumber;
use super::upstream::UpstreamKind;
use super::upstreams::Link;
use super::{Client, Connection, Proxy};

/// The worker under which subscribers are counted. The proxy needs only their total.
const ANY_WORKER: usize = 0;

/// The delay before the proxy reopens its Pub/Sub connection to a backend node.
const PAUSE_MS: u64 = 100;

type Name = (u8, Box<[u8]>);

#[derive(Default)]
pub struct Subscriptions {
    pub listeners: Subscribers,
    /// The channels and patterns that this worker subscribes to, by kind and name.
    names: HashMap<Name, NodeSubscription>,
    publishers: HashMap<NodeNumber, PublisherState>,
    /// The nodes that have failed to confirm a subscription, and have confirmed none since.
    silent: HashSet<NodeNumber>,
}

/// A worker's subscription to one channel or pattern at the nodes.
#[derive(Default)]
struct NodeSubscription {
    /// The number of proxy clients subscribed to one channel or pattern, including those still
    /// awaiting confirmation.
    users: usize,
    nodes: Vec<NodeNumber>,
    /// The one of `nodes` that gets the messages from PUBLISH. Outside a cluster, a pattern has none.
    main: Option<NodeNumber>,
    /// The nodes that have not confirmed the subscription yet.
    missing: Vec<NodeNumber>,
    /// The call IDs of clients' subscribe commands that are waiting for all backend nodes to
    /// confirm the subscription.
    waiters: Vec<u64>,
}

impl NodeSubscription {
    /// Whether the main node has confirmed, and all others that are not `silent`.
    fn is_confirmed(&self, silent: &HashSet<NodeNumber>) -> bool {
        self.missing.len() < self.nodes.len()
            && self.missing.iter().all(|node| silent.contains(node) && Some(*node) != self.main)
    }
}

/// How the channels of keyspace events and of subkey events begin.
const EVENT_PREFIXES: [&[u8]; 2] = [b"__key", b"__subkey"];

fn is_event_channel(name: &[u8]) -> bool {
    EVENT_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Whether a message is a keyspace event for one of the proxies' own keys.
fn is_internal(channel: &[u8], message: &[u8]) -> bool {
    is_event_channel(channel)
        && KEYS.iter().any(|key| is_event_of(key.as_bytes(), channel, message))
}

fn is_event_of(key: &[u8], channel: &[u8], message: &[u8]) -> bool {
    if channel.starts_with(b"__subkeyevent@") {
        // The message is `<length>:<key>|<fields>`.
        let rest = message.splitn(2, |byte| *byte == b':').nth(1).unwrap_or_default();
        rest.strip_prefix(key).is_some_and(|fields| fields.starts_with(b"|"))
    } else if channel.starts_with(b"__subkeyspaceitem@") {
        channel.split(|byte| *byte == b'\n').next().is_some_and(|front| front.ends_with(key))
    } else {
        channel.ends_with(key) || message == key
    }
}

fn may_match_event_channel(pattern: &[u8]) -> bool {
    let literal = pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default();
    is_event_channel(literal) || EVENT_PREFIXES.iter().any(|prefix| prefix.starts_with(literal))
}

enum PublisherState {
    Connecting,
    Open { index: ConnectionId },
}

/// The state of a connection that receives a node's Pub/Sub messages.
pub struct Publisher {
    pub node: NodeNumber,
    greetings: usize,
    parser: ReplyParser,
}

const KINDS: [SubscriptionKind; 3] =
    [SubscriptionKind::Channel, SubscriptionKind::Pattern, SubscriptionKind::ShardChannel];

/// Returns the subscribe and unsubscribe command names for a kind of subscription.
fn words(kind: SubscriptionKind) -> [&'static [u8]; 2] {
    match kind {
        SubscriptionKind::Channel => [b"SUBSCRIBE", b"UNSUBSCRIBE"],
        SubscriptionKind::Pattern => [b"PSUBSCRIBE", b"PUNSUBSCRIBE"],
        SubscriptionKind::ShardChannel => [b"SSUBSCRIBE", b"SUNSUBSCRIBE"],
    }
}

impl Proxy {
    /// Runs SUBSCRIBE, UNSUBSCRIBE, or one of their pattern and shard variants for a proxy client.
    /// Subscribing continues as a task, which waits for the backend nodes to confirm.
    pub(super) fn change_subscriptions(
        &mut self,
        connection: &mut Connection,
        which: NodeCommand,
        args: &Args,
    ) -> Flow {
        use NodeCommand::*;
        let kind = match which {
            Subscribe | Unsubscribe => SubscriptionKind::Channel,
            Psubscribe | Punsubscribe => SubscriptionKind::Pattern,
            _ => SubscriptionKind::ShardChannel,
        };
        if matches!(which, Subscribe | Psubscribe | Ssubscribe) {
            let args = OwnedArgs::from(*args);
            return start_task(self, connection.index(), connection, move |client| async move {
                let joined = join(&client, kind, &args).await;
                joined.unwrap_or_else(|error| client.error(error))
            });
        }
        let subscriber = connection.subscriber();
        let given = args.from(1).iter();
        let listeners = &mut self.subscriptions.listeners;
        let names = subscribe::names(listeners, subscriber, kind, given);
        let (confirmation, left) =
            subscribe::register(listeners, connection, kind, Change::Leave, &names);
        for name in left {
            self.subscriptions.listeners.stop_delivery(subscriber, kind, &name);
            self.release_name(kind, &name);
        }
        connection.reply_buffer().extend_from_slice(&confirmation);
        Flow::Next
    }

    /// Moves the subscription `key` to the nodes that it needs now.
    fn place_subscription(&mut self, key: &Name, all: &[NodeNumber]) {
        use SubscriptionKind::{Channel, Pattern, ShardChannel};
        let kind = KINDS[usize::from(key.0)];
        let name = &*key.1;
        let is_cluster = self.places.has_slots();
        let source = &self.subscriptions.names[key];
        let main = match (kind, source.main) {
            (Channel | Pattern, Some(main)) if is_cluster && all.contains(&main) => Some(main),
            (Pattern, _) if is_cluster => self.node_of(self.places.any(), false),
            (Pattern, _) => None,
            (Channel | ShardChannel, _) => self.channel_node(name),
        };
        let needs_all = match kind {
            _ if !is_cluster => true,
            Channel => is_event_channel(name),
            Pattern => may_match_event_channel(name),
            ShardChannel => false,
        };
        let nodes = if needs_all { all.to_vec() } else { main.into_iter().collect() };
        let source = self.subscriptions.names.get_mut(key).expect("it exists");
        let old = std::mem::replace(&mut source.nodes, nodes.clone());
        let new: Vec<NodeNumber> =
            nodes.iter().copied().filter(|node| !old.contains(node)).collect();
        source.missing.retain(|node| nodes.contains(node));
        source.missing.extend(&new);
        source.main = main;
        let gone = old.into_iter().filter(|node| !nodes.contains(node));
        gone.for_each(|node| self.ask_publisher(node, kind, Change::Leave, name));
        new.into_iter().for_each(|node| self.ask_publisher(node, kind, Change::Join, name));
    }

    /// Changes the record of this worker's subscriptions at `node`.
    fn change_link(&self, node: NodeNumber, change: impl FnOnce(&mut SubscriberCounts)) {
        let address = &self.nodes[usize::from(node)].address;
        change(lock(&self.shared.audience).of_link(address, self.server.id()));
    }

    /// Counts one more client of the channel or pattern `name`, subscribing at the nodes if it is
    /// the first. Returns a future for the nodes' confirmation, or `None` if they have already
    /// confirmed.
    fn use_name(
        &mut self,
        kind: SubscriptionKind,
        name: &[u8],
    ) -> Option<ringfort_server::calls::Answer> {
        let key: Name = (kind as u8, name.into());
        if !self.subscriptions.names.contains_key(&key) {
            self.subscriptions.names.insert(key.clone(), NodeSubscription::default());
            self.place_subscription(&key, &self.places.nodes());
        }
        lock(&self.shared.audience).clients.add(kind, name, ANY_WORKER);
        let timeout_us = self.shared.backends.timeout_ms * 1000;
        let source = self.subscriptions.names.get_mut(&key).expect("made above");
        source.users += 1;
        if source.is_confirmed(&self.subscriptions.silent) {
            return None;
        }
        let (call, answer) = self.server.calls_mut().expect();
        self.server.calls_mut().limit(call, ringfort_net::clock::monotonic_us() + timeout_us);
        source.waiters.push(call);
        Some(answer)
    }

    /// Counts one client fewer for the channel or pattern `name`, unsubscribing at the nodes if it
    /// was the last.
    fn release_name(&mut self, kind: SubscriptionKind, name: &[u8]) {
        let key: Name = (kind as u8, name.into());
        let Some(source) = self.subscriptions.names.get_mut(&key) else { return };
        lock(&self.shared.audience).clients.remove(kind, name, ANY_WORKER);
        source.users -= 1;
        if source.users == 0 {
            let nodes = std::mem::take(&mut source.nodes);
            self.subscriptions.names.remove(&key);
            nodes.into_iter().for_each(|node| self.ask_publisher(node, kind, Change::Leave, name));
        }
    }

    /// Subscribes or unsubscribes on a node's Pub/Sub connection. If there is none, opens one, which
    /// then subscribes to all current names.
    fn ask_publisher(
        &mut self,
        node: NodeNumber,
        kind: SubscriptionKind,
        change: Change,
        name: &[u8],
    ) {
        let leaves = matches!(change, Change::Leave);
        match self.subscriptions.publishers.get(&node) {
            Some(PublisherState::Connecting) => {}
            Some(&PublisherState::Open { index }) => {
                if !leaves {
                    self.change_link(node, |link| link.add(kind, name, ANY_WORKER));
                }
                if let Some(connection) = self.server.connection(index) {
                    connection
                        .output_mut()
                        .extend(encoded([words(kind)[usize::from(leaves)], name]));
                    self.server.list_dirty(index);
                }
            }
            None => self.connect_publisher(node, 0),
        }
    }

    fn connect_publisher(&mut self, node: NodeNumber, pause_ms: u64) {
        self.subscriptions.publishers.insert(node, PublisherState::Connecting);
        let address = self.nodes[usize::from(node)].address.clone();
        let handle = self.server.handle();
        self.server.spawn(async move {
            if pause_ms > 0 {
                sleep_ms(&handle, pause_ms).await;
            }
            let opened = super::connect::open(&handle, &address).await;
            let mut proxy = handle.borrow_mut();
            match opened {
                Ok(socket) => proxy.publisher_opened(node, socket),
                Err(_) => {
                    proxy.publisher_ended(node);
                    proxy.note_silent(&[node]);
                }
            }
        });
    }

    fn publisher_opened(&mut self, node: NodeNumber, socket: Stream) {
        let kind = UpstreamKind { node, ..UpstreamKind::default() };
        let (greetings, mut output) = self.greeting(kind);
        let mut has_names = false;
        for ((kind, name), source) in &self.subscriptions.names {
            if source.nodes.contains(&node) {
                let kind = KINDS[usize::from(*kind)];
                output.extend(encoded([words(kind)[0], name]));
                self.change_link(node, |link| link.add(kind, name, ANY_WORKER));
                has_names = true;
            }
        }
        if !has_names {
            self.subscriptions.publishers.remove(&node);
            return;
        }
        let parser = ReplyParser::new(ReplyLimits::default());
        let publisher = Box::new(Publisher { node, greetings, parser });
        let index = self.attach_link(socket, Link::Publisher(publisher), output);
        self.subscriptions.publishers.insert(node, PublisherState::Open { index });
    }

    /// Handles the loss of a node's Pub/Sub connection: refreshes the topology, and reconnects if
    /// any subscription still needs the node.
    pub(super) fn publisher_ended(&mut self, node: NodeNumber) {
        self.subscriptions.publishers.remove(&node);
        self.change_link(node, |link| *link = SubscriberCounts::default());
        let mut is_wanted = false;
        for source in self.subscriptions.names.values_mut() {
            if source.nodes.contains(&node) {
                is_wanted = true;
                if !source.missing.contains(&node) {
                    source.missing.push(node);
                }
            }
        }
        if is_wanted && !self.server.is_stopped() {
            // Disconnecting the subscribers would tell them of the gap, but they rely on staying
            // connected through a failover, which cannot be told from other losses at this point.
            self.warn_about(
                node,
                "has no Pub/Sub connection from this proxy; subscribers miss its messages until \
                 the proxy reconnects or another node takes over",
            );
            self.look_again();
            self.connect_publisher(node, PAUSE_MS);
        }
    }

    /// Moves subscriptions to their current nodes after a topology change.
    pub(super) fn move_subscriptions(&mut self) {
        let names: Vec<Name> = self.subscriptions.names.keys().cloned().collect();
        let all = self.places.nodes();
        names.iter().for_each(|key| self.place_subscription(key, &all));
        self.note_silent(&[]);
    }

    /// Stops waiting for the confirmations of `nodes`, and ends the waits that are over now.
    fn note_silent(&mut self, nodes: &[NodeNumber]) {
        let Subscriptions { names, silent, .. } = &mut self.subscriptions;
        silent.extend(nodes);
        for source in names.values_mut().filter(|source| source.is_confirmed(silent)) {
            source.waiters.drain(..).for_each(|call| self.server.calls_mut().finish(call, ()));
        }
    }

    /// Handles the end of a wait for confirmations. Returns whether enough nodes have confirmed.
    fn give_up_on_missing(&mut self, kind: SubscriptionKind, name: &[u8]) -> bool {
        let key: Name = (kind as u8, name.into());
        self.note_silent(&self.subscriptions.names[&key].missing.clone());
        self.subscriptions.names[&key].is_confirmed(&self.subscriptions.silent)
    }

    /// Parses bytes received on the proxy's Pub/Sub connection to a backend node: delivers messages
    /// to subscribed clients, and records confirmations. Closes the connection on a protocol or
    /// setup error.
    pub(super) fn publisher_received(&mut self, connection: &mut Connection, mut data: &[u8]) {
        let generation = self.server.generation(connection.index());
        let faulty = (connection.index(), generation);
        let Some(Link::Publisher(publisher)) = connection.kind_mut().link_mut() else { return };
        loop {
            match publisher.parser.next(&mut data) {
                Ok(Some(value)) if publisher.greetings > 0 => {
                    publisher.greetings -= 1;
                    if value.is_error() {
                        return self.faulty.push(faulty);
                    }
                }
                Ok(Some(value)) => self.published(publisher.node, &value),
                Ok(None) => return,
                Err(_) => return self.faulty.push(faulty),
            }
        }
    }

    fn published(&mut self, node: NodeNumber, value: &Value) {
        use SubscriptionKind::{Channel, Pattern, ShardChannel};
        let parts: Vec<&[u8]> =
            value.members().iter().map(|part| part.bytes().unwrap_or_default()).collect();
        let (kind, name, mut push) = match parts[..] {
            [b"message" | b"pmessage", .., channel, message] if is_internal(channel, message) => {
                return;
            }
            [b"message", name, message] => (Channel, name, Push::by_name(Channel, name, message)),
            [b"smessage", name, message] => {
                (ShardChannel, name, Push::by_name(ShardChannel, name, message))
            }
            [b"pmessage", pattern, channel, _]
                if self.is_forwarded_copy(node, pattern, channel) =>
            {
                return;
            }
            [b"pmessage", pattern, channel, message] => {
                (Pattern, pattern, Push::by_pattern(pattern, channel, message))
            }
            [b"subscribe", name, ..] => return self.confirmed(node, Channel, name),
            [b"psubscribe", name, ..] => return self.confirmed(node, Pattern, name),
            [b"ssubscribe", name, ..] => return self.confirmed(node, ShardChannel, name),
            [b"unsubscribe", name, ..] => {
                return self.change_link(node, |link| link.remove(Channel, name, ANY_WORKER));
            }
            [b"punsubscribe", name, ..] => {
                return self.change_link(node, |link| link.remove(Pattern, name, ANY_WORKER));
            }
            // If the slot has moved or the node returned an error, the topology is outdated.
            [b"sunsubscribe", name, ..] => {
                self.change_link(node, |link| link.remove(ShardChannel, name, ANY_WORKER));
                return self.look_again();
            }
            _ if value.is_error() => return self.look_again(),
            _ => return,
        };
        for subscriber in self.subscriptions.listeners.receivers(kind, name, Version::default()) {
            self.server.connections_mut().push(Token(subscriber.0), &mut push);
        }
    }

    /// Whether the main node of `pattern` also delivers this message from `node`.
    fn is_forwarded_copy(&self, node: NodeNumber, pattern: &[u8], channel: &[u8]) -> bool {
        let source =
            || self.subscriptions.names.get(&(SubscriptionKind::Pattern as u8, pattern.into()));
        self.places.has_slots()
            && may_match_event_channel(pattern)
            && !is_event_channel(channel)
            && source().is_some_and(|source| source.main != Some(node))
    }

    fn confirmed(&mut self, node: NodeNumber, kind: SubscriptionKind, name: &[u8]) {
        self.subscriptions.silent.remove(&node);
        let Some(source) = self.subscriptions.names.get_mut(&(kind as u8, name.into())) else {
            return;
        };
        source.missing.retain(|missing| *missing != node);
        if source.is_confirmed(&self.subscriptions.silent) {
            let waiters = std::mem::take(&mut source.waiters);
            waiters.into_iter().for_each(|call| self.server.calls_mut().finish(call, ()));
        }
    }

    /// Removes all subscriptions of a client whose session ends.
    pub(super) fn end_subscriptions(&mut self, connection: &mut Connection) {
        let session = connection.session_mut();
        session.subscriptions = 0;
        session.shard_subscriptions = 0;
        session.patterns = 0;
        session.registry_bytes = 0;
        for (kind, names) in self.subscriptions.listeners.forget(connection.subscriber()) {
            names.iter().for_each(|name| self.release_name(kind, name));
        }
    }
}

/// Subscribes a proxy client, replying only after the backend nodes have confirmed, so that no
/// message published after the reply is missed. Fails if they do not confirm in time.
async fn join(client: &Client, kind: SubscriptionKind, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let names: Vec<Box<[u8]>> = args.args().from(1).iter().map(Into::into).collect();
    let mut is_confirmed = true;
    let answers: Vec<_> = {
        let mut proxy = client.worker.borrow_mut();
        names.iter().filter_map(|name| Some((name, proxy.use_name(kind, name)?))).collect()
    };
    for (name, answer) in answers {
        is_confirmed &=
            answer.await.is_some() || client.worker.borrow_mut().give_up_on_missing(kind, name);
    }
    let joined = client.with_connection(|proxy, connection| {
        if !is_confirmed {
            return None;
        }
        let listeners = &mut proxy.subscriptions.listeners;
        Some(subscribe::register(listeners, connection, kind, Change::Join, &names))
    });
    let (confirmation, joined) = joined.flatten().unzip();
    // Count only once the names to which the client was already subscribed.
    let mut joined: Vec<Box<[u8]>> = joined.unwrap_or_default();
    for name in &names {
        match joined.iter().position(|own| own == name) {
            Some(at) => drop(joined.swap_remove(at)),
            None => client.worker.borrow_mut().release_name(kind, name),
        }
    }
    confirmation.ok_or(Error::new(
        "ERR the nodes behind this proxy did not confirm the subscription in time",
    ))
}

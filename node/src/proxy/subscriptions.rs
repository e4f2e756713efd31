//! Publish and subscribe: a core subscribes at the nodes once for all of its clients that want the same channel.

use std::collections::HashMap;

use ringfort_core::clients::pubsub::{Kind, Subscribers};
use ringfort_core::clients::session::Session;
use ringfort_core::command_table::NodeCommand;
use ringfort_core::error::Error;
use ringfort_core::resp::args::{Args, OwnedArgs};
use ringfort_core::resp::{Protocol, ReplyLimits, ReplyParser, Value};
use ringfort_core::store::number_set::NumberSet;
use ringfort_net::{Stream, Token};
use ringfort_server::outgoing::encoded;
use ringfort_server::subscribe::{self, Change};
use ringfort_server::tasks::sleep_ms;
use ringfort_server::{Flow, Purpose, Push, start_task};

use super::lane::LaneKind;
use super::lanes::Link;
use super::places::NodeNumber;
use super::{Client, Connection, Proxy};

/// For the registry of listeners: every channel is at home on the core of its clients.
const HOME: usize = 0;

/// Before a node that could not be reached is tried again.
const PAUSE_MS: u64 = 100;

type Name = (u8, Box<[u8]>);

#[derive(Default)]
pub struct Subscriptions {
    pub listeners: Subscribers,
    /// What this core listens to, by kind and name.
    names: HashMap<Name, Source>,
    publishers: HashMap<NodeNumber, State>,
}

/// Where something is listened to.
#[derive(Default)]
struct Source {
    /// Clients, those among them that are not confirmed yet.
    users: usize,
    nodes: Vec<NodeNumber>,
    /// Nodes that have not confirmed it.
    missing: Vec<NodeNumber>,
    /// Calls that wait until all have.
    waiters: Vec<u64>,
}

enum State {
    Connecting,
    Open { index: u32 },
}

/// The state of a connection on which a node's messages come.
pub struct Publisher {
    pub node: NodeNumber,
    greetings: usize,
    parser: ReplyParser,
}

const KINDS: [Kind; 3] = [Kind::Channel, Kind::Pattern, Kind::ShardChannel];

/// The words of a kind for joining and for leaving.
fn words(kind: Kind) -> [&'static [u8]; 2] {
    match kind {
        Kind::Channel => [b"SUBSCRIBE", b"UNSUBSCRIBE"],
        Kind::Pattern => [b"PSUBSCRIBE", b"PUNSUBSCRIBE"],
        Kind::ShardChannel => [b"SSUBSCRIBE", b"SUNSUBSCRIBE"],
    }
}

fn homes() -> NumberSet {
    let mut homes = NumberSet::default();
    homes.insert(HOME);
    homes
}

impl Proxy {
    /// SUBSCRIBE and its siblings.
    pub(super) fn change_subscriptions(
        &mut self,
        index: u32,
        connection: &mut Connection,
        which: NodeCommand,
        args: &Args,
    ) -> Flow {
        use NodeCommand::*;
        let (kind, change) = match which {
            Subscribe => (Kind::Channel, Change::Join),
            Psubscribe => (Kind::Pattern, Change::Join),
            Ssubscribe => (Kind::ShardChannel, Change::Join),
            Unsubscribe => (Kind::Channel, Change::Leave),
            Punsubscribe => (Kind::Pattern, Change::Leave),
            _ => (Kind::ShardChannel, Change::Leave),
        };
        if change == Change::Join {
            let args = OwnedArgs::from(*args);
            return start_task(self, index, connection, move |client| async move {
                let joined = join(&client, kind, &args).await;
                joined.unwrap_or_else(|error| client.error(error))
            });
        }
        let (subscriber, given) = (connection.subscriber(), args.from(1).iter());
        let listeners = &mut self.subscriptions.listeners;
        let names = subscribe::names(listeners, subscriber, kind, given);
        let (confirmation, left) =
            subscribe::register(listeners, connection, kind, change, &names, |_| homes());
        for name in left {
            self.subscriptions.listeners.unhear(subscriber, kind, &name, HOME, homes());
            self.release_name(kind, &name);
        }
        connection.reply_buffer().extend_from_slice(&confirmation);
        Flow::Next
    }

    /// The nodes to listen at for a name.
    fn publishers_of(&self, kind: Kind, name: &[u8]) -> Vec<NodeNumber> {
        // The nodes of a cluster pass on what is published to channels.
        if kind == Kind::Pattern && !self.places.has_slots() {
            return self.places.nodes();
        }
        let node = match kind {
            Kind::Pattern => self.node_of(self.places.any(), false),
            Kind::Channel | Kind::ShardChannel => self.channel_node(name),
        };
        node.into_iter().collect()
    }

    /// One more client wants to listen. Returns a call that ends when the nodes have confirmed it; `None`: they have.
    fn use_name(&mut self, kind: Kind, name: &[u8]) -> Option<ringfort_server::tasks::Answer> {
        let key: Name = (kind as u8, name.into());
        if !self.subscriptions.names.contains_key(&key) {
            let nodes = self.publishers_of(kind, name);
            let source =
                Source { missing: nodes.clone(), nodes: nodes.clone(), ..Source::default() };
            self.subscriptions.names.insert(key.clone(), source);
            nodes.into_iter().for_each(|node| self.ask_publisher(node, words(kind)[0], name));
        }
        let timeout_us = self.shared.backends.timeout_ms * 1000;
        let source = self.subscriptions.names.get_mut(&key).expect("made above");
        source.users += 1;
        if source.missing.is_empty() && !source.nodes.is_empty() {
            return None;
        }
        let (call, answer) = self.server.calls.expect();
        self.server.calls.limit(call, ringfort_net::clock::monotonic_us() + timeout_us);
        source.waiters.push(call);
        Some(answer)
    }

    /// One client fewer listens.
    fn release_name(&mut self, kind: Kind, name: &[u8]) {
        let key: Name = (kind as u8, name.into());
        let Some(source) = self.subscriptions.names.get_mut(&key) else { return };
        source.users -= 1;
        if source.users == 0 {
            let nodes = std::mem::take(&mut source.nodes);
            self.subscriptions.names.remove(&key);
            nodes.into_iter().for_each(|node| self.ask_publisher(node, words(kind)[1], name));
        }
    }

    /// Sends a word about a name on the connection on which a node's messages come; one that is new asks for all names.
    fn ask_publisher(&mut self, node: NodeNumber, word: &[u8], name: &[u8]) {
        match self.subscriptions.publishers.get(&node) {
            Some(State::Connecting) => {}
            Some(State::Open { index }) => {
                let index = *index;
                if let Some(connection) = self.server.connection(index) {
                    connection.output.extend(encoded([word, name]));
                    self.server.list_dirty(index);
                }
            }
            None => self.connect_publisher(node, 0),
        }
    }

    fn connect_publisher(&mut self, node: NodeNumber, pause_ms: u64) {
        self.subscriptions.publishers.insert(node, State::Connecting);
        let address = self.nodes[usize::from(node)].address.clone();
        let handle = self.server.handle();
        self.server.spawn(async move {
            if pause_ms > 0 {
                sleep_ms(&handle, pause_ms).await;
            }
            let opened = super::reach::open(&handle, &address).await;
            let mut proxy = handle.borrow_mut();
            match opened {
                Ok(socket) => proxy.publisher_opened(node, socket),
                Err(_) => proxy.publisher_ended(node),
            }
        });
    }

    fn publisher_opened(&mut self, node: NodeNumber, socket: Stream) {
        let kind = LaneKind {
            node,
            protocol: Protocol::Resp2,
            database: 0,
            reads_copies: false,
            number: 0,
        };
        let (greetings, mut output) = self.greeting(kind);
        let mut has_names = false;
        for ((kind, name), source) in &self.subscriptions.names {
            if source.nodes.contains(&node) {
                output.extend(encoded([words(KINDS[usize::from(*kind)])[0], name]));
                has_names = true;
            }
        }
        if !has_names {
            self.subscriptions.publishers.remove(&node);
            return;
        }
        let parser = ReplyParser::new(ReplyLimits::default());
        let publisher = Box::new(Publisher { node, greetings, parser });
        let session = Session::own();
        let purpose = Purpose::Link(Box::new(Link::Publisher(publisher)));
        let (index, mut connection) = self.server.attach_own(socket, session, purpose);
        connection.output = output;
        self.server.insert_connection(index, connection);
        self.server.list_dirty(index);
        self.subscriptions.publishers.insert(node, State::Open { index });
    }

    /// The connection has ended. What it brought is asked for anew, wherever it comes from now.
    pub(super) fn publisher_ended(&mut self, node: NodeNumber) {
        self.subscriptions.publishers.remove(&node);
        let mut is_wanted = false;
        for source in self.subscriptions.names.values_mut() {
            if source.nodes.contains(&node) {
                is_wanted = true;
                if !source.missing.contains(&node) {
                    source.missing.push(node);
                }
            }
        }
        if is_wanted && !self.server.stopped {
            self.look_again();
            self.connect_publisher(node, PAUSE_MS);
        }
    }

    /// Keys, and with them channels, may have changed places.
    pub(super) fn move_subscriptions(&mut self) {
        let names: Vec<Name> = self.subscriptions.names.keys().cloned().collect();
        for key in names {
            let (kind, name) = (KINDS[usize::from(key.0)], &*key.1);
            let nodes = self.publishers_of(kind, name);
            let source = self.subscriptions.names.get_mut(&key).expect("listed above");
            // A cluster passes published messages on to all its nodes, so a subscription to a channel need not move.
            let stays = kind != Kind::ShardChannel
                && self.places.has_slots()
                && source.nodes.iter().all(|node| self.places.nodes().contains(node))
                && !source.nodes.is_empty();
            if stays || source.nodes == nodes {
                continue;
            }
            let old = std::mem::replace(&mut source.nodes, nodes.clone());
            let new: Vec<NodeNumber> =
                nodes.iter().copied().filter(|node| !old.contains(node)).collect();
            source.missing.retain(|node| nodes.contains(node));
            source.missing.extend(&new);
            let gone = old.into_iter().filter(|node| !nodes.contains(node));
            gone.for_each(|node| self.ask_publisher(node, words(kind)[1], name));
            new.into_iter().for_each(|node| self.ask_publisher(node, words(kind)[0], name));
        }
    }

    /// A node has said something on the connection for its messages.
    pub(super) fn publisher_received(&mut self, connection: &mut Connection, mut data: &[u8]) {
        let generation = self.server.generation(connection.token.0 as u32);
        let faulty = (connection.token.0 as u32, generation);
        let Some(Link::Publisher(publisher)) = connection.purpose.link_mut() else { return };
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
        let parts: Vec<&[u8]> =
            value.members().iter().map(|it| it.bytes().unwrap_or_default()).collect();
        let by_name = |kind| match parts[..] {
            [_, channel, message] => Some(Push::by_name(kind, channel, message)),
            _ => None,
        };
        let (kind, push) = match parts.first().copied().unwrap_or_default() {
            b"message" => (Kind::Channel, by_name(Kind::Channel)),
            b"smessage" => (Kind::ShardChannel, by_name(Kind::ShardChannel)),
            b"pmessage" => match parts[..] {
                [_, pattern, channel, message] => {
                    (Kind::Pattern, Some(Push::by_pattern(pattern, channel, message)))
                }
                _ => return,
            },
            b"subscribe" => return self.confirmed(node, Kind::Channel, &parts),
            b"psubscribe" => return self.confirmed(node, Kind::Pattern, &parts),
            b"ssubscribe" => return self.confirmed(node, Kind::ShardChannel, &parts),
            // The slot has left, or the node refuses: the map is not what it was.
            _ => {
                if value.is_error() || parts.first() == Some(&&b"sunsubscribe"[..]) {
                    self.look_again();
                }
                return;
            }
        };
        let (Some(mut push), Some(name)) = (push, parts.get(1)) else { return };
        for subscriber in self.subscriptions.listeners.receivers(kind, name, HOME) {
            self.server.push(Token(subscriber.0), &mut push);
        }
    }

    fn confirmed(&mut self, node: NodeNumber, kind: Kind, parts: &[&[u8]]) {
        let Some(name) = parts.get(1) else { return };
        let Some(source) = self.subscriptions.names.get_mut(&(kind as u8, (*name).into())) else {
            return;
        };
        source.missing.retain(|missing| *missing != node);
        if source.missing.is_empty() {
            let waiters = std::mem::take(&mut source.waiters);
            waiters.into_iter().for_each(|call| self.server.calls.finish(call, Box::new(true)));
        }
    }

    /// A session ends.
    pub(super) fn end_subscriptions(&mut self, connection: &mut Connection) {
        let session = &mut connection.session;
        (session.subscriptions, session.shard_subscriptions) = (0, 0);
        (session.patterns, session.subscription_bytes) = (0, 0);
        for (kind, names) in self.subscriptions.listeners.forget(connection.subscriber()) {
            names.iter().for_each(|name| self.release_name(kind, name));
        }
    }

    pub(super) fn listening_clients(&self) -> usize {
        self.subscriptions.listeners.clients()
    }
}

/// Listens at the nodes first, so that nothing is missed that is published behind the confirmation.
async fn join(client: &Client, kind: Kind, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let names: Vec<Box<[u8]>> = args.args().from(1).iter().map(Into::into).collect();
    let mut is_confirmed = true;
    let answers: Vec<_> = {
        let mut proxy = client.core.borrow_mut();
        names.iter().filter_map(|name| proxy.use_name(kind, name)).collect()
    };
    for answer in answers {
        is_confirmed &= answer.await.downcast::<bool>().is_ok();
    }
    let joined = client.with_connection(|proxy, connection| {
        if !is_confirmed {
            return None;
        }
        let subscriber = connection.subscriber();
        let listeners = &mut proxy.subscriptions.listeners;
        let (confirmation, joined) =
            subscribe::register(listeners, connection, kind, Change::Join, &names, |_| homes());
        joined.iter().for_each(|name| listeners.hear(subscriber, kind, name, HOME));
        Some((confirmation, joined))
    });
    let (confirmation, joined) = joined.flatten().unzip();
    // Those that the client listened to before count once.
    let mut joined: Vec<Box<[u8]>> = joined.unwrap_or_default();
    for name in &names {
        match joined.iter().position(|own| own == name) {
            Some(at) => drop(joined.swap_remove(at)),
            None => client.core.borrow_mut().release_name(kind, name),
        }
    }
    confirmation.ok_or(Error::new(
        "ERR the nodes behind this proxy did not confirm the subscription in time",
    ))
}

//! CLIENT TRACKING. The proxy has a tracking table like a node. While any client uses it, worker 0
//! has a *feed* from each primary: a connection in broadcast mode, which names each modified key.
//!
//! A key enters the table when its read is forwarded, and an invalidation is queued behind the
//! client's outstanding replies. So it cannot overtake the reply that it invalidates. PING waits
//! for the feeds, so that it brings a cache up to date as it does on one server.

use std::collections::HashMap;

use ringfort_commands::table::{Command, Flags, Handler};
use ringfort_net::Stream;
use ringfort_resp::error::Error;
use ringfort_resp::{Protocol, ReplyLimits, ReplyParser, Value};
use ringfort_server::ConnectionId;
use ringfort_server::conditions::until_or_deadline;
use ringfort_server::outgoing::encoded;
use ringfort_server::tasks::task_on_worker;

use super::all_keys::is_clients;
use super::routing::NodeNumber;
use super::upstream::UpstreamKind;
use super::upstreams::Link;
use super::{Client, Connection, Handle, Proxy};

/// How often feeds are pinged or reopened. While one is missing, caches are flushed as often.
const PERIOD_MS: u64 = 1000;

#[derive(Default)]
pub struct Feeds {
    states: HashMap<NodeNumber, FeedState>,
    /// The feeds stay open until then, even without a tracking client.
    wanted_until_ms: u64,
    checked_ms: u64,
}

enum FeedState {
    Connecting,
    /// `pings` and `pongs` count the PINGs that were sent and answered.
    Open {
        index: ConnectionId,
        is_ready: bool,
        heard_ms: u64,
        pings: u64,
        pongs: u64,
    },
    /// `refusal` is the node's error reply, if it was reached.
    Failed {
        refusal: Option<String>,
    },
}

/// The state of a feed's connection.
pub struct Feed {
    pub node: NodeNumber,
    greetings: usize,
    parser: ReplyParser,
    pub refusal: Option<String>,
}

/// Opens the feeds before a client turns tracking on. Fails if a backend does not support that.
pub async fn prepare(client: &Client) -> Result<(), Error> {
    let open = async |worker: Handle| {
        let (now_ms, timeout_ms) = {
            let proxy = worker.borrow();
            (proxy.server.now().mono_ms(), proxy.shared.backends.timeout_ms)
        };
        worker.borrow_mut().feeds.wanted_until_ms = now_ms + timeout_ms + PERIOD_MS;
        worker.borrow_mut().place_feeds();
        let is_settled = |state: &FeedState| {
            matches!(state, FeedState::Open { is_ready: true, .. } | FeedState::Failed { .. })
        };
        let are_settled = move |proxy: &mut Proxy| proxy.feeds.states.values().all(is_settled);
        until_or_deadline(&worker, (now_ms + timeout_ms) * 1000, are_settled).await;
        worker.borrow().feeds.states.values().find_map(|state| match state {
            FeedState::Failed { refusal } => refusal.clone(),
            _ => None,
        })
    };
    task_on_worker(&client.worker, 0, open).await.map_or(Ok(()), |refusal| {
        Err(Error::text(format!("ERR a node behind this proxy refuses tracking: {refusal}")))
    })
}

/// Waits until the feeds have delivered all earlier changes. Flushes the caches if one is too slow.
pub async fn catch_up(client: &Client) {
    let wait = async |worker: Handle| {
        let goals = worker.borrow_mut().ping_feeds();
        let have_answered = move |proxy: &mut Proxy| {
            goals.iter().all(|(node, goal)| match proxy.feeds.states.get(node) {
                Some(FeedState::Open { pings, pongs, .. }) => pongs >= goal.min(pings),
                _ => true,
            })
        };
        let deadline_us = ringfort_net::clock::monotonic_us() + PERIOD_MS * 1000;
        if !until_or_deadline(&worker, deadline_us, have_answered).await {
            worker.borrow_mut().tracking.invalidate_all();
        }
    };
    task_on_worker(&client.worker, 0, wait).await
}

impl Proxy {
    /// Records the keys that a tracking client is about to read. Its own writes are invalidated at
    /// once, because the node's invalidation may arrive after the reply.
    #[cold]
    pub(super) fn track(&mut self, connection: &Connection, command: &Command) {
        let session = connection.session();
        let spec = command.spec;
        let Some(id) = session.caller.tracker else { return };
        let reads = Self::only_reads(spec) || matches!(spec.handler, Handler::Script(_));
        // A client files the reply under the command's own key, so an invalidation of a key that a
        // pattern or link names would not remove it.
        let is_untrackable = reads && command.reads_unnamed_keys();
        for key in command.keys().map(|name| self.shared.hasher.key(name)) {
            if is_untrackable {
                self.tracking.forbid_caching(&key, id);
            } else if reads && session.caller.caches {
                self.tracking.remember(&key, id);
            } else if spec.flags.contains(Flags::WRITE) {
                self.tracking.invalidate(session.database, &key, Some(id));
            }
        }
    }

    /// Opens and closes feeds to match the topology.
    pub(super) fn place_feeds(&mut self) {
        let is_wanted =
            self.tracking.is_on() || self.server.now().mono_ms() < self.feeds.wanted_until_ms;
        let nodes =
            if is_wanted && self.server.id() == 0 { self.places.nodes() } else { Vec::new() };
        // A connection attempt finds out by itself that it is not wanted.
        let is_obsolete = |node: &NodeNumber, state: &mut FeedState| {
            !nodes.contains(node) && !matches!(state, FeedState::Connecting)
        };
        for (_, state) in self.feeds.states.extract_if(is_obsolete) {
            // The node's keys now have other values, or none.
            self.tracking.invalidate_all();
            if let FeedState::Open { index, .. } = state {
                self.faulty.push((index, self.server.generation(index)));
            }
        }
        for node in nodes {
            if !self.feeds.states.contains_key(&node) {
                self.connect_feed(node);
            }
        }
    }

    /// Runs periodically.
    pub(super) fn check_feeds(&mut self) {
        let now_ms = self.server.now().mono_ms();
        if now_ms < self.feeds.checked_ms + PERIOD_MS {
            return;
        }
        self.feeds.checked_ms = now_ms;
        self.feeds.states.retain(|_, state| !matches!(state, FeedState::Failed { .. }));
        self.place_feeds();
        let mut is_complete = true;
        for state in self.feeds.states.values() {
            is_complete &= matches!(state, FeedState::Open { is_ready: true, .. });
            let FeedState::Open { index, heard_ms, .. } = *state else { continue };
            if now_ms > heard_ms + PERIOD_MS + self.shared.backends.timeout_ms {
                self.faulty.push((index, self.server.generation(index)));
            }
        }
        self.ping_feeds();
        if !is_complete {
            self.tracking.invalidate_all();
        }
    }

    /// Returns each feed's node, and the number of PINGs that it has now been sent.
    fn ping_feeds(&mut self) -> Vec<(NodeNumber, u64)> {
        let ping = |(node, state): (&NodeNumber, &mut FeedState)| {
            let FeedState::Open { index, pings, .. } = state else { return None };
            self.server.connection(*index)?.output_mut().extend(encoded([&b"PING"[..]]));
            self.server.list_dirty(*index);
            *pings += 1;
            Some((*node, *pings))
        };
        self.feeds.states.iter_mut().filter_map(ping).collect()
    }

    fn connect_feed(&mut self, node: NodeNumber) {
        self.feeds.states.insert(node, FeedState::Connecting);
        let address = self.nodes[usize::from(node)].address.clone();
        let handle = self.server.handle();
        self.server.spawn(async move {
            let opened = super::connect::open(&handle, &address).await;
            let mut proxy = handle.borrow_mut();
            let state = match opened {
                Ok(socket) => proxy.feed_opened(node, socket),
                Err(_) => FeedState::Failed { refusal: None },
            };
            proxy.feeds.states.insert(node, state);
            proxy.place_feeds();
        });
    }

    fn feed_opened(&mut self, node: NodeNumber, socket: Stream) -> FeedState {
        let kind = UpstreamKind { node, protocol: Protocol::Resp3, ..UpstreamKind::default() };
        let (greetings, mut output) = self.greeting(kind);
        output.extend(encoded([&b"CLIENT"[..], b"TRACKING", b"ON", b"BCAST"]));
        let parser = ReplyParser::new(ReplyLimits::default());
        let feed = Feed { node, greetings: greetings + 1, parser, refusal: None };
        let index = self.attach_link(socket, Link::Feed(Box::new(feed)), output);
        FeedState::Open {
            index,
            is_ready: false,
            heard_ms: self.server.now().mono_ms(),
            pings: 0,
            pongs: 0,
        }
    }

    pub(super) fn feed_received(&mut self, connection: &mut Connection, mut data: &[u8]) {
        let own = (connection.index(), self.server.generation(connection.index()));
        let Some(Link::Feed(feed)) = connection.kind_mut().link_mut() else { return };
        let mut answered = 0;
        loop {
            match feed.parser.next(&mut data) {
                Ok(Some(Value::Push(parts))) => self.invalidate(parts.last()),
                Ok(Some(Value::Error(text))) if feed.greetings > 0 => {
                    feed.refusal.get_or_insert(String::from_utf8_lossy(&text).into_owned());
                    return self.faulty.push(own);
                }
                Ok(Some(_)) if feed.greetings > 0 => feed.greetings -= 1,
                Ok(Some(_)) => answered += 1,
                Ok(None) => break,
                Err(_) => return self.faulty.push(own),
            }
        }
        if let Some(FeedState::Open { index, is_ready, heard_ms, pongs, .. }) =
            self.feeds.states.get_mut(&feed.node)
            && *index == own.0
        {
            *heard_ms = self.server.now().mono_ms();
            *pongs += answered;
            if feed.greetings == 0 && !std::mem::replace(is_ready, true) {
                // Earlier changes at this node went unnoticed.
                self.tracking.invalidate_all();
            }
        }
    }

    fn invalidate(&mut self, keys: Option<&Value>) {
        let Some(Value::Array(keys)) = keys else { return self.tracking.invalidate_all() };
        for name in keys.iter().filter(|key| is_clients(key)).filter_map(Value::bytes) {
            self.tracking.invalidate(0, &self.shared.hasher.key(name), None);
        }
    }

    pub(super) fn feed_ended(&mut self, ended: ConnectionId, feed: &Feed) {
        if let Some(state) = self.feeds.states.get_mut(&feed.node)
            && matches!(state, FeedState::Open { index, .. } if *index == ended)
        {
            *state = FeedState::Failed { refusal: feed.refusal.clone() };
            self.tracking.invalidate_all();
            self.look_again();
        }
    }
}

//! Forwards commands on keys to the node that has the keys, or splits them across several nodes.

use ringfort_commands::table::{Command, Flags, Handler, NodeCommand};
use ringfort_core::clients::pubsub::SubscriptionKind;
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_routing::gather::take_apart;
use ringfort_server::outgoing::encoded;
use ringfort_server::session::ReplyMode;
use ringfort_server::{Flow, OUTPUT_PAUSE_BYTES, Role, Wait, lock};

use super::audience::Correction;
use super::routing::{KeyPartition, NOBODY, NodeNumber, RoutingTable};
use super::upstream::{Extra, Origin, PendingCommand, UpstreamKind};
use super::{Connection, Proxy};

/// The maximum number of one proxy client's commands that may be waiting for replies from backend
/// nodes.
const REMOTE_MAX: u32 = 1024;

/// The maximum number of one client's commands with possibly large replies that the proxy keeps in
/// flight. A shared backend connection must be read even if a client does not read, and a reply's
/// size is unknown until it arrives. So this bounds the number of large replies that a slow client
/// can make the proxy buffer.
const REMOTE_LARGE_MAX: u32 = 32;

/// The maximum number of one client's commands with possibly large replies that the proxy keeps in
/// flight, until the first reply has shown what size to expect.
const REMOTE_LARGE_FIRST_MAX: u32 = 4;

/// About how many bytes of hash and JSON commands one client may have in flight. A backend reads them
/// only as fast as it indexes, and the commands of other clients wait behind them.
const REMOTE_DOCUMENT_BYTES_MAX: usize = 128 << 10;

/// Whether one node can serve all of a command's keys.
pub enum KeySpread {
    One(KeyPartition),
    /// The argument positions of the first two keys that map to different slots or servers.
    Several(usize, usize),
    NoKeys,
}

impl Proxy {
    /// Forwards a proxy client's command to the backend node that has its keys. A command that
    /// spans slots or servers is split or rejected, and a blocking one gets its own connection. The
    /// client may first have to wait for earlier replies.
    #[inline]
    pub(super) fn forward(&mut self, connection: &mut Connection, command: &Command) -> Flow {
        if self.must_wait(connection, command) {
            return Flow::Wait(Wait::Remote);
        }
        if connection.session().caller.tracker.is_some() {
            self.track(connection, command);
        }
        let place = match command.spec.only_key() {
            Some(position) => self.places.place_of(command.args.at(position)),
            None => match self.spread(command) {
                KeySpread::One(place) => place,
                KeySpread::NoKeys => self.places.any(),
                KeySpread::Several(one, other) => {
                    return self.forward_parts(connection, command, [one, other]);
                }
            },
        };
        if command.waits_for_keys() {
            return self.forward_blocking(connection, command, place);
        }
        self.forward_to(connection, command, place)
    }

    /// Forwards a proxy client's command to the backend node that serves the slot or ring server
    /// `place`, or queues it for a retry if there is none. The client waits if that connection's
    /// backlog is full.
    #[inline]
    fn forward_to(
        &mut self,
        connection: &mut Connection,
        command: &Command,
        place: KeyPartition,
    ) -> Flow {
        let is_read = Self::only_reads(command.spec);
        let extra = extra_of(command);
        let Some(node) = self.node_of(place, is_read && may_read_replicas(connection)) else {
            let waiting = PendingCommand {
                is_read,
                is_write: writes(command),
                extra,
                ..self.owe(connection)
            };
            let kind = self.upstream_kind(connection, 0, false);
            self.retry_unroutable(kind, encoded(command.args.iter()), waiting, place);
            return Flow::Next;
        };
        self.forward_to_node(connection, command, node, extra)
    }

    #[inline]
    fn forward_to_node(
        &mut self,
        connection: &mut Connection,
        command: &Command,
        node: NodeNumber,
        extra: Extra,
    ) -> Flow {
        let is_read = Self::only_reads(command.spec);
        let kind = self.upstream_kind(connection, node, is_read);
        let upstream = self.shared_upstream(kind);
        if self.upstream(upstream).is_full() {
            let room = self.upstream(upstream).room.next();
            return self.server.suspend(connection.index(), Wait::Backlog, room);
        }
        self.server.feed_monitors(connection, command);
        let waiting =
            PendingCommand { is_read, is_write: writes(command), extra, ..self.owe(connection) };
        self.submit_args(upstream, &command.args, waiting);
        self.count_command(command, connection.id(), false);
        Flow::Next
    }

    /// Forwards PUBLISH or SPUBLISH to the backend node at which this proxy subscribes to the
    /// channel, or rejects it if there is none.
    pub(super) fn publish(&mut self, connection: &mut Connection, command: &Command) -> Flow {
        if self.must_wait(connection, command) {
            return Flow::Wait(Wait::Remote);
        }
        let channel = command.args.at(1);
        let Some(node) = self.channel_node(channel) else {
            let error = self.no_node_error(self.places.place_of(channel));
            return self.reject(connection, command.spec, error);
        };
        let kind = match command.spec.handler {
            Handler::Node(NodeCommand::Publish) => SubscriptionKind::Channel,
            _ => SubscriptionKind::ShardChannel,
        };
        let address = &self.nodes[usize::from(node)].address;
        let correction = lock(&self.shared.audience)
            .correction(address, |counts| counts.audience(kind, channel).receivers);
        let has_none = correction == Correction::default();
        let extra = if has_none { Extra::Nothing } else { Extra::CountReceivers(correction) };
        self.forward_to_node(connection, command, node, extra)
    }

    /// Returns the backend node at which this proxy publishes and subscribes to a channel, chosen
    /// by hashing its name. `None` if no node is available.
    pub(super) fn channel_node(&self, channel: &[u8]) -> Option<NodeNumber> {
        match &self.places {
            // With groups, a channel does not move with its slot, and needs no lease.
            RoutingTable::Groups(_, nodes) if !nodes.is_empty() => {
                let slot = self.places.place_of(channel) as usize;
                Some(nodes[slot % nodes.len()]).filter(|node| *node != NOBODY)
            }
            _ => self.node_of(self.places.place_of(channel), false),
        }
    }

    #[inline]
    pub(super) fn node_of(&self, place: KeyPartition, is_read: bool) -> Option<NodeNumber> {
        self.places.node_of(place, is_read, self.server.now().mono_ms())
    }

    /// Whether a proxy client's next command must wait for the replies to earlier ones, because too
    /// many are in flight, their replies may be too large, or one may be retried.
    #[inline]
    pub(super) fn must_wait(&self, connection: &Connection, command: &Command) -> bool {
        let outstanding = connection.pending_replies().outstanding();
        if outstanding == 0 {
            return false;
        }
        let last_reply_bytes = connection.pending_replies().last_reply_bytes();
        let large_max =
            if last_reply_bytes == 0 { REMOTE_LARGE_FIRST_MAX } else { REMOTE_LARGE_MAX };
        let request_bytes = outstanding as usize * command.args.frame_bytes_max();
        outstanding >= REMOTE_MAX
            || outstanding >= large_max && !has_short_reply(command)
            || outstanding as usize * last_reply_bytes > OUTPUT_PAUSE_BYTES
            || request_bytes > REMOTE_DOCUMENT_BYTES_MAX && may_be_indexed(command)
            || !self.held.is_empty() && self.held.contains(&connection.index())
    }

    /// Reserves the next position in the client's reply order for a command that the proxy
    /// forwards, and returns the record that matches the reply to it.
    #[inline]
    pub(super) fn owe(&mut self, connection: &mut Connection) -> PendingCommand {
        let index = connection.index();
        self.stats.forwarded += 1;
        let generation = self.server.generation(index);
        let is_silent = connection.session().reply_mode != ReplyMode::On;
        let sequence = connection.pending_replies_mut().reserve(is_silent);
        let origin = Origin::Client { index, generation, sequence };
        PendingCommand::new(origin, self.server.now().mono_us)
    }

    #[inline]
    pub(super) fn upstream_kind(
        &self,
        connection: &Connection,
        node: NodeNumber,
        is_read: bool,
    ) -> UpstreamKind {
        UpstreamKind {
            node,
            protocol: connection.session().protocol,
            database: connection.session().database as u16,
            reads_replicas: is_read && self.reads_replicas() && may_read_replicas(connection),
            number: match self.shared.backends.connections {
                1 => 0,
                several => (connection.index().number() % several) as u8,
            },
        }
    }

    /// Queues a client's command on the backend connection with the number `upstream`, reusing the
    /// client's original bytes if they are a valid RESP frame.
    #[inline]
    pub(super) fn submit_args(&mut self, upstream: usize, args: &Args, waiting: PendingCommand) {
        match args.frame() {
            Some(frame) => self.submit(upstream, frame, waiting),
            None => self.submit(upstream, &encoded(args.iter()), waiting),
        }
    }

    /// Queues an encoded command on the shared connection of this `kind` to the node that serves
    /// `place`, or for a retry if there is no such node.
    pub(super) fn submit_shared(
        &mut self,
        kind: UpstreamKind,
        place: KeyPartition,
        command: Vec<u8>,
        waiting: PendingCommand,
    ) {
        let Some(node) = self.node_of(place, kind.reads_replicas) else {
            return self.retry_unroutable(kind, command, waiting, place);
        };
        let upstream = self.shared_upstream(UpstreamKind { node, ..kind });
        self.submit(upstream, &command, waiting);
    }

    pub(super) fn join(&self, one: KeyPartition, other: KeyPartition) -> Option<KeyPartition> {
        self.places.join(one, other, self.server.now().mono_ms())
    }

    pub(super) fn spread(&self, command: &Command) -> KeySpread {
        let mut first = None;
        for position in command.key_positions() {
            let place = self.places.place_of(command.args.at(position));
            let (one, known) = first.unwrap_or((position, place));
            // A later move must not separate the two ends of a rule.
            if known != place && command.spec.flags.contains(Flags::CREATES_LINK) {
                return KeySpread::Several(one, position);
            }
            let Some(place) = self.join(known, place) else {
                return KeySpread::Several(one, position);
            };
            first = Some((one, place));
        }
        match first {
            None => KeySpread::NoKeys,
            Some((position, place)) => match self.pattern_apart(command, place) {
                Some(pattern) => KeySpread::Several(position, pattern),
                None => KeySpread::One(place),
            },
        }
    }

    /// Returns the argument index of a SORT BY or GET pattern that may name keys outside the slot
    /// or ring server `place`. Cluster backends are skipped, because their nodes reject such
    /// patterns themselves.
    fn pattern_apart(&self, command: &Command, place: KeyPartition) -> Option<usize> {
        if !command.has_pattern_keys()
            || self.places.has_slots()
            || self.places.has_one_group(self.server.now().mono_ms())
        {
            return None;
        }
        /// The number of sample keys with which the proxy tests a SORT BY or GET pattern. If all
        /// map to one server, the pattern's fixed part determines the server.
        const SAMPLES: usize = 64;
        let args = &command.args;
        let option = |at: &usize| args.is(*at, "by") || args.is(*at, "get");
        (2..args.len() - 1).filter(option).map(|at| at + 1).find(|at| {
            let pattern = String::from_utf8_lossy(args.at(*at));
            let key = |sample| pattern.replacen('*', &format!("{{{sample}}}"), 1);
            let is_apart = |sample| self.places.place_of(key(sample).as_bytes()) != place;
            pattern.contains('*') && (0..SAMPLES).any(is_apart)
        })
    }

    /// Builds the CROSSSLOT error for a command, naming the two keys at the argument indexes
    /// `apart`.
    pub(super) fn cross_slot(&self, args: &Args, apart: [usize; 2]) -> Error {
        let [one, other] = apart.map(|position| {
            let key = args.at(position);
            let text = String::from_utf8_lossy(&key[..key.len().min(64)]);
            text.replace(['\r', '\n'], " ")
        });
        self.keys_apart(&format!(
            "Keys in request don't hash to the same slot: '{one}' and '{other}'"
        ))
    }

    /// Builds a CROSSSLOT error from the `problem` and its remedy.
    pub(super) fn keys_apart(&self, problem: &str) -> Error {
        let advice = match &self.places {
            RoutingTable::Ring(ring, _) if !ring.has_tags() => {
                "This ring has no hash tag to keep keys together. Configure one in 'backend ring', as in \
                 'backend ring {}'"
            }
            _ => "Use a hash tag to keep related keys together: {user1}:a, {user1}:b",
        };
        Error::text(format!("CROSSSLOT {problem}. {advice}"))
    }

    /// Runs a command whose keys no single node can serve. If it must be atomic, rejects it with a
    /// CROSSSLOT error that names the keys at the argument indexes `apart`.
    fn forward_parts(
        &mut self,
        connection: &mut Connection,
        command: &Command,
        apart: [usize; 2],
    ) -> Flow {
        let is_read = Self::only_reads(command.spec);
        let kind = self.upstream_kind(connection, 0, is_read);
        let places = &self.places;
        if Self::runs_across(command) {
            if connection.pending_replies().outstanding() > 0 {
                return Flow::Wait(Wait::Remote);
            }
            self.server.feed_monitors(connection, command);
            let origin = self.owe(connection).origin;
            if !is_read {
                connection.pending_replies_mut().let_pushes_pass();
            }
            self.run_across((*command).into(), kind, origin);
            self.count_command(command, connection.id(), false);
            return Flow::Taken(Wait::Remote);
        }
        let Some((parts, gather)) = take_apart(command, |key| places.place_of(key)) else {
            return self.reject(connection, command.spec, self.cross_slot(&command.args, apart));
        };
        self.server.feed_monitors(connection, command);
        let whole = PendingCommand { is_read, is_write: !is_read, ..self.owe(connection) };
        let gather = self.gathers.add(gather, whole.origin);
        for (number, part) in parts.into_iter().enumerate() {
            let waiting =
                PendingCommand { origin: Origin::Part { gather, part: number as u32 }, ..whole };
            self.submit_shared(kind, part.place, part.command, waiting);
        }
        self.count_command(command, connection.id(), false);
        Flow::Next
    }

    /// Returns the error for a proxy client that explains why no backend node serves the slot or
    /// ring server `place`.
    #[cold]
    pub(super) fn no_node_error(&self, place: KeyPartition) -> Error {
        if self.places.has_slots() {
            return Error::text(format!("CLUSTERDOWN Hash slot {place} is not served by any node"));
        }
        if let Some(reason) = self.why_no_group(place) {
            return Error::text(format!("ERR slot {place} cannot be used now: {reason}"));
        }
        Error::new("ERR none of the nodes behind this proxy can be reached")
    }
}

/// Whether the command may change keys.
#[inline]
pub fn writes(Command { spec, .. }: &Command) -> bool {
    spec.flags.contains(Flags::WRITE)
        || matches!(spec.handler, Handler::Script(_)) && !Proxy::only_reads(spec)
}

#[inline]
pub fn extra_of(command: &Command) -> Extra {
    if matches!(command.spec.handler, Handler::Script(_)) {
        Extra::LoadScripts
    } else {
        Extra::Nothing
    }
}

/// A tracking client's invalidations come from the primary, and a replica may be behind those.
#[inline]
fn may_read_replicas(connection: &Connection) -> bool {
    connection.session().caller.tracker.is_none()
}

fn may_be_indexed(command: &Command) -> bool {
    command.spec.docs.group == "hash" || command.spec.name.starts_with("json.")
}

/// Whether the command's reply is known to be short, such as a status or a number, whatever the
/// keys hold. The proxy keeps more of these in flight. Only commands that are common in deep
/// pipelines, such as bulk loads, are listed.
#[rustfmt::skip]
fn has_short_reply(command: &Command) -> bool {
    let args = &command.args;
    match command.spec.name {
        "set" => !(3..args.len()).any(|at| args.is(at, "get")),
        name => matches!(
            name,
            "setex" | "psetex" | "setnx" | "mset" | "append" | "setbit" | "restore"
                | "incr" | "incrby" | "decr" | "decrby"
                | "del" | "unlink" | "exists" | "type" | "ttl" | "pttl"
                | "expire" | "pexpire" | "expireat" | "pexpireat"
                | "hset" | "hmset" | "hdel" | "hincrby" | "lpush" | "rpush" | "ltrim"
                | "sadd" | "srem" | "sismember" | "zadd" | "zrem" | "zincrby"
                | "xadd" | "xack" | "pfadd" | "geoadd" | "publish" | "spublish"
        ),
    }
}

//! A worker's upstreams: choosing one for a command, connecting them, and closing them.

use ringfort_net::Stream;
use ringfort_resp::Protocol;
use ringfort_routing::cluster_slots::Address;
use ringfort_server::outgoing::{self, Backoff};
use ringfort_server::session::Session;
use ringfort_server::{ConnectionId, ConnectionKind, Role, os_error_text};

use super::Proxy;
use super::blocked::ReplicationMode;
use super::retry::{RetryTarget, UNKNOWN_OUTCOME};
use super::routing::NodeNumber;
use super::subscriptions::Publisher;
use super::tracking::Feed;
use super::upstream::{
    Exclusivity, Extra, Origin, PendingCommand, Upstream, UpstreamKind, UpstreamState,
};

/// The purpose of the proxy's connection to a backend node.
pub enum Link {
    /// The connection carries replies for the upstream with this number.
    Upstream(usize),
    /// The proxy's connection to a backend node on which it receives Pub/Sub messages.
    Publisher(Box<Publisher>),
    /// The connection receives the names of modified keys, for CLIENT TRACKING.
    Feed(Box<Feed>),
}

/// A client's command that the proxy could not send to a backend node.
pub struct UnsentCommand {
    pub kind: UpstreamKind,
    pub command: Vec<u8>,
    pub waiting: PendingCommand,
    pub reason: String,
}

/// A worker's state for one backend node.
pub struct Node {
    pub address: Address,
    /// The proxy worker's connections to this backend node that clients share, each with its
    /// settings and its number.
    upstreams: Vec<(UpstreamKind, usize)>,
    backoff: Backoff,
    /// How many connections to the node have ended against the proxy's will.
    pub losses: u32,
    /// How many WAIT commands need the node to ask its replicas for their offsets.
    pub acknowledgement_requests: u32,
    pub replication: ReplicationMode,
}

impl Proxy {
    pub(super) fn node_at(&mut self, address: &Address) -> NodeNumber {
        let known = self.nodes.iter().position(|node| node.address == *address);
        let number = known.unwrap_or_else(|| {
            self.add_node(address.clone());
            self.nodes.len() - 1
        });
        number as NodeNumber
    }

    pub(super) fn add_node(&mut self, address: Address) {
        self.nodes.push(Node {
            address,
            upstreams: Vec::new(),
            backoff: Backoff::new(10, 1000),
            losses: 0,
            acknowledgement_requests: 0,
            replication: ReplicationMode::Unknown,
        });
    }

    #[inline]
    pub(super) fn upstream(&mut self, number: usize) -> &mut Upstream {
        self.upstreams[number].as_deref_mut().expect("the upstream is not being received from")
    }

    /// Returns the number of the backend connection with these settings that the proxy's clients
    /// share, creating its state if necessary.
    #[inline]
    pub(super) fn shared_upstream(&mut self, kind: UpstreamKind) -> usize {
        let node = &self.nodes[usize::from(kind.node)];
        match node.upstreams.iter().find(|(own, _)| *own == kind) {
            Some((_, number)) => *number,
            None => {
                let number = self.add_upstream(kind);
                self.nodes[usize::from(kind.node)].upstreams.push((kind, number));
                number
            }
        }
    }

    pub(super) fn add_upstream(&mut self, kind: UpstreamKind) -> usize {
        self.upstreams.push(Some(Box::new(Upstream::new(kind))));
        self.upstreams.len() - 1
    }

    /// Queues a command on the backend connection `number`, to be sent at the end of the event loop
    /// iteration. If the connection is backing off or, with backend groups, not ready, the command
    /// is retried or fails instead.
    #[inline]
    pub(super) fn submit(&mut self, number: usize, command: &[u8], waiting: PendingCommand) {
        let now_us = self.server.now().mono_us;
        let is_grouped = self.shared.connection_name.is_some();
        let upstream = self.upstream(number);
        if let UpstreamState::Resting { until_ms, reason } = &upstream.state
            && now_us / 1000 < *until_ms
        {
            let kind = upstream.kind;
            let command = command.to_vec();
            let lost = UnsentCommand { kind, command, waiting, reason: reason.clone() };
            self.hold_client(waiting.origin);
            // Defer the failure, because the client's connection may be the one whose commands are
            // running.
            return self.lost.push(lost);
        }
        if is_grouped && !upstream.is_ready() {
            return self.submit_later(number, command, waiting);
        }
        if waiting.extra == Extra::LoadScripts {
            self.load_scripts(number, command);
        }
        let upstream = self.upstream(number);
        let origin = waiting.origin;
        let is_full = upstream.is_full();
        upstream.push(command, waiting, now_us);
        if !std::mem::replace(&mut upstream.is_listed, true) {
            self.listed.push(number);
        }
        // A transaction or a split command cannot wait halfway, so its client waits afterwards.
        if is_full {
            self.hold_client(origin);
        }
    }

    /// Starts opening the backend connection `number`, and schedules the command to be routed
    /// again. With backend groups, a command must not be queued without a connection, because its
    /// slot may move meanwhile.
    #[cold]
    fn submit_later(&mut self, number: usize, command: &[u8], waiting: PendingCommand) {
        let upstream = self.upstream(number);
        let kind = upstream.kind;
        if !matches!(upstream.state, UpstreamState::Connecting | UpstreamState::Open { .. }) {
            self.connect(number);
        }
        let reason = "ERR timed out connecting to the node".to_owned();
        match waiting.origin {
            Origin::Nobody => {}
            Origin::Mover(number) => self.mover_failed(number, reason),
            _ => self.keep(1000, kind, command.to_vec(), waiting, RetryTarget::Reroute, reason),
        }
    }

    /// Writes the commands queued in this event loop iteration to their backend connections, and
    /// opens those that are closed. With backend groups, the proxy's lease is checked again just
    /// before writing.
    pub(super) fn flush_upstreams(&mut self) {
        for number in std::mem::take(&mut self.listed) {
            let node = self.upstream(number).kind.node;
            let may_send = self.holds_lease(node);
            let upstream =
                self.upstreams[number].as_deref_mut().expect("no upstream is being received from");
            upstream.is_listed = false;
            match upstream.state {
                UpstreamState::Open { .. } if !may_send => self.take_back(number),
                // Wait for the setup replies: the node may reject the login or the SELECT.
                UpstreamState::Open { .. } if upstream.greetings > 0 => {}
                UpstreamState::Open { index, generation } => {
                    if let Some(connection) = self.server.connection(index) {
                        if connection.has_ended() {
                            // The connection has ended, so no reply would arrive.
                            self.faulty.push((index, generation));
                            continue;
                        }
                        connection.output_mut().extend_from_slice(upstream.take_unsent());
                        self.server.list_dirty(index);
                    }
                }
                UpstreamState::Connecting => {}
                UpstreamState::Closed | UpstreamState::Resting { .. } if upstream.is_idle() => {}
                UpstreamState::Closed | UpstreamState::Resting { .. } => self.connect(number),
            }
        }
    }

    /// Takes the unsent commands off the backend connection `number` and retries or fails them,
    /// because the proxy's lease at that node's group has expired.
    #[cold]
    fn take_back(&mut self, number: usize) {
        let upstream = self.upstream(number);
        let kind = upstream.kind;
        let unsent = upstream.take_back_unsent();
        upstream.room.raise();
        for (command, waiting) in unsent {
            self.lose(kind, command, waiting, false, "has not renewed this proxy's lease");
        }
    }

    fn connect(&mut self, number: usize) {
        let upstream = self.upstream(number);
        upstream.state = UpstreamState::Connecting;
        upstream.attempts += 1;
        let attempt = upstream.attempts;
        let node = usize::from(upstream.kind.node);
        let address = self.nodes[node].address.clone();
        let handle = self.server.handle();
        self.server.spawn(async move {
            let opened = super::connect::open(&handle, &address).await;
            let mut proxy = handle.borrow_mut();
            let upstream = proxy.upstream(number);
            // This attempt may have been abandoned in the meantime.
            if upstream.attempts != attempt || upstream.state != UpstreamState::Connecting {
                return;
            }
            match opened {
                Ok(socket) => proxy.opened(number, socket),
                Err(error) => {
                    let reason = format!("cannot be reached ({})", os_error_text(&error));
                    proxy.upstream_ended(number, Some(reason));
                }
            }
        });
    }

    fn opened(&mut self, number: usize, socket: Stream) {
        let kind = self.upstream(number).kind;
        let (mut greetings, mut hello) = self.greeting(kind);
        let is_exclusive =
            self.upstream(number).pending().any(|waiting| waiting.alone != Exclusivity::No);
        // With groups, the greeting already asks for the ID.
        if is_exclusive && self.shared.connection_name.is_none() {
            greetings += 1;
            hello.extend(outgoing::encoded([&b"CLIENT"[..], b"ID"]));
            self.upstream(number).is_id_optional = true;
        }
        let index = self.attach_link(socket, Link::Upstream(number), hello);
        let generation = self.server.generation(index);
        let now_ms = self.server.now().mono_ms();
        let upstream = self.upstream(number);
        upstream.state = UpstreamState::Open { index, generation };
        upstream.greetings = greetings;
        upstream.quiet_since_ms = now_ms;
        if !std::mem::replace(&mut upstream.is_listed, true) {
            self.listed.push(number);
        }
    }

    /// Adds a new connection to a node, which starts by sending `output`.
    pub(super) fn attach_link(
        &mut self,
        socket: Stream,
        link: Link,
        output: Vec<u8>,
    ) -> ConnectionId {
        let purpose = ConnectionKind::Link(Box::new(link));
        let index = self.server.attach_own(socket, Session::own(), purpose, output);
        self.server.list_dirty(index);
        index
    }

    /// Returns the number of setup commands (AUTH, HELLO, SELECT and so on) for a new backend
    /// connection of the proxy, and their RESP encoding.
    pub(super) fn greeting(&self, kind: UpstreamKind) -> (usize, Vec<u8>) {
        let backends = &self.shared.backends;
        let database = kind.database.to_string();
        let mut commands: Vec<Vec<&[u8]>> = Vec::new();
        if let Some(password) = &backends.password {
            let user = backends.user.as_deref();
            commands
                .push([Some(&b"AUTH"[..]), user, Some(password)].into_iter().flatten().collect());
        }
        if kind.protocol == Protocol::Resp3 {
            commands.push(vec![b"HELLO", b"3"]);
        }
        if kind.database > 0 {
            commands.push(vec![b"SELECT", database.as_bytes()]);
        }
        if kind.reads_replicas {
            commands.push(vec![b"READONLY"]);
        }
        if let Some(name) = &self.shared.connection_name {
            commands.push(vec![b"CLIENT", b"SETNAME", name.as_bytes()]);
            commands.push(vec![b"CLIENT", b"ID"]);
        }
        (commands.len(), commands.into_iter().flat_map(outgoing::encoded).collect())
    }

    /// Processes the replies in `data`, received on the proxy's backend connection `number`, and
    /// resumes clients that waited for its backlog to shrink. A protocol error marks the connection
    /// for closing.
    pub(super) fn upstream_received(&mut self, number: usize, data: &[u8]) {
        let mut upstream = self.upstreams[number].take().expect("receiving is not reentrant");
        if upstream.fault.is_some() {
            // After a fault, replies can no longer be matched to commands.
            self.upstreams[number] = Some(upstream);
            return;
        }
        let was_greeting = upstream.greetings > 0;
        upstream.quiet_since_ms = self.server.now().mono_ms();
        let received = upstream.receive(data, |upstream, reply| self.replied(upstream, reply));
        if upstream.has_room() {
            upstream.room.raise();
        }
        self.nodes[usize::from(upstream.kind.node)].backoff.succeeded();
        if let Err(fault) = received {
            upstream.fault = Some(fault);
            if let UpstreamState::Open { index, generation } = upstream.state {
                self.faulty.push((index, generation));
            }
        }
        if was_greeting
            && upstream.greetings == 0
            && !std::mem::replace(&mut upstream.is_listed, true)
        {
            self.listed.push(number);
        }
        self.upstreams[number] = Some(upstream);
    }

    /// Closes the proxy's backend connections that are marked for closing, for example after
    /// protocol errors or timeouts.
    pub(super) fn close_faulty(&mut self) {
        for (index, generation) in std::mem::take(&mut self.faulty) {
            if self.server.connection_of(index, generation).is_some() {
                self.close_connection(index);
            }
        }
    }

    /// Handles a backend connection of the proxy that was closed, or could not be opened for
    /// `reason`. Its unanswered commands are retried or fail. Unless it was idle and healthy,
    /// reconnecting backs off and the topology is refreshed.
    pub(super) fn upstream_ended(&mut self, number: usize, reason: Option<String>) {
        let now_ms = self.server.now().mono_ms();
        let upstream = self.upstream(number);
        let kind = upstream.kind;
        let is_idle = upstream.is_idle();
        let fault = upstream.fault.take().or(reason);
        let client_id = upstream.client_id;
        let was_dropped = upstream.is_dropped;
        let withdrawal_reply = upstream.withdrawal_reply.take();
        let unanswered = upstream.end();
        if let Some(client) = client_id
            && !unanswered.is_empty()
        {
            self.give_up(kind.node, client);
        }
        if was_dropped {
            if let Some((origin, reply)) = withdrawal_reply {
                let may_pop = unanswered.iter().any(|(_, waiting, _)| waiting.is_write);
                match fault {
                    // A node that has not closed the connection may still serve the command.
                    Some(fault) if may_pop => {
                        let address = &self.nodes[usize::from(kind.node)].address;
                        let text = format!("ERR the node {address} {fault}; {UNKNOWN_OUTCOME}");
                        self.answer_error(origin, &text);
                    }
                    _ => self.answer(origin, &reply),
                }
            }
            return self.upstream_closed(number);
        }
        self.break_watches(number);
        self.nodes[usize::from(kind.node)].losses += 1;
        let upstream = self.upstream(number);
        upstream.room.raise();
        if is_idle && fault.is_none() {
            // Nodes close idle connections.
            return;
        }
        let reason = fault.unwrap_or_else(|| "closed the connection".to_owned());
        let backoff = &mut self.nodes[usize::from(kind.node)].backoff;
        let until_ms = now_ms + backoff.pause_ms();
        backoff.failed();
        self.upstream(number).state = UpstreamState::Resting { until_ms, reason: reason.clone() };
        self.look_again();
        for (command, waiting, was_sent) in unanswered {
            self.lose(kind, command, waiting, was_sent, &reason);
        }
    }

    /// Marks the proxy's backend connections for closing if their node has been silent for
    /// `backend timeout` with replies or its close pending, unless a blocking command waits there.
    /// Called periodically.
    pub(super) fn time_out_silent_nodes(&mut self) {
        let now_ms = self.server.now().mono_ms();
        let timeout_ms = self.shared.backends.timeout_ms;
        for upstream in self.upstreams.iter_mut().flatten() {
            let is_awaited = !upstream.is_idle() || upstream.is_dropped;
            let is_silent = is_awaited && now_ms >= upstream.quiet_since_ms + timeout_ms;
            if let UpstreamState::Open { index, generation } = upstream.state
                && is_silent
                && !upstream.may_wait_for_long()
            {
                upstream.fault = Some(format!("did not answer within {timeout_ms} ms"));
                self.faulty.push((index, generation));
            }
        }
    }
}

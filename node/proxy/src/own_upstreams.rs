//! Exclusive upstreams: node connections that belong to a single client. A client needs one in two
//! cases:
//!
//! - A blocking command such as BLPOP would delay every command behind it.
//! - From WATCH to EXEC, the watched keys are state of the connection at the node.
//!
//! An exclusive upstream that is no longer needed is reused for the next client.
//!
//! A node keeps popping for a blocked command until it notices that the connection has ended. To
//! **withdraw** one, the proxy therefore ends only its own direction of the connection, and waits
//! until the node closes the other, or for `backend timeout`. Redis drops the reply to a pop if it
//! sees that end in the same iteration. So if the client still waits, the proxy first sends CLIENT
//! UNBLOCK, where the node allows that.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::table::{Command, NodeCommand, Spec, WaitsFor};
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_resp::text::number;
use ringfort_resp::{Protocol, Reply, Value};
use ringfort_server::access::{CallSite, Sender};
use ringfort_server::conditions::until;
use ringfort_server::outgoing::{ask, encoded};
use ringfort_server::tasks::{sleep_ms, tasks_on_all_workers};
use ringfort_server::{ConnectionId, Flow, Role, Unblock, Wait, commands, lock};

use super::blocked::Blocked;
use super::forward::writes;
use super::retry::PAUSE_US;
use super::routing::KeyPartition;
use super::upstream::{Exclusivity, Origin, PendingCommand, Upstream, UpstreamKind, UpstreamState};
use super::{Client, Connection, Handle, Proxy, stream_start};

/// How long the proxy keeps an unused exclusive backend connection (one for a client's blocking
/// commands or WATCH) open.
const UNUSED_MS: u64 = 30_000;

/// The withdrawal still goes ahead, because it loses an element only in a rare race, and failing it
/// would break CLIENT UNBLOCK on such nodes.
const CANNOT_UNBLOCK: &str = "refuses CLIENT ID or CLIENT UNBLOCK; allow both for the proxy's user, \
    or Redis can lose an element that is pushed while the proxy ends a blocking command";

#[derive(Default)]
pub struct OwnUpstreams {
    /// The backend connection that each proxy client has to itself for blocking commands or WATCH,
    /// by the client's connection index.
    clients: HashMap<ConnectionId, OwnUpstream>,
    /// The pool of exclusive backend connections that no client uses: each one's number, and since
    /// when it has been unused, in milliseconds on the monotonic clock.
    spare: Vec<(usize, u64)>,
    /// The numbers of exclusive upstreams (backend connections) that are unused and disconnected,
    /// and so can be reused.
    closed: Vec<usize>,
    /// The blocking commands that the proxy has forwarded and that are still waiting, keyed by the
    /// call ID that ends the client's wait.
    pub blocked: HashMap<u64, Blocked>,
    /// When the proxy last checked its blocked commands for moved keys or overdue replies, in
    /// milliseconds on the monotonic clock.
    pub checked_ms: u64,
}

/// A running CLIENT UNBLOCK.
pub struct Unblocking {
    client_id: u64,
    was_served: AtomicBool,
}

#[derive(Clone, Copy)]
struct OwnUpstream {
    number: usize,
    /// The slot or backend server of a proxy client's watched keys, set by its first WATCH. `None`
    /// if it watches no keys.
    watched: Option<KeyPartition>,
    /// Whether the backend node has acknowledged a WATCH on this client's exclusive connection.
    holds: bool,
    /// Whether an acknowledged WATCH may have been lost. EXEC then behaves as if the keys had
    /// changed.
    is_broken: bool,
}

impl Proxy {
    /// Returns the number of a backend connection of this kind that the client has to itself,
    /// assigning one if necessary. Any WATCH on its previous one is lost.
    pub(super) fn own_upstream(&mut self, client: ConnectionId, kind: UpstreamKind) -> usize {
        let old = self.own_upstreams.clients.get(&client).copied();
        if let Some(own) = old {
            if self.upstream(own.number).kind == kind {
                return own.number;
            }
            self.release(client);
        }
        let spare = &self.own_upstreams.spare;
        let fitting = spare.iter().position(|(number, _)| {
            self.upstreams[*number].as_ref().is_some_and(|upstream| upstream.kind == kind)
        });
        let number = if let Some(at) = fitting {
            self.own_upstreams.spare.swap_remove(at).0
        } else if let Some(closed) = self.own_upstreams.closed.pop() {
            self.upstream(closed).kind = kind;
            closed
        } else {
            self.add_upstream(kind)
        };
        let own = OwnUpstream {
            number,
            watched: old.and_then(|own| own.watched),
            holds: false,
            is_broken: old.is_some_and(|own| own.holds || own.is_broken),
        };
        self.own_upstreams.clients.insert(client, own);
        number
    }

    /// Returns the number of the client's exclusive upstream (backend connection) for a command
    /// that is being retried. The EXEC of a watched transaction is instead answered with nil, and
    /// `None` is returned.
    pub(super) fn own_upstream_again(
        &mut self,
        client: ConnectionId,
        kind: UpstreamKind,
        waiting: &PendingCommand,
    ) -> Option<usize> {
        if waiting.alone == Exclusivity::Exec {
            // The WATCH was made on another connection, so the transaction must abort.
            self.own_upstream_answered(waiting, false);
            self.answer(waiting.origin, null_array(kind.protocol));
            return None;
        }
        Some(self.own_upstream(client, kind))
    }

    /// Updates a proxy client's blocking and WATCH state after a command on its exclusive backend
    /// connection was answered, with an error if `is_error`. Returns the connection to the pool
    /// unless the client is watching keys.
    pub(super) fn own_upstream_answered(&mut self, waiting: &PendingCommand, is_error: bool) {
        let Origin::Client { index, generation, .. } = waiting.origin else { return };
        if let Some(client) = self.server.connection_of(index, generation)
            && let Some(call) = client.end_blocking()
        {
            self.server.calls_mut().finish(call, ());
        }
        let Some(own) = self.own_upstreams.clients.get_mut(&index) else { return };
        match waiting.alone {
            Exclusivity::Watch if !is_error => own.holds = true,
            Exclusivity::Watch if !own.holds && !own.is_broken => own.watched = None,
            // EXEC has cleared the watched keys at the node.
            Exclusivity::Exec => {
                own.watched = None;
                own.holds = false;
            }
            _ => {}
        }
        if own.watched.is_none() {
            self.release(index);
        }
    }

    /// Takes the exclusive backend connection away from the client with this connection index and
    /// puts it in the spare pool, sending UNWATCH if necessary.
    fn release(&mut self, client: ConnectionId) {
        let Some(own) = self.own_upstreams.clients.remove(&client) else { return };
        if own.holds {
            self.submit(own.number, b"*1\r\n$7\r\nUNWATCH\r\n", self.discarded_reply());
        }
        self.own_upstreams.spare.push((own.number, self.server.now().mono_ms()));
    }

    /// Marks any client's WATCH on the backend connection `number` as lost, because the connection
    /// has ended.
    pub(super) fn break_watches(&mut self, number: usize) {
        for own in self.own_upstreams.clients.values_mut().filter(|own| own.number == number) {
            own.is_broken |= std::mem::take(&mut own.holds);
        }
    }

    /// Marks every WATCH as lost, because slots are about to move. A watched key that does not
    /// exist could be created at its new group unnoticed.
    pub(super) fn break_all_watches(&mut self) {
        self.own_upstreams
            .clients
            .values_mut()
            .for_each(|own| own.is_broken |= own.watched.is_some());
    }

    /// Forwards a blocking command, such as BLPOP, on a backend connection that the client has to
    /// itself, once its earlier commands are answered. Registers the client as blocked.
    pub(super) fn forward_blocking(
        &mut self,
        connection: &mut Connection,
        command: &Command,
        place: KeyPartition,
    ) -> Flow {
        if connection.pending_replies().outstanding() > 0 {
            return Flow::Wait(Wait::Remote);
        }
        self.server.feed_monitors(connection, command);
        let node = self.node_of(place, false);
        let kind = self.upstream_kind(connection, node.unwrap_or(0), false);
        let waiting = PendingCommand {
            alone: Exclusivity::Blocked,
            is_write: writes(command),
            ..self.owe(connection)
        };
        if waiting.is_write {
            connection.pending_replies_mut().let_pushes_pass();
        }
        let (call, ended) = self.server.calls_mut().expect();
        if self.needs_stream_start(command) {
            let worker = self.server.handle();
            self.server.spawn(stream_start::forward(
                worker,
                call,
                kind,
                (*command).into(),
                waiting,
            ));
        } else if node.is_some() {
            let upstream = self.own_upstream(connection.index(), kind);
            self.submit_args(upstream, &command.args, waiting);
        } else {
            self.retry_unroutable(kind, encoded(command.args.iter()), waiting, place);
        }
        self.count_command(command, connection.id(), false);

        connection.block_on(call);
        let blocked =
            Blocked { command: (*command).into(), waiting, owner: node, is_displaced: false };
        self.own_upstreams.blocked.insert(call, blocked);
        let handle = self.server.handle();
        self.server.spawn(async move {
            ended.await;
            handle.borrow_mut().unblock(call);
        });
        Flow::Taken(Wait::Remote)
    }

    /// Returns the number of the backend connection that the client in `origin` has to itself, if
    /// it has one.
    pub(super) fn upstream_of_client(&self, origin: Origin) -> Option<usize> {
        let Origin::Client { index, .. } = origin else { return None };
        Some(self.own_upstreams.clients.get(&index)?.number)
    }

    /// Returns the client that sent a command, if it is still waiting for the reply.
    pub(super) fn waiting_client(&mut self, waiting: &PendingCommand) -> Option<&mut Connection> {
        let Origin::Client { index, generation, sequence } = waiting.origin else { return None };
        self.server
            .connection_of(index, generation)
            .filter(|client| client.pending_replies().awaits(sequence))
    }

    /// Ends the tracking of the blocking command with this call ID, after its reply or CLIENT
    /// UNBLOCK. In the latter case, answers the client.
    fn unblock(&mut self, call: u64) {
        let Some(Blocked { command, waiting, .. }) = self.own_upstreams.blocked.remove(&call)
        else {
            return;
        };
        let Origin::Client { index, generation, .. } = waiting.origin else { return };
        let Some(client) = self.server.connection_of(index, generation) else { return };
        let null = null_of(command.spec, client.session().protocol);
        match client.take_unblocked() {
            Some(Unblock::Timeout) => self.end_wait(&waiting, null),
            Some(Unblock::Error | Unblock::RoleChanged) => {
                self.fail_wait(&waiting, &Error::UNBLOCKED)
            }
            None => {}
        }
    }

    /// Fails the blocking commands that their users may no longer run, after an ACL change.
    pub(super) fn unblock_forbidden(&mut self) {
        let blocked = std::mem::take(&mut self.own_upstreams.blocked);
        for Blocked { command, waiting, .. } in blocked.values() {
            let Some(client) = self.waiting_client(waiting) else { continue };
            let Some(user) = client.session().restricted_user().cloned() else { continue };
            let sender = Sender::Client(client.id());
            let database = client.session().database;
            if let Err(error) =
                self.server.enforce(sender, &user, &command.get(), database, CallSite::TopLevel)
            {
                self.fail_wait(waiting, &error);
            }
        }
        self.own_upstreams.blocked.extend(blocked);
    }

    fn fail_wait(&mut self, waiting: &PendingCommand, error: &Error) {
        let mut reply = Vec::new();
        Reply::new(&mut reply, Protocol::Resp2).error(error);
        self.end_wait(waiting, &reply);
    }

    /// Withdraws a blocked proxy client's command, which loses any WATCH, and then answers the
    /// client with `reply`.
    fn end_wait(&mut self, waiting: &PendingCommand, reply: &[u8]) {
        let Some(client) = self.waiting_client(waiting) else { return };
        let index = client.index();
        if let Some(call) = client.end_blocking() {
            self.server.calls_mut().finish(call, ());
        }
        let Some(own) = self.own_upstreams.clients.remove(&index) else {
            return self.answer_withdrawn(waiting.origin, reply);
        };
        if own.watched.is_some() {
            let kind = self.upstream(own.number).kind;
            // Use a new upstream, because the old one is about to be closed.
            let number = self.add_upstream(kind);
            let own = OwnUpstream { number, holds: false, is_broken: true, ..own };
            self.own_upstreams.clients.insert(index, own);
        }
        self.withdraw_commands(own.number);
        let upstream = self.upstream(own.number);
        if upstream.has_pending(waiting.origin) {
            // If it were answered now, the client could push an element that its own command pops.
            upstream.withdrawal_reply = Some((waiting.origin, reply.to_vec()));
        } else {
            self.answer_withdrawn(waiting.origin, reply);
        }
    }

    /// Answers a blocking command that waits at no node. `reply` would say that it has popped
    /// nothing, which is unknown if its node has failed.
    fn answer_withdrawn(&mut self, origin: Origin, reply: &[u8]) {
        let lost = self
            .again
            .iter()
            .find(|again| again.waiting.origin == origin && again.may_have_popped());
        match lost.map(|again| again.reason.clone()) {
            Some(reason) => self.answer_error(origin, &reason),
            None => self.answer(origin, reply),
        }
    }

    /// Records that a node has served a blocking command before it noticed the withdrawal.
    pub(super) fn note_served_before_withdrawal(&mut self, waiting: &PendingCommand) {
        let Some(client_id) = self.waiting_client(waiting).map(|client| client.id()) else {
            return;
        };
        for unblocking in lock(&self.shared.unblockings).iter() {
            if unblocking.client_id == client_id {
                unblocking.was_served.store(true, Relaxed);
            }
        }
    }

    /// Closes an exclusive backend connection that its client has given up. If the node has yet to
    /// answer commands, it must close the connection first.
    fn withdraw_commands(&mut self, number: usize) {
        let now_ms = self.server.now().mono_ms();
        let upstream = self.upstream(number);
        upstream.take_back_unsent();
        let (index, generation) = match upstream.state {
            UpstreamState::Open { index, generation } if !upstream.is_idle() => (index, generation),
            _ => return self.close_upstream(number),
        };
        upstream.is_dropped = true;
        upstream.quiet_since_ms = now_ms;
        let is_awaited = upstream.pending().any(|waiting| waiting.origin != Origin::Nobody);
        match upstream.client_id {
            Some(id) if is_awaited => {
                let worker = self.server.handle();
                self.server.spawn(unblock_at_node(worker, number, (index, generation), id));
            }
            None if is_awaited && upstream.is_id_optional => {
                let node = upstream.kind.node;
                self.warn_about(node, CANNOT_UNBLOCK);
                self.end_output(index, generation);
            }
            _ => self.end_output(index, generation),
        }
    }

    fn end_output(&mut self, index: ConnectionId, generation: u32) {
        if let Some(connection) = self.server.connection_of(index, generation) {
            let slot = connection.slot();
            self.server.sockets_mut().end_output(slot);
        }
    }

    /// Withdraws the commands of the clients that CLIENT UNBLOCK has just unblocked, whose tasks
    /// may not have run yet.
    fn withdraw_unblocked(&mut self) {
        let mut ended = Vec::new();
        for (call, blocked) in &self.own_upstreams.blocked {
            let Origin::Client { index, generation, .. } = blocked.waiting.origin else { continue };
            let client = self.server.connection_of(index, generation);
            if client.is_some_and(|client| client.blocked_on().is_none()) {
                ended.push(*call);
            }
        }
        for call in ended {
            self.unblock(call);
        }
    }

    /// Returns the upstream's number and the origin of each unanswered command that may pop an
    /// element, although its client has left or has been unblocked.
    fn abandoned_pops(&mut self) -> Vec<(usize, Origin)> {
        let mut pops = Vec::new();
        for (number, upstream) in self.upstreams.iter().enumerate() {
            let Some(upstream) = upstream else { continue };
            for waiting in upstream.pending() {
                let is_abandoned = match waiting.origin {
                    Origin::Task { taker: Some((index, generation)), .. } => {
                        self.server.connection_of(index, generation).is_none()
                    }
                    _ => upstream.is_dropped && waiting.alone == Exclusivity::Blocked,
                };
                if is_abandoned {
                    pops.push((number, waiting.origin));
                }
            }
        }
        pops
    }

    /// Closes the unused exclusive backend connection with this number, after which the number can
    /// be reused.
    fn close_upstream(&mut self, number: usize) {
        let upstream = self.upstream(number);
        if let UpstreamState::Open { index, generation } = upstream.state {
            upstream.is_dropped = true;
            self.faulty.push((index, generation));
        } else {
            upstream.end();
            self.own_upstreams.closed.push(number);
        }
    }

    /// Makes the number of an exclusive backend connection available for reuse, once that
    /// connection has closed.
    pub(super) fn upstream_closed(&mut self, number: usize) {
        self.own_upstreams.closed.push(number);
    }

    /// Sends a client's SELECT on its exclusive backend connection if it is watching keys, so that
    /// they stay watched. The reply is discarded.
    pub(super) fn select_while_watching(&mut self, connection: &Connection) {
        let database = connection.session().database;
        if let Some((number, ..)) = self.watching_upstream(connection.index()) {
            self.upstream(number).kind.database = database as u16;
            let select = encoded([&b"SELECT"[..], database.to_string().as_bytes()]);
            self.submit(number, &select, self.discarded_reply());
        }
    }

    /// Returns the pending-command record for a command that the proxy sends to a backend and whose
    /// reply it discards.
    fn discarded_reply(&self) -> PendingCommand {
        PendingCommand::new(Origin::Nobody, self.server.now().mono_us)
    }

    /// Ends a proxy client's WATCH, if any, and returns its exclusive backend connection to the
    /// pool.
    pub(super) fn end_watching(&mut self, connection: &mut Connection) {
        let client = connection.index();
        if self.watching_upstream(client).is_some() {
            self.release(client);
        }
    }

    /// If a proxy client is watching keys, returns the number of its exclusive backend connection,
    /// whether the WATCH is still intact, and the keys' slot or server.
    pub(super) fn watching_upstream(
        &self,
        client: ConnectionId,
    ) -> Option<(usize, bool, KeyPartition)> {
        let own = self.own_upstreams.clients.get(&client)?;
        Some((own.number, !own.is_broken, own.watched?))
    }

    pub(super) fn begin_watching(&mut self, client: ConnectionId, place: KeyPartition) {
        if let Some(own) = self.own_upstreams.clients.get_mut(&client) {
            own.watched.get_or_insert(place);
        }
    }

    /// Cleans up after a proxy client has disconnected: returns its exclusive backend connection to
    /// the pool if that is idle, and otherwise closes it.
    pub(super) fn forget_client(&mut self, client: ConnectionId) {
        self.held.remove(&client);
        let Some(own) = self.own_upstreams.clients.get(&client).copied() else { return };
        if self.upstream(own.number).is_idle() {
            self.release(client);
        } else {
            self.own_upstreams.clients.remove(&client);
            self.upstream(own.number).forget_waiting();
            self.withdraw_commands(own.number);
        }
    }

    /// Closes the pooled exclusive backend connections that have been unused for `UNUSED_MS`.
    /// Called periodically.
    pub(super) fn close_unused_upstreams(&mut self) {
        let now_ms = self.server.now().mono_ms();
        let is_old = |(_, since_ms): &(usize, u64)| now_ms >= since_ms + UNUSED_MS;
        while let Some(at) = self.own_upstreams.spare.iter().position(is_old) {
            let (number, _) = self.own_upstreams.spare.swap_remove(at);
            self.close_upstream(number);
        }
    }
}

/// Has a node end the command on the upstream `number`, which it knows as client `id`, and then ends
/// the output of that upstream's connection.
async fn unblock_at_node(
    worker: Handle,
    number: usize,
    (index, generation): (ConnectionId, u32),
    id: i64,
) {
    let shared = Arc::clone(&worker.borrow().shared);
    let node = worker.borrow_mut().upstream(number).kind.node;
    let target = shared.target(&worker.borrow().nodes[usize::from(node)].address, 0);
    let id = id.to_string();
    let is_pending = |upstream: &Upstream| {
        upstream.state == UpstreamState::Open { index, generation } && !upstream.is_idle()
    };
    while is_pending(worker.borrow_mut().upstream(number)) {
        let words = [&b"CLIENT"[..], b"UNBLOCK", id.as_bytes()];
        let answer = ask(&worker, &target, words, shared.backends.timeout_ms).await;
        if answer.as_ref().is_ok_and(Value::is_error) {
            worker.borrow().warn_about(node, CANNOT_UNBLOCK);
        }
        // After 0, either the command or its reply is still on its way.
        if !matches!(answer, Ok(Value::Integer(0))) {
            break;
        }
        sleep_ms(&worker, PAUSE_US / 1000).await;
    }
    worker.borrow_mut().end_output(index, generation);
}

/// Runs CLIENT UNBLOCK. As on one server, the reply is 0 if the client was served first.
pub async fn unblock_client(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    // The command itself rejects an invalid ID.
    let client_id = args.args().get(2).and_then(number::parse_integer).unwrap_or(0) as u64;
    let unblocking = Arc::new(Unblocking { client_id, was_served: AtomicBool::new(false) });
    let shared = Arc::clone(&client.worker.borrow().shared);
    lock(&shared.unblockings).push(Arc::clone(&unblocking));
    let reply = commands::run(client, NodeCommand::ClientUnblock, args).await;
    wait_for_abandoned_pops(&client.worker).await;
    lock(&shared.unblockings).retain(|other| !Arc::ptr_eq(other, &unblocking));
    let reply = reply.expect("every role has CLIENT UNBLOCK")?;
    if unblocking.was_served.load(Relaxed) {
        return Ok(client.reply(|reply| reply.int(0)));
    }
    Ok(reply)
}

/// Waits until no node can pop an element for a client that has been killed or unblocked. The
/// command that did so must not reply earlier, or an element that is pushed after its reply could
/// be lost.
pub async fn wait_for_abandoned_pops(worker: &Handle) {
    tasks_on_all_workers(worker, wait_for_own_abandoned_pops).await;
}

async fn wait_for_own_abandoned_pops(worker: Handle) {
    worker.borrow_mut().withdraw_unblocked();
    let pops = worker.borrow_mut().abandoned_pops();
    let have_ended = move |proxy: &mut Proxy| {
        !pops.iter().any(|(number, origin)| proxy.upstream(*number).has_pending(*origin))
    };
    until(&worker, have_ended).await;
}

pub fn null_array(protocol: Protocol) -> &'static [u8] {
    match protocol {
        Protocol::Resp2 => b"*-1\r\n",
        Protocol::Resp3 => b"_\r\n",
    }
}

/// Returns the nil reply that this blocking command gives on a timeout.
fn null_of(spec: &Spec, protocol: Protocol) -> &'static [u8] {
    match (spec.waits_for, protocol) {
        (WaitsFor::ListToMove, Protocol::Resp2) if spec.name != "blmovem" => b"$-1\r\n",
        (WaitsFor::Samples, _) => b"*0\r\n",
        _ => null_array(protocol),
    }
}

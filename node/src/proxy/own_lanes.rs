//! Exclusive lanes: connections to nodes that one client has for itself. It needs one in two cases:
//!
//! - A command that waits for keys (BLPOP) would hold up every command behind it.
//! - From WATCH to EXEC, the watched keys belong to the connection at the node.
//!
//! An exclusive lane that is not needed any more is given to the next client.

use std::collections::HashMap;

use ringfort_core::command_table::{Command, Spec, WaitsFor};
use ringfort_core::error::Error;
use ringfort_core::resp::{Protocol, Reply};
use ringfort_server::access::{Context, Sender};
use ringfort_server::outgoing::encoded;
use ringfort_server::{Flow, Role, Unblock, Wait};

use super::blocked::Blocked;
use super::lane::{Alone, LaneKind, Origin, State, Waiting};
use super::places::Place;
use super::{Connection, Proxy};

/// Unused ones are kept for so long.
const UNUSED_MS: u64 = 30_000;

#[derive(Default)]
pub struct OwnLanes {
    /// By the places of the clients' connections.
    clients: HashMap<u32, OwnLane>,
    /// Lanes that no client uses now, and since when, in milliseconds of the monotonic clock.
    spare: Vec<(usize, u64)>,
    /// Without a connection.
    closed: Vec<usize>,
    /// The commands that wait for keys, by the calls that end their waits.
    pub blocked: HashMap<u64, Blocked>,
    /// When they were last checked, in milliseconds of the monotonic clock.
    pub checked_ms: u64,
}

#[derive(Clone, Copy)]
struct OwnLane {
    number: usize,
    /// Where the keys live that the client watches, from its first WATCH on.
    watched: Option<Place>,
    /// The node knows of that.
    holds: bool,
    /// It did, and may not any more: for EXEC it is as if the keys had changed.
    is_broken: bool,
}

impl Proxy {
    /// The client's own lane, which is of this kind from now on. What was watched on another one is lost.
    pub(super) fn own_lane(&mut self, client: u32, kind: LaneKind) -> usize {
        let old = self.own_lanes.clients.get(&client).copied();
        if let Some(own) = old {
            if self.lane(own.number).kind == kind {
                return own.number;
            }
            self.release(client);
        }
        let spare = &self.own_lanes.spare;
        let fitting = spare.iter().position(|(number, _)| {
            self.lanes[*number].as_ref().is_some_and(|lane| lane.kind == kind)
        });
        let number = match (fitting, self.own_lanes.closed.pop()) {
            (Some(at), closed) => {
                self.own_lanes.closed.extend(closed);
                self.own_lanes.spare.swap_remove(at).0
            }
            (None, Some(closed)) => {
                self.lane(closed).kind = kind;
                closed
            }
            (None, None) => self.add_lane(kind),
        };
        let own = OwnLane {
            number,
            watched: old.and_then(|own| own.watched),
            holds: false,
            is_broken: old.is_some_and(|own| own.holds || own.is_broken),
        };
        self.own_lanes.clients.insert(client, own);
        number
    }

    /// The client's own lane for a command that is sent once more. `None`: it has been answered.
    pub(super) fn own_lane_again(
        &mut self,
        client: u32,
        kind: LaneKind,
        waiting: &Waiting,
    ) -> Option<usize> {
        if waiting.alone == Alone::Exec {
            // What it watched was watched elsewhere.
            self.own_lane_answered(waiting, false);
            self.answer(waiting.origin, null_array(kind.protocol));
            return None;
        }
        Some(self.own_lane(client, kind))
    }

    /// A command that had the lane for itself has been answered.
    pub(super) fn own_lane_answered(&mut self, waiting: &Waiting, is_error: bool) {
        let Origin::Client { index, generation, .. } = waiting.origin else { return };
        if let Some(client) = self.server.connection_of(index, generation)
            && let Some(call) = client.blocked_on.take()
        {
            self.server.calls.finish(call, Box::new(()));
        }
        let Some(own) = self.own_lanes.clients.get_mut(&index) else { return };
        match waiting.alone {
            Alone::Watch if !is_error => own.holds = true,
            Alone::Watch if !own.holds && !own.is_broken => own.watched = None,
            // The node has ended what was watched.
            Alone::Exec => (own.watched, own.holds) = (None, false),
            _ => {}
        }
        if own.watched.is_none() {
            self.release(index);
        }
    }

    /// The lane is free for others.
    fn release(&mut self, client: u32) {
        let Some(own) = self.own_lanes.clients.remove(&client) else { return };
        if own.holds {
            self.submit(own.number, b"*1\r\n$7\r\nUNWATCH\r\n", self.for_nobody());
        }
        self.own_lanes.spare.push((own.number, self.server.now.mono_ms()));
    }

    /// A lane's connection has ended, and with it what its client watched.
    pub(super) fn break_watches(&mut self, number: usize) {
        for own in self.own_lanes.clients.values_mut().filter(|own| own.number == number) {
            own.is_broken |= std::mem::take(&mut own.holds);
        }
    }

    /// A command that may wait for keys.
    pub(super) fn forward_blocking(
        &mut self,
        index: u32,
        connection: &mut Connection,
        command: &Command,
        place: Place,
    ) -> Flow {
        if connection.remote > 0 {
            return Flow::Wait(Wait::Remote);
        }
        self.server.feed_monitors(connection, command);
        let node = self.node_of(place, false);
        let kind = self.lane_kind(index, connection, node.unwrap_or(0), false);
        let waiting = Waiting { alone: Alone::Blocked, ..self.owe(index, connection) };
        if node.is_some() {
            let lane = self.own_lane(index, kind);
            self.submit_args(lane, &command.args, waiting);
        } else {
            self.put_off(kind, encoded(command.args.iter()), waiting, self.nobody_has(place));
        }
        self.count_command(command, connection.id, false);

        let (call, ended) = self.server.calls.expect();
        connection.blocked_on = Some(call);
        self.own_lanes.blocked.insert(call, Blocked::new((*command).into(), waiting, node));
        let handle = self.server.handle();
        self.server.spawn(async move {
            ended.await;
            handle.borrow_mut().unblock(call);
        });
        Flow::Taken(Wait::Remote)
    }

    /// The exclusive lane of the client that sent a command.
    pub(super) fn lane_of_client(&self, origin: Origin) -> Option<usize> {
        let Origin::Client { index, .. } = origin else { return None };
        Some(self.own_lanes.clients.get(&index)?.number)
    }

    /// The client of a command, if it still waits for the reply.
    fn waiting_client(&mut self, waiting: &Waiting) -> Option<&mut Connection> {
        let Origin::Client { index, generation, sequence } = waiting.origin else { return None };
        self.server.connection_of(index, generation).filter(|client| client.awaits(sequence))
    }

    /// CLIENT UNBLOCK, or the reply has come.
    fn unblock(&mut self, call: u64) {
        let Some(Blocked { command, waiting, .. }) = self.own_lanes.blocked.remove(&call) else {
            return;
        };
        let Origin::Client { index, generation, .. } = waiting.origin else { return };
        let Some(client) = self.server.connection_of(index, generation) else { return };
        let null = null_of(command.spec, client.session.protocol);
        match client.unblocked.take() {
            Some(Unblock::Timeout) => self.end_wait(&waiting, null),
            Some(Unblock::Error | Unblock::RoleChanged) => {
                self.fail_wait(&waiting, &Error::UNBLOCKED)
            }
            None => {}
        }
    }

    /// After a change of users.
    pub(super) fn unblock_forbidden(&mut self) {
        let blocked = std::mem::take(&mut self.own_lanes.blocked);
        for Blocked { command, waiting, .. } in blocked.values() {
            let Some(client) = self.waiting_client(waiting) else { continue };
            let Some(user) = client.session.restricted_user().cloned() else { continue };
            let (sender, database) = (Sender::Client(client.id), client.session.database);
            if let Err(error) =
                self.server.enforce(sender, &user, &command.get(), database, Context::TopLevel)
            {
                self.fail_wait(waiting, &error);
            }
        }
        self.own_lanes.blocked.extend(blocked);
        // Before the change is answered: a node would give what is pushed next to a lane that nobody reads.
        self.close_faulty();
    }

    fn fail_wait(&mut self, waiting: &Waiting, error: &Error) {
        let mut reply = Vec::new();
        Reply::new(&mut reply, Protocol::Resp2).error(error);
        self.end_wait(waiting, &reply);
    }

    /// Answers in the node's place, whose lane is given up.
    fn end_wait(&mut self, waiting: &Waiting, reply: &[u8]) {
        let Some(client) = self.waiting_client(waiting) else { return };
        let index = client.token.0 as u32;
        if let Some(call) = client.blocked_on.take() {
            self.server.calls.finish(call, Box::new(()));
        }
        let own = self.own_lanes.clients.get(&index).copied();
        self.drop_own_lane(index);
        if let Some(own) = own.filter(|own| own.watched.is_some()) {
            let kind = self.lane(own.number).kind;
            self.own_lanes.clients.insert(index, OwnLane { holds: false, is_broken: true, ..own });
            // Not the one that is about to be closed.
            let number = self.add_lane(kind);
            if let Some(own) = self.own_lanes.clients.get_mut(&index) {
                own.number = number;
            }
        }
        self.answer(waiting.origin, reply);
    }

    /// The client waits no longer for what the lane would bring.
    fn drop_own_lane(&mut self, client: u32) {
        if let Some(own) = self.own_lanes.clients.remove(&client) {
            self.lane(own.number).forget_waiting();
            self.close_lane(own.number);
        }
    }

    /// Ends the connection of a lane that no client uses, after which another client may get the lane.
    fn close_lane(&mut self, number: usize) {
        let lane = self.lane(number);
        if let State::Open { index, generation } = lane.state {
            lane.is_dropped = true;
            self.faulty.push((index, generation));
        } else {
            lane.end();
            self.own_lanes.closed.push(number);
        }
    }

    /// The connection has ended of a lane that no client used.
    pub(super) fn lane_closed(&mut self, number: usize) {
        self.own_lanes.closed.push(number);
    }

    /// The client goes to another database, and its lane with it, for what it watches stays watched.
    pub(super) fn select_while_watching(&mut self, connection: &Connection) {
        let database = connection.session.database;
        if let Some((number, ..)) = self.watching_lane(connection.token.0 as u32) {
            self.lane(number).kind.database = database as u16;
            let select = encoded([&b"SELECT"[..], database.to_string().as_bytes()]);
            self.submit(number, &select, self.for_nobody());
        }
    }

    /// A command whose reply does not matter.
    fn for_nobody(&self) -> Waiting {
        Waiting {
            origin: Origin::Nobody,
            bytes: 0,
            before: 0,
            is_read: false,
            alone: Alone::No,
            is_called_back: false,
            began_us: self.server.now.mono_us,
            sent_us: 0,
        }
    }

    /// The client watches nothing any more.
    pub(super) fn end_watching(&mut self, connection: &mut Connection) {
        let client = connection.token.0 as u32;
        if self.watching_lane(client).is_some() {
            self.release(client);
        }
    }

    /// The client's lane if it watches keys: its number, whether the node still knows of that, and where the keys live.
    pub(super) fn watching_lane(&self, client: u32) -> Option<(usize, bool, Place)> {
        let own = self.own_lanes.clients.get(&client)?;
        Some((own.number, !own.is_broken, own.watched?))
    }

    pub(super) fn begin_watching(&mut self, client: u32, place: Place) {
        if let Some(own) = self.own_lanes.clients.get_mut(&client) {
            own.watched.get_or_insert(place);
        }
    }

    /// A client has gone, in the middle of whatever it waited for.
    pub(super) fn forget_client(&mut self, client: u32) {
        self.held.remove(&client);
        let Some(own) = self.own_lanes.clients.get(&client).copied() else { return };
        if self.lane(own.number).is_idle() {
            self.release(client);
        } else {
            self.drop_own_lane(client);
        }
    }

    /// By the clock.
    pub(super) fn close_unused_lanes(&mut self) {
        let now_ms = self.server.now.mono_ms();
        let is_old = |(_, since_ms): &(usize, u64)| now_ms >= since_ms + UNUSED_MS;
        while let Some(at) = self.own_lanes.spare.iter().position(is_old) {
            let (number, _) = self.own_lanes.spare.swap_remove(at);
            self.close_lane(number);
        }
    }
}

pub fn null_array(protocol: Protocol) -> &'static [u8] {
    match protocol {
        Protocol::Resp2 => b"*-1\r\n",
        Protocol::Resp3 => b"_\r\n",
    }
}

/// What a command answers whose time is up.
fn null_of(spec: &Spec, protocol: Protocol) -> &'static [u8] {
    match (spec.waits_for, protocol) {
        (WaitsFor::ListToMove, Protocol::Resp2) => b"$-1\r\n",
        _ => null_array(protocol),
    }
}

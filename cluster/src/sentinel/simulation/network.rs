//! Simulated connections between processes, and their faults. Messages on a connection arrive in
//! order or not at all.

use std::collections::BTreeMap;

use ringfort_resp::Value;
use ringfort_simulation::{Partitions, Pipe};

use super::{ConnectionId, Event, Host, World};

/// Identifies a simulated connection. End 0 is the client and end 1 is the server.
pub(super) type Wire = u64;

/// The timeout for a simulated sentinel's connection attempt.
const CONNECT_MS_MAX: u64 = 1000;

#[derive(Debug)]
pub(super) enum Message {
    Opened,
    Closed,
    Command(Vec<Vec<u8>>),
    Reply(Value),
    /// A placeholder for a message that the simulated network has lost.
    Nothing,
}

#[derive(Default)]
pub(super) struct Network {
    connections: BTreeMap<Wire, Connection>,
    last: Wire,
    pub(super) partitions: Partitions,
    pub(super) delay_max_ms: u64,
}

struct Connection {
    /// The ID by which the connecting sentinel knows this connection.
    id: ConnectionId,
    is_open: bool,
    ends: [End; 2],
}

struct End {
    host: Host,
    is_closed: bool,
    incoming: Pipe<Message>,
}

impl World {
    pub(super) fn dial(&mut self, host: Host, id: ConnectionId, ip: &str) {
        let called = ip.parse().ok().and_then(|ip| self.host_of(ip));
        let end = |host| End { host, is_closed: false, incoming: Pipe::default() };
        self.network.last += 1;
        let wire = self.network.last;
        // An attempt to connect to an unused address gets no answer.
        let ends = [end(host), end(called.unwrap_or(Host::MAX))];
        self.network.connections.insert(wire, Connection { id, is_open: false, ends });
        self.sentinels[host].links.insert(id, wire);
        if called.is_some() {
            let delay_ms = self.delay_ms();
            self.clock.after(delay_ms, Event::Dial(wire));
        }
        self.clock.after(CONNECT_MS_MAX, Event::GiveUp(wire));
    }

    fn delay_ms(&mut self) -> u64 {
        self.random.below(self.network.delay_max_ms + 1)
    }

    /// Sends a message to end `side` (0 is the client, 1 the server) of a simulated connection, in
    /// order and with a random delay.
    pub(super) fn send(&mut self, wire: Wire, side: usize, message: Message) {
        let delay_ms = self.delay_ms();
        let Some(connection) = self.network.connections.get_mut(&wire) else { return };
        let at_ms = connection.ends[side].incoming.send(message, self.clock.now_ms + delay_ms);
        self.clock.at(at_ms, Event::Arrive(wire, side));
    }

    /// Closes end `side` (0 is the client, 1 the server) of a simulated connection, and notifies
    /// the other end.
    pub(super) fn hang_up(&mut self, wire: Wire, side: usize) {
        let Some(connection) = self.network.connections.get_mut(&wire) else { return };
        connection.ends[side].is_closed = true;
        self.send(wire, 1 - side, Message::Closed);
    }

    /// Closes the client's end of a simulated connection, and drops the messages that it has sent
    /// but that have not arrived.
    pub(super) fn abandon(&mut self, wire: Wire) {
        let Some(connection) = self.network.connections.get_mut(&wire) else { return };
        connection.ends[1].incoming.in_flight.iter_mut().for_each(|it| *it = Message::Nothing);
        self.hang_up(wire, 0);
    }

    pub(super) fn hang_up_all(&mut self, host: Host) {
        let connections = self.network.connections.iter();
        let ends = connections.flat_map(|(wire, connection)| {
            let open = (0..2).filter(|side| !connection.ends[*side].is_closed);
            open.filter(|side| connection.ends[*side].host == host).map(|side| (*wire, side))
        });
        let ends: Vec<(Wire, usize)> = ends.collect();
        ends.into_iter().for_each(|(wire, side)| self.hang_up(wire, side));
    }

    /// Schedules the delivery of simulated messages that a partition or frozen process held back,
    /// if their path is clear again, as TCP retransmission would.
    pub(super) fn release_held(&mut self) {
        let mut free = Vec::new();
        for (wire, connection) in &mut self.network.connections {
            for side in 0..2 {
                let way = (connection.ends[1 - side].host, connection.ends[side].host);
                let end = &mut connection.ends[side];
                let is_free = end.incoming.held > 0
                    && !self.network.partitions.blocks(way.0, way.1)
                    && !self.processes[way.1].is_stopped;
                if is_free {
                    free.push((*wire, side, std::mem::take(&mut end.incoming.held)));
                }
            }
        }
        for (wire, side, count) in free {
            let delay_ms = self.delay_ms();
            (0..count).for_each(|_| self.clock.after(delay_ms, Event::Arrive(wire, side)));
        }
    }

    pub(super) fn carry(&mut self, event: Event) {
        match event {
            Event::Dial(wire) => {
                let Some(connection) = self.network.connections.get_mut(&wire) else { return };
                let [caller, called] = &connection.ends;
                if self.network.partitions.blocks(caller.host, called.host) {
                    return;
                }
                // The host of a frozen process still accepts connections.
                let is_running = self.processes[called.host].is_running;
                connection.ends[1].is_closed = !is_running;
                let answer = if is_running { Message::Opened } else { Message::Closed };
                self.send(wire, 0, answer);
            }
            Event::GiveUp(wire) => {
                let Some(connection) = self.network.connections.get(&wire) else { return };
                let caller = &connection.ends[0];
                if connection.is_open || caller.is_closed {
                    return;
                }
                if self.processes[caller.host].is_stopped {
                    self.clock.after(CONNECT_MS_MAX, Event::GiveUp(wire));
                } else {
                    self.hang_up(wire, 0);
                    self.lose(wire);
                }
            }
            Event::Arrive(wire, side) => self.arrive(wire, side),
            _ => unreachable!("not a network event"),
        }
    }

    fn arrive(&mut self, wire: Wire, side: usize) {
        let Some(connection) = self.network.connections.get_mut(&wire) else { return };
        let (from, host) = (connection.ends[1 - side].host, connection.ends[side].host);
        let end = &mut connection.ends[side];
        let is_stopped = self.processes.get(host).is_some_and(|process| process.is_stopped);
        let is_blocked = self.network.partitions.blocks(from, host) || is_stopped;
        let Some(message) = end.incoming.arrive(is_blocked) else { return };
        let (now_ms, id, is_closed) = (self.clock.now_ms, connection.id, end.is_closed);
        match message {
            Message::Closed => {
                match self.node_at(host).filter(|node| *node < self.nodes.len()) {
                    Some(node) => self.forget_client(node, wire),
                    None if side == 0 && !is_closed => self.lose(wire),
                    None => {}
                }
                self.network.connections.remove(&wire);
            }
            Message::Nothing => {}
            _ if is_closed => {}
            Message::Opened => {
                connection.is_open = true;
                let ip = self.processes[host].ip;
                self.with(host, |machine| machine.connected(now_ms, id, ip));
            }
            Message::Reply(reply) => {
                self.with(host, |machine| machine.handle_reply(now_ms, id, &reply));
            }
            Message::Command(command) => match self.node_at(host) {
                Some(node) => self.serve(node, wire, command),
                None => self.answer(host, wire, &command),
            },
        }
    }

    /// Tells the simulated sentinel that opened `wire` that the connection has failed or closed.
    fn lose(&mut self, wire: Wire) {
        let connection = &self.network.connections[&wire];
        let (now_ms, host, id) = (self.clock.now_ms, connection.ends[0].host, connection.id);
        self.sentinels[host].links.remove(&id);
        self.with(host, |machine| machine.disconnected(now_ms, id));
    }
}

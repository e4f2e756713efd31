//! Simulated connections between processes, and their faults. Messages on a connection arrive in
//! order or not at all.

use ringfort_simulation::Pipe;

use super::*;

/// Identifies a simulated connection. End 0 is the client and end 1 is the server.
pub(super) type SocketId = u64;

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
    connections: BTreeMap<SocketId, Connection>,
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
        let socket = self.clock.next_serial();
        // An attempt to connect to an unused address gets no answer.
        let ends = [end(host), end(called.unwrap_or(Host::MAX))];
        self.network.connections.insert(socket, Connection { id, is_open: false, ends });
        self.sentinels[host].links.insert(id, socket);
        if called.is_some() {
            self.clock.after(self.random.up_to(self.network.delay_max_ms), Event::Dial(socket));
        }
        self.clock.after(CONNECT_MS_MAX, Event::ConnectTimeout(socket));
    }

    /// Sends a message to end `side` (0 is the client, 1 the server) of a simulated connection, in
    /// order and with a random delay.
    pub(super) fn send(&mut self, socket: SocketId, side: usize, message: Message) {
        let delay_ms = self.random.up_to(self.network.delay_max_ms);
        let Some(connection) = self.network.connections.get_mut(&socket) else { return };
        let at_ms = connection.ends[side].incoming.send(message, self.clock.now_ms + delay_ms);
        self.clock.at(at_ms, Event::Arrive(socket, side));
    }

    /// Closes end `side` (0 is the client, 1 the server) of a simulated connection, and notifies
    /// the other end.
    pub(super) fn hang_up(&mut self, socket: SocketId, side: usize) {
        let Some(connection) = self.network.connections.get_mut(&socket) else { return };
        connection.ends[side].is_closed = true;
        self.send(socket, 1 - side, Message::Closed);
    }

    /// Closes the client's end of a simulated connection, and drops the messages that it has sent
    /// but that have not arrived.
    pub(super) fn abandon(&mut self, socket: SocketId) {
        let Some(connection) = self.network.connections.get_mut(&socket) else { return };
        connection.ends[1]
            .incoming
            .in_flight
            .iter_mut()
            .for_each(|message| *message = Message::Nothing);
        self.hang_up(socket, 0);
    }

    pub(super) fn hang_up_all(&mut self, host: Host) {
        let is_open = |end: &End| end.host == host && !end.is_closed;
        let ends = self.network.connections.iter().flat_map(|(socket, connection)| {
            (0..2).filter(|side| is_open(&connection.ends[*side])).map(|side| (*socket, side))
        });
        ends.collect::<Vec<_>>().into_iter().for_each(|(socket, side)| self.hang_up(socket, side));
    }

    /// Schedules the delivery of simulated messages that a partition or frozen process held back,
    /// if their path is clear again, as TCP retransmission would.
    pub(super) fn release_held(&mut self) {
        for (socket, Connection { ends, .. }) in &mut self.network.connections {
            for side in 0..2 {
                if ends[side].incoming.held > 0
                    && !self.network.partitions.blocks(ends[1 - side].host, ends[side].host)
                    && !self.processes[ends[side].host].is_stopped
                {
                    let ms = self.random.up_to(self.network.delay_max_ms);
                    ends[side]
                        .incoming
                        .release(|| self.clock.after(ms, Event::Arrive(*socket, side)));
                }
            }
        }
    }

    pub(super) fn accept(&mut self, socket: SocketId) {
        let Some(connection) = self.network.connections.get_mut(&socket) else { return };
        let [caller, called] = &mut connection.ends;
        if !self.network.partitions.blocks(caller.host, called.host) {
            // The host of a frozen process still accepts connections.
            called.is_closed = !self.processes[called.host].is_running;
            let answer = if called.is_closed { Message::Closed } else { Message::Opened };
            self.send(socket, 0, answer);
        }
    }

    pub(super) fn time_out(&mut self, socket: SocketId) {
        let is_pending =
            |connection: &&Connection| !connection.is_open && !connection.ends[0].is_closed;
        let Some(connection) = self.network.connections.get(&socket).filter(is_pending) else {
            return;
        };
        if self.processes[connection.ends[0].host].is_stopped {
            return self.clock.after(CONNECT_MS_MAX, Event::ConnectTimeout(socket));
        }
        self.hang_up(socket, 0);
        self.lose(socket);
    }

    pub(super) fn arrive(&mut self, socket: SocketId, side: usize) {
        let Some(connection) = self.network.connections.get_mut(&socket) else { return };
        let from = connection.ends[1 - side].host;
        let host = connection.ends[side].host;
        let end = &mut connection.ends[side];
        let is_stopped = self.processes.get(host).is_some_and(|process| process.is_stopped);
        let is_blocked = self.network.partitions.blocks(from, host) || is_stopped;
        let Some(message) = end.incoming.arrive(is_blocked) else { return };
        let id = connection.id;
        let is_closed = end.is_closed;
        match message {
            Message::Closed => {
                match self.node_at(host).filter(|node| *node < self.nodes.len()) {
                    Some(node) => drop(self.nodes[node].clients.remove(&socket)),
                    None if side == 0 && !is_closed => self.lose(socket),
                    None => {}
                }
                self.network.connections.remove(&socket);
            }
            Message::Nothing => {}
            _ if is_closed => {}
            Message::Opened => {
                connection.is_open = true;
                let ip = self.processes[host].ip;
                self.with(host, |machine, now_ms| machine.connected(now_ms, id, ip));
            }
            Message::Reply(reply) => {
                self.with(host, |machine, now_ms| machine.handle_reply(now_ms, id, &reply))
            }
            Message::Command(command) => match self.node_at(host) {
                Some(node) => self.serve(node, socket, command),
                None => self.answer(host, socket, &command),
            },
        }
    }

    /// Tells the simulated sentinel that opened `socket` that the connection has failed or closed.
    fn lose(&mut self, socket: SocketId) {
        let connection = &self.network.connections[&socket];
        let host = connection.ends[0].host;
        let id = connection.id;
        self.sentinels[host].links.remove(&id);
        self.with(host, |machine, now_ms| machine.disconnected(now_ms, id));
    }
}

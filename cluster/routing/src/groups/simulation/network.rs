//! Simulated connections between proxies and nodes. Messages arrive in order, but may be lost or
//! arrive long after the sender has closed the connection or died.

use std::collections::VecDeque;

use ringfort_simulation::Pipe;

use super::proxy::Expected;
use super::*;

/// Identifies a connection, and is its client ID at the backend node.
pub(super) type ConnectionId = i64;

/// The indices of a connection's ends.
pub(super) const NODE: usize = 0;
pub(super) const PROXY: usize = 1;

#[derive(Debug)]
pub(super) enum Message {
    Command(Vec<Vec<u8>>),
    Reply(Value),
    Closed,
}

#[derive(Debug, Default)]
pub(super) struct Connection {
    pub proxy: usize,
    pub life: u32,
    pub group: usize,
    pub is_machines: bool,
    /// The simulated connection's CLIENT SETNAME name.
    pub name: String,
    pub id: ConnectionId,
    /// Whether the node has answered the handshake.
    pub is_ready: bool,
    pub is_closed: [bool; 2],
    /// The simulated messages in flight to each end.
    pipes: [Pipe<Message>; 2],
    /// The replies that the simulated proxy awaits on this connection, oldest first, each with its
    /// request's number.
    pub expected: VecDeque<(u64, Expected)>,
}

impl World {
    /// Opens a connection from a running proxy.
    pub(super) fn dial(&mut self, proxy: usize, group: usize, is_machines: bool) -> ConnectionId {
        self.last_connection += 1;
        let id = self.last_connection;
        let life = self.proxies[proxy].life;
        let name = self.machine(proxy).connection_name();
        let new = Connection { proxy, life, group, is_machines, name, id, ..Connection::default() };
        self.connections.insert(id, new);
        id
    }

    pub(super) fn send(&mut self, id: ConnectionId, side: usize, message: Message) {
        let ms = self.clock.now_ms + self.random.up_to(self.delay_ms_max);
        let Some(connection) = self.connections.get_mut(&id) else { return };
        self.clock.at(connection.pipes[side].send(message, ms), Event::Arrive(id, side));
    }

    pub(super) fn arrive(&mut self, id: ConnectionId, side: usize) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let Connection { proxy, life, group, is_machines, .. } = *connection;
        let is_paused = self.proxies[proxy].life == life && self.proxies[proxy].is_paused;
        let is_partitioned = self.partitions.contains(&(proxy, group, is_machines));
        let message = connection.pipes[side].arrive(is_partitioned || side == PROXY && is_paused);
        match message.filter(|_| !connection.is_closed[side]) {
            None => {}
            Some(Message::Closed) if side == PROXY => self.lose(id),
            Some(Message::Closed) => connection.is_closed[NODE] = true,
            Some(Message::Command(command)) => {
                let reply = self.run_command(group, &command);
                self.send(id, PROXY, Message::Reply(reply));
            }
            Some(Message::Reply(reply)) => {
                let Some((_, expected)) = connection.expected.pop_front() else { return };
                connection.is_ready = true;
                self.answered(proxy, expected, Some(reply));
            }
        }
    }

    /// Closes the proxy's end of a simulated connection and fails its pending requests.
    pub(super) fn lose(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.is_closed[PROXY] = true;
        let proxy = connection.proxy;
        let pending = std::mem::take(&mut connection.expected);
        pending.into_iter().for_each(|(_, expected)| self.answered(proxy, expected, None));
    }

    /// Closes end `side` of each connection that matches `which`, and notifies the other end.
    pub(super) fn close_connections(&mut self, side: usize, which: impl Fn(&Connection) -> bool) {
        let open = self
            .connections
            .values_mut()
            .filter(|connection| !connection.is_closed[side] && which(connection));
        let closed = open.map(|connection| {
            connection.is_closed[side] = true;
            connection.id
        });
        for id in closed.collect::<Vec<_>>() {
            self.send(id, 1 - side, Message::Closed);
        }
    }

    /// Schedules the delivery of held messages on simulated connections that are no longer
    /// partitioned, as TCP retransmission would. Also discards connections that are closed and
    /// empty.
    pub(super) fn release_held(&mut self) {
        self.connections.retain(|id, connection| {
            if !self.partitions.contains(&(
                connection.proxy,
                connection.group,
                connection.is_machines,
            )) {
                for (side, pipe) in connection.pipes.iter_mut().enumerate() {
                    let ms = self.random.up_to(self.delay_ms_max);
                    pipe.release(|| self.clock.after(ms, Event::Arrive(*id, side)));
                }
            }
            connection.is_closed != [true; 2]
                || connection.pipes.iter().any(|pipe| !pipe.in_flight.is_empty())
        });
    }

    pub(super) fn heal(&mut self) {
        self.partitions.clear();
        self.release_held();
    }
}

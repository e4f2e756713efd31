//! Simulated connections between nodes, and their faults.

use super::*;

/// Identifies a simulated cluster bus connection. End 0 is the client and end 1 is the server.
pub(super) type SocketId = u64;

const RETRY_MS: u64 = 100;

#[derive(Default)]
pub(super) struct Network {
    sockets: BTreeMap<SocketId, [End; 2]>,
    pub(super) partitions: Partitions,
    /// Whether the simulated network reorders, loses and duplicates messages. TCP prevents that on
    /// one connection, but two nodes share two connections, which can break.
    pub(super) is_rough: bool,
    pub(super) delay_max_ms: u64,
    /// Whether the simulated nodes appear to each other as Redis nodes, and so use the Redis gossip
    /// and voting rules.
    pub(super) hides_family: bool,
    /// When each simulated host last voted for a replica of each shard, by host and shard ID. Used
    /// to imitate Redis, which votes for a shard only once in two node timeouts.
    voted_ms: BTreeMap<(Host, NodeId), u64>,
    /// The total number of bytes sent over the simulated cluster bus.
    pub(super) bytes: u64,
}

#[derive(Debug)]
pub(super) enum Packet {
    Connect,
    /// The answer to a connection request that has succeeded.
    Accepted,
    Message(Box<Message>),
    /// The other end has refused or closed the connection.
    Closed,
}

#[derive(Clone, Copy, Default)]
struct End {
    host: Host,
    life: u32,
    link: Option<LinkId>,
    /// When the last message sent to this end of a simulated connection arrives.
    last_ms: u64,
    /// The time until which messages arriving at this end of a simulated connection wait, behind
    /// those that a partition has delayed.
    held_until_ms: u64,
}

/// Estimates the encoded size of a cluster bus message in bytes, for the simulation's traffic
/// count.
fn encoded_bytes(message: &Message) -> u64 {
    let body = match &message.body {
        Body::Ping(gossip) | Body::Pong(gossip) | Body::Meet(gossip) => {
            104 * gossip.nodes.len() + 48 * gossip.extensions.len()
        }
        Body::Fail(_) => 40,
        Body::Update { .. } => 2096,
        _ => 0,
    };
    (2256 + body) as u64
}

impl Network {
    /// Returns the host at end `side` (0 is the client, 1 the server) of a simulated connection, or
    /// `None` if the connection is closed.
    pub(super) fn host_at(&self, socket: SocketId, side: usize) -> Option<Host> {
        Some(self.sockets.get(&socket)?[side].host)
    }
}

impl World {
    /// Whether a Redis node in place of `host` would send this message to `receiver`. Redis nodes
    /// send no vote refusals, and vote for a shard only once in two node timeouts. Records the time
    /// of a vote that it allows.
    fn is_sent_by_peers(&mut self, host: Host, receiver: Host, message: &Message) -> bool {
        if message.body != Body::AuthAck {
            return !matches!(message.body, Body::AuthNack { .. });
        }
        let vote = (host, self.hosts[receiver].disk.myself().shard_id);
        let now_ms = self.clock.now_ms;
        let pause_ms = 2 * self.hosts[host].config.node_timeout_ms;
        let may_vote = self.network.voted_ms.get(&vote).is_none_or(|ms| now_ms >= ms + pause_ms);
        if may_vote {
            self.network.voted_ms.insert(vote, now_ms);
        }
        may_vote
    }

    /// Partitions a simulated host from all others, in both directions.
    pub(super) fn isolate(&mut self, host: Host) {
        self.network.partitions.isolate(host, 0..self.hosts.len());
    }

    /// Starts a simulated attempt by `host` to open the cluster bus link `link` to `ip`. An attempt
    /// to an unused address, or across a partition, gets no answer.
    pub(super) fn dial(&mut self, host: Host, link: LinkId, ip: IpOrName) {
        let Some(called) = self.host_of(ip) else { return };
        let end =
            |host: Host, link| End { host, life: self.hosts[host].life, link, ..End::default() };
        let socket = self.clock.next_serial();
        self.network.sockets.insert(socket, [end(host, Some(link)), end(called, None)]);
        self.hosts[host].links.insert(link, (socket, 0));
        self.travel(socket, 1, Packet::Connect);
    }

    pub(super) fn host_of(&self, ip: IpOrName) -> Option<Host> {
        let ip = match ip {
            IpOrName::Ip(ip) => ip,
            name => return self.hosts.iter().position(|process| process.config.ip == Some(name)),
        };
        let IpAddr::V4(v4) = ip else { return None };
        let [.., high, low] = v4.octets();
        let usual = (usize::from(high) * 250 + usize::from(low)).saturating_sub(1);
        let lives_there =
            |host: &Host| self.hosts.get(*host).is_some_and(|process| process.ip == ip);
        Some(usual).filter(lives_there).or_else(|| (0..self.hosts.len()).find(lives_there))
    }

    pub(super) fn send(&mut self, host: Host, link: LinkId, mut message: Message) {
        let Some((socket, side)) = self.hosts[host].links.get(&link).copied() else { return };
        let receiver = self.network.host_at(socket, 1 - side).expect("the connection exists");
        if self.network.hides_family && !self.is_sent_by_peers(host, receiver, &message) {
            return;
        }
        if matches!(message.body, Body::Meet(_)) {
            assert!(self.rules.met.insert((socket, side)), "{host} sends MEET twice");
        }
        if self.is_watched {
            self.rules.sent(host, &self.hosts[host].disk, &message, receiver);
        }
        message.header.is_ringfort &= !self.network.hides_family;
        self.network.bytes += encoded_bytes(&message);
        if self.network.is_rough && self.random.one_in(50) {
            return;
        }
        if self.network.is_rough && self.random.one_in(50) {
            self.travel(socket, 1 - side, Packet::Message(message.clone().into()));
        }
        self.travel(socket, 1 - side, Packet::Message(message.into()));
    }

    pub(super) fn hang_up(&mut self, socket: SocketId, side: usize) {
        self.travel(socket, 1 - side, Packet::Closed);
    }

    /// Sends `packet` to end `side` of a simulated connection, with a random delay. A partition
    /// drops packets other than messages.
    fn travel(&mut self, socket: SocketId, side: usize, packet: Packet) {
        let Some(ends) = self.network.sockets.get_mut(&socket) else { return };
        let is_message = matches!(packet, Packet::Message(_));
        if !is_message && self.network.partitions.blocks(ends[1 - side].host, ends[side].host) {
            return;
        }
        let at_ms = self.clock.now_ms + self.random.up_to(self.network.delay_max_ms);
        let last_ms = &mut ends[side].last_ms;
        *last_ms = if self.network.is_rough { at_ms } else { at_ms.max(*last_ms) };
        self.clock.at(*last_ms, Event::Arrive(socket, side, packet));
    }

    pub(super) fn arrive(&mut self, socket: SocketId, side: usize, packet: Packet) {
        let Some(ends) = self.network.sockets.get_mut(&socket) else { return };
        let from = ends[1 - side].host;
        let End { host, life, link, held_until_ms, .. } = ends[side];
        let now_ms = self.clock.now_ms;
        let ip = self.hosts[host].ip;
        if let Packet::Message(_) = packet {
            if self.network.partitions.blocks(from, host) {
                // TCP retransmits the message, so it arrives late once the partition heals.
                ends[side].held_until_ms = now_ms + RETRY_MS;
                return self.clock.after(RETRY_MS, Event::Arrive(socket, side, packet));
            } else if held_until_ms > now_ms && !self.network.is_rough {
                return self.clock.at(held_until_ms, Event::Arrive(socket, side, packet));
            }
        }
        // The process may have restarted, or closed the connection.
        let process = &self.hosts[host];
        let link = link.filter(|link| process.life == life && process.links.contains_key(link));
        match (packet, link) {
            (Packet::Connect, _) => self.accept(socket, from, host),
            (_, None) => {}
            (Packet::Accepted, Some(link)) => {
                _ = self.with(host, |machine, _| machine.link_up(now_ms, link, ip))
            }
            (Packet::Message(message), Some(link)) => {
                self.with(host, |machine, _| machine.handle_message(now_ms, link, *message));
            }
            (Packet::Closed, Some(link)) => {
                self.network.sockets.remove(&socket);
                self.hosts[host].links.remove(&link);
                self.with(host, |machine, _| machine.link_down(now_ms, link));
            }
        }
    }

    fn accept(&mut self, socket: SocketId, caller: Host, host: Host) {
        let from = self.hosts[caller].ip;
        let to = self.hosts[host].ip;
        let link = self.with(host, |machine, now_ms| machine.accept(now_ms, from, to));
        self.hosts[host].links.extend(link.map(|link| (link, (socket, 1))));
        let end = &mut self.network.sockets.get_mut(&socket).expect("the connection exists")[1];
        end.life = self.hosts[host].life;
        end.link = link;
        self.travel(socket, 0, if link.is_some() { Packet::Accepted } else { Packet::Closed });
    }
}

//! Simulated connections between nodes, and their faults.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ringfort_simulation::Partitions;

use crate::id::NodeId;
use crate::ip_or_name::IpOrName;
use crate::machine::LinkId;
use crate::message::{Body, Message};

use super::{Event, Host, World};

/// Identifies a simulated cluster bus connection. End 0 is the client and end 1 is the server.
pub(super) type Wire = u64;

const RETRY_MS: u64 = 100;

#[derive(Default)]
pub(super) struct Network {
    wires: BTreeMap<Wire, [End; 2]>,
    last: Wire,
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

#[derive(Clone, Copy)]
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
fn wire_bytes(message: &Message) -> u64 {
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
    pub(super) fn host_at(&self, wire: Wire, side: usize) -> Option<Host> {
        Some(self.wires.get(&wire)?[side].host)
    }
}

impl World {
    /// Whether a Redis node in place of `host` would send this message from end `side` of `wire`.
    /// Redis nodes send no vote refusals, and vote for a shard only once in two node timeouts.
    /// Records the time of a vote that it allows.
    pub(super) fn is_sent_by_peers(
        &mut self,
        host: Host,
        wire: Wire,
        side: usize,
        message: &Message,
    ) -> bool {
        match message.body {
            Body::AuthNack { .. } => false,
            Body::AuthAck => {
                let candidate =
                    self.network.host_at(wire, 1 - side).expect("the connection exists");
                let group = self.hosts[candidate].disk.myself().shard_id;
                let last_ms = self.network.voted_ms.get(&(host, group)).copied();
                let pause_ms = 2 * self.hosts[host].config.node_timeout_ms;
                let may_vote =
                    last_ms.is_none_or(|last_ms| self.clock.now_ms >= last_ms + pause_ms);
                if may_vote {
                    self.network.voted_ms.insert((host, group), self.clock.now_ms);
                }
                may_vote
            }
            _ => true,
        }
    }

    /// Partitions a simulated host from all others, in both directions.
    pub(super) fn isolate(&mut self, host: Host) {
        self.network.partitions.isolate(host, 0..self.hosts.len());
    }

    /// Starts a simulated attempt by `host` to open the cluster bus link `link` to `ip`. An attempt
    /// to an unused address, or across a partition, gets no answer.
    pub(super) fn dial(&mut self, host: Host, link: LinkId, ip: IpOrName) {
        let Some(called) = self.host_of(ip) else { return };
        let end = |host: Host, life: u32, link: Option<LinkId>| End {
            host,
            life,
            link,
            last_ms: 0,
            held_until_ms: 0,
        };
        self.network.last += 1;
        let wire = self.network.last;
        let life = self.hosts[host].life;
        self.network.wires.insert(wire, [end(host, life, Some(link)), end(called, 0, None)]);
        self.hosts[host].links.insert(link, (wire, 0));
        self.travel(wire, 1, Event::Dial(wire));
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

    pub(super) fn transmit(&mut self, wire: Wire, side: usize, mut message: Message) {
        message.header.is_ringfort &= !self.network.hides_family;
        self.network.bytes += wire_bytes(&message);
        let is_rough = self.network.is_rough;
        if is_rough && self.random.below(50) == 0 {
            return;
        }
        if is_rough && self.random.below(50) == 0 {
            self.travel(wire, side, Event::Arrive(wire, side, Box::new(message.clone())));
        }
        self.travel(wire, side, Event::Arrive(wire, side, Box::new(message)));
    }

    pub(super) fn hang_up(&mut self, wire: Wire, side: usize) {
        self.travel(wire, 1 - side, Event::HangUp(wire, 1 - side));
    }

    /// Schedules `event` for end `side` of a simulated connection, after a random delay. A
    /// partition drops events other than messages.
    fn travel(&mut self, wire: Wire, side: usize, event: Event) {
        let Some(ends) = self.network.wires.get(&wire) else { return };
        let is_message = matches!(event, Event::Arrive(..));
        if !is_message && self.network.partitions.blocks(ends[1 - side].host, ends[side].host) {
            return;
        }
        let delay_ms = self.random.below(self.network.delay_max_ms + 1);
        let mut at_ms = self.clock.now_ms + delay_ms;
        if !self.network.is_rough {
            at_ms = at_ms.max(ends[side].last_ms);
        }
        self.network.wires.get_mut(&wire).expect("there")[side].last_ms = at_ms;
        self.clock.at(at_ms, event);
    }

    pub(super) fn carry(&mut self, event: Event) {
        let now_ms = self.clock.now_ms;
        match event {
            Event::Dial(wire) => {
                let Some([caller, called]) = self.network.wires.get(&wire).copied() else { return };
                let (from_ip, to_ip) = (self.hosts[caller.host].ip, self.hosts[called.host].ip);
                let link = self.with(called.host, |machine| machine.accept(now_ms, from_ip, to_ip));
                if let Some(link) = link {
                    let life = self.hosts[called.host].life;
                    self.hosts[called.host].links.insert(link, (wire, 1));
                    self.network.wires.get_mut(&wire).expect("there")[1] =
                        End { life, link: Some(link), ..called };
                }
                self.travel(wire, 0, Event::Dialled(wire, link.is_some()));
            }
            Event::Dialled(wire, is_open) => {
                let Some((host, link)) = self.end_alive(wire, 0) else { return };
                let ip = self.hosts[host].ip;
                if is_open {
                    self.with(host, |machine| machine.link_up(now_ms, link, ip));
                } else {
                    self.drop_end(wire, host, link);
                }
            }
            Event::Arrive(wire, side, message) => {
                let Some(ends) = self.network.wires.get(&wire) else { return };
                let held_until_ms = ends[side].held_until_ms;
                if self.network.partitions.blocks(ends[1 - side].host, ends[side].host) {
                    // TCP retransmits the message, so it arrives late once the partition heals.
                    self.network.wires.get_mut(&wire).expect("there")[side].held_until_ms =
                        now_ms + RETRY_MS;
                    return self.clock.after(RETRY_MS, Event::Arrive(wire, side, message));
                }
                if held_until_ms > now_ms && !self.network.is_rough {
                    return self.clock.at(held_until_ms, Event::Arrive(wire, side, message));
                }
                if let Some((host, link)) = self.end_alive(wire, side) {
                    self.with(host, |machine| machine.handle_message(now_ms, link, *message));
                }
            }
            Event::HangUp(wire, side) => {
                if let Some((host, link)) = self.end_alive(wire, side) {
                    self.drop_end(wire, host, link);
                }
            }
            _ => unreachable!("not a network event"),
        }
    }

    fn drop_end(&mut self, wire: Wire, host: Host, link: LinkId) {
        self.network.wires.remove(&wire);
        self.hosts[host].links.remove(&link);
        let now_ms = self.clock.now_ms;
        self.with(host, |machine| machine.link_down(now_ms, link));
    }

    /// Returns the host and link ID at end `side` of a simulated connection, or `None` if that
    /// process has since restarted or closed it.
    fn end_alive(&self, wire: Wire, side: usize) -> Option<(Host, LinkId)> {
        let end = self.network.wires.get(&wire)?[side];
        let process = &self.hosts[end.host];
        let link =
            end.link.filter(|link| process.life == end.life && process.links.contains_key(link))?;
        Some((end.host, link))
    }
}

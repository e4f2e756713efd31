//! Simulated connections between proxies and nodes. Messages arrive in order, but may be lost or
//! arrive long after the sender has closed the connection or died.

use std::collections::VecDeque;

use ringfort_resp::Value;
use ringfort_simulation::{Pipe, Simulation};

use super::shell::{self, Expected};
use super::{Event, World};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WireId(pub u64);

#[derive(Debug)]
pub(super) enum Message {
    Command(Vec<Vec<u8>>),
    Reply(Value),
    Closed,
}

#[derive(Debug)]
pub(super) struct Wire {
    pub proxy: usize,
    pub life: u32,
    pub group: usize,
    pub is_machines: bool,
    /// The simulated connection's CLIENT SETNAME name.
    pub name: String,
    pub client: i64,
    /// Whether the simulated connection is open at the backend node (index 0) and at the proxy
    /// (index 1).
    pub is_open: [bool; 2],
    /// The simulated messages in flight to the backend node (index 0) and to the proxy (index 1).
    pipes: [Pipe<Message>; 2],
    /// The replies that the simulated proxy awaits on this connection, oldest first, each with its
    /// request's number.
    pub expected: VecDeque<(u64, Expected)>,
}

impl World {
    pub(super) fn dial(
        &mut self,
        proxy: usize,
        group: usize,
        is_machines: bool,
        name: String,
    ) -> WireId {
        self.wires_len += 1;
        let id = WireId(self.wires_len);
        let wire = Wire {
            proxy,
            life: self.proxies[proxy].life,
            group,
            is_machines,
            name,
            client: self.wires_len as i64,
            is_open: [true; 2],
            pipes: Default::default(),
            expected: VecDeque::new(),
        };
        self.wires.insert(id, wire);
        id
    }

    pub(super) fn send(&mut self, id: WireId, side: usize, message: Message) {
        let ms = self.clock.now_ms + self.random.below(self.delay_ms_max + 1);
        let Some(wire) = self.wires.get_mut(&id) else { return };
        self.clock.at(wire.pipes[side].send(message, ms), Event::Arrive(id, side));
    }

    pub(super) fn arrive(&mut self, id: WireId, side: usize) {
        let Some(wire) = self.wires.get_mut(&id) else { return };
        let stands = side == 1
            && self.proxies[wire.proxy].life == wire.life
            && self.proxies[wire.proxy].is_paused;
        let is_held =
            stands || self.partitions.contains(&(wire.proxy, wire.group, wire.is_machines));
        let Some(message) = wire.pipes[side].arrive(is_held) else { return };
        if !wire.is_open[side] {
            return;
        }
        match message {
            Message::Closed => {
                wire.is_open[side] = false;
                if side == 1 {
                    self.lose(id);
                }
            }
            Message::Command(command) => {
                let group = wire.group;
                let reply = self.run_command(group, &command);
                self.send(id, 1, Message::Reply(reply));
            }
            Message::Reply(reply) => {
                let (proxy, life) = (wire.proxy, wire.life);
                let Some((_, expected)) = wire.expected.pop_front() else { return };
                let event = shell::Event::Answered(expected, Some(reply));
                self.dispatch(Event::Proxy { proxy, life, event });
            }
        }
    }

    /// Closes the proxy's end of a simulated connection and fails its pending requests.
    pub(super) fn lose(&mut self, id: WireId) {
        let Some(wire) = self.wires.get_mut(&id) else { return };
        wire.is_open[1] = false;
        let (proxy, life) = (wire.proxy, wire.life);
        for (_, expected) in std::mem::take(&mut wire.expected) {
            let event = shell::Event::Answered(expected, None);
            self.dispatch(Event::Proxy { proxy, life, event });
        }
    }

    /// Closes the backend node's end of every simulated connection that matches `which`, and
    /// notifies the proxy's end.
    pub(super) fn break_wires(&mut self, which: impl Fn(&Wire) -> bool) {
        let broken = self.wires.iter_mut().filter(|(_, wire)| wire.is_open[0] && which(wire));
        let broken = broken.map(|(id, wire)| {
            wire.is_open[0] = false;
            *id
        });
        for id in broken.collect::<Vec<_>>() {
            self.send(id, 1, Message::Closed);
        }
    }

    /// Schedules the delivery of held messages on simulated connections that are no longer
    /// partitioned, as TCP retransmission would. Also discards connections that are closed and
    /// empty.
    pub(super) fn release_held(&mut self) {
        let mut free = Vec::new();
        for (id, wire) in &mut self.wires {
            if self.partitions.contains(&(wire.proxy, wire.group, wire.is_machines)) {
                continue;
            }
            for side in 0..2 {
                free.push((*id, side, std::mem::take(&mut wire.pipes[side].held)));
            }
        }
        for (id, side, held) in free {
            let ms = self.random.below(self.delay_ms_max + 1);
            (0..held).for_each(|_| self.clock.after(ms, Event::Arrive(id, side)));
        }
        self.wires.retain(|_, wire| {
            wire.is_open != [false; 2] || wire.pipes.iter().any(|pipe| !pipe.in_flight.is_empty())
        });
    }
}

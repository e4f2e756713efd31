//! The messages between data nodes.
//!
//! Those of replication links arrive in order. Requests and replies may overtake them, or be lost.
//! A partition or a frozen receiver holds messages back, so they can arrive many seconds late.

use std::collections::BTreeMap;

use ringfort_replication::synchronous::{Address, Reply, Request};
use ringfort_simulation::Partitions;

use super::links::{ToReplica, ToSource};
use super::{Event, NodeIndex, Shard};

#[derive(Debug)]
pub(super) enum Message {
    /// The number identifies the call, or in the other variants the connection.
    Request(u64, Request),
    /// `None` if the connection was refused or closed.
    Reply(u64, Option<Reply>),
    ToSource(u64, ToSource),
    ToReplica(u64, ToReplica),
}

#[derive(Debug)]
pub(super) struct Envelope {
    from: NodeIndex,
    to: NodeIndex,
    message: Message,
}

#[derive(Default)]
pub(super) struct Network {
    pub(super) delay_max_ms: u64,
    pub(super) partitions: Partitions,
    /// When the last ordered message from the first node to the second arrives.
    last_ms: BTreeMap<(NodeIndex, NodeIndex), u64>,
    held: Vec<Envelope>,
    /// Whether a replica may choose its primary, which a cluster node may not.
    pub(super) follows_redirects: bool,
}

impl Network {
    /// Delays the ordered messages from now on until `at_ms` or later, and returns that time.
    pub(super) fn delay(&mut self, from: NodeIndex, to: NodeIndex, at_ms: u64) -> u64 {
        let last_ms = self.last_ms.entry((from, to)).or_default();
        *last_ms = at_ms.max(*last_ms);
        *last_ms
    }
}

impl Shard {
    pub(super) fn node_at(&self, address: &Address) -> Option<NodeIndex> {
        self.nodes.iter().position(|node| node.address == *address)
    }

    pub(super) fn send(&mut self, from: NodeIndex, to: NodeIndex, message: Message) {
        let mut at_ms = self.clock.now_ms + 1 + self.random.below(self.network.delay_max_ms);
        if matches!(message, Message::ToSource(..) | Message::ToReplica(..)) {
            at_ms = self.network.delay(from, to, at_ms);
        } else if self.chance(self.faults.loss) {
            return;
        } else if self.chance(self.faults.loss) {
            at_ms += self.random.below(3000);
        }
        self.clock.at(at_ms, Event::Arrive(Box::new(Envelope { from, to, message })));
    }

    pub(super) fn arrive(&mut self, envelope: Envelope) {
        let Envelope { from, to, .. } = envelope;
        if self.network.partitions.blocks(from, to) || self.nodes[to].orders.is_frozen {
            return self.network.held.push(envelope);
        }
        match envelope.message {
            Message::Request(call, request) => {
                let reply = self.answer(to, &request);
                self.send(to, from, Message::Reply(call, reply));
            }
            Message::Reply(call, reply) => self.end_call(to, call, reply),
            Message::ToSource(attempt, message) => {
                self.handle_as_source(to, from, attempt, message)
            }
            Message::ToReplica(attempt, message) => self.handle_as_replica(to, attempt, message),
        }
    }

    /// Delivers the held messages whose path is clear again. It does so at once, because later
    /// messages on the same links are already in the event queue.
    pub(super) fn release_held_messages(&mut self) {
        for envelope in std::mem::take(&mut self.network.held) {
            self.arrive(envelope);
        }
    }
}

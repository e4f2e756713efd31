//! Fuzzing: a state machine does not panic, whatever messages arrive and in whatever order links
//! open and close.

use super::*;
use crate::message::{Extension, Gossip, GossipNode, Header};

struct InputGenerator {
    random: Random,
    /// The node IDs for fuzzed bus messages, few enough that messages refer to the same nodes. The
    /// first belongs to the node under test.
    ids: Vec<NodeId>,
}

impl InputGenerator {
    fn id(&mut self) -> NodeId {
        self.random.pick(&self.ids)
    }

    fn ip(&mut self) -> IpAddr {
        address(self.random.index(4))
    }

    fn ports(&mut self) -> Ports {
        let [client, bus] = [(); 2].map(|()| self.random.below(3) as u16);
        Ports { client, client_tls: 0, bus }
    }

    fn is_so(&mut self) -> bool {
        self.random.one_in(2)
    }

    fn slots(&mut self) -> SlotSet {
        (0..self.random.below(4)).filter_map(|_| Slot::new(self.random.below(8) as u16)).collect()
    }

    fn header(&mut self) -> Header {
        Header {
            sender: self.id(),
            current_epoch: self.random.below(10),
            config_epoch: self.random.below(10),
            offset: self.random.below(10),
            slots: self.slots(),
            primary: self.is_so().then(|| self.id()),
            ip: self.is_so().then(|| self.ip().into()),
            ports: self.ports(),
            flags: NodeFlags::from_bits_retain(self.random.next() as u16),
            is_ok: self.is_so(),
            is_paused: self.is_so(),
            force_ack: self.is_so(),
            reads_extensions: self.is_so(),
            is_ringfort: self.is_so(),
            is_returning: self.is_so(),
            is_unconfirmed: self.is_so(),
            outvotes: self.is_so(),
            is_elected: self.is_so(),
            keeps_lost_keys: self.is_so(),
        }
    }

    fn gossip(&mut self) -> Gossip {
        let nodes = (0..self.random.below(4)).map(|_| GossipNode {
            id: self.id(),
            ping_sent_s: self.random.next() as u32,
            pong_received_s: self.random.next() as u32,
            ip: self.is_so().then(|| self.ip().into()),
            ports: self.ports(),
            flags: NodeFlags::from_bits_retain(self.random.next() as u16),
        });
        let nodes = nodes.collect();
        let extensions = (0..self.random.below(3)).map(|_| match self.random.below(3) {
            0 => Extension::Forgotten {
                id: self.id(),
                ttl_s: self.random.next() << self.random.below(64),
            },
            1 => Extension::ShardId(self.id()),
            _ => Extension::HostName("somewhere".to_owned()),
        });
        Gossip { nodes, extensions: extensions.collect() }
    }

    fn body(&mut self) -> Body {
        match self.random.below(12) {
            0 | 1 => Body::Ping(self.gossip()),
            2 | 3 => Body::Pong(self.gossip()),
            4 | 5 => Body::Meet(self.gossip()),
            6 => Body::Fail(self.id()),
            7 => Body::Update {
                config_epoch: self.random.below(10),
                id: self.id(),
                slots: self.slots(),
            },
            8 => Body::AuthRequest,
            9 => Body::AuthAck,
            10 => Body::AuthNack { epoch: self.random.below(10), reason: 0 },
            _ => Body::ManualFailoverStart,
        }
    }

    fn command(&mut self) -> String {
        let id = self.id();
        let slot = self.random.below(8);
        let commands = self.random.below(12);
        match commands {
            0 => format!("CLUSTER FORGET {id}"),
            1 => format!("CLUSTER REPLICATE {id}"),
            2 => "CLUSTER REPLICATE NO ONE".to_owned(),
            3 => "CLUSTER RESET HARD".to_owned(),
            4 => "CLUSTER RESET".to_owned(),
            5 => format!("CLUSTER ADDSLOTS {slot}"),
            6 => format!("CLUSTER DELSLOTS {slot}"),
            7 => format!("CLUSTER SETSLOT {slot} NODE {id}"),
            8 => format!("CLUSTER SETSLOT {slot} IMPORTING {id}"),
            9 => "CLUSTER FAILOVER TAKEOVER".to_owned(),
            10 => "CLUSTER FAILOVER FORCE".to_owned(),
            _ => format!("CLUSTER MEET {} 1", self.ip()),
        }
    }
}

#[test]
fn random_inputs_never_panic() {
    for seed in 0..200 {
        let mut random = Random::new(seed);
        let ids: Vec<NodeId> = (0..5).map(|_| NodeId::from_random(random.bytes())).collect();
        let state = ClusterState::new(new_node(0, ids[0]));
        let mut machine = Machine::new(state, Config::default(), DataFacts::default(), !seed, 0);
        let mut input = InputGenerator { random, ids };
        let mut links: Vec<LinkId> = Vec::new();
        let mut now_ms = 0;
        for _ in 0..300 {
            now_ms += input.random.below(2000);
            let ip = input.ip();
            let link = links.get(input.random.index(links.len() + 1)).copied();
            match (input.random.below(12), link) {
                (0, _) => links.push(machine.accept(now_ms, ip, address(0))),
                (1, Some(link)) => machine.link_down(now_ms, link),
                (2 | 3, Some(link)) => machine.link_up(now_ms, link, ip),
                (4, _) => drop(run_command(&mut machine, now_ms, &input.command(), true)),
                (5, _) => machine.tick(now_ms),
                (6, _) => machine.keys_found(now_ms, &input.slots()),
                (_, Some(link)) => {
                    let message = Message { header: input.header(), body: input.body() };
                    machine.handle_message(now_ms, link, message);
                }
                (_, None) => machine.writes_paused(now_ms, 1),
            }
            let state = machine.state();
            let owned =
                state.nodes().flat_map(|node| node.slots().iter().map(move |slot| (node, slot)));
            owned.for_each(|(node, slot)| assert_eq!(state.owner(slot), Some(node), "seed {seed}"));
            while let Some(action) = machine.poll_action() {
                if let Action::Connect { link, .. } = action {
                    links.push(link);
                }
            }
        }
    }
}

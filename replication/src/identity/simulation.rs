//! Simulates nodes that randomly write, replicate from each other, lose links and get promoted.
//! After a partial resynchronization, a replica's data must be a prefix of its primary's.

use std::iter::successors;

use ringfort_simulation::Random;

use super::*;

/// A simulated node. Its data is the replication stream that produced it.
struct Node {
    identity: Identity,
    stream: Vec<u8>,
    /// The oldest offset that is still in the node's backlog.
    first: u64,
    /// `None` if the node is a primary.
    primary: Option<usize>,
    is_linked: bool,
}

#[derive(Default)]
struct Simulation {
    random: Random,
    nodes: Vec<Node>,
    replids: u8,
    continued: usize,
    by_second: usize,
}

impl Simulation {
    fn new(seed: u64, nodes: usize) -> Simulation {
        let mut run = Simulation { random: Random::new(seed), ..Simulation::default() };
        for _ in 0..nodes {
            let identity = Identity::new(run.new_replid());
            let stream = Vec::new();
            run.nodes.push(Node { identity, stream, first: 0, primary: None, is_linked: false });
        }
        run
    }

    fn new_replid(&mut self) -> Replid {
        self.replids += 1;
        Replid::from_random([self.replids; 20])
    }

    fn step(&mut self) {
        let node = self.random.index(self.nodes.len());
        let data = &mut self.nodes[node];
        match (self.random.index(12), data.primary) {
            (0..4, None) => {
                let count = 1 + self.random.index(5);
                data.stream.extend((0..count).map(|_| self.random.index(256) as u8));
            }
            (4, _) => data.first += self.random.up_to(data.stream.len() as u64 - data.first) / 2,
            (5, _) => {
                let of = self.random.index(self.nodes.len());
                // Replication must not form a cycle.
                if successors(Some(of), |replica| self.nodes[*replica].primary)
                    .all(|upstream| upstream != node)
                {
                    self.set_primary(node, Some(of));
                }
            }
            (6, Some(_)) => data.is_linked = false,
            (7, Some(_)) => {
                let end = data.stream.len() as u64;
                let new = self.new_replid();
                self.nodes[node].identity.shift(new, end);
                self.set_primary(node, None);
            }
            (_, Some(of)) if data.is_linked => self.transfer(node, of),
            (_, Some(of)) => self.link(node, of),
            _ => {}
        }
    }

    fn set_primary(&mut self, node: usize, primary: Option<usize>) {
        self.nodes[node].primary = primary;
        self.nodes[node].is_linked = false;
        self.disconnect_replicas(node);
    }

    fn disconnect_replicas(&mut self, node: usize) {
        self.nodes.iter_mut().for_each(|other| other.is_linked &= other.primary != Some(node));
    }

    fn transfer(&mut self, node: usize, of: usize) {
        let from = self.nodes[node].stream.len();
        let missing = self.nodes[of].stream.len() - from;
        let count = self.random.index(missing + 1);
        let bytes = self.nodes[of].stream[from..from + count].to_vec();
        self.nodes[node].stream.extend(bytes);
    }

    fn link(&mut self, node: usize, of: usize) {
        let replica = &self.nodes[node];
        let primary = &self.nodes[of];
        let offset = replica.stream.len() as u64;
        let asked = PsyncRequest {
            replid: replica.identity.replid().to_string(),
            next: offset as i64 + 1,
            failover: false,
        };
        let log = primary.first..=primary.stream.len() as u64;
        let replid = primary.identity.replid();
        let stream = primary.stream.clone();
        match primary.identity.decide(&asked, Some(log)) {
            PsyncDecision::Continue { from } => {
                assert_eq!(from, offset);
                assert!(stream[..from as usize] == replica.stream[..], "the data has diverged");
                self.continued += 1;
                let changed = self.nodes[node].identity.adopt(replid, offset);
                self.by_second += usize::from(changed);
                if changed {
                    self.disconnect_replicas(node);
                }
            }
            PsyncDecision::Full(_) => {
                let replica = &mut self.nodes[node];
                replica.identity.replace(replid);
                replica.first = stream.len() as u64;
                replica.stream = stream;
                self.disconnect_replicas(node);
            }
        }
        self.nodes[node].is_linked = true;
    }

    fn check(&self) {
        for node in self.nodes.iter().filter(|node| node.is_linked) {
            let primary = &self.nodes[node.primary.expect("only a replica has a link")];
            assert!(primary.stream.starts_with(&node.stream));
            assert_eq!(node.identity.replid(), primary.identity.replid());
        }
    }
}

#[test]
fn partial_resync_never_continues_from_diverged_data() {
    let mut continued = 0;
    let mut by_second = 0;
    for seed in 0..300 {
        println!("seed {seed}");
        let mut simulation = Simulation::new(seed, 2 + seed as usize % 4);
        for _ in 0..600 {
            simulation.step();
            simulation.check();
            if simulation.replids > 250 {
                break;
            }
        }
        continued += simulation.continued;
        by_second += simulation.by_second;
    }
    // Otherwise the simulation did not exercise partial resyncs enough to prove anything.
    assert!(continued > 1000 && by_second > 100, "{continued} and {by_second}");
}

//! Simulates a large cluster that loses a third of its primaries, and measures the time until all
//! slots accept writes again and the bus traffic. A thousand nodes need 6 GB and about ten minutes,
//! and both grow quadratically. The nodes know each other from the start, because handshakes would
//! take hours.

use std::time::Instant;

use super::*;
use crate::state::Health;

impl World {
    /// Starts an already formed simulated cluster of `primaries` primaries that share all slots, in
    /// which primary `i` has one replica, host `i + primaries`.
    fn ready(seed: u64, primaries: usize, config: &Config) -> World {
        let mut random = Random::new(seed);
        let mut nodes: Vec<Node> = (0..2 * primaries)
            .map(|host| new_node(host, NodeId::from_random(random.bytes())))
            .collect();
        for host in 0..primaries {
            let id = nodes[host].id;
            nodes[host].config_epoch = host as u64 + 1;
            nodes[host].flags.set(NodeFlags::MIGRATE_TO, true);
            let replica = &mut nodes[host + primaries];
            replica.primary = Some(id);
            replica.shard_id = id;
            replica.flags = NodeFlags::REPLICA;
        }
        let slots: Vec<SlotSet> = (0..primaries).map(|host| slots_of(host, primaries)).collect();
        let disk = |myself: &Node| {
            let mut state = ClusterState::new(myself.clone());
            state.current_epoch = primaries as u64;
            nodes
                .iter()
                .filter(|node| node.id != myself.id)
                .for_each(|node| state.insert(node.clone()));
            for (node, slots) in nodes.iter().zip(&slots) {
                state.assign_all(slots, Some(node.id));
                state.owns_exactly(node.id, slots);
            }
            state
        };
        let mut world = World::with_disks(seed, nodes.iter().map(disk).collect(), config);
        world.is_watched = false;
        world.network.delay_max_ms = 1;
        world.start_all();
        world
    }

    /// Lets the cluster settle, then prints its idle traffic.
    fn measure_idle_traffic(&mut self, schedule: &str) {
        self.run_ms(15_000);
        let before = self.network.bytes;
        let nodes = self.hosts.len() as u64;
        self.run_ms(15_000);
        let bytes = (self.network.bytes - before) / 15 / nodes;
        println!("{nodes} nodes, idle{schedule}: {bytes} bytes per node per second");
    }
}

fn slots_of(host: Host, primaries: usize) -> SlotSet {
    let slots = ringfort_resp::slot::SLOTS;
    let numbers = host * slots / primaries..(host + 1) * slots / primaries;
    numbers.filter_map(|number| Slot::new(number as u16)).collect()
}

fn lose_a_third(primaries: usize) -> u64 {
    let started = Instant::now();
    let mut world = World::ready(1, primaries, &Config::default());
    world.measure_idle_traffic("");
    let lost = primaries / 3;
    (0..lost).for_each(|host| world.kill(host));
    let before = world.network.bytes;
    let successors = primaries..primaries + lost;
    let took_ms = world.run_until("all slots accept writes", |world| {
        successors.clone().all(|host| world.myself(host).may_vote())
            && world.machines().all(|(_, machine)| machine.state().health == Health::Ok)
    });
    let bytes = (world.network.bytes - before) * 1000 / took_ms / (2 * primaries - lost) as u64;
    println!(
        "{lost} of {primaries} primaries lost: {took_ms} ms until all are replaced, {bytes} bytes per node per second"
    );
    println!("this took {:?}", started.elapsed());
    took_ms
}

#[test]
fn large_cluster_recovers_as_fast_without_broadcasting_suspicions() {
    let took_ms = lose_a_third(60);
    assert!((15_000..16_000).contains(&took_ms), "{took_ms} ms");
}

#[test]
#[ignore = "takes minutes and gigabytes: make sim-large"]
fn a_thousand_nodes_lose_a_third_of_the_primaries() {
    let primaries = ringfort_simulation::env_number("PRIMARIES").unwrap_or(500) as usize;
    lose_a_third(primaries);
}

/// Measures idle bus traffic with the gossip and ping schedule used towards Redis and Valkey nodes.
#[test]
#[ignore = "takes minutes and gigabytes: make sim-large"]
fn a_thousand_nodes_with_redis_gossip() {
    let primaries = ringfort_simulation::env_number("PRIMARIES").unwrap_or(500) as usize;
    let mut world = World::ready(1, primaries, &Config::default());
    world.network.hides_family = true;
    world.measure_idle_traffic(", with Redis's gossip schedule");
}

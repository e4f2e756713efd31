//! Runs the synchronous shard of [`crate::simulation::synchronous`] under three sentinels.
//!
//! This simulation's data nodes still answer the sentinels, but report the state of that shard.

use ringfort_simulation::{Partitions, Random, Simulation};

use crate::simulation::synchronous::{
    Control, NodeIndex, Orders, Plan, Shard, check_seeds, check_tolerated_faults, count_lost_writes,
};

use super::seeds::PERIODS;
use super::{Event, Settings, World};

struct Sentinels {
    world: World,
    plan: Plan,
}

impl Sentinels {
    /// Advances a node's FAILOVER command. It waits for its successor to catch up, follows it, and
    /// ends when the successor has accepted it as a replica.
    fn hand_over(&mut self, node: NodeIndex) {
        let world = &mut self.world;
        let Some((successor, until_ms)) = world.nodes[node].fails_over else { return };
        let heir = world.host_of(successor).and_then(|host| world.node_at(host));
        let (data, heir) = (&world.nodes[node], &world.nodes[heir.expect("a data node")]);
        let is_heir = heir.follows == Some(world.processes[world.data_host(node)].ip);
        match data.follows {
            Some(_) if data.is_linked => world.nodes[node].fails_over = None,
            Some(_) => {}
            None if is_heir && heir.is_linked && heir.offset == data.offset => {
                world.nodes[node].follows = Some(successor)
            }
            None if world.clock.now_ms > until_ms => world.stay_primary(node),
            None => {}
        }
    }
}

impl Control for Sentinels {
    const FOLLOWS_REDIRECTS: bool = true;

    fn new(seed: u64, plan: &Plan, is_loud: bool) -> Sentinels {
        let settings = Settings {
            nodes: plan.nodes,
            down_after_ms: 600,
            failover_timeout_ms: 2000,
            periods: PERIODS,
            ..Settings::default()
        };
        let mut world = World::new(seed, settings);
        (world.clock.is_loud, world.network.delay_max_ms) = (is_loud, plan.delay_max_ms);
        if plan.has_spare {
            world.kill(world.data_host(plan.nodes - 1));
            // The sentinels are not expected to discover it during the setup.
            world.settings.nodes -= 1;
        }
        Sentinels { world, plan: *plan }
    }

    fn next_event_ms(&self) -> u64 {
        self.world.clock.next_event_ms()
    }

    fn run_next_event(&mut self) {
        let Some(event) = self.world.clock.pop() else { return };
        if !matches!(event, Event::Work) {
            return self.world.dispatch(event);
        }
        // The shard takes the place of the simulation's own writes and replication.
        for node in 0..self.plan.nodes {
            let process = &self.world.processes[self.world.data_host(node)];
            if process.is_running && !process.is_stopped {
                self.hand_over(node);
                if !self.world.nodes[node].is_paused(self.world.clock.now_ms) {
                    self.world.serve_waiting(node);
                }
            }
        }
        self.world.clock.after(super::data::WORK_MS, Event::Work);
    }

    fn observe(&mut self, now_ms: u64, shard: &Shard) {
        self.world.clock.now_ms = now_ms;
        for (data, node) in self.world.nodes.iter_mut().zip(&shard.nodes) {
            (data.offset, data.is_linked) = (node.offset(), node.is_linked());
            if node.is_running() {
                data.follows = node.primary();
            }
            if node.is_linked() {
                data.heard_ms = now_ms;
            }
        }
    }

    fn apply_orders(&self, shard: &mut Shard) {
        for (node, data) in self.world.nodes.iter().enumerate() {
            let process = &self.world.processes[self.world.data_host(node)];
            let orders = process.is_running.then(|| Orders {
                running_at: Some(process.ip),
                primary: data.follows,
                asks_takeover: data.fails_over.is_some(),
                is_frozen: process.is_stopped,
                is_paused: data.is_paused(self.world.clock.now_ms),
                may_lead: true,
                is_routed: true,
            });
            shard.update(node, orders.unwrap_or_default());
        }
    }

    fn set_up(&mut self) -> bool {
        let is_done = self.world.disagreement().is_none();
        if is_done {
            self.world.settings.nodes = self.plan.nodes;
        }
        is_done
    }

    fn add_spare(&mut self) {
        let spare = self.world.data_host(self.plan.nodes - 1);
        // Later deaths have their own restarts.
        if self.plan.has_spare && self.world.processes[spare].life == 1 {
            self.world.start(spare);
        }
    }

    fn inject_fault(&mut self, random: &mut Random) {
        self.world.trouble(random, true);
    }

    fn kill(&mut self, node: NodeIndex, restart_ms: u64) {
        let host = self.world.data_host(node);
        self.world.kill(host);
        self.world.clock.after(restart_ms, Event::Start(host));
    }

    fn freeze(&mut self, node: NodeIndex, for_ms: u64) {
        let host = self.world.data_host(node);
        self.world.stop(host);
        self.world.clock.after(for_ms, Event::Continue(host));
    }

    fn partitions(&mut self) -> (&mut Partitions, usize) {
        (&mut self.world.network.partitions, self.world.settings.sentinels)
    }

    fn heal(&mut self) {
        self.world.end_faults();
    }
}

#[test]
fn synchronous_shard_loses_nothing_under_sentinels() {
    check_seeds::<Sentinels>(300, &["takeovers"]);
}

#[test]
fn synchronous_shard_keeps_its_quorum_under_sentinels() {
    check_tolerated_faults::<Sentinels>(100);
}

#[test]
fn asynchronous_shard_loses_writes_under_sentinels() {
    assert!((0..20).any(|seed| count_lost_writes::<Sentinels>(seed) > 0));
}

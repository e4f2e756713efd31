//! Runs the synchronous shard of [`crate::simulation::synchronous`] under three sentinels.
//!
//! This simulation's data nodes still answer the sentinels, but report the state of that shard.

use super::seeds::PERIODS;
use super::*;
use crate::simulation::synchronous::{
    Control, Node, NodeIndex, Orders, Plan, check_seeds, check_tolerated_faults, count_lost_writes,
};

impl Control for World {
    const FOLLOWS_REDIRECTS: bool = true;
    const FIRST_HOST: Host = 3;

    fn for_shard(plan: &Plan) -> World {
        let settings = Settings {
            sentinels: Self::FIRST_HOST,
            nodes: plan.nodes,
            down_after_ms: 600,
            failover_timeout_ms: 2000,
            periods: PERIODS,
            ..Settings::default()
        };
        let mut world = World::new(plan.seed, settings);
        world.has_shard = true;
        world.network.delay_max_ms = plan.delay_max_ms;
        if plan.has_spare {
            world.kill(world.data_host(plan.nodes - 1));
            // The sentinels are not expected to discover it during the setup.
            world.settings.nodes -= 1;
        }
        world
    }

    fn observe(&mut self, index: NodeIndex, node: &Node) {
        let data = &mut self.nodes[index];
        data.offset = node.offset();
        data.is_linked = node.is_linked();
        if node.is_running() {
            data.follows = node.primary();
        }
        if node.is_linked() {
            data.heard_ms = self.clock.now_ms;
        }
    }

    fn orders(&self, node: NodeIndex) -> Option<Orders> {
        let process = &self.processes[self.data_host(node)];
        let data = &self.nodes[node];
        process.is_running.then(|| Orders {
            running_at: Some(process.ip),
            primary: data.follows,
            asks_takeover: data.fails_over.is_some(),
            is_frozen: process.is_stopped,
            is_paused: data.is_paused(self.clock.now_ms),
            may_lead: true,
            is_routed: true,
        })
    }

    fn add_replica(&mut self, node: NodeIndex) -> bool {
        // All nodes start as replicas, and only the spare is down. Later deaths have own restarts.
        if self.processes[self.data_host(node)].life == 1 {
            self.start(self.data_host(node));
        }
        true
    }

    fn finish_setup(&mut self) -> bool {
        self.convergence().inspect(|()| self.settings.nodes = self.nodes.len()).is_ok()
    }

    fn inject_fault(&mut self, _: &Plan, random: &mut Random) {
        self.trouble(random, true);
    }
}

#[test]
fn synchronous_shard_loses_nothing_under_sentinels() {
    check_seeds::<World>(300, &["takeovers"]);
}

#[test]
fn synchronous_shard_keeps_its_quorum_under_sentinels() {
    check_tolerated_faults::<World>(100);
}

#[test]
fn asynchronous_shard_loses_writes_under_sentinels() {
    assert!((0..20).any(|seed| count_lost_writes::<World>(seed) > 0));
}

//! Runs the synchronous shard in a cluster. The first hosts are its nodes, and two more primaries
//! vote in its failovers.

use super::{
    Control, Node, NodeIndex, Orders, Plan, check_seeds, check_tolerated_faults, count_lost_writes,
};
use crate::simulation::*;

const VOTERS: usize = 2;

impl Control for World {
    const FOLLOWS_REDIRECTS: bool = false;
    const FIRST_HOST: Host = 0;

    fn for_shard(plan: &Plan) -> World {
        let mut config = Config { manual_failover_timeout_ms: 2000, ..config(1000) };
        // As the server configures it in a synchronous shard.
        config.migration_barrier = usize::MAX;
        let mut world = World::new(plan.seed, plan.nodes + VOTERS, &config);
        // The shard takes the place of the simulation's own writes and replication.
        world.clock.cancel(|event| matches!(event, Event::Work));
        world.network.delay_max_ms = plan.delay_max_ms;
        world.network.hides_family = plan.seed.is_multiple_of(4);
        world.begin_forming(plan.nodes + VOTERS, [0, plan.nodes, plan.nodes + 1]);
        world
    }

    fn observe(&mut self, host: NodeIndex, node: &Node) {
        self.hosts[host].data.imitate(node.offset(), node.is_whole);
        if node.is_linked() {
            self.hosts[host].data.in_step_ms = Some(self.clock.now_ms);
        }
    }

    fn orders(&self, host: NodeIndex) -> Option<Orders> {
        let Process { machine, ip, data, .. } = &self.hosts[host];
        machine.as_ref().map(|machine| Orders {
            running_at: Some(*ip),
            primary: data.follows.map(|primary| match primary {
                IpOrName::Ip(ip) => ip,
                name => unreachable!("no node announces {name:?}"),
            }),
            asks_takeover: false,
            is_frozen: self.is_frozen(host),
            is_paused: data.paused_until_ms > self.clock.now_ms,
            may_lead: machine.feeds_replicas() && data.follows.is_none(),
            is_routed: !data.served.is_empty(),
        })
    }

    /// Makes `host` a replica of the node that it knows as the owner of the shard's slots.
    fn add_replica(&mut self, host: NodeIndex) -> bool {
        let is_active = self.hosts[host].machine.is_some() && !self.is_frozen(host);
        let owner = if is_active { self.owner(host, 0) } else { None };
        owner.is_some_and(|id| self.command(host, &format!("CLUSTER REPLICATE {id}")).is_ok())
    }

    fn finish_setup(&mut self) -> bool {
        self.machines().all(|(_, machine)| machine.state().nodes_len() == self.hosts.len())
            && self.convergence().is_ok()
    }

    fn inject_fault(&mut self, plan: &Plan, random: &mut Random) {
        self.network.is_rough = plan.seed.is_multiple_of(3);
        let victims: Vec<Host> = (0..plan.nodes).filter(|host| !self.is_frozen(*host)).collect();
        if !victims.is_empty() {
            self.trouble(random, &victims);
        }
    }
}

#[test]
fn synchronous_shard_loses_nothing_in_a_cluster() {
    check_seeds::<World>(300, &[]);
}

#[test]
fn synchronous_shard_keeps_its_quorum_in_a_cluster() {
    check_tolerated_faults::<World>(100);
}

#[test]
fn asynchronous_shard_loses_writes_in_a_cluster() {
    assert!((0..20).any(|seed| count_lost_writes::<World>(seed) > 0));
}

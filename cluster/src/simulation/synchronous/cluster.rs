//! Runs the synchronous shard in a cluster. The first hosts are its nodes, and two more primaries
//! vote in its failovers.

use ringfort_simulation::{Partitions, Random, Simulation};

use super::{
    Control, NodeIndex, Orders, Plan, Shard, check_seeds, check_tolerated_faults, count_lost_writes,
};
use crate::ip_or_name::IpOrName;
use crate::machine::Config;
use crate::simulation::rules::GROUP_SLOTS;
use crate::simulation::{Event, Host, World};

const VOTERS: usize = 2;

struct Cluster {
    world: World,
    plan: Plan,
    /// The nodes that have yet to be made replicas.
    unassigned: Vec<Host>,
    is_rough: bool,
}

impl Cluster {
    /// Makes `host` a replica of the node that it knows as the owner of the shard's slots.
    fn assign(&mut self, host: Host) {
        let machine = self.world.hosts[host].machine.as_ref();
        let machine = machine.filter(|_| !self.world.is_frozen(host));
        let first_slot = ringfort_resp::slot::Slot::new(0).expect("a slot");
        let Some(owner) = machine.and_then(|it| it.state().owner(first_slot)) else { return };
        let line = format!("CLUSTER REPLICATE {}", owner.id);
        if self.world.command(host, &line).is_ok() {
            self.unassigned.retain(|other| *other != host);
        }
    }
}

impl Control for Cluster {
    const FOLLOWS_REDIRECTS: bool = false;

    fn new(seed: u64, plan: &Plan, is_loud: bool) -> Cluster {
        let config = Config {
            node_timeout_ms: 1000,
            require_full_coverage: false,
            manual_failover_timeout_ms: 2000,
            // As the server configures it in a synchronous shard.
            migration_barrier: usize::MAX,
            ..Config::default()
        };
        let mut world = World::new(seed, plan.nodes + VOTERS, &config);
        // The shard takes the place of the simulation's own writes and replication.
        world.clock.cancel(|event| matches!(event, Event::Work));
        (world.clock.is_loud, world.network.delay_max_ms) = (is_loud, plan.delay_max_ms);
        world.network.hides_family = seed.is_multiple_of(4);
        for (group, host) in [0, plan.nodes, plan.nodes + 1].into_iter().enumerate() {
            let first = group as u16 * GROUP_SLOTS;
            let line = format!("CLUSTER ADDSLOTSRANGE {first} {}", first + GROUP_SLOTS - 1);
            world.command(host, &line).expect("the slots are free");
        }
        (1..world.hosts.len()).for_each(|host| world.meet(0, host));
        let (unassigned, is_rough) = ((1..plan.nodes).collect(), seed.is_multiple_of(3));
        Cluster { world, plan: *plan, unassigned, is_rough }
    }

    fn next_event_ms(&self) -> u64 {
        self.world.clock.next_event_ms()
    }

    fn run_next_event(&mut self) {
        self.world.step();
    }

    fn observe(&mut self, now_ms: u64, shard: &Shard) {
        self.world.clock.now_ms = now_ms;
        for (process, node) in self.world.hosts.iter_mut().zip(&shard.nodes) {
            process.data.imitate(node.offset(), node.is_whole);
            if node.is_linked() {
                process.data.in_step_ms = Some(now_ms);
            }
        }
    }

    fn apply_orders(&self, shard: &mut Shard) {
        for (host, process) in self.world.hosts[..self.plan.nodes].iter().enumerate() {
            let orders = process.machine.as_ref().map(|machine| Orders {
                running_at: Some(process.ip),
                primary: process.data.follows.map(|primary| match primary {
                    IpOrName::Ip(ip) => ip,
                    name => unreachable!("no node announces {name:?}"),
                }),
                asks_takeover: false,
                is_frozen: self.world.is_frozen(host),
                is_paused: process.data.paused_until_ms > self.world.clock.now_ms,
                may_lead: machine.feeds_replicas() && process.data.follows.is_none(),
                is_routed: !process.data.served.is_empty(),
            });
            shard.update(host, orders.unwrap_or_default());
        }
    }

    fn set_up(&mut self) -> bool {
        let members = self.plan.nodes - usize::from(self.plan.has_spare);
        for host in self.unassigned.clone().into_iter().filter(|host| *host < members) {
            self.assign(host);
        }
        let hosts = self.world.hosts.len();
        self.unassigned.iter().all(|host| *host >= members)
            && self.world.machines().all(|(_, it)| it.state().nodes_len() == hosts)
            && self.world.disagreement().is_none()
    }

    fn add_spare(&mut self) {
        if let Some(spare) = self.unassigned.first().copied() {
            self.assign(spare);
        }
    }

    fn inject_fault(&mut self, random: &mut Random) {
        self.world.network.is_rough = self.is_rough;
        let victims = (0..self.plan.nodes).filter(|host| !self.world.is_frozen(*host));
        let victims: Vec<Host> = victims.collect();
        if !victims.is_empty() {
            self.world.trouble(random, &victims);
        }
    }

    fn kill(&mut self, node: NodeIndex, restart_ms: u64) {
        self.world.kill(node);
        self.world.clock.after(restart_ms, Event::Start(node));
    }

    fn freeze(&mut self, node: NodeIndex, for_ms: u64) {
        self.world.freeze(node, for_ms);
    }

    fn partitions(&mut self) -> (&mut Partitions, usize) {
        (&mut self.world.network.partitions, 0)
    }

    fn heal(&mut self) {
        self.world.end_faults();
    }
}

#[test]
fn synchronous_shard_loses_nothing_in_a_cluster() {
    check_seeds::<Cluster>(300, &[]);
}

#[test]
fn synchronous_shard_keeps_its_quorum_in_a_cluster() {
    check_tolerated_faults::<Cluster>(100);
}

#[test]
fn asynchronous_shard_loses_writes_in_a_cluster() {
    assert!((0..20).any(|seed| count_lost_writes::<Cluster>(seed) > 0));
}

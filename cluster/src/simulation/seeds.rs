//! Simulates a thousand small clusters with random faults. The faults are defined here, and the
//! invariants in `rules`.
//!
//! `make sim SEED=n` runs one seed and prints a trace. `make sim SEEDS=n` runs the first `n` seeds.

use super::*;

fn run(seed: u64, fault: Option<InjectedBug>, is_loud: bool) {
    let mut random = Random::new(seed ^ 0x5eed);
    let primaries = 3 + random.index(3);
    let replicas = random.index(3);
    let node_timeout_ms = random.pick(&[500, 1000, 2000]);
    let config = Config { manual_failover_timeout_ms: 2000, ..config(node_timeout_ms) };
    let mut world = World::new(seed, primaries * (replicas + 1), &config);
    world.clock.is_loud = is_loud;
    world.network.delay_max_ms = random.below(30);
    world.network.hides_family = random.one_in(4);
    world.plant(fault);
    world.form(world.hosts.len(), primaries);
    world.network.is_rough = random.one_in(2);
    world.kills_per_mille = random.below(3);
    // Repeated failovers in one shard produce the most stale messages.
    let step = if random.one_in(2) { 1 } else { primaries };
    let victims: Vec<Host> = (0..world.hosts.len()).step_by(step).collect();
    let mut choices = Random::new(!seed);
    world.saves_per_mille = choices.pick(&[0, 20, 300]);
    world.sync_ms_max = 100;
    for _ in 0..2 + random.below(6) {
        world.trouble(&mut random, &victims);
        if fault.is_none() && choices.one_in(3) {
            let mut host = || choices.index(world.hosts.len());
            let source = host();
            let target = host();
            world.move_a_slot(&mut choices, source, target);
        }
        world.run_ms(random.below(3 * config.node_timeout_ms));
    }
    world.end_faults();
    world.run_until_converged();
    world.rules.check_outcome(world.machine(0).state());
}

impl World {
    pub(super) fn trouble(&mut self, random: &mut Random, victims: &[Host]) {
        let hosts = self.hosts.len();
        let host = random.pick(victims);
        self.clock.trace(|| format!("fault at {host}"));
        match random.below(11) {
            0 | 1 | 8 | 9 => {
                // Prefer the slot owner, so that its successors are replaced in turn.
                let owner =
                    victims.iter().rfind(|host| self.hosts[**host].disk.myself().may_vote());
                let host = if random.one_in(2) { *owner.unwrap_or(&host) } else { host };
                self.kill(host);
                if random.one_in(3) {
                    let octet = 1 + random.below(250) as u8;
                    self.hosts[host].ip = IpAddr::V4(Ipv4Addr::new(10, 1, host as u8, octet));
                }
                self.clock.after(random.below(8000), Event::Start(host));
            }
            2 => self.network.partitions.block(host, random.index(hosts)),
            10 => {
                // Isolate a witness from the victims, so that it keeps spreading stale slot
                // ownership.
                self.network.partitions.isolate((victims[0] + 1) % hosts, victims.iter().copied());
                self.network.partitions.blocked.retain(|(from, to)| *from != host && *to != host);
            }
            7 => {
                // Partition the host from some nodes, which can still reach each other.
                self.network.partitions.isolate(host, (0..hosts).filter(|_| random.one_in(3)));
            }
            3 => self.network.partitions.split(hosts, random),
            4 => self.network.partitions.heal(),
            _ => {
                let line = random.pick(&["CLUSTER FAILOVER", "CLUSTER FAILOVER FORCE"]);
                if self.hosts[host].machine.is_some() {
                    let _ = self.command(host, line);
                }
            }
        }
    }
}

#[test]
fn a_thousand_clusters_keep_their_invariants() {
    run_seeds(SEEDS, |seed, is_loud| run(seed, None, is_loud));
}

test_bugs! {
    SEEDS, run,
    vote_sent_before_it_is_persisted_is_detected: InjectedBug::VoteSentBeforePersisted,
    unresolved_epoch_collision_is_detected: InjectedBug::CollisionsStay,
    accepting_a_stale_update_is_detected: InjectedBug::StaleUpdateBelieved,
}

//! Simulates a thousand groups of sentinels with random faults. The faults are defined here, and
//! the invariants in `rules`.
//!
//! `make sim-sentinels SEED=n` runs one seed and prints a trace. `make sim-sentinels SEEDS=n` runs
//! the first `n` seeds.

use ringfort_simulation::{run_seeds, test_bugs};

use super::*;

const SEEDS: u64 = 1000;

/// SENTINEL DEBUG arguments that shorten the sentinels' intervals, so that simulation runs spend
/// little time waiting.
pub(super) const PERIODS: &str = "info-period 1000 publish-period 500 tilt-period 2000 \
                                  election-timeout 2000 slave-reconf-timeout 2000 \
                                  min-link-reconnect-period 1000";

fn run(seed: u64, fault: Option<InjectedBug>, is_loud: bool) {
    let mut random = Random::new(seed ^ 0x5e47);
    let sentinels = 3 + 2 * random.index(2);
    let settings = Settings {
        sentinels,
        primaries: 1 + usize::from(random.one_in(4)),
        nodes: 2 + random.index(3),
        quorum: 1 + random.index(sentinels),
        down_after_ms: random.pick(&[300, 600, 1000]),
        failover_timeout_ms: random.pick(&[1000, 3000, 6000]),
        periods: PERIODS,
    };
    let mut world = World::new(seed, settings);
    world.clock.is_loud = is_loud;
    world.network.delay_max_ms = random.below(30);
    let save_ms_max = random.pick(&[0, 5, 50]);
    world.save_ms_max = save_ms_max;
    world.fault = fault;
    let has_operator = random.one_in(3);
    world.form();
    world.kills_per_mille = random.below(3);
    if random.one_in(10) {
        // Disks hang.
        world.save_ms_max = 2000;
    }
    for _ in 0..2 + random.below(10) {
        world.trouble(&mut random, has_operator);
        world.run_ms(random.below(2000));
    }
    world.kills_per_mille = 0;
    world.save_ms_max = save_ms_max;
    world.end_faults();
    world.run_until_converged();
    world.check_clients();
}

impl World {
    /// Asserts that no simulated clients stay paused after the faults. Then runs a coordinated
    /// failover and asserts it again.
    fn check_clients(&mut self) {
        /// How long the simulation waits for paused clients to resume. The sentinel that sent
        /// CLIENT PAUSE may have died, so the pause may have to expire.
        const PATIENCE_MS: u64 = 3000;
        let took_ms = self.run_until("no node is paused", |world| rules::paused(world).is_none());
        assert!(took_ms <= PATIENCE_MS, "paused for {took_ms} ms after the faults");
        self.retry_failover(0, FailoverKind::Coordinated);
        self.run_until_converged();
        assert_eq!(rules::paused(self), None, "paused though the failover is over");
    }

    /// Injects one random fault into the sentinel simulation (a kill, freeze or partition), or
    /// heals all partitions. If `has_operator` is set, it may instead run SENTINEL FAILOVER.
    pub(super) fn trouble(&mut self, random: &mut Random, has_operator: bool) {
        let hosts = self.processes.len();
        let host = random.index(hosts);
        match random.below(if has_operator { 10 } else { 8 }) {
            8 | 9 => {
                let sentinel = random.index(self.settings.sentinels);
                let kind = random.pick(&[FailoverKind::Forced, FailoverKind::Coordinated]);
                if self.processes[sentinel].is_active() {
                    self.fail_over(sentinel, kind);
                }
            }
            0 | 1 => {
                // Usually kill the primary.
                let primary = self.nodes.iter().position(|node| node.follows.is_none());
                let host = match primary {
                    Some(node) if random.below(3) > 0 => self.data_host(node),
                    _ => host,
                };
                self.kill_for(host, random.below(8000));
                let ip = IpAddr::V4(Ipv4Addr::new(10, 0, 2, 1 + random.below(5) as u8));
                if host < self.settings.sentinels && random.one_in(3) && self.host_of(ip).is_none()
                {
                    self.processes[host].ip = ip;
                }
            }
            2 => self.freeze_for(host, random.below(5000)),
            3 => self.network.partitions.block(host, random.index(hosts)),
            4 => self.network.partitions.isolate(host, (0..hosts).filter(|other| *other != host)),
            5 => self.network.partitions.split(hosts, random),
            _ => self.heal(),
        }
    }
}

#[test]
fn a_thousand_sentinels_keep_their_invariants() {
    run_seeds(SEEDS, |seed, is_loud| run(seed, None, is_loud));
}

test_bugs! {
    SEEDS, run,
    second_vote_in_one_epoch_is_detected: InjectedBug::VotesTwice,
    vote_sent_before_it_is_persisted_is_detected: InjectedBug::VoteSentBeforePersisted,
    leader_without_a_majority_is_detected: InjectedBug::NeedsNoMajority,
    failover_without_a_quorum_is_detected: InjectedBug::NeedsNoQuorum,
}

//! Injects faults into a deployment, and ends them.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use super::clients::Progress;
use super::deployment::{Deployment, MEMBERS, Topology};
use super::health::wait_until;
use super::network::Cut;
use super::schedule::{Fault, FaultKind, Round};
use crate::common::Reply;
use crate::common::sentinel::GROUP;

/// With this delay per key, saving or loading the full cache takes about a second.
const KEY_DELAY_US: u64 = 3000;

/// The effect of a fault, which is undone when it ends.
#[derive(Debug)]
enum Damage {
    Killed(usize),
    Terminated(usize),
    Frozen(usize),
    Cuts(Vec<Cut>),
    Nothing,
}

#[derive(Default)]
pub struct Injector {
    /// The number of faults of each kind. Refused manual failovers do not count.
    pub counts: BTreeMap<FaultKind, u64>,
    /// A line for each event, with a time that can be compared with the servers' logs.
    pub journal: String,
    /// The hosts that are stopped or frozen.
    down: Vec<usize>,
}

impl Injector {
    pub fn note(&mut self, event: &str) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap();
        let (seconds, ms) = (now.as_secs(), now.subsec_millis());
        let (hour, minute, second) = (seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
        self.journal += &format!("{hour:02}:{minute:02}:{second:02}.{ms:03} UTC {event}\n");
    }

    /// Injects the faults of a round, and returns when all of them have ended.
    pub fn inject(&mut self, round: &Round, deployment: &mut Deployment, progress: &Progress) {
        match round {
            Round::Failover(fault) => {
                let primary = progress.primary();
                let damage = self.begin(fault, primary, deployment);
                progress.wait_for_write("another member takes over", |host| host != primary);
                self.end(damage, deployment);
            }
            Round::ShardCrash => self.crash_shard(deployment, progress),
            Round::Timed(faults) | Round::Migrating(_, faults) => {
                // Each fault has two events: its start, and then its end.
                let mut events: Vec<(u64, usize)> = (faults.iter().enumerate())
                    .flat_map(|(at, it)| [(it.start_ms, at), (it.start_ms + it.duration_ms, at)])
                    .collect();
                events.sort();
                let (start, mut active) = (Instant::now(), BTreeMap::new());
                for (time_ms, at) in events {
                    thread::sleep(Duration::from_millis(time_ms).saturating_sub(start.elapsed()));
                    if let Some(damage) = active.remove(&at) {
                        self.end(damage, deployment);
                    } else {
                        active.insert(at, self.begin(&faults[at], progress.primary(), deployment));
                    }
                }
                for member in 0..MEMBERS {
                    delay_snapshots(deployment, member, 0);
                }
            }
        }
    }

    fn crash_shard(&mut self, deployment: &mut Deployment, progress: &Progress) {
        let configure = |deployment: &Deployment, member, settings: &str| {
            wait_until("the persistence is set", || {
                let set = deployment.ask(member, &format!("CONFIG SET {settings}"));
                set.and(deployment.ask(member, "CONFIG REWRITE")).ok_or(format!("host {member}"))
            });
        };
        let usual = std::array::from_fn::<_, MEMBERS, _>(|member| {
            let settings = deployment.ask(member, "CONFIG GET appendonly appendfsync").unwrap();
            configure(deployment, member, "appendonly yes appendfsync always");
            settings.members().iter().map(Reply::text).collect::<Vec<_>>().join(" ")
        });
        wait_until("all members are durable", || {
            let is_durable = |info: String| info.contains("quorum_log_durable:1");
            let other = (0..MEMBERS).find(|it| !deployment.info(*it).is_some_and(is_durable));
            other.map_or(Ok(()), |member| Err(format!("host {member} is not")))
        });
        progress.wait_for_write("the durable shard serves", |_| true);
        self.note("all members crash");
        for signal in [libc::SIGSTOP, libc::SIGKILL] {
            deployment.hosts[..MEMBERS].iter_mut().for_each(|host| host.node.signal(signal));
        }
        (0..MEMBERS).for_each(|member| deployment.restart(member));
        progress.wait_for_write("the shard serves after its crash", |_| true);
        usual.iter().enumerate().for_each(|(member, it)| configure(deployment, member, it));
    }

    fn begin(&mut self, fault: &Fault, primary: usize, deployment: &mut Deployment) -> Damage {
        let Fault { kind, choice, resets, .. } = *fault;
        let other_member = |member: usize| (member + 1 + choice % 2) % MEMBERS;
        let (hosts, replica) = (deployment.hosts.len(), other_member(primary));
        let arbiter = MEMBERS + choice % (hosts - MEMBERS);
        let victim = match kind {
            FaultKind::FreezeArbiter => arbiter,
            _ if fault.hits_primary => primary,
            _ => replica,
        };
        let outgoing = |peers: std::ops::Range<usize>| {
            peers.filter(move |to| *to != victim).map(move |to| Cut { from: victim, to, resets })
        };
        let both_ways = |peers| {
            let with_reverse = |cut: Cut| [cut, Cut { from: cut.to, to: cut.from, resets }];
            Damage::Cuts(outgoing(peers).flat_map(with_reverse).collect())
        };
        let damage = match kind {
            FaultKind::Isolation => both_ways(0..hosts),
            FaultKind::CutFromArbiters => both_ways(MEMBERS..hosts),
            FaultKind::CutFromMembers => both_ways(0..MEMBERS),
            FaultKind::CutOneLink => both_ways(other_member(victim)..other_member(victim) + 1),
            FaultKind::CutOutgoing => Damage::Cuts(outgoing(0..hosts).collect()),
            FaultKind::CoordinatedFailover | FaultKind::ForcedFailover | FaultKind::Takeover => {
                self.fail_over(kind, [primary, replica, arbiter], deployment);
                return Damage::Nothing;
            }
            _ if self.down.contains(&victim) => return Damage::Nothing,
            FaultKind::SlowSnapshots => {
                delay_snapshots(deployment, victim, KEY_DELAY_US);
                deployment.ask(victim, ["BGSAVE", "BGREWRITEAOF"][choice / 3]);
                Damage::Nothing
            }
            FaultKind::Crash | FaultKind::Wipe => Damage::Killed(victim),
            FaultKind::CleanRestart => Damage::Terminated(victim),
            FaultKind::Freeze | FaultKind::FreezeArbiter => Damage::Frozen(victim),
        };
        self.note(&format!("{kind:?} of host {victim} (primary {primary}): {damage:?}"));
        *self.counts.entry(kind).or_default() += 1;
        let signal = match &damage {
            Damage::Killed(_) => libc::SIGKILL,
            Damage::Terminated(_) => libc::SIGTERM,
            Damage::Frozen(_) => libc::SIGSTOP,
            Damage::Cuts(cuts) => {
                deployment.network.cut(cuts);
                return damage;
            }
            Damage::Nothing => return damage,
        };
        let node = &mut deployment.hosts[victim].node;
        assert!(node.is_running(), "host {victim} has exited");
        node.signal(signal);
        self.down.push(victim);
        if kind == FaultKind::Wipe {
            node.wait();
            deployment.wipe(victim);
        }
        damage
    }

    fn fail_over(&mut self, kind: FaultKind, hosts: [usize; 3], deployment: &Deployment) {
        let [primary, replica, arbiter] = hosts;
        let by_sentinel = format!("SENTINEL FAILOVER {GROUP}");
        let (host, command) = match (deployment.topology, kind) {
            (Topology::Cluster, FaultKind::CoordinatedFailover) => (replica, "CLUSTER FAILOVER"),
            (Topology::Cluster, FaultKind::ForcedFailover) => (replica, "CLUSTER FAILOVER FORCE"),
            (Topology::Cluster, _) => (replica, "CLUSTER FAILOVER TAKEOVER"),
            (_, FaultKind::CoordinatedFailover) => (primary, "FAILOVER TIMEOUT 1000"),
            (_, FaultKind::ForcedFailover) => (arbiter, by_sentinel.as_str()),
            _ => (replica, "REPLICAOF NO ONE"),
        };
        if !self.down.contains(&host) {
            let is_accepted = deployment.ask(host, command).is_some();
            self.note(&format!("{command} on host {host}, accepted: {is_accepted}"));
            *self.counts.entry(kind).or_default() += u64::from(is_accepted);
        }
    }

    fn end(&mut self, damage: Damage, deployment: &mut Deployment) {
        match damage {
            Damage::Killed(host) => deployment.restart(host),
            Damage::Terminated(host) => {
                let node = &mut deployment.hosts[host].node;
                let mut polls = 0;
                wait_until("the node shuts down", || {
                    if !node.is_running() {
                        return Ok(());
                    }
                    // A node refuses to shut down while it writes its first AOF after a full sync.
                    polls += 1;
                    if polls % 20 == 0 {
                        node.signal(libc::SIGTERM);
                    }
                    Err(format!("host {host} is running"))
                });
                assert!(node.wait().success(), "host {host} did not shut down cleanly");
                deployment.restart(host);
            }
            Damage::Frozen(host) => deployment.hosts[host].node.signal(libc::SIGCONT),
            Damage::Cuts(ref cuts) => deployment.network.heal(cuts),
            Damage::Nothing => return,
        }
        if let Damage::Killed(host) | Damage::Terminated(host) | Damage::Frozen(host) = damage {
            self.down.retain(|other| *other != host);
        }
        self.note(&format!("end of {damage:?}"));
    }
}

fn delay_snapshots(deployment: &Deployment, member: usize, per_key_us: u64) {
    let command = format!("CONFIG SET rdb-key-save-delay {per_key_us} key-load-delay {per_key_us}");
    wait_until("the delay is set", || {
        deployment.ask(member, &command).ok_or(format!("host {member} does not answer"))
    });
}

//! Invariants that are checked after every step, and the state on which all sentinels must converge
//! once the faults have ended.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::sentinel::Action;
use crate::sentinel::election::Vote;
use crate::sentinel::failover::{FailoverKind, FailoverStep};
use crate::sentinel::hello::Hello;
use crate::sentinel::primary::Primary;

use super::{Host, Lines, Machine, Settings, World};

pub(super) struct Rules {
    quorum: usize,
    majority: usize,
    /// The history of simulated failover elections for each monitored primary, by name.
    elections: BTreeMap<Vec<u8>, Elections>,
    /// Each simulated sentinel's last seen current epoch and config epochs, to check that they
    /// never decrease.
    epochs: BTreeMap<Host, Epochs>,
    shown: BTreeMap<Host, Epochs>,
    /// The kind of failover that the simulated operator is currently requesting, if any.
    pub(super) asked: Option<FailoverKind>,
}

#[derive(Clone, Debug, Default)]
struct Epochs {
    current: u64,
    /// The config epoch of each primary, by name.
    config: BTreeMap<Vec<u8>, u64>,
}

/// The failover elections, votes and addresses that the simulation has recorded for one monitored
/// primary and its successors.
#[derive(Default)]
struct Elections {
    /// The candidate that each simulated sentinel has told others it voted for, by sentinel and
    /// epoch.
    votes: BTreeMap<(Host, u64), String>,
    leaders: BTreeMap<u64, Host>,
    /// The simulated sentinels that started a forced failover, each with its epoch.
    forced: BTreeSet<(Host, u64)>,
    /// For each simulated sentinel and primary address, when the sentinel last saw it as down.
    downs: BTreeMap<(Host, String), u64>,
    /// For each simulated sentinel, the address of its current primary and since when it has been
    /// that.
    since: BTreeMap<Host, (String, u64)>,
    /// The primary's address that the simulated sentinels have announced for each config epoch.
    addresses: BTreeMap<u64, String>,
}

impl Epochs {
    fn of(machine: &Machine) -> Epochs {
        let primaries = machine.primaries.iter();
        let config = primaries.map(|(name, primary)| (name.clone(), primary.config_epoch));
        Epochs { current: machine.own.current_epoch, config: config.collect() }
    }

    fn is_behind(&self, other: &Epochs) -> bool {
        let is_behind = |(name, epoch): (&Vec<u8>, &u64)| self.config.get(name) < Some(epoch);
        self.current < other.current || other.config.iter().any(is_behind)
    }
}

impl Rules {
    pub(super) fn new(settings: &Settings) -> Rules {
        Rules {
            quorum: settings.quorum,
            majority: settings.sentinels / 2 + 1,
            elections: BTreeMap::new(),
            epochs: BTreeMap::new(),
            shown: BTreeMap::new(),
            asked: None,
        }
    }

    /// Returns the number of failover leader elections that simulated sentinels have won, for all
    /// primaries.
    pub(super) fn leaders(&self) -> usize {
        self.elections.values().map(|elections| elections.leaders.len()).sum()
    }

    pub(super) fn started(&mut self, host: Host, machine: &Machine) {
        let now = Epochs::of(machine);
        if let Some(shown) = self.shown.get(&host) {
            assert!(!now.is_behind(shown), "{host} announced {shown:?} but restarted with {now:?}");
        }
        self.epochs.insert(host, now);
    }

    pub(super) fn check(&mut self, now_ms: u64, host: Host, machine: &Machine) {
        let before = self.epochs.get_mut(&host).expect("it was started");
        let current = machine.own.current_epoch;
        assert!(current >= before.current, "{host} went back to epoch {current}");
        before.current = current;
        for (name, primary) in &machine.primaries {
            let (before, now) = (before.config.get_mut(name).expect("there"), primary.config_epoch);
            assert!(now >= *before, "{host} went back from config epoch {before} to {now}");
            *before = now;
            self.elections.entry(name.clone()).or_default().look(now_ms, host, primary);
        }
    }

    /// Checks an action that the simulated sentinel `host` has just emitted: an automatic failover
    /// may start only if a quorum saw the primary as down, and a leader must have enough votes and
    /// be the only one in its epoch. Other actions are ignored.
    pub(super) fn decided(&mut self, now_ms: u64, host: Host, machine: &Machine, action: &Action) {
        let Action::Event { kind, text, .. } = action else { return };
        if !["+try-failover", "+elected-leader"].contains(kind) {
            return;
        }
        let name =
            text.split(|byte| *byte == b' ').nth(1).expect("`master`, its name and its address");
        let primary = &machine.primaries[name];
        let elections = self.elections.get_mut(name).expect("the primary was checked before");
        let epoch = primary.failover.epoch;
        match (*kind, self.asked) {
            ("+try-failover", None) => {
                // Another sentinel's report stays valid for five ask periods.
                let since_ms = now_ms.saturating_sub(machine.own.periods.ask * 5 + 1000);
                elections.check_reason(now_ms, since_ms, host, primary, self.quorum);
            }
            ("+try-failover", Some(FailoverKind::Forced)) => {
                elections.forced.insert((host, epoch));
            }
            ("+elected-leader", _) if !elections.forced.contains(&(host, epoch)) => {
                let needed = self.majority.max(self.quorum);
                elections.check_leader(host, machine.id(), epoch, needed);
            }
            _ => {}
        }
    }

    /// Asserts that a vote that the simulated sentinel `host` sends about the primary `name` is in
    /// its saved configuration `disk`, and is its only vote in that epoch.
    pub(super) fn told_vote(&mut self, host: Host, disk: &Lines, name: &[u8], vote: &Vote) {
        let is_vote = |line: &&Vec<Vec<u8>>| line[0] == b"leader-epoch" && line[1] == name;
        let saved = disk.iter().find(is_vote).map_or("0", |line| str::from_utf8(&line[2]).unwrap());
        assert!(
            saved.parse::<u64>().expect("a number") >= vote.epoch,
            "{host} sends a vote that a crash would make it forget"
        );
        self.elections.entry(name.to_owned()).or_default().vote(host, vote.epoch, &vote.leader);
    }

    /// If the simulated sentinel `host` sends a hello in `command`, records its epochs, and asserts
    /// that each config epoch has only one primary unless a failover was forced.
    pub(super) fn sent(&mut self, host: Host, command: &[Vec<u8>]) {
        let Some(hello) = command.get(2).filter(|_| command[0] == b"PUBLISH") else { return };
        let Hello { current_epoch, config_epoch, primary, primary_host, .. } =
            Hello::read(hello).expect("well made");
        let shown = self.shown.entry(host).or_default();
        shown.current = shown.current.max(current_epoch);
        let elections = self.elections.get_mut(&primary).expect("the primary was checked before");
        let shown = shown.config.entry(primary).or_default();
        *shown = config_epoch.max(*shown);
        // Two forced failovers can choose the same epoch.
        if elections.forced.is_empty() {
            let first = elections.addresses.entry(config_epoch).or_insert(primary_host.clone());
            assert_eq!(*first, primary_host, "{host} has another primary of epoch {config_epoch}");
        }
    }
}

impl Elections {
    fn look(&mut self, now_ms: u64, host: Host, primary: &Primary) {
        let address = &primary.process.address.host;
        let (before, since_ms) = self.since.entry(host).or_default();
        if before != address {
            (*before, *since_ms) = (address.clone(), now_ms);
        }
        if primary.process.down_ms.is_some() {
            self.downs.insert((host, address.clone()), now_ms);
        }
    }

    fn vote(&mut self, host: Host, epoch: u64, leader: &str) {
        let first = self.votes.entry((host, epoch)).or_insert_with(|| leader.to_owned());
        assert_eq!(first, leader, "{host} has voted twice in epoch {epoch}");
    }

    fn check_reason(
        &self,
        now_ms: u64,
        since_ms: u64,
        host: Host,
        primary: &Primary,
        quorum: usize,
    ) {
        let address = &primary.process.address.host;
        let downs = self.downs.iter();
        let agree = downs.filter(|((_, down), ms)| down == address && **ms >= since_ms).count();
        assert!(
            agree >= quorum,
            "{host} fails over a primary that only {agree} sentinels see as down"
        );
        let known_ms = now_ms - self.since[&host].1;
        assert!(
            known_ms > primary.settings.down_after_ms,
            "{host} fails over a primary that it has known for only {known_ms} ms"
        );
    }

    fn check_leader(&mut self, host: Host, id: &str, epoch: u64, needed: usize) {
        self.vote(host, epoch, id);
        let votes = self.votes.iter();
        let votes = votes.filter(|((_, of), leader)| *of == epoch && *leader == id).count();
        assert!(votes >= needed, "{host} leads epoch {epoch} with {votes} votes");
        let first = *self.leaders.entry(epoch).or_insert(host);
        assert_eq!(first, host, "{host} is the second leader of epoch {epoch}");
    }
}

pub(super) fn disagreement(world: &World) -> Option<String> {
    let (first, reference) = world.machines().next()?;
    let current =
        |primary: &Primary| (primary.current_address().host.clone(), primary.config_epoch);
    for (group, (name, primary)) in reference.primaries.iter().enumerate() {
        let expected = current(primary);
        for (host, machine) in world.machines() {
            let primary = &machine.primaries[name];
            let now = current(primary);
            if now != expected {
                return Some(format!(
                    "{first} and {host} see different primaries: {expected:?} {now:?}"
                ));
            }
            if let Some(trouble) = trouble(world.settings, primary) {
                return Some(format!("{host} {trouble}"));
            }
        }
        let ip = expected.0.parse().expect("an address");
        if let Some(stray) = stray(world, group, ip) {
            return Some(stray);
        }
    }
    None
}

/// Returns the address of a simulated data node whose clients are paused, if any.
pub(super) fn paused(world: &World) -> Option<IpAddr> {
    let mut nodes =
        (0..world.nodes.len()).filter(|node| world.nodes[*node].is_paused(world.clock.now_ms));
    nodes.next().map(|node| world.processes[world.data_host(node)].ip)
}

/// Describes how a sentinel's view of `primary` differs from a healthy, idle system, if it does.
fn trouble(settings: Settings, primary: &Primary) -> Option<String> {
    let known = (primary.opinions.len() + 1, primary.replicas.len() + 1);
    if known != (settings.sentinels, settings.nodes) {
        return Some(format!("knows {known:?} sentinels and data nodes"));
    }
    if primary.failover.step != FailoverStep::None {
        return Some(format!("is in a failover: {:?}", primary.failover));
    }
    let processes = primary.replicas.iter().map(|replica| &replica.process);
    let mut processes = std::iter::once(&primary.process).chain(processes);
    if let Some(down) = processes.find(|process| process.down_ms.is_some()) {
        return Some(format!("sees {:?} as down", down.address));
    }
    let mut opinions = primary.opinions.iter();
    let (down, _) = opinions.find(|(_, opinion)| opinion.down_ms.is_some())?;
    Some(format!("sees sentinel {down} as down"))
}

/// Describes a simulated data node that neither is `primary` nor replicates from it, if there is
/// one. `group` is the index of the monitored primary whose nodes are checked.
fn stray(world: &World, group: usize, primary: IpAddr) -> Option<String> {
    let nodes = world.settings.nodes;
    (group * nodes..(group + 1) * nodes).find_map(|node| {
        let (ip, data) = (world.processes[world.data_host(node)].ip, &world.nodes[node]);
        let expected = (ip != primary).then_some(primary);
        let is_right = data.follows == expected && (expected.is_none() || data.is_linked);
        (!is_right).then(|| format!("{ip} follows {:?} and not {expected:?}", data.follows))
    })
}

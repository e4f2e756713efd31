//! Invariants that are checked after every step, and the state on which all sentinels must converge
//! once the faults have ended.

use ringfort_simulation::ensure;

use super::*;
use crate::sentinel::hello::Hello;
use crate::sentinel::primary::Primary;

#[derive(Default)]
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
        Rules { quorum: settings.quorum, majority: settings.sentinels / 2 + 1, ..Rules::default() }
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
            let before = before.config.get_mut(name).expect("there");
            let now = primary.config_epoch;
            assert!(now >= *before, "{host} went back from config epoch {before} to {now}");
            *before = now;
            self.elections.entry(name.clone()).or_default().observe(now_ms, host, primary);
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
                let down = elections.count_down(primary, since_ms);
                assert!(down >= self.quorum, "{host} fails over, but only {down} see it as down");
                let (_, known_since_ms) = elections.since[&host];
                let known_ms = now_ms - known_since_ms;
                let is_due = known_ms > primary.settings.down_after_ms;
                assert!(is_due, "{host} fails over a primary that it has known for {known_ms} ms");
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
        let Some(hello) = command.get(2) else { return };
        if command[0] != b"PUBLISH" {
            return;
        }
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
    fn observe(&mut self, now_ms: u64, host: Host, primary: &Primary) {
        let address = &primary.process.address.host;
        let (before, since_ms) = self.since.entry(host).or_default();
        if before != address {
            *before = address.clone();
            *since_ms = now_ms;
        }
        if primary.process.down_ms.is_some() {
            self.downs.insert((host, address.clone()), now_ms);
        }
    }

    fn vote(&mut self, host: Host, epoch: u64, leader: &str) {
        let first = self.votes.entry((host, epoch)).or_insert_with(|| leader.to_owned());
        assert_eq!(first, leader, "{host} has voted twice in epoch {epoch}");
    }

    /// Returns the number of sentinels that have seen `primary` as down since `since_ms`.
    fn count_down(&self, primary: &Primary, since_ms: u64) -> usize {
        let address = &primary.process.address.host;
        self.downs.iter().filter(|((_, down), ms)| down == address && **ms >= since_ms).count()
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

pub(super) fn convergence(world: &World) -> Result<(), String> {
    let Some((first, reference)) = world.machines().next() else { return Ok(()) };
    let current =
        |primary: &Primary| (primary.current_address().host.clone(), primary.config_epoch);
    for (group, (name, primary)) in reference.primaries.iter().enumerate() {
        let expected = current(primary);
        for (host, machine) in world.machines() {
            let now = current(&machine.primaries[name]);
            ensure!(now == expected, "{first} sees the primary {expected:?}, and {host} {now:?}");
            check_view(host, world.settings, &machine.primaries[name])?;
        }
        // Each data node of the group is the primary, or replicates from it.
        let primary: IpAddr = expected.0.parse().expect("an address");
        for node in group * world.settings.nodes..(group + 1) * world.settings.nodes {
            let ip = world.node_ip(node);
            let data = &world.nodes[node];
            let expected = (ip != primary).then_some(primary);
            let is_right = data.follows == expected && (expected.is_none() || data.is_linked);
            ensure!(is_right, "{ip} follows {:?} and not {expected:?}", data.follows);
        }
    }
    Ok(())
}

/// Returns the index of a simulated data node whose clients are paused, if any.
pub(super) fn paused(world: &World) -> Option<usize> {
    world.nodes.iter().position(|node| node.is_paused(world.clock.now_ms))
}

/// Fails if the view that the sentinel `host` has of `primary` differs from a healthy, idle system.
fn check_view(host: Host, settings: Settings, primary: &Primary) -> Result<(), String> {
    let known = (primary.peer_views.len() + 1, primary.replicas.len() + 1);
    ensure!(known == (settings.sentinels, settings.nodes), "{host} knows {known:?} processes");
    let failover = &primary.failover;
    ensure!(failover.step == FailoverStep::None, "{host} is in a failover: {failover:?}");
    for process in primary.replicas.iter().map(|replica| &replica.process).chain([&primary.process])
    {
        ensure!(process.down_ms.is_none(), "{host} sees {:?} as down", process.address);
    }
    for (id, opinion) in primary.peer_views.iter() {
        ensure!(opinion.down_ms.is_none(), "{host} sees sentinel {id} as down");
    }
    Ok(())
}

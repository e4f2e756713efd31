//! A simulation of two to four real nodes that replicate from each other, in any tree and with any
//! kind of full sync.
//!
//! While clients write, links stall or break at any byte, nodes change roles, processes restart
//! after a shutdown, a kill or a power loss, and disks stall, fill up or fail to sync ([`faults`]).
//! The invariants are:
//!
//! - **Prefix.** A node that serves reads has a state of its replication ID's history, at its offset
//!   or later ([`histories`]). Without a known ID it has no keys, or a state of some history.
//! - **Acknowledgement.** A replica acknowledges only offsets that it has applied.
//! - **Durability.** A node always restarts, with at least the writes that its AOF has promised.
//! - **Liveness.** After the last fault, every replica gets the primary's data.
//!
//! A synchronous run has three nodes with `min-sync-replicas 1`, of which at most one at a time has
//! lost data. It also checks that no acknowledged write and no read is taken back ([`ledger`]).
//!
//! Keys may expire on a node without a log, so runs with expiry check only nodes with a known ID.

mod faults;
mod histories;
mod ledger;
mod writer;

use std::sync::atomic::Ordering::Relaxed;

use histories::Histories;
use ledger::Ledger;
use ringfort_config::AppendFsync;
use ringfort_net::simulation;
use ringfort_replication::identity::Replid;
use writer::Writer;

use super::Random;
use super::client::Client;
use super::fleet::{Fleet, trace};
use super::host::{Disk, Host, Listening};
use super::node::now_us;
use super::workload::Features;

/// The most bursts of writes in a run.
const BURSTS_MAX: usize = 60;

/// The time in which a synchronous shard gets its members, although their first syncs may break.
const FORMING_US_MAX: u64 = 100_000_000;

/// Runs and checks one seed on the current thread, in an empty current directory.
pub fn run(mut random: Random, is_synchronous: bool) {
    let mut run = Run::new(random.fork(), is_synchronous);
    let deadline_us = now_us() + FORMING_US_MAX;
    while run.ledger.as_ref().is_some_and(|it| !it.has_entries() || !run.survives_crash()) {
        assert!(now_us() < deadline_us, "the shard does not form");
        run.step();
    }
    for _ in 0..random.within(3..=12) {
        let until_us = now_us() + random.pick(&[20_000, 200_000, 1_200_000]);
        // Faults are more likely during a full sync.
        while now_us() < until_us && !(run.is_syncing() && random.percent(3)) {
            run.step();
        }
        run.inject_fault();
    }
    run.fleet.fragile_links = 0;
    run.repair();
    if let Some(ledger) = run.ledger.take() {
        let primary = run.fleet.node(run.primary).expect("it was repaired");
        ledger.check(&primary.data().expect("the repair has just read the data"));
    }
    assert!(run.checks > 0, "no node had a known history");
    let nodes = run.fleet.nodes();
    let parallel = nodes.map(|it| it.shared.stream.parallel_commands.load(Relaxed));
    eprintln!("{} checks, {} commands applied in parallel", run.checks, parallel.sum::<u64>());
}

/// The run's own state for one host.
#[derive(Default)]
struct Member {
    has_loaded: bool,
    /// The node has been sent a SHUTDOWN.
    is_stopping: bool,
    /// When a stopped node restarts, or a faulty disk recovers.
    repair_at_us: u64,
    administrator: Option<Client>,
    writers: Vec<Writer>,
    /// The position that the previous process had made durable.
    promised: Option<(Replid, u64)>,
    /// The position at which the data was last checked.
    checked: Option<(Replid, u64)>,
}

struct Run {
    random: Random,
    features: Features,
    fleet: Fleet,
    members: Vec<Member>,
    /// The size of the largest values. Large ones make a replica buffer the log on disk.
    value_bytes_max: usize,
    histories: Histories,
    /// Set in a synchronous run.
    ledger: Option<Ledger>,
    /// The host that was promoted last. Others may be primaries too.
    primary: usize,
    writers_connected: usize,
    bursts: usize,
    next_burst_us: u64,
    checks: usize,
}

impl Run {
    fn new(mut random: Random, is_synchronous: bool) -> Run {
        let listening = Listening::default();
        let hosts: Vec<_> = (0..if is_synchronous { 3 } else { random.within(2..=4) })
            .map(|number| {
                let primary = (number > 0).then(|| random.index(number));
                let host = Host::new(number, primary, listening.clone(), random.fork());
                if is_synchronous { host.synchronous() } else { host }
            })
            .collect();
        let mut members: Vec<_> = hosts.iter().map(|_| Member::default()).collect();
        // The last host joins later, so that its first sync has data.
        members[hosts.len() - 1].repair_at_us = now_us() + random.pick(&[0, 100_000]);
        let expiry = random.percent(30);
        Run {
            features: Features {
                expiry,
                scripts: random.percent(30),
                transactions: random.percent(60),
                blocking: random.percent(30),
                flushes: random.percent(30) && !is_synchronous,
                long_commands: true,
                search: random.percent(40),
            },
            fleet: Fleet::new(hosts, random.within(0..=8)),
            value_bytes_max: if random.percent(5) { 200_000 } else { 10_000 },
            random,
            members,
            histories: Histories::new(expiry),
            ledger: is_synchronous.then(Ledger::default),
            primary: 0,
            writers_connected: 0,
            bursts: 0,
            next_burst_us: 0,
            checks: 0,
        }
    }

    fn is_syncing(&self) -> bool {
        self.fleet.nodes().any(|node| node.shared.replication.is_syncing())
    }

    /// Returns whether any node may lose its data without stopping a synchronous shard for good.
    fn survives_crash(&self) -> bool {
        let machines =
            self.fleet.nodes().map(|node| node.shared.replication.synchronous().machine());
        let hosts = self.members.len();
        let safe = machines.filter(|it| it.is_complete() && it.members().len() == hosts);
        // A full sync will make its replica incomplete.
        let is_stopping = self.members.iter().any(|member| member.is_stopping);
        self.ledger.is_none() || safe.count() == hosts && !self.is_syncing() && !is_stopping
    }

    fn is_busy(&self) -> bool {
        self.members.iter().flat_map(|it| &it.writers).any(|writer| !writer.client.is_done())
    }

    fn step(&mut self) {
        self.plan_writes();
        let mut has_moved = false;
        for at in 0..self.fleet.links.len() {
            has_moved |= self.fleet.links[at].step();
            if let Some(offset) = self.fleet.links[at].acknowledged() {
                self.check_acknowledgement(self.fleet.links[at].ends[0].host, offset);
            }
        }
        self.fleet.links.retain(|link| !link.is_over());
        for host in 0..self.members.len() {
            has_moved |= self.step_clients(host);
            self.step_host(host);
        }
        let nodes = self.fleet.nodes();
        let sleep_us = nodes.map(|node| node.sleep_us()).min().filter(|_| !has_moved).unwrap_or(0);
        simulation::advance_us(sleep_us.clamp(self.random.up_to(400), 20_000));
    }

    fn plan_writes(&mut self) {
        if now_us() < self.next_burst_us || self.bursts >= BURSTS_MAX {
            return;
        }
        let pause_us_max = if self.is_syncing() { 10_000 } else { 300_000 };
        self.next_burst_us = now_us() + self.random.up_to(pause_us_max);
        for (host, member) in self.members.iter_mut().enumerate() {
            let node = self.fleet.node(host).filter(|_| self.histories.is_recording(host));
            let Some(node) = node else { continue };
            if member.writers.iter().filter(|it| !it.client.is_closed(&node)).count() < 2 {
                self.writers_connected += 1;
                let (number, random) = (self.writers_connected, self.random.fork());
                member.writers.push(Writer::connect(&node, number, self.features, random));
            }
            let at = self.random.index(member.writers.len());
            member.writers[at].plan_burst(self.value_bytes_max, self.ledger.is_none());
            self.bursts += 1;
        }
    }

    fn administer(&mut self, host: usize, line: &str) {
        let Some(node) = self.fleet.node(host) else { return };
        let connect = || Client::connect(&node, 0, self.random.fork()).patient();
        let administrator = self.members[host].administrator.get_or_insert_with(connect);
        // One command per step at most, so that no history passes unobserved.
        if administrator.planned_len() == 0 && !administrator.is_done() {
            return;
        }
        administrator.administer(line);
        trace(host, format_args!("> {line}"));
    }

    fn step_clients(&mut self, host: usize) -> bool {
        let Some(node) = &self.fleet.node(host) else { return false };
        if let Some(ledger) = &mut self.ledger {
            let leads = node.shared.replication.synchronous().machine().commit_offset().is_some();
            ledger.step(host, node, leads, &mut self.random);
        }
        let Member { administrator, writers, .. } = &mut self.members[host];
        administrator.take_if(|client| client.is_closed(node));
        if !self.histories.is_recording(host) {
            writers.drain(..).for_each(|writer| writer.client.disconnect(node));
        }
        let clients = writers.iter_mut().map(|writer| &mut writer.client).chain(administrator);
        clients.fold(false, |has_moved, client| client.step_if_open(node) | has_moved)
    }

    fn step_host(&mut self, host: usize) {
        if now_us() >= self.members[host].repair_at_us {
            self.fleet.hosts[host].set_disk(Disk::Healthy);
            self.fleet.start(host);
        }
        self.fleet.step_host(host, &mut self.random);
        let Some(node) = self.fleet.node(host) else { return };
        if node.has_stopped() {
            self.histories.record(host, &node);
            trace(host, format_args!("has shut down"));
            return self.stop(host, false);
        }
        self.members[host].has_loaded |= node.has_loaded();
        if !self.members[host].has_loaded {
            return;
        }
        self.check_restart(host);
        self.histories.record(host, &node);
        if self.members[host].checked != Some(node.position()) && self.random.percent(10) {
            self.check_data(host);
        }
    }

    fn stop(&mut self, host: usize, loses_power: bool) {
        let promised = self.promised(host, loses_power);
        self.fleet.stop(host, loses_power);
        self.histories.stop_recording(host);
        self.ledger.iter_mut().for_each(|ledger| ledger.forget_host(host));
        let repair_at_us = now_us() + self.downtime_us();
        self.members[host] = Member { promised, repair_at_us, ..Member::default() };
    }

    /// Returns the position that the AOF on `host` must still have after its process ends.
    fn promised(&self, host: usize, loses_power: bool) -> Option<(Replid, u64)> {
        let (node, member) = (self.fleet.node(host)?, &self.members[host]);
        let (replid, config) = (node.position().0, node.shared.config.current());
        let synced = node.shared.persistence.aof().synced();
        let synced = synced.filter(|_| config.persistence.appendonly)?;
        let branch = self.histories.branch(replid)?;
        let keeps_replies = !loses_power || config.persistence.appendfsync == AppendFsync::Always;
        let writers =
            member.writers.iter().filter(|_| keeps_replies && self.histories.is_recording(host));
        let acknowledged = writers.filter_map(|writer| writer.acknowledged_offset(branch));
        Some((replid, acknowledged.fold(synced, u64::max)))
    }

    /// Checks the data that a node has loaded, before it can receive any other.
    fn check_restart(&mut self, host: usize) {
        let node = self.fleet.node(host).expect("it is running");
        let promised = self.members[host].promised.take().filter(|_| !self.features.expiry);
        let Some(((replid, offset), data)) = promised.and_then(|it| Some((it, node.data()?)))
        else {
            return;
        };
        let mut states = self.histories.branch(replid).expect("it was known").states_from(offset);
        assert!(states.any(|(_, it)| *it == data), "host {host} has lost writes before {offset}");
    }

    fn check_acknowledgement(&mut self, host: usize, offset: u64) {
        let node = self.fleet.node(host).expect("a dead node sends nothing");
        assert!(!node.is_loading(), "host {host} acknowledges {offset} while it is loading");
        assert!(offset <= node.log_end(), "host {host} acknowledges {offset} too early");
        if self.members[host].checked != Some(node.position()) {
            self.check_data(host);
        }
    }

    /// Checks the data on `host`. Returns false if its clients cannot read it now.
    fn check_data(&mut self, host: usize) -> bool {
        let node = self.fleet.node(host).expect("it is running");
        let Some(data) = (!node.is_loading()).then(|| node.data()).flatten() else { return false };
        let (replid, offset) = node.position();
        self.members[host].checked = Some((replid, offset));
        let Some(branch) = self.histories.branch(replid).filter(|it| it.start() <= offset) else {
            self.histories.check_anonymous(host, &data);
            return true;
        };
        assert!(offset <= branch.end, "host {host} is at {offset} of {} in {replid}", branch.end);
        let states = || branch.states_from(offset).map(|(_, state)| state);
        let keys = || data.differences(states().next().expect("a branch has a state"));
        let fits = states().any(|state| *state == data);
        assert!(fits, "host {host} differs from {replid}:{offset} in {:?}", keys());
        self.checks += 1;
        true
    }
}

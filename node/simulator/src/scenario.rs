//! One simulated run: picks its features, drives the clients and the node, and checks the result.

use std::path::Path;
use std::rc::Rc;

use super::Random;
use super::client::{Client, Moment, Record};
use super::history::{Evictable, History, units_in};
use super::model::DATABASES;
use super::node::{HAS_TIER, Node, now_us};
use super::replica::{FullSync, Replica};
use super::resp::{Frame, shown};
use super::stored;
use super::workload::{self, FILLER_BYTES, Features, Operation, Workload};

/// The databases of the ordinary clients, of the client that fills the cache, and of the clients
/// that disconnect without waiting for their replies.
const MAIN: usize = 0;
const FILLED: usize = 1;
const UNCHECKED: usize = 2;

/// The room for keys under `maxmemory`.
const CACHE_BYTES: u64 = 2 << 20;

/// How far the memory may exceed `maxmemory` between two iterations: the writes and the input that
/// the clients can have under way.
const EXCESS_BYTES_MAX: u64 = 512 << 10;

/// The longest time in which no checked client may finish an operation.
const STANDSTILL_US_MAX: u64 = 60_000_000;

const POLICIES: [&str; 8] = [
    "noeviction",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
];

/// The ways in which a run takes a snapshot.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Snapshot {
    None,
    /// A full sync to a replica that reads nothing for a while.
    StalledReplica,
    /// The same with an interleaved sync, whose link also breaks.
    InterleavedReplica,
    Command(&'static str),
}

/// The combination of features that a seed has picked.
#[derive(Debug)]
struct Scenario {
    workers: usize,
    clients: usize,
    features: Features,
    /// The `maxmemory-policy`, or `None` without a limit.
    policy: Option<&'static str>,
    /// The `appendfsync` policy, or `None` without an AOF.
    appendfsync: Option<&'static str>,
    snapshot: Snapshot,
    /// The number of clients that run slow scripts until all others have finished.
    greedy_clients: usize,
    has_tracking: bool,
    has_acl_changes: bool,
    has_disconnects: bool,
    /// Whether the clients keep moving between workers.
    has_moves: bool,
}

impl Scenario {
    /// Another draw from `random` would change the scenario of every seed, including those of
    /// regression tests. So some features depend on `seed` directly.
    fn pick(seed: u64, random: &mut Random) -> Scenario {
        let with_lrm = |policy| match policy {
            "allkeys-lru" if seed.is_multiple_of(3) => "allkeys-lrm",
            "volatile-lru" if seed.is_multiple_of(3) => "volatile-lrm",
            other => other,
        };
        let appendfsync = random.pick(&[None, None, Some("always"), Some("everysec")]);
        let rewrite = if appendfsync.is_some() { "BGREWRITEAOF" } else { "BGSAVE" };
        let saves = ["SAVE", "BGSAVE", rewrite].map(Snapshot::Command);
        let others = [Snapshot::None, Snapshot::StalledReplica, Snapshot::StalledReplica];
        let interleaved = [Snapshot::InterleavedReplica; 3];
        Scenario {
            workers: random.pick(&[1, 2, 2, 3, 4, 4, 5, 6, 7, 8]),
            clients: random.within(2..=6),
            features: Features {
                expiry: random.percent(60),
                scripts: random.percent(60),
                transactions: random.percent(60),
                blocking: random.percent(50),
                flushes: random.percent(30),
                long_commands: seed % 5 >= 3,
                search: (1..=3).contains(&(seed % 7)),
            },
            policy: random.percent(40).then(|| with_lrm(random.pick(&POLICIES))),
            appendfsync,
            snapshot: random.pick(&[saves, others, interleaved].concat()),
            greedy_clients: if random.percent(10) { random.within(2..=6) } else { 0 },
            has_tracking: random.percent(40),
            has_acl_changes: random.percent(30),
            has_disconnects: random.percent(40),
            has_moves: seed.is_multiple_of(2),
        }
    }

    fn configuration(&self) -> String {
        let appendonly = if self.appendfsync.is_some() { "yes" } else { "no" };
        let lines: &[&str] = &[
            &format!("dir {}", std::env::current_dir().unwrap().display()),
            &format!("databases {DATABASES}"),
            &format!("appendonly {appendonly}"),
            &format!("appendfsync {}", self.appendfsync.unwrap_or("no")),
            &format!("maxmemory-policy {}", self.policy.unwrap_or("noeviction")),
            if self.features.long_commands { "long-command-threshold 0" } else { "" },
            "save \"\"",
            "io-spin-us 0",
            // Balancing depends on the thread's real CPU time.
            "connection-balancing no",
            "enable-debug-command yes",
            "repl-diskless-sync yes",
            "repl-diskless-sync-delay 0",
            "repl-backlog-size 64kb",
            "repl-timeout 1000",
            // Beside slow scripts, a query may wait for several scans. `STANDSTILL_US_MAX` bounds that.
            "search-timeout 0",
            // Low enough to throttle writers, but never enforced.
            "client-output-buffer-limit replica 0 256kb 100000",
            "rdb-key-save-delay 500",
            "hash-max-listpack-entries 3",
            "list-max-listpack-size 4",
            // Both grow with use, which would take the room meant for keys.
            "latency-tracking no",
            "slowlog-log-slower-than -1",
            "user limited on nopass ~* +@all",
            "user impatient on nopass ~* +@all",
        ];
        lines.join("\n")
    }

    fn evictable(&self) -> Evictable {
        match self.policy {
            None | Some("noeviction") => Evictable::None,
            Some(policy) if policy.starts_with("volatile") => Evictable::Volatile,
            Some(_) => Evictable::All,
        }
    }
}

/// Runs and checks one seed on the current thread, in an empty current directory.
pub fn run(seed: u64, mut random: Random, is_traced: bool) {
    ringfort_server::log::set_level(None);
    let mut scenario = Scenario::pick(seed, &mut random);
    if HAS_TIER.get() {
        // The checks of a limit expect the filler to exceed it.
        scenario.policy = None;
    }
    eprintln!("{scenario:?}");
    Run::new(scenario, random, is_traced).finish();
}

struct Run {
    scenario: Scenario,
    random: Random,
    is_traced: bool,
    node: Rc<Node>,
    administrator: Client,
    /// The clients whose operations are checked. The first is the user `limited`.
    clients: Vec<Client>,
    /// The clients with slow scripts, each with its workload.
    greedy: Vec<(Client, Workload)>,
    /// A client that disconnects at a random time.
    impatient: Option<Client>,
    /// Such clients that have stopped reading, and that CLIENT KILL is to disconnect instead.
    killed: Vec<Client>,
    /// The replica that receives the whole log, and the one that syncs during the run.
    first_replica: Replica,
    stalled_replica: Option<(Replica, u64)>,
    moments: Vec<Moment>,
    maxmemory: Option<u64>,
    was_full: bool,
}

impl Run {
    fn new(scenario: Scenario, mut random: Random, is_traced: bool) -> Run {
        let node = Node::start_and_load(scenario.workers, &scenario.configuration(), random.fork());
        Run {
            administrator: Client::connect(&node, MAIN, random.fork()),
            first_replica: Replica::connect(&node, None),
            node,
            scenario,
            random,
            is_traced,
            clients: Vec::new(),
            greedy: Vec::new(),
            impatient: None,
            killed: Vec::new(),
            stalled_replica: None,
            moments: Vec::new(),
            maxmemory: None,
            was_full: false,
        }
    }

    fn finish(mut self) {
        self.run_until("the first sync", |run| run.first_replica.full_sync().is_some());
        if self.scenario.features.search {
            self.administrator.plan([workload::define(&[])]);
            self.run_until("the indexes", |run| run.administrator.is_done());
        }
        if self.scenario.policy.is_some() {
            let maxmemory = self.node.counted_bytes() + CACHE_BYTES;
            self.administer(&format!("CONFIG SET maxmemory {maxmemory}"));
            self.maxmemory = Some(maxmemory);
        }
        if self.scenario.has_moves {
            self.administer("CONFIG SET hz 500");
            self.administer("DEBUG SHUFFLE-CLIENTS 1");
        }
        self.add_clients();
        let halfway = self.clients.iter().map(Client::planned_len).sum::<usize>() / 2;
        let left = |run: &Run| run.clients.iter().map(Client::planned_len).sum::<usize>();
        self.run_until("the first half", |run| left(run) <= halfway);
        let snapshot_after = self.node.log_end();
        self.begin_snapshot();
        self.run_until("the second half", |run| run.clients.iter().all(Client::is_done));
        self.settle();
        self.check(snapshot_after);
    }

    fn connect(&mut self, database: usize) -> (Client, Workload) {
        let client = Client::connect(&self.node, database, self.random.fork());
        let number = self.clients.len() + self.greedy.len();
        (client, Workload::new(number, self.scenario.features, self.random.fork()))
    }

    fn add_clients(&mut self) {
        for number in 0..self.scenario.clients {
            let (mut client, mut workload) = self.connect(MAIN);
            match number {
                0 => client.administer("AUTH limited any"),
                1 if self.scenario.has_tracking => client.start_caching(),
                _ => {}
            }
            (0..self.random.within(10..=50)).for_each(|_| client.plan(workload.next()));
            self.clients.push(client);
        }
        if self.scenario.policy.is_some() {
            let fitting = CACHE_BYTES as usize / FILLER_BYTES;
            let (mut client, mut workload) = self.connect(FILLED);
            client.plan((0..fitting * 3).map(|_| workload.filler(fitting * 4)));
            self.clients.push(client);
        }
        for _ in 0..self.scenario.greedy_clients {
            let greedy = self.connect(MAIN);
            self.greedy.push(greedy);
        }
    }

    fn begin_snapshot(&mut self) {
        match self.scenario.snapshot {
            Snapshot::None => {}
            Snapshot::Command(line) => self.administrator.administer(line),
            kind @ (Snapshot::StalledReplica | Snapshot::InterleavedReplica) => {
                let random = (kind == Snapshot::InterleavedReplica).then(|| self.random.fork());
                let replica = Replica::connect(&self.node, random);
                let until_us = now_us() + self.random.pick(&[0, 100_000, 1_000_000]);
                self.stalled_replica = Some((replica, until_us));
            }
        }
    }

    /// Runs a command as the administrator, and returns its reply.
    fn administer(&mut self, line: &str) -> Frame {
        self.administrator.administer(line);
        self.run_until(line, |run| run.administrator.is_done());
        self.administrator.finished.last().expect("it has finished").replies[0].clone()
    }

    fn run_until(&mut self, goal: &str, is_reached: impl Fn(&Run) -> bool) {
        let (mut finished, mut since_us) = (0, now_us());
        while !is_reached(self) {
            self.step();
            let count = self.clients.iter().map(|client| client.finished.len()).sum();
            if std::mem::replace(&mut finished, count) != count {
                since_us = now_us();
            }
            assert!(now_us() < since_us + STANDSTILL_US_MAX, "{goal} does not finish");
        }
    }

    fn step(&mut self) {
        if self.clients.iter().any(|client| !client.is_done()) {
            self.disturb();
        }
        let greedy = self.greedy.iter_mut().map(|(client, _)| client);
        let mut has_moved = self.first_replica.step(&self.node);
        for client in self.clients.iter_mut().chain(greedy) {
            has_moved |= client.step(&self.node);
        }
        has_moved |= self.impatient.as_mut().is_some_and(|it| it.step_if_open(&self.node));
        has_moved |= self.administrator.step(&self.node);
        if let Some((replica, until_us)) = &mut self.stalled_replica {
            has_moved |=
                (now_us() >= *until_us || replica.is_connecting()) && replica.step(&self.node);
        }
        self.node.step(!has_moved);
        self.moments.push(Moment::now(&self.node));
        self.check_memory();
    }

    /// Starts the activities that accompany the clients' operations.
    fn disturb(&mut self) {
        for (client, workload) in self.greedy.iter_mut().filter(|it| it.0.planned_len() == 0) {
            client.plan([workload.slow_script()]);
        }
        if self.scenario.has_acl_changes && self.administrator.is_done() && self.random.percent(3) {
            let rule = self.random.pick(&["-@write", "+@write"]);
            self.administrator.administer(&format!("ACL SETUSER limited {rule}"));
        }
        if self.scenario.has_disconnects && self.random.percent(5) {
            match self.impatient.take() {
                Some(client)
                    if self.scenario.features.long_commands && self.administrator.is_done() =>
                {
                    self.administrator.administer("CLIENT KILL USER impatient");
                    self.killed.push(client);
                }
                Some(client) => client.disconnect(&self.node),
                None => {
                    let (mut client, mut workload) = self.connect(UNCHECKED);
                    if self.scenario.features.long_commands {
                        client.administer("AUTH impatient any");
                    }
                    (0..4).for_each(|_| client.plan(workload.next()));
                    self.impatient = Some(client);
                }
            }
        }
    }

    fn check_memory(&mut self) {
        let Some(maxmemory) = self.maxmemory else { return };
        self.node.check_total_memory(maxmemory);
        let (counted, dataset) = (self.node.counted_bytes(), self.node.dataset_bytes());
        assert!(counted <= maxmemory + EXCESS_BYTES_MAX, "{counted} bytes are over {maxmemory}");
        assert!(dataset <= CACHE_BYTES + EXCESS_BYTES_MAX, "the keys take {dataset} bytes");
        self.was_full |= dataset >= CACHE_BYTES / 2;
        assert!(
            !self.was_full || dataset >= CACHE_BYTES / 4,
            "the cache is down to {dataset} bytes"
        );
    }

    /// Waits until all commands, snapshots and invalidations are finished, and no key changes.
    fn settle(&mut self) {
        self.killed
            .drain(..)
            .chain(self.impatient.take())
            .for_each(|client| client.disconnect(&self.node));
        self.run_until("the slow scripts", |run| run.greedy.iter().all(|it| it.0.is_done()));
        let is_synced = |it: &(Replica, u64)| it.0.full_sync().is_some();
        self.run_until("the second sync", |run| run.stalled_replica.iter().all(is_synced));
        let is_saving = |info: Frame| {
            let Frame::Text(text) = info else { panic!("INFO replies {info:?}") };
            let text = String::from_utf8_lossy(&text);
            text.contains("in_progress:1") || text.contains("scheduled:1")
        };
        while is_saving(self.administer("INFO persistence")) {
            self.pause_us(50_000);
        }
        self.node.check_client_account();
        self.maxmemory = None;
        self.administer("CONFIG SET maxmemory 0");
        // Long enough for active expiry to remove the keys with short lives.
        loop {
            let log_end = self.node.log_end();
            self.pause_us(300_000);
            if self.node.log_end() == log_end {
                break;
            }
        }
        // The log can still grow by a PING.
        self.run_until("the stream", |run| {
            run.replicas().all(|it| it.stream_until(run.node.log_end()).is_some())
        });
    }

    fn pause_us(&mut self, us: u64) {
        let until_us = now_us() + us;
        self.run_until("a pause", |_| now_us() >= until_us);
    }

    fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.stalled_replica.iter().map(|it| &it.0).chain([&self.first_replica])
    }

    fn checked_clients(&self) -> impl Iterator<Item = &Client> {
        self.clients.iter().chain(self.greedy.iter().map(|it| &it.0)).chain([&self.administrator])
    }

    /// Checks the finished run, whose snapshot began after the log offset `snapshot_after`.
    fn check(&self, snapshot_after: u64) {
        let end = self.node.log_end();
        let start = self.first_replica.full_sync().expect("it has synced").offset;
        let stream = self.first_replica.stream_until(end).expect("it has the whole log");
        let mut history = History::new(stream, start);
        if self.is_traced {
            history.print();
        }
        history.check_removals(&self.moments, self.scenario.evictable());
        for (number, client) in self.checked_clients().enumerate() {
            history.check_client(client.database, &client.finished, |record, error| {
                error.is_error_with("OOM") && self.may_run_out_of_memory()
                    || is_denial(error)
                        && number == 0
                        && self.write_permission(record) != Some(true)
            });
        }
        self.check_denials();
        self.node.check_accounts();
        self.check_copies(&history, snapshot_after);
        history.check_claims(&[MAIN, FILLED]);
        assert!(self.was_full || self.scenario.policy.is_none(), "the cache was never full");
    }

    /// Compares every copy of the data with the model.
    fn check_copies(&self, history: &History, snapshot_after: u64) {
        let end = self.node.log_end();
        let last = history.state_at(end);
        let data = self.node.data().expect("no stripe stays locked");
        assert_eq!(data.differences(last), [""; 0], "the log differs from the data");
        for replica in self.replicas() {
            let FullSync { offset, rdb, consistent_at } =
                replica.full_sync().expect("it has synced");
            let mut loaded = stored::read_rdb(rdb);
            let needed = units_in(replica.stream_until(*consistent_at).unwrap(), *offset);
            needed.iter().for_each(|unit| unit.apply_to_partial(&mut loaded));
            let differences = loaded.differences(history.state_at(*consistent_at));
            assert_eq!(differences, [""; 0], "the snapshot at {offset} differs from the log");
            let (stream, all) = (replica.stream_until(end), self.first_replica.stream_until(end));
            assert!(all.unwrap().ends_with(stream.unwrap()), "the replicas' streams differ");
        }
        if let Snapshot::Command("SAVE" | "BGSAVE") = self.scenario.snapshot {
            let saved = stored::read_rdb(&std::fs::read("dump.rdb").unwrap());
            assert!(history.has_state_after(snapshot_after, &saved), "the RDB fits no state");
        }
        if self.scenario.appendfsync.is_some() {
            let differences = stored::read_aof(Path::new("appendonlydir")).differences(last);
            assert_eq!(differences, [""; 0], "the AOF differs from the data");
        }
        for (key, cached) in self.clients.iter().flat_map(|client| client.cache.iter().flatten()) {
            assert_eq!(*cached, last.database(MAIN).get(key), "{} is stale", shown(key));
        }
    }

    fn may_run_out_of_memory(&self) -> bool {
        self.scenario.policy.is_some() && self.scenario.evictable() != Evictable::All
    }

    /// Returns whether the user `limited` had the permission to write during an operation, or
    /// `None` if that was being changed.
    fn write_permission(&self, record: &Record) -> Option<bool> {
        let mut is_allowed = true;
        for change in &self.administrator.finished {
            let Operation::Administration(command) = &change.operation else { continue };
            if command[0] != "ACL" || change.sent.time_us > record.answered.time_us {
                continue;
            }
            if change.answered.time_us >= record.sent.time_us {
                return None;
            }
            is_allowed = command[3] == "+@write";
        }
        Some(is_allowed)
    }

    fn check_denials(&self) {
        for record in &self.clients[0].finished {
            if let Operation::Command(command) = &record.operation
                && ["SET", "RPUSH", "BLPOP", "FLUSHDB"].iter().any(|name| command[0] == name)
                && self.write_permission(record) == Some(false)
            {
                assert!(is_denial(&record.replies[0]), "{} is not denied", record.operation);
            }
        }
    }
}

/// Prints the clients' records of a traced run, also if it fails.
impl Drop for Run {
    fn drop(&mut self) {
        for (number, client) in self.clients.iter().enumerate().filter(|_| self.is_traced) {
            for Record { operation, sent, answered, replies, .. } in &client.finished {
                eprintln!("client {number}: {operation} -> {replies:?}, {sent:?} to {answered:?}");
            }
        }
    }
}

fn is_denial(reply: &Frame) -> bool {
    reply.is_error_with("NOPERM") || reply.is_error_with("ACL failure")
}

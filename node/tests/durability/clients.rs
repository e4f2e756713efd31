//! Plain clients that send rate-limited commands, and record their outcomes. They use neither WAIT
//! nor any knowledge of synchronous replication, and never resend a write.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::cache::CacheClient;
use super::deployment::{COMMIT_TIMEOUT_MS, Deployment, MEMBERS};
use super::history::{Call, History, Outcome, Read, Write};
use super::keys::{self, Intent, Keys, Request};
use super::migrator::Migrator;
use crate::common::client::frame;
use crate::common::{Client, Random, Reply, eventually};

/// Long enough that a client sees UNCOMMITTED from a node that runs.
const REPLY_TIMEOUT: Duration = Duration::from_millis(2 * COMMIT_TIMEOUT_MS);

/// The longest pause between a client's pipelines, and its pause after a failure.
const PAUSE_MS: i64 = 50;

/// The error codes which promise that a command did not run.
const REFUSALS: [&str; 11] = [
    "NOREPLICAS",
    "CLUSTERDOWN",
    "READONLY",
    "MOVED",
    "LOADING",
    "MASTERDOWN",
    "EXECABORT",
    "ASK",
    "TRYAGAIN",
    "BUSY",
    NON_LOCAL_KEY,
];

/// The error of a script whose slot has moved since it began. It counts as a refusal, because a
/// script that has written must not get it.
const NON_LOCAL_KEY: &str = "ERR Script attempted to access a non local key";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Habit {
    /// Reads and writes on one member whatever its role, and so stays with a deposed primary.
    Pinned,
    /// Writes, and tries the next member after a failure.
    Writer,
    /// Reads, and so keeps running while the writers wait for their replies.
    Reader,
}

/// Each client starts at the member whose index is its own, modulo the number of members.
const CLIENTS: [Habit; 7] = {
    use Habit::*;
    [Pinned, Pinned, Pinned, Writer, Writer, Reader, Reader]
};

/// The number of operations with each outcome.
pub type Tally = BTreeMap<String, u64>;

/// The clients' progress in a round.
#[derive(Default)]
pub struct Progress {
    acknowledged: [AtomicU64; MEMBERS],
    last_to_acknowledge: AtomicUsize,
    is_healed: AtomicBool,
    is_over: AtomicBool,
}

impl Progress {
    /// Returns the member that last acknowledged a write.
    pub fn primary(&self) -> usize {
        self.last_to_acknowledge.load(Relaxed)
    }

    /// Waits until a member that `counts` has acknowledged a few more writes.
    pub fn wait_for_write(&self, what: &str, counts: impl Fn(usize) -> bool) {
        let total = || -> u64 {
            let members = (0..MEMBERS).filter(|member| counts(*member));
            members.map(|member| self.acknowledged[member].load(Relaxed)).sum()
        };
        // More than can be in flight, so that some were also sent after this call.
        let goal = total() + 20;
        eventually(what, || (total() >= goal).then_some(()));
    }
}

/// The running clients of one round.
pub struct Workload {
    pub progress: Arc<Progress>,
    threads: Vec<JoinHandle<(History, Tally)>>,
    migrator: Option<JoinHandle<u64>>,
}

impl Workload {
    /// Starts clients of the first `hosts` hosts.
    pub fn start(
        deployment: &Deployment,
        hosts: usize,
        keys: Keys,
        random: &mut Random,
    ) -> Workload {
        let (progress, start) = (Arc::<Progress>::default(), Instant::now());
        let spawn = |(number, habit): (usize, Habit)| {
            let client = RecordingClient {
                habit,
                nodes: deployment.hosts[..hosts].iter().map(|it| it.node.address()).collect(),
                node: number % MEMBERS,
                connection: None,
                keys,
                last_value: keys.round * 10_000_000 + number as u64 * 1_000_000,
                random: Random::new(random.next()),
                start,
                progress: Arc::clone(&progress),
                history: History::default(),
                tally: Tally::new(),
            };
            thread::spawn(|| client.run())
        };
        let threads = CLIENTS.into_iter().enumerate().map(spawn).collect();
        Workload { progress, threads, migrator: None }
    }

    /// Also runs `cache` until the round ends.
    pub fn add_cache_client(&mut self, cache: CacheClient) {
        let progress = Arc::clone(&self.progress);
        self.threads.push(thread::spawn(move || {
            let writes = cache.run(|| progress.is_over.load(Relaxed));
            (History::default(), Tally::from([("writes to the full cache".to_owned(), writes)]))
        }));
    }

    /// Also runs `migrator`, until [`Workload::finish_migrations`].
    pub fn add_migrator(&mut self, migrator: Migrator) {
        let progress = Arc::clone(&self.progress);
        self.migrator =
            Some(thread::spawn(move || migrator.run(|| progress.is_healed.load(Relaxed))));
    }

    /// Waits until the slots are back in the shard, and adds their migrations to `total`.
    pub fn finish_migrations(&mut self, total: &mut Tally) {
        self.progress.is_healed.store(true, Relaxed);
        if let Some(migrator) = self.migrator.take() {
            let count = migrator.join().expect("a migration is stuck");
            *total.entry("slot migrations".to_owned()).or_default() += count;
        }
    }

    /// Stops the clients, adds their outcomes to `total`, and returns their history.
    pub fn finish(mut self, total: &mut Tally) -> History {
        self.progress.is_over.store(true, Relaxed);
        let mut merged = History::default();
        for thread in self.threads.drain(..) {
            let (history, tally) = thread.join().expect("a client got an invalid reply");
            merged.writes.extend(history.writes);
            merged.reads.extend(history.reads);
            for (outcome, count) in tally {
                *total.entry(outcome).or_default() += count;
            }
        }
        merged.writes.sort_by_key(|write| write.call.invoked);
        merged
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.progress.is_healed.store(true, Relaxed);
        self.progress.is_over.store(true, Relaxed);
    }
}

struct RecordingClient {
    habit: Habit,
    nodes: Vec<SocketAddr>,
    node: usize,
    connection: Option<Client>,
    keys: Keys,
    last_value: u64,
    random: Random,
    start: Instant,
    progress: Arc<Progress>,
    history: History,
    tally: Tally,
}

impl RecordingClient {
    fn run(mut self) -> (History, Tally) {
        while !self.progress.is_over.load(Relaxed) {
            let pause_ms = if self.send_pipeline() {
                self.random.between(0, PAUSE_MS)
            } else if self.habit == Habit::Pinned {
                2 * PAUSE_MS
            } else {
                (self.node, self.connection) = ((self.node + 1) % self.nodes.len(), None);
                PAUSE_MS
            };
            thread::sleep(Duration::from_millis(pause_ms as u64));
        }
        (self.history, self.tally)
    }

    /// Returns whether the node has answered all requests as a primary.
    fn send_pipeline(&mut self) -> bool {
        let connect = || Client::try_connect(self.nodes[self.node]).ok();
        let Some(client) = self.connection.take().or_else(connect) else { return false };
        client.set_read_timeout(REPLY_TIMEOUT);
        let depth = if self.random.one_in(4) { 3 } else { 1 };
        let requests: Vec<Request> = (0..depth).map(|_| self.next_request()).collect();
        let bytes: Vec<u8> =
            requests.iter().flat_map(|it| &it.commands).flat_map(|it| frame(it)).collect();

        let (mut client, invoked) = (client, self.start.elapsed());
        let mut is_open = client.try_send(&bytes).is_ok();
        let mut has_succeeded = true;
        for request in requests {
            let mut reply = None;
            for _ in &request.commands {
                reply = if is_open { client.try_read().ok() } else { None };
                is_open = reply.is_some();
            }
            let call = Call { node: self.node, invoked, completed: self.start.elapsed() };
            has_succeeded &= self.record(request.intent, call, reply);
        }
        self.connection = is_open.then_some(client);
        has_succeeded
    }

    fn next_request(&mut self) -> Request {
        if self.habit == Habit::Reader || self.habit == Habit::Pinned && self.random.one_in(3) {
            return self.keys.read(&mut self.random);
        }
        if self.random.one_in(6) {
            return self.keys.rewrite(&mut self.random);
        }
        self.last_value += 1;
        self.keys.write(self.last_value, &mut self.random)
    }

    /// Records an operation, whose `reply` is `None` after a timeout or a connection error. Returns
    /// whether a primary has served it.
    fn record(&mut self, intent: Intent, call: Call, reply: Option<Reply>) -> bool {
        let result = match &reply {
            None => Err("no reply"),
            Some(Reply::Error(text)) if text.starts_with(NON_LOCAL_KEY) => Err(NON_LOCAL_KEY),
            Some(Reply::Error(text)) => match text.split(' ').next().unwrap_or_default() {
                code if code == "UNCOMMITTED" || REFUSALS.contains(&code) => Err(code),
                _ => panic!("unexpected error from host {}: {text}", call.node),
            },
            Some(reply) => Ok(reply),
        };
        let (label, is_served) = match intent {
            Intent::Write { value, keys } => {
                let (label, outcome) = match result {
                    Ok(reply) => {
                        if let Some(count) = self.progress.acknowledged.get(call.node) {
                            count.fetch_add(1, Relaxed);
                            self.progress.last_to_acknowledge.store(call.node, Relaxed);
                        }
                        let lengths = keys::lengths(&keys, reply);
                        ("writes acknowledged".to_owned(), Outcome::Acknowledged(lengths))
                    }
                    Err(code) if REFUSALS.contains(&code) => {
                        (format!("writes refused, {code}"), Outcome::Refused)
                    }
                    Err(code) => (format!("writes indeterminate, {code}"), Outcome::Indeterminate),
                };
                self.history.writes.push(Write { call, value, keys, outcome });
                (label, result.is_ok())
            }
            Intent::Read(key) => match result.map(keys::observation) {
                Ok(Some((length, last))) => {
                    self.history.reads.push(Read { call, key, length, last });
                    ("reads checked".to_owned(), true)
                }
                Ok(None) => ("reads ignored, from a replica".to_owned(), false),
                Err(code) => (format!("reads failed, {code}"), false),
            },
            Intent::Rewrite(key) => match result.map(|reply| keys::length(key, reply)) {
                Ok(length) => {
                    self.history.reads.push(Read { call, key, length, last: None });
                    ("rewrites checked".to_owned(), true)
                }
                Err(code) => (format!("rewrites failed, {code}"), false),
            },
        };
        *self.tally.entry(label).or_default() += 1;
        is_served
    }
}

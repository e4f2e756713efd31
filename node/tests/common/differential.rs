//! Differential testing: sends the same random command sequence to a Ringfort node and to Debian's
//! redis-server. All replies and the final data digests must match.
//!
//! Only legitimate differences are normalised: the order of KEYS, the result of RANDOMKEY, running
//! TTLs, and the delivery times of stream entries. A failure prints the seed, the length of the
//! failing prefix, and the shortest failing sequence found by removing commands.

use std::io;
use std::time::{SystemTime, UNIX_EPOCH};

use super::client::{Client, show};
use super::node::{Node, Start};
use super::random::Random;
use super::reply::Reply;
use super::stream_commands::{without_counts, without_idle_times, without_times};
use super::words::{Word, words};

/// One step of a generated test sequence: a command, and the index of the connection that sends it.
#[derive(Clone)]
pub struct SequenceStep {
    pub connection: usize,
    pub words: Vec<Word>,
}

pub type Generator = fn(&mut Random, usize) -> Vec<SequenceStep>;

/// The number of connections that a generated command sequence may use.
pub const CONNECTIONS: usize = 2;

/// The name of a pseudo-command in generated test sequences. The test harness replaces it with a
/// full SCAN iteration that uses the given options.
pub const SCAN_ALL: &str = "SCAN-ALL";

/// The number of commands between two comparisons of the servers' DEBUG DIGEST.
const DIGEST_EVERY: usize = 500;

/// Runs `seeds` sequences of `steps` commands from `generator` against Redis and a node with
/// `workers` workers, and panics on any difference. `name` labels the failure message.
///
/// `RINGFORT_SEED=n` runs only that seed; `RINGFORT_SEEDS=n` runs `n` seeds.
pub fn compare(name: &str, workers: usize, seeds: u64, steps: usize, generator: Generator) {
    let ours = Start::ringfort(workers).node();
    let name = format!("{name}, {workers} shards");
    let system = SystemUnderTest { front: &ours, data: &ours };
    compare_nodes(&name, &system, seeds, steps, generator);
    // A handler must change nothing before it finds its command long.
    super::replication::config_set(&ours, "long-command-threshold", "0");
    compare_nodes(&format!("{name}, long commands"), &system, 1, steps, generator);
}

/// The system under test: `front` receives the commands and `data` stores the keys. They differ
/// when testing a proxy.
pub struct SystemUnderTest<'n> {
    pub front: &'n Node,
    pub data: &'n Node,
}

/// Like [`compare`], runs generated command sequences against Redis and Ringfort and panics on any
/// difference, but uses Ringfort nodes that are already running.
pub fn compare_nodes(
    name: &str,
    ours: &SystemUnderTest,
    seeds: u64,
    steps: usize,
    generator: Generator,
) {
    compare_with_peer(name, ours, &Start::redis().node(), seeds, steps, generator);
}

/// Like [`compare_nodes`], but with `theirs` as the reference instead of Debian's redis-server.
pub fn compare_with_peer(
    name: &str,
    ours: &SystemUnderTest,
    theirs: &Node,
    seeds: u64,
    steps: usize,
    generator: Generator,
) {
    let number =
        |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let range = match (number("RINGFORT_SEED"), number("RINGFORT_SEEDS")) {
        (Some(seed), _) => seed..seed + 1,
        (None, count) => 1..1 + count.unwrap_or(super::scaled(seeds as usize) as u64),
    };
    for seed in range {
        let sequence = generator(&mut Random::new(seed), steps);
        if let Err(difference) = play(ours, theirs, &sequence) {
            panic!("{}", describe(name, seed, ours, theirs, &sequence, difference));
        }
    }
}

struct Difference {
    /// The index of the command in the test sequence at which Ringfort's reply differed from
    /// Redis's, or after which their data digests differed.
    step: usize,
    what: String,
    lost: bool,
}

fn play(
    ours: &SystemUnderTest,
    theirs: &Node,
    sequence: &[SequenceStep],
) -> Result<(), Difference> {
    let mut their_side = Side::reset(theirs, theirs).expect("connect to redis-server");
    let mut our_side = Side::reset(ours.front, ours.data).map_err(|error| {
        let what = format!("the node is unreachable before the first command: {error}");
        Difference { step: 0, what, lost: true }
    })?;
    for (step, SequenceStep { connection, words }) in sequence.iter().enumerate() {
        let expected = their_side.execute(*connection, words);
        let expected =
            expected.unwrap_or_else(|error| panic!("redis-server, {}: {error}", show(words)));
        let got = match our_side.execute(*connection, words) {
            Ok(reply) => reply,
            Err(error) => {
                return Err(Difference { step, what: format!("no reply: {error}"), lost: true });
            }
        };
        if !same(words, &expected, &got) {
            let what = format!("expected {expected}\n       got {got}");
            return Err(Difference { step, what, lost: false });
        }
        if step + 1 == sequence.len() || (step + 1) % DIGEST_EVERY == 0 {
            if their_side.digest() == our_side.digest() {
                continue;
            }
            // An expired key is part of the digest until it is accessed, so access all keys and
            // retry.
            let keys = differing_keys(&mut their_side.observer, &mut our_side.observer);
            let (expected, got) = (their_side.digest(), our_side.digest());
            if expected != got {
                let what = format!(
                    "DEBUG DIGEST differs after this step: expected {expected}, got {got}, keys {keys:?}"
                );
                return Err(Difference { step, what, lost: false });
            }
        }
    }
    Ok(())
}

struct Side {
    connections: Vec<Client>,
    /// A connection for inspecting the server, which the generated commands do not use. It is never
    /// in a transaction and always uses database 0.
    observer: Client,
}

impl Side {
    fn reset(node: &Node, data: &Node) -> io::Result<Side> {
        let mut observer = Client::try_connect(data.address())?;
        observer.try_call(&["FLUSHALL"])?;
        let connections = (0..CONNECTIONS).map(|_| Client::try_connect(node.address()));
        Ok(Side { connections: connections.collect::<io::Result<_>>()?, observer })
    }

    fn execute(&mut self, connection: usize, words: &[Word]) -> io::Result<Reply> {
        // Encoding settings must reach the node that stores the data, not a proxy.
        let is_about_data = words[0].eq_ignore_ascii_case(b"CONFIG");
        execute(
            if is_about_data { &mut self.observer } else { &mut self.connections[connection] },
            words,
        )
    }

    fn digest(&mut self) -> Reply {
        self.observer.run("DEBUG DIGEST")
    }
}

/// Sends one step's command, or performs a [`SCAN_ALL`].
pub fn execute(client: &mut Client, words: &[Word]) -> io::Result<Reply> {
    if words[0] != SCAN_ALL.as_bytes() {
        return client.try_call(words);
    }
    let mut found = Vec::new();
    let mut cursor = b"0".to_vec();
    loop {
        let mut call = words![b"SCAN".as_slice(), cursor.as_slice()];
        call.extend_from_slice(&words[1..]);
        let reply = client.try_call(&call)?;
        let Reply::Array(parts) = &reply else {
            return Ok(reply);
        };
        found.extend_from_slice(parts[1].members());
        cursor = parts[0].text().into_bytes();
        if cursor == b"0" {
            found.sort();
            found.dedup();
            return Ok(Reply::Array(found));
        }
    }
}

/// Compares the first 16 databases of two servers, and returns a description of each key whose
/// value or TTL differs, with its database number.
fn differing_keys(theirs: &mut Client, ours: &mut Client) -> Vec<String> {
    let mut found = Vec::new();
    for database in 0..16 {
        let select = format!("SELECT {database}");
        theirs.run(&select);
        ours.run(&select);
        let mut keys =
            [theirs.run("KEYS *"), ours.run("KEYS *")].map(|keys| keys.members().to_vec()).concat();
        keys.sort();
        keys.dedup();
        for key in keys {
            let Reply::Bulk(name) = &key else { continue };
            let digest = |client: &mut Client| {
                let ask = |word: &str| [word.as_bytes().to_vec(), name.clone()];
                let value = client.call(&[&b"DEBUG"[..], b"DIGEST-VALUE", name]);
                (value, client.call(&ask("PTTL")).integer() / 10_000)
            };
            let (expected, got) = (digest(theirs), digest(ours));
            if expected != got {
                found.push(format!("{database}:{key} {expected:?} {got:?}"));
            }
        }
    }
    theirs.run("SELECT 0");
    ours.run("SELECT 0");
    found
}

pub fn same(words: &[Word], expected: &Reply, got: &Reply) -> bool {
    let name = words[0].to_ascii_uppercase();
    match (name.as_slice(), expected, got) {
        (b"KEYS", Reply::Array(expected), Reply::Array(got)) => sorted(expected) == sorted(got),
        (b"RANDOMKEY", Reply::Bulk(_), Reply::Bulk(_)) => true,
        // The order of a large hash is implementation-specific.
        (b"HKEYS" | b"HVALS", Reply::Array(expected), Reply::Array(got)) => {
            sorted(expected) == sorted(got)
        }
        (b"HGETALL", Reply::Array(expected), Reply::Array(got)) => {
            sorted_pairs(expected) == sorted_pairs(got)
        }
        (b"HSCAN", Reply::Array(expected), Reply::Array(got)) => {
            expected[0] == got[0]
                && sorted_pairs(expected[1].members()) == sorted_pairs(got[1].members())
        }
        // The order of a set is implementation-specific.
        (
            b"SMEMBERS" | b"SINTER" | b"SUNION" | b"SDIFF" | b"SPOP" | b"SRANDMEMBER",
            Reply::Array(expected),
            Reply::Array(got),
        ) => sorted(expected) == sorted(got),
        (b"SSCAN", Reply::Array(expected), Reply::Array(got)) => {
            expected[0] == got[0] && sorted(expected[1].members()) == sorted(got[1].members())
        }
        (b"HRANDFIELD", Reply::Bulk(_), Reply::Bulk(_)) => true,
        (b"HRANDFIELD", Reply::Array(expected), Reply::Array(got)) => expected.len() == got.len(),
        (b"TTL" | b"PTTL", Reply::Integer(expected), Reply::Integer(got)) => near(*expected, *got),
        // Far-future absolute times are compared exactly. Times within a year come from a relative
        // TTL and are compared with a tolerance.
        (b"EXPIRETIME" | b"PEXPIRETIME", Reply::Integer(expected), Reply::Integer(got)) => {
            let unit = if name[0] == b'P' { 1 } else { 1000 };
            let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64;
            let soon = expected.saturating_mul(unit) < now_ms + 366 * 86_400_000;
            if soon { near(*expected, *got) } else { expected == got }
        }
        (b"XINFO" | b"XPENDING", ..) => {
            without_counts(&without_times(expected)) == without_counts(&without_times(got))
        }
        (b"XREADGROUP", ..) => without_idle_times(expected) == without_idle_times(got),
        _ => expected == got,
    }
}

fn sorted(members: &[Reply]) -> Vec<Reply> {
    let mut members = members.to_vec();
    members.sort();
    members
}

/// Groups the elements of a flat array reply, such as HGETALL's, into field-value pairs and sorts
/// the pairs.
fn sorted_pairs(members: &[Reply]) -> Vec<&[Reply]> {
    let mut pairs: Vec<&[Reply]> = members.chunks(2).collect();
    pairs.sort();
    pairs
}

/// Returns true if two servers' TTLs or expiry times, in seconds or milliseconds, differ by at most
/// 1% and at most 5,000, which allows for the delay between the servers. -1 and -2 must match
/// exactly.
fn near(expected: i64, got: i64) -> bool {
    if expected < 0 || got < 0 {
        expected == got
    } else {
        (expected - got).abs() <= 5000.min(expected / 100)
    }
}

fn describe(
    name: &str,
    seed: u64,
    ours: &SystemUnderTest,
    theirs: &Node,
    sequence: &[SequenceStep],
    difference: Difference,
) -> String {
    let mut text = format!(
        "{name}, RINGFORT_SEED={seed}: step {} differs\n{}\n       {}\n",
        difference.step,
        show(&sequence[difference.step].words),
        difference.what
    );
    let failing = &sequence[..=difference.step];
    // A node that has stopped responding cannot be used for shrinking, so show the last commands.
    let short = if difference.lost {
        failing[failing.len().saturating_sub(20)..].to_vec()
    } else {
        shrink(ours, theirs, failing)
    };
    text.push_str(&format!("shortest sequence found ({} commands):\n", short.len()));
    for step in &short {
        let line: String = show(&step.words).chars().take(1500).collect();
        text.push_str(&format!("  {}> {line}\n", step.connection));
    }
    if let Err(again) = play(ours, theirs, &short) {
        text.push_str(&format!("       {}\n", again.what));
    }
    text
}

/// Returns a shorter command sequence on which Ringfort still differs from Redis. Removes ever
/// shorter runs of commands from `failing` and replays the rest, with a bounded number of attempts.
/// This is Zeller's delta debugging, without its second half.
fn shrink(ours: &SystemUnderTest, theirs: &Node, failing: &[SequenceStep]) -> Vec<SequenceStep> {
    let mut sequence = failing.to_vec();
    let mut run = sequence.len() / 2;
    let mut tries = 0;
    while run > 0 && tries < 600 {
        let mut start = 0;
        let mut shorter = false;
        while start + run < sequence.len() && tries < 600 {
            tries += 1;
            let mut candidate = sequence.clone();
            candidate.drain(start..start + run);
            match play(ours, theirs, &candidate) {
                Err(difference) if !difference.lost => {
                    candidate.truncate(difference.step + 1);
                    sequence = candidate;
                    shorter = true;
                }
                _ => start += run,
            }
        }
        if !shorter || run > 1 {
            run /= 2;
        }
    }
    sequence
}

/// A sequence of test commands under construction (not a Lua script). It tracks which connections
/// have an open transaction.
pub struct Script {
    steps: Vec<SequenceStep>,
    in_transaction: [bool; CONNECTIONS],
}

impl Script {
    pub fn new() -> Script {
        Script { steps: Vec::new(), in_transaction: [false; CONNECTIONS] }
    }

    pub fn len(&self) -> usize {
        self.steps.len()
    }

    pub fn push(&mut self, connection: usize, words: Vec<Word>) {
        match words[0].to_ascii_uppercase().as_slice() {
            b"MULTI" => self.in_transaction[connection] = true,
            b"EXEC" | b"DISCARD" | b"RESET" => self.in_transaction[connection] = false,
            _ => {}
        }
        self.steps.push(SequenceStep { connection, words });
    }

    /// Returns true if the connection is inside MULTI, so that its commands are only queued.
    pub fn queues(&self, connection: usize) -> bool {
        self.in_transaction[connection]
    }

    /// Closes any open transaction with EXEC and returns the sequence.
    pub fn finish(mut self) -> Vec<SequenceStep> {
        for connection in 0..CONNECTIONS {
            if self.queues(connection) {
                self.push(connection, words!["EXEC"]);
            }
        }
        self.steps
    }
}

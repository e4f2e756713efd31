//! Tests which writes the AOF preserves when a node is killed under load.
//!
//! Each client has its own keys and a model of them. A connection's commands take effect in order,
//! so after a crash its keys must match the model after the last acknowledged command, or after a
//! later command that was sent.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use crate::common::append_only::{aof_directory, appending, files, kill};
use crate::common::client::frame;
use crate::common::disk::{lose_unsynced, on_faulty_disk};
use crate::common::{Client, Node, Random, Reply, eventually, scaled};

const ROUNDS: usize = 100;
const ROUNDS_MAX: usize = 5 * ROUNDS;
const CLIENTS: usize = 4;

/// The number of keys that each client of the AOF crash test writes, per kind of value.
const KEYS: usize = 3;

#[test]
fn acknowledged_writes_survive_a_kill_with_everysec() {
    kill_often("everysec", Crash::Kill, 1);
}

#[test]
fn acknowledged_writes_survive_a_kill_with_always() {
    kill_often("always", Crash::Kill, 2);
}

#[test]
fn acknowledged_writes_survive_a_kill_without_fsync() {
    kill_often("no", Crash::Kill, 3);
}

#[test]
fn acknowledged_writes_survive_power_loss_with_always() {
    kill_often("always", Crash::PowerCut, 4);
}

#[test]
fn power_loss_leaves_a_consistent_prefix_with_everysec() {
    kill_often("everysec", Crash::PowerCut, 5);
}

#[derive(PartialEq)]
enum Crash {
    Kill,
    /// Simulates power loss: kills the node and also truncates the AOF at a random byte of its
    /// unsynced tail.
    PowerCut,
}

fn kill_often(appendfsync: &str, crash: Crash, seed: u64) {
    let mut random = Random::new(seed);
    let mut node = match crash {
        Crash::Kill => appending(appendfsync).in_memory().node(),
        Crash::PowerCut => on_faulty_disk(appending(appendfsync)).node(),
    };
    let mut writers: Vec<Writer> =
        (0..CLIENTS).map(|number| Writer::new(number, random.next())).collect();
    let mut before = 0;
    let mut rewrites_cut_short = 0;
    for round in 0..ROUNDS_MAX {
        // A rewrite takes milliseconds, so on a fast machine few kills interrupt one.
        if round >= scaled(ROUNDS) && rewrites_cut_short > 0 {
            break;
        }
        let mut written = write_and_kill(&mut node, &mut writers, &mut random, round % 2 == 1);
        rewrites_cut_short += usize::from(files(&aof_directory(&node)).len() > 2);
        let is_cut = crash == Crash::PowerCut && lose_unsynced(&node, Some(&mut random)) > 0;
        if is_cut && appendfsync != "always" {
            // No reply since startup guaranteed durability.
            written.iter_mut().for_each(|written| written.answered = 0);
        }
        node.restart_without_retry();
        let mut client = node.connect();
        let place = format!("appendfsync {appendfsync}, seed {seed}, round {round}");
        for (writer, written) in writers.iter_mut().zip(&written) {
            writer.compare(&mut client, written, &place);
        }
        // All clients increment these two keys together, atomically.
        let counts = client.run("MGET left right");
        let [left, right] = counts.members() else { unreachable!("two keys") };
        assert_eq!(left, right, "{place}: a transaction or script was partially applied");
        let count = if left.is_nothing() { 0 } else { left.number() as usize };
        let counted = |commands: &[Command]| {
            commands.iter().filter(|command| matches!(command, Command::CountBoth(_))).count()
        };
        let answered: usize =
            written.iter().map(|one| counted(&one.commands[..one.answered])).sum();
        let sent: usize = written.iter().map(|one| counted(&one.commands)).sum();
        let expected = before + answered..=before + sent;
        assert!(expected.contains(&count), "{place}: {count} is not in {expected:?}");
        before = count;
    }
    assert!(rewrites_cut_short > 0, "no rewrite was in progress when the node was killed");
}

/// Runs all writers and kills the node at a random moment, after starting a rewrite if `rewrites`
/// is set. Returns the commands that each writer sent.
fn write_and_kill(
    node: &mut Node,
    writers: &mut [Writer],
    random: &mut Random,
    rewrites: bool,
) -> Vec<Written> {
    let answered = AtomicUsize::new(0);
    let enough = random.below(500);
    let rewrites_at = random.below(enough + 1);
    let more = Duration::from_micros(random.below(5000) as u64);
    thread::scope(|scope| {
        let threads: Vec<_> = writers
            .iter_mut()
            .map(|writer| {
                let (client, answered) = (node.connect(), &answered);
                scope.spawn(move || writer.write(client, answered))
            })
            .collect();
        let wait_for = |count| {
            eventually("commands are acknowledged", || {
                (answered.load(Relaxed) >= count).then_some(())
            })
        };
        if rewrites {
            wait_for(rewrites_at);
            assert!(!node.connect().run("BGREWRITEAOF").is_error());
        }
        wait_for(enough);
        // The exact moment of the kill does not matter.
        thread::sleep(more);
        kill(node);
        threads.into_iter().map(|thread| thread.join().expect("a client")).collect()
    })
}

#[derive(Clone, Debug)]
enum Command {
    Set(usize, String),
    Count(usize),
    Push(usize, String),
    SetField(usize, usize, String),
    Delete(WorkloadKind, usize),
    Expire(WorkloadKind, usize),
    /// A test write that sets two of the client's keys to this value atomically, in a transaction
    /// or a script.
    SetBoth(By, String),
    /// A test write that atomically increments the two counters that all clients share, in a
    /// transaction or a script.
    CountBoth(By),
}

#[derive(Clone, Copy, Debug)]
enum By {
    Transaction,
    Script,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum WorkloadKind {
    String,
    Count,
    List,
    Hash,
    Both,
}

const KINDS: [WorkloadKind; 5] = [
    WorkloadKind::String,
    WorkloadKind::Count,
    WorkloadKind::List,
    WorkloadKind::Hash,
    WorkloadKind::Both,
];

/// A key's state in the AOF crash test: its value as a list of strings (one for a string, or a
/// list's elements, or a hash's values), and whether it has a TTL.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Value {
    parts: Vec<String>,
    expires: bool,
}

type Keys = BTreeMap<(WorkloadKind, usize), Value>;

/// The commands that a client sent before one crash, and how many of them were acknowledged.
struct Written {
    commands: Vec<Command>,
    answered: usize,
}

struct Writer {
    number: usize,
    random: Random,
    keys: Keys,
}

impl Writer {
    fn new(number: usize, seed: u64) -> Writer {
        Writer { number, random: Random::new(seed), keys: Keys::new() }
    }

    /// Sends random writes until the connection closes, and returns them. Adds each acknowledged
    /// write to `all_answered`, a counter that all writers share.
    fn write(&mut self, mut client: Client, all_answered: &AtomicUsize) -> Written {
        let mut written = Written { commands: Vec::new(), answered: 0 };
        loop {
            let next: Vec<Command> =
                (0..1 + self.random.below(8)).map(|_| self.command()).collect();
            let lines: Vec<_> = next.iter().map(|command| self.lines(command)).collect();
            written.commands.extend(next);
            let bytes: Vec<u8> = lines.iter().flatten().flat_map(|line| frame(line)).collect();
            if client.try_send(&bytes).is_err() {
                return written;
            }
            for lines in lines {
                for line in lines {
                    let Ok(reply) = client.try_read() else { return written };
                    assert!(!reply.is_error(), "{line:?}: {reply}");
                }
                written.answered += 1;
                all_answered.fetch_add(1, Relaxed);
            }
        }
    }

    fn command(&mut self) -> Command {
        let random = &mut self.random;
        let (key, text) = (random.below(KEYS), format!("{:x}", random.next()));
        let by = *random.pick(&[By::Transaction, By::Script]);
        let kind = *random.pick(&KINDS);
        match random.below(16) {
            // Larger than a page, so a killed process may have written only part of it.
            0 => Command::Set(key, text.repeat(1 + random.below(4000))),
            1..=3 => Command::Set(key, text),
            4 | 5 => Command::Count(key),
            6 | 7 => Command::Push(key, text),
            8 | 9 => Command::SetField(key, random.below(5), text),
            10 | 11 => Command::SetBoth(by, text),
            12 | 13 => Command::CountBoth(by),
            14 => Command::Delete(kind, key),
            _ => Command::Expire(kind, key),
        }
    }

    fn key(&self, kind: WorkloadKind, key: usize) -> String {
        format!("{}:{kind:?}:{key}", self.number)
    }

    fn lines(&self, command: &Command) -> Vec<Vec<String>> {
        let words = |words: &[&str]| words.iter().map(|word| word.to_string()).collect();
        let key = |kind, key| self.key(kind, key);
        let both = |by: By, [left, right]: [&str; 2], name: &str, value: &str| match by {
            By::Transaction => {
                let line = |key| {
                    let line: Vec<&str> = [name, key, value].into();
                    words(&line[..if value.is_empty() { 2 } else { 3 }])
                };
                vec![words(&["MULTI"]), line(left), line(right), words(&["EXEC"])]
            }
            By::Script => {
                let script = "for _, key in ipairs(KEYS) do redis.call(unpack(ARGV[2] == '' and \
                              {ARGV[1], key} or {ARGV[1], key, ARGV[2]})) end return 1";
                vec![words(&["EVAL", script, "2", left, right, name, value])]
            }
        };
        match command {
            Command::Set(at, text) => vec![words(&["SET", &key(WorkloadKind::String, *at), text])],
            Command::Count(at) => vec![words(&["INCR", &key(WorkloadKind::Count, *at)])],
            Command::Push(at, text) => vec![words(&["LPUSH", &key(WorkloadKind::List, *at), text])],
            Command::SetField(at, field, text) => {
                vec![words(&["HSET", &key(WorkloadKind::Hash, *at), &field.to_string(), text])]
            }
            Command::Delete(kind, at) => vec![words(&["DEL", &key(*kind, *at)])],
            Command::Expire(kind, at) => vec![words(&["EXPIRE", &key(*kind, *at), "10000"])],
            Command::SetBoth(by, text) => {
                both(*by, [&key(WorkloadKind::Both, 0), &key(WorkloadKind::Both, 1)], "SET", text)
            }
            Command::CountBoth(by) => both(*by, ["left", "right"], "INCR", ""),
        }
    }

    /// Checks this writer's keys after a crash. Asserts that the keys, read through `client`, match
    /// the in-memory model after the last acknowledged command in `written`, or after a later one
    /// that was sent. Advances the model to that state. `place` labels the failure message.
    fn compare(&mut self, client: &mut Client, written: &Written, place: &str) {
        let found = self.read(client);
        let (answered, open) = written.commands.split_at(written.answered);
        answered.iter().for_each(|command| apply(&mut self.keys, command));
        let expected = self.keys.clone();
        for command in open {
            if self.keys == found {
                return;
            }
            apply(&mut self.keys, command);
        }
        if self.keys == found {
            return;
        }
        for kind in KINDS {
            for at in 0..KEYS {
                let (expected, found) = (expected.get(&(kind, at)), found.get(&(kind, at)));
                if expected != found {
                    eprintln!("{}: expected {expected:?}, found {found:?}", self.key(kind, at));
                }
            }
        }
        panic!(
            "{place}, client {}: the keys above differ; unacknowledged commands: {open:?}",
            self.number
        );
    }

    fn read(&self, client: &mut Client) -> Keys {
        let mut found = Keys::new();
        for kind in KINDS {
            for at in 0..KEYS {
                let key = self.key(kind, at);
                let reply = match kind {
                    WorkloadKind::List => client.call(&["LRANGE", &key, "0", "-1"]),
                    WorkloadKind::Hash => {
                        let fields: Vec<String> = (0..5).map(|field| field.to_string()).collect();
                        let mut line = vec!["HMGET", &key];
                        line.extend(fields.iter().map(String::as_str));
                        client.call(&line)
                    }
                    _ => client.call(&["GET", &key]),
                };
                let parts = match &reply {
                    Reply::Array(members) => members.iter().map(part).collect(),
                    one => vec![part(one)],
                };
                if parts.iter().any(|part| !part.is_empty()) {
                    let expires = client.call(&["TTL", &key]).integer() >= 0;
                    found.insert((kind, at), Value { parts, expires });
                }
            }
        }
        found
    }
}

fn part(reply: &Reply) -> String {
    if reply.is_nothing() { String::new() } else { reply.text() }
}

/// Applies a test write to `keys`, the in-memory model of the values that one client's keys should
/// have.
fn apply(keys: &mut Keys, command: &Command) {
    fn value(keys: &mut Keys, kind: WorkloadKind, at: usize, parts: usize) -> &mut Value {
        let empty = || Value { parts: vec![String::new(); parts], expires: false };
        keys.entry((kind, at)).or_insert_with(empty)
    }
    let one = |text: &String| Value { parts: vec![text.clone()], expires: false };
    match command {
        Command::Set(at, text) => drop(keys.insert((WorkloadKind::String, *at), one(text))),
        Command::Count(at) => {
            let count = &mut value(keys, WorkloadKind::Count, *at, 1).parts[0];
            *count = (count.parse().unwrap_or(0) + 1).to_string();
        }
        Command::Push(at, text) => {
            value(keys, WorkloadKind::List, *at, 0).parts.insert(0, text.clone())
        }
        Command::SetField(at, field, text) => {
            value(keys, WorkloadKind::Hash, *at, 5).parts[*field].clone_from(text);
        }
        Command::SetBoth(_, text) => {
            (0..2).for_each(|at| drop(keys.insert((WorkloadKind::Both, at), one(text))));
        }
        Command::CountBoth(_) => {}
        Command::Delete(kind, at) => drop(keys.remove(&(*kind, *at))),
        Command::Expire(kind, at) => {
            if let Some(value) = keys.get_mut(&(*kind, *at)) {
                value.expires = true;
            }
        }
    }
}

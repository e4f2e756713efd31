//! Checks that the groups' Lua scripts behave on a real node as the simulation's model of them
//! does.
//!
//! Random commands are sent to both a `redis-server` and the simulation's `tables`, and the replies
//! are compared. Leases expire either immediately or never, so clocks do not matter.

#[path = "../src/groups/simulation/tables.rs"]
mod tables;

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ringfort_resp::encode::write_command;
use ringfort_resp::{ReplyLimits, ReplyParser, Value};
use ringfort_routing::groups::scripts::{
    self, Changed, Expected, Lease, LeaseRole, Survey, TableVersion,
};
use ringfort_routing::groups::{Epoch, Group, Location, MoveStage, Slot, SlotRecord};
use ringfort_simulation::Random;
use tables::Tables;

/// A `redis-server` process for a test, with a connection to it. The process is killed on drop.
struct Redis {
    process: Child,
    stream: TcpStream,
    parser: ReplyParser,
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Redis {
    fn start() -> Redis {
        let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
        let address = free.expect("a free port");
        let port = address.port().to_string();
        let mut command = Command::new("redis-server");
        command.args(["--port", &port, "--bind", "127.0.0.1", "--save", "", "--appendonly", "no"]);
        let mut process =
            command.stdout(Stdio::null()).spawn().expect("redis-server is installed (make tools)");
        let start = Instant::now();
        loop {
            match TcpStream::connect(address) {
                Ok(stream) => {
                    let parser = ReplyParser::new(ReplyLimits::default());
                    return Redis { process, stream, parser };
                }
                Err(error) if start.elapsed() > Duration::from_secs(10) => {
                    let _ = process.kill();
                    panic!("no redis-server after ten seconds: {error}");
                }
                Err(_) => std::thread::sleep(Duration::from_millis(5)),
            }
        }
    }

    fn ask(&mut self, command: &[Vec<u8>]) -> Value {
        self.ask_in_time(command).1
    }

    /// Sends TIME and then `command` to the test's `redis-server`. Returns that time in Unix
    /// milliseconds, and the command's reply.
    fn ask_in_time(&mut self, command: &[Vec<u8>]) -> (u64, Value) {
        let mut bytes = b"TIME\r\n".to_vec();
        write_command(&mut bytes, command.iter().map(Vec::as_slice));
        self.stream.write_all(&bytes).expect("redis-server accepts commands");
        let mut buffer = [0; 1 << 16];
        let mut replies = Vec::new();
        loop {
            let length = self.stream.read(&mut buffer).expect("it answers");
            assert!(length > 0, "redis-server has exited");
            let mut data = &buffer[..length];
            while let Some(reply) = self.parser.next(&mut data).expect("a reply") {
                replies.push(reply);
            }
            if replies.len() == 2 {
                let reply = replies.pop().expect("there are two replies");
                let part = |at: usize| -> u64 {
                    let part = replies[0].members()[at].bytes().expect("a time has two parts");
                    std::str::from_utf8(part).expect("digits").parse().expect("a number")
                };
                return (part(0) * 1000 + part(1) / 1000, reply);
            }
        }
    }

    fn ask_words(&mut self, words: &str) -> Value {
        let words: Vec<Vec<u8>> = words.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        self.ask(&words)
    }
}

fn any_slot(random: &mut Random) -> Slot {
    Slot::new(random.below(4) as u16).expect("a valid slot number")
}

fn any_epoch(random: &mut Random) -> Epoch {
    (0..=random.below(6)).fold(Epoch::default(), |epoch, _| epoch.after(epoch, 7))
}

fn any_record(random: &mut Random) -> SlotRecord {
    let mut group = || Group::new(random.below(3) as u16).expect("a valid group number");
    let from = group();
    let to = group();
    let place = match random.below(5) {
        0 => Location::At(from),
        1 => Location::Between { stage: MoveStage::Leaving, from, to },
        2 => Location::Between { stage: MoveStage::Closing, from, to },
        3 => Location::Between { stage: MoveStage::Reversing, from, to },
        _ => Location::Between { stage: MoveStage::Moving, from, to },
    };
    SlotRecord { epoch: any_epoch(random), place }
}

const FOREVER_MS: u64 = 3_600_000;

/// A real Redis node that runs the proxy's Lua scripts, and the simulation's model of it. They
/// should differ only in the names of their slot table incarnations (`lives`).
struct Pair {
    redis: Redis,
    tables: Tables,
    keys: BTreeSet<Vec<u8>>,
    lives: [String; 2],
    number: u64,
}

impl Pair {
    /// Sends the same command to the real node and its model, and returns both replies. `command`
    /// builds it from each side's slot table incarnation name.
    fn ask(&mut self, command: impl Fn(&str) -> Vec<Vec<u8>>) -> [Value; 2] {
        let (now_ms, theirs) = self.redis.ask_in_time(&command(&self.lives[0]));
        let keys = &mut self.keys;
        self.tables.now_ms = now_ms;
        let ours = self.tables.run(&command(&self.lives[1]), |key| keys.remove(key));
        [theirs, ours]
    }

    /// Asserts that the real node and its model, whose slot table `versions` are given in that
    /// order, agree on the version number and on whether a new incarnation began. Stores the
    /// versions and returns the number.
    fn note(&mut self, versions: [TableVersion; 2]) -> u64 {
        let numbers = versions.each_ref().map(|version| version.number);
        assert_eq!(numbers[0], numbers[1], "versions");
        let is_new = [0, 1].map(|side| versions[side].life != self.lives[side]);
        assert_eq!(is_new[0], is_new[1], "only one side began a new incarnation: {versions:?}");
        self.lives = versions.map(|version| version.life);
        self.number = numbers[0];
        self.number
    }

    fn lease(&mut self, random: &mut Random, lease_ms: u64) {
        let id = format!("p{}", random.below(4));
        let part = random.pick(&[LeaseRole::User, LeaseRole::Mover, LeaseRole::Gone]);
        let in_force = random.below(self.number + 1);
        let known = if random.below(2) == 0 { self.number } else { in_force };
        let is_stranger = random.below(5) == 0;
        let replies = self.ask(|life| {
            let life = if is_stranger { String::new() } else { life.to_owned() };
            scripts::lease(lease_ms, &id, in_force, &TableVersion { life, number: known }, part)
        });
        let [theirs, ours] = replies.each_ref().map(|reply| Lease::read(reply).expect("a lease"));
        let records = |lease: &Lease| {
            let mut pairs: Vec<Vec<Value>> =
                lease.records.chunks(2).map(<[Value]>::to_vec).collect();
            pairs.sort_by_key(|pair| pair[0].bytes().map(<[u8]>::to_vec));
            pairs
        };
        assert_eq!((theirs.is_mover, records(&theirs)), (ours.is_mover, records(&ours)));
        self.note([theirs.version, ours.version]);
    }

    fn change(&mut self, random: &mut Random, lease_ms: u64) {
        let change = |random: &mut Random| {
            let expected = match random.below(4) {
                0 => Expected::None,
                1 => Expected::Exactly(any_epoch(random)),
                _ => Expected::Older,
            };
            (any_slot(random), expected, any_record(random))
        };
        let changes: Vec<_> = (0..1 + random.below(3)).map(|_| change(random)).collect();
        let replies = self.ask(|_| scripts::change(lease_ms, &changes));
        let [theirs, ours] = replies.map(|reply| Changed::read(&reply).expect("a change"));
        assert_eq!(theirs.written, ours.written, "{changes:?}");
        self.note([theirs.version, ours.version]);
    }

    fn survey(&mut self, random: &mut Random, lease_ms: u64) {
        let number = random.below(self.number + 1);
        let replies = self
            .ask(|life| scripts::survey(lease_ms, &TableVersion { life: life.to_owned(), number }));
        let [theirs, ours] = replies.map(|reply| match Survey::read(&reply).expect("a survey") {
            Survey::Settled(mut ids) => {
                ids.sort();
                Survey::Settled(ids)
            }
            other => other,
        });
        assert_eq!(theirs, ours);
    }

    fn evict(&mut self, random: &mut Random, lease_ms: u64) {
        let key = random.pick(&["slots", "leases", "state"]);
        self.redis.ask_words(&format!("DEL {{ringfort-proxy}}:{key}"));
        self.tables.evict(key);
        self.lease(random, lease_ms);
    }

    fn remove(&mut self, random: &mut Random, lease_ms: u64) {
        let key = |random: &mut Random| format!("key{}", random.below(20)).into_bytes();
        let keys: Vec<_> =
            (0..1 + random.below(3)).map(|_| (key(random), any_epoch(random))).collect();
        for (key, _) in &keys {
            self.redis.ask(&[b"SET".to_vec(), key.clone(), b"1".to_vec()]);
            self.keys.insert(key.clone());
        }
        // Give the keys' slots records, some of which will have a matching epoch.
        let records: Vec<_> = keys
            .iter()
            .map(|(key, _)| (Slot::of(key), Expected::Older, any_record(random)))
            .collect();
        self.ask(|_| scripts::change(lease_ms, &records));
        let [theirs, ours] = self.ask(|_| scripts::remove(lease_ms, &keys));
        assert_eq!(theirs, ours, "{keys:?}");
    }
}

#[test]
fn scripts_match_the_simulation() {
    let mut pair = Pair {
        redis: Redis::start(),
        tables: Tables::default(),
        keys: BTreeSet::new(),
        lives: Default::default(),
        number: 0,
    };
    for seed in 1..=60 {
        let mut random = Random::new(seed);
        // Delete all state, including leases that proxies rely on.
        pair.redis.ask_words("FLUSHALL");
        pair.tables = Tables::default();
        pair.tables.run = seed;
        pair.keys.clear();
        (pair.lives, pair.number) = Default::default();
        // The grace period for unknown leases ends either immediately or never.
        let first_ms = random.pick(&[0, FOREVER_MS]);
        pair.lease(&mut random, first_ms);
        for _ in 0..60 {
            let lease_ms = if random.below(4) == 0 { 0 } else { FOREVER_MS };
            match random.below(9) {
                8 => pair.evict(&mut random, lease_ms),
                0..=2 => pair.lease(&mut random, lease_ms),
                3 | 4 => pair.change(&mut random, lease_ms),
                5 | 6 => pair.survey(&mut random, lease_ms),
                _ => pair.remove(&mut random, lease_ms),
            }
        }
    }
}

/// A backend node that is out of memory still grants proxy leases, because clients need them to
/// read and delete keys.
#[test]
fn out_of_memory_node_grants_leases() {
    let mut redis = Redis::start();
    redis.ask_words("CONFIG SET maxmemory 1");
    assert!(redis.ask_words("SET key value").is_error());
    let command = scripts::lease(FOREVER_MS, "p", 0, &TableVersion::default(), LeaseRole::User);
    let reply = redis.ask(&command);
    assert!(Lease::read(&reply).is_some(), "{reply:?}");
}

/// A backend node that rejects writes still grants proxy leases, after a delay. Its slot table
/// cannot change meanwhile, so reads can safely continue.
#[test]
fn node_that_rejects_writes_grants_leases_after_a_delay() {
    let mut redis = Redis::start();
    let lease = |redis: &mut Redis| {
        let command = scripts::lease(0, "p", 0, &TableVersion::default(), LeaseRole::User);
        redis.ask(&command)
    };
    let reply = lease(&mut redis);
    let version = Lease::read(&reply).expect("a lease").version;
    let is_settled = |redis: &mut Redis| {
        matches!(
            Survey::read(&redis.ask(&scripts::survey(FOREVER_MS, &version))),
            Some(Survey::Settled(_))
        )
    };
    assert!(is_settled(&mut redis));
    redis.ask_words("CONFIG SET min-replicas-to-write 1");
    assert!(lease(&mut redis).is_error(), "the recorded lease is still valid");
    let start = Instant::now();
    while lease(&mut redis).is_error() {
        assert!(start.elapsed() < Duration::from_secs(10), "{:?}", lease(&mut redis));
        std::thread::sleep(Duration::from_millis(20));
    }
    assert!(!is_settled(&mut redis));
    redis.ask_words("CONFIG SET min-replicas-to-write 0");
    assert!(!is_settled(&mut redis), "leases were granted without being recorded");
}

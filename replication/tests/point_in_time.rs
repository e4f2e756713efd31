//! Tests that a snapshot equals the state at its snapshot point, whatever happens while it is
//! taken. Random commands run on random workers between random snapshot steps. Loading the snapshot
//! must give the state at the snapshot point, and replaying the commands propagated since then must
//! give the final state. The latter must also hold for a snapshot that omits overwritten keys.

use std::collections::BTreeMap;

use proptest::prelude::*;
use ringfort_commands::handlers::context::Cx;
use ringfort_commands::omission;
use ringfort_commands::table::{Command, Flags, Handler};
use ringfort_core::keyspace::digest;
use ringfort_core::keyspace::flush;
use ringfort_core::keyspace::guards::StripeGuard;
use ringfort_core::keyspace::keys::{Caller, Keys};
use ringfort_core::keyspace::snapshot;
use ringfort_core::keyspace::view::SharedKeyspace;
use ringfort_core::keyspace::view::{Keyspace, MaxmemoryPolicy};
use ringfort_core::maintenance::active_expiry;
use ringfort_core::maintenance::eviction;
use ringfort_replication::rdb::{RdbItem, Reader, writer};
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::slot::{STRIPES, slot_of};
use ringfort_resp::{Protocol, Reply};
use ringfort_store::rdb::{Format, StoredValue, crc64, value};
use ringfort_store::{Hasher, OwnedEntry, OwnedStripes, SnapshotPart, Value};

const DATABASES: usize = 3;
const START_MS: i64 = 1_700_000_000_000;

/// The RDB format of this test: uncompressed, in the version that can represent every collection,
/// including hash field TTLs.
const FORMAT: Format = Format { version: ringfort_store::rdb::version::VALKEY_80, compress: false };

/// Maps (database, key) to the value's digest and expiry time.
type Contents = BTreeMap<(usize, Vec<u8>), (digest::Digest, Option<i64>)>;

/// Maps (database, key) to a stream's RDB encoding. This includes consumer groups, which the digest
/// ignores.
type Streams = BTreeMap<(usize, Vec<u8>), Vec<u8>>;

struct Node {
    /// Each worker's view of the key space.
    keyspaces: Vec<Keyspace>,
    now: i64,
    /// The commands propagated by all workers since the snapshot point, in order, as (database,
    /// RESP bytes). Includes node-wide ones such as FLUSHALL.
    log: Vec<(usize, Vec<u8>)>,
    /// A counter that selects the worker for the next command.
    next: usize,
}

impl Node {
    fn new(workers: usize) -> Node {
        let databases = SharedKeyspace::new(DATABASES);
        let keyspace = |worker| {
            let hasher = Hasher::new([1, 2, 3, 4]);
            let own = OwnedStripes::of_worker(worker, workers);
            let mut keyspace = Keyspace::of_worker(hasher, &databases, own, worker as u64 + 1);
            keyspace.propagated.enabled = true;
            keyspace.settings.maxmemory_policy = MaxmemoryPolicy::AllKeysRandom;
            // Use low limits, so that a few elements make a large collection, and a few dozen need
            // several nodes.
            let limits = &mut keyspace.settings.limits;
            limits.list_max_listpack_size = 4;
            limits.hash_max_listpack_entries = 4;
            limits.set_max_listpack_entries = 4;
            limits.set_max_intset_entries = 4;
            limits.zset_max_listpack_entries = 4;
            limits.stream_node_max_entries = 3;
            keyspace
        };
        let keyspaces = (0..workers).map(keyspace).collect();
        Node { keyspaces, now: START_MS, log: Vec::new(), next: 0 }
    }

    /// Runs `work` on each worker in turn, with all the stripes that it owns locked.
    fn on_all(&mut self, mut work: impl FnMut(&mut Keyspace)) {
        for keyspace in &mut self.keyspaces {
            let own = keyspace.own.iter().collect();
            work(&mut StripeGuard::try_lock(keyspace, &own).unwrap());
        }
    }

    fn contents(&mut self) -> Contents {
        let mut contents = Contents::new();
        self.on_all(|keyspace| {
            for (number, database) in keyspace.databases.iter().enumerate() {
                database.for_each(|entry| {
                    let value = (digest::of_value(Some(entry)), entry.expire_at());
                    contents.insert((number, entry.key().to_vec()), value);
                });
            }
        });
        contents
    }

    fn streams(&mut self) -> Streams {
        let mut streams = Streams::new();
        self.on_all(|keyspace| {
            for (number, database) in keyspace.databases.iter().enumerate() {
                database.for_each(|entry| {
                    if let value @ Value::Stream(_) = entry.value() {
                        let mut bytes = Vec::new();
                        value::write(&mut bytes, &value, FORMAT);
                        streams.insert((number, entry.key().to_vec()), bytes);
                    }
                });
            }
        });
        streams
    }

    /// Runs a command on the test node's next worker in round-robin order, whichever worker owns
    /// its keys. Discards the reply, and adds the propagated commands to the log.
    fn run(&mut self, database: usize, args: &Args, caller: Caller) {
        let command = Command::of(*args).expect("a command that exists");
        let spec = command.spec;
        let Handler::Keys(handler) = spec.handler else { panic!("{}: no keys", spec.name) };
        self.next += 1;
        let worker = self.next % self.keyspaces.len();
        let stripes = match command.has_pattern_keys() {
            true => (0..STRIPES).collect(),
            false => command.keys().map(|key| slot_of(key).stripe()).collect(),
        };
        let mut locked = StripeGuard::try_lock(&mut self.keyspaces[worker], &stripes).unwrap();
        let may_omit = locked.snapshot_omits && spec.flags.contains(Flags::WRITE);
        if may_omit {
            omission::begin_write(&mut locked, database, &command, caller);
        }
        let keys = Keys { keyspace: &mut locked, database, now: self.now, caller, first: None };
        let mut out = Vec::new();
        let mut cx = Cx::new(keys, Reply::new(&mut out, Protocol::Resp2));
        let _ = handler(&mut cx, args);
        if may_omit {
            omission::end_write(&mut locked, database, &command);
        }
        drop(locked);
        self.collect(worker);
    }

    fn collect(&mut self, worker: usize) {
        let propagated = self.keyspaces[worker].propagated.take();
        self.log.extend(propagated.iter().map(|(database, bytes)| (database, bytes.to_vec())));
    }

    fn flush_all(&mut self) {
        let now = self.now;
        self.on_all(|keyspace| drop(flush::flush_all(keyspace, now)));
    }

    fn swap(&mut self, one: usize, other: usize) {
        let now = self.now;
        self.on_all(|keyspace| flush::swap_databases(keyspace, one, other, now));
    }
}

/// Splits one RESP command into its arguments.
fn words(bytes: &[u8]) -> Vec<Vec<u8>> {
    fn number(rest: &mut &[u8]) -> usize {
        let end = rest.iter().position(|&byte| byte == b'\r').expect("a line");
        let number = std::str::from_utf8(&rest[1..end]).unwrap().parse().unwrap();
        *rest = &rest[end + 2..];
        number
    }
    let mut rest = bytes;
    let count = number(&mut rest);
    let mut word = || {
        let length = number(&mut rest);
        let word = rest[..length].to_vec();
        rest = &rest[length + 2..];
        word
    };
    (0..count).map(|_| word()).collect()
}

/// One operation of a test scenario.
#[derive(Clone, Debug)]
enum Step {
    Command {
        database: usize,
        line: String,
    },
    /// A test step: one command that writes `count` elements, numbered from `first`, to a
    /// collection. `kind` from 0 to 4 selects a list, set, hash, sorted set or stream.
    Fill {
        database: usize,
        key: String,
        kind: usize,
        first: u32,
        count: u32,
    },
    FlushAll,
    Swap(usize, usize),
    Expire {
        after_ms: i64,
    },
    Evict {
        worker: usize,
    },
    /// A test step that sets `count` keys, numbered from `first`, so that hash tables grow.
    /// `Depopulate` makes them shrink.
    Populate {
        database: usize,
        first: u32,
        count: u32,
    },
    Depopulate {
        database: usize,
        first: u32,
        count: u32,
    },
    Snapshot {
        worker: usize,
        entries: usize,
    },
}

fn key() -> impl Strategy<Value = String> {
    (0u32..40).prop_map(|number| format!("k:{number}"))
}

fn value() -> impl Strategy<Value = String> {
    prop_oneof![
        (0i64..1000).prop_map(|number| number.to_string()),
        (0usize..100).prop_map(|length| "s".repeat(length + 1)),
        (1000usize..4000).prop_map(|length| "L".repeat(length)),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let database = || 0..DATABASES;
    let command = (database(), key(), value(), 0u32..24, database(), 1i64..5000).prop_map(
        |(database, key, value, kind, other, ms)| {
            let line = match kind {
                0..4 => format!("SET {key} {value}"),
                4 => format!("SET {key} {value} PX {ms}"),
                5 => format!("DEL {key}"),
                6 => format!("APPEND {key} {value}"),
                7 => format!("INCR {key}"),
                8 => format!("PEXPIRE {key} {ms}"),
                9 => format!("RENAME {key} {key}r"),
                10 => format!("COPY {key} {key}c DB {other} REPLACE"),
                11 => format!("MOVE {key} {other}"),
                12 => format!("SET {key} {value} XX"),
                13 => format!("SET {key} {value} KEEPTTL"),
                14 => format!("SET {key} {value} PX 0"),
                15 => format!("SET {key} {value} PXAT {ms}"),
                16 => format!("PSETEX {key} {ms} {value}"),
                17 => format!("MSET {key} {value} k:{} {ms}", ms % 40),
                18 => format!("BITOP OR {key} k:{} k:{}", ms % 40, ms % 39),
                19 => format!("SUNIONSTORE {key} s:k:{} s:k:{}", ms % 4, ms % 3),
                20 => format!("UNLINK {key} s:k:{}", ms % 4),
                21 if ms % 4 == 0 => format!("SORT l:k:{other} GET k:* STORE {key}"),
                _ => format!("SETRANGE {key} {} {value}", ms % 50),
            };
            Step::Command { database, line }
        },
    );
    // Use few keys, so that each has many elements.
    let key = || (0u32..4).prop_map(|number| format!("k:{number}"));
    let collection =
        (database(), key(), any::<u32>(), 0usize..20).prop_map(|(database, key, random, kind)| {
            let number = random % 50;
            let line = match kind {
                0 => format!("LPUSH l:{key} {number}"),
                1 => format!("RPOP l:{key} 3"),
                2 => format!("LSET l:{key} -2 {number}"),
                3 => format!("LREM l:{key} 0 {number}"),
                4 => format!("LINSERT l:{key} BEFORE {number} {random}"),
                5 => format!("LTRIM l:{key} 5 -6"),
                6 => format!("SADD s:{key} {random}"),
                7 => format!("SREM s:{key} {number} {}", number + 1),
                8 => format!("SPOP s:{key} 4"),
                9 => format!("HSET h:{key} {number} {random}"),
                10 => format!("HDEL h:{key} {number} {}", number + 1),
                11 => format!("HPEXPIRE h:{key} {} FIELDS 1 {number}", random % 5000 + 1),
                12 => format!("ZADD z:{key} {random} {number}"),
                13 => format!("ZPOPMIN z:{key} 3"),
                14 => format!("ZREMRANGEBYRANK z:{key} 5 8"),
                15 => format!("XADD x:{key} * f {random}"),
                16 => format!("XTRIM x:{key} MAXLEN 20"),
                17 => format!("XGROUP CREATE x:{key} g{} 0 MKSTREAM", number % 2),
                18 => format!(
                    "XREADGROUP GROUP g{} c{} COUNT 7 STREAMS x:{key} >",
                    number % 2,
                    number % 3
                ),
                _ => {
                    let key = format!("{}:{key}", ["l", "s", "h", "z", "x"][random as usize % 5]);
                    format!("RENAME {key} {key}r")
                }
            };
            Step::Command { database, line }
        });
    let fill = (database(), key(), 0usize..5, 0u32..40, 1u32..60);
    prop_oneof![
        12 => command,
        12 => collection,
        12 => fill.prop_map(|(database, key, kind, first, count)| {
            Step::Fill { database, key, kind, first, count }
        }),
        1 => Just(Step::FlushAll),
        1 => (database(), database()).prop_map(|(one, other)| Step::Swap(one, other)),
        2 => (0i64..3000).prop_map(|after_ms| Step::Expire { after_ms }),
        1 => (0usize..4).prop_map(|worker| Step::Evict { worker }),
        1 => (database(), 0u32..3, 1u32..600).prop_map(|(database, first, count)| {
            Step::Populate { database, first: first * 200, count }
        }),
        1 => (database(), 0u32..3, 1u32..600).prop_map(|(database, first, count)| {
            Step::Depopulate { database, first: first * 200, count }
        }),
        16 => (0usize..4, 1usize..100).prop_map(|(worker, entries)| {
            Step::Snapshot { worker, entries }
        }),
    ]
}

/// A test helper that assembles the workers' snapshot chunks into one RDB, as a real node does.
#[derive(Default)]
struct Stream {
    bytes: Vec<u8>,
    crc: u64,
    database: Option<usize>,
    /// The worker whose last snapshot chunk ended in the middle of an RDB entry, if any. Other
    /// workers' chunks stay in `waiting` until the entry is complete.
    open: Option<usize>,
    waiting: Vec<(usize, SnapshotPart)>,
}

impl Stream {
    fn frame(&mut self, frame: &[u8]) {
        self.crc = crc64::checksum(self.crc, frame);
        self.bytes.extend_from_slice(frame);
    }

    fn part(&mut self, worker: usize, captured: SnapshotPart) {
        self.waiting.push((worker, captured));
        let fits = |open: Option<usize>, worker| open.is_none_or(|open| open == worker);
        while let Some(at) = self.waiting.iter().position(|(worker, _)| fits(self.open, *worker)) {
            let (worker, captured) = self.waiting.remove(at);
            self.open = captured.is_open.then_some(worker);
            self.write(captured);
        }
    }

    fn write(&mut self, captured: SnapshotPart) {
        if captured.bytes.is_empty() {
            return;
        }
        if self.database != Some(captured.database) {
            self.database = Some(captured.database);
            let mut select = Vec::new();
            writer::write_select(&mut select, captured.database as u32);
            self.frame(&select);
        }
        let crc = captured.bytes.checksum(0);
        self.crc = crc64::combine(self.crc, crc, captured.bytes.len() as u64);
        captured.bytes.into_list().iter().for_each(|piece| self.bytes.extend_from_slice(piece));
    }
}

fn take_step(node: &mut Node, step: &Step, stream: &mut Option<Stream>) {
    let workers = node.keyspaces.len();
    match step {
        Step::Command { database, line } => {
            let args = OwnedArgs::new(line.split(' ').map(str::as_bytes));
            node.run(*database, &args.args(), Caller::default());
        }
        Step::Fill { database, key, kind, first, count } => {
            let numbers = (*first..first + count).map(|number| number.to_string());
            let (name, prefix) =
                [("RPUSH", "l"), ("SADD", "s"), ("HSET", "h"), ("ZADD", "z"), ("XADD", "x")][*kind];
            let mut words = vec![name.to_owned(), format!("{prefix}:{key}")];
            if name == "XADD" {
                words.push("*".to_owned());
            }
            for number in numbers {
                if kind >= &2 {
                    words.push(number.clone());
                }
                words.push(number);
            }
            let args = OwnedArgs::new(words.iter().map(String::as_bytes));
            node.run(*database, &args.args(), Caller::default());
        }
        Step::FlushAll => {
            node.flush_all();
            node.log.push((0, b"*1\r\n$8\r\nFLUSHALL\r\n".to_vec()));
        }
        Step::Swap(one, other) => {
            node.swap(*one, *other);
            let text = format!("*3\r\n$6\r\nSWAPDB\r\n$1\r\n{one}\r\n$1\r\n{other}\r\n");
            node.log.push((0, text.into_bytes()));
        }
        Step::Expire { after_ms } => {
            node.now += after_ms;
            for worker in 0..workers {
                let mut locked = StripeGuard::new(&mut node.keyspaces[worker]);
                while !active_expiry::step(&mut locked, node.now, 50).finished_pass {}
                drop(locked);
                node.collect(worker);
            }
        }
        Step::Evict { worker } => {
            let worker = worker % workers;
            let mut locked = StripeGuard::new(&mut node.keyspaces[worker]);
            eviction::evict_some(&mut locked, node.now, 2, usize::MAX);
            drop(locked);
            node.collect(worker);
        }
        Step::Populate { database, first, count } => {
            for number in *first..first + count {
                let args = OwnedArgs::new([
                    b"SET".as_slice(),
                    format!("{{tag}}{number}").as_bytes(),
                    b"populated",
                ]);
                node.run(*database, &args.args(), Caller::default());
            }
        }
        Step::Depopulate { database, first, count } => {
            for number in *first..first + count {
                let key = format!("{{tag}}{number}");
                let args = OwnedArgs::new([b"DEL".as_slice(), key.as_bytes()]);
                node.run(*database, &args.args(), Caller::default());
            }
        }
        Step::Snapshot { worker, entries } => {
            let Some(stream) = stream else { return };
            let worker = worker % workers;
            let mut locked = StripeGuard::new(&mut node.keyspaces[worker]);
            let part = snapshot::step(&mut locked, *entries);
            if let Some(captured) = part {
                stream.part(worker, captured);
            }
        }
    }
}

fn cut(node: &mut Node, reference_bytes_min: usize, part_bytes: usize, compress: bool) -> Stream {
    let options = snapshot::Options {
        format: Format { compress, ..FORMAT },
        reference_bytes_min,
        held_bytes_min: reference_bytes_min,
        part_bytes,
        now: node.now,
    };
    node.on_all(|keyspace| {
        snapshot::begin(keyspace, options);
    });
    node.log.clear();
    let mut stream = Stream::default();
    let mut header = Vec::new();
    writer::write_header(&mut header, FORMAT.version);
    stream.frame(&header);
    stream
}

fn finish(node: &mut Node, mut stream: Stream) -> Vec<u8> {
    for (number, keyspace) in node.keyspaces.iter_mut().enumerate() {
        let keyspace = &mut *StripeGuard::new(keyspace);
        while let Some(captured) = snapshot::step(keyspace, 50) {
            stream.part(number, captured);
        }
        assert!(!snapshot::is_under_way(keyspace));
    }
    assert!(stream.open.is_none() && stream.waiting.is_empty());
    writer::write_end(&mut stream.bytes, Some(stream.crc));
    stream.bytes
}

/// Loads the RDB `bytes` into a new test node with `workers` workers, whose clock is at `now` (Unix
/// milliseconds).
fn load(bytes: &[u8], workers: usize, now: i64) -> Node {
    let mut node = Node::new(workers);
    node.now = now;
    let mut reader = Reader::new(node.keyspaces[0].builder());
    let mut database = 0;
    reader.push(bytes);
    while let Some(item) = reader.next().expect("the RDB is valid") {
        match item {
            RdbItem::Select { database: selected } => database = selected as usize,
            RdbItem::Entry(entry) => {
                let key = &entry.key;
                let expire_at = entry.expire_at;
                let new = match entry.value {
                    StoredValue::String(bytes) => OwnedEntry::string(key, &bytes, expire_at, 0),
                    StoredValue::Integer(number) => OwnedEntry::integer(key, number, expire_at, 0),
                    StoredValue::Collection(collection) => {
                        OwnedEntry::collection(key, collection, expire_at, 0)
                    }
                };
                let mut keyspace = StripeGuard::new(&mut node.keyspaces[0]);
                assert!(keyspace.lock_set().try_lock(slot_of(&entry.key).stripe()));
                let target = &mut keyspace.databases[database];
                let key = target.hasher().key(&entry.key);
                assert!(target.insert(&key, new).is_none(), "duplicate key {:?}", entry.key);
            }
            _ => {}
        }
    }
    reader.finish().expect("all of it");
    node
}

fn replay(node: &mut Node, log: &[(usize, Vec<u8>)]) {
    let caller = Caller { is_primary: true, ..Caller::default() };
    for keyspace in &mut node.keyspaces {
        keyspace.settings.is_replica = true;
    }
    for (database, bytes) in log {
        let words = words(bytes);
        match words[0].as_slice() {
            b"FLUSHALL" => node.flush_all(),
            b"SWAPDB" => {
                let index = |word: &[u8]| usize::from(word[0] - b'0');
                node.swap(index(&words[1]), index(&words[2]));
            }
            _ => {
                let args = OwnedArgs::new(words.iter().map(Vec::as_slice));
                node.run(*database, &args.args(), caller);
            }
        }
    }
}

fn check(
    workers: usize,
    before: &[Step],
    during: &[Step],
    reference: usize,
    part_bytes: usize,
    compress: bool,
) {
    let mut node = Node::new(workers);
    let mut stream = None;
    before.iter().for_each(|step| take_step(&mut node, step, &mut stream));
    // Run twice, so that the second snapshot starts with entries of the other phase.
    for _ in 0..2 {
        let at_snapshot_point = node.contents();
        let streams_at_snapshot_point = node.streams();
        let mut stream = Some(cut(&mut node, reference, part_bytes, compress));
        during.iter().for_each(|step| take_step(&mut node, step, &mut stream));
        let log = node.log.clone();
        let bytes = finish(&mut node, stream.expect("the snapshot was started above"));
        let mut loaded = load(&bytes, 3, node.now);
        assert_eq!(
            loaded.contents(),
            at_snapshot_point,
            "the snapshot differs from the state at the snapshot point"
        );
        assert_eq!(loaded.streams(), streams_at_snapshot_point, "the snapshot's streams differ");
        replay(&mut loaded, &log);
        assert_eq!(
            loaded.contents(),
            node.contents(),
            "replaying the log gives a different final state"
        );
    }
}

/// Returns the number of keys that the snapshot has omitted.
fn check_omitting(workers: usize, before: &[Step], during: &[Step]) -> usize {
    let mut node = Node::new(workers);
    before.iter().for_each(|step| take_step(&mut node, step, &mut None));
    let at_snapshot_point = node.contents();
    let mut stream = Some(cut(&mut node, 100, 500, false));
    node.keyspaces.iter_mut().for_each(|keyspace| keyspace.snapshot_omits = true);
    during.iter().for_each(|step| take_step(&mut node, step, &mut stream));
    let bytes = finish(&mut node, stream.expect("the snapshot was started above"));
    let mut loaded = load(&bytes, 3, node.now);
    let contents = loaded.contents();
    assert!(contents.iter().all(|(key, value)| at_snapshot_point.get(key) == Some(value)));
    replay(&mut loaded, &node.log);
    assert_eq!(loaded.contents(), node.contents(), "the log does not restore the omitted keys");
    at_snapshot_point.len() - contents.len()
}

#[test]
fn only_keys_that_the_log_never_reads_are_omitted() {
    let steps = |lines: &str| -> Vec<Step> {
        let step = |line: &str| match line {
            "FLUSHALL" => Step::FlushAll,
            _ => Step::Command { database: 0, line: line.to_owned() },
        };
        lines.split("; ").map(step).collect()
    };
    for (during, omitted) in [
        ("SET a new; DEL b", 2),
        ("FLUSHALL", 3),
        ("COPY a c; SET a new", 0),
        ("SET a new XX; APPEND b more", 0),
        ("SET a new PX 0", 0),
        ("SORT list BY nosort GET * STORE c; SET a new", 0),
    ] {
        let before = steps("SET a 1; SET b 2; RPUSH list a b");
        assert_eq!(check_omitting(2, &before, &steps(during)), omitted, "{during}");
    }
}

#[test]
fn aborted_snapshot_does_not_affect_the_next_one() {
    let mut node = Node::new(2);
    let populate = Step::Populate { database: 1, first: 0, count: 500 };
    take_step(&mut node, &populate, &mut None);
    let mut stream = Some(cut(&mut node, 0, 1000, false));
    let some = Step::Snapshot { worker: 0, entries: 20 };
    take_step(&mut node, &some, &mut stream);
    node.keyspaces.iter_mut().for_each(snapshot::abandon);
    for keyspace in &mut node.keyspaces {
        let keyspace = &mut *StripeGuard::new(keyspace);
        while let Some(rest) = snapshot::step(keyspace, 50) {
            assert!(rest.bytes.is_empty(), "an aborted snapshot returns no data");
        }
    }
    let at_snapshot_point = node.contents();
    let stream = cut(&mut node, 0, 1000, false);
    let bytes = finish(&mut node, stream);
    assert_eq!(load(&bytes, 1, node.now).contents(), at_snapshot_point);
}

#[test]
fn value_sent_by_reference_is_unaffected_by_later_writes() {
    let mut node = Node::new(1);
    let set = OwnedArgs::new([b"SET".as_slice(), b"big", &[b'a'; 10_000]]);
    node.run(0, &set.args(), Caller::default());
    let at_snapshot_point = node.contents();
    let mut stream = cut(&mut node, 100, 1, false);
    let captured = snapshot::step(&mut StripeGuard::new(&mut node.keyspaces[0]), 1).unwrap();
    // The part still refers to the value's bytes when SETRANGE modifies the value.
    let append = OwnedArgs::new([b"SETRANGE".as_slice(), b"big", b"0", b"zzzz"]);
    node.run(0, &append.args(), Caller::default());
    stream.part(0, captured);
    let bytes = finish(&mut node, stream);
    assert_eq!(load(&bytes, 1, node.now).contents(), at_snapshot_point);
    assert_ne!(node.contents(), at_snapshot_point);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..Default::default() })]

    #[test]
    fn snapshot_equals_the_state_at_the_snapshot_point(
        workers in 1usize..5,
        before in prop::collection::vec(step(), 0..60),
        during in prop::collection::vec(step(), 0..120),
        reference in prop_oneof![Just(0usize), Just(1 << 20)],
        part_bytes in prop_oneof![1usize..100, 1usize..5000],
        compress: bool,
    ) {
        check(workers, &before, &during, reference, part_bytes, compress);
    }

    #[test]
    fn the_log_restores_the_keys_that_a_snapshot_omits(
        workers in 1usize..5,
        before in prop::collection::vec(step(), 0..200),
        during in prop::collection::vec(step(), 0..120),
    ) {
        check_omitting(workers, &before, &during);
    }
}

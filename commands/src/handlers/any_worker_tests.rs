//! Tests that a command's result does not depend on the worker that runs it. Several workers take
//! turns on shared databases, and must produce the same replies, propagated commands and data as a
//! single worker. A command panics if it accesses a key that its arguments do not name, because
//! that key's stripe is not locked. Point reads run without locks whenever they can.

use proptest::prelude::*;
use ringfort_core::keyspace::guards::StripeGuard;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_core::keyspace::view::SharedKeyspace;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::slot::slot_of;
use ringfort_store::number_set::NumberSet;
use ringfort_store::{Hasher, OwnedStripes, POINT_READ_BYTES_MAX, PointReadLimits};

use super::replay::{self, Step, filled, groups};
use crate::table::Command;
use crate::testing::{TestKeyspace, words};

/// Creates `count` test keyspaces that simulate workers on one thread. They share four databases,
/// and each owns its share of the stripes.
fn workers(count: usize) -> Vec<TestKeyspace> {
    let databases = SharedKeyspace::new(4);
    let worker = |worker| {
        let hasher = Hasher::new([1, 2, 3, 4]);
        let own = OwnedStripes::of_worker(worker, count);
        let mut test = TestKeyspace {
            keyspace: Keyspace::of_worker(hasher, &databases, own, worker as u64 + 1),
            ..TestKeyspace::default()
        };
        test.keyspace.propagated.enabled = true;
        test
    };
    (0..count).map(worker).collect()
}

/// Runs a command as a point read, if that is possible.
fn run_unlocked(worker: &mut TestKeyspace, args: &OwnedArgs) -> Option<String> {
    let command = Command::of(args.args()).expect("a known command");
    let (part, hasher) = (command.spec.point_read?, worker.keyspace.hasher.clone());
    let limits = PointReadLimits { part, entry_bytes_max: POINT_READ_BYTES_MAX, now: worker.now };
    let keys = command.keys().map(|key| hasher.key(key));
    worker.keyspace.databases[worker.database].begin_point_read(keys, limits).then(|| {
        let reply = worker.run_args(args);
        worker.keyspace.databases[worker.database].end_point_read();
        reply
    })
}

fn args_of(line: &str) -> OwnedArgs {
    OwnedArgs::new(words(line).iter().map(Vec::as_slice))
}

fn run(worker: &mut TestKeyspace, line: &str) -> String {
    let args = args_of(line);
    run_unlocked(worker, &args).unwrap_or_else(|| {
        let command = Command::of(args.args()).expect("a known command");
        let stripes: NumberSet = command.keys().map(|key| slot_of(key).stripe()).collect();
        StripeGuard::try_lock(worker, &stripes).expect("no other worker holds a lock").run(line)
    })
}

fn check(templates: &[&[&str]], steps: &[(usize, Step)], count: usize) {
    let templates = templates.concat();
    let (mut workers, mut alone) = (workers(count), TestKeyspace::default());
    for (at, (template, draws, database, elapsed_ms)) in steps {
        let line = filled(templates[template.index(templates.len())], draws);
        alone.now += elapsed_ms;
        alone.database = *database;
        let worker = &mut workers[at % count];
        (worker.now, worker.database) = (alone.now, *database);
        alone.keyspace.random = worker.keyspace.random;
        assert_eq!(run(worker, &line), alone.run(&line), "{line}");
        assert_eq!(worker.take_propagated(), alone.take_propagated(), "{line}");
    }
    let (mut contents, mut all_groups) = (Vec::new(), Vec::new());
    for worker in &mut workers {
        let own = worker.keyspace.own.iter().collect();
        let worker = StripeGuard::try_lock(worker, &own).unwrap();
        contents.extend(worker.contents());
        all_groups.extend(groups(&worker));
    }
    contents.sort();
    all_groups.sort();
    assert_eq!((contents, all_groups), (alone.contents(), groups(&alone)));
}

/// Every point read gives the same reply as under the lock, for each type, and for keys and values
/// whose lengths do or do not fit the header. None of them needs the lock.
#[test]
fn every_point_read_works_on_copies() {
    let (mut worker, mut alone) = (workers(2).remove(0), TestKeyspace::default());
    let mut keys = vec!["missing".to_owned()];
    for (key_bytes, value_bytes) in [(1, 1), (70, 1), (1, 200), (70, 200), (1, 5000), (70, 5000)] {
        let (value, member) = ("v".repeat(value_bytes), "m".repeat(value_bytes.min(60)));
        let rests = [
            ("SET", value.clone()),
            ("SET", format!("{value} EX 100")),
            ("INCRBY", "123456".to_owned()),
            ("RPUSH", format!("0 {value} 1")),
            ("SADD", "0 1 2".to_owned()),
            ("SADD", format!("0 {member} a{member} b{member}")),
            ("HSET", format!("0 {member} 1 {member} 2 {member}")),
            ("ZADD", format!("0 0 1 {member} 2 a{member} 3 b{member}")),
        ];
        for (name, rest) in rests {
            let key = format!("{}{}", "k".repeat(key_bytes), keys.len());
            let line = format!("{name} {key} {rest}");
            assert_eq!(run(&mut worker, &line), alone.run(&line));
            keys.push(key);
        }
    }
    let point_reads = crate::table::rows::ALL.iter().filter(|it| it.point_read.is_some());
    for spec in point_reads {
        assert!(!spec.may_write(), "{}", spec.name);
        let rest = match (spec.name, spec.arity.unsigned_abs()) {
            (name, _) if name.contains("lex") => "- +",
            (_, 2) => "",
            (_, 3) => "0",
            _ => "0 100",
        };
        for key in &keys {
            let line = format!("{} {key} {rest}", spec.name);
            assert_eq!(
                run_unlocked(&mut worker, &args_of(&line)),
                Some(alone.run(&line)),
                "{line}"
            );
        }
    }
}

#[test]
fn a_point_read_updates_the_access_clock() {
    let mut worker = workers(2).remove(0);
    run(&mut worker, "SET key value");
    worker.now += 10_000;
    let idle = run(&mut worker, "OBJECT IDLETIME key");
    run_unlocked(&mut worker, &args_of("EXISTS key")).unwrap();
    assert_eq!(run(&mut worker, "OBJECT IDLETIME key"), idle);
    run_unlocked(&mut worker, &args_of("GET key")).unwrap();
    assert_eq!(run(&mut worker, "OBJECT IDLETIME key"), idle.replace("10", "0"));
    assert!(idle.contains("10"), "{idle}");
}

#[test]
fn a_point_read_passes_a_reader_but_not_a_writer_or_a_task() {
    let [mut reader, mut holder] = workers(2).try_into().ok().unwrap();
    let (get, stripe) = (args_of("GET key"), NumberSet::of(slot_of(b"key").stripe()));
    run(&mut holder, "SET key 1");
    let mut locked = StripeGuard::try_lock(&mut holder, &stripe).unwrap();
    assert_eq!(Some(locked.run("GET key")), run_unlocked(&mut reader, &get));
    locked.run("SET key 2");
    assert_eq!(run_unlocked(&mut reader, &get), None);
    drop(locked);
    assert!(run_unlocked(&mut reader, &get).is_some());
    let _parked = StripeGuard::try_lock(&mut holder, &stripe).unwrap().park(stripe);
    assert_eq!(run_unlocked(&mut reader, &get), None);
}

/// Regression: a client that gets an invalidation from an unfinished transaction must not read the
/// old value of a key that the transaction writes later.
#[test]
fn an_invalidation_keeps_point_reads_out_of_all_locked_stripes() {
    let [mut reader, mut writer] = workers(2).try_into().ok().unwrap();
    let _cache = ringfort_core::tracking::testing::Cache::new(&writer.keyspace.tracking);
    let stripes = [b"a", b"b"].iter().map(|key| slot_of(*key).stripe()).collect();
    let mut locked = StripeGuard::try_lock(&mut writer, &stripes).unwrap();
    assert!(run_unlocked(&mut reader, &args_of("GET b")).is_some());
    locked.run("SET a 1");
    assert_eq!(run_unlocked(&mut reader, &args_of("GET b")), None);
}

#[test]
fn expired_keys_and_large_values_need_the_lock() {
    let mut worker = workers(2).remove(0);
    run(&mut worker, "SET expired value PX 1");
    run(&mut worker, "SETRANGE huge 200000 x");
    run(&mut worker, "XADD stream * field value");
    worker.now += 2;
    for line in ["GET expired", "TTL expired", "GET huge", "MGET missing huge", "TYPE stream"] {
        assert_eq!(run_unlocked(&mut worker, &args_of(line)), None, "{line}");
    }
    let exists = run_unlocked(&mut worker, &args_of("EXISTS huge stream missing"));
    assert_eq!(exists, Some(run(&mut worker, "TOUCH huge stream missing")));
}

fn steps() -> impl Strategy<Value = Vec<(usize, Step)>> {
    prop::collection::vec((0usize..8, replay::step()), 1..80)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..Default::default() })]

    #[test]
    fn strings_and_sets_are_the_same_on_any_worker(steps in steps(), count in 2usize..9) {
        check(&[replay::STRINGS, replay::SETS, replay::KEYS, replay::DATABASES], &steps, count);
    }

    #[test]
    fn hashes_are_the_same_on_any_worker(steps in steps(), count in 2usize..9) {
        check(&[replay::HASHES, replay::HASHES, replay::KEYS, replay::DATABASES], &steps, count);
    }

    #[test]
    fn lists_and_sorted_sets_are_the_same_on_any_worker(steps in steps(), count in 2usize..9) {
        check(&[replay::LISTS, replay::SORTED_SETS, replay::PLACES, replay::KEYS], &steps, count);
    }

    #[test]
    fn streams_are_the_same_on_any_worker(steps in steps(), count in 2usize..9) {
        check(&[replay::STREAMS, replay::STREAMS, replay::KEYS], &steps, count);
    }
}

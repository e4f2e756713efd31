//! Tests that a command's result does not depend on the worker that runs it. Several workers take
//! turns on shared databases, and must produce the same replies, propagated commands and data as a
//! single worker. A command panics if it accesses a key that its arguments do not name, because
//! that key's stripe is not locked.

use proptest::prelude::*;

use super::replay::{self, Step, filled, groups};
use super::testing::{TestKeyspace, words};
use crate::command_table::Command;
use crate::keyspace::view::Keyspace;
use crate::resp::args::OwnedArgs;
use crate::slot::slot_of;
use crate::store::number_set::NumberSet;
use crate::store::{Databases, Hasher, OwnedStripes};

/// Creates `count` test keyspaces that simulate workers on one thread. They share four databases,
/// and each owns its share of the stripes.
fn workers(count: usize) -> Vec<TestKeyspace> {
    let databases = Databases::new(4);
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

/// Returns the stripes of the keys of the command in `line`.
fn stripes_of(line: &str) -> NumberSet {
    let args = OwnedArgs::new(words(line).iter().map(Vec::as_slice));
    let command = Command::of(args.args()).expect("a known command");
    command.keys().map(|key| slot_of(key).stripe()).collect()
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
        assert!(
            worker.keyspace.lock_set().try_lock_all(&stripes_of(&line)),
            "no other worker holds a lock"
        );
        assert_eq!(worker.run(&line), alone.run(&line), "{line}");
        assert_eq!(worker.take_propagated(), alone.take_propagated(), "{line}");
        worker.keyspace.unlock_all();
    }
    let (mut contents, mut all_groups) = (Vec::new(), Vec::new());
    for worker in &mut workers {
        assert!(worker.keyspace.lock_set().try_lock_all(&worker.keyspace.own.iter().collect()));
        contents.extend(worker.contents());
        all_groups.extend(groups(worker));
        worker.keyspace.unlock_all();
    }
    contents.sort();
    all_groups.sort();
    assert_eq!((contents, all_groups), (alone.contents(), groups(&alone)));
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

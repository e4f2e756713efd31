//! Tests that a command's result does not depend on the worker that runs it. Several workers take
//! turns on shared databases, and must produce the same replies, propagated commands and data as a
//! single worker. A command panics if it accesses a key that its arguments do not name, because
//! that key's stripe is not locked.

use proptest::prelude::*;

use super::replay::{self, Step, filled, groups};
use super::testing::{TestShard, words};
use crate::command_table::Command;
use crate::keyspace::view::Keyspace;
use crate::resp::args::OwnedArgs;
use crate::slot::slot_of;
use crate::store::number_set::NumberSet;
use crate::store::{Databases, Hasher, OwnedStripes};

/// Creates `count` workers that share four databases.
fn cores(count: usize) -> Vec<TestShard> {
    let databases = Databases::new(4);
    let core = |core| {
        let hasher = Hasher::new([1, 2, 3, 4]);
        let own = OwnedStripes::of_core(core, count);
        let mut test = TestShard {
            shard: Keyspace::of_core(hasher, &databases, own, core as u64 + 1),
            ..TestShard::default()
        };
        test.shard.effects.enabled = true;
        test
    };
    (0..count).map(core).collect()
}

/// Returns the stripes of the keys of the command in `line`.
fn blocks_of(line: &str) -> NumberSet {
    let args = OwnedArgs::new(words(line).iter().map(Vec::as_slice));
    let command = Command::of(args.args()).expect("a known command");
    command.keys().map(|key| slot_of(key).block()).collect()
}

fn check(templates: &[&[&str]], steps: &[(usize, Step)], count: usize) {
    let templates = templates.concat();
    let (mut cores, mut alone) = (cores(count), TestShard::default());
    for (at, (template, draws, database, elapsed_ms)) in steps {
        let line = filled(templates[template.index(templates.len())], draws);
        alone.now += elapsed_ms;
        alone.database = *database;
        let core = &mut cores[at % count];
        (core.now, core.database) = (alone.now, *database);
        alone.shard.random = core.shard.random;
        assert!(core.shard.hold().try_lock_all(&blocks_of(&line)), "no other worker holds a lock");
        assert_eq!(core.run(&line), alone.run(&line), "{line}");
        assert_eq!(core.take_effects(), alone.take_effects(), "{line}");
        core.shard.unlock_all();
    }
    let (mut contents, mut all_groups) = (Vec::new(), Vec::new());
    for core in &mut cores {
        assert!(core.shard.hold().try_lock_all(&core.shard.own.iter().collect()));
        contents.extend(core.contents());
        all_groups.extend(groups(core));
        core.shard.unlock_all();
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

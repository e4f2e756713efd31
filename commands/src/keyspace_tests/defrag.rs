//! Tests of defragmentation passes over fragmented memory, with the real allocator.

use ringfort_collections::defrag::Mover;
use ringfort_core::keyspace::digest;
use ringfort_core::keyspace::snapshot;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_core::maintenance::defrag::*;
use ringfort_heap::Scope;
use ringfort_store::rdb::Format;
use ringfort_store::{CaptureOptions, Database, garbage, thread_dataset_bytes};

use crate::testing::{NOW, TestKeyspace};

const KEYS: usize = 2000;

/// Creates a keyspace with fragmented memory. Runs the template `command` `elements` times for each
/// of `keys` keys, then deletes three keys in four. In the template, `KEY` stands for the key,
/// `NUMBER` for the repetition and `TEXT` for `text_bytes` bytes of filler.
fn with_holes(command: &str, text_bytes: usize, elements: usize, keys: usize) -> TestKeyspace {
    let mut test = TestKeyspace::default();
    test.keyspace.propagated.enabled = false;
    let (command, _scope) = (command.replace("TEXT", &"t".repeat(text_bytes)), Scope::data());
    for element in 1..=elements {
        let command = command.replace("NUMBER", &element.to_string());
        for key in 0..keys {
            let command = command.replace("KEY", &format!("key:{key}"));
            let reply = test.run_words(&command.split(' ').collect::<Vec<_>>());
            assert!(!reply.starts_with('-'), "{reply}");
        }
    }
    for key in (0..keys).filter(|key| key % 4 != 0) {
        assert_eq!(test.run(&format!("DEL key:{key}")), "1");
    }
    while garbage::free_some(1000) {}
    test
}

/// Runs a complete defragmentation pass with a budget of `work` per step, and returns the number of
/// steps it took.
fn run_pass(keyspace: &mut Keyspace, work: usize) -> usize {
    let mut pass = DefragPass::default();
    Scope::compacting(|| (1..).find(|_| !pass.step(keyspace, work)).unwrap())
}

fn contents(keyspace: &Keyspace) -> (digest::Digest, usize) {
    keyspace.databases.iter().for_each(Database::check_invariants);
    let bytes = keyspace.databases.iter().map(Database::memory_bytes).sum();
    (digest::partial(keyspace, |_| true).0.finish(), bytes)
}

#[test]
fn every_value_type_is_moved_without_changes() {
    for (command, text_bytes, elements) in [
        ("SET KEY TEXT EX 100", 900, 1),
        ("APPEND KEY TEXT", 1100, 3),
        ("HSET KEY NUMBER TEXT", 60, 10),
        ("HSET KEY NUMBER TEXT", 200, 10),
        ("HSET KEY NUMBER TEXT", 5000, 2),
        ("SADD KEY NUMBERTEXT", 200, 10),
        ("ZADD KEY NUMBER NUMBERTEXT", 200, 10),
        ("LPUSH KEY TEXT", 3000, 6),
        ("XADD KEY NUMBER f TEXT", 1500, 8),
    ] {
        let mut test = with_holes(command, text_bytes, elements, KEYS);
        let (before, changes) = (contents(&test.keyspace), test.keyspace.stats.dirty);
        run_pass(&mut test.keyspace, 10);
        let stats = test.keyspace.stats.defrag;
        assert!(stats.key_hits as usize > KEYS / 16, "{command}: {stats:?}");
        assert_eq!(
            (contents(&test.keyspace), test.keyspace.stats.dirty),
            (before, changes),
            "{command}"
        );
    }
}

#[test]
fn large_value_is_fully_visited_in_bounded_steps() {
    for (command, elements) in [
        ("HSET KEY NUMBER TEXT", 5000),
        ("ZADD KEY NUMBER NUMBERTEXT", 5000),
        ("RPUSH KEY TEXT", 5000),
        ("XADD KEY NUMBER f TEXT", 5000),
    ] {
        let mut test = with_holes(command, 1000, elements, 1);
        let before = contents(&test.keyspace);
        let key = test.keyspace.hasher.key(b"key:0");
        let mut visits = |work: usize| {
            let (mut steps, mut visits, mut next) = (0, 0, Some(0));
            while let Some(first_part) = next {
                let mut mover = Mover::new(work);
                mover.begin_value(first_part);
                Scope::compacting(|| test.keyspace.databases[0].defragment_entry(&key, &mut mover));
                (steps, visits) = (steps + 1, visits + mover.hits() + mover.misses());
                next = mover.unfinished_at();
            }
            (steps, visits)
        };
        let ((one, whole), (many, in_steps)) = (visits(usize::MAX), visits(1));
        assert!(one == 1 && many > 4 && in_steps >= whole, "{command}: {many} {in_steps} {whole}");
        run_pass(&mut test.keyspace, 1);
        assert_eq!(contents(&test.keyspace), before);
    }
}

#[test]
fn a_pass_during_a_snapshot_neither_copies_nor_loses_entries() {
    let mut test = with_holes("HSET KEY NUMBER TEXT", 200, 10, KEYS);
    let format = Format { version: 10, compress: false };
    let options = CaptureOptions {
        format,
        reference_bytes_min: 1,
        held_bytes_min: 1,
        part_bytes: 500,
        now: NOW,
    };
    snapshot::begin(&mut test.keyspace, options);
    let (mut entries, mut pass) = (0, DefragPass::default());
    while let Some(part) = snapshot::step(&mut test.keyspace, 16) {
        entries += part.entries;
        let handed_over = snapshot::handed_over_bytes(&test.keyspace);
        Scope::compacting(|| pass.step(&mut test.keyspace, 50));
        assert_eq!(snapshot::handed_over_bytes(&test.keyspace), handed_over);
    }
    assert_eq!(entries as usize, KEYS / 4);
    assert!(test.keyspace.stats.defrag.hits > 0);
}

#[test]
fn thread_dataset_bytes_match_the_databases() {
    let before = thread_dataset_bytes();
    let mut test = with_holes("RPUSH KEY TEXT", 3000, 4, 40);
    let check = |keyspace: &Keyspace| {
        let directory_bytes: usize = keyspace.databases.iter().map(Database::directory_bytes).sum();
        assert_eq!(
            (thread_dataset_bytes() - before) as usize,
            contents(keyspace).1 + directory_bytes
        );
    };
    check(&test.keyspace);
    test.check(&[("COPY key:0 copy DB 1", "1"), ("MOVE key:4 2", "1")]);
    let [first, second, ..] = &mut test.keyspace.databases[..] else { unreachable!() };
    first.exchange(second);
    check(&test.keyspace);
    let _detached = test.keyspace.databases[1].clear();
    check(&test.keyspace);
    drop(test);
    assert_eq!(thread_dataset_bytes(), before);
}

//! The commands that recreate a key give an equal key.

use proptest::prelude::*;
use ringfort_core::propagation::recreate::*;

use crate::handlers::replay::{self, Step};
use crate::testing::{TestKeyspace, words_as_text};

/// Returns the commands that recreate all of the source's data, each with its database.
fn commands(source: &TestKeyspace) -> Vec<(usize, Vec<Vec<u8>>)> {
    let mut commands = Vec::new();
    for (number, database) in source.keyspace.databases.iter().enumerate() {
        database.for_each(|entry| {
            each_command(entry.key(), &entry.value(), entry.expire_at(), |words| {
                commands.push((number, words.iter().map(|word| word.to_vec()).collect()));
            });
        });
    }
    commands
}

/// Runs the commands in `lines` on an empty keyspace, then asserts that the commands generated
/// to recreate the resulting data, as for an AOF rewrite, are those in `expected`.
#[track_caller]
fn check(lines: &[&str], expected: &[&str]) {
    let mut source = TestKeyspace::default();
    lines.iter().for_each(|line| assert!(!source.run(line).starts_with('-'), "{line}"));
    let found: Vec<String> =
        commands(&source).iter().map(|(_, words)| words_as_text(words)).collect();
    assert_eq!(found, expected);
}

#[test]
fn values_are_recreated_with_client_commands() {
    check(&["SET a b"], &["SET a b"]);
    check(&["SET a 17 PXAT 1700000009999"], &["SET a 17", "PEXPIREAT a 1700000009999"]);
    check(&["RPUSH a 1 x -3"], &["RPUSH a 1 x -3"]);
    check(&["SADD a 3 1 2"], &["SADD a 1 2 3"]);
    check(&["SADD a x 1"], &["SADD a x 1"]);
    check(&["ZADD a 2 b 0.1 c -inf d"], &["ZADD a -inf d 0.1 c 2 b"]);
    check(&["HSET a f 1 g x"], &["HSET a f 1 g x"]);
    check(
        &["HSET a f 1", "PEXPIREAT a 1700000009999"],
        &["HSET a f 1", "PEXPIREAT a 1700000009999"],
    );
}

#[test]
fn no_command_adds_more_than_64_elements() {
    for (template, width) in [("RPUSH a", 1), ("SADD a", 1), ("ZADD a", 2), ("HSET a", 2)] {
        for (count, sizes) in
            [(64, vec![64]), (65, vec![64, 1]), (1000, [vec![64; 15], vec![40]].concat())]
        {
            let mut source = TestKeyspace::default();
            let numbers = (0..count * width).map(|number| format!(" {number}"));
            source.run(&(template.to_owned() + &numbers.collect::<String>()));
            let commands = commands(&source);
            let found = commands.iter().map(|(_, words)| (words.len() - 2) / width);
            assert_eq!(found.collect::<Vec<_>>(), sizes, "{template} {count}");
        }
    }
}

fn check_steps(templates: &[&[&str]], steps: &[Step]) {
    let templates = templates.concat();
    let mut source = TestKeyspace::default();
    for (template, draws, database, elapsed_ms) in steps {
        source.database = *database;
        source.now += elapsed_ms;
        source.run(&replay::filled(templates[template.index(templates.len())], draws));
    }
    // The target's clock is ahead, but it is loading, so nothing must expire.
    let mut target = TestKeyspace { now: source.now + 10_000, ..TestKeyspace::default() };
    target.caller.is_primary = true;
    target.keyspace.settings.is_replica = true;
    for (database, words) in commands(&source) {
        target.database = database;
        let reply = target.run_words(&words);
        assert!(!reply.starts_with('-'), "{reply} in reply to {}", words_as_text(&words));
    }
    assert_eq!(source.contents(), target.contents());
    assert_eq!(replay::groups(&source), replay::groups(&target));
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(replay::step(), 1..80)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..Default::default() })]

    #[test]
    fn strings_round_trip(steps in steps()) {
        check_steps(&[replay::STRINGS, replay::BITS, replay::KEYS, replay::DATABASES], &steps);
    }

    #[test]
    fn hashes_round_trip(steps in steps()) {
        check_steps(&[replay::HASHES, replay::KEYS], &steps);
    }

    #[test]
    fn lists_round_trip(steps in steps()) {
        check_steps(&[replay::LISTS, replay::KEYS], &steps);
    }

    #[test]
    fn sorted_sets_round_trip(steps in steps()) {
        check_steps(&[replay::SORTED_SETS, replay::PLACES, replay::KEYS], &steps);
    }

    #[test]
    fn sets_round_trip(steps in steps()) {
        check_steps(&[replay::SETS, replay::KEYS], &steps);
    }

    #[test]
    fn streams_round_trip(steps in steps()) {
        check_steps(&[replay::STREAMS, replay::KEYS], &steps);
    }
}

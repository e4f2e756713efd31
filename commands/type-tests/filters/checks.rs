//! Properties of all five types, checked with the commands of their transcripts.

use std::path::Path;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use ringfort_commands::cost;
use ringfort_commands::testing::{TestKeyspace, words, words_as_text};
use ringfort_resp::args::OwnedArgs;
use ringfort_store::extension::Field;

use super::dumps::Dump;

type Words = Vec<Vec<u8>>;

/// Defines the tests that each type has. The function erases the parts of a dump that may differ
/// from Redis's.
macro_rules! common_tests {
    ($family:literal, $normalize:expr) => {
        #[test]
        fn replies_equal_those_of_redis() {
            crate::transcript::replay($family);
        }

        #[test]
        fn dumps_equal_those_of_redis() {
            super::checks::compare_dumps($family, $normalize);
        }

        #[test]
        fn replicas_agree_and_copies_do_not_change() {
            super::checks::replicate(&super::checks::commands($family));
        }

        #[test]
        fn corrupt_values_are_rejected_or_usable() {
            super::checks::corrupt($family);
        }
    };
}
pub(super) use common_tests;

pub fn commands(family: &str) -> Vec<Words> {
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("recorded");
    let directory = std::env::var_os("RINGFORT_TRANSCRIPTS").map_or(recorded, Into::into);
    let text = std::fs::read_to_string(directory.join(format!("{family}.txt"))).unwrap();
    text.lines().map(|line| words(line.split('\t').nth(1).unwrap())).collect()
}

fn run(test: &mut TestKeyspace, command: &Words) -> Vec<u8> {
    test.run_for_bytes(&OwnedArgs::new(command.iter().map(Vec::as_slice)))
}

fn restored(command: &Words) -> Option<Dump> {
    if command[0] == b"RESTORE" { Dump::parse(&command[3]) } else { None }
}

/// A transcript restores a key from Redis's dump of it, which must equal ours before and after.
pub fn compare_dumps(family: &str, normalize: fn(Dump) -> Dump) {
    let (mut test, mut compared) = (TestKeyspace::default(), 0);
    for (number, command) in (1..).zip(commands(family)) {
        let Some(expected) = restored(&command).map(normalize) else {
            run(&mut test, &command);
            continue;
        };
        let before = Dump::of(&mut test, &command[1]);
        run(&mut test, &command);
        for found in [before, Dump::of(&mut test, &command[1])] {
            assert_eq!(found.map(normalize).as_ref(), Some(&expected), "line {number}");
        }
        compared += 1;
    }
    assert!(compared >= 3);
}

/// Runs `commands` on a primary whose replica often reloads its keys from their dumps.
pub fn replicate(commands: &[Words]) {
    let (mut primary, mut replica) = (TestKeyspace::with_events("KEA"), TestKeyspace::default());
    replica.caller.is_primary = true;
    for (number, command) in commands.iter().enumerate() {
        let (line, key) = (words_as_text(command), &command[1][..]);
        let original = Dump::of(&mut primary, key);
        primary.run_words(&[b"COPY", key, b"copy"]);
        primary.keyspace.events.list.clear();

        // A command that is handed over as a job must not have changed anything.
        let before = primary.contents();
        cost::set_limit_ns(number % 4 * 300);
        let reply = run(&mut primary, command);
        cost::set_limit_ns(usize::MAX);
        if reply.starts_with(b"-") {
            assert_eq!(primary.contents(), before, "{line}");
            run(&mut primary, command);
        }

        assert!(!command[0].contains(&b'.') || primary.keyspace.events.list.is_empty(), "{line}");
        assert_eq!(Dump::of(&mut primary, b"copy"), original, "{line}");
        primary.run("DEL copy");
        for (_, propagated) in primary.take_propagated() {
            assert!(!run(&mut replica, &propagated).starts_with(b"-"), "{line}");
        }
        assert_eq!(primary.contents(), replica.contents(), "{line}");
        if let Some(dump) = Dump::of(&mut replica, key).filter(|_| number % 3 == 0)
            && replica.run_words(&[b"TTL", key]) == "-1"
        {
            assert_eq!(dump.restore(&mut replica, key), "OK");
        }
    }
}

/// Damages a dump or a LOADCHUNK header, and then runs the commands that follow it.
pub fn corrupt(family: &str) {
    let commands = commands(family);
    let is_header = |it: &Words| it[0].ends_with(b"LOADCHUNK") && it[2] == b"1" && it[3].len() > 8;
    let starts = (0..commands.len())
        .filter(|index| restored(&commands[*index]).is_some() || is_header(&commands[*index]));
    let numbers = prop_oneof![
        0..4u64,
        0..300u64,
        (0..64u32).prop_map(|power| 1 << power),
        (0..64u32).prop_map(|power| u64::MAX >> power),
        any::<f64>().prop_map(f64::to_bits),
        prop::sample::select(vec![f64::NAN, f64::INFINITY, 0.0, 0.5, 1.0, 1e18, f64::MAX, -1.0])
            .prop_map(f64::to_bits),
    ];
    let damage = prop::collection::vec((0..1000usize, numbers), 1..3);
    let config = Config { cases: 1500, failure_persistence: None, ..Config::default() };
    let mut runner =
        TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let cell = std::cell::RefCell::new(TestKeyspace::default());
    let strategy = (prop::sample::select(Vec::from_iter(starts)), damage);
    let outcome = runner.run(&strategy, |(start, damage)| {
        let test = &mut *cell.borrow_mut();
        test.keyspace.settings.string_bytes_max = 1 << 20;
        test.keyspace.propagated.clear();
        test.run("DEL a b c");
        let mut first = commands[start].clone();
        if let Some(mut dump) = restored(&first) {
            damage.iter().for_each(|(place, number)| damage_field(&mut dump, *place, *number));
            dump.restore(test, &first[1]);
        } else {
            damage.iter().for_each(|(place, number)| damage_bytes(&mut first[3], *place, *number));
            run(test, &first);
        }
        if let Some(dump) = Dump::of(test, &first[1]) {
            for key in [b"a", b"b", b"c"] {
                assert_eq!(dump.restore(test, key), "OK");
            }
            cost::set_limit_ns(10_000_000);
            let own = commands[start + 1..].iter().filter(|it| it[0].contains(&b'.'));
            own.take(20).for_each(|command| drop(run(test, command)));
            cost::set_limit_ns(usize::MAX);
        }
        Ok(())
    });
    outcome.unwrap();
}

fn damage_field(dump: &mut Dump, place: usize, number: u64) {
    let count = dump.fields.len();
    // Most fields of a Top-K or a t-digest are items, but the first ones matter more.
    match &mut dump.fields[place % if place < 500 { count.min(12) } else { count }] {
        _ if place.is_multiple_of(50) => dump.id ^= number % 8,
        Field::Integer(integer) => *integer = number,
        Field::Double(double) => *double = f64::from_bits(number),
        Field::Bytes(bytes) if place.is_multiple_of(5) => bytes.resize(number as usize % 64, 1),
        Field::Bytes(bytes) => damage_bytes(bytes, place, number),
    }
}

fn damage_bytes(bytes: &mut [u8], place: usize, number: u64) {
    let start = place % bytes.len().max(1) / 2 * 2;
    bytes[start..].iter_mut().zip(number.to_le_bytes()).for_each(|(old, new)| *old = new);
}

/// Returns `command` followed by the numbers in `items`.
pub fn with_items(command: &str, items: std::ops::Range<u32>) -> String {
    items.fold(command.to_owned(), |line, item| line + " " + &item.to_string())
}

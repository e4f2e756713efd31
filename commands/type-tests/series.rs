//! Time series on one keyspace. The queries by labels need a node.

use ringfort_commands::testing::TestKeyspace;
use ringfort_core::keyspace::extensions::ExtensionSettings;
use ringfort_series::options::{DefaultRule, Defaults, Options};

use crate::transcript;

fn with_rule() -> TestKeyspace {
    let mut test = TestKeyspace::with_events("EA");
    for line in ["TS.CREATE a", "TS.CREATE b", "TS.CREATERULE a b AGGREGATION sum 10"] {
        assert_eq!(test.run(line), "OK");
    }
    test
}

/// The transcript is from RedisTimeSeries 1.12.2.
#[test]
fn replies_equal_those_of_redis() {
    transcript::replay("ts");
}

#[test]
fn a_replica_needs_neither_its_clock_nor_its_directives() {
    let mut primary = TestKeyspace::default();
    let options = Options { retention_ms: 5000, ..Options::STANDARD };
    let rules = DefaultRule::parse_all(b"max:10m:1h").unwrap();
    primary.keyspace.settings.extensions =
        ExtensionSettings::new(vec![Box::new(Defaults { options, rules })]);
    let mut replica = TestKeyspace::default();
    replica.caller.is_primary = true;
    replica.now = 1;
    for line in ["TS.ADD a * 1 LABELS x y", "TS.INCRBY a 2", "TS.MADD a * 3", "TS.INCRBY c 4"] {
        primary.now += 7;
        primary.run(line);
        for (_, words) in primary.take_propagated() {
            replica.run_words(&words);
        }
    }
    assert_eq!(primary.run("EXISTS a a_MAX_10 c c_MAX_10"), "4");
    assert_eq!(replica.contents(), primary.contents());
}

#[test]
fn a_rule_follows_the_renaming_of_either_end() {
    let mut test = with_rule();
    for line in ["TS.ADD a 1 1", "RENAME a source", "RENAME b sums", "TS.ADD source 11 1"] {
        test.run(line);
    }
    test.check(&[("TS.RANGE sums - +", "[[0 1]]")]);
}

#[test]
fn a_rule_ends_with_its_destination_whatever_takes_that_name() {
    for successor in [&["TS.CREATE b"][..], &["COPY c b"], &["RENAME c b"]] {
        let mut test = with_rule();
        let other_rule = ["TS.CREATE c", "TS.CREATERULE a c AGGREGATION sum 1000", "DEL b"];
        for line in other_rule.iter().chain(successor).chain(&["TS.MADD a 1 1 a 11 1"]) {
            assert!(!test.run(line).starts_with('-'), "{line}");
        }
        test.check(&[("TS.RANGE b - +", "[]")]);
    }
}

#[test]
fn only_stored_samples_and_finished_buckets_have_events() {
    let mut test = with_rule();
    test.check_events("TS.ADD a 1 1", &["ts.add a"]);
    test.check_events("TS.ADD a 1 2", &[]);
    test.check_events("TS.ADD a 11 1", &["ts.add:dest b", "ts.add a"]);
}

/// Redis answers 0.
#[test]
fn the_variance_of_large_values_is_correct() {
    let mut test = TestKeyspace::default();
    for line in ["TS.CREATE a", "TS.CREATE b", "TS.CREATERULE a b AGGREGATION var.p 10"] {
        test.run(line);
    }
    test.run("TS.MADD a 1 1000000000001 a 2 1000000000005 a 10 0");
    for line in ["TS.RANGE a 0 9 AGGREGATION var.p 10", "TS.RANGE b - +"] {
        assert_eq!(test.run(line), "[[0 4]]", "{line}");
    }
}

//! Requests that would take too much time or memory.

use std::sync::atomic::{AtomicU64, Ordering};

use ringfort_commands::testing::words;
use ringfort_resp::error::ErrorKind;

use super::{Fixture, slices, unlimited};
use crate::budget::{Budget, TIMED_OUT};
use crate::catalog::Origin;
use crate::index::CatchUp;
use crate::indexes::{Blueprint, Indexes};

#[test]
fn oversized_requests_are_refused() {
    let mut fixture = Fixture::new("SCHEMA t TEXT");
    fixture.write(&["HSET", "a", "t", "x", "b", &"b".repeat(1 << 20)]);
    let long_field = Fixture::new(&format!("SCHEMA {} TEXT", "f".repeat(5000)));
    for (line, error) in [
        (format!("FT.SEARCH i {}x{}", "(".repeat(200), ")".repeat(200)), "nested more than 128"),
        (format!("FT.SEARCH i {}", "-".repeat(200)), "nested more than 128"),
        (format!("FT.SEARCH i {}", "x".repeat(2 << 20)), "longer than 1 MiB"),
        ("FT.SEARCH i * LIMIT 0 1000001".to_owned(), "exceeds maximum"),
        (format!("FT.AGGREGATE i *{}", " FILTER 1".repeat(300)), "limited to 256 steps"),
        (format!("FT.AGGREGATE i * SORTBY 9{}", " @t".repeat(9)), "limited to 8 properties"),
        (format!("FT.AGGREGATE i * LOAD 1 b APPLY format(''{}) AS x", ",@b".repeat(9)), "8 MiB"),
    ] {
        let reply = fixture.run(&line);
        assert!(reply.starts_with('-') && reply.contains(error), "{line:.60}: {reply:.200}");
    }
    let explain = format!("FT.EXPLAIN i \"@{}:({})\"", "f".repeat(5000), "x ".repeat(500));
    assert_eq!(long_field.run(&explain), "-ERR the explanation is longer than 1 MiB");
}

#[test]
fn repeated_names_and_kept_values_count_as_memory() {
    let mut fixture = Fixture::new("SCHEMA t TEXT");
    let long = "b".repeat(100_000);
    (0..20).for_each(|it| fixture.write(&["HSET", &it.to_string(), "b", &format!("{it}{long}")]));
    for line in [
        format!("FT.AGGREGATE i * APPLY 1 AS {long}"),
        format!("FT.SEARCH i * RETURN 3 t AS {long} LIMIT 0 20"),
        "FT.AGGREGATE i * LOAD 1 b GROUPBY 0 REDUCE COUNT_DISTINCT 1 @b".to_owned(),
    ] {
        let mut budget = unlimited();
        budget.keep((1 << 30) - (1 << 20)).unwrap();
        let error = fixture.try_run(&words(&line), &mut budget).unwrap_err();
        assert!(error.0.contains("1 GiB"), "{line:.40}");
    }
}

#[test]
fn costly_requests_leave_the_worker() {
    let mut fixture = Fixture::new("ON JSON SCHEMA $.t AS t TEXT");
    let text: String = (0..3000).map(|it| format!("w{it} ")).collect();
    fixture.write(&["JSON.SET", "a", "$", &format!(r#"{{"t":"{text}"}}"#)]);
    let kind = |line: &str| {
        let result = fixture.try_run(&words(line), &mut unlimited().with_slice(200_000));
        result.err().map(|error| error.kind())
    };
    assert_eq!(kind("FT.SEARCH i w1 RETURN 1 $.t"), None);
    for line in [
        "FT.SEARCH i w1 RETURN 1 $..*..z".to_owned(),
        format!("FT.SEARCH i w'{}z'", "*".repeat(1000)),
        format!("FT.SEARCH i \"{}\" SLOP 0", "w1 ".repeat(50)),
    ] {
        assert_eq!(kind(&line), Some(ErrorKind::Long), "{line:.40}");
    }
}

/// Regression: FT.SPELLCHECK must leave the worker for a few long words, as for many short ones.
#[test]
fn spellcheck_charges_for_the_length_of_words() {
    let error_kind = |word_len: usize| {
        let mut fixture = Fixture::new("SCHEMA t TEXT");
        let word = "x".repeat(word_len);
        for number in 0..50 {
            let command = words(&format!("FT.DICTADD d {word}{number}"));
            fixture.catalog.change(&slices(&command), &Origin::Trusted).unwrap();
        }
        let command = words(&format!("FT.SPELLCHECK i {word} TERMS INCLUDE d"));
        let result = fixture.try_run(&command, &mut unlimited().with_slice(200_000));
        result.err().map(|error| error.kind())
    };
    assert_eq!(error_kind(5), None);
    assert_eq!(error_kind(200), Some(ErrorKind::Long));
}

/// Regression: a short new value can still replace a long document, or have a costly path.
#[test]
fn a_query_applies_only_a_short_queue_on_its_worker() {
    let is_applied = |definition: &str, first: &[&str], second: &[&str]| {
        let mut fixture = Fixture::new(definition);
        let blueprint = Blueprint::of(fixture.catalog.clone(), true);
        let indexes = Indexes::default().with(blueprint, &fixture.keys.keyspace.hasher).indexes;
        let index = indexes.get("i").unwrap();
        index.push(vec![fixture.change(first)], 0, |_| false);
        assert!(index.work(1, || 0));
        index.push(vec![fixture.change(second)], 0, |_| false);
        CatchUp::default().attempt(index).is_ok()
    };
    let short = ["HSET", "k", "t", "short"];
    let long_text = "word ".repeat(10_000);
    let long = ["HSET", "k", "t", &long_text];
    assert!(is_applied("SCHEMA t TEXT", &short, &short));
    assert!(!is_applied("SCHEMA t TEXT", &short, &long));
    assert!(!is_applied("SCHEMA t TEXT", &long, &short));
    let json = ["JSON.SET", "k", "$", "{}"];
    assert!(is_applied("ON JSON SCHEMA $.b AS b TAG", &json, &json));
    assert!(!is_applied("ON JSON SCHEMA $..*..b AS b TAG", &json, &json));
}

/// Regression: the node stopped allowing for a dropped index while a cursor kept an earlier snapshot.
#[test]
fn an_index_is_in_use_until_its_last_snapshot_is_freed() {
    let mut fixture = Fixture::new("SCHEMA t TEXT");
    let blueprint = Blueprint::of(fixture.catalog.clone(), true);
    let indexes = Indexes::default().with(blueprint, &fixture.keys.keyspace.hasher).indexes;
    let index = indexes.get("i").unwrap();
    assert!(index.is_unused());

    let snapshot = index.poll_contents(&mut None).unwrap();
    assert!(!index.is_unused());
    index.push(vec![fixture.change(&["HSET", "k", "t", "text"])], 0, |_| false);
    assert!(index.work(1, || 0));
    assert!(!index.is_unused());
    drop(snapshot);
    assert!(index.is_unused());
}

/// Regression: long tags that differ only at their ends must not match each other.
#[test]
fn a_tag_is_compared_in_full() {
    let start = "x".repeat(5000);
    let mut fixture = Fixture::new("SCHEMA g TAG");
    fixture.write(&["HSET", "a", "g", &format!("{start}one")]);
    fixture.write(&["HSET", "b", "g", &format!("{start}two")]);
    assert_eq!(fixture.run(&format!("FT.SEARCH i @g:{{{start}two}} NOCONTENT")), "1 b");
    assert_eq!(fixture.run("FT.SEARCH i @g:{*one} NOCONTENT"), "1 a");
}

/// Regression: Valkey's MINSTEMSIZE must apply, and its PUNCTUATION must not give other results.
#[test]
fn valkeys_text_options_apply_or_fail_the_query() {
    let documents = ["HSET long t running g x", "HSET short t runs"];
    let stemmed = Fixture::new("MINSTEMSIZE 6 SCHEMA t TEXT").with(&documents);
    stemmed.check("FT.SEARCH i run NOCONTENT => 1 long");
    Fixture::new("PUNCTUATION ,. SCHEMA t TEXT g TAG").with(&documents).check(
        "FT.SEARCH i run NOCONTENT => -ERR PUNCTUATION is not supported. To search for words
         FT.SEARCH i @g:{x} NOCONTENT => 1 long",
    );
}

/// Regression: the timeout must also end the comparison with a single long tag.
#[test]
fn a_query_times_out_within_a_long_tag() {
    /// Advances by a millisecond at each reading.
    fn clock_us() -> u64 {
        static NOW_US: AtomicU64 = AtomicU64::new(0);
        NOW_US.fetch_add(1000, Ordering::Relaxed)
    }
    let mut fixture = Fixture::new("SCHEMA g TAG");
    fixture.write(&["HSET", "a", "g", &format!("{}b", "x".repeat(100_000))]);
    let long = "x".repeat(5000);
    for pattern in [format!("w'*{long}a'"), format!("*{long}a*")] {
        let line = format!("FT.SEARCH i \"@g:{{{pattern}}}\" NOCONTENT DIALECT 2");
        let mut budget = Budget::new(clock_us).with_timeout(100);
        assert_eq!(fixture.try_run(&words(&line), &mut budget).unwrap_err(), TIMED_OUT);
    }
    for pattern in ["w'*xxxxxxxxxxxxxxxxxxxx?b'".to_owned(), format!("*{long}b*")] {
        let line = format!("FT.SEARCH i \"@g:{{{pattern}}}\" NOCONTENT DIALECT 2");
        assert_eq!(fixture.run(&line), "1 a");
    }
}

//! Rules, queries by labels and waiting readers on one node with several workers.

use std::thread;

use super::{assert_sums_match, create_pairs, pipeline, with_eager_tier};
use crate::common::append_only::{run_all, wait_for_info};
use crate::common::client::transcript;
use crate::common::ledger::{counted_bytes, leave_room};
use crate::common::node::has_eager_tier;
use crate::common::replication::{config_set, number};
use crate::common::{Node, Random, Reply, Start, eventually};

const PAIRS: usize = 20;

#[test]
fn concurrent_writers_keep_all_rules_exact_without_locking_the_node() {
    let node = Node::ringfort(4);
    create_pairs(&mut node.connect(), 0..PAIRS);
    let node_locks = || {
        let info = node.connect().run("INFO ringfort").text();
        Vec::from_iter(
            info.lines().filter(|it| it.starts_with("whole_node_lock")).map(str::to_owned),
        )
    };
    let locks_before = node_locks();
    thread::scope(|scope| {
        for seed in 0..4 {
            let mut client = node.connect();
            scope.spawn(move || {
                let mut random = Random::new(seed);
                let lines = (0..600).flat_map(|time| {
                    let [one, other] = [(); 2].map(|()| format!("raw:{}", random.below(PAIRS)));
                    let add = format!("TS.ADD {one} {time} 1");
                    match time % 4 {
                        0 => vec![add],
                        1 => vec![format!("TS.MADD {one} {time} 2 {other} {time} 3")],
                        2 => vec![
                            "MULTI".into(),
                            add,
                            format!("TS.ADD {other} {time} 4"),
                            "EXEC".into(),
                        ],
                        _ => vec![format!(
                            "EVAL \"return redis.call('TS.ADD', KEYS[1], {time}, 5)\" 1 {one}"
                        )],
                    }
                });
                pipeline(&mut client, lines);
            });
        }
    });
    let is_by_write = |line: &String| line.contains("command=ts.") || line.contains("command=exec");
    assert!(!node_locks().iter().any(|line| is_by_write(line) && !locks_before.contains(line)));
    let mut client = node.connect();
    (0..PAIRS)
        .for_each(|it| assert_sums_match(&mut client, &format!("raw:{it}"), &format!("sums:{it}")));
    let totals =
        client.run("TS.MRANGE - + AGGREGATION sum 1000 FILTER kind=raw GROUPBY kind REDUCE sum");
    assert_eq!(totals.to_string(), r#"[["kind=raw", [], [[:0, +9600]]]]"#);
}

#[test]
fn a_script_that_is_run_again_with_more_keys_writes_each_sample_once() {
    check_script_that_is_run_again(&Node::ringfort(4), 0);
}

#[test]
fn a_script_that_is_run_again_restores_series_that_were_cold() {
    check_script_that_is_run_again(&with_eager_tier().node(), 2);
}

fn check_script_that_is_run_again(node: &Node, cold_keys: i64) {
    let mut client = node.connect();
    create_pairs(&mut client, 0..1);
    if cold_keys > 0 {
        wait_for_info(node, "tier_keys", &cold_keys.to_string());
    }
    let script = "redis.call('TS.MADD', KEYS[1], 1, 1, KEYS[1], 11, 1)
        redis.call('TS.ALTER', KEYS[1], 'LABELS', 'kind', 'altered')
        for i = 1, 20 do redis.call('TS.ADD', 'undeclared' .. i, 1, 1, 'LABELS', 'kind', 'new') end
        return #redis.call('TS.QUERYINDEX', 'kind=(new,altered)')";
    assert_eq!(client.call(&["EVAL", script, "1", "raw:0"]), Reply::Integer(21));
    assert_eq!(client.run("TS.RANGE sums:0 - + LATEST").to_string(), "[[:0, +1], [:10, +1]]");
}

#[test]
fn labels_follow_everything_that_happens_to_a_key() {
    let node = Node::ringfort(4);
    let mut client = node.connect();
    for (line, expected) in [
        ("TS.CREATE a LABELS x 1", "a"),
        ("COPY a b", "a b"),
        ("RENAME a c", "b c"),
        ("TS.ALTER b LABELS x 2", "c"),
        ("RENAME b c", ""),
        ("TS.ADD d 1 1 LABELS x 1", "d"),
        ("DEBUG RELOAD", "d"),
        ("MOVE d 1", ""),
        ("SWAPDB 0 1", "d"),
        ("COPY d e", "d e"),
        ("SET d text", "e"),
        ("PEXPIREAT e 1", ""),
        ("TS.INCRBY f 1 LABELS x 1", "f"),
        ("FLUSHALL ASYNC", ""),
    ] {
        run_all(&mut client, &[line]);
        assert_eq!(client.run("TS.QUERYINDEX x=1").texts().join(" "), expected, "{line}");
    }
}

#[test]
fn a_query_of_many_steps_finds_each_lasting_series_once() {
    const LASTING: usize = 12_000;
    let node = Node::ringfort(4);
    let mut client = node.connect();
    pipeline(
        &mut client,
        (0..LASTING).map(|it| format!("TS.ADD lasting:{it} 1 1 LABELS kind raw")),
    );
    let mut other = node.connect();
    thread::scope(|scope| {
        let churn =
            |it| [format!("TS.CREATE brief:{it} LABELS kind raw"), format!("DEL brief:{}", it / 2)];
        scope.spawn(move || pipeline(&mut other, (0..10_000).flat_map(churn)));
        for _ in 0..3 {
            let counts = client.run("TS.MRANGE - + FILTER kind=raw GROUPBY kind REDUCE count");
            assert_eq!(counts.to_string(), format!(r#"[["kind=raw", [], [[:1, +{LASTING}]]]]"#));
        }
    });
}

#[test]
fn a_query_shows_only_what_its_user_may_read() {
    let node = Node::ringfort(2);
    transcript(
        &mut node.connect(),
        r#"
        > TS.ADD own 1 1 LABELS x 1 y 1
        :1
        > TS.ADD secret 1 1 LABELS x 1 z 1
        :1
        > ACL SETUSER ann on nopass +@timeseries ~own %W~secret
        +OK
        > AUTH ann any
        +OK
        > TS.QUERYINDEX x=1
        ["own"]
        > TS.QUERYLABELS LABELS
        ["x", "y"]
        > TS.MGET FILTER y=1
        [["own", [], [:1, +1]]]
        > TS.MRANGE - + FILTER x=1
        -NOPERM TSDB: current user doesn't have read permission...
        "#,
    );
}

#[test]
fn a_reader_waits_for_enough_samples_and_gets_the_rest_at_its_timeout() {
    let node = Node::ringfort(4);
    let mut reader = node.connect();
    let mut writer = node.connect();
    create_pairs(&mut writer, 0..1);
    reader.send_command(&["TS.READ", "sums:0", "$", "BLOCK", "0", "2"]);
    wait_for_info(&node, "blocked_clients", "1");
    run_all(&mut writer, &["TS.MADD raw:0 1 1 raw:0 11 2"]);
    assert_eq!(number(&node, "blocked_clients"), 1);
    run_all(&mut writer, &["TS.ADD raw:0 21 3"]);
    assert_eq!(reader.read().to_string(), "[[:0, +1], [:10, +2]]");
    assert_eq!(reader.run("TS.READ sums:0 + BLOCK 10 5").to_string(), "[[:10, +2]]");

    reader.send_command(&["TS.READ", "sums:0", "$", "BLOCK", "0", "1"]);
    wait_for_info(&node, "blocked_clients", "1");
    run_all(&mut writer, &["DEL sums:0"]);
    assert_eq!(reader.read().to_string(), "[]");
}

#[test]
fn directives_give_a_new_series_its_options_and_rules() {
    let node = Start::ringfort(4).option("--ts-compaction-policy", "sum:10m:1h").node();
    transcript(
        &mut node.connect(),
        r#"
        > CONFIG SET ts-duplicate-policy SUM ts-retention-policy 100 ts-ignore-max-val-diff 1e-9
        +OK
        > CONFIG GET ts-ignore-max-val-diff
        ["ts-ignore-max-val-diff", "0.000000001"]
        > CONFIG SET ts-chunk-size-bytes 100
        -ERR CONFIG SET failed (possibly related to argument 'ts-chunk-size-bytes') - argument must be a multiple of 8
        > CONFIG SET ts-compaction-policy sum:10
        -ERR CONFIG SET failed...
        > TS.ADD a 1 1
        :1
        > TS.MADD a 1 2 a 200 1 a 2 1
        [:1, :200, -ERR TSDB: Timestamp is older than retention]
        > TS.MGET FILTER aggregation=SUM time_bucket=10
        [["a_SUM_10", [], [:0, +3]]]
        "#,
    );
}

#[test]
fn a_query_that_is_too_large_fails_and_evicts_nothing() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    run_all(&mut client, &["TS.ADD a 0 1 LABELS x 1", "TS.ADD a 9000000000000 1"]);
    for line in [
        "TS.RANGE a - + AGGREGATION sum 1 EMPTY",
        "TS.MRANGE - + AGGREGATION sum 1 EMPTY FILTER x=1",
    ] {
        assert!(client.run(line).error().contains("empty buckets"), "{line}");
    }
    config_set(&node, "maxmemory-policy", "allkeys-lru");
    leave_room(&node, 8 << 20);
    let large = "TS.MRANGE 0 5000000 AGGREGATION sum 1 EMPTY FILTER x=1";
    assert!(client.run(large).error().starts_with("OOM"));
    assert_eq!(client.run("TS.MGET FILTER x=1").members().len(), 1);
    assert_eq!(number(&node, "evicted_keys"), 0);
}

#[test]
fn series_and_their_index_count_towards_maxmemory_and_are_freed() {
    const SERIES: i64 = 20_000;
    let node = Node::ringfort(2);
    let mut client = node.connect();
    let add = |it| format!("TS.ADD cpu:{it} 1 1 LABELS host h{it} region eu job node metric cpu");
    // A series that is still on its way to the tier would free memory after the measurement.
    let settled_bytes = |series: i64| {
        if has_eager_tier() {
            wait_for_info(&node, "tier_keys", &series.to_string());
        }
        counted_bytes(&node)
    };
    pipeline(&mut client, (0..SERIES).map(add));
    let start_bytes = settled_bytes(SERIES);
    pipeline(&mut client, (SERIES..2 * SERIES).map(add));
    let bytes_per_series = (settled_bytes(2 * SERIES) - start_bytes) / SERIES;
    assert!((200..=500).contains(&bytes_per_series), "{bytes_per_series}");

    config_set(&node, "maxmemory-policy", "allkeys-random");
    leave_room(&node, 0);
    pipeline(&mut client, (2 * SERIES..3 * SERIES).map(add));
    assert!(number(&node, "evicted_keys") > SERIES / 2);
    config_set(&node, "maxmemory", "0");
    let found = client.run("TS.QUERYINDEX job=node").members().len();
    assert_eq!(client.run("DBSIZE"), Reply::Integer(found as i64));
    run_all(&mut client, &["FLUSHALL"]);
    eventually("the memory is freed", || {
        (counted_bytes(&node) < start_bytes - 200 * SERIES).then_some(())
    });
}

#[test]
fn rules_and_queries_work_on_series_in_the_tier() {
    let node = with_eager_tier().node();
    let mut client = node.connect();
    let wait_until_cold = || wait_for_info(&node, "tier_keys", "200");
    create_pairs(&mut client, 0..100);
    for time in [1, 15, 3, 27] {
        wait_until_cold();
        pipeline(&mut client, (0..100).map(|it| format!("TS.ADD raw:{it} {time} 1")));
    }
    wait_until_cold();
    assert_eq!(client.run("TS.QUERYINDEX kind=sums").members().len(), 100);
    let sums = client.run("TS.MRANGE - + LATEST FILTER kind=sums GROUPBY kind REDUCE sum");
    assert_eq!(sums.to_string(), r#"[["kind=sums", [], [[:0, +200], [:10, +100], [:20, +100]]]]"#);
    assert_eq!(client.run("TS.READ raw:0 27 BLOCK 300 2").to_string(), "[[:27, +1]]");
    wait_until_cold();
    run_all(&mut client, &["RENAME sums:0 renamed"]);
    wait_until_cold();
    run_all(&mut client, &["TS.ADD raw:0 35 1"]);
    assert_sums_match(&mut client, "raw:0", "renamed");
}

/// Regression: the labels of cold series did not count as memory that the tier cannot free.
#[test]
fn a_node_with_a_tier_refuses_writes_when_labels_fill_its_memory() {
    let node = with_eager_tier().option("--maxmemory", "10mb").node();
    let mut client = node.connect();
    let label = "x".repeat(3000);
    let mut replies =
        (0..12_000).map(|it| client.run(&format!("TS.ADD {it} 1 1 LABELS a {label}")));
    let refusal = replies.find(Reply::is_error).expect("a refusal");
    assert!(refusal.error().starts_with("OOM"), "{refusal}");
}

//! A value that cannot be read is an error, and never a missing key.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;

use super::*;
use crate::common::Random;
use crate::common::append_only::{run_all, wait_for_info};
use crate::common::replication::{follow, syncs, wait_for_link, wait_until_caught_up};

const KEYS: u64 = 8000;
const VALUE_BYTES: usize = 4000;
const HEADER_BYTES: usize = 10;

/// Overwrites a part of the first record in the tier's file, and returns that record's key.
fn damage_a_record(node: &Node) -> String {
    damage_the_record_at(node, 0)
}

/// Returns the offset of the first record of `key` in the first 32 MiB of the tier's file.
fn offset_of_record(node: &Node, key: &str) -> u64 {
    let mut bytes = vec![0; 32 << 20];
    File::open(file_of(node)).unwrap().read_exact_at(&mut bytes, 0).unwrap();
    let is_record =
        |start: &[u8]| usize::from(start[4]) == key.len() && start.ends_with(key.as_bytes());
    bytes.windows(HEADER_BYTES + key.len()).position(is_record).expect("the key is cold") as u64
}

fn damage_the_record_at(node: &Node, offset: u64) -> String {
    let file = OpenOptions::new().read(true).write(true).open(file_of(node)).unwrap();
    let mut start = [0; 64];
    file.read_exact_at(&mut start, offset).unwrap();
    file.write_all_at(b"damage", offset + 1000).unwrap();
    file.sync_all().unwrap();
    String::from_utf8(start[HEADER_BYTES..][..start[4].into()].to_vec()).unwrap()
}

fn assert_unreadable(reply: &Reply) {
    assert!(reply.error().contains("IOERR Cannot read a value from the tier"), "{reply}");
}

#[test]
fn a_damaged_record_fails_what_needs_it_until_it_is_overwritten() {
    let node = limited(4).node();
    fill(&node, KEYS, VALUE_BYTES);
    let key = damage_a_record(&node);
    let mut client = node.connect();
    let script = format!("EVAL \"return redis.call('get', '{key}')\" 0");
    for line in [format!("GET {key}"), format!("APPEND {key} x"), format!("MGET a {key}"), script] {
        assert_unreadable(&client.run(&line));
    }
    run_all(&mut client, &["MULTI", "SET new 1", &format!("GET {key}")]);
    assert_unreadable(&client.run("EXEC"));
    assert_eq!(client.run(&format!("EXISTS {key} new")).integer(), 1);
    assert!(client.run("SAVE").is_error());
    assert!(!node.directory().join("dump.rdb").exists());
    assert!(number(&node, "tier_read_errors") > 0);
    run_all(&mut client, &["MULTI", &format!("DEL {key}"), &format!("RPUSH {key} new"), "EXEC"]);
    assert_eq!(client.run("SAVE"), Reply::ok());
}

/// Regression: a transaction must not start if a series that one of its rules writes to is unreadable.
#[test]
fn a_damaged_destination_of_a_rule_fails_a_transaction_before_its_first_write() {
    let node = limited(4).node();
    let mut client = node.connect();
    run_all(
        &mut client,
        &["TS.CREATE raw", "TS.CREATE sums", "TS.CREATERULE raw sums AGGREGATION sum 1"],
    );
    let mut random = Random::new(1);
    for time in 1..1000 {
        run_all(&mut client, &[&format!("TS.ADD sums {time} {}", random.next() >> 34)]);
    }
    fill(&node, KEYS, VALUE_BYTES);
    damage_the_record_at(&node, offset_of_record(&node, "sums"));
    run_all(&mut client, &["MULTI", "SET new 1", "TS.ADD raw 2000 1"]);
    assert_unreadable(&client.run("EXEC"));
    assert_eq!(client.run("EXISTS new").integer(), 0);
}

/// Regression: the failed save stopped all writes, including the DEL that would have cured it.
#[test]
fn a_damaged_value_is_named_and_stops_no_writes() {
    let mut node = limited(4).option("--save", "3600 1").node();
    fill(&node, KEYS, VALUE_BYTES);
    let key = damage_a_record(&node);
    let mut client = node.connect();
    assert!(!client.run("BGSAVE").is_error());
    wait_for_info(&node, "rdb_last_bgsave_status", "err");
    assert!(
        node.wait_for_log(&format!("The tier cannot read the value of \"{key}\" in database 0"))
    );
    wait_for_info(&node, "rdb_bgsave_in_progress", "0");
    run_all(&mut client, &["SET other 1", &format!("DEL {key}"), "SAVE"]);
    assert_eq!(node.info("rdb_last_bgsave_status"), "ok");
}

/// Regression: one failed save names the damaged keys of all segments.
#[test]
fn a_failed_save_names_every_damaged_value() {
    const SEGMENT_BYTES: u64 = 256 << 10;
    for workers in [1, 4] {
        let mut node = limited(workers).node();
        fill(&node, KEYS, VALUE_BYTES);
        let keys = [0, 10, 20, 30, 40, 50]
            .map(|segment| damage_the_record_at(&node, segment * SEGMENT_BYTES));
        let mut client = node.connect();
        assert!(client.run("SAVE").is_error());
        for key in &keys {
            assert!(node.wait_for_log(&format!("cannot read the value of \"{key}\"")));
        }
        assert_eq!(client.run(&format!("DEL {}", keys.join(" "))).integer(), keys.len() as i64);
        assert_eq!(client.run("SAVE"), Reply::ok());
    }
}

/// Regression: a large one filled every batch of hashes that active expiry loaded.
#[test]
fn a_damaged_hash_does_not_stop_the_expiry_of_other_fields() {
    for (workers, bytes) in [(1, VALUE_BYTES), (1, 1 << 20), (4, 1 << 20)] {
        let node = eager(workers).option("--tier-max-value-size", "2mb").node();
        let mut client = node.connect();
        assert_eq!(client.run("DEBUG SET-ACTIVE-EXPIRE 0"), Reply::ok());
        let text = "x".repeat(bytes);
        for (count, key) in (1..).zip(["{a}first", "{a}second"]) {
            client.call(&["HSETEX", key, "PX", "100", "FIELDS", "1", "field", &text]);
            wait_until_cold(&node, count);
            eventually("the hash is written", || {
                (number(&node, "tier_written_bytes") > count * bytes as i64).then_some(())
            });
        }
        assert_eq!(damage_a_record(&node), "{a}first");
        client.run("DEBUG SET-ACTIVE-EXPIRE 1");
        eventually("one hash is gone", || (client.run("DBSIZE").integer() == 1).then_some(()));
        assert_unreadable(&client.run("HLEN {a}first"));
        let errors = number(&node, "tier_read_errors");
        eventually("it is tried again", || {
            (number(&node, "tier_read_errors") > errors).then_some(())
        });
    }
}

#[test]
fn a_read_error_fails_the_command() {
    for backend in ["auto", "epoll"] {
        let node = limited(1).option("--io-backend", backend).node();
        fill(&node, KEYS, VALUE_BYTES);
        let key = damage_a_record(&node);
        OpenOptions::new().write(true).open(file_of(&node)).unwrap().set_len(0).unwrap();
        assert_unreadable(&node.connect().run(&format!("GET {key}")));
        assert_eq!(node.connect().run("DBSIZE").integer(), KEYS as i64);
    }
}

#[test]
fn a_replica_with_a_damaged_record_syncs_again() {
    let (primary, replica) = (Node::ringfort(1), limited(4).node());
    primary.connect().run("CONFIG SET repl-diskless-sync-delay 0");
    follow(&replica, &primary);
    wait_for_link(&replica);
    fill(&primary, KEYS, VALUE_BYTES);
    wait_until_caught_up(&primary, &replica);
    let key = damage_a_record(&replica);
    primary.connect().run(&format!("APPEND {key} more"));
    eventually("a second full sync", || (syncs(&primary).full == 2).then_some(()));
    wait_for_link(&replica);
    wait_until_caught_up(&primary, &replica);
    assert_eq!(replica.connect().run(&format!("STRLEN {key}")).integer(), VALUE_BYTES as i64 + 4);
}

fn limit_file_size(node: &Node, bytes: &str) {
    let mut prlimit = std::process::Command::new("prlimit");
    prlimit.arg(format!("--pid={}", node.pid())).arg(format!("--fsize={bytes}:"));
    assert!(prlimit.status().unwrap().success());
}

#[test]
fn a_disk_that_takes_no_writes_refuses_them_and_evicts_nothing() {
    let node = limited(4).option("--maxmemory-policy", "allkeys-lru").node();
    limit_file_size(&node, "4194304");
    let replies = set_all(&mut node.connect(), 0..KEYS, VALUE_BYTES);
    let stored = replies.iter().take_while(|reply| **reply == Reply::ok()).count();
    assert!(replies[stored].error().ends_with("the tier cannot be written"));
    assert_eq!(node.info("tier_status"), "failing");
    assert_filled(&node, stored as u64, VALUE_BYTES);
    let script = "EVAL_RO \"return redis.call('strlen', KEYS[1])\" 3 key:0 key:1 key:2";
    assert_eq!(node.connect().run(script).integer(), VALUE_BYTES as i64);
    limit_file_size(&node, "unlimited");
    eventually("the tier works again", || (node.info("tier_status") != "failing").then_some(()));
    fill(&node, KEYS, VALUE_BYTES);
    assert_eq!(number(&node, "evicted_keys"), 0);
}

#[test]
fn a_replica_whose_disk_takes_no_writes_stops_counting_as_good() {
    let start = Start::ringfort(1).option("--repl-diskless-sync-delay", "0");
    let primary = start.option("--min-replicas-max-lag", "1").node();
    let replica = limited(4).node();
    follow(&replica, &primary);
    wait_for_link(&replica);
    limit_file_size(&replica, "4194304");
    fill(&primary, KEYS, VALUE_BYTES);
    wait_for_info(&replica, "tier_status", "failing");
    run_all(&mut primary.connect(), &["CONFIG SET min-replicas-to-write 1"]);
    eventually("the replica lags", || {
        let line = primary.info("slave0");
        let seconds: u64 = line.rsplit_once("lag=")?.1.parse().unwrap();
        (seconds >= 2).then_some(())
    });
    wait_for_info(&primary, "min_slaves_good_slaves", "0");
    limit_file_size(&replica, "unlimited");
    wait_until_caught_up(&primary, &replica);
    wait_for_info(&primary, "min_slaves_good_slaves", "1");
}

/// Regression: each kept its values in memory, without a bound.
#[test]
fn long_reads_need_no_disk_that_takes_writes() {
    let node = limited(4).node();
    fill_with_sets(&node, 1000);
    limit_file_size(&node, "1");
    let mut client = node.connect();
    for first in (0..1000).step_by(50) {
        let names = key_names(first..first + 50);
        assert_eq!(client.run(&format!("SINTERCARD 50{names}")), Reply::Integer(0));
        let script = "return redis.call('SINTERCARD', 50, unpack(KEYS))";
        assert_eq!(client.run(&format!("EVAL_RO \"{script}\" 50{names}")), Reply::Integer(0));
    }
    assert_eq!(number(&node, "long_commands"), 40);
    assert_within_memory(&node);
}

/// Regression: each brought another value into memory, without a bound.
#[test]
fn a_disk_that_takes_no_writes_refuses_scripts_that_change_undeclared_keys() {
    for workers in [1, 4] {
        let node = limited(workers).node();
        fill_with_sets(&node, 1000);
        limit_file_size(&node, "1");
        let mut client = node.connect();
        let script = "return redis.call('SREM', ARGV[1], 'missing')";
        let replies = for_each_key(&mut client, 0..1000, |_, key| {
            vec!["EVAL".into(), script.into(), "0".into(), key]
        });
        let refusal = replies.iter().find(|reply| reply.is_error()).expect("one is refused");
        assert!(refusal.error().contains("the tier cannot be written"), "{refusal}");
        assert_within_memory(&node);
        assert_eq!(client.run("EVAL \"return redis.call('DEL', 'key:0')\" 0"), Reply::Integer(1));
    }
}

/// Regression: the tier counted as full, and keys were evicted.
#[test]
fn unreadable_segments_that_leave_no_room_refuse_writes_until_their_keys_are_deleted() {
    let start = limited(1).option("--tier-size", "30mb");
    let node = start.option("--maxmemory-policy", "allkeys-lru").node();
    fill(&node, KEYS, VALUE_BYTES);
    let file = OpenOptions::new().write(true).open(file_of(&node)).unwrap();
    let zeros = vec![0; 20 * MB as usize];
    file.write_all_at(&zeros, 0).unwrap();
    file.sync_all().unwrap();
    let mut client = node.connect();
    let replies = for_each_key(&mut client, 0..KEYS * 7 / 8, |number, _| {
        // Every eighth key keeps its damaged segment.
        vec![b"SET".to_vec(), format!("key:{}", number * 8 / 7).into(), value(number, VALUE_BYTES)]
    });
    let refused = replies.iter().find(|reply| reply.is_error()).expect("the tier has no room");
    assert!(refused.error().ends_with("cannot reclaim its space"), "{refused}");
    assert_eq!(number(&node, "evicted_keys"), 0);
    for_each_key(&mut client, 0..KEYS, |_, key| vec![b"DEL".to_vec(), key]);
    fill(&node, KEYS, VALUE_BYTES);
}

//! A full cache's resident memory, and how many keys it keeps while snapshots or lazy freeing
//! retain removed values.

use crate::common::append_only::wait_for_info;
use crate::common::cgroup::MemoryLimit;
use crate::common::ledger::{account, counted_bytes, leave_room};
use crate::common::replication::{
    Server, Stopped, assert_same_data, begin_stalled_sync, config_set, follow, info_number_with,
    number, syncs, wait_for_link,
};
use crate::common::{Client, Node, Random, Reply, Start, eventually};

const MB: u64 = 1 << 20;

fn cache(workers: usize, maxmemory: u64) -> Start {
    Start::ringfort(workers)
        .option("--maxmemory", &maxmemory.to_string())
        .option("--maxmemory-policy", "allkeys-lru")
        .option("--repl-diskless-sync-delay", "0")
}

/// Returns the node's anonymous resident memory (`RssAnon`) in bytes. It excludes the program's
/// code, which is large in a debug build.
fn anonymous_bytes(node: &Node) -> u64 {
    node.status_bytes("RssAnon")
}

/// Runs `command`, a name and its arguments, once for each of `keys`, with the key inserted after
/// the name. No command may fail.
fn write_all(client: &mut Client, command: &[&[u8]], keys: impl Iterator<Item = String>) {
    let bytes: usize = command.iter().map(|word| word.len()).sum();
    let keys: Vec<String> = keys.collect();
    for batch in keys.chunks((100_000 / bytes).clamp(1, 500)) {
        let commands: Vec<Vec<&[u8]>> = batch
            .iter()
            .map(|key| [&[command[0], key.as_bytes()], &command[1..]].concat())
            .collect();
        let replies = client.pipeline(&commands);
        assert_eq!(replies.iter().find(|reply| reply.is_error()), None);
    }
}

fn keys(prefix: &str, count: u64) -> impl Iterator<Item = String> {
    (0..count).map(move |number| format!("{prefix}:{number}"))
}

/// Writes `total_bytes` of incompressible strings, each `value_bytes` long, to the keys `prefix:0`
/// and up.
fn write_strings(client: &mut Client, prefix: &str, value_bytes: u64, total_bytes: u64) {
    let value = Random::new(value_bytes).bytes(value_bytes as usize);
    write_all(client, &[b"SET", &value], keys(prefix, total_bytes.div_ceil(value_bytes)));
}

fn key_count(client: &mut Client) -> i64 {
    client.run("DBSIZE").integer()
}

/// Regression: keys were also evicted for the memory of CONFIG SET and INFO.
#[test]
fn a_lower_limit_evicts_only_the_excess() {
    const EXCESS_BYTES: i64 = 100_000;
    // With this tenacity, eviction ends before its worker runs the next command.
    let node = cache(4, 0).option("--maxmemory-eviction-tenacity", "100").node();
    let mut client = node.connect();
    write_strings(&mut client, "key", 1_000, 400_000);
    // Otherwise the client buffers would change when they are trimmed.
    assert_eq!(client.run("DEBUG PAUSE-CRON 1"), Reply::ok());
    assert_eq!(client.run("MEMORY PURGE"), Reply::ok());
    let key_bytes = account(&mut client, "keys");
    let limit = info_number_with(&mut client, "mem_counted_for_evict") - EXCESS_BYTES;
    assert_eq!(client.run(&format!("CONFIG SET maxmemory {limit}")), Reply::ok());
    let freed_bytes = key_bytes - account(&mut client, "keys");
    // A connection's reply buffer and input are the only other memory that changes.
    assert!(freed_bytes.abs_diff(EXCESS_BYTES) < 10_000, "{freed_bytes} bytes were evicted");

    assert_eq!(client.run("DEBUG PAUSE-CRON 0"), Reply::ok());
    let keys_before = key_count(&mut client);
    for _ in 0..200 {
        assert!(client.run("INFO everything").text().contains("cmdstat_set"));
    }
    assert_eq!(key_count(&mut client), keys_before);
}

/// Regression: memory that one worker frees must be reused by the others, and size classes must not
/// waste much memory, even for 70,000-byte values.
#[test]
fn resident_memory_stays_near_maxmemory_when_workers_write_in_turn() {
    const LIMIT: u64 = 48 * MB;
    for value_bytes in [1_100, 5_000, 70_000, 300_000, 10 * MB] {
        let node = cache(4, LIMIT).option("--activedefrag", "no").node();
        for (writer, client) in [(); 4].map(|()| node.connect()).iter_mut().enumerate() {
            write_strings(client, &writer.to_string(), value_bytes, LIMIT);
            let resident = anonymous_bytes(&node);
            assert!(resident <= LIMIT * 11 / 10 + 16 * MB, "{value_bytes}: {resident}");
        }
        assert!(number(&node, "evicted_keys") > 0);
    }
}

/// Memory that one worker frees by evicting collections, which use the global allocator, must be
/// reused by the others, so that resident memory stays near `maxmemory`.
#[test]
fn workers_reuse_the_memory_of_each_others_collections() {
    const LIMIT: u64 = 32 * MB;
    let value = [b'v'; 1500];
    let hash: &[&[u8]] = &[b"HSET", b"a", &value, b"b", &value];
    let node = cache(4, LIMIT).option("--activedefrag", "no").node();
    for (writer, client) in [(); 4].map(|()| node.connect()).iter_mut().enumerate() {
        write_all(client, hash, keys(&writer.to_string(), LIMIT / 3000));
    }
    assert!(number(&node, "evicted_keys") > 0);
    assert!(anonymous_bytes(&node) <= LIMIT * 11 / 10 + 16 * MB, "{}", anonymous_bytes(&node));
}

#[test]
fn a_key_costs_little_more_than_its_value() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    for value_bytes in [500, 1000, 1025, 2040, 2100, 4100, 70_000, 300_000] {
        client.call(&[&b"SET"[..], b"key:1234567", &vec![b'v'; value_bytes]]);
        let bytes = client.run("MEMORY USAGE key:1234567").integer();
        assert!(
            bytes as usize <= value_bytes + 100.min(value_bytes / 10),
            "{value_bytes}: {bytes}"
        );
    }
}

#[test]
fn defragmentation_releases_memory_and_changes_no_data() {
    let element = [b'e'; 700];
    let commands: [&[&[u8]]; 4] = [
        &[b"SET", &element],
        &[b"SET", &[b's'; 3000]],
        &[b"HSET", b"a", &element, b"b", &element],
        &[b"ZADD", b"1", &element],
    ];
    for workers in [1, 4] {
        let primary = Server::Ours(workers).start().option("--activedefrag", "no").node();
        let (mut client, empty_bytes) = (primary.connect(), anonymous_bytes(&primary));
        for (kind, command) in commands.iter().enumerate() {
            write_all(&mut client, command, keys(&kind.to_string(), 12_000));
        }
        for kind in 0..commands.len() {
            let kind = kind.to_string();
            let doomed = keys(&kind, 12_000).enumerate().filter(|(number, _)| number % 3 != 0);
            write_all(&mut client, &[b"DEL"], doomed.map(|(_, key)| key));
        }
        assert_eq!(client.run("MEMORY PURGE"), Reply::ok());
        let used_bytes = number(&primary, "used_memory_dataset") as u64;
        assert!(anonymous_bytes(&primary) > empty_bytes + 2 * used_bytes, "the heap is fragmented");
        assert_eq!(number(&primary, "active_defrag_hits"), 0);
        let digest = client.run("DEBUG DIGEST");

        config_set(&primary, "activedefrag", "yes");
        let replica = Server::Ours(1).node();
        follow(&replica, &primary);
        eventually("defragmentation releases the memory", || {
            (anonymous_bytes(&primary) < empty_bytes + used_bytes + 12 * MB).then_some(())
        });
        assert!(number(&primary, "active_defrag_key_hits") > 0);
        wait_for_link(&replica);
        assert_eq!(client.run("DEBUG DIGEST"), digest);
        assert_same_data(&[&primary, &replica]);
    }
}

/// Regression: a snapshot's copies of evicted values must not count against `maxmemory`. Otherwise
/// eviction frees nothing and empties the cache.
#[test]
fn slow_snapshot_causes_no_extra_evictions() {
    const LIMIT: u64 = 16 * MB;
    let (small, large) = (Random::new(1).bytes(1000), Random::new(2).bytes(40_000));
    let commands: [(&[&[u8]], u64); 3] = [
        (&[b"SET", &small], 1000),
        (&[b"SET", &large], 40_000),
        (&[b"RPUSH", &large, &large], 80_000),
    ];
    for workers in [1, 4] {
        for ((command, bytes), start) in commands.iter().zip(["BGSAVE", "BGREWRITEAOF", "BGSAVE"]) {
            let node = cache(workers, LIMIT).option("--rdb-key-save-delay", "1000000").node();
            let mut client = node.connect();
            write_all(&mut client, command, keys("old", LIMIT * 5 / 4 / bytes));
            let before = key_count(&mut client);
            assert!(!client.run(start).is_error());
            eventually("the snapshot begins", || {
                (number(&node, "snapshot_cuts") > 0).then_some(())
            });
            write_all(&mut client, command, keys("new", LIMIT / 2 / bytes));
            assert!(number(&node, "mem_not_counted_for_evict") as u64 > LIMIT / 4);
            let after = key_count(&mut client);
            assert!(after.abs_diff(before) <= before as u64 * 3 / 100, "{before} to {after}");
        }
    }
}

/// Regression: each stripe of each database took a whole buffer, although the snapshot's credit
/// counted only the few bytes in it.
#[test]
fn a_stalled_snapshot_of_small_databases_takes_little_memory() {
    const DATABASES: u64 = 64;
    const VALUE_BYTES: usize = 1000;
    let value = Random::new(1).bytes(VALUE_BYTES);
    for workers in [1, 4] {
        let node = cache(workers, 0).option("--databases", &DATABASES.to_string()).node();
        let mut client = node.connect();
        for database in 0..DATABASES {
            assert_eq!(client.run(&format!("SELECT {database}")), Reply::ok());
            write_all(&mut client, &[b"SET", &value], keys("key", 256));
        }
        let bytes_before = number(&node, "used_memory");
        let _replica = begin_stalled_sync(&node);
        eventually("most of the credit is used", || {
            let produced_bytes = number(&node, "current_save_keys_processed") * VALUE_BYTES as i64;
            let sent_bytes = number(&node, "total_net_repl_output_bytes");
            (produced_bytes - sent_bytes > 3 * MB as i64 / 4).then_some(())
        });
        let added_bytes = number(&node, "used_memory") - bytes_before;
        assert_eq!(node.info("rdb_bgsave_in_progress"), "1");
        assert!(added_bytes < 10 * MB as i64, "the snapshot takes {added_bytes} bytes");
    }
}

/// Regression: evicting a large collection that is freed incrementally must not evict other keys
/// too.
#[test]
fn evicting_a_large_collection_evicts_nothing_else() {
    for workers in [1, 4] {
        let node = cache(workers, 0).option("--maxmemory-policy", "volatile-ttl").node();
        let mut client = node.connect();
        let element = [b'e'; 10_000];
        write_all(&mut client, &[b"RPUSH", &element], std::iter::repeat_n("big".to_owned(), 2000));
        assert_eq!(client.run("EXPIRE big 100"), Reply::Integer(1));
        write_all(&mut client, &[b"SET", &element, b"EX", b"10000"], keys("small", 20));
        config_set(&node, "maxmemory-samples", "64");
        leave_room(&node, -10 * (MB as i64));
        assert_eq!(client.run("SET next write"), Reply::ok());
        eventually("the list is evicted", || {
            (client.run("EXISTS big") == Reply::Integer(0)).then_some(())
        });
        assert!(key_count(&mut client) > 15, "{} keys", key_count(&mut client));
    }
}

/// Regression: eviction must keep up with commands that each add many keys. One time slice of
/// eviction per command is not enough.
#[test]
fn writes_of_many_keys_do_not_outrun_eviction() {
    const LIMIT: u64 = 4 * MB;
    for workers in [1, 4] {
        let node = cache(workers, LIMIT).node();
        let mut client = node.connect();
        let value = "v".repeat(200);
        let mset = |number: usize| {
            let pairs = (0..300).flat_map(|key| [format!("{number}:{key}"), value.clone()]);
            std::iter::once("MSET".to_owned()).chain(pairs).collect::<Vec<_>>()
        };
        let mut commands: Vec<_> = (0..250).map(mset).collect();
        commands.push(vec!["DBSIZE".to_owned()]);
        let keys = client.pipeline(&commands).last().unwrap().integer() as u64;
        assert!((LIMIT / 400..LIMIT * 5 / 4 / 200).contains(&keys), "{keys}");
    }
}

/// Regression: output buffers that were allocated for client tracking invalidations of evicted keys
/// must not cause further evictions.
#[test]
fn invalidations_of_evicted_keys_evict_no_more_keys() {
    for workers in [1, 4] {
        let node = cache(workers, 0).option("--notify-keyspace-events", "KEA").node();
        let mut client = node.connect();
        let names = || keys("", 300).map(|key| key + &"x".repeat(1000));
        write_all(&mut client, &[b"SET", b"v"], names());
        let mut trackers = [(); 10].map(|()| node.connect_resp3());
        for tracker in &mut trackers {
            assert_eq!(tracker.run("CLIENT TRACKING ON"), Reply::ok());
            names().for_each(|key| assert_eq!(tracker.call(&["GET", &key]), Reply::bulk("v")));
        }
        // Spare buffers may be freed in the meantime, so the limit may have to be lowered again.
        eventually("keys are evicted", || {
            leave_room(&node, -40_000);
            (number(&node, "evicted_keys") > 0).then_some(())
        });
        trackers.iter_mut().for_each(|tracker| drop(tracker.read()));
        assert_eq!(client.run("SET next write"), Reply::ok());
        assert!(key_count(&mut client) > 200, "{} keys", key_count(&mut client));
    }
}

/// Regression: on an idle node, INFO's `used_memory` minus `mem_not_counted_for_evict` must not
/// drop during a snapshot. The memory that INFO itself needs must not appear as exempt from
/// eviction, or a `maxmemory` derived from the two fields would be too low.
#[test]
fn a_snapshot_of_an_idle_node_does_not_lower_the_counted_memory_in_info() {
    for workers in [1, 4] {
        let node = cache(workers, 0).option("--rdb-key-save-delay", "100000000").node();
        let mut client = node.connect();
        write_all(&mut client, &[b"SET", b"v"], keys("", 100));
        assert_eq!(client.run("MEMORY PURGE"), Reply::ok());
        assert_eq!(client.run("DEBUG PAUSE-CRON 1"), Reply::ok());
        let counted = |client: &mut Client| {
            let info = client.run("INFO").text();
            let field = |name| -> i64 {
                info.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap()
            };
            field("used_memory:") - field("mem_not_counted_for_evict:")
        };
        let before = counted(&mut client);
        assert!(!client.run("BGSAVE").is_error());
        wait_for_info(&node, "rdb_bgsave_in_progress", "1");
        let during = counted(&mut client);
        assert!(during > before - 10_000, "{before} bytes before, {during} during");
    }
}

/// Regression: buffers that have grown since the last periodic sum count during a snapshot.
#[test]
fn a_snapshot_does_not_exempt_the_memory_from_just_before_it() {
    const QUEUED_BYTES: usize = 16 << 20;
    for workers in [1, 4] {
        let node = cache(workers, 0).option("--rdb-key-save-delay", "100000000").node();
        let mut client = node.connect();
        write_all(&mut client, &[b"SET", b"v"], keys("", 100));
        assert_eq!(client.run("DEBUG PAUSE-CRON 1"), Reply::ok());
        let mut queuing = node.connect();
        assert_eq!(queuing.run("MULTI"), Reply::ok());
        assert_eq!(queuing.call(&["ECHO", &"x".repeat(QUEUED_BYTES)]).text(), "QUEUED");
        assert!(!client.run("BGSAVE").is_error());
        eventually("the snapshot begins", || (number(&node, "snapshot_cuts") > 0).then_some(()));
        let exempt = number(&node, "mem_not_counted_for_evict") as usize;
        assert!(exempt < QUEUED_BYTES / 2, "{exempt} bytes on {workers} workers");
    }
}

/// Regression: eviction keeps no copies of long keys, in its pool or as keyspace events. Evicting
/// such a key would then free nothing.
#[test]
fn evicting_long_keys_frees_their_memory_at_once() {
    const KEY_BYTES: usize = 50_000;
    for workers in [1, 4] {
        let start = cache(workers, 0).option("--notify-keyspace-events", "KEA");
        let node = start.option("--maxmemory-eviction-tenacity", "100").node();
        let mut client = node.connect();
        let names = keys("", 400).map(|key| key + &"x".repeat(KEY_BYTES));
        write_all(&mut client, &[b"SET", b"v"], names);
        assert_eq!(client.run("MEMORY PURGE"), Reply::ok());
        leave_room(&node, -40 * (KEY_BYTES as i64));
        assert_eq!(client.run("SET next write"), Reply::ok());
        let evicted = number(&node, "evicted_keys");
        assert!((30..50).contains(&evicted), "{evicted} keys were evicted");
    }
}

/// Makes the log wait on `primary` during a full sync, as it does for a Redis 7 replica.
fn keep_log_during_syncs(primary: &Node) {
    config_set(primary, "repl-interleaved-sync", "no");
    config_set(primary, "repl-rdb-channel", "no");
}

/// Under heavy writes, a full sync that cannot keep up is aborted at the replica's output limit. No
/// keys are evicted for it.
#[test]
fn a_sync_that_outgrows_its_limit_is_aborted_instead_of_evicting() {
    const LIMIT: u64 = 32 * MB;
    for workers in [1, 4] {
        let mut primary = cache(workers, LIMIT)
            .option("--rdb-key-save-delay", "1000000")
            .option("--repl-backlog-size", "16kb")
            .node();
        keep_log_during_syncs(&primary);
        config_set(&primary, "client-output-buffer-limit", "replica 16mb 0 0");
        let mut client = primary.connect();
        write_strings(&mut client, "old", 10_000, LIMIT * 5 / 4);
        let (before, replica) = (key_count(&mut client), Server::Ours(1).node());
        follow(&replica, &primary);
        eventually("the sync begins", || (syncs(&primary).full > 0).then_some(()));
        // The log alone stays below the limit; with the snapshot's copies it exceeds it.
        write_strings(&mut client, "new", 10_000, 12 * MB);
        assert!(primary.wait_for_log("exceed the output buffer limit"));
        assert!(key_count(&mut client) >= before * 97 / 100);
        config_set(&primary, "rdb-key-save-delay", "0");
        wait_for_link(&replica);
        assert_same_data(&[&primary, &replica]);
    }
}

/// If a stalled full sync or BGSAVE retains so much memory under writes that it would exceed the
/// container's limit, it is aborted. The process survives and the cache stays full.
#[test]
#[ignore = "needs root: make test-shipping"]
fn a_stalled_transfer_is_aborted_before_the_container_runs_out_of_memory() {
    const LIMIT: u64 = 64 * MB;
    for (workers, is_sync) in [(1, true), (4, true), (4, false)] {
        let container = MemoryLimit::new(112 * MB);
        let start = cache(workers, LIMIT).option("--rdb-key-save-delay", "1000000");
        let mut primary = container.apply_to(start).node();
        keep_log_during_syncs(&primary);
        let (mut client, replica) = (primary.connect(), Server::Ours(1).node());
        write_strings(&mut client, "old", 10_000, LIMIT * 5 / 4);
        let before = key_count(&mut client);
        match is_sync {
            true => follow(&replica, &primary),
            false => assert!(!client.run("BGSAVE").is_error()),
        }
        eventually("the snapshot begins", || (number(&primary, "snapshot_cuts") > 0).then_some(()));
        write_strings(&mut client, "new", 10_000, 2 * LIMIT);
        assert!(primary.wait_for_log("no longer fit the container's memory limit"));
        assert!(key_count(&mut client) >= before * 97 / 100);
        assert!(is_sync || primary.wait_for_log("Background save failed"));
        config_set(&primary, "save", "3600 1");
        assert_eq!(client.run("SET key value"), Reply::ok());
        container.assert_respected_by(&mut primary);
    }
}

#[test]
#[ignore = "needs root: make test-shipping"]
fn an_interleaved_sync_to_a_frozen_replica_is_aborted_before_the_container_runs_out_of_memory() {
    const LIMIT: u64 = 64 * MB;
    let container = MemoryLimit::new(112 * MB);
    let start = cache(4, LIMIT).option("--rdb-key-save-delay", "1000000");
    let mut primary = container.apply_to(start).node();
    let (mut client, replica) = (primary.connect(), Server::Ours(1).node());
    write_strings(&mut client, "old", 10_000, LIMIT * 5 / 4);
    let before = key_count(&mut client);
    follow(&replica, &primary);
    eventually("the snapshot begins", || (number(&primary, "snapshot_cuts") > 0).then_some(()));
    let stopped = Stopped::stop(&replica);
    write_strings(&mut client, "new", 10_000, 2 * LIMIT);
    assert!(primary.wait_for_log("no longer fit the container's memory limit"));
    assert!(key_count(&mut client) >= before * 97 / 100);
    config_set(&primary, "rdb-key-save-delay", "0");
    drop(stopped);
    assert_same_data(&[&primary, &replica]);
    container.assert_respected_by(&mut primary);
}

#[test]
fn disable_thp_turns_huge_pages_off() {
    for (setting, is_enabled) in [("no", "1"), ("yes", "0")] {
        let node = Start::ringfort(1).option("--disable-thp", setting).node();
        let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
        let field = status.lines().find_map(|line| line.strip_prefix("THP_enabled:"));
        assert_eq!(field.map(str::trim), Some(is_enabled));
    }
}

/// Regression: a union must count in full against `maxmemory`, even if it nearly equals an operand.
/// It needs that much after a restart.
#[test]
fn a_stored_union_counts_in_full() {
    let node = Node::ringfort(4);
    let mut client = node.connect();
    let mut add = vec!["SADD".to_owned(), "large".to_owned()];
    add.extend((0..60_000).map(|number| format!("member:{number}")));
    client.call(&add);
    client.run("SADD small x");
    let set_bytes = client.run("MEMORY USAGE large").integer();
    let used_bytes = || counted_bytes(&node);
    let before_bytes = used_bytes();
    for number in 0..10 {
        assert_eq!(
            client.run(&format!("SUNIONSTORE union:{number} large small")).integer(),
            60_001
        );
    }
    let added_bytes = used_bytes() - before_bytes;
    assert!(added_bytes > 7 * set_bytes, "ten copies of {set_bytes} bytes took {added_bytes}");
}

/// Regression: the resident size reached 2.8 times the limit, because the evicted values left their
/// pages partly used.
#[test]
fn resident_memory_stays_near_maxmemory_while_value_sizes_shift() {
    const LIMIT: u64 = 48 * MB;
    for workers in [1, 4] {
        let node = cache(workers, LIMIT).option("--maxmemory-policy", "allkeys-random").node();
        for value_bytes in [300, 1_000, 3_000, 10_000] {
            write_strings(&mut node.connect(), &value_bytes.to_string(), value_bytes, LIMIT);
        }
        let peak_bytes = node.status_bytes("VmHWM") - node.status_bytes("RssFile");
        assert!(
            peak_bytes <= LIMIT * 11 / 10 + 16 * MB + workers as u64 * 400 * 1024,
            "{peak_bytes} bytes with {workers} workers"
        );
    }
}

/// Regression: keys without a TTL are meant to last, but the node continued without a snapshot.
#[test]
fn a_save_that_is_aborted_for_the_container_stops_writes_under_a_volatile_policy() {
    let container = MemoryLimit::new(112 * MB);
    let start = cache(1, 64 * MB).option("--rdb-key-save-delay", "1000000");
    let mut node = container.apply_to(start).node();
    config_set(&node, "maxmemory-policy", "volatile-lru");
    let mut client = node.connect();
    let value = Random::new(1).bytes(10_000);
    let command: [&[u8]; 4] = [b"SET", &value, b"EX", b"10000"];
    write_all(&mut client, &command, (0..8000).map(|number| format!("old:{number}")));
    assert!(!client.run("BGSAVE").is_error());
    eventually("the snapshot begins", || (number(&node, "snapshot_cuts") > 0).then_some(()));
    write_all(&mut client, &command, (0..13_000).map(|number| format!("new:{number}")));
    assert!(node.wait_for_log("no longer fit the container's memory limit"));
    wait_for_info(&node, "rdb_last_bgsave_status", "err");
    config_set(&node, "save", "3600 1");
    let refusal = client.run("SET key value");
    assert!(refusal.error().starts_with("MISCONF"), "{refusal}");
}

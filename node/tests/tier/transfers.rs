//! Snapshots, loads, full syncs and migrations of data that exceeds the memory.

use super::*;
use crate::common::append_only::{assert_survives_a_kill, rewrite, run_all, wait_for_info};
use crate::common::cluster::{begin_move, in_cluster_mode, join, outcome};
use crate::common::ledger::counted_bytes;
use crate::common::replication::{
    Server, Stopped, Writer, assert_same_data, begin_stalled_sync, follow, follow_port, syncs,
    wait_for_link, wait_until_caught_up,
};
use crate::common::throttled_relay::ThrottledRelay;

const KEYS: u64 = 12_000;
const VALUE_BYTES: usize = 4000;

#[test]
fn a_snapshot_is_saved_in_file_order_and_loaded_into_the_tier() {
    for workers in [1, 4] {
        let mut node = limited(workers).node();
        fill(&node, KEYS, VALUE_BYTES);
        assert_eq!(node.connect().run("SAVE"), Reply::ok());
        assert_eq!(number(&node, "tier_promotions"), 0);
        assert!(number(&node, "tier_reads") < KEYS as i64 / 10);
        node.signal(libc::SIGKILL);
        node.wait();
        node.start_again();
        assert_filled(&node, KEYS, VALUE_BYTES);
        assert_within_memory(&node);
    }
}

#[test]
fn replicas_with_and_without_a_tier_get_all_values_under_writes() {
    let primary = limited(4).node();
    fill(&primary, KEYS, VALUE_BYTES);
    let writer = Writer::start(&primary, 1);
    let replicas = [limited(4).node(), Server::Redis.node()];
    replicas.iter().for_each(|replica| follow(replica, &primary));
    let append = |_, key| vec![b"APPEND".to_vec(), key, b"more".to_vec()];
    for_each_key(&mut primary.connect(), 0..KEYS / 4, append);
    replicas.iter().for_each(wait_for_link);
    for_each_key(&mut primary.connect(), KEYS / 2..KEYS * 3 / 4, append);
    writer.stop();
    replicas.iter().for_each(|replica| wait_until_caught_up(&primary, replica));
    assert_within_memory(&replicas[0]);
    assert_same_data(&[&primary, &replicas[0], &replicas[1]]);
}

#[test]
fn an_aof_that_changes_cold_values_is_rewritten_and_replayed() {
    let mut node = limited(4).option("--appendonly", "yes").node();
    fill(&node, KEYS, VALUE_BYTES);
    assert_eq!(rewrite(&mut node.connect()), "ok");
    let append = |_, key| vec![b"APPEND".to_vec(), key, b"more".to_vec()];
    for_each_key(&mut node.connect(), 0..KEYS / 2, append);
    assert_survives_a_kill(&mut node);
    assert_within_memory(&node);
}

#[test]
fn migrated_slots_go_from_one_tier_to_the_other() {
    let stays_primary = || limited(4).option("--cluster-allow-replica-migration", "no");
    let nodes = [(); 2].map(|()| in_cluster_mode(stays_primary()).node());
    join(&nodes, &[]);
    begin_move(&nodes[1], &nodes[0], 8192, 16383);
    assert_eq!(outcome(&nodes[1]).0, "success");
    eventually("the slots have moved", || {
        let replies = set_all(&mut nodes[0].connect(), 0..10, 1);
        replies.iter().all(|reply| !reply.is_error()).then_some(())
    });
    fill(&nodes[0], KEYS, VALUE_BYTES);
    begin_move(&nodes[0], &nodes[1], 0, 16383);
    assert_eq!(outcome(&nodes[0]).0, "success");
    eventually("the target serves the keys", || {
        (nodes[1].connect().run("DBSIZE").integer() == KEYS as i64).then_some(())
    });
    assert_filled(&nodes[1], KEYS, VALUE_BYTES);
    nodes.iter().for_each(assert_within_memory);
}

/// Regression: the other workers had nothing to demote, so they refused writes and did not wait.
#[test]
fn one_slot_that_exceeds_the_memory_is_migrated_and_loaded() {
    let mut nodes = [(); 2].map(|()| in_cluster_mode(limited(4)).node());
    join(&nodes, &[]);
    // The tag's slot is 3300.
    let tagged = |key: Vec<u8>| [b"{b}", &key[..]].concat();
    let set = |number, key| vec![b"SET".to_vec(), tagged(key), value(number, VALUE_BYTES)];
    let replies = for_each_key(&mut nodes[0].connect(), 0..KEYS, set);
    assert_eq!(replies.iter().find(|reply| reply.is_error()), None);
    begin_move(&nodes[0], &nodes[1], 3300, 3300);
    assert_eq!(outcome(&nodes[0]).0, "success");
    let target = &mut nodes[1];
    let has_all = |node: &Node| node.connect().run("DBSIZE").integer() == KEYS as i64;
    eventually("the target serves the keys", || has_all(target).then_some(()));
    assert_within_memory(target);
    assert_eq!(target.connect().run("SAVE"), Reply::ok());
    target.signal(libc::SIGKILL);
    target.wait();
    target.start_again();
    assert!(has_all(target));
    assert_within_memory(target);
}

#[test]
fn migrate_sends_cold_values() {
    let (source, target) = (eager(4).node(), Node::ringfort(1));
    fill(&source, 200, VALUE_BYTES);
    wait_until_cold(&source, 200);
    let migrate =
        format!("MIGRATE 127.0.0.1 {} \"\" 0 10000 KEYS{}", target.port(), key_names(0..201));
    assert_eq!(source.connect().run(&migrate), Reply::ok());
    assert_filled(&target, 200, VALUE_BYTES);
}

/// Regression: the load waited for the old values to be demoted, which it had locked itself.
#[test]
fn debug_reload_holds_both_copies() {
    let node = limited(4).node();
    fill(&node, KEYS / 2, VALUE_BYTES);
    assert_eq!(node.connect().run("DEBUG RELOAD"), Reply::ok());
    assert_filled(&node, KEYS / 2, VALUE_BYTES);
}

/// Regression: the snapshot got a copy of each cold value that was loaded and then changed.
#[test]
fn changes_of_cold_values_during_a_stalled_sync_take_no_memory() {
    let script = "redis.call('strlen', KEYS[1]) return redis.call('append', KEYS[1], 'x')";
    for (before_key, after_key) in [(&["APPEND"][..], "x"), (&["EVAL", script, "1"], "unused")] {
        // The snapshot does copy the values that were in memory at its start.
        let primary = limited(4).option("--tier-eager", "yes").node();
        fill(&primary, KEYS / 4, 4 * VALUE_BYTES);
        wait_until_cold(&primary, KEYS as i64 / 4);
        assert_eq!(primary.connect().run("CONFIG SET tier-eager no"), Reply::ok());
        let relay = ThrottledRelay::to(primary.port(), MB);
        let replica = Server::Ours(1).node();
        follow_port(&replica, relay.port());
        relay.wait_until_used_up();
        for_each_key(&mut primary.connect(), 0..KEYS / 4, |_, key| {
            let before_key = before_key.iter().map(|word| Vec::from(*word));
            before_key.chain([key, after_key.into()]).collect()
        });
        assert_eq!(primary.info("rdb_bgsave_in_progress"), "1");
        assert_within_memory(&primary);
        relay.allow(u64::MAX);
        assert_same_data(&[&primary, &replica]);
    }
}

/// Regression: the tier counted as full, and most keys were evicted.
#[test]
fn a_stalled_sync_that_leaves_the_tier_no_room_is_aborted() {
    let start = limited(4).option("--tier-size", "56mb");
    let mut node = start.option("--maxmemory-policy", "allkeys-lru").node();
    fill(&node, KEYS, VALUE_BYTES);
    let _replica = begin_stalled_sync(&node);
    fill(&node, KEYS, VALUE_BYTES + 1);
    assert!(node.wait_for_log("Aborting the snapshot: the tier has no room"));
    assert_filled(&node, KEYS, VALUE_BYTES + 1);
}

/// Regression: a sync that advances must not be aborted, or a busy node never gets a replica.
#[test]
fn writers_wait_for_an_advancing_sync_that_leaves_the_tier_no_room() {
    // The collector may find room for all the writes. That is possible in an interleaved sync,
    // which slows the writer to the pace of the link.
    let was_blocked = check_sync_of_a_full_tier("yes", 4 * MB)
        || (0..4).any(|_| check_sync_of_a_full_tier("no", 2 * MB));
    assert!(was_blocked, "the tier never ran out of room");
}

/// Asserts that a slow sync completes while a client overwrites a full tier. Returns whether the
/// tier was blocked meanwhile. `interleaved` is the value of `repl-interleaved-sync`.
fn check_sync_of_a_full_tier(interleaved: &str, bytes_per_second: u64) -> bool {
    let start = limited(4).option("--tier-size", "56mb").option("--rdbcompression", "no");
    let start = start.option("--maxmemory-policy", "allkeys-lru");
    let start = start.option("--repl-interleaved-sync", interleaved);
    let node = start.option("--repl-diskless-sync-delay", "0").node();
    fill(&node, 2 * KEYS, VALUE_BYTES);
    let relay = ThrottledRelay::to(node.port(), u64::MAX);
    relay.limit_rate(bytes_per_second);
    let replica = Server::Ours(1).node();
    follow_port(&replica, relay.port());
    eventually("the sync advances", || {
        (number(&node, "full_sync_bytes_per_second") > MB as i64).then_some(())
    });
    let was_blocked = std::thread::scope(|scope| {
        // In the order of the file, the writer would only follow the snapshot.
        let set_scattered = |number: u64, _| {
            let key = format!("key:{}", number * 7919 % (2 * KEYS)).into_bytes();
            vec![b"SET".to_vec(), key, value(number, VALUE_BYTES)]
        };
        let mut client = node.connect();
        let writer = scope.spawn(move || for_each_key(&mut client, 0..KEYS, set_scattered));
        let is_blocked = eventually("the tier is blocked, or the writer ends", || {
            let is_blocked = node.info("tier_status") == "blocked";
            (is_blocked || writer.is_finished()).then_some(is_blocked)
        });
        relay.limit_rate(100 * MB);
        is_blocked
    });
    wait_for_link(&replica);
    assert_same_data(&[&node, &replica]);
    assert!(!node.log().contains("Aborting the snapshot"), "{}", node.log());
    was_blocked
}

/// Regression: the save was aborted, and its failure stopped all writes.
#[test]
fn writers_wait_for_a_save_that_leaves_the_tier_no_room() {
    let start = limited(4).option("--tier-size", "56mb").option("--save", "3600 1");
    let node = start.option("--rdb-key-save-delay", "1000000").node();
    fill(&node, KEYS, VALUE_BYTES);
    assert!(!node.connect().run("BGSAVE").is_error());
    std::thread::scope(|scope| {
        scope.spawn(|| fill(&node, KEYS, VALUE_BYTES + 1));
        wait_for_info(&node, "tier_status", "blocked");
        assert_eq!(node.connect().run("CONFIG SET rdb-key-save-delay 0"), Reply::ok());
    });
    wait_for_info(&node, "rdb_bgsave_in_progress", "0");
    assert_eq!(node.info("rdb_last_bgsave_status"), "ok");
    assert_filled(&node, KEYS, VALUE_BYTES + 1);
}

/// A waiting replica acknowledges nothing, so it would lose its link, and then its save.
#[test]
fn a_replica_aborts_a_save_that_leaves_the_tier_no_room() {
    let primary = Server::Ours(1).node();
    fill(&primary, KEYS, VALUE_BYTES);
    let start = limited(4).option("--tier-size", "56mb").option("--save", "3600 1");
    let mut replica = start.option("--rdb-key-save-delay", "1000000").node();
    follow(&replica, &primary);
    wait_for_link(&replica);
    wait_until_caught_up(&primary, &replica);
    assert!(!replica.connect().run("BGSAVE").is_error());
    eventually("the save runs", || {
        (number(&replica, "current_save_keys_processed") > 0).then_some(())
    });
    fill(&primary, KEYS, VALUE_BYTES + 1);
    assert!(replica.wait_for_log("Aborting the snapshot: the tier has no room"));
    wait_for_info(&replica, "rdb_last_bgsave_status", "err");
    wait_until_caught_up(&primary, &replica);
    assert_eq!(syncs(&primary).full, 1);
    run_all(&mut replica.connect(), &["REPLICAOF NO ONE", "SET a 1"]);
}

/// Regression: the source refused all writes until the target continued.
#[test]
fn a_stalled_export_fails_when_the_tier_has_no_room() {
    let source = limited(4).option("--tier-size", "56mb").option("--rdb-key-save-delay", "1000000");
    let nodes = [source, Start::ringfort(1)]
        .map(|start| in_cluster_mode(start).option("--cluster-node-timeout", "600000").node());
    join(&nodes, &[]);
    let overwrite_all = |bytes| {
        let set = |number, key: Vec<u8>| {
            vec![b"SET".to_vec(), [b"{b}", &key[..]].concat(), value(number, bytes)]
        };
        let replies = for_each_key(&mut nodes[0].connect(), 0..KEYS, set);
        assert_eq!(replies.iter().find(|reply| reply.is_error()), None);
    };
    overwrite_all(VALUE_BYTES);
    run_all(&mut nodes[0].connect(), &["DEBUG SLOTMIGRATION PREVENT-PAUSE 1"]);
    begin_move(&nodes[0], &nodes[1], 3300, 3300);
    eventually("the target has keys", || (counted_bytes(&nodes[1]) > 8 << 20).then_some(()));
    let _stopped = Stopped::stop(&nodes[1]);
    // Whether an export's own queue blocks the tier depends on the moment at which it stalls.
    assert!(!nodes[0].connect().run("BGSAVE").is_error());
    std::thread::scope(|scope| {
        scope.spawn(|| overwrite_all(VALUE_BYTES + 1));
        let (state, reason) = outcome(&nodes[0]);
        assert_eq!(nodes[0].connect().run("CONFIG SET rdb-key-save-delay 0"), Reply::ok());
        assert_eq!(state, "failed");
        assert!(reason.contains("leave the tier no room"), "{reason}");
    });
}

/// Regression: the collector missed imported keys, so their dead records blocked the target's tier. So
/// did the records that an import had read ahead while it waited for room.
#[test]
fn a_target_reclaims_the_records_of_imported_keys_that_change() {
    const KEYS: u64 = 6000;
    for workers in [1, 4] {
        let target = limited(workers).option("--tier-size", "22mb");
        let nodes = [Start::ringfort(1), target].map(|start| in_cluster_mode(start).node());
        join(&nodes, &[]);
        let tagged = |key: Vec<u8>| [b"{b}", &key[..]].concat();
        let mut client = nodes[0].connect();
        let set = |number, key| vec![b"SET".to_vec(), tagged(key), value(number, VALUE_BYTES)];
        for_each_key(&mut client, 0..KEYS, set);
        begin_move(&nodes[0], &nodes[1], 3300, 3300);
        let mut random = Random::new(1);
        let mut appended = vec![0; KEYS as usize];
        std::thread::scope(|scope| {
            let migration = scope.spawn(|| outcome(&nodes[0]).0);
            while !migration.is_finished() {
                let numbers = [(); 100].map(|()| random.below(KEYS as usize));
                let append = |number| {
                    vec!["APPEND".to_owned(), format!("{{b}}key:{number}"), "x".to_owned()]
                };
                for (number, reply) in numbers.iter().zip(client.pipeline(&numbers.map(append))) {
                    appended[*number] += i64::from(!reply.is_error());
                }
            }
            assert_eq!(migration.join().unwrap(), "success");
        });
        let mut client = nodes[1].connect();
        eventually("the target serves the keys", || {
            (!client.run("STRLEN {b}key:0").is_error()).then_some(())
        });
        let lens =
            for_each_key(&mut client, 0..KEYS, |_, key| vec![b"STRLEN".to_vec(), tagged(key)]);
        let added: Vec<i64> = lens.iter().map(|len| len.integer() - VALUE_BYTES as i64).collect();
        assert!(added == appended, "an acknowledged write is missing");
        assert!(number(&nodes[1], "tier_collected_segments") > 0);
    }
}

/// Regression: they displaced values, whose new records left the tier no room for the snapshot's.
#[test]
fn repeated_reads_during_a_stalled_sync_do_not_abort_it() {
    for workers in [1, 4] {
        let node = limited(workers).option("--tier-size", "44mb").node();
        fill(&node, KEYS, VALUE_BYTES);
        let _replica = begin_stalled_sync(&node);
        let mut client = node.connect();
        for first in (0..KEYS / 4).step_by(50) {
            for _ in 0..4 {
                for_each_key(&mut client, first..first + 50, |_, key| {
                    vec![b"STRLEN".to_vec(), key]
                });
            }
        }
        assert_eq!(node.info("rdb_bgsave_in_progress"), "1");
        assert!(number(&node, "tier_promotions") > 0);
    }
}

/// Regression: as above, so that a slow replica never completed its sync.
#[test]
fn long_reads_and_transactions_during_a_stalled_sync_do_not_abort_it() {
    for workers in [1, 4] {
        let node = limited(workers).option("--tier-size", "64mb").node();
        fill_with_sets(&node, 1000);
        let _replica = begin_stalled_sync(&node);
        let mut client = node.connect();
        for first in (0..500).step_by(50) {
            let long_read = format!("SINTERCARD 50{}", key_names(first..first + 50));
            assert_eq!(client.run(&long_read), Reply::Integer(0));
            run_all(&mut client, &["MULTI", &format!("SCARD key:{first}"), &long_read]);
            assert_eq!(client.run("EXEC").members(), [Reply::Integer(1), Reply::Integer(0)]);
        }
        assert_eq!(number(&node, "long_commands"), 20);
        assert_eq!(node.info("rdb_bgsave_in_progress"), "1");
    }
}

/// Regression: hashes were loaded until a tenth of the tier was dead, and the sync was aborted.
#[test]
fn field_expiry_waits_for_a_stalled_sync_that_keeps_the_tier_full() {
    // Four of these leave a fifth of a segment unused, so the tier is full with few dead records.
    const HASH_BYTES: usize = 53_000;
    let primary = limited(4).node();
    let mut client = primary.connect();
    assert_eq!(client.run("DEBUG SET-ACTIVE-EXPIRE 0"), Reply::ok());
    let script = "redis.call('HSET', KEYS[1], 'lasting', ARGV[1], 'brief', 1) \
                  return redis.call('HPEXPIRE', KEYS[1], 1, 'FIELDS', 1, 'brief')";
    let replies = for_each_key(&mut client, 0..4600, |number, key| {
        vec!["EVAL".into(), script.into(), "1".into(), key, value(number, HASH_BYTES)]
    });
    assert!(replies[replies.len() - 1].error().starts_with("OOM"));
    let replica = begin_stalled_sync(&primary);

    assert_eq!(client.run("DEBUG SET-ACTIVE-EXPIRE 1"), Reply::ok());
    // When this key expires, active expiry has had many turns.
    assert_eq!(client.run("PEXPIRE key:0 2000").integer(), 1);
    wait_for_info(&primary, "expired_keys", "1");
    let used_bytes = number(&primary, "used_memory_dataset") as u64;
    assert!(used_bytes < MAXMEMORY + 10 * MB, "{used_bytes} bytes");
    assert_eq!(primary.info("rdb_bgsave_in_progress"), "1");

    let expired_fields = number(&primary, "expired_fields");
    drop(replica);
    eventually("expiry continues", || {
        (number(&primary, "expired_fields") > 2 * expired_fields).then_some(())
    });
}

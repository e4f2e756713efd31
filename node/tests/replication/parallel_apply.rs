//! A lagging replica, and a node that loads its AOF, spread the commands over their workers.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;

use crate::common::append_only::assert_survives_a_kill;
use crate::common::client::frame;
use crate::common::fake_primary::{FakePrimary, MockPsyncReply, counted, linked, snapshot};
use crate::common::replication::{
    Server, Stopped, Writer, assert_same_data, config_set, follow, number, replica_of, syncs,
    wait_for_link, wait_until_caught_up,
};
use crate::common::words::{Word, words};
use crate::common::{Node, Reply, Start, eventually};

const KEYS: usize = 64;

/// Writes `rounds` to the keys `count:0` to `count:63` in turn, so that in any prefix of the stream
/// their values never rise from one key to the next, and differ by at most 1.
fn count_up(node: &Node, rounds: usize) {
    let round: Vec<Vec<Word>> =
        (0..KEYS).map(|key| words!["INCR", format!("count:{key}")]).collect();
    let mut client = node.connect();
    (0..rounds / 10).for_each(|_| drop(client.pipeline(&[&round[..]; 10].concat())));
}

fn assert_is_prefix(counts: &Reply) {
    let count = |reply: &Reply| if reply.is_nothing() { 0 } else { reply.number() };
    let counts: Vec<i64> = counts.members().iter().map(count).collect();
    assert!(counts.is_sorted_by(|a, b| a >= b) && counts[0] - counts[KEYS - 1] <= 1, "{counts:?}");
}

#[test]
fn clients_of_a_lagging_replica_see_only_prefixes() {
    for workers in [2, 4] {
        let primary = Server::Redis.node();
        let replica = replica_of(&primary, Server::Ours(workers));
        let (mut client, is_done) = (replica.connect(), AtomicBool::new(false));
        let stopped = Stopped::stop(&replica);
        count_up(&primary, 3000);
        drop(stopped);
        thread::scope(|scope| {
            scope.spawn(|| {
                let keys = (0..KEYS).map(|key| format!("count:{key}"));
                let read: Vec<_> = ["MGET".to_owned()].into_iter().chain(keys).collect();
                while !is_done.load(Relaxed) {
                    assert_is_prefix(&client.call(&read));
                }
            });
            wait_until_caught_up(&primary, &replica);
            is_done.store(true, Relaxed);
        });
        assert!(number(&replica, "replication_parallel_commands") > 0);
        assert_same_data(&[&primary, &replica]);
    }
}

#[test]
fn random_commands_give_the_same_data_during_a_snapshot_and_down_a_chain() {
    let primary = Server::Ours(2).node();
    let replica = replica_of(&primary, Server::Ours(4));
    config_set(&replica, "appendonly", "yes");
    let last = replica_of(&replica, Server::Ours(3));
    for seed in 0..3 {
        let stopped = Stopped::stop(&replica);
        let writer = Writer::start(&primary, seed);
        count_up(&primary, 300);
        writer.stop();
        count_up(&primary, 300);
        drop(stopped);
        replica.connect().run("BGSAVE SCHEDULE");
        assert_same_data(&[&primary, &replica, &last]);
    }
    assert!(number(&replica, "replication_parallel_commands") > 0);
    assert_eq!([syncs(&primary).full, syncs(&replica).full], [1, 1]);
}

#[test]
fn keyspace_events_keep_the_order_of_the_stream() {
    let primary = Server::Redis.node();
    let replica = replica_of(&primary, Server::Ours(4));
    config_set(&replica, "notify-keyspace-events", "E$");
    let mut subscriber = replica.connect();
    subscriber.run("SUBSCRIBE __keyevent@0__:incrby");
    let stopped = Stopped::stop(&replica);
    count_up(&primary, 300);
    drop(stopped);
    for key in (0..KEYS).cycle().take(300 * KEYS) {
        assert_eq!(subscriber.read().texts()[2], format!("count:{key}"));
    }
}

#[test]
fn an_unknown_option_stops_a_lagging_replica_right_before_it() {
    let primary = FakePrimary::honest();
    let replica = linked(&primary);
    let writes: Vec<u8> =
        (0..50_000).flat_map(|key| frame(&["SET", &key.to_string(), "x"])).collect();
    let before = replica.connect().run("DBSIZE").integer();
    primary.send(&[&writes[..], &frame(&["SET", "a", "b", "NEW"]), &frame(&["FLUSHALL"])].concat());
    eventually("the link breaks", || {
        (number(&replica, "primary_link_broken_by_unknown_command") > 0).then_some(())
    });
    assert_eq!(replica.connect().run("DBSIZE").integer(), before + 50_000);
    assert!(!replica.log().contains("A full sync is required"));
}

/// Returns a replica whose primary has sent a failing write between `before` and `after`, if it has
/// applied later writes. For a batch, that depends on how the stream arrives.
fn replica_with_failed_write(before: &[u8], failing: &[&str], after: &[u8]) -> Option<Node> {
    let mut first = Some(MockPsyncReply::KeepOpen(counted(&snapshot())));
    let primary =
        FakePrimary::start(move |_, _| first.take().unwrap_or(MockPsyncReply::ThenClose(vec![])));
    let replica = linked(&primary);
    let (failing, later) = (frame(failing), frame(&["SET", "b", "x"]));
    primary.send(&[before, &failing, &later, after].concat());
    primary.wait_for_psync(2);
    replica.log().contains("A full sync is required").then_some(replica)
}

#[test]
fn a_batch_that_fails_halfway_is_neither_served_nor_saved_nor_promoted() {
    let writes: Vec<u8> =
        (0..50_000).flat_map(|key| frame(&["SET", &key.to_string(), "x"])).collect();
    let replica =
        (0..20).find_map(|_| replica_with_failed_write(&writes, &["INCRBY", "a", "one"], &[]));
    assert_refuses_until_a_full_sync(replica.expect("a batch fails"));
}

/// Regression: a transaction that fails halfway is treated like such a batch.
#[test]
fn a_transaction_that_fails_halfway_is_neither_served_nor_saved_nor_promoted() {
    for failing in [["INCRBY", "a", "one"], ["FUNCTION", "LOAD", "#!other name=a\n"]] {
        let replica = replica_with_failed_write(&frame(&["MULTI"]), &failing, &frame(&["EXEC"]));
        assert_refuses_until_a_full_sync(replica.expect("the transaction fails"));
    }
}

fn assert_refuses_until_a_full_sync(replica: Node) {
    assert_eq!(number(&replica, "slave_priority"), 0);
    let mut client = replica.connect();
    for line in ["GET 1", "DBSIZE", "REPLICAOF NO ONE"] {
        assert!(client.run(line).error().starts_with("MASTERDOWN This replica has applied"));
    }
    assert!(client.run("SAVE").is_error());
    let other = Server::Ours(1).node();
    other.connect().run("SET 1 y");
    follow(&replica, &other);
    wait_for_link(&replica);
    assert_same_data(&[&other, &replica]);
}

#[test]
fn an_aof_is_loaded_on_several_workers() {
    let mut node = Start::ringfort(4).option("--appendonly", "yes").node();
    let writer = Writer::start(&node, 1);
    count_up(&node, 300);
    writer.stop();
    count_up(&node, 1000);
    assert_survives_a_kill(&mut node);
    assert!(number(&node, "replication_parallel_commands") > 0);
}

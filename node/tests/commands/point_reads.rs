//! Reads that take no lock: they pass a long read, and still see only whole transactions.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;

use crate::common::node::info_field;
use crate::common::replication::{Server, assert_same_data, number, replica_of};
use crate::common::{Node, Reply, Start, eventually};

/// Regression: point reads do not wait for a long read of their stripe on another worker.
#[test]
fn point_reads_do_not_wait_for_a_long_read() {
    let node = Node::ringfort(2);
    // Consecutive connections go to different workers.
    let (mut sorter, mut reader) = (node.connect(), node.connect());
    let fill = "for n = 1, 20000 do redis.call('RPUSH', '{t}list', n * 7919 % 20011) end";
    sorter.call(&["EVAL", fill, "0"]);
    sorter.call(&["MSET", "{t}short", "value", "{t}long", &"v".repeat(10_000)]);
    sorter.run("HSET {t}hash field value");
    let reads =
        ["GET {t}short", "MGET {t}short {t}long other", "HGET {t}hash field", "TTL {t}list"];
    let expected = reads.map(|read| reader.run(read));
    assert_eq!(sorter.run("CONFIG RESETSTAT"), Reply::ok());
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            (0..20).for_each(|_| drop(sorter.run("SORT_RO {t}list LIMIT 0 1")));
            is_done.store(true, Relaxed);
        });
        // Enough rounds to tell the reader's worker from the sorter's by its count of commands.
        for _ in (0..).take_while(|round| *round < 20 || !is_done.load(Relaxed)) {
            assert_eq!(reads.map(|read| reader.run(read)), expected);
        }
    });
    let counter = |worker: &str, name: &str| -> u64 {
        let counters = info_field(&mut node.connect(), worker);
        counters.split(',').find_map(|it| it.strip_prefix(name)).unwrap().parse().unwrap()
    };
    let mut workers =
        ["core0", "core1"].map(|it| (counter(it, "commands="), counter(it, "claim_waits=")));
    workers.sort();
    let [(sorts, _), (reads, waits)] = workers;
    assert!(sorts >= 20 && reads > 2 * sorts && waits == 0, "{workers:?}");
}

/// Writers keep giving three keys the same value, in every atomic way, while the cache is full and
/// snapshots run. MGET must never see them differ, on the primary or its replica.
#[test]
fn mget_sees_only_whole_writes() {
    const ROUNDS: usize = 300;
    let start = Start::ringfort(4).option("--repl-diskless-sync-delay", "0");
    let node =
        start.option("--maxmemory", "6mb").option("--maxmemory-policy", "volatile-lru").node();
    let replica = replica_of(&node, Server::Ours(4));
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        for mut reader in [node.connect(), node.connect(), replica.connect()] {
            let is_done = &is_done;
            scope.spawn(move || {
                while !is_done.load(Relaxed) {
                    for reply in reader.pipeline(&vec![vec!["MGET", "a", "b", "c"]; 16]) {
                        let Reply::Array(values) = reply else { panic!("{reply}") };
                        assert!(values.iter().all(|value| *value == values[0]), "{values:?}");
                    }
                }
            });
        }
        let writer = scope.spawn(|| {
            let (mut writer, filler) = (node.connect(), "f".repeat(30_000));
            // The script declares only one key, so it is rolled back once.
            let script =
                "for _, key in ipairs{'a', 'b', 'c'} do redis.call('APPEND', key, 'x') end";
            for round in 0..ROUNDS {
                let value = &round.to_string().repeat([1, 30, 1500][round % 3])[..];
                writer.call(&["MSET", "a", value, "b", value, "c", value]);
                writer.call(&["EVAL", script, "1", "a"]);
                writer.pipeline(&[
                    vec!["MULTI"],
                    vec!["DEL", "a"],
                    vec!["DEL", "b", "c"],
                    vec!["EXEC"],
                ]);
                writer.call(&["SET", &round.to_string(), &filler, "EX", "1000"]);
                if round % 100 == 50 {
                    writer.run("BGSAVE");
                }
            }
        });
        let outcome = writer.join();
        is_done.store(true, Relaxed);
        outcome.unwrap();
    });
    eventually("a snapshot ends", || (number(&node, "rdb_saves") > 0).then_some(()));
    assert!(number(&node, "evicted_keys") > 0);
    assert_same_data(&[&node, &replica]);
}

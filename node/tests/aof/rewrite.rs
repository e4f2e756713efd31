//! AOF rewrites, enabling and disabling the AOF, and command replay at startup.

use std::fs;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;

use crate::common::append_only::{
    LOAD_FUNCTION, aof_directory, appending, assert_survives_a_kill, files, kill, last_file,
    rewrite, run_all, wait_for_info, wait_for_rewrite,
};
use crate::common::client::{frame, words};
use crate::common::ledger::account;
use crate::common::replication::{Writer, config_set, digest, number};
use crate::common::{Client, Node, Reply, Start, eventually, transcript};

const SLOW: &str = "CONFIG SET rdb-key-save-delay 100000000";

fn overwrite(client: &mut Client, mebibytes: usize) {
    let value = "x".repeat(1 << 16);
    (0..16 * mebibytes).for_each(|_| assert_eq!(client.call(&["SET", "key", &value]), Reply::ok()));
}

/// AOF rewrites under load lose no write. Pub/sub messages enter the replication log while the
/// snapshot's offset is being chosen, so the AOF writer may already be past that offset when it is
/// notified.
#[test]
fn rewrites_under_load_lose_nothing() {
    for (seed, appendfsync) in [(1, "everysec"), (2, "always")] {
        let mut node = appending(appendfsync).option("--shards", "3").in_memory().node();
        let writers = [seed, seed + 10].map(|seed| Writer::start(&node, seed));
        let (mut client, mut publisher) = (node.connect(), node.connect());
        let is_over = std::sync::Arc::new(AtomicBool::new(false));
        let stops = is_over.clone();
        let publishing = thread::spawn(move || {
            while !stops.load(Relaxed) {
                publisher
                    .pipeline(&["a", "b", "c", "d"].map(|name| vec!["PUBLISH", name, "hello"]));
            }
        });
        for round in 0..12 {
            if round == 5 {
                run_all(&mut client, &["CONFIG SET appendonly no", "CONFIG SET appendonly yes"]);
                wait_for_rewrite(&mut client);
            }
            assert_eq!(rewrite(&mut client), "ok");
            writers[0].wait_for_more(100);
        }
        is_over.store(true, Relaxed);
        publishing.join().unwrap();
        writers.into_iter().for_each(Writer::stop);
        assert_eq!(fs::read_dir(aof_directory(&node)).unwrap().count(), 3);
        assert_survives_a_kill(&mut node);
    }
}

#[test]
fn aof_growth_triggers_an_automatic_rewrite() {
    let mut node =
        appending("no").option("--auto-aof-rewrite-min-size", "1500kb").in_memory().node();
    let mut client = node.connect();
    for rewrites in ["0", "1"] {
        overwrite(&mut client, 1);
        wait_for_info(&node, "aof_rewrites", rewrites);
        wait_for_rewrite(&mut client);
        let bytes: u64 =
            files(&aof_directory(&node)).iter().map(|it| it.metadata().unwrap().len()).sum();
        assert_eq!(number(&node, "aof_current_size"), bytes as i64);
        assert!(bytes < 1500 << 10);
    }
    assert_survives_a_kill(&mut node);
}

/// Regression: a rewrite must not pin the replication log, which would keep concurrent writes in
/// memory.
#[test]
fn writes_during_a_rewrite_are_not_retained_in_memory() {
    let node = appending("no").option("--repl-backlog-size", "1mb").in_memory().node();
    let mut client = node.connect();
    run_all(&mut client, &["SET other value", SLOW, "BGREWRITEAOF"]);
    overwrite(&mut client, 16);
    assert_eq!(node.info("aof_rewrite_in_progress"), "1");
    assert!(number(&node, "mem_total_replication_buffers") < 4 << 20);
}

#[test]
fn nothing_counts_as_persisted_until_the_first_rewrite_ends() {
    let mut node = Start::ringfort(2).in_memory().node();
    let mut client = node.connect();
    run_all(&mut client, &["SET before 1", SLOW, "CONFIG SET appendonly yes", "SET during 1"]);
    transcript(
        &mut client,
        "> WAITAOF 1 0 100\n[:0, :0]\n> SHUTDOWN\n-ERR Errors trying to SHUTDOWN...",
    );
    assert!(node.wait_for_log("Writing initial AOF, can't exit."));
    client.send_command(&words("WAITAOF 1 0 0"));
    config_set(&node, "rdb-key-save-delay", "0");
    assert_eq!(client.read().to_string(), "[:1, :0]");
    kill(&mut node);
    let node = appending("no").in_directory_of(&node).node();
    assert_eq!(node.connect().run("EXISTS before during").integer(), 2);
}

#[test]
fn disabling_the_aof_cancels_the_rewrite_and_waitaof() {
    let node = Node::ringfort(2);
    let (mut client, mut waiter) = (node.connect(), node.connect());
    run_all(&mut waiter, &["SET key value", SLOW, "CONFIG SET appendonly yes"]);
    waiter.send_command(&words("WAITAOF 1 0 0"));
    wait_for_info(&node, "blocked_clients", "1");
    run_all(&mut client, &["CONFIG SET appendonly no"]);
    assert!(waiter.read().error().ends_with("appendonly is disabled."));
    // The same applies before the rewrite has reached its snapshot point.
    client.pipeline(&["yes", "no"].map(|word| vec!["CONFIG", "SET", "appendonly", word]));
    assert_eq!(node.info("aof_rewrite_in_progress"), "0");
    assert_eq!(node.info("aof_last_bgrewrite_status"), "ok");
    assert_eq!(fs::read_dir(aof_directory(&node)).unwrap().count(), 0);
}

#[test]
fn startup_without_an_aof_loads_the_rdb() {
    let old = Node::ringfort(1);
    run_all(&mut old.connect(), &["SET key value", "SAVE"]);
    let mut node = appending("no").in_directory_of(&old).node();
    assert_eq!(digest(&node), digest(&old));
    fs::remove_file(old.directory().join("dump.rdb")).unwrap();
    assert_survives_a_kill(&mut node);
}

#[test]
fn functions_field_ttls_and_swapdb_survive_a_restart() {
    let mut node = appending("everysec").in_memory().node();
    let fields = ["HSET hash a 1 b 2", "HEXPIREAT hash 32503680000 FIELDS 1 a", "SWAPDB 0 5"];
    run_all(&mut node.connect(), &["SET gone 1", "FLUSHALL", LOAD_FUNCTION, "FCALL count 1 key"]);
    run_all(&mut node.connect(), &fields);
    for count in [2, 3] {
        assert_survives_a_kill(&mut node);
        let mut client = node.connect();
        transcript(
            &mut client,
            "> SELECT 5\n+OK\n> HEXPIRETIME hash FIELDS 2 a b\n[:32503680000, :-1]",
        );
        assert_eq!(client.run("FCALL count 1 key").integer(), count);
        assert_eq!(rewrite(&mut client), "ok");
    }
}

fn from_commands(lines: &[&str]) -> Start {
    let file: Vec<u8> = lines.iter().flat_map(|line| frame(&words(line))).collect();
    appending("no").in_memory().with_file("appendonly.aof", &file)
}

/// Regression: keys must not expire during AOF replay, because a later command may extend their
/// TTL.
#[test]
fn keys_do_not_expire_during_aof_replay() {
    let node = from_commands(&[
        "SET renewed value PXAT 1000",
        "PEXPIREAT renewed 2000",
        "PEXPIREAT renewed 32503680000000",
        "SET count 1 PXAT 1000",
        "INCR count",
    ])
    .node();
    assert_eq!(node.connect().run("KEYS *").texts(), ["renewed"]);
}

#[test]
fn client_kill_does_not_affect_aof_replay() {
    let long = "EVAL \"for i = 1, 5e7 do end redis.call('SET', 'key', 1)\" 0";
    let node = from_commands(&[long]).node_after_log_line("Moved the single-file AOF");
    let mut client = node.connect();
    eventually("the AOF is loaded", || {
        assert_ne!(client.run("CLIENT KILL TYPE master"), Reply::Integer(1));
        (client.run("EXISTS key") == Reply::Integer(1)).then_some(())
    });
}

#[test]
fn aof_has_timestamps_and_writes_but_no_replica_only_commands() {
    let node = appending("no").in_memory().node();
    let lines = ["CONFIG SET aof-timestamp-enabled yes", "PUBLISH a b", "WAIT 1 1", "SET k v"];
    run_all(&mut node.connect(), &lines);
    let file = fs::read_to_string(last_file(&node)).unwrap();
    let (stamp, commands) = file.split_once("\r\n").unwrap();
    assert!(stamp.starts_with("#TS:"), "{file:?}");
    assert_eq!(commands.as_bytes(), [frame(&words("SELECT 0")), frame(&words("SET k v"))].concat());
}

/// Regression: memory allocated by the file reader thread must be counted. Otherwise `used_memory`
/// stays too low by the file's size, and `maxmemory` is exceeded by as much.
#[test]
fn used_memory_is_correct_after_loading_a_file() {
    for appendonly in ["yes", "no"] {
        let start = Start::ringfort(1).option("--appendonly", appendonly).in_memory();
        let mut node = start.option("--rdbcompression", "no").node();
        node.connect().call(&["SET", "key", &"x".repeat(24 << 20)]);
        run_all(&mut node.connect(), &["SAVE"]);
        assert_survives_a_kill(&mut node);
        let key_bytes = account(&mut node.connect(), "keys");
        assert!((24 << 20..25 << 20).contains(&key_bytes), "appendonly {appendonly}: {key_bytes}");
        assert!(number(&node, "used_memory") > key_bytes);
    }
}

/// Regression: there must be no deadlock between `CONFIG SET appendonly no` (waits for the
/// rewrite), the rewrite (waits for a transaction's locks) and a transaction that changes the
/// configuration (waits for the CONFIG SET).
#[test]
fn disabling_the_aof_does_not_deadlock_with_a_configuring_transaction() {
    let node = appending("no").in_memory().node();
    let (mut one, mut other) = (node.connect(), node.connect());
    run_all(&mut one, &["DEBUG POPULATE 100000", "CONFIG SET rdb-key-save-delay 1000000"]);
    for _ in 0..10 {
        run_all(&mut one, &["CONFIG SET appendonly yes"]);
        run_all(&mut other, &["MULTI", "ACL SETUSER ann"]);
        one.send_command(&["CONFIG", "SET", "appendonly", "no"]);
        run_all(&mut other, &["EXEC"]);
        assert!(!one.read().is_error());
    }
}

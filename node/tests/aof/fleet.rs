//! AOF compatibility with Redis in both directions, and the AOF on replicas, in clusters, and
//! behind sentinels and proxies.

use std::fs;
use std::process::Command;

use crate::common::append_only::{
    LOAD_FUNCTION, aof_directory, assert_survives_a_kill, files, kill, rewrite, run_all,
    wait_for_rewrite,
};
use crate::common::client::frame;
use crate::common::cluster::{Application, begin_move, join, member, outcome, wait_until_settled};
use crate::common::disk::{cut_power, on_faulty_disk};
use crate::common::proxy::proxy_for_servers;
use crate::common::replication::{
    EMPTY_DIGEST, Server, Writer, assert_same_data, digest, follow, number, promote, replica_of,
};
use crate::common::sentinel::{self, Settings};
use crate::common::{Node, Start, eventually, transcript};

const OURS: Server = Server::Ours(2);

fn durable(start: Start) -> Start {
    start.option("--appendonly", "yes").in_memory()
}

fn write_some(node: &Node, seed: u64) {
    let writer = Writer::start(node, seed);
    writer.wait_for_more(1500);
    writer.stop();
}

fn stop(node: &mut Node) {
    node.signal(15);
    assert!(node.wait().success());
}

#[test]
fn redis_and_ringfort_can_alternate_on_one_aof_directory() {
    for preamble in ["yes", "no"] {
        let start = |kind: Server| {
            let start = durable(kind.start()).option("--aof-timestamp-enabled", "yes");
            start.option("--aof-use-rdb-preamble", preamble)
        };
        let mut node = start(Server::Redis).node();
        run_all(&mut node.connect(), &[LOAD_FUNCTION]);
        for (turn, next) in (0..).zip([OURS, Server::Redis, OURS, Server::Redis]) {
            if turn >= 2 {
                assert_eq!(rewrite(&mut node.connect()), "ok");
            }
            write_some(&node, turn);
            run_all(&mut node.connect(), &["FCALL count 1 turns"]);
            let before = digest(&node);
            stop(&mut node);
            let manifest = aof_directory(&node).join("appendonly.aof.manifest");
            let check = Command::new("redis-check-aof").arg(manifest).output().unwrap();
            assert!(check.status.success(), "turn {turn}: {check:?}");
            node = start(next).in_directory_of(&node).node();
            assert_eq!(digest(&node), before, "preamble {preamble}, turn {turn}");
        }
    }
}

/// Redis 4 and earlier log scripts instead of their writes, and every release logs a renamed command
/// under its new name.
#[test]
fn scripts_renamed_commands_and_mixed_transactions_are_replayed() {
    let echo = "redis.call('SET', KEYS[1], redis.call('ECHO', 'x'))";
    let commands: [&[&str]; 11] = [
        &["SET", "flushed", "1"],
        &["MULTI"],
        &["FLUSHDB"],
        &["SELECT", "1"],
        &["EVAL", echo, "1", "in-transaction"],
        &["EXEC"],
        &["EVAL", echo, "1", "alone"],
        &["MULTI"],
        &["PLUS", "renamed"],
        &["EXEC"],
        &["PLUS", "renamed"],
    ];
    let file = commands.map(frame).concat();
    for workers in [1, 4] {
        let start = durable(Server::Ours(workers).start()).with_file("appendonly.aof", &file);
        let node = start.words(&["--rename-command", "INCR", "PLUS"]).node();
        let mut client = node.connect();
        assert_eq!(client.run("DBSIZE").integer(), 0);
        client.run("SELECT 1");
        assert_eq!(client.run("MGET in-transaction alone renamed").texts(), ["x", "x", "2"]);
    }
}

/// An AOF in the format of Redis 6.2 and earlier (one file with an RDB preamble followed by
/// commands) is loaded and becomes the base file.
#[test]
fn a_single_file_with_a_preamble_becomes_the_base() {
    let redis = durable(Start::redis()).node();
    write_some(&redis, 1);
    rewrite(&mut redis.connect());
    write_some(&redis, 2);
    run_all(&mut redis.connect(), &["CONFIG SET appendonly no"]);
    let mut single: Vec<u8> =
        files(&aof_directory(&redis)).iter().flat_map(|it| fs::read(it).unwrap()).collect();
    single.extend(b"*3\r\n$3\r\nSE");
    let mut node = durable(OURS.start()).with_file("appendonly.aof", &single).node();
    assert_eq!(digest(&node), digest(&redis));
    write_some(&node, 3);
    assert_survives_a_kill(&mut node);
}

#[test]
fn replica_aof_is_correct_after_full_sync_rewrite_and_promotion() {
    for kind in [OURS, Server::Redis] {
        let (primary, mut replica) = (kind.node(), durable(OURS.start()).node());
        run_all(&mut replica.connect(), &["SET former data"]);
        let writer = Writer::start(&primary, 5);
        writer.wait_for_more(500);
        follow(&replica, &primary);
        writer.wait_for_more(1500);
        writer.stop();
        // This database is selected in the replication stream at the snapshot point, and the stream
        // does not repeat the SELECT.
        let mut client = primary.connect();
        assert_same_data(&[&primary, &replica]);
        run_all(&mut client, &["SELECT 7", "INCR counted", "WAIT 1 0"]);
        wait_for_rewrite(&mut replica.connect());
        assert_eq!(rewrite(&mut replica.connect()), "ok");
        run_all(&mut client, &["INCR counted", "WAIT 1 0"]);
        promote(&replica);
        run_all(&mut replica.connect(), &["SET own data"]);
        assert_survives_a_kill(&mut replica);
    }
}

#[test]
fn restarted_nodes_resume_without_a_full_sync() {
    let mut primary = durable(OURS.start()).node();
    let port = primary.port().to_string();
    let mut replica = durable(OURS.start()).words(&["--replicaof", "127.0.0.1", &port]).node();
    run_all(&mut primary.connect(), &["CONFIG SET repl-backlog-size 200mb"]);
    assert_same_data(&[&primary, &replica]);
    wait_for_rewrite(&mut replica.connect());
    let writer = Writer::start(&primary, 6);
    for _ in 0..3 {
        writer.wait_for_more(500);
        stop(&mut replica);
        replica.start_again();
    }
    writer.stop();
    assert_same_data(&[&primary, &replica]);
    assert_eq!(number(&primary, "sync_full"), 1);
    stop(&mut primary);
    primary.start_again();
    run_all(&mut primary.connect(), &["SET later 1"]);
    assert_same_data(&[&primary, &replica]);
    assert_eq!(number(&primary, "sync_full"), 0);
}

#[test]
fn confirmed_writes_survive_killing_the_whole_cluster() {
    let mut nodes = [0; 3].map(|_| durable(member(OURS)).node());
    join(&nodes, &[]);
    let mut application = Application::start(&nodes[0], 0);
    begin_move(&nodes[0], &nodes[1], 0, 3000);
    application.wait_for_more();
    nodes.iter_mut().for_each(kill);
    nodes.iter_mut().for_each(Node::start_again);
    wait_until_settled(&nodes.each_ref());
    application.wait_for_more();
    application.assert_confirmed_writes_survive();
}

#[test]
fn target_persists_slots_before_the_source_releases_them() {
    let start = || on_faulty_disk(durable(member(OURS))).option("--appendfsync", "no");
    let mut nodes = [start().node(), start().node()];
    join(&nodes, &[]);
    let [source, target] = &mut nodes;
    // The key is in slot 3300.
    run_all(&mut source.connect(), &["RPUSH {b}list 1", "DEBUG SLOTMIGRATION PREVENT-PAUSE 1"]);
    let empty = number(target, "aof_current_size");
    begin_move(source, target, 3000, 4000);
    eventually("keys arrive", || (number(target, "aof_current_size") > empty).then_some(()));
    assert_eq!(rewrite(&mut target.connect()), "ok");
    run_all(&mut source.connect(), &["RPUSH {b}list 2"]);
    let moved = digest(source);
    run_all(&mut source.connect(), &["DEBUG SLOTMIGRATION PREVENT-PAUSE 0"]);
    assert_eq!(outcome(source).0, "success");
    cut_power(target);
    assert_eq!(digest(&durable(Start::redis()).in_directory_of(target).node()), moved);
    target.start_again();
    assert_eq!(digest(target), moved);
}

/// Regression: after CLUSTER RESET and a restart, a former replica must neither restore its deleted
/// keys nor claim their slots.
#[test]
fn a_replica_that_was_reset_stays_empty() {
    let mut nodes = [0; 2].map(|_| durable(member(OURS)).node());
    join(&nodes, &[0]);
    transcript(&mut nodes[0].connect(), "> SET key value\n+OK\n> WAITAOF 1 1 0\n[:1, :1]");
    run_all(&mut nodes[1].connect(), &["CLUSTER RESET"]);
    eventually("the replica is empty", || (digest(&nodes[1]) == EMPTY_DIGEST).then_some(()));
    // FUNCTION FLUSH is a write, so its reply means that everything before it is in the AOF.
    run_all(&mut nodes[1].connect(), &["CLUSTER ADDSLOTSRANGE 0 16383", "FUNCTION FLUSH"]);
    assert_survives_a_kill(&mut nodes[1]);
}

#[test]
fn both_nodes_persist_writes_across_a_sentinel_failover() {
    let [mut old, mut new] = [0; 2].map(|_| durable(OURS.start()).configuration("").node());
    follow(&new, &old);
    transcript(&mut old.connect(), "> SET before 1\n+OK\n> WAITAOF 1 1 0\n[:1, :1]");
    let watcher = sentinel::watch(OURS, old.port(), &Settings::with_quorum(1));
    sentinel::wait_until_met(&[&watcher], 1);
    kill(&mut old);
    sentinel::wait_for_switch(&[&watcher], old.port());
    old.start_again();
    sentinel::wait_until_follows(&old, new.port());
    transcript(&mut new.connect(), "> SET after 1\n+OK\n> WAITAOF 1 1 0\n[:1, :1]");
    drop(watcher);
    for node in [&mut old, &mut new] {
        assert_survives_a_kill(node);
        assert_eq!(node.connect().run("EXISTS before after").integer(), 2);
    }
}

#[test]
fn confirmed_writes_survive_power_loss_behind_a_proxy() {
    let start = || on_faulty_disk(durable(OURS.start())).option("--appendfsync", "always");
    let mut nodes = [start().node(), start().node()];
    let proxy = proxy_for_servers(&nodes.each_ref(), &[]);
    let pairs: String = (0..50).map(|number| format!(" key:{number} value")).collect();
    run_all(&mut proxy.connect(), &[&format!("MSET{pairs}")]);
    nodes.iter_mut().for_each(cut_power);
    nodes.iter_mut().for_each(Node::start_again);
    assert_eq!(nodes.iter().map(|node| node.connect().run("DBSIZE").integer()).sum::<i64>(), 50);
}

/// Regression: a replica that is promoted and killed right after a full sync must restart with the
/// synced data and all acknowledged writes, not with the AOF from before the sync.
#[test]
fn replica_promoted_right_after_full_sync_persists_acknowledged_writes() {
    for (load, preamble, rewrites) in
        [("disabled", "yes", 0), ("disabled", "no", 1), ("swapdb", "yes", 1)]
    {
        // A chained replica's stream continues in the currently selected database.
        let first = OURS.node();
        let primary = replica_of(&first, OURS);
        let mut writer = first.connect();
        run_all(&mut writer, &["SELECT 7", "MSET a 1 b 2 c 3 d 4 e 5 f 6", "WAIT 1 0"]);
        let start = durable(OURS.start()).option("--repl-diskless-load", load);
        let mut replica = start.option("--aof-use-rdb-preamble", preamble).node();
        let mut client = replica.connect();
        run_all(&mut client, &["SET former data", "CONFIG SET rdb-key-save-delay 100000000"]);
        follow(&replica, &primary);
        assert_same_data(&[&first, &primary, &replica]);
        run_all(&mut writer, &["INCR a"]);
        assert_same_data(&[&first, &primary, &replica]);
        assert_eq!(number(&replica, "aof_rewrites"), rewrites, "{load}");
        client.send_command(&["REPLICAOF", "NO", "ONE"]);
        if rewrites > 0 {
            assert!(replica.wait_for_log("The promotion waits"));
            assert!(replica.connect().run("SET own data").error().starts_with("READONLY"));
            run_all(&mut replica.connect(), &["CONFIG SET rdb-key-save-delay 0"]);
        }
        assert!(!client.read().is_error());
        run_all(&mut client, &["SET own data"]);
        assert_survives_a_kill(&mut replica);
    }
}

/// Regression: SHUTDOWN NOSAVE is the only way to stop an endless script that has written. It must
/// not wait for that script, even with an AOF or a replica.
#[test]
fn shutdown_nosave_stops_an_endless_script_that_has_written() {
    let mut node = durable(OURS.start()).option("--busy-reply-threshold", "10").node();
    let replica = replica_of(&node, OURS);
    let mut client = node.connect();
    run_all(&mut client, &["SET key before", "WAIT 1 0"]);
    client.send_command(&[
        "EVAL",
        "redis.call('SET', KEYS[1], 'half') while true do end",
        "1",
        "key",
    ]);
    assert!(node.wait_for_log("Slow script detected"));
    let mut other = node.connect();
    other.send_command(&["SHUTDOWN", "NOSAVE"]);
    assert!(node.wait().success());
    assert_eq!(replica.connect().run("GET key").text(), "before");
    node.start_again();
    assert_eq!(node.connect().run("GET key").text(), "before");
}

//! Queues and temporary copies stay within their bounds.

use std::thread;
use std::time::Duration;

use crate::common::append_only::{assert_survives_a_kill, run_all, wait_for_info};
use crate::common::client::{frame, words};
use crate::common::disk::{InjectedDiskFault, on_faulty_disk};
use crate::common::proxy::proxy_for_servers;
use crate::common::replication::{
    Server, Stopped, config_set, digest, number, replica_of, wait_until_caught_up,
};
use crate::common::{Node, Reply, Start, eventually};

const MB: u64 = 1 << 20;

/// Regression: a flush frees the keys that a stalled snapshot does not need, and the snapshot still
/// has the others.
#[test]
fn a_flush_during_a_snapshot_frees_newer_keys() {
    let node = Node::ringfort(4);
    let mut client = node.connect();
    client.run("DEBUG POPULATE 20000 old");
    let (saved, before) = (digest(&node), number(&node, "used_memory") as u64);
    run_all(&mut client, &["CONFIG SET rdb-key-save-delay 100000000", "BGSAVE"]);
    wait_for_info(&node, "current_save_keys_total", "20000");
    for _ in 0..3 {
        run_all(&mut client, &["DEBUG POPULATE 5000 new 10000", "FLUSHDB"]);
        let is_freed = || (number(&node, "used_memory") as u64) < before + 10 * MB;
        eventually("the new keys are freed", || is_freed().then_some(()));
    }
    assert_eq!(node.info("rdb_bgsave_in_progress"), "1");
    config_set(&node, "rdb-key-save-delay", "0");
    wait_for_info(&node, "rdb_bgsave_in_progress", "0");
    assert_eq!(client.run("DEBUG RELOAD NOSAVE"), Reply::ok());
    assert_eq!(digest(&node), saved);
}

/// Asserts that `work` raises the node's peak resident memory by less than `megabytes`.
#[track_caller]
fn assert_peak_grows_below(node: &Node, megabytes: u64, work: impl FnOnce()) {
    let before = node.status_bytes("VmHWM");
    work();
    let growth = node.status_bytes("VmHWM").saturating_sub(before) / MB;
    assert!(growth < megabytes, "the peak has grown by {growth} MB");
}

/// Regression: a script does not copy all the values that it changes.
#[test]
fn the_undo_log_of_a_script_is_bounded() {
    let node = Node::ringfort(4);
    let mut client = node.connect();
    client.run("DEBUG POPULATE 2000 {t} 40000");
    let script =
        "for i = 0, 1999 do redis.call('SETRANGE', '{t}:' .. i, 0, redis.call('INCR', 't')) end";
    assert_peak_grows_below(&node, 25, || drop(client.call(&["EVAL", script, "1", "t"])));
    assert_eq!(client.run("GETRANGE {t}:1999 0 3"), Reply::bulk("2000"));
}

/// Regression: the input of a client that does not read is bounded by its output limit. A pipeline
/// of any length still works if its replies fit.
#[test]
fn input_does_not_pile_up_behind_unread_replies() {
    let node = Node::ringfort(4);
    config_set(&node, "maxmemory", "1gb");
    config_set(&node, "client-output-buffer-limit", "normal 16mb 0 0");
    let (mut client, value) = (node.connect(), "x".repeat(1000));
    let [sets, gets] =
        [&["SET", "k", &value][..], &["GET", "k"]].map(|it| frame(it).repeat(10_000));
    assert_peak_grows_below(&node, 100, || {
        [&sets, &gets].into_iter().chain([&sets; 12]).for_each(|part| client.send(part));
        assert!((0..140_000).all(|_| !client.read().is_error()));
        assert!((0..1000).any(|_| client.try_send(&gets).is_err()), "the client is disconnected");
    });
    assert_eq!(node.info("client_output_buffer_limit_disconnections"), "1");
}

/// Regression: a reply stops at the limit of its client's own class, and at no other.
#[test]
fn a_reply_stops_at_the_limit_of_its_class() {
    let node = Node::ringfort(4);
    node.connect().call(&["SADD", "k", &"x".repeat(1000)]);
    for (limited, limits) in
        ["normal 1mb 0 0 pubsub 0 0 0", "normal 0 0 0 pubsub 1mb 0 0"].into_iter().enumerate()
    {
        config_set(&node, "client-output-buffer-limit", limits);
        let mut clients = [node.connect(), node.connect_resp3()];
        clients[1].run("SUBSCRIBE c");
        assert_eq!(clients[1 - limited].run("SRANDMEMBER k -3000").members().len(), 3000);
        assert_peak_grows_below(&node, 25, || {
            clients[limited].send_command(&["SRANDMEMBER", "k", "-200000"]);
            assert_eq!(clients[limited].read_to_close(), b"");
        });
    }
}

/// Regression: a logged SET needs at most two copies of its value at a time.
#[test]
fn a_long_logged_value_exists_twice_at_most() {
    let value = "x".repeat(60 << 20);
    for (workers, options) in [(1, &[][..]), (4, &[]), (4, &["EX", "1000"])] {
        let mut node = Start::ringfort(workers).option("--appendonly", "yes").node();
        let set = [&["SET", "k", &value], options].concat();
        assert_peak_grows_below(&node, 150, || assert_eq!(node.connect().call(&set), Reply::ok()));
        assert_survives_a_kill(&mut node);
    }
}

/// Regression: writers wait for the delivery of their keyspace events, which evict no keys and all
/// arrive.
#[test]
fn keyspace_events_do_not_outrun_their_delivery() {
    let node = Node::ringfort(4);
    run_all(
        &mut node.connect(),
        &[
            "DEBUG POPULATE 1000",
            "CONFIG SET notify-keyspace-events K$ maxmemory 20mb maxmemory-policy allkeys-lru",
        ],
    );
    let mut subscriber = node.connect();
    (0..10).for_each(|number| drop(subscriber.run(&format!("PSUBSCRIBE *?x{number}*"))));
    subscriber.run("SUBSCRIBE __keyspace@0__:last");
    let mut sets = vec![words(&format!("SET {} v", "k".repeat(2000))); 500];
    sets.push(words("SET last v"));
    assert_peak_grows_below(&node, 25, || {
        thread::scope(|scope| {
            for mut writer in [(); 4].map(|()| node.connect()) {
                let sets = &sets;
                scope.spawn(move || (0..15).for_each(|_| drop(writer.pipeline(sets))));
            }
        });
    });
    (0..60).for_each(|_| assert_eq!(subscriber.read().texts()[2], "set"));
    assert_eq!(node.info("evicted_keys"), "0");
}

/// Regression: replaced collections are freed as fast as new ones are built, also within a script.
#[test]
fn lazy_freeing_keeps_up_with_writes() {
    let node = Node::ringfort(4);
    let script = "for i = 1, 200 do redis.call('SADD', 's', i .. string.rep('x', 5000)) end
        for _ = 1, 200 do redis.call('SINTERSTORE', 'd', 's') end return redis.call('SCARD', 'd')";
    assert_peak_grows_below(&node, 30, || {
        assert_eq!(node.connect().call(&["EVAL", script, "0"]), Reply::Integer(200));
    });
}

/// Sends `request` up to `count` times without reading. Returns how many the node accepts before it
/// stops receiving.
fn accepted_requests(node: &Node, request: &[u8], count: usize) -> usize {
    let mut client = node.connect();
    client.tcp().set_write_timeout(Some(Duration::from_secs(1))).unwrap();
    (0..count).take_while(|_| client.try_send(request).is_ok()).count()
}

/// Regression: writers wait while the AOF is far behind, and continue when it has caught up.
#[test]
fn writes_do_not_pile_up_behind_a_stalled_aof() {
    let node = on_faulty_disk(Start::ringfort(4).words(&[
        "--appendonly",
        "yes",
        "--appendfsync",
        "always",
    ]))
    .node();
    InjectedDiskFault::SyncHangs.begin(&node);
    assert!(accepted_requests(&node, &frame(&["SET", "k", &"x".repeat(1 << 20)]), 200) < 150);
    assert!(node.info("db0").starts_with("keys=1,"));
    InjectedDiskFault::SyncHangs.end(&node);
    assert_eq!(node.connect().run("SET k v"), Reply::ok());
}

/// Regression: the limit of a proxy's backend connection also holds for transactions and for
/// commands that are split.
#[test]
fn a_proxy_queues_a_bounded_amount_for_a_stalled_backend() {
    let (nodes, value) = ([(); 2].map(|()| Node::ringfort(1)), "x".repeat(8 << 20));
    let transaction = [frame(&["MULTI"]), frame(&["SET", "a", &value]), frame(&["EXEC"])].concat();
    let split = format!("MSET a {value} 1key v 2key v 3key v 4key v 5key v 6key v");
    for request in [transaction, frame(&split.split(' ').collect::<Vec<_>>())] {
        let proxy = proxy_for_servers(&nodes.each_ref(), &["timeout 60000"]);
        let _stopped = nodes.each_ref().map(Stopped::stop);
        assert!(accepted_requests(&proxy, &request, 25) < 20);
    }
}

/// Regression: a replica needs three copies of a long value at most, and keeps only the stored one.
#[test]
fn a_replica_frees_its_copies_of_a_long_value() {
    let primary = Server::Ours(1).node();
    let replica = replica_of(&primary, Server::Ours(4));
    assert_peak_grows_below(&replica, 215, || {
        primary.connect().call(&["SET", "k", &"x".repeat(60 << 20)]);
        wait_until_caught_up(&primary, &replica);
    });
    let is_freed = || (number(&replica, "used_memory") as u64) < 80 * MB;
    eventually("the copies are freed", || is_freed().then_some(()));
}

/// Regression: flushed keys are freed as fast as a script flushes them.
#[test]
fn lazy_freeing_keeps_up_with_flushes() {
    let node = Node::ringfort(1);
    let script = "local value = string.rep('x', 10000)
        for _ = 1, 30000 do redis.call('SET', 'k', value) redis.call('FLUSHDB', 'ASYNC') end return 1";
    assert_peak_grows_below(&node, 100, || {
        assert_eq!(node.connect().call(&["EVAL", script, "0"]), Reply::Integer(1));
    });
}

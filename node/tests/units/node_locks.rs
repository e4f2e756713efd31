//! Everyday transactions, scripts and functions do not lock the whole node.

use std::thread;

use crate::common::append_only::run_all;
use crate::common::client::words;
use crate::common::http::get;
use crate::common::long_running::{HeldMigrate, HeldScript};
use crate::common::replication::{config_set, number};
use crate::common::{Client, Node, Reply, eventually, scaled};

const LIBRARIES: [&str; 2] = [
    "#!lua name=reading
    local helpers = {step = 2}
    function helpers:add(key) return redis.call('INCRBY', key, self.step) end
    redis.register_function('helped', function(keys) return helpers:add(keys[1]) end)",
    "#!lua name=writing
    local calls = 0
    redis.register_function('counted', function() calls = calls + 1 return calls end)",
];

const INCREMENT: &str = "EVAL \"return redis.call('INCR', KEYS[1])\" 1 counter";

fn node_with_libraries(workers: usize) -> Node {
    let node = Node::ringfort(workers);
    for library in LIBRARIES {
        node.connect().call(&["FUNCTION", "LOAD", library]).text();
    }
    node
}

/// Runs `lines` as a transaction in which nothing fails.
fn exec(client: &mut Client, lines: &[&str]) {
    let lines = [&["MULTI"], lines, &["EXEC"]].concat();
    let replies = client.pipeline(&lines.iter().map(|line| words(line)).collect::<Vec<_>>());
    let reply = replies.last().expect("a reply");
    assert!(!reply.members().iter().any(Reply::is_error), "{lines:?}: {reply}");
}

/// A lock of all stripes would wait for the MIGRATE, and so for ever.
#[test]
fn everyday_units_do_not_wait_for_a_long_write() {
    let in_scripts = [
        "PUBLISH news message",
        "SPUBLISH news message",
        "PUBSUB NUMSUB news",
        "PUBSUB CHANNELS",
        "INFO server memory",
        "PING",
        "TIME",
        "LASTSAVE",
        "SLOWLOG LEN",
        "CLUSTER KEYSLOT key",
    ];
    let in_transactions = [
        INCREMENT,
        "EVAL \"return 1\" 0",
        "FCALL helped 1 counter",
        "FCALL counted 0",
        "SCRIPT LOAD \"return 1\"",
        "SCRIPT EXISTS 0",
        "CONFIG GET maxmemory",
        "CLIENT LIST",
        "ACL WHOAMI",
        "ACL LIST",
        "LATENCY LATEST",
        "ROLE",
        "WAIT 0 0",
    ];
    for workers in [1, 4] {
        let node = node_with_libraries(workers);
        let mut client = node.connect();
        run_all(&mut client, &["SET locked 1", "CONFIG RESETSTAT"]);
        let holder = HeldMigrate::start(&node, "locked");
        for line in in_scripts {
            let source = "redis.call('INCR', KEYS[1]) redis.call(unpack(ARGV))";
            run_all(&mut client, &[&format!("EVAL \"{source}\" 1 counter {line}")]);
        }
        for line in in_scripts.iter().chain(&in_transactions) {
            exec(&mut client, &[line]);
            exec(&mut client, &["INCR counter", line]);
        }
        run_all(&mut client, &["FCALL helped 1 counter", "FCALL counted 0", "SUBSCRIBE news"]);
        assert_eq!(number(&node, "whole_node_locks"), 0);
        assert_eq!(holder.release().read(), Reply::ok());
    }
}

/// The held script cannot be rolled back, so no other unit can be exclusive.
#[test]
fn read_only_tables_and_large_collections_need_no_exclusive_lock() {
    let node = node_with_libraries(4);
    let mut client = node.connect();
    let fill = "for n = 1, 20000 do redis.call('RPUSH', KEYS[1], ('x'):rep(100)) end";
    run_all(&mut client, &["SET {b}from 1", &format!("EVAL \"{fill}\" 1 queue")]);
    let holder = HeldScript::start_in_transaction(&node);
    for count in 1..=8 {
        assert_eq!(node.connect().run("FCALL helped 1 counter"), Reply::Integer(2 * count));
    }
    let push = "EVAL \"return redis.call('RPUSH', KEYS[1], 'last')\" 1 queue";
    assert_eq!(client.run(push), Reply::Integer(20_001));

    let waits = number(&node, "claim_waits");
    client.send_command(&["FCALL", "counted", "0"]);
    eventually("the function waits", || (number(&node, "claim_waits") > waits).then_some(()));
    assert!(!holder.release().read().is_error());
    assert_eq!(client.read(), Reply::Integer(1));
}

#[test]
fn the_first_writes_to_a_local_table_count_once_on_any_worker() {
    const LIBRARY: &str = "#!lua name=late
        local state = {nested = {calls = 0}}
        redis.register_function('read', function() return state.nested.calls end)
        redis.register_function('write', function(keys)
            state.nested.calls = state.nested.calls + 1
            redis.call('INCR', keys[1])
            return state.nested.calls
        end)";
    let node = Node::ringfort(4);
    let mut clients = [(); 4].map(|()| node.connect());
    let rounds = scaled(100) as i64;
    for _ in 0..rounds {
        clients[0].call(&["FUNCTION", "LOAD", "REPLACE", LIBRARY]).text();
        clients.iter_mut().for_each(|it| assert_eq!(it.run("FCALL read 0"), Reply::Integer(0)));
        for (number, client) in clients.iter_mut().enumerate() {
            client.send_command(&["FCALL", "write", "1", &format!("key{number}")]);
        }
        let mut calls = clients.each_mut().map(|client| client.read().integer());
        calls.sort_unstable();
        assert_eq!(calls, [1, 2, 3, 4]);
        clients.iter_mut().for_each(|it| assert_eq!(it.run("FCALL read 0"), Reply::Integer(4)));
    }
    let counts = clients[0].run("MGET key0 key1 key2 key3");
    assert!(counts.members().iter().all(|count| count.number() == rounds), "{counts}");
}

#[test]
fn concurrent_transactions_with_scripts_lose_nothing() {
    const UNDECLARED: &str = "EVAL \"return redis.call('DECR', 'other')\" 0";
    let node = Node::ringfort(4);
    let rounds = scaled(500) as i64;
    thread::scope(|scope| {
        for _ in 0..8 {
            let mut client = node.connect();
            scope.spawn(move || {
                (0..rounds).for_each(|_| exec(&mut client, &[UNDECLARED, INCREMENT]))
            });
        }
        let mut reader = node.connect();
        eventually("all transactions have run", || {
            let reply = reader.run("MGET counter other");
            let number = |it: &Reply| if it.is_nothing() { 0 } else { it.number() };
            assert_eq!(reply.members().iter().map(number).sum::<i64>(), 0);
            (number(&reply.members()[0]) == 8 * rounds).then_some(())
        });
    });
}

/// A script that changes a large value runs without an undo log for a while. It must still be atomic
/// when a later call needs an undeclared key or the whole node.
#[test]
fn a_script_on_a_large_value_that_sometimes_needs_more_runs_once() {
    const SOURCE: &str = "redis.call('HINCRBY', KEYS[1], 'count', 1)
        if ARGV[1] == '7' then redis.call('INCR', 'undeclared') end
        if ARGV[1] == '9' then redis.call('DBSIZE') end
        return redis.call('INCR', KEYS[2])";
    const FILL: &str = "for n = 1, 20000 do redis.call('HSET', KEYS[1], n, n) end";
    let node = Node::ringfort(4);
    let mut reader = node.connect();
    reader.call(&["EVAL", FILL, "1", "large"]);
    run_all(&mut reader, &["HSET large count 0", "SET counter 0"]);
    let rounds = 10 * scaled(50) as i64;
    thread::scope(|scope| {
        for _ in 0..8 {
            let mut client = node.connect();
            scope.spawn(move || {
                for round in 0..rounds {
                    let step = (round % 10).to_string();
                    client.call(&["EVAL", SOURCE, "2", "large", "counter", &step]).number();
                }
            });
        }
        eventually("all scripts have run", || {
            let lines = ["MULTI", "HGET large count", "GET counter", "EXEC"].map(words);
            let replies = reader.pipeline(&lines);
            let counts = replies[3].members();
            assert_eq!(counts[0].number(), counts[1].number());
            (counts[0].number() == 8 * rounds).then_some(())
        });
    });
    assert_eq!(reader.run("GET undeclared").number(), 8 * rounds / 10);
}

#[test]
fn info_has_the_average_ttl_in_a_transaction_or_script() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let mut client = node.connect();
        run_all(&mut client, &["SET key 1 EX 1000"]);
        let replies = client.pipeline(&["MULTI", "INFO keyspace", "EXEC"].map(words));
        let of_script = client.call(&["EVAL", "return redis.call('INFO', 'keyspace')", "0"]);
        for info in [&client.run("INFO keyspace"), &replies[2].members()[0], &of_script] {
            let text = info.text();
            let (_, ttl_ms) = text.trim().split_once("keys=1,expires=1,avg_ttl=").unwrap();
            assert!(ttl_ms.parse::<u64>().unwrap() > 500_000, "{text}");
        }
    }
}

#[test]
fn whole_node_locks_are_counted_by_command() {
    let node = Node::ringfort(4);
    config_set(&node, "save", "");
    let mut client = node.connect();
    run_all(&mut client, &["CONFIG RESETSTAT", "FLUSHDB", "SORT list BY weight_*"]);
    for _ in 0..2 {
        exec(&mut client, &["DBSIZE"]);
    }
    run_all(&mut client, &["EVAL \"return redis.call('KEYS', '*')\" 0"]);
    assert_eq!(number(&node, "whole_node_locks"), 5);
    assert_eq!(node.info("whole_node_lock0"), "command=eval,count=1");
    let metrics = get(&node, "/metrics", &[]).body;
    for (command, count) in [("eval", 1), ("exec", 2), ("flushdb", 1), ("sort", 1)] {
        let line = format!("ringfort_whole_node_locks_total{{cmd=\"{command}\"}} {count}\n");
        assert!(metrics.contains(&line), "{line} is missing");
    }
}

//! Clients that exceed their output buffer limit are disconnected, without affecting other clients.

use std::fs;

use crate::common::client::{frame, words};
use crate::common::node::info_field;
use crate::common::replication::config_set;
use crate::common::words::command;
use crate::common::{Node, Reply, Start, eventually};

/// Returns the node's peak resident memory, in bytes.
fn peak_bytes(node: &Node) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).expect("read status");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("a peak");
    line.split_whitespace().next().unwrap().parse::<u64>().unwrap() * 1024
}

/// Regression: the client's output limit must not apply to replies that `redis.call` returns to a
/// script.
#[test]
fn output_limit_does_not_apply_inside_scripts() {
    let node = Start::ringfort(2)
        .option("--client-output-buffer-limit", "normal 1mb 0 0 pubsub 1mb 0 0")
        .node();
    let mut client = node.connect();
    let key = |number: usize| format!("key:{number}");
    for number in 0..4 {
        assert_eq!(client.call(&["SET", &key(number), &"x".repeat(2 << 20)]), Reply::ok());
        // Cover keys of different workers, both declared and undeclared.
        assert_eq!(
            client.call(&["EVAL", "return #redis.call('GET', KEYS[1])", "1", &key(number)]),
            Reply::Integer(2 << 20)
        );
        let all =
            "local all = redis.call('MGET', 'none', ARGV[1], 'key:0') return #all[2] + #all[3]";
        assert_eq!(client.call(&["EVAL", all, "0", &key(number)]), Reply::Integer(4 << 20));
    }
    client.send_command(&command(&["EVAL", "return redis.call('GET', KEYS[1])", "1", &key(0)]));
    assert_eq!(client.read_to_close(), b"");
}

/// Regression: the output limit is enforced while a reply is being written, so HRANDFIELD,
/// SRANDMEMBER or ZRANDMEMBER with a huge negative count disconnects its client instead of
/// exhausting memory.
#[test]
fn huge_reply_affects_only_its_client() {
    let node = Start::ringfort(2).option("--client-output-buffer-limit", "normal 1mb 0 0").node();
    let mut client = node.connect();
    client.run("HSET h name value");
    client.run("SADD s member");
    client.run("ZADD z 1 member");
    let commands = [
        "HRANDFIELD h -1000000000",
        "HRANDFIELD h -1000000000 WITHVALUES",
        "SRANDMEMBER s -1000000000",
        "ZRANDMEMBER z -1000000000",
        "ZRANDMEMBER z -1000000000 WITHSCORES",
    ];
    for command in commands {
        // One client on the key's worker and one on another worker.
        for mut greedy in [node.connect(), node.connect()] {
            greedy.send_command(&words(command));
            assert_eq!(greedy.read_to_close(), b"", "{command}");
        }
        assert_eq!(client.run("GET none"), Reply::NullBulk);
    }
    let closed = 2 * commands.len();
    assert_eq!(node.info("client_output_buffer_limit_disconnections"), closed.to_string());
    assert!(peak_bytes(&node) < 400 << 20, "peak memory: {} bytes", peak_bytes(&node));
}

/// Regression: the output limit applies to the reply of EXEC as a whole. The transaction still runs
/// to its end.
#[test]
fn the_reply_of_a_transaction_stops_at_the_limit() {
    for workers in [1, 4] {
        let limit = "normal 8mb 0 0 pubsub 0 0 0";
        let node = Start::ringfort(workers).option("--client-output-buffer-limit", limit).node();
        let mut client = node.connect();
        client.run("SETRANGE big 5000000 x");
        let reads = ["GET big", "EVAL \"return redis.call('GET', 'big')\" 0"];
        for (number, read) in reads.into_iter().enumerate() {
            let mut greedy = node.connect();
            greedy.run("MULTI");
            greedy.pipeline(&vec![words(read); 100]);
            greedy.run("INCR finished");
            greedy.send_command(&["EXEC"]);
            assert_eq!(greedy.read_to_close(), b"", "{read}");
            assert_eq!(client.run("GET finished"), Reply::bulk((number + 1).to_string()));
        }
        assert_eq!(node.info("client_output_buffer_limit_disconnections"), "2");
        assert!(peak_bytes(&node) < 300 << 20, "peak memory: {} bytes", peak_bytes(&node));
    }
}

/// Regression: queued commands count against `client-query-buffer-limit`, also in a proxy.
#[test]
fn the_queue_of_a_transaction_counts_as_input() {
    let backend = Node::ringfort(1);
    let proxy = crate::common::proxy::proxy_for_servers(&[&backend], &[]);
    for node in [&Node::ringfort(1), &Node::ringfort(4), &proxy] {
        config_set(node, "client-query-buffer-limit", "1mb");
        let (mut client, value) = (node.connect(), "x".repeat(100_000));
        let mut queue = |count| {
            client.try_call(&["MULTI"])?;
            (0..count).try_for_each(|_| client.try_call(&["SET", "key", &value]).map(drop))?;
            client.try_call(&["EXEC"])
        };
        for _ in 0..3 {
            assert_eq!(queue(5).unwrap().members().len(), 5, "below the limit");
        }
        assert!(queue(20).is_err(), "the client is disconnected");
    }
}

/// Regression: `timeout` must not close a client that is still reading a reply. A client that has
/// stopped reading counts as idle.
#[test]
fn a_client_that_is_reading_a_reply_is_not_idle() {
    const VALUE_BYTES: usize = 64 << 20;
    const STEP_BYTES: usize = 128 << 10;
    let node = Start::ringfort(2).option("--timeout", "2").node();
    let mut control = node.connect();
    control.run(&format!("SETRANGE big {} x", VALUE_BYTES - 1));
    let [mut reader, mut stalled, mut stalled_pipeline] = [(); 3].map(|()| node.connect());
    reader.send_command(&["GET", "big"]);
    let mut left =
        format!("${VALUE_BYTES}\r\n").len() + VALUE_BYTES + 2 - reader.read_bytes(1).len();
    stalled.send_command(&["GET", "big"]);
    stalled_pipeline.send(&[frame(&["GET", "big"]), frame(&["PING"])].concat());
    for client in [&mut stalled, &mut stalled_pipeline] {
        assert_eq!(client.read_bytes(1), b"$");
    }
    // The reader's last command is older than those of the clients that time out.
    while info_field(&mut control, "connected_clients").parse::<u32>().unwrap() > 2 {
        assert!(left > STEP_BYTES, "the stalled clients were not closed");
        left -= reader.read_bytes(STEP_BYTES).len();
        control.run("BLPOP nothing 0.02");
    }
    assert!(reader.read_bytes(left).ends_with(b"x\r\n"));
    assert_eq!(reader.run("GET none"), Reply::NullBulk);
}

/// Regression: a client that is throttled for not reading its replies may buffer more output as
/// soon as it sends again, without waiting for periodic maintenance. With `maxmemory-clients`, it
/// may buffer up to that limit.
#[test]
fn a_stalled_client_that_keeps_sending_is_served_up_to_maxmemory_clients() {
    let node = Start::ringfort(1).option("--maxmemory-clients", "200mb").node();
    let (mut stalled, mut witness) = (node.connect(), node.connect());
    witness.run("SETRANGE big 999999 x");
    assert_eq!(witness.run("DEBUG PAUSE-CRON 1"), Reply::ok());
    stalled.send(&[frame(&["GET", "big"]).repeat(50), frame(&["SET", "served", "1"])].concat());
    eventually("the command behind the unread replies runs", || {
        stalled.send_command(&["PING"]);
        (witness.run("EXISTS served").integer() == 1).then_some(())
    });
}

/// As in Redis, commands pipelined after unread replies still run, but only until a bounded amount
/// of output is buffered. The rest run once the client reads, and no reply is lost.
#[test]
fn a_stalled_client_is_served_up_to_a_bound_and_loses_no_reply() {
    let node = Node::ringfort(1);
    let (mut stalled, mut witness) = (node.connect(), node.connect());
    witness.run("SETRANGE big 999999 x");
    for _ in 0..60 {
        stalled.send_command(&["GET", "big"]);
        stalled.send_command(&["INCR", "served"]);
    }
    let mut served = || witness.run("INCRBY served 0").integer();
    eventually("more of the stalled client's commands run", || (served() >= 16).then_some(()));
    assert!(served() < 40);
    for number in 1..=60 {
        assert_eq!(stalled.read().text().len(), 1_000_000);
        assert_eq!(stalled.read(), Reply::Integer(number));
    }
}

//! Long reads take a bounded number of threads and copies, whatever their clients do.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use crate::common::append_only::run_all;
use crate::common::client::frame;
use crate::common::replication::{config_set, number};
use crate::common::{Client, Node, Reply, Start, eventually};

const READERS_MAX: usize = 128;

fn node(workers: usize) -> Node {
    Start::ringfort(workers).option("--long-command-threshold", "0").node()
}

/// Starts a read whose reply never ends.
fn start_endless_read(node: &Node) -> Client {
    let mut client = node.connect();
    client.send_command(&["SRANDMEMBER", "set", "-1000000000000"]);
    client
}

/// Regression: an unwanted reply counted as one that had exceeded the output limit.
#[test]
fn a_long_read_without_a_reply_keeps_its_connection() {
    let node = node(1);
    let mut client = node.connect();
    client.call(&[&["RPUSH", "list"][..], &["element"; 5000]].concat());
    client.run("CONFIG RESETSTAT");
    for mode in ["OFF", "SKIP"] {
        let lines = [&["CLIENT", "REPLY", mode][..], &["LRANGE", "list", "0", "-1"]];
        client.send(&lines.map(frame).concat());
        assert_eq!(client.run("CLIENT REPLY ON"), Reply::ok());
        assert_eq!(client.run("LLEN list"), Reply::Integer(5000));
    }
    assert_eq!(number(&node, "long_commands"), 2);
}

/// Regression: each such client kept a thread.
#[test]
fn only_a_bounded_number_of_clients_may_stop_reading() {
    let node = node(2);
    let mut client = node.connect();
    client.call(&["SADD", "set", &"member".repeat(10_000)]);
    client.run("CONFIG RESETSTAT");
    let stalled: Vec<_> = (0..READERS_MAX).map(|_| start_endless_read(&node)).collect();
    let are_started = || number(&node, "long_commands") == READERS_MAX as i64;
    eventually("all reads start", || are_started().then_some(()));

    // Regression: this read failed.
    assert_eq!(client.run("SRANDMEMBER set -100").members().len(), 100);
    let closed = number(&node, "client_output_buffer_limit_disconnections");
    assert!((1..=2).contains(&closed), "{closed} of {} clients", stalled.len());
    assert!(node.log().contains("has stopped reading a long reply"));
}

/// Regression: clients that read slowly but steadily make a further long read wait, not fail.
#[test]
fn slow_readers_do_not_count_as_stopped() {
    // Together, the rounds last longer than a client may read nothing.
    const ROUNDS: usize = 32;
    const ROUND_TIME: Duration = Duration::from_millis(250);
    const ROUND_BYTES: usize = 32 << 10;
    let node = node(2);
    let mut client = node.connect();
    client.call(&["SADD", "set", &"member".repeat(10_000)]);
    let mut readers: Vec<_> = (0..READERS_MAX).map(|_| start_endless_read(&node)).collect();
    let read_some = |readers: &mut [Client]| {
        for reader in readers {
            reader.read_bytes(ROUND_BYTES);
        }
    };
    // Each read has started once its client has received something.
    read_some(&mut readers);

    client.send_command(&["SRANDMEMBER", "set", "-100"]);
    for _ in 0..ROUNDS {
        read_some(&mut readers);
        assert_eq!(client.read_within(ROUND_TIME), None);
    }
    readers.clear();
    assert_eq!(client.read().members().len(), 100);
}

/// Regression: each waiting read retained its own version of a value that was being changed.
#[test]
fn a_read_takes_its_copy_when_its_turn_comes() {
    const READS: usize = 20;
    let node = Node::ringfort(1);
    let mut client = node.connect();
    client.run("SETRANGE string 4999 x");
    config_set(&node, "long-command-threshold", "0");
    let mut readers: Vec<_> = (0..READS).map(|_| node.connect()).collect();
    for reader in &mut readers {
        reader.send_command(&["LCS", "string", "string", "LEN"]);
    }
    let has_received = || {
        let clients = client.run("CLIENT LIST").text();
        (clients.matches("cmd=lcs").count() == READS).then_some(())
    };
    eventually("the node has received all reads", has_received);
    assert_eq!(client.run("SET string short"), Reply::ok());
    let lengths: Vec<_> = readers.iter_mut().map(|reader| reader.read().integer()).collect();
    assert!(lengths.contains(&5000) && lengths.contains(&5), "{lengths:?}");
    assert!(lengths.iter().all(|length| [5, 5000].contains(length)), "{lengths:?}");
}

/// Regression: the read alternated between the queues for a thread and for its key.
#[test]
fn a_long_read_gets_its_key_between_long_writes() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    run_all(&mut client, &["SETRANGE read 2999 x", "SETRANGE other 2999 x"]);
    config_set(&node, "long-command-threshold", "0");
    let write = "EVAL \"redis.call('LCS', KEYS[1], KEYS[1], 'LEN')\" 1 read";
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        for line in [[write; 2].as_slice(), &["LCS other other LEN"; 10]].concat() {
            let mut client = node.connect();
            let is_done = &is_done;
            scope.spawn(move || {
                while !is_done.load(SeqCst) {
                    run_all(&mut client, &[line]);
                }
            });
        }
        eventually("the load runs", || (number(&node, "long_commands") > 50).then_some(()));
        let replies = [(); 10].map(|()| client.try_call(&["LCS", "read", "read", "LEN"]).ok());
        is_done.store(true, SeqCst);
        assert_eq!(replies, [const { Some(Reply::Integer(3000)) }; 10]);
    });
}

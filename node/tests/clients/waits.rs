//! Each wait of a command is attributed to its cause, in `COMMANDLOG GET … wait` and the metrics.

use crate::common::append_only::{appending, run_all};
use crate::common::http::Metrics;
use crate::common::long_running::{kill_script, start_delaying_script};
use crate::common::proxy::proxy_for_servers;
use crate::common::replication::{config_set, number};
use crate::common::{Client, Node, Reply, Start, eventually};
use crate::synchronous::shard::pair;

fn log_every_wait(node: &Node) {
    config_set(node, "slowlog-log-slower-than", "0");
}

/// Waits for the entry of `client`, and returns its microseconds.
#[track_caller]
fn expect(node: &Node, peer: &str, cause: &str, command: &str) -> i64 {
    let entry = eventually(cause, || {
        let log = node.connect().run("COMMANDLOG GET -1 wait");
        let is_wanted = |entry: &&Reply| {
            entry.members()[3].texts() == [cause, command] && entry.members()[4].text() == peer
        };
        log.members().iter().find(is_wanted).cloned()
    });
    let us = entry.members()[2].integer();
    let seconds = Metrics::of(node).sum(&format!("ringfort_wait_seconds_sum{{cause=\"{cause}\"}}"));
    assert!(seconds >= us as f64 / 1e6, "{seconds} s and {entry}");
    us
}

fn peer(client: &Client) -> String {
    client.local_address().to_string()
}

#[test]
fn a_pause_counts_in_full_but_not_in_the_slow_log() {
    let node = Node::ringfort(4);
    let mut admin = node.connect();
    run_all(
        &mut admin,
        &["CONFIG SET slowlog-log-slower-than 290000", "CLIENT PAUSE 3600000 WRITE"],
    );
    let mut client = node.connect();
    let mut impatient = node.connect();
    client.send_command(&["SET", "key", "1"]);
    impatient.send_command(&["DEL", "key"]);
    eventually("both wait", || (number(&node, "blocked_clients") == 2).then_some(()));
    run_all(&mut admin, &["DEBUG SLEEP 0.3"]);
    let address = peer(&impatient);
    drop(impatient);
    assert!(expect(&node, &address, "hold", "del") >= 300_000);
    run_all(&mut admin, &["CLIENT UNPAUSE"]);
    assert_eq!(client.read(), Reply::ok());
    assert!(expect(&node, &peer(&client), "hold", "set") >= 300_000);
    assert_eq!(Metrics::of(&node).sum("ringfort_wait_seconds_count{cause=\"hold\"}"), 2.0);
    assert!(!admin.run("SLOWLOG GET -1").to_string().contains("key"));
}

#[test]
fn a_lock_that_is_tried_many_times_is_one_wait() {
    let node = Node::ringfort(1);
    log_every_wait(&node);
    let _script = start_delaying_script(&node, &["key"]);
    let mut client = node.connect();
    client.send_command(&["INCR", "key"]);
    eventually("it has been tried again", || (number(&node, "claim_waits") > 2).then_some(()));
    let mut flusher = node.connect();
    flusher.send_command(&["FLUSHALL"]);
    eventually("the flush waits", || {
        node.connect().run("CLIENT LIST").text().contains("cmd=flushall").then_some(())
    });
    kill_script(&node);
    assert_eq!(client.read(), Reply::Integer(1));
    expect(&node, &peer(&client), "lock", "incr");
    expect(&node, &peer(&flusher), "lock", "flushall");
    let log = node.connect().run("COMMANDLOG GET -1 wait").to_string();
    assert_eq!(log.matches("incr").count(), 1, "{log}");
}

#[test]
fn a_held_reply_counts_for_the_aof_or_the_quorum() {
    let [synchronous, _replica] = pair();
    for (node, cause) in [(&appending("always").node(), "aof"), (&synchronous, "quorum")] {
        log_every_wait(node);
        let mut client = node.connect();
        // A reply is not held if the other thread is faster.
        eventually("a reply is held", || {
            run_all(&mut client, &["SET key value"]);
            let count = format!("ringfort_wait_seconds_count{{cause=\"{cause}\"}}");
            (Metrics::of(node).sum(&count) > 0.0).then_some(())
        });
        expect(node, &peer(&client), cause, "set");
    }
}

#[test]
fn reading_a_cold_value_counts_for_the_tier() {
    let start = Start::ringfort(1).option("--tier-dir", env!("CARGO_TARGET_TMPDIR"));
    let node = start.option("--tier-size", "64mb").option("--tier-eager", "yes").node();
    log_every_wait(&node);
    let mut client = node.connect();
    run_all(&mut client, &["SETRANGE key 5000 end"]);
    eventually("a read has needed the disk", || {
        run_all(&mut client, &["GETRANGE key 0 1"]);
        (Metrics::of(&node).sum("ringfort_wait_seconds_count{cause=\"tier\"}") > 0.0).then_some(())
    });
    expect(&node, &peer(&client), "tier", "getrange");
}

#[test]
fn a_proxy_counts_its_backends_time() {
    let node = Node::ringfort(1);
    let proxy = proxy_for_servers(&[&node], &["timeout 60000"]);
    let mut client = proxy.connect();
    let mut admin = node.connect();
    run_all(&mut admin, &["CLIENT PAUSE 3600000 WRITE"]);
    client.send_command(&["SET", "key", "1"]);
    eventually("it waits", || (number(&node, "blocked_clients") == 1).then_some(()));
    run_all(&mut admin, &["DEBUG SLEEP 0.3", "CLIENT UNPAUSE"]);
    assert_eq!(client.read(), Reply::ok());
    assert!(expect(&proxy, &peer(&client), "backend", "set") >= 100_000);
}

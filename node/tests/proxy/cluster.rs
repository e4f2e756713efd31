//! Clients without cluster support write to a cluster through a proxy during failovers and
//! resharding.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, RwLock};
use std::thread::{self, JoinHandle};

use crate::common::cluster::{
    OURS, address, cluster, id, is_primary, redis_cli_cluster, wait_until_primary,
    wait_until_settled,
};
use crate::common::proxy::{proxy_for_cluster, wait_until_backend_down};
use crate::common::replication::{Server, wait_until_caught_up};
use crate::common::{Client, Node, Reply, Start, eventually};

/// Background clients that increment their own keys in pipelines and check every reply.
struct Counters {
    /// A lock that each background client holds for reading during a pipeline. The test takes the
    /// write lock to pause them all between two pipelines.
    gate: Arc<RwLock<()>>,
    stops: Arc<AtomicBool>,
    rounds: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

const CLIENTS: usize = 8;
const KEYS: usize = 50;

impl Counters {
    fn start(proxy: &Node) -> Counters {
        let mut counters = Counters {
            gate: Arc::default(),
            stops: Arc::default(),
            rounds: Arc::default(),
            threads: Vec::new(),
        };
        for number in 0..CLIENTS {
            let mut client = proxy.connect();
            let (gate, stops) = (Arc::clone(&counters.gate), Arc::clone(&counters.stops));
            let rounds = Arc::clone(&counters.rounds);
            counters.threads.push(thread::spawn(move || {
                let mut count = 0;
                while !stops.load(SeqCst) {
                    let _open = gate.read().unwrap();
                    count += 1;
                    count_on(&mut client, number, count);
                    rounds.fetch_add(1, SeqCst);
                }
            }));
        }
        counters.wait_for_more();
        counters
    }

    fn wait_for_more(&self) {
        let before = self.rounds.load(SeqCst);
        eventually("the clients make progress", || {
            let has_failed = self.threads.iter().any(JoinHandle::is_finished);
            assert!(!has_failed, "a client got a wrong answer");
            (self.rounds.load(SeqCst) >= before + 5 * CLIENTS as u64).then_some(())
        });
    }

    fn finish(self) {
        self.wait_for_more();
        self.stops.store(true, SeqCst);
        self.threads.into_iter().for_each(|thread| thread.join().expect("all answers were right"));
    }
}

/// Increments each key of the client with index `number`, and checks that its new value equals
/// `count`, in one pipeline that also has GET and MGET.
fn count_on(client: &mut Client, number: usize, count: i64) {
    let keys: Vec<String> = (0..KEYS).map(|key| format!("counter:{number}:{key}")).collect();
    let mut commands: Vec<Vec<&str>> = Vec::new();
    for key in &keys {
        commands.push(vec!["INCR", key]);
        commands.push(vec!["GET", key]);
    }
    let all: Vec<&str> = std::iter::once("MGET").chain(keys.iter().map(String::as_str)).collect();
    commands.push(all);
    let replies = client.pipeline(&commands);
    let text = Reply::Bulk(count.to_string().into_bytes());
    for (key, pair) in keys.iter().zip(replies.chunks(2)) {
        assert_eq!(pair, [Reply::Integer(count), text.clone()], "{key}");
    }
    assert_eq!(replies[2 * KEYS], Reply::Array(vec![text; KEYS]), "MGET");
}

/// A cluster primary behind a proxy dies after its writes have reached the replica, and later
/// another one fails over manually. Nothing is lost, and the proxy's clients only see a delay.
#[test]
fn failover_is_transparent_to_clients() {
    let mut nodes = cluster(&[OURS; 3], &[(OURS, 0), (OURS, 1), (OURS, 2)]);
    let proxy = proxy_for_cluster(&nodes, &["timeout 60000"]);
    let counters = Counters::start(&proxy);
    {
        let _held = counters.gate.write().unwrap();
        wait_until_caught_up(&nodes[0], &nodes[3]);
        nodes[0].signal(9);
        nodes[0].wait();
        wait_until_backend_down(&proxy, &nodes[0]);
    }
    counters.wait_for_more();
    assert!(is_primary(&nodes[3]));
    nodes[0].start_again();
    counters.wait_for_more();
    // Then a manual failover, without pausing the clients.
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
    assert_eq!(nodes[4].connect().run("CLUSTER FAILOVER"), Reply::ok());
    wait_until_primary(&nodes[4]);
    counters.finish();
}

/// Regression: when a transaction is retried after a redirection, its replies must be counted from
/// the start, or later replies go to the wrong clients.
#[test]
fn redirected_transaction_is_retried_as_a_whole() {
    let nodes = cluster(&[OURS; 2], &[]);
    let proxy = proxy_for_cluster(&nodes, &[]);
    let (mut client, mut other) = (proxy.connect(), proxy.connect());
    let slot = nodes[0].connect().run("CLUSTER KEYSLOT foo").integer();
    for to in [0, 1, 0] {
        client.run("DEL foo");
        for node in [&nodes[to], &nodes[1 - to]] {
            let order = format!("CLUSTER SETSLOT {slot} NODE {}", id(&nodes[to]));
            assert_eq!(node.connect().run(&order), Reply::ok());
        }
        let transaction = ["MULTI", "SET foo new", "GET foo", "EXEC"];
        let commands = transaction.map(|line| line.split(' ').collect::<Vec<_>>());
        let replies = client.pipeline(&commands);
        assert_eq!(replies[3].to_string(), "[+OK, \"new\"]");
        assert_eq!(other.run("GET foo").text(), "new");
    }
}

/// Regression: a proxy must pass on an error that a script returns, such as TRYAGAIN or MOVED, and
/// not treat it as a retry request or a redirection.
#[test]
fn script_runs_once_whatever_error_it_returns() {
    let nodes = cluster(&[OURS], &[]);
    let proxy = proxy_for_cluster(&nodes, &["timeout 300"]);
    let mut client = proxy.connect();
    let stranger = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    stranger.set_nonblocking(true).unwrap();
    let errors = ["TRYAGAIN later", "CLUSTERDOWN no", "LOADING soon", "MASTERDOWN of it"];
    for (count, error) in (1..).zip(errors) {
        let script = "redis.call('INCR', KEYS[1]) return redis.error_reply(ARGV[1])";
        assert_eq!(client.call(&["EVAL", script, "1", "runs", error]).error(), error);
        assert_eq!(client.run("GET runs").text(), count.to_string());
    }
    let elsewhere = format!("MOVED 5 {}", stranger.local_addr().unwrap());
    let script = "return redis.error_reply(ARGV[1])";
    assert_eq!(client.call(&["EVAL", script, "1", "runs", &elsewhere]).error(), elsewhere);
    assert!(stranger.accept().is_err(), "the proxy followed a redirection forged by a script");
}

/// Regression: the proxy passed on this error during a failover. A script simulates the refusal.
#[test]
fn a_write_that_a_former_primary_refuses_is_sent_again() {
    let nodes = cluster(&[OURS], &[]);
    let proxy = proxy_for_cluster(&nodes, &["timeout 60000"]);
    let script = "return redis.call('INCR', KEYS[1]) == 1 and redis.error_reply(ARGV[1]) or 'done'";
    let refusal = "READONLY You can't write against a read only replica.";
    assert_eq!(proxy.connect().call(&["EVAL", script, "1", "runs", refusal]).text(), "done");
}

fn move_slots(kind: Server) {
    let nodes = cluster(&[kind; 3], &[]);
    let proxy = proxy_for_cluster(&nodes[..1], &["timeout 60000"]);
    let counters = Counters::start(&proxy);
    let at = address(&nodes[0]);
    for (from, to) in [(0, 1), (1, 2), (2, 0)] {
        let (from, to) = (id(&nodes[from]), id(&nodes[to]));
        let moved = [
            "reshard",
            &at,
            "--cluster-from",
            &from,
            "--cluster-to",
            &to,
            "--cluster-slots",
            "100",
        ];
        redis_cli_cluster(&[&moved[..], &["--cluster-yes"]].concat());
        counters.wait_for_more();
    }
    counters.finish();
    let resent: u64 = proxy.info("proxy_commands_sent_again").parse().unwrap();
    assert!(resent > 0, "no command was redirected");
    assert_eq!(proxy.info("proxy_failed_commands"), "0");
}

#[test]
fn resharding_is_transparent_to_clients() {
    move_slots(OURS);
}

#[test]
fn resharding_a_redis_cluster_is_transparent_to_clients() {
    move_slots(Server::Redis);
}

/// Regression: blocked clients must follow a failover, even if the old primary hangs and never
/// closes their connections.
#[test]
fn blocked_clients_follow_a_failover_from_a_hung_primary() {
    let mut nodes = cluster(&[OURS; 3], &[(OURS, 0)]);
    let lines = [format!("cluster {}", nodes[1].address()), "timeout 60000".to_owned()];
    let proxies = ["1", "4"].map(|workers| Start::proxy(&lines).option("--shards", workers).node());
    wait_until_caught_up(&nodes[0], &nodes[3]);
    // `{b}` is in slot 3300, which the first node owns.
    let mut clients = proxies.each_ref().map(|proxy| {
        let (mut patient, mut impatient) = (proxy.connect(), proxy.connect());
        patient.send_command(&["BLPOP", "{b}jobs", "0"]);
        impatient.send_command(&["BLPOP", "{b}none", "4"]);
        (patient, impatient)
    });
    eventually("all block", || (nodes[0].info("blocked_clients") == "4").then_some(()));
    nodes[0].signal(19);
    wait_until_primary(&nodes[3]);
    let mut producer = nodes[3].connect();
    eventually("the new primary accepts writes", || {
        (!producer.run("RPUSH {b}jobs a a").is_error()).then_some(())
    });
    for (patient, impatient) in &mut clients {
        assert_eq!(patient.read().texts(), ["{b}jobs", "a"]);
        assert_eq!(impatient.read(), Reply::NullArray);
    }
}

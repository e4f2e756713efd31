//! Replication helpers: start primaries and replicas, wait for the link, compare their data, and
//! write random commands from a background thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::bit_commands::bits;
use super::client::{Client, frame, show};
use super::hash_commands::hashes;
use super::key_commands::{keys, transactions};
use super::list_commands::lists;
use super::node::{Node, Start, eventually, field_in, info_field, wait_until_stopped};
use super::random::Random;
use super::reply::Reply;
use super::set_commands::set_writes;
use super::sorted_set_commands::sorted_set_writes;
use super::stream_commands::streams;
use super::string_commands::strings;
use super::words::{Word, value, words};

/// Which server implementation to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    /// The Ringfort binary under test, started with this number of workers.
    Ours(usize),
    /// Debian's redis-server.
    Redis,
}

impl Server {
    /// Returns a builder for this kind of server, with `repl-diskless-sync-delay 0` so that full
    /// syncs start immediately. Does not start a process.
    pub fn start(self) -> Start {
        let start = match self {
            Server::Ours(workers) => Start::ringfort(workers),
            Server::Redis => Start::redis(),
        };
        start.option("--repl-diskless-sync-delay", "0")
    }

    pub fn node(self) -> Node {
        self.start().node()
    }
}

pub fn follow(replica: &Node, primary: &Node) {
    follow_port(replica, primary.port());
}

pub fn follow_port(replica: &Node, port: u16) {
    let reply = replica.connect().call(&["REPLICAOF", "127.0.0.1", &port.to_string()]);
    assert_eq!(reply, Reply::ok(), "REPLICAOF");
}

/// Starts a replica of `primary` and waits until its link is up.
pub fn replica_of(primary: &Node, kind: Server) -> Node {
    let replica = kind.node();
    follow(&replica, primary);
    wait_for_link(&replica);
    replica
}

/// Returns a connection that has asked for a snapshot, and does not read it. The snapshot point has
/// been taken by then.
pub fn begin_stalled_sync(node: &Node) -> Client {
    let earlier_cuts = number(node, "snapshot_cuts");
    let mut replica = node.connect();
    assert_eq!(replica.run("REPLCONF capa eof rdb-only 1"), Reply::ok());
    replica.send_command(&["SYNC"]);
    eventually("the snapshot begins", || {
        (number(node, "snapshot_cuts") > earlier_cuts).then_some(())
    });
    replica
}

pub fn promote(node: &Node) {
    assert_eq!(node.connect().run("REPLICAOF NO ONE"), Reply::ok());
}

pub fn config_set(node: &Node, name: &str, value: &str) {
    assert_eq!(node.connect().call(&["CONFIG", "SET", name, value]), Reply::ok(), "{name}");
}

/// Returns the node's INFO `field` as an integer. Panics if it is missing or not a number.
pub fn number(node: &Node, field: &str) -> i64 {
    let text = node.info(field);
    text.parse().unwrap_or_else(|_| panic!("{field}:{text}"))
}

/// Returns a field of `INFO replication`, or an empty string if it is missing.
pub fn replication_field(client: &mut Client, field: &str) -> String {
    let info = client.run("INFO replication").text();
    field_in(&info, field).unwrap_or_default().to_owned()
}

/// A primary's counts of full syncs, accepted partial resyncs and rejected partial resyncs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Syncs {
    pub full: i64,
    pub partial: i64,
    pub refused: i64,
}

pub fn syncs(node: &Node) -> Syncs {
    Syncs {
        full: number(node, "sync_full"),
        partial: number(node, "sync_partial_ok"),
        refused: number(node, "sync_partial_err"),
    }
}

pub fn link_is_up(replica: &Node) -> bool {
    replication_field(&mut replica.connect(), "master_link_status") == "up"
}

pub fn wait_for_link(replica: &Node) {
    eventually("the link to the primary comes up", || link_is_up(replica).then_some(()));
}

pub fn wait_for_link_down(replica: &Node) {
    eventually("the link to the primary goes down", || {
        let status = replication_field(&mut replica.connect(), "master_link_status");
        (status == "down").then_some(())
    });
}

/// Returns the node's replication offset: bytes written on a primary, bytes applied on a replica.
pub fn offset(node: &Node) -> i64 {
    number(node, "master_repl_offset")
}

/// Waits until the link is up and the replica's offset equals the primary's. No client may write in
/// the meantime.
pub fn wait_until_caught_up(primary: &Node, replica: &Node) {
    let (mut primary, mut replica) = (primary.connect(), replica.connect());
    eventually("the replica catches up", || {
        let up = replication_field(&mut replica, "master_link_status") == "up";
        let applied = replication_field(&mut replica, "master_repl_offset");
        let written = replication_field(&mut primary, "master_repl_offset");
        (up && applied == written).then_some(())
    });
}

/// Waits until all other nodes have caught up with the first, then asserts that they have the same
/// data. Chained replicas are supported.
pub fn assert_same_data(nodes: &[&Node]) {
    let (primary, replicas) = nodes.split_first().expect("a primary and its replicas");
    for replica in replicas {
        wait_until_caught_up(primary, replica);
        // A key that expires between the two digests causes a transient difference.
        let start = Instant::now();
        for attempt in 1.. {
            let (ours, theirs) = (digest(primary), digest(replica));
            if ours == theirs {
                break;
            }
            // One attempt on a large dataset can outlast the time limit.
            if attempt >= 3 && start.elapsed() > Duration::from_secs(5) {
                panic!(
                    "DEBUG DIGEST {ours} on the primary, {theirs} on the replica:\n{}",
                    differences(primary, replica)
                );
            }
            thread::sleep(Duration::from_millis(20));
        }
    }
}

pub fn digest(node: &Node) -> String {
    node.connect().run("DEBUG DIGEST").text()
}

/// The DEBUG DIGEST reply of a server without data.
pub const EMPTY_DIGEST: &str = "0000000000000000000000000000000000000000";

/// Lists some keys that differ between two nodes, with value and expiry, for a failure message.
fn differences(primary: &Node, replica: &Node) -> String {
    let mut clients = [primary.connect(), replica.connect()];
    let mut text = String::new();
    for database in 0..16 {
        let mut keys = Vec::new();
        for client in &mut clients {
            client.call(&["SELECT", &database.to_string()]);
            keys.extend(client.run("KEYS *").members().to_vec());
        }
        keys.sort();
        keys.dedup();
        for key in keys {
            let Reply::Bulk(key) = key else { continue };
            let [ours, theirs] = clients.each_mut().map(|client| {
                let value = client.call(&[b"GET", key.as_slice()]).to_string();
                let expiry = client.call(&[b"PEXPIRETIME", key.as_slice()]);
                // GET shows nothing of a collection.
                let digest = client.call(&[b"DEBUG", b"DIGEST-VALUE".as_slice(), &key]);
                let start: String = value.chars().take(100).collect();
                (value.len(), format!("{start} expires {expiry} digest {digest}"), value)
            });
            if ours != theirs && text.lines().count() < 30 {
                let key = show(&[key]);
                text.push_str(&format!(
                    "  database {database}, key {key}\n    primary {} {}\n    replica {} {}\n",
                    ours.0, ours.1, theirs.0, theirs.1
                ));
            }
        }
    }
    text
}

/// A background thread that writes random commands to a node until it is stopped. It covers several
/// data types and databases, transactions and short TTLs, and creates enough keys that a snapshot
/// takes a moment.
pub struct Writer {
    stop: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    thread: Option<JoinHandle<()>>,
}

/// The number of keys with a short TTL that the background writer uses. They expire during the
/// test.
const SHORT_LIVED: usize = 50;

/// Each writer has its own keys with short TTLs. One that stops waits for its keys to expire, which
/// they would not if another writer kept renewing them.
fn short_lived_key(seed: u64, number: usize) -> String {
    format!("short:{seed}:{number}")
}

impl Writer {
    pub fn start(node: &Node, seed: u64) -> Writer {
        let stop = Arc::new(AtomicBool::new(false));
        let written = Arc::new(AtomicU64::new(0));
        let thread = {
            let (stop, written) = (Arc::clone(&stop), Arc::clone(&written));
            let clients = [node.connect(), node.connect(), node.connect()];
            let connect = node.connector();
            thread::spawn(move || {
                write(clients, seed, &stop, &written);
                forget_short_lived(&mut connect().expect("connect"), seed);
            })
        };
        Writer { stop, written, thread: Some(thread) }
    }

    /// Waits until the server has answered `count` more commands of the background writer.
    pub fn wait_for_more(&self, count: u64) {
        let from = self.written.load(Ordering::Relaxed);
        eventually("random commands are answered", || {
            let thread = self.thread.as_ref().expect("the writer has not been stopped");
            assert!(!thread.is_finished(), "the writer has failed");
            (self.written.load(Ordering::Relaxed) >= from + count).then_some(())
        });
    }

    /// Stops the writer, and waits until its last commands are answered and all short-lived keys
    /// have expired.
    pub fn stop(mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let thread = self.thread.take().expect("the writer has not been stopped");
        thread.join().expect("the writer's commands are answered");
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn write(mut clients: [Client; 3], seed: u64, stop: &AtomicBool, written: &AtomicU64) {
    let mut random = Random::new(seed);
    clients[2].run("SELECT 9");
    while !stop.load(Ordering::Relaxed) {
        let generator = *random.pick(&[
            strings,
            bits,
            keys,
            lists,
            hashes,
            set_writes,
            sorted_set_writes,
            streams,
            transactions,
        ]);
        let mut sent: [Vec<Vec<Word>>; 3] = Default::default();
        for step in generator(&mut random, 60) {
            let name = step.words[0].to_ascii_uppercase();
            // Redis does not propagate a BITFIELD whose writes all fail, although the string may
            // have grown.
            let fails = |word: &Word| word.eq_ignore_ascii_case(b"FAIL");
            let differs = name == b"BITFIELD" && step.words.iter().any(fails);
            // SCAN-ALL is not a real command, and frequent FLUSHALL would leave nothing to compare.
            if name != b"SCAN-ALL" && (name != b"FLUSHALL" || random.one_in(20)) && !differs {
                sent[step.connection].push(step.words);
            }
        }
        for _ in 0..20 {
            sent[2].push(match random.below(10) {
                0 => {
                    let key = short_lived_key(seed, random.below(SHORT_LIVED));
                    words![b"SET".to_vec(), key, value(&mut random), "PX", "40"]
                }
                1 => words!["INCR", format!("count:{}", random.below(100))],
                _ => {
                    let key = format!("bulk:{}", random.below(5000));
                    words![b"SET".to_vec(), key, value(&mut random)]
                }
            });
        }
        for (client, commands) in clients.iter_mut().zip(&sent) {
            let bytes: Vec<u8> = commands.iter().flat_map(|words| frame(words)).collect();
            client.send(&bytes);
        }
        for (client, commands) in clients.iter_mut().zip(&sent) {
            for words in commands {
                let reply = client.try_read();
                let reply = reply.unwrap_or_else(|error| panic!("{}: {error}", show(words)));
                if let Reply::Error(text) = &reply {
                    let refused = ["READONLY", "MISCONF", "LOADING", "NOREPLICAS"];
                    let refused = refused.iter().any(|start| text.starts_with(start));
                    assert!(!refused, "{}: {text}", show(words));
                }
            }
            written.fetch_add(commands.len() as u64, Ordering::Relaxed);
        }
    }
}

/// Accesses the background writer's keys with short TTLs, in all databases, until all have expired
/// and been deleted. A server may keep an expired key that is never accessed, which could make the
/// digests of a primary and its replica differ.
fn forget_short_lived(client: &mut Client, seed: u64) {
    let keys: Vec<String> = (0..SHORT_LIVED).map(|number| short_lived_key(seed, number)).collect();
    let mut exists = vec!["EXISTS"];
    exists.extend(keys.iter().map(String::as_str));
    eventually("short-lived keys expire", || {
        let left = (0..16).map(|database| {
            client.call(&["SELECT", &database.to_string()]);
            client.call(&exists).integer()
        });
        (left.sum::<i64>() == 0).then_some(())
    });
}

/// Fills the node with varied data: several databases, integers, binary keys, distant expiry times
/// and a 5 MB value.
pub fn fill(node: &Node) {
    let mut client = node.connect();
    let mut random = Random::new(7);
    let mut large = vec![b'z'; 5 << 20];
    for byte in large.iter_mut().step_by(3) {
        *byte = random.next() as u8;
    }
    let mut commands = vec![
        words![b"SET".as_slice(), b"large", &large],
        words![b"SET".as_slice(), b"\0\r\n\xff\"binary", b"\0\x01\x02\r\n"],
        words!["SET", "", "the empty key"],
        words!["SET", "empty value", ""],
        words!["SET", "compressible", "ab".repeat(3000)],
        words!["SET", "far expiry", "x", "PXAT", "32503680000123"],
        words!["SET", "expiry in seconds", "x", "EXAT", "32503680000"],
        words!["SET", "expired long ago soon", "x", "PX", "1"],
    ];
    let integers = ["0", "-1", "127", "-128", "128", "32767", "-32769", "2147483647"];
    let larger = ["2147483648", "-2147483649", "9223372036854775807", "-9223372036854775808"];
    for (number, integer) in integers.iter().chain(&larger).enumerate() {
        commands.push(words![b"SET".to_vec(), format!("integer:{number}"), integer]);
    }
    for (key, members) in [("few places", 20), ("many places", 1000)] {
        for number in 0..members {
            let score = (number * 7919 % 1000).to_string();
            commands.push(words!["ZADD", key, score, format!("place:{number}")]);
        }
    }
    for database in ["1", "2", "9", "15"] {
        commands.push(words!["SELECT", database]);
        for number in 0..500 {
            let key = format!("{database}:{number}");
            commands.push(words![b"SET".to_vec(), key, value(&mut random)]);
        }
    }
    for reply in client.pipeline(&commands) {
        assert!(!reply.is_error(), "{reply}");
    }
    client.run("SELECT 0");
    eventually("a key expires", || {
        let left = client.run("EXISTS \"expired long ago soon\"").integer();
        (left == 0).then_some(())
    });
}

/// Returns a numeric INFO field, using the given connection.
pub fn info_number_with(client: &mut Client, field: &str) -> i64 {
    let text = info_field(client, field);
    text.parse().unwrap_or_else(|_| panic!("{field}:{text}"))
}

/// The `(primary, replica)` combinations of server implementations that replication tests run
/// against.
pub const PAIRS: [(Server, Server); 3] = [
    (Server::Redis, Server::Ours(2)),
    (Server::Ours(2), Server::Redis),
    (Server::Ours(4), Server::Ours(1)),
];

/// A guard that suspends a process with SIGSTOP and resumes it on drop. Its sockets stay open but
/// silent.
pub struct Stopped {
    pid: u32,
}

impl Stopped {
    pub fn stop(node: &Node) -> Stopped {
        signal(node.pid(), "STOP");
        wait_until_stopped(node.pid());
        Stopped { pid: node.pid() }
    }

    /// Like [`Stopped::stop`], but returns only when the node will notice that it was frozen.
    pub fn freeze(node: &Node) -> Stopped {
        let stopped = Stopped::stop(node);
        let since = std::time::Instant::now();
        eventually("the freeze is notable", || (since.elapsed().as_millis() > 400).then_some(()));
        stopped
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        signal(self.pid, "CONT");
    }
}

fn signal(pid: u32, name: &str) {
    let kill = format!("kill -{name} {pid}");
    let status = std::process::Command::new("sh").args(["-c", &kill]).status().expect("run sh");
    assert!(status.success(), "{kill}");
}

/// Sends about `bytes` bytes of SET commands to a node that has no other writers. They overwrite 20
/// keys, so the replication stream grows but the dataset stays within 1 MB.
pub fn write_bytes(node: &Node, bytes: usize) {
    let mut client = node.connect();
    let value = vec![b'v'; 50_000];
    for number in 0..bytes / value.len() {
        let key = format!("many bytes:{}", number % 20);
        let reply = client.call(&[b"SET", key.as_bytes(), value.as_slice()]);
        assert_eq!(reply, Reply::ok());
    }
}

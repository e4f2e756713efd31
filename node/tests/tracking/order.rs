//! Invalidations are correctly ordered relative to replies, whichever workers read and write.

use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;

use crate::common::append_only::{run_all, wait_for_info};
use crate::common::client::{frame, words};
use crate::common::tracking::{caching, listen, next_invalidation, read_reply, told, tracking};
use crate::common::{Client, Node, Random, Reply, transcript};

const WORKERS: usize = 4;
/// The number of counter keys that the invalidation order test increments and reads. Each key's
/// name is its index.
const KEYS: usize = 6;

/// For each key, the highest value that has been acknowledged to a writer.
type Confirmed = [AtomicI64; KEYS];

/// Returns the command lines that run the command `verb` on the counter with index `key` in a
/// random way: directly, in a transaction or in a script. Some variants add DBSIZE, which makes the
/// server run them as a task.
fn in_some_way(random: &mut Random, verb: &str, key: usize) -> Vec<String> {
    let lines = match random.below(8) {
        0 => format!("MULTI;{verb} {key};EXEC"),
        1 => format!("MULTI;{verb} {key};DBSIZE;EXEC"),
        2 => format!("EVAL \"return redis.call('{verb}', KEYS[1])\" 1 {key}"),
        3 => format!("EVAL \"redis.call('DBSIZE') return redis.call('{verb}', '{key}')\" 0"),
        _ => format!("{verb} {key}"),
    };
    lines.split(';').map(str::to_owned).collect()
}

fn send(client: &mut Client, lines: &[String]) {
    client.send(&lines.iter().flat_map(|line| frame(&words(line))).collect::<Vec<u8>>());
}

/// Returns the counter value in a reply to GET or INCR: 0 for a null, and the first element's value
/// for an EXEC reply. Returns `None` for a status reply such as OK, QUEUED or PONG.
fn value_in(reply: &Reply) -> Option<i64> {
    match reply {
        Reply::Simple(_) => None,
        Reply::Null => Some(0),
        Reply::Array(replies) => value_in(&replies[0]),
        Reply::Integer(value) => Some(*value),
        other => Some(other.number()),
    }
}

/// What a tracking test client knows about one counter key: its cached value, or the last value
/// that was invalidated.
#[derive(Clone, Copy, Debug)]
enum Known {
    Cached(i64),
    /// The client's cached counter was invalidated, so the server's value is greater than this one.
    Above(i64),
}

fn read_and_check(mut client: Client, mode: &str, seed: u64, confirmed: &Confirmed) {
    let (mut random, mut cache) = (Random::new(seed), [Known::Above(-1); KEYS]);
    let (mut invalidations, mut hits) = (0, 0);
    while invalidations < 1000 || hits < 1000 {
        let key = random.below(KEYS);
        let mut lines = in_some_way(&mut random, "GET", key);
        if random.one_in(4) {
            lines = vec!["PING".to_owned()];
        } else if mode == "OPTIN" {
            lines.insert(0, "CLIENT CACHING YES".to_owned());
        }
        let confirmed = confirmed.each_ref().map(|value| value.load(SeqCst));
        send(&mut client, &lines);
        for _ in &lines {
            let (names, reply) = read_reply(&mut client);
            for name in names {
                let known = &mut cache[name.parse::<usize>().unwrap()];
                match *known {
                    Known::Cached(value) => {
                        (*known, invalidations) = (Known::Above(value), invalidations + 1)
                    }
                    Known::Above(_) => {
                        assert_eq!(mode, "BCAST", "invalidated before it was read: {lines:?}")
                    }
                }
            }
            if let Some(value) = value_in(&reply) {
                match std::mem::replace(&mut cache[key], Known::Cached(value)) {
                    Known::Cached(old) => {
                        assert_eq!(
                            value, old,
                            "a change was read before its invalidation: {lines:?}"
                        )
                    }
                    Known::Above(old) => {
                        assert!(value > old, "invalidated without a change: {lines:?}")
                    }
                }
            }
            for (known, confirmed) in cache.iter().zip(confirmed) {
                if let Known::Cached(value) = known {
                    assert!(*value >= confirmed, "stale after a round trip: {lines:?}");
                    hits += 1;
                }
            }
        }
    }
}

#[test]
fn no_cache_is_stale_after_a_round_trip_while_all_workers_write() {
    let (node, confirmed) = (Node::ringfort(WORKERS), &Confirmed::default());
    let mut writers = [0; WORKERS].map(|_| node.connect());
    thread::scope(|scope| {
        let readers =
            [(1, ""), (2, "OPTIN"), (3, "OPTOUT NOLOOP"), (4, "BCAST")].map(|(seed, mode)| {
                let client = tracking(node.connect(), mode);
                scope.spawn(move || read_and_check(client, mode, seed, confirmed))
            });
        let mut random = Random::new(5);
        while !readers.iter().all(|reader| reader.is_finished()) {
            let sent = writers.each_mut().map(|writer| {
                let key = random.below(KEYS);
                let lines = in_some_way(&mut random, "INCR", key);
                send(writer, &lines);
                (writer, key, lines)
            });
            for (writer, key, lines) in sent {
                let value = lines.iter().find_map(|_| value_in(&writer.read()));
                confirmed[key].fetch_max(value.unwrap(), SeqCst);
            }
        }
    });
}

#[test]
fn round_trip_on_a_redirect_target_delivers_all_invalidations() {
    let node = Node::ringfort(WORKERS);
    let mut listener = node.connect();
    let mut client = tracking(node.connect(), &listen(&mut listener));
    let mut writers = [0; WORKERS].map(|_| node.connect());
    for turn in 0..400 {
        client.run("GET key");
        writers[turn % WORKERS].run("INCR key");
        assert_eq!(told(&mut listener), "key");
    }
}

#[test]
fn blocked_client_gets_invalidations_in_order_with_its_reply() {
    let node = Node::ringfort(WORKERS);
    for mut writer in [0; WORKERS].map(|_| node.connect()) {
        let mut client = caching(&node, "", &["other"]);
        client.send_command(&words("XREAD BLOCK 0 STREAMS log $"));
        wait_for_info(&node, "blocked_clients", "1");
        run_all(&mut writer, &["SET other 1"]);
        assert_eq!(next_invalidation(&mut client), "other");
        writer.pipeline(&[words("XADD log * n 1"), words("XADD log * n 2")]);
        assert_eq!(read_reply(&mut client).0, ["log"]);
        assert_eq!(next_invalidation(&mut client), "log");
    }
}

#[test]
fn invalidation_by_a_long_script_follows_its_reply() {
    let script = "local old = redis.call('GET', KEYS[1]) redis.call('INCR', KEYS[1])
        local began = os.clock() while os.clock() < began + 0.05 do end return old";
    for workers in [1, WORKERS] {
        let node = Node::ringfort(workers);
        let mut client = tracking(node.connect(), "");
        assert_eq!(client.call(&["EVAL", script, "1", "key"]), Reply::Null);
        assert_eq!(next_invalidation(&mut client), "key");
    }
}

#[test]
fn tracking_starts_mid_transaction_at_the_enabling_command() {
    let node = Node::ringfort(WORKERS);
    let mut client = node.connect_resp3();
    let lines =
        "MULTI;GET a;CLIENT TRACKING ON OPTIN;GET b;CLIENT CACHING YES;GET c;GET d;EXEC;GET e";
    run_all(&mut client, &lines.split(';').collect::<Vec<_>>());
    run_all(&mut node.connect(), &["MSET a 1 b 1 c 1 d 1 e 1"]);
    assert_eq!(told(&mut client), "c d");
}

#[test]
fn client_reply_off_does_not_drop_invalidations() {
    let node = Node::ringfort(1);
    let mut client = caching(&node, "", &["a", "b"]);
    client.send(b"CLIENT REPLY OFF\r\nSET a 1\r\nSET b 1\r\nCLIENT REPLY ON\r\n");
    transcript(&mut client, ">[\"invalidate\", [\"a\"]]\n>[\"invalidate\", [\"b\"]]\n+OK");
}

#[test]
fn invalidation_by_a_keyspace_wide_transaction_follows_its_reply() {
    let node = Node::ringfort(WORKERS);
    let mut client = tracking(node.connect(), "");
    run_all(&mut client, &["MULTI", "GET key", "INCR key", "DBSIZE"]);
    assert_eq!(client.run("EXEC").to_string(), "[_, :1, :1]");
    assert_eq!(next_invalidation(&mut client), "key");
}

#[test]
fn a_change_of_consumer_groups_invalidates_the_stream_before_the_next_reply() {
    let node = Node::ringfort(WORKERS);
    let mut writer = node.connect();
    run_all(&mut writer, &["XADD log 1 field value"]);
    for change in [
        "XGROUP CREATE log group 0",
        "XREADGROUP GROUP group first STREAMS log >",
        "XCLAIM log group second 0 1",
        "XACK log group 1",
        "XGROUP DESTROY log group",
    ] {
        let mut client = caching(&node, "", &["log"]);
        run_all(&mut writer, &[change]);
        assert_eq!(told(&mut client), "log", "{change}");
    }
}

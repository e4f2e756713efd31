//! Blocking commands: which client is served, in what order, exactly-once delivery, and how waits
//! end. The behaviour matches Redis, whichever workers own the keys and the connections.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use crate::common::replication::{Server, assert_same_data, replica_of, wait_until_caught_up};
use crate::common::{Client, Node, Reply, Start, eventually};

/// Generates tests that run each named function against Redis and against nodes with one, two and
/// four workers.
macro_rules! everywhere {
    ($($name:ident;)*) => {
        $(mod $name {
            #[test]
            fn on_redis() {
                super::check::$name(&super::Start::redis().node());
            }
            #[test]
            fn with_one_worker() {
                super::check::$name(&super::Node::ringfort(1));
            }
            #[test]
            fn with_two_workers() {
                super::check::$name(&super::Node::ringfort(2));
            }
            #[test]
            fn with_four_workers() {
                super::check::$name(&super::Node::ringfort(4));
            }
        })*
    };
}

everywhere! {
    a_waiter_is_served_before_the_next_command;
    waiters_are_served_in_arrival_order;
    multi_key_waiter_pops_one_element;
    every_element_goes_to_exactly_one_waiter;
    blocking_commands_time_out;
    elements_move_between_any_two_keys;
    wrong_destination_type_fails_the_waiter;
    a_client_can_be_unblocked;
    an_element_and_the_end_of_a_wait_exclude_each_other;
    disconnected_client_pops_nothing;
    blocked_client_that_half_closes_is_disconnected;
    a_move_is_served_before_the_next_command;
    blocking_commands_do_not_block_in_transactions;
    waiters_are_served_after_the_transaction;
    sorted_set_and_multi_pops_block;
    blocked_stream_readers_get_new_entries;
    keys_created_by_other_commands_serve_waiters;
    keys_of_another_type_do_not_serve_waiters;
}

/// Key names for the blocking tests: enough that each of four workers owns several.
const KEYS: [&str; 8] = ["k:0", "k:1", "k:2", "k:3", "k:4", "k:5", "k:6", "k:7"];

/// Opens `count` connections, so that they are spread over the workers.
fn clients(node: &Node, count: usize) -> Vec<Client> {
    (0..count).map(|_| node.connect()).collect()
}

fn send(client: &mut Client, line: &str) {
    client.send_command(&line.split(' ').collect::<Vec<_>>());
}

/// Sends a blocking command and waits until the server reports the client as blocked.
fn block(node: &Node, client: &mut Client, line: &str) {
    let before: usize = node.info("blocked_clients").parse().unwrap();
    send(client, line);
    wait_for_blocked(node, before + 1);
}

fn wait_for_blocked(node: &Node, count: usize) {
    eventually("the expected number of clients is blocked", || {
        (node.info("blocked_clients") == count.to_string()).then_some(())
    });
}

fn texts(texts: &[&str]) -> Reply {
    Reply::Array(texts.iter().map(Reply::bulk).collect())
}

mod check {
    use super::*;

    pub fn a_waiter_is_served_before_the_next_command(node: &Node) {
        for mut waiter in clients(node, 4) {
            for mut pusher in clients(node, 3) {
                block(node, &mut waiter, "BLPOP list 0");
                let replies = pusher.pipeline(&[
                    vec!["RPUSH", "list", "a", "b"],
                    vec!["LRANGE", "list", "0", "-1"],
                ]);
                assert_eq!(replies, [Reply::Integer(2), texts(&["b"])]);
                assert_eq!(waiter.read(), texts(&["list", "a"]));
                assert_eq!(pusher.run("DEL list"), Reply::Integer(1));
            }
        }
    }

    pub fn waiters_are_served_in_arrival_order(node: &Node) {
        let mut waiters = clients(node, 6);
        for (at, waiter) in waiters.iter_mut().enumerate() {
            let line = if at % 2 == 0 { "BLPOP other list 0" } else { "BRPOP list 0" };
            block(node, waiter, line);
        }
        let mut pusher = node.connect();
        assert_eq!(pusher.run("RPUSH list 0 1 2 3 4 5 6"), Reply::Integer(7));
        // The waiters pop alternately from the left and from the right.
        for (waiter, element) in waiters.iter_mut().zip(["0", "6", "1", "5", "2", "4"]) {
            assert_eq!(waiter.read(), texts(&["list", element]));
        }
        assert_eq!(pusher.run("LRANGE list 0 -1"), texts(&["3"]));
    }

    pub fn multi_key_waiter_pops_one_element(node: &Node) {
        let mut waiter = node.connect();
        let line = format!("BLPOP {} 0", KEYS.join(" "));
        for key in KEYS {
            block(node, &mut waiter, &line);
            let mut pusher = node.connect();
            assert_eq!(pusher.run(&format!("RPUSH {key} x")), Reply::Integer(1));
            assert_eq!(waiter.read(), texts(&[key, "x"]));
        }
        // Push to two keys concurrently, whichever workers own them.
        for (one, other) in KEYS.iter().zip(KEYS.iter().cycle().skip(1)).take(7) {
            block(node, &mut waiter, &line);
            let pushed = thread::scope(|scope| {
                let push = |key: &'static str| {
                    scope.spawn(move || node.connect().run(&format!("RPUSH {key} x")))
                };
                [push(one), push(other)].map(|push| push.join().unwrap())
            });
            assert_eq!(pushed, [Reply::Integer(1), Reply::Integer(1)]);
            let taken = waiter.read();
            assert!(taken == texts(&[one, "x"]) || taken == texts(&[other, "x"]), "{taken}");
            let left = node.connect().run(&format!("DEL {one} {other}"));
            assert_eq!(left, Reply::Integer(1));
        }
    }

    pub fn every_element_goes_to_exactly_one_waiter(node: &Node) {
        const PRODUCERS: usize = 4;
        const EACH: usize = 150;
        const MOVED: &str = "moved";
        let taken = AtomicUsize::new(0);
        let all: Vec<Vec<String>> = thread::scope(|scope| {
            for producer in 0..PRODUCERS {
                scope.spawn(move || {
                    let mut client = node.connect();
                    for number in 0..EACH {
                        let key = KEYS[(producer + number) % KEYS.len()];
                        client.run(&format!("RPUSH {key} {producer}:{number}"));
                    }
                });
            }
            // This client moves elements from two keys to a third, which the consumers also pop
            // from.
            let mover = scope.spawn(|| {
                let mut client = node.connect();
                let mut moved = 0;
                while taken.load(Ordering::Relaxed) < PRODUCERS * EACH {
                    for source in &KEYS[..2] {
                        let line = format!("BLMOVE {source} {MOVED} LEFT RIGHT 0.01");
                        moved += usize::from(matches!(client.run(&line), Reply::Bulk(_)));
                    }
                }
                moved
            });
            let consumers: Vec<_> = (0..6)
                .map(|consumer| {
                    let taken = &taken;
                    scope.spawn(move || {
                        let mut client = node.connect();
                        let mut keys = KEYS.to_vec();
                        keys.rotate_left(consumer);
                        keys.push(MOVED);
                        let line = format!("BLPOP {} 0.05", keys.join(" "));
                        let mut got = Vec::new();
                        while taken.load(Ordering::Relaxed) < PRODUCERS * EACH {
                            match client.run(&line) {
                                Reply::Array(mut pair) => {
                                    got.push(pair.pop().unwrap().text());
                                    taken.fetch_add(1, Ordering::Relaxed);
                                }
                                other => assert!(other.is_nothing(), "{other}"),
                            }
                        }
                        got
                    })
                })
                .collect();
            let all = consumers.into_iter().map(|consumer| consumer.join().unwrap()).collect();
            mover.join().unwrap();
            all
        });
        let elements: Vec<String> = all.into_iter().flatten().collect();
        assert_eq!(elements.len(), PRODUCERS * EACH);
        let distinct: BTreeSet<_> = elements.iter().collect();
        assert_eq!(distinct.len(), elements.len());
        assert_eq!(node.connect().run("DBSIZE"), Reply::Integer(0));
        wait_for_blocked(node, 0);
    }

    pub fn blocking_commands_time_out(node: &Node) {
        let mut client = node.connect();
        let all = format!("BLPOP {} 0.01", KEYS.join(" "));
        for line in [
            "BLPOP k 0.01",
            "BRPOP k 0.001",
            &all,
            "BLMPOP 0.01 2 a b LEFT",
            "BZPOPMIN a b 0.01",
            "BZPOPMAX a 0.01",
            "BZMPOP 0.01 1 a MIN COUNT 2",
            "XREAD BLOCK 10 STREAMS a b 0 $",
            "BLMOVE a b LEFT LEFT 0.01",
            "BRPOPLPUSH a b 0.01",
        ] {
            assert_eq!(client.run(line), Reply::NullArray, "{line}");
        }
        for (line, error) in [
            ("BLPOP k -1", "ERR timeout is negative"),
            ("BLPOP k x", "ERR timeout is not a float or out of range"),
            ("XREAD BLOCK -1 STREAMS a 0", "ERR timeout is negative"),
            ("XREAD BLOCK 1.5 STREAMS a 0", "ERR timeout is not an integer or out of range"),
        ] {
            assert_eq!(client.run(line).error(), error, "{line}");
        }
        // The timed-out clients no longer wait on these keys.
        for key in KEYS {
            assert_eq!(client.run(&format!("RPUSH {key} x")), Reply::Integer(1));
            assert_eq!(client.run(&format!("LLEN {key}")), Reply::Integer(1));
        }
    }

    pub fn elements_move_between_any_two_keys(node: &Node) {
        let mut mover = node.connect();
        let mut last = node.connect();
        for source in KEYS {
            for destination in KEYS.into_iter().filter(|destination| *destination != source) {
                block(node, &mut last, &format!("BLPOP {destination} 0"));
                block(node, &mut mover, &format!("BLMOVE {source} {destination} RIGHT LEFT 0"));
                assert_eq!(node.connect().run(&format!("RPUSH {source} a b")), Reply::Integer(2));
                assert_eq!(mover.read(), Reply::bulk("b"));
                // The moved element serves the next blocked client.
                assert_eq!(last.read(), texts(&[destination, "b"]));
                assert_eq!(last.run(&format!("RPOP {source}")), Reply::bulk("a"));
            }
        }
        assert_eq!(mover.run("DBSIZE"), Reply::Integer(0));
        // Source and destination are the same key.
        block(node, &mut mover, "BRPOPLPUSH k:0 k:0 0");
        assert_eq!(last.run("RPUSH k:0 a b"), Reply::Integer(2));
        assert_eq!(mover.read(), Reply::bulk("b"));
        assert_eq!(last.run("LRANGE k:0 0 -1"), texts(&["b", "a"]));
    }

    pub fn wrong_destination_type_fails_the_waiter(node: &Node) {
        let mut client = node.connect();
        for (source, destination) in KEYS.iter().zip(KEYS.iter().skip(1)) {
            let mut waiter = node.connect();
            client.run(&format!("SET {destination} text"));
            block(node, &mut waiter, &format!("BLMOVE {source} {destination} LEFT LEFT 0"));
            assert_eq!(client.run(&format!("RPUSH {source} a")), Reply::Integer(1));
            assert!(waiter.read().error().starts_with("WRONGTYPE"));
            assert_eq!(client.run(&format!("LRANGE {source} 0 -1")), texts(&["a"]));
            client.run("FLUSHALL");
        }
    }

    pub fn a_client_can_be_unblocked(node: &Node) {
        let mut client = node.connect();
        for mut waiter in clients(node, 4) {
            let id = waiter.run("CLIENT ID").integer();
            let line = format!("BLPOP {} 0", KEYS.join(" "));
            block(node, &mut waiter, &line);
            let listed = client.run(&format!("CLIENT LIST ID {id}")).text();
            assert!(listed.contains("flags=b"), "{listed}");
            assert_eq!(client.run(&format!("CLIENT UNBLOCK {id}")), Reply::Integer(1));
            assert_eq!(waiter.read(), Reply::NullArray);
            block(node, &mut waiter, &line);
            assert_eq!(client.run(&format!("CLIENT UNBLOCK {id} ERROR")), Reply::Integer(1));
            assert_eq!(waiter.read().error(), "UNBLOCKED client unblocked via CLIENT UNBLOCK");
            assert_eq!(client.run(&format!("CLIENT UNBLOCK {id}")), Reply::Integer(0));
            assert_eq!(client.run("RPUSH k:3 x"), Reply::Integer(1));
            assert_eq!(waiter.run("LPOP k:3"), Reply::bulk("x"));
        }
    }

    /// Regression: the reply to CLIENT UNBLOCK or KILL must say what has happened, even if a push on
    /// another worker precedes or follows it at once.
    pub fn an_element_and_the_end_of_a_wait_exclude_each_other(node: &Node) {
        let mut client = node.connect();
        for mut waiter in clients(node, 16) {
            let id = waiter.run("CLIENT ID").integer().to_string();
            let push = vec!["RPUSH", "k:0", "x"];
            let pop = vec!["LPOP", "k:0"];
            let unblock = vec!["CLIENT", "UNBLOCK", &id];
            let kill = vec!["CLIENT", "KILL", "ID", &id];

            block(node, &mut waiter, "BLPOP k:0 0");
            let replies = client.pipeline(&[push.clone(), unblock.clone()]);
            assert_eq!(replies, [Reply::Integer(1), Reply::Integer(0)]);
            assert_eq!(waiter.read(), texts(&["k:0", "x"]));

            let mut end_and_push = |waiter: &mut Client, ending| {
                wait_for_blocked(node, 0);
                block(node, waiter, "BLPOP k:0 0");
                let replies = client.pipeline(&[ending, push.clone(), pop.clone()]);
                assert_eq!(replies, [Reply::Integer(1), Reply::Integer(1), Reply::bulk("x")]);
            };
            end_and_push(&mut waiter, unblock);
            assert_eq!(waiter.read(), Reply::NullArray);
            end_and_push(&mut waiter, kill);
            assert!(waiter.read_to_close().is_empty());
            wait_for_blocked(node, 0);
        }
    }

    pub fn disconnected_client_pops_nothing(node: &Node) {
        let mut client = node.connect();
        for mut waiter in clients(node, 4) {
            block(node, &mut waiter, &format!("BLPOP {} 0", KEYS.join(" ")));
            drop(waiter);
            wait_for_blocked(node, 0);
            for key in KEYS {
                assert_eq!(client.run(&format!("RPUSH {key} x")), Reply::Integer(1));
                assert_eq!(client.run(&format!("LPOP {key}")), Reply::bulk("x"));
            }
        }
        // Commands pipelined after the blocking command run once the client is served.
        let mut waiter = node.connect();
        block(node, &mut waiter, "BLPOP k:0 0");
        send(&mut waiter, "SET after yes");
        assert_eq!(client.run("GET after"), Reply::NullBulk);
        client.run("RPUSH k:0 x");
        assert_eq!(waiter.read(), texts(&["k:0", "x"]));
        assert_eq!(waiter.read(), Reply::ok());
    }

    /// Regression: a blocked client that half-closes its connection gets no reply, and the commands
    /// that it pipelined after the blocking command do not run.
    pub fn blocked_client_that_half_closes_is_disconnected(node: &Node) {
        let mut client = node.connect();
        for mut waiter in clients(node, 4) {
            block(node, &mut waiter, "BLPOP k:0 k:1 k:2 k:3 0");
            send(&mut waiter, "SET after yes");
            waiter.shutdown_write();
            assert_eq!(waiter.read_to_close(), b"");
            // The same, with the commands and the half-close sent together.
            let mut waiter = node.connect();
            waiter.send(b"BLPOP k:1 0\r\nSET after yes\r\n");
            waiter.shutdown_write();
            assert_eq!(waiter.read_to_close(), b"");
            wait_for_blocked(node, 0);
            assert_eq!(client.run("EXISTS after"), Reply::Integer(0));
        }
    }

    /// Regression: a blocked BLMOVE must be served before any later command can pop the element,
    /// even if its keys belong to different workers. Otherwise clients that poll could starve it.
    pub fn a_move_is_served_before_the_next_command(node: &Node) {
        for mut pusher in clients(node, 4) {
            for to in &KEYS[1..] {
                let (mut mover, mut second) = (node.connect(), node.connect());
                block(node, &mut mover, &format!("BLMOVE k:0 {to} LEFT RIGHT 0"));
                block(node, &mut second, "BLPOP k:0 0");
                let replies = pusher.pipeline(&[
                    vec!["RPUSH", "k:0", "x"],
                    vec!["LPOP", "k:0"],
                    vec!["RPUSH", "k:0", "y"],
                    vec!["LPOP", "k:0"],
                    vec!["LPOP", to],
                ]);
                let (one, nothing) = (Reply::Integer(1), Reply::NullBulk);
                let expected =
                    [one.clone(), nothing.clone(), one.clone(), nothing.clone(), Reply::bulk("x")];
                assert_eq!(replies, expected, "{to}");
                assert_eq!(mover.read(), Reply::bulk("x"));
                assert_eq!(second.read(), texts(&["k:0", "y"]));
            }
        }
    }

    pub fn blocking_commands_do_not_block_in_transactions(node: &Node) {
        let mut client = node.connect();
        client.run("MULTI");
        let lines = [
            "BLPOP k:0 0",
            "BLPOP k:0 k:1 k:2 k:3 0",
            "BLMOVE k:0 k:1 LEFT LEFT 0",
            "BZPOPMIN k:0 0",
            "BLMPOP 0 1 k:0 LEFT",
            "XREAD BLOCK 0 STREAMS k:0 k:1 $ $",
        ];
        for line in lines {
            assert_eq!(client.run(line), Reply::Simple("QUEUED".to_owned()));
        }
        let Reply::Array(replies) = client.run("EXEC") else { panic!("an array") };
        assert_eq!(replies.len(), lines.len());
        assert!(replies.iter().all(Reply::is_nothing), "{replies:?}");
        // If an element is available, the blocking command pops it.
        client.run("MULTI");
        client.run("RPUSH k:0 x");
        client.run("BLPOP k:1 k:0 0");
        let Reply::Array(replies) = client.run("EXEC") else { panic!("an array") };
        assert_eq!(replies, [Reply::Integer(1), texts(&["k:0", "x"])]);
    }

    pub fn waiters_are_served_after_the_transaction(node: &Node) {
        for keys in [["k:0", "k:0"], ["k:0", "k:1"], ["k:2", "k:5"]] {
            let [one, other] = keys;
            let mut waiter = node.connect();
            block(node, &mut waiter, &format!("BLPOP {one} {other} 0"));
            let mut client = node.connect();
            client.run("MULTI");
            client.run(&format!("RPUSH {one} gone"));
            client.run(&format!("DEL {one}"));
            client.run(&format!("RPUSH {other} first"));
            client.run(&format!("LPUSH {other} second"));
            client.run(&format!("LLEN {other}"));
            let Reply::Array(replies) = client.run("EXEC") else { panic!("an array") };
            assert_eq!(replies.last(), Some(&Reply::Integer(2)));
            assert_eq!(waiter.read(), texts(&[other, "second"]));
            assert_eq!(client.run(&format!("LPOP {other}")), Reply::bulk("first"));
        }
    }

    pub fn sorted_set_and_multi_pops_block(node: &Node) {
        let mut client = node.connect();
        let mut waiter = node.connect();
        let pair = |key: &str, members: Vec<Reply>| {
            Reply::Array(vec![Reply::bulk(key), Reply::Array(members)])
        };
        for key in ["k:0", "k:1", "k:2"] {
            block(node, &mut waiter, "BZPOPMIN k:0 k:1 k:2 0");
            client.run(&format!("ZADD {key} 2 b 1 a"));
            assert_eq!(waiter.read(), texts(&[key, "a", "1"]));
            client.run("FLUSHALL");
            block(node, &mut waiter, "BZPOPMAX k:0 k:1 k:2 0");
            client.run(&format!("ZADD {key} 2 b 1 a"));
            assert_eq!(waiter.read(), texts(&[key, "b", "2"]));
            client.run("FLUSHALL");
            block(node, &mut waiter, "BZMPOP 0 3 k:0 k:1 k:2 MIN COUNT 2");
            client.run(&format!("ZADD {key} 2 b 1 a 3 c"));
            let expected = pair(key, vec![texts(&["a", "1"]), texts(&["b", "2"])]);
            assert_eq!(waiter.read(), expected);
            client.run("FLUSHALL");
            block(node, &mut waiter, "BLMPOP 0 3 k:0 k:1 k:2 RIGHT COUNT 2");
            client.run(&format!("RPUSH {key} 1 2 3"));
            assert_eq!(waiter.read(), pair(key, vec![Reply::bulk("3"), Reply::bulk("2")]));
            assert_eq!(client.run(&format!("LRANGE {key} 0 -1")), texts(&["1"]));
            client.run("FLUSHALL");
        }
    }

    pub fn blocked_stream_readers_get_new_entries(node: &Node) {
        let mut client = node.connect();
        let mut readers = clients(node, 3);
        client.run("XADD k:1 1-1 f old");
        for reader in &mut readers {
            block(node, reader, "XREAD BLOCK 0 STREAMS k:0 k:1 k:2 $ $ $");
        }
        client.run("XADD k:1 2-1 f new");
        let entry =
            |id: &str, value: &str| Reply::Array(vec![Reply::bulk(id), texts(&["f", value])]);
        let stream = |key: &str, entries: Vec<Reply>| {
            Reply::Array(vec![Reply::Array(vec![Reply::bulk(key), Reply::Array(entries)])])
        };
        // XREAD delivers the entry to every reader.
        for reader in &mut readers {
            assert_eq!(reader.read(), stream("k:1", vec![entry("2-1", "new")]));
        }
        client.run("XGROUP CREATE k:0 g $ MKSTREAM");
        client.run("XGROUP CREATE k:2 g $ MKSTREAM");
        for (at, reader) in readers.iter_mut().enumerate() {
            block(node, reader, &format!("XREADGROUP GROUP g c{at} BLOCK 0 STREAMS k:0 k:2 > >"));
        }
        // XREADGROUP delivers each entry to one consumer of the group.
        for (at, reader) in readers.iter_mut().enumerate() {
            let key = if at == 1 { "k:2" } else { "k:0" };
            client.run(&format!("XADD {key} {}-1 f v{at}", at + 5));
            let value = format!("v{at}");
            assert_eq!(reader.read(), stream(key, vec![entry(&format!("{}-1", at + 5), &value)]));
        }
        assert_eq!(client.run("XLEN k:0"), Reply::Integer(2));
        block(node, &mut readers[0], "XREADGROUP GROUP g c BLOCK 0 STREAMS k:0 >");
        assert_eq!(client.run("XGROUP DESTROY k:0 g"), Reply::Integer(1));
        assert!(readers[0].read().error().starts_with("NOGROUP"));
    }

    pub fn keys_created_by_other_commands_serve_waiters(node: &Node) {
        let mut client = node.connect();
        let mut waiter = node.connect();
        let dump = {
            client.run("RPUSH full x y");
            match client.run("DUMP full") {
                Reply::Bulk(payload) => payload,
                other => panic!("expected a payload, got {other}"),
            }
        };
        for key in KEYS {
            for line in ["RENAME full", "COPY full", "LMOVE full", "SORT full"] {
                client.run("RPUSH full x y");
                block(node, &mut waiter, &format!("BLPOP {key} 0"));
                match line {
                    "LMOVE full" => client.run(&format!("LMOVE full {key} LEFT LEFT")),
                    "SORT full" => client.run(&format!("SORT full ALPHA STORE {key}")),
                    _ => client.run(&format!("{line} {key}")),
                };
                assert_eq!(waiter.read(), texts(&[key, "x"]), "{line}");
                client.run("FLUSHALL");
            }
            block(node, &mut waiter, &format!("BLPOP {key} 0"));
            client.call(&[b"RESTORE", key.as_bytes(), b"0", &dump]);
            assert_eq!(waiter.read(), texts(&[key, "x"]));
            client.run("FLUSHALL");
        }
        // Keys that arrive from another database.
        waiter.run("SELECT 1");
        client.run("RPUSH k:0 x");
        block(node, &mut waiter, "BLPOP k:0 k:1 0");
        client.run("MOVE k:0 1");
        assert_eq!(waiter.read(), texts(&["k:0", "x"]));
        client.run("RPUSH k:1 x");
        block(node, &mut waiter, "BLPOP k:0 k:1 0");
        client.run("SWAPDB 0 1");
        assert_eq!(waiter.read(), texts(&["k:1", "x"]));
    }

    pub fn keys_of_another_type_do_not_serve_waiters(node: &Node) {
        let mut client = node.connect();
        let mut waiter = node.connect();
        block(node, &mut waiter, "BLPOP k:0 k:1 0");
        for line in ["SADD k:0 x", "DEL k:0", "ZADD k:1 1 x", "DEL k:1", "SET k:0 x", "DEL k:0"] {
            assert!(!client.run(line).is_error());
        }
        client.run("FLUSHALL");
        client.run("RPUSH k:1 x");
        assert_eq!(waiter.read(), texts(&["k:1", "x"]));
        client.run("SET k:0 text");
        assert!(waiter.run("BLPOP k:0 0").error().starts_with("WRONGTYPE"));
        // The first non-empty key in argument order is popped.
        client.run("FLUSHALL");
        client.run("RPUSH k:5 five");
        client.run("RPUSH k:2 two");
        assert_eq!(waiter.run("BLPOP k:1 k:2 k:5 0"), texts(&["k:2", "two"]));
    }
}

/// Blocking commands in scripts return immediately, as in Redis 7.2 and later. Earlier versions
/// reject most of them.
#[test]
fn blocking_commands_do_not_block_in_scripts() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let mut client = node.connect();
        let mut run = |line: &str| {
            let script = &["EVAL", "return redis.call(unpack(ARGV))", "0"][..];
            client.call(&[script, &line.split(' ').collect::<Vec<_>>()].concat())
        };
        for line in [
            "BLPOP k:0 k:1 0",
            "BRPOP k:0 0",
            "BLMPOP 0 2 k:0 k:1 LEFT",
            "BLMOVE k:0 k:1 LEFT LEFT 0",
            "BRPOPLPUSH k:0 k:1 0",
            "BZPOPMIN k:0 k:1 0",
            "BZPOPMAX k:0 0",
            "BZMPOP 0 2 k:0 k:1 MIN",
            "XREAD BLOCK 0 STREAMS k:0 k:1 0 0",
        ] {
            assert_eq!(run(line), Reply::NullBulk, "{line}");
        }
        assert_eq!(run("RPUSH k:1 a b c"), Reply::Integer(3));
        assert_eq!(run("BLPOP k:0 k:1 0"), texts(&["k:1", "a"]));
        assert_eq!(run("BLMOVE k:1 k:2 LEFT LEFT 0"), Reply::bulk("b"));
        assert_eq!(run("BRPOPLPUSH k:1 k:2 0"), Reply::bulk("c"));
        assert_eq!(run("LRANGE k:2 0 -1"), texts(&["c", "b"]));
        assert_eq!(run("ZADD k:1 1 a 2 b"), Reply::Integer(2));
        assert_eq!(run("BZPOPMAX k:0 k:1 0"), texts(&["k:1", "b", "2"]));
    }
}

#[test]
fn pops_for_blocked_clients_are_replicated() {
    for workers in [1, 3] {
        for kind in [Server::Redis, Server::Ours(2)] {
            let primary = Node::ringfort(workers);
            let replica = replica_of(&primary, kind);
            check::every_element_goes_to_exactly_one_waiter(&primary);
            let mut client = primary.connect();
            let mut waiter = primary.connect();
            block(&primary, &mut waiter, "BLMOVE k:0 k:1 LEFT LEFT 0");
            client.run("RPUSH k:0 a b c");
            assert_eq!(waiter.read(), Reply::bulk("a"));
            block(&primary, &mut waiter, "BZPOPMIN z:0 z:1 0");
            client.run("ZADD z:1 1 a 2 b");
            assert_eq!(waiter.read(), texts(&["z:1", "a", "1"]));
            client.run("XGROUP CREATE s g $ MKSTREAM");
            block(&primary, &mut waiter, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >");
            client.run("XADD s 1-1 f v");
            assert!(!waiter.read().is_nothing());
            wait_until_caught_up(&primary, &replica);
            assert_same_data(&[&primary, &replica]);
        }
    }
}

#[test]
fn role_change_unblocks_all_clients() {
    for node in [Start::redis().node(), Node::ringfort(1), Node::ringfort(3)] {
        let mut waiters = clients(&node, 3);
        block(&node, &mut waiters[0], "BLPOP k:0 k:1 k:2 k:3 0");
        block(&node, &mut waiters[1], "BZPOPMIN k:0 0");
        block(&node, &mut waiters[2], "XREAD BLOCK 0 STREAMS k:1 0");
        assert_eq!(node.connect().run("REPLICAOF 127.0.0.1 1"), Reply::ok());
        for waiter in &mut waiters {
            assert_eq!(
                waiter.read().error(),
                "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)"
            );
            assert!(waiter.try_call(&["PING"]).is_err());
        }
        wait_for_blocked(&node, 0);
    }
}

/// Regression: the node stopped reading from such a client, and so popped an element for it.
#[test]
fn a_client_that_leaves_with_a_long_pipeline_is_not_served() {
    let node = Node::ringfort(4);
    let mut blocked = node.connect();
    blocked.send_command(&["BLPOP", "list", "0"]);
    blocked.send(&b"PING\r\n".repeat(100_000));
    eventually("it is blocked", || (node.info("blocked_clients") == "1").then_some(()));
    drop(blocked);
    eventually("it has left", || (node.info("blocked_clients") == "0").then_some(()));
    let mut client = node.connect();
    assert_eq!(client.run("RPUSH list element").integer(), 1);
    assert_eq!(client.run("LLEN list").integer(), 1);
}

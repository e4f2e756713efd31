//! Random list commands produce the same replies and data as in Redis, and DUMP payloads are
//! compatible in both directions.

use crate::common::differential::compare;
use crate::common::list_commands::{lists, long_lists};
use crate::common::random::Random;
use crate::common::{Client, Node, Reply, Start};

#[test]
fn list_commands_match_redis_with_one_worker() {
    compare("lists", 1, 6, 4000, lists);
}

#[test]
fn list_commands_match_redis_with_four_workers() {
    compare("lists", 4, 6, 4000, lists);
}

#[test]
fn long_lists_match_redis_with_one_worker() {
    compare("long lists", 1, 8, 3000, long_lists);
}

#[test]
fn long_lists_match_redis_with_four_workers() {
    compare("long lists", 4, 4, 2000, long_lists);
}

#[test]
fn list_dumps_are_interchangeable_with_redis() {
    let (ours, theirs) = (Node::ringfort(1), Start::redis().node());
    let (mut ours, mut theirs) = (ours.connect(), theirs.connect());
    let mut random = Random::new(1);
    for size in ["-1", "-2", "3"] {
        for client in [&mut ours, &mut theirs] {
            assert_eq!(
                client.call(&["CONFIG", "SET", "list-max-listpack-size", size]),
                Reply::ok()
            );
        }
        for steps in [1, 3, 20, 200] {
            ours.run("FLUSHALL");
            theirs.run("FLUSHALL");
            for step in long_lists(&mut random, steps).into_iter().skip(1) {
                ours.call(&step.words);
            }
            ours.call(&["RPUSH", "list:1", "7", &"large ".repeat(2000), "-70000"]);
            pass(&mut ours, &mut theirs, "list:1", "passed");
            pass(&mut theirs, &mut ours, "passed", "passed");
        }
    }
}

/// DUMPs `key` on `from`, RESTOREs it as `other` on `to`, and asserts that the two lists are equal.
#[track_caller]
fn pass(from: &mut Client, to: &mut Client, key: &str, other: &str) {
    let Reply::Bulk(payload) = from.call(&["DUMP", key]) else { panic!("no payload of {key}") };
    let restore = [&b"RESTORE"[..], other.as_bytes(), b"0", &payload, b"REPLACE"];
    assert_eq!(to.call(&restore), Reply::ok());
    let expected = from.call(&["DEBUG", "DIGEST-VALUE", key]);
    assert_eq!(to.call(&["DEBUG", "DIGEST-VALUE", other]), expected);
    assert_eq!(to.call(&["LRANGE", other, "0", "-1"]), from.call(&["LRANGE", key, "0", "-1"]));
}

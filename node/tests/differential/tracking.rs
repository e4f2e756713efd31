//! With random CLIENT TRACKING options, random reads and writes produce the same replies and
//! invalidations as in Redis.

use crate::common::client::words;
use crate::common::tracking::{read_reply, told};
use crate::common::{Node, Random, Start};

const OPTIONS: [&str; 13] = [
    "",
    "",
    "",
    "",
    "BCAST",
    "bcast PREFIX a",
    "BCAST PREFIX ab",
    "PREFIX b",
    "OPTIN",
    "OPTOUT",
    "NOLOOP",
    "REDIRECT x",
    "PREFIX",
];

/// Templates of the commands that the client tracking test sends to both Redis and Ringfort. `#` is
/// replaced by a random key, and `;` separates commands.
const COMMANDS: [&str; 23] = [
    "GET #",
    "GET #",
    "MGET # #",
    "HGET # field",
    "TYPE #",
    "OBJECT REFCOUNT missing",
    "SET # text",
    "SETNX # text",
    "GETEX #",
    "MSET # text # text",
    "DEL # #",
    "RENAME # #",
    "HSET # field text",
    "SELECT 1;SET # text;SELECT 0",
    "MULTI;GET #;DEL #;GET #;EXEC",
    "CLIENT CACHING YES;GET #;GET #",
    "CLIENT CACHING NO;GET #;GET #",
    "CLIENT CACHING YES;MULTI;TTL #;GET #;EXEC",
    "CLIENT CACHING NO;NONSENSE;GET #",
    "CLIENT CACHING YES;CLIENT TRACKINGINFO;CLIENT GETREDIR;GET #",
    "CLIENT CACHING PERHAPS",
    "CLIENT TRACKING ON REDIRECT 0",
    "CLIENT TRACKING ON",
];

/// Generates one step of the tracking test: the index of the client to use (0 is the tracking
/// client, 1 another one) and its commands, separated by `;`. With `is_first`, the step enables
/// tracking.
fn step(random: &mut Random, is_first: bool) -> (usize, String) {
    let (client, command) = if is_first {
        (0, "CLIENT TRACKING ON")
    } else {
        (usize::from(random.one_in(3)), *random.pick(&COMMANDS))
    };
    let mut lines = command.to_owned();
    if command.ends_with(" ON") {
        lines += &format!(" {} {}", random.pick(&OPTIONS), random.pick(&OPTIONS));
    }
    while lines.contains('#') {
        lines = lines.replacen('#', ["a", "ab", "b", "c"][random.below(4)], 1);
    }
    (client, lines)
}

#[test]
fn tracking_replies_and_invalidations_match_redis() {
    let nodes = [Node::ringfort(3), Start::redis().node()];
    for seed in 1..=100 {
        let (mut random, mut so_far) = (Random::new(seed), Vec::new());
        let mut sides = nodes.each_ref().map(|node| [node.connect_resp3(), node.connect()]);
        for number in 0..40 {
            let (client, lines) = step(&mut random, number == 0);
            let [ours, theirs] = sides.each_mut().map(|clients| {
                let (mut names, mut replies) = (Vec::new(), Vec::new());
                for line in lines.split(';') {
                    clients[client].send_command(&words(line));
                    let (in_front, reply) = read_reply(&mut clients[client]);
                    names.extend(in_front);
                    replies.push(reply);
                }
                (replies, names, told(&mut clients[0]))
            });
            so_far.push((client, lines));
            assert_eq!(ours, theirs, "seed {seed}: {so_far:?}");
        }
    }
}

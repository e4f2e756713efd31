//! Random transactions and scripts stop at a random point while the node's state changes. Each must
//! have all of its effects or none, and the replies, messages and keyspace events of a node that never
//! suspends a command.
//!
//! With `long-command-threshold 0`, they also yield at every other point at which they can.

use crate::common::append_only::run_all;
use crate::common::client::{frame, words};
use crate::common::cluster::{OURS, cluster, id, wait_until_settled};
use crate::common::extent::scaled;
use crate::common::replication::{Server, config_set, digest};
use crate::common::{Client, Node, Random, Reply, Start, eventually};

const SETUP: [&str; 7] = [
    "FUNCTION LOAD REPLACE \"#!lua name=state\\nlocal calls = {} \
        redis.register_function('add', function(keys) calls[#calls + 1] = 1 \
        return redis.call('PUBLISH', 'calls', #calls) + redis.call('INCRBY', keys[1], #calls) end)\"",
    "FLUSHALL",
    "SET {b}gate 1",
    "SET {b}string 1",
    "RPUSH {b}list 3 1 2",
    "SADD {b}set a b",
    "ZADD {b}zset 1 a 2 b",
];

/// None of these fails on the data of [`SETUP`], in any order.
const KEY_COMMANDS: [&str; 12] = [
    "INCR {b}counter",
    "APPEND {b}string x",
    "GETRANGE {b}string 0 -1",
    "RPUSH {b}list 4",
    "LPOP {b}list 2",
    "SORT {b}list STORE {b}sorted",
    "LRANGE {b}list 0 -1",
    "SCARD {b}set",
    "SINTERSTORE {b}union {b}set",
    "ZUNIONSTORE {b}zset 2 {b}zset {b}set",
    "ZRANGE {b}zset 0 -1 WITHSCORES",
    "DEL {b}sorted {b}union",
];

const NODE_COMMANDS: [&str; 5] =
    ["DBSIZE", "PUBLISH channel message", "PUBLISH other message", "PUBSUB NUMPAT", "FLUSHDB"];

const ARRIVED: &str = "the unit is at its gate";

/// A change of the node's state.
struct Change {
    command: String,
    /// A command that needs no lock, and a part of its reply once the change applies.
    sign: (&'static str, &'static str),
    undo: String,
}

fn change(command: &str, sign: (&'static str, &'static str), undo: &str) -> Change {
    Change { command: command.to_owned(), sign, undo: undo.to_owned() }
}

fn changes_of_any_node() -> Vec<Change> {
    let setting = |name, value, sign, before| {
        change(&format!("CONFIG SET {name} {value}"), sign, &format!("CONFIG SET {name} {before}"))
    };
    vec![
        setting("maxmemory", "1", ("CONFIG GET maxmemory", "1"), "0"),
        setting("min-replicas-to-write", "1", ("CONFIG GET min-replicas-to-write", "1"), "0"),
        change("ACL SETUSER app -@write", ("ACL GETUSER app", "-@write"), "ACL SETUSER app +@all"),
        change("SCRIPT FLUSH", ("CLIENT LIST", "cmd=script|flush"), "PING"),
    ]
}

/// Returns the Lua code that waits until the eviction policy is LFU; see `HeldScript`.
fn gate() -> String {
    format!(
        "redis.log(redis.LOG_WARNING, '{ARRIVED}')
        repeat
            local reply = redis.pcall('OBJECT', 'FREQ', KEYS[1])
        until type(reply) ~= 'table' or not reply.err:find('LFU')"
    )
}

fn random_command(random: &mut Random, may_flush: bool) -> &'static str {
    if !random.one_in(4) {
        return KEY_COMMANDS[random.below(KEY_COMMANDS.len())];
    }
    // The gate needs its key.
    NODE_COMMANDS[random.below(NODE_COMMANDS.len() - usize::from(!may_flush))]
}

/// Returns a script with random commands before and after `middle`, which is Lua code.
fn random_script(random: &mut Random, middle: &str, may_flush: bool) -> String {
    let mut calls = |may_flush| -> String {
        let call =
            |line: &str| format!("out[#out + 1] = redis.call('{}')\n", line.replace(' ', "', '"));
        (0..random.below(4)).map(|_| call(random_command(random, may_flush))).collect()
    };
    let before = calls(false);
    let after = calls(may_flush);
    format!("local out = {{}}\n{before}{middle}\n{after}return out")
}

/// The requests of a transaction or script, and the scripts that they call by their digests.
struct Unit {
    requests: Vec<Vec<Vec<u8>>>,
    loaded: Vec<String>,
}

fn random_unit(random: &mut Random, control: &mut Client) -> Unit {
    let mut unit = Unit { requests: Vec::new(), loaded: Vec::new() };
    let is_transaction = random.one_in(2);
    let count = if is_transaction { 1 + random.below(6) } else { 1 };
    let gate_at = random.below(count);
    for at in 0..count {
        let may_flush = at >= gate_at;
        if at != gate_at && !random.one_in(3) {
            let command = if random.one_in(5) {
                "FCALL add 1 {b}counter"
            } else {
                random_command(random, may_flush)
            };
            unit.requests.push(words(command));
            continue;
        }
        let middle = if at == gate_at { gate() } else { "for i = 1, 3e5 do end".to_owned() };
        let source = random_script(random, &middle, may_flush);
        let digest = control.call(&["SCRIPT", "LOAD", &source]).text();
        let keys = *random.pick(&["1 {b}gate", "3 {b}gate {b}list {b}zset"]);
        unit.requests.push(words(&format!("EVALSHA {digest} {keys}")));
        unit.loaded.push(source);
    }
    if is_transaction {
        unit.requests.insert(0, words("MULTI"));
        unit.requests.push(words("EXEC"));
    }
    unit
}

/// Runs `unit` on `node`, with `change` while it is at its gate. Returns its reply.
fn run_with_change(node: &Node, unit: &Unit, change: &Change) -> Reply {
    let [mut client, mut admin, mut observer] = [(); 3].map(|()| node.connect());
    config_set(node, "maxmemory-policy", "noeviction");
    for source in &unit.loaded {
        admin.call(&["SCRIPT", "LOAD", source]).text();
    }
    run_all(&mut client, &["AUTH app any"]);
    let arrivals = || node.log().matches(ARRIVED).count();
    let before = arrivals();
    client.send(&unit.requests.iter().flat_map(|request| frame(request)).collect::<Vec<_>>());
    eventually("the unit reaches its gate", || (arrivals() > before).then_some(()));
    admin.send_command(&words(&change.command));
    let (query, sign) = change.sign;
    eventually(&change.command, || observer.run(query).to_string().contains(sign).then_some(()));
    config_set(node, "maxmemory-policy", "volatile-lfu");
    let reply = unit.requests.iter().map(|_| client.read()).last().expect("a request");
    assert!(!admin.read().is_error());
    run_all(&mut admin, &[&change.undo]);
    reply
}

/// Runs the script `unit` on the initial data after `change`, without long commands. Returns its reply
/// and the digest of the data.
fn run_after_change(node: &Node, unit: &Unit, change: &Change) -> (Reply, String) {
    let mut client = node.connect();
    run_all(&mut client, &SETUP);
    run_all(&mut client, &["CONFIG SET long-command-threshold -1", &change.command]);
    let reply = client.call(&unit.requests[0]);
    run_all(&mut client, &["CONFIG SET long-command-threshold 0", &change.undo]);
    (reply, digest(node))
}

fn subscribe(node: &Node) -> Client {
    config_set(node, "notify-keyspace-events", "EA");
    let mut subscriber = node.connect();
    subscriber.run("PSUBSCRIBE *");
    subscriber
}

/// Returns the messages that `subscriber` has received since the last call.
fn take_messages(node: &Node, subscriber: &mut Client) -> Vec<Vec<String>> {
    // A cluster that is down still publishes.
    run_all(&mut node.connect(), &["PUBLISH end end"]);
    let messages = std::iter::repeat_with(|| subscriber.read().texts());
    messages.take_while(|message| message[2] != "end").collect()
}

/// Checks one random unit for each of `seeds`. The first of `nodes` runs them.
fn check(nodes: &[&Node], changes: &[Change], seeds: std::ops::Range<u64>) {
    let control = Start::ringfort(1).option("--long-command-threshold", "-1");
    let control = control.option("--maxmemory-policy", "volatile-lfu").node();
    let node = nodes[0];
    let (mut admin, mut control_client) = (node.connect(), control.connect());
    run_all(&mut admin, &["ACL SETUSER app on nopass ~* &* +@all"]);
    config_set(node, "long-command-threshold", "0");
    config_set(node, "busy-reply-threshold", "0");
    let mut subscriber = subscribe(node);
    let mut control_subscriber = subscribe(&control);
    for seed in seeds {
        let mut random = Random::new(seed);
        run_all(&mut admin, &SETUP);
        run_all(&mut control_client, &SETUP);
        let initial = digest(&control);
        take_messages(node, &mut subscriber);
        take_messages(&control, &mut control_subscriber);
        let unit = random_unit(&mut random, &mut control_client);
        let expected = control_client.pipeline(&unit.requests).pop().expect("a request");
        let change = &changes[seed as usize % changes.len()];
        let reply = run_with_change(node, &unit, change);
        if nodes.len() > 1 {
            wait_until_settled(nodes);
        }
        let messages = take_messages(node, &mut subscriber);
        let expected_messages = take_messages(&control, &mut control_subscriber);
        let case = format!("seed {seed}, {}: {reply}", change.command);
        if reply.to_string().starts_with("-UNCOMMITTED") {
            assert!(change.command.starts_with("REPLICAOF"), "{case}");
            assert_eq!(digest(node), digest(&control), "{case}");
        } else if reply.is_error() {
            // Only a script that has not written, or has been rolled back, meets the new state.
            assert_eq!(unit.requests.len(), 1, "{case}");
            let found = digest(node);
            if found != initial {
                // As in Redis, a script fails halfway at a missing key of a slot that is migrating.
                assert!(change.command.contains("MIGRATING"), "{case}");
                assert_eq!(run_after_change(node, &unit, change), (reply, found), "{case}");
                wait_until_settled(nodes);
            }
        } else {
            assert_eq!(reply, expected, "{case}");
            assert_eq!(messages, expected_messages, "{case}");
            assert_eq!(digest(node), digest(&control), "{case}");
        }
    }
}

#[test]
fn units_are_whole_when_the_role_or_the_configuration_changes() {
    let seeds = scaled(200) as u64;
    for (first, workers) in [(0, 1), (seeds, 4)] {
        let node = Node::ringfort(workers);
        let mut changes = changes_of_any_node();
        changes.push(change("REPLICAOF 127.0.0.1 1", ("ROLE", "slave"), "REPLICAOF NO ONE"));
        check(&[&node], &changes, first..first + seeds);
    }
}

#[test]
fn units_are_whole_when_the_slot_map_changes() {
    let nodes = cluster(&[Server::Ours(4), OURS], &[]);
    // `{b}` hashes to slot 3300, which the first node owns.
    let migrating = format!("CLUSTER SETSLOT 3300 MIGRATING {}", id(&nodes[1]));
    let changes = [
        change(&migrating, ("CLUSTER NODES", "3300->-"), "CLUSTER SETSLOT 3300 STABLE"),
        change("CLUSTER DELSLOTS 0", ("CLUSTER INFO", "cluster_state:fail"), "CLUSTER ADDSLOTS 0"),
    ];
    check(&[&nodes[0], &nodes[1]], &changes, 0..scaled(100) as u64);
}

//! No command may crash the node, in any context. Workers share the key space, so a command that
//! accesses a key without locking it would abort the process.
//!
//! Commands are generated from the argument specifications in COMMAND DOCS. They run alone, in
//! transactions and in scripts: on a standalone node, in a cluster during resharding, on a replica,
//! and in a full cache during a snapshot.

use crate::common::cluster::{cluster, id};
use crate::common::documented_commands::{Known, SHORT_TEXTS, Values, known_commands};
use crate::common::replication::{
    Server, assert_same_data, config_set, info_number_with, number, replica_of,
};
use crate::common::scaled;
use crate::common::{Client, Node, Random, Reply};

/// A few keys: in a migrating slot, in a stable slot, and in another slot.
const VALUES: Values = Values {
    keys: &["{b}1", "{b}2", "{b}3", "{c}1", "{c}2", "x"],
    integers: &["0", "1", "2"],
    texts: SHORT_TEXTS,
};

fn command(random: &mut Random, known: &[Known]) -> Vec<String> {
    random.pick(known).generate(random, VALUES)
}

/// Sends random commands to the nodes and asserts that each gets a reply and that no node crashes.
///
/// `RINGFORT_SEEDS=n` runs `n` seeds.
fn try_commands(nodes: &[&Node]) {
    try_commands_with(nodes, &mut || {});
}

fn try_commands_with(nodes: &[&Node], before_step: &mut dyn FnMut()) {
    let seeds = std::env::var("RINGFORT_SEEDS").map_or(1, |text| text.parse().expect("a number"));
    (1..=seeds).for_each(|seed| try_seed(nodes, seed, before_step));
}

fn try_seed(nodes: &[&Node], seed: u64, before_step: &mut dyn FnMut()) {
    let steps = scaled(3000);
    let random = &mut Random::new(seed);
    let mut clients: Vec<Client> = nodes.iter().map(|node| node.connect()).collect();
    let known = known_commands(&mut clients[0]);
    let mut served = 0;
    for step in 0..steps {
        let client = random.below(clients.len());
        let client = &mut clients[client];
        before_step();
        let mut run = |words: Vec<String>| match client.try_call(&words) {
            Ok(reply) => served += usize::from(!reply.is_error()),
            Err(error) => panic!("seed {seed}, step {step}: {words:?}: {error}"),
        };
        if random.one_in(3) {
            run(vec!["ASKING".into()]);
        }
        match random.below(4) {
            0 => {
                run(vec!["MULTI".into()]);
                (0..1 + random.below(3)).for_each(|_| run(command(random, &known)));
                run(vec!["EXEC".into()]);
            }
            1 => {
                let script = "return redis.pcall(unpack(ARGV)) and 1";
                let keys = *random.pick(&["0", "1 {b}1", "1 {c}1"]);
                let words = ["EVAL", script].into_iter().chain(keys.split(' ')).map(str::to_owned);
                run(words.chain(command(random, &known)).collect());
            }
            _ => run(command(random, &known)),
        }
    }
    assert!(served > steps / 2, "only {served} commands succeeded");
    for node in nodes {
        assert_eq!(node.connect().run("PING"), Reply::Simple("PONG".into()));
    }
}

#[test]
fn no_command_crashes_a_node() {
    try_commands(&[&Server::Ours(2).node()]);
}

#[test]
fn no_command_crashes_a_node_or_its_replica_when_it_is_long() {
    let primary = Server::Ours(2).node();
    let replica = replica_of(&primary, Server::Ours(1));
    [&primary, &replica].iter().for_each(|node| config_set(node, "long-command-threshold", "0"));
    try_commands(&[&primary]);
    assert_same_data(&[&primary, &replica]);
}

#[test]
fn no_command_crashes_a_cluster_node() {
    let nodes = cluster(&[Server::Ours(2), Server::Ours(2)], &[]);
    let (from, to) = (&nodes[0], &nodes[1]);
    // `{b}` hashes to slot 3300, which the first node owns.
    to.connect().run(&format!("CLUSTER SETSLOT 3300 IMPORTING {}", id(from)));
    from.connect().run(&format!("CLUSTER SETSLOT 3300 MIGRATING {}", id(to)));
    try_commands(&[from, to]);
}

#[test]
fn no_command_crashes_a_replica() {
    let primary = Server::Ours(2).node();
    let replica = replica_of(&primary, Server::Ours(2));
    config_set(&replica, "replica-read-only", "no");
    try_commands(&[&primary, &replica]);
    assert!(!replica.log().contains("cannot apply its master"), "{}", replica.log());
}

/// Random commands must not crash a node that is evicting and saving, and its replica must end with
/// the same data. Before each step a large write keeps the cache full, and a snapshot starts if
/// none is running.
#[test]
fn no_command_crashes_a_full_cache_during_a_snapshot() {
    for workers in [1, 4] {
        // Compression would take most of a debug build's time.
        let start = Server::Ours(workers).start().option("--rdbcompression", "no");
        let node = start.option("--rdb-key-save-delay", "2000").node();
        let replica = replica_of(&node, Server::Ours(2));
        config_set(&node, "maxmemory-policy", "allkeys-lru");
        config_set(
            &node,
            "maxmemory",
            &(number(&node, "mem_counted_for_evict") + (2 << 20)).to_string(),
        );
        let (mut steps, mut evicting, mut saving, mut evicted) = (0, 0, 0, 0);
        let client = &mut node.connect();
        try_commands_with(&[&node], &mut || {
            steps += 1;
            client.run(&format!("SETRANGE filler:{steps} 100000 x"));
            saving += usize::from(client.run("BGSAVE").is_error());
            let before = std::mem::replace(&mut evicted, info_number_with(client, "evicted_keys"));
            evicting += usize::from(evicted > before);
        });
        assert!(saving > steps / 2, "a snapshot was running in {saving} of {steps} steps");
        assert!(evicting > steps / 10, "keys were evicted in {evicting} of {steps} steps");
        assert_same_data(&[&node, &replica]);
    }
}

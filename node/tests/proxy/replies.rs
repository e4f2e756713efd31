//! Random commands through a proxy get the same replies, and leave the same data, as with Redis itself.

use crate::common::Random;
use crate::common::differential::{CONNECTIONS, Generator, Ours, Step, compare_nodes};
use crate::common::proxy::before_servers;
use crate::common::replication::Server;
use crate::common::{
    bit_commands, hash_commands, key_commands, list_commands, script_commands, set_commands,
    sorted_set_commands, stream_commands, string_commands,
};

const COMMANDS: [(&str, Generator); 10] = [
    ("strings", string_commands::strings),
    ("bits", bit_commands::bits),
    ("lists", list_commands::lists),
    ("hashes", hash_commands::hashes),
    ("sets", set_commands::sets),
    ("sorted sets", sorted_set_commands::sorted_sets),
    ("streams", stream_commands::streams),
    ("keys", key_commands::keys),
    ("transactions", transactions),
    ("scripts", scripts),
];

/// Without SELECT in the middle: whoever shares the connection to the node would be in that database too.
fn without_select(mut sequence: Vec<Step>) -> Vec<Step> {
    let mut is_queueing = [false; CONNECTIONS];
    sequence.retain(|Step { connection, words }| {
        let name = words[0].to_ascii_uppercase();
        match &name[..] {
            b"MULTI" => is_queueing[*connection] = true,
            b"EXEC" | b"DISCARD" | b"RESET" => is_queueing[*connection] = false,
            _ => {}
        }
        !(is_queueing[*connection] && name == b"SELECT")
    });
    sequence
}

fn transactions(random: &mut Random, steps: usize) -> Vec<Step> {
    without_select(key_commands::transactions(random, steps))
}

fn scripts(random: &mut Random, steps: usize) -> Vec<Step> {
    without_select(script_commands::scripts(random, steps))
}

fn check(kind: Server) {
    let data = kind.node();
    let front = before_servers(&[&data], &[]);
    for (name, generator) in COMMANDS {
        let name = format!("{name} through a proxy before {kind:?}");
        compare_nodes(&name, &Ours { front: &front, data: &data }, 2, 2000, generator);
    }
}

#[test]
fn a_proxy_before_redis_answers_as_redis() {
    check(Server::Redis);
}

#[test]
fn a_proxy_before_a_node_of_ours_answers_as_redis() {
    check(Server::Ours(1));
}

//! Random commands through a proxy produce the same replies and data as directly in Redis.

use crate::common::Random;
use crate::common::differential::{
    CONNECTIONS, Generator, SequenceStep, SystemUnderTest, compare_nodes,
};
use crate::common::proxy::proxy_for_servers;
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

/// Removes SELECT inside transactions, which would also switch the database of other clients that
/// share the upstream connection.
fn without_select(mut sequence: Vec<SequenceStep>) -> Vec<SequenceStep> {
    let mut is_queueing = [false; CONNECTIONS];
    sequence.retain(|SequenceStep { connection, words }| {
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

fn transactions(random: &mut Random, steps: usize) -> Vec<SequenceStep> {
    without_select(key_commands::transactions(random, steps))
}

fn scripts(random: &mut Random, steps: usize) -> Vec<SequenceStep> {
    without_select(script_commands::scripts(random, steps))
}

fn check(kind: Server) {
    let data = kind.node();
    let front = proxy_for_servers(&[&data], &[]);
    for (name, generator) in COMMANDS {
        let name = format!("{name} through a proxy for {kind:?}");
        compare_nodes(&name, &SystemUnderTest { front: &front, data: &data }, 2, 2000, generator);
    }
}

#[test]
fn proxy_for_redis_matches_redis() {
    check(Server::Redis);
}

#[test]
fn proxy_for_ringfort_matches_redis() {
    check(Server::Ours(1));
}

//! Reads a node's memory accounts.

use super::replication::{config_set, number};
use super::{Client, Node};

/// Returns the balance of the account `name`.
pub fn account(client: &mut Client, name: &str) -> i64 {
    let field = format!("account.{name}");
    let stats = client.run("MEMORY STATS").pairs();
    stats.iter().find(|(name, _)| name.text() == field).expect("an account").1.integer()
}

/// Returns the memory that counts against `maxmemory`.
pub fn counted_bytes(node: &Node) -> i64 {
    number(node, "mem_counted_for_evict")
}

/// Sets `maxmemory` so that `room_bytes` are free, or missing if that is negative.
pub fn leave_room(node: &Node, room_bytes: i64) {
    config_set(node, "maxmemory", &(counted_bytes(node) + room_bytes).to_string());
}

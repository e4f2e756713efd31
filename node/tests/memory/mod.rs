//! Memory use, eviction and expiry.

mod big_key_load;
mod bounds;
mod cache;
mod cache_memory;
mod compressed_lists;
mod defragmentation;
mod every_command;
mod expiry_and_eviction;
mod ledger;
mod many_databases;
mod maxmemory_percent;
mod overhead;
mod release;
mod replica_eviction;
mod small_collections;
mod types;

use crate::common::Client;
use crate::common::node::info_field;

fn used_memory(client: &mut Client) -> u64 {
    info_field(client, "used_memory").parse().expect("a number of bytes")
}

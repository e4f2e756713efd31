//! Replication, as primary and as replica.

mod bad_peers;
mod busy_replica;
mod chain;
mod demotion;
mod detours;
mod documented_writes;
mod errors;
mod filter_defaults;
mod foreign_commands;
mod full_sync;
mod interleaved;
mod long_writes;
mod newer_data;
mod parallel_apply;
mod partial_resync;
mod promotion;
mod protected_data;
mod redis_stack;
mod relative_ttls;
mod role_changes;
mod roles;
mod second_channel;
mod transactions;
mod valkey_json;
mod verified_snapshots;
mod wait;

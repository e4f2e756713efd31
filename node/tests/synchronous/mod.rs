//! Synchronous replication (`min-sync-replicas`).

mod clusters;
mod foreign_replicas;
mod full_syncs;
mod held_replies;
mod lost_quorum;
mod migration;
mod promotion;
mod restarts;
mod sentinels;
mod settings;
mod shard;
mod side_effects;
mod uncommitted;
mod unlogged_changes;

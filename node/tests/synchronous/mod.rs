//! Synchronous replication (`min-sync-replicas`).

mod clusters;
mod foreign_replicas;
mod full_syncs;
mod held_replies;
mod interrupted_migration;
mod lost_quorum;
mod migration;
mod power_failures;
mod promotion;
mod reads;
mod recovery;
mod restarts;
mod sentinels;
mod settings;
pub mod shard;
mod side_effects;
mod slot_ownership;
mod uncommitted;
mod unlogged_changes;
mod wiped_primary;

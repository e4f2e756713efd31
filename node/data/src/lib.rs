//! The data role: what a data node adds to the engine ([`ringfort_engine`]). That is replication,
//! persistence, the cluster, and the commands that concern the whole node.
//!
//! These functions take the engine's [`worker::Worker`], and keep their state in its
//! [`worker::DataNode`]. The engine calls them through [`worker`], [`hooks`] and [`peers`].

pub mod aof;
mod barrier;
mod cluster;
mod commands;
mod cron;
mod history;
mod hooks;
mod maxmemory_warnings;
mod peers;
mod persistence;
mod replication;
mod restrictions;
mod settings;
mod shared;
mod shutdown;
#[cfg(test)]
mod simulation;
mod slot_moves;
mod start;
mod throttle;
mod usage;
mod worker;

pub use commands::check_stored;
pub use replication::validate_stored;
pub use start::{serve, validate_workers};

// The unit tests use the same allocator as the binary.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: ringfort_heap::Allocator = ringfort_heap::Allocator;

//! The role that holds data: shards, the commands on them, transactions, waits, publishing, replication.
//!
//! [`core::Core`] is one core of it. A command comes from the loop through [`role`] to [`route`], which claims the blocks of
//! slots that have its keys ([`claims`]), is admitted ([`admission`]), and runs in [`execute`].
//! Absent: sockets and whatever else is the same for every role.

mod admission;
mod claims;
mod client;
mod cluster;
mod commands;
mod core;
mod cron;
mod defrag;
mod exec;
mod execute;
mod file_sink;
mod file_source;
mod key_wait;
mod maxmemory;
mod maxmemory_warnings;
mod memory_use;
mod prepare;
mod pubsub;
mod replication;
mod role;
mod route;
mod scripts;
mod session_commands;
mod settings;
mod shared;
mod shutdown;
mod slot_moves;
mod start;
mod tracking;

pub use commands::check_stored;
pub use replication::judge_stored;
pub use scripts::{Functions, Library, Policy, check_library};
pub use start::{serve, validate_workers};

//! The data role: the key space, its commands, transactions, blocked clients, pub/sub and
//! replication.
//!
//! [`worker::Worker`] is one worker of this role. The event loop passes a command through [`service`]
//! to [`route`], which locks the stripes of its keys ([`locks`]), checks it ([`admission`]) and
//! runs it ([`execute`]). Sockets and everything else that all roles share are in the server crate.

mod admission;
mod background;
mod client;
mod cluster;
mod commands;
mod cron;
mod defrag;
mod exec;
mod execute;
mod file_sink;
mod file_source;
mod key_wait;
mod locks;
mod maxmemory;
mod maxmemory_warnings;
mod memory_use;
mod peers;
mod point_read;
mod prepare;
mod pubsub;
mod replication;
mod route;
mod scripts;
mod service;
mod session_commands;
mod settings;
mod shared;
mod shutdown;
#[cfg(test)]
mod simulation;
mod slot_moves;
mod start;
mod tracking;
mod worker;

pub use commands::check_stored;
pub use replication::validate_stored;
pub use scripts::{Functions, Library, LibraryPolicy, check_library};
pub use start::{serve, validate_workers};

//! What every role of the process does with its clients, whatever their commands do: the loop of a core, connections,
//! replies in the order of the commands, limits, messages between cores, tasks, connections to other processes, CLIENT,
//! the rights of users, MONITOR, the slow log and statistics, and those over HTTP.
//!
//! A role ([`Role`]) is a struct of its own that has a [`Server`] as a field. The loop ([`reactor::run`]) serves any role and
//! asks it what only it knows: what a command does, what else is due.
//!
//! Deliberately absent: keys, shards, replication, clusters, and the configuration's directives.

mod accept;
pub mod access;
mod activity;
mod buffer_pool;
mod client;
pub mod command_stats;
pub mod commands;
mod connection;
mod connections;
mod dispatch;
mod eviction;
pub mod facts;
pub mod http;
pub mod info;
mod input;
mod kept_input;
pub mod launch;
pub mod listeners;
pub mod log;
pub mod memory;
mod message;
pub mod monitor;
pub mod outgoing;
mod output;
pub mod pause;
pub mod process;
mod push;
pub mod reactor;
mod renamed;
mod role;
mod server;
mod settings;
mod shared;
pub mod slow;
mod stalled;
pub mod subscribe;
pub mod tasks;
pub mod tls;
mod tracking;
pub mod upkeep;

pub use accept::deal;
pub use client::{Client, start_task};
pub use connection::{Connection, Held, Owed, Purpose, Unblock, Wait};
pub use dispatch::{Flow, abort_exec, reply_to};
pub use input::OUTPUT_PAUSE_BYTES;
pub use message::{BACKLOG_MESSAGES_MAX, CoreId, Message};
pub use output::{OUTPUT_UNLIMITED_BYTES, close_overfed};
pub use push::Push;
pub use role::Role;
pub use server::{Now, Server, ServerStats};
pub use settings::{OutputLimit, Settings};
pub use shared::{CoreCounters, Shared, lock};
pub use tasks::Handle;

/// The version of Redis whose behaviour we have, for clients that look at it. redis-py refuses to cache below 7.4.
pub const REDIS_VERSION: &str = "7.4.0";
/// Our own version.
pub const RINGFORT_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The text of an operating system error, without the number that Rust appends.
pub fn os_error_text(error: &std::io::Error) -> String {
    let text = error.to_string();
    match text.rfind(" (os error ") {
        Some(end) => text[..end].to_owned(),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_errors_lose_their_number() {
        let error = std::io::Error::from_raw_os_error(libc::ENOENT);
        assert_eq!(os_error_text(&error), "No such file or directory");
    }
}

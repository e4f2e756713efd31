//! Client handling that all roles share: a worker's event loop, connections,
//! limits, messages between workers, tasks, outgoing connections, CLIENT, ACL enforcement, MONITOR,
//! the slow log, statistics and HTTP.
//!
//! A role ([`Role`]) is a struct that has a [`Server`] as a field. The event loop
//! ([`reactor::run`]) serves any role, through the traits [`Service`] and [`PeerHandler`].
//!
//! This crate deliberately knows nothing about keys, replication, clusters or configuration
//! directives.

mod accept;
pub mod access;
mod activity;
mod buffer_pool;
pub mod calls;
mod client;
mod command_source;
pub mod command_stats;
pub mod commands;
pub mod conditions;
mod connection;
mod connections;
mod dispatch;
mod eviction;
pub mod facts;
pub mod http;
pub mod info;
pub mod input;
mod input_buffer;
pub mod launch;
pub mod listeners;
pub mod log;
pub mod maintenance;
pub mod memory;
mod message;
pub mod monitor;
pub mod outgoing;
mod output;
pub mod pause;
mod peer_handler;
pub mod process;
mod push;
pub mod reactor;
mod renamed;
mod role;
mod server;
mod service;
mod settings;
mod shared;
pub mod slow;
mod stalled;
pub mod subscribe;
pub mod tasks;
mod time_budget;
pub mod tls;
mod tracking;

pub use accept::deal;
pub use client::{Client, start_task};
pub use command_source::CommandSource;
pub use connection::{Connection, ConnectionId, ConnectionKind, Unblock, Wait};
pub use dispatch::{Flow, abort_exec, discard_transaction, lookup_error, reply_to};
pub use input::OUTPUT_PAUSE_BYTES;
pub use message::{BACKLOG_MESSAGES_MAX, Message, WorkerId};
pub use output::{OUTPUT_UNLIMITED_BYTES, close_on_output_limit};
pub use peer_handler::{PeerHandler, PendingReplies};
pub use push::Push;
pub use role::Role;
pub use server::{Now, Server, ServerStats};
pub use service::{PreparedCommand, Service, ServiceEvent};
pub use settings::{OutputLimit, Settings};
pub use shared::{Shared, WorkerCounters, lock};
pub use tasks::Handle;

/// The Redis version that is reported to clients and whose behaviour is implemented. redis-py
/// refuses client-side caching below 7.4.
pub const REDIS_VERSION: &str = "7.4.0";
/// The version of Ringfort.
pub const RINGFORT_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Returns the text of an operating system error, without the error number that Rust appends.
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
    fn os_error_text_omits_the_error_number() {
        let error = std::io::Error::from_raw_os_error(libc::ENOENT);
        assert_eq!(os_error_text(&error), "No such file or directory");
    }
}

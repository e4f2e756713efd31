//! Client handling that all roles share: a worker's event loop, connections,
//! limits, messages between workers, tasks, outgoing connections, CLIENT, ACL enforcement, MONITOR,
//! the slow log, statistics and HTTP.
//!
//! A role ([`Role`]) is a struct that has a [`Server`] as a field. The event loop
//! ([`reactor::run`]) serves any role, through the traits [`Service`] and [`PeerHandler`]. Tasks
//! need only a [`Scheduler`].
//!
//! This crate deliberately knows nothing about keys, replication, clusters or configuration
//! directives.
//!
//! Each directory imports only from those above it:
//!
//! | directory | contains |
//! | --- | --- |
//! | `support` | the log, events, the clock, the task executor, messages, buffers |
//! | `stats` | counters, waits, the command logs, ACL LOG |
//! | `connection` | one connection, and a worker's table of them |
//! | `state` | settings, shared state, and the other parts of a [`Server`] |
//! | `role` | [`Server`], [`Service`], [`Role`], tasks |
//! | `features` | pauses, MONITOR, client tracking, client eviction, outgoing connections |
//! | `access` | ACL enforcement |
//! | `commands`, `http` | the commands and HTTP resources of all roles |
//! | `event_loop` | accepting, parsing, dispatching, sending, maintenance |

pub mod access;
pub mod commands;
mod connection;
mod event_loop;
mod features;
pub mod http;
mod role;
mod state;
mod stats;
mod support;

pub use commands::subscribe;
pub use connection::held::Held;
pub use connection::id::ConnectionId;
pub use connection::kind::ConnectionKind;
pub use connection::peer_handler::{PeerHandler, Peers, PendingReplies};
pub use connection::push::Push;
pub use connection::session;
pub use connection::state::{Charge, Connection, Unblock, Wait};
pub use connection::table::Connections;
pub use event_loop::command_source::CommandSource;
pub use event_loop::output::close_on_output_limit;
pub use event_loop::{input, launch, reactor};
pub use features::eviction::{enforce_client_limit, evict_stalled_clients};
pub use features::{audit, holds, info, memory, monitor, outgoing};
pub use ringfort_net::os_error::{OsError, os_error_text};
pub use role::client::{Client, start_task};
pub use role::errors::{abort_exec, discard_transaction, lookup_error};
pub use role::long_reply::LongReply;
pub use role::notable_commands::note_slow_command;
pub use role::operations::Role;
pub use role::scheduler::Scheduler;
pub use role::server::Server;
pub use role::service::{Flow, PreparedCommand, Service, ServiceEvent};
pub use role::tasks::Handle;
pub use role::{conditions, facts, tasks};
pub use state::certificates::Certificates;
pub use state::settings::{OUTPUT_UNLIMITED_BYTES, OutputLimit, Settings};
pub use state::shared::{ServerShared, WorkerCounters};
pub use state::stalled::OUTPUT_PAUSE_BYTES;
pub use stats::command_log::{CommandCost, CommandLogLimits, LoggedArgumentLimits};
pub use stats::command_stats;
pub use stats::counters::{METERS, ServerStats};
pub use stats::waits::WaitCause;
pub use support::clock::{Clock, Now};
pub use support::message::{Message, WorkerId};
pub use support::mutex::lock;
pub use support::warning_limiter::WarningLimiter;
pub use support::{calls, compute, events, listeners, log, process, reported_version};

/// The Redis version that files and the log name, and the default of [`reported_version`]. redis-py
/// refuses client-side caching below 7.4.
pub const REDIS_VERSION: &str = "7.4.0";
/// The version of Ringfort.
pub const RINGFORT_VERSION: &str = env!("CARGO_PKG_VERSION");

//! Shared code of the integration tests: starting Ringfort and Debian's redis-server, a small RESP
//! client, seeded randomness, and differential testing.
//!
//! The tests drive a built binary over real sockets, and use only its TLS crate, as their TLS
//! client. The binary is the `ringfort` that Cargo built, or the one named by the environment
//! variable `RINGFORT_BIN`. `RINGFORT_IO_BACKEND=epoll` selects the other driver.
//! Helpers never sleep to wait for an event: they wait for a log line, a reply or a process exit,
//! each with a deadline.

pub mod append_only;
pub mod barrier;
pub mod bit_commands;
pub mod cache_client;
pub mod cgroup;
pub mod check;
pub mod client;
pub mod cluster;
pub mod differential;
pub mod disk;
pub mod documented_commands;
pub mod extent;
pub mod fake_primary;
pub mod geo_commands;
pub mod hash_commands;
pub mod http;
pub mod key_commands;
pub mod ledger;
pub mod list_commands;
pub mod long_running;
pub mod newer_commands;
pub mod newer_peers;
pub mod node;
pub mod ports;
pub mod preload;
pub mod programs;
pub mod proxy;
pub mod random;
pub mod relay;
pub mod replication;
pub mod reply;
pub mod script_commands;
pub mod search;
pub mod sentinel;
pub mod set_commands;
pub mod skip;
pub mod sorted_set_commands;
pub mod stream_commands;
pub mod string_commands;
pub mod suites;
pub mod throttled_relay;
pub mod tls;
pub mod tracking;
pub mod users;
pub mod words;

pub use barrier::TimedBarrier;
pub use client::{Client, transcript};
pub use extent::scaled;
pub use node::{Node, Start, eventually, field_in};
pub use random::Random;
pub use reply::Reply;

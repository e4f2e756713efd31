//! What the integration tests share: starting nodes and Debian's redis-server, a small RESP client,
//! seeded randomness and the comparison of two servers command by command.
//!
//! The tests drive a built binary over real sockets and know nothing of its crates but how to make certificates. The binary is
//! this package's `ringfort`, or the one that the environment variable `RINGFORT_BIN` names; with
//! `RINGFORT_BIN=/usr/bin/redis-server` the same tests state what Redis itself does, which is how an
//! expectation is checked. Nothing here sleeps to wait for an event: it waits for a line of the log,
//! a reply, or the end of a process, each with a deadline.

pub mod append_only;
pub mod bit_commands;
pub mod cache_client;
pub mod cgroup;
pub mod check;
pub mod client;
pub mod cluster;
pub mod differential;
pub mod disk;
pub mod fake_primary;
pub mod geo_commands;
pub mod hash_commands;
pub mod http;
pub mod key_commands;
pub mod list_commands;
pub mod meeting;
pub mod node;
pub mod programs;
pub mod proxy;
pub mod random;
pub mod replication;
pub mod reply;
pub mod script_commands;
pub mod sentinel;
pub mod set_commands;
pub mod sorted_set_commands;
pub mod stream_commands;
pub mod string_commands;
pub mod tls;
pub mod tracking;
pub mod users;
pub mod valve;
pub mod words;

pub use client::{Client, transcript};
pub use meeting::Meeting;
pub use node::{Node, Start, eventually};
pub use random::Random;
pub use reply::Reply;

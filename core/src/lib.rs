//! Keys, values, expiry, the command table, sessions and RESP.
//!
//! Deliberately absent: sockets, clocks and threads. Time and randomness come in as arguments.

#![forbid(unsafe_op_in_unsafe_fn)]

pub mod acl;
pub mod active_expiry;
pub mod args;
pub mod collections;
pub mod command;
pub mod commands;
pub mod cx;
pub mod debug;
pub mod defrag;
pub mod digest;
pub mod dry_run;
pub mod effect;
pub mod error;
pub mod eviction;
pub mod flush;
pub mod followers;
pub mod geo;
pub mod glob;
pub mod keys;
pub mod long_double;
pub mod moving;
pub mod notify;
pub mod number;
pub mod number_set;
pub mod plain;
pub mod pubsub;
pub mod rdb;
pub mod recreate;
pub mod resp;
pub mod scan;
pub mod score;
pub mod session;
pub mod shard;
pub mod slot;
pub mod snapshot;
pub mod store;
pub mod tracking;
pub mod values;
pub mod waiters;
pub mod watch;

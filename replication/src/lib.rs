//! Redis replication and persistence without IO: the log that all workers write and replicas read,
//! the RDB and AOF formats, and the state machines of a [`primary`], a [`replica`], a [`snapshot`]
//! and the [AOF](append_only).
//!
//! This crate has no sockets or clocks. Time and randomness are passed in as arguments. Only
//! [`log`] deals with threads.

#![deny(unsafe_code)]

pub mod append_only;
pub mod apply;
pub mod barrier;
pub mod bulk;
pub mod failover;
pub mod handshake;
pub mod history;
pub mod identity;
pub mod interleaved;
pub mod log;
pub mod primary;
pub mod rdb;
pub mod replica;
pub mod snapshot;
pub mod synchronous;
pub mod throttle;

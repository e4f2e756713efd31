//! Redis replication without IO: the log that all workers write and replicas read, both sides of
//! the handshake, the framing of full syncs, and the RDB and AOF formats.
//!
//! This crate has no sockets or clocks. Time and randomness are passed in as arguments. Only
//! [`log`] deals with threads.

#![deny(unsafe_code)]

pub mod append_only;
pub mod apply;
pub mod bulk;
pub mod failover;
pub mod handshake;
pub mod identity;
pub mod interleaved;
pub mod log;
pub mod rdb;
pub mod throttle;

//! Keys, values, expiry, the command table, sessions and RESP.
//!
//! This crate opens no sockets, reads no clocks and starts no threads. Time and randomness are
//! passed in as arguments.

#![forbid(unsafe_op_in_unsafe_fn)]

pub mod acl;
pub mod clients;
pub mod collections;
pub mod command_table;
pub mod commands;
pub mod error;
pub mod geo;
pub mod keyspace;
pub mod maintenance;
pub mod propagation;
pub mod rdb;
pub mod resp;
mod simd;
pub mod slot;
pub mod store;
pub mod text;
pub mod tracking;
pub mod values;

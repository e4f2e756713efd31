//! The key space as a worker sees it: access to keys under stripe locks, expiry, eviction,
//! propagated commands, and the clients that observe keys.
//!
//! This crate and those nested in its directory open no sockets, read no clocks and start no
//! threads. Time and randomness are passed in as arguments.

pub mod account;
pub mod clients;
pub mod command;
pub mod keyspace;
pub mod maintenance;
pub mod propagation;
pub mod signal;
pub mod tracking;

// The unit tests use the same allocator as the binary.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: ringfort_heap::Allocator = ringfort_heap::Allocator;

//! The parts of a proxy that need no IO.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `cluster_slots` | the slot map of a Redis Cluster, as nodes report it to clients |
//! | `ring` | consistent hashing over independent servers, compatible with nutcracker (twemproxy) |
//! | `groups` | slots shared by groups of nodes, and resharding between the groups |
//! | `gather` | splitting commands across nodes and merging their replies |
//! | `blocking` | the timeouts of blocking commands |
//! | `support` | how each command is handled |
//! | `compute`, `per_key` | reads and pops on keys of several nodes |
//! | `scan` | the cursor of a SCAN over all nodes |
//!
//! This crate has no sockets, clocks, randomness or connections.

#![forbid(unsafe_code)]

pub mod blocking;
pub mod cluster_slots;
pub mod compute;
pub mod gather;
pub mod groups;
pub mod per_key;
pub mod ring;
pub mod scan;
pub mod support;

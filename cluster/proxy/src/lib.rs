//! The parts of a proxy that need no IO.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `cluster_slots` | the slot map of a Redis Cluster, as nodes report it to clients |
//! | `ring` | consistent hashing over independent servers, compatible with nutcracker (twemproxy) |
//! | `groups` | slots shared by groups of nodes, and resharding between the groups |
//! | `gather` | splitting commands across nodes and merging their replies |
//! | `blocking` | the timeouts of blocking commands |
//!
//! This crate has no sockets, clocks, randomness or connections.

#![forbid(unsafe_code)]

pub mod blocking;
pub mod cluster_slots;
pub mod gather;
pub mod groups;
pub mod ring;

//! The parts of a proxy that need no IO.
//!
//! | Module | What it has |
//! | --- | --- |
//! | `cluster_slots` | the slot map of a Redis Cluster, as nodes tell it to clients |
//! | `ring` | consistent hashing over independent servers, as nutcracker (twemproxy) does it |
//! | `groups` | slots that groups of nodes share, and resharding between the groups |
//! | `gather` | commands split for several nodes, and their merged replies |
//! | `blocking` | the timeouts of blocking commands |
//!
//! Absent: sockets, clocks, randomness, connections.

#![forbid(unsafe_code)]

pub mod blocking;
pub mod cluster_slots;
pub mod gather;
pub mod groups;
pub mod ring;

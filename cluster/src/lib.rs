//! Redis Cluster and Sentinel without IO: membership, slot ownership, failure detection, failover
//! and slot migration.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `machine` | the state machine of one cluster node |
//! | `handover` | the steps of a slot migration's source, up to the grant |
//! | `state` | a node's view of its cluster |
//! | `message`, `wire` | the messages of the cluster bus, and their binary encoding |
//! | `nodes_conf` | the nodes.conf file format |
//! | `view` | the replies to read-only CLUSTER subcommands |
//! | `balance` | which slots to move so that shards carry equal shares |
//! | `sentinel` | the state machine of one sentinel |
//!
//! This crate has no sockets, files, clocks or randomness. Time and seeds are arguments, so tests
//! can run many nodes in one thread on a simulated network.

#![forbid(unsafe_code)]

pub mod announce;
pub mod balance;
pub mod handover;
pub mod id;
pub mod ip_or_name;
pub mod machine;
pub mod message;
pub mod nodes_conf;
mod random;
pub mod sentinel;
#[cfg(test)]
mod simulation;
pub mod slots;
pub mod state;
pub mod view;
pub mod wire;

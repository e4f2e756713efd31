//! The engine of a data node: it runs commands on the key space that its workers share.
//!
//! The event loop passes a command through `service` to `route`, which locks the stripes of its
//! keys ([`locks`]), checks it (`admission`), runs it (`execute`) and commits it (`commit`).
//! Transactions, blocked clients, pub/sub, scripts, expiry and eviction are here too.
//!
//! Replication, persistence and the cluster are not. The engine calls them through [`Node`], and
//! they reach keys through [`KeyAccess`].

mod admission;
mod allowance;
mod apply;
pub mod background;
mod client;
pub mod cold;
mod commit;
mod conflicts;
mod cron;
mod defrag;
mod execute;
mod frozen_clock;
mod growth;
mod key_access;
mod key_wait;
mod ledger;
mod links;
pub mod locks;
mod long_commands;
mod maxmemory;
mod node;
mod node_commands;
mod point_read;
mod prepare;
pub mod pubsub;
mod route;
pub mod scripts;
mod service;
mod session_commands;
mod settings;
mod shared;
pub mod tier;
mod tracking;
mod transaction;
mod unit;
mod worker;

pub use admission::{Admitted, Permit, Restrictions};
pub use apply::apply_unit;
pub use client::Client;
pub use conflicts::{Progress, Requester};
pub use execute::CommandContext;
pub use growth::RoomToGrow;
pub use key_access::KeyAccess;
pub use ledger::Ledger;
pub use node::{Node, SlotMap};
pub use prepare::Prepared;
pub use settings::{DefragSettings, Settings};
pub use shared::EngineShared;
pub use unit::{Locks, Unit};
pub use worker::{Connection, Worker, WorkerHandle, WorkerStats};

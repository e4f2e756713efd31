//! The data role: joins the engine ([`ringfort_engine`]) with the drivers of persistence,
//! replication and slot migration, and adds the cluster and the commands that concern the whole node.
//!
//! Only this crate sees the whole [`worker::Worker`]. The engine calls it through [`worker`], and the
//! drivers through [`contexts`].

mod cluster;
mod commands;
mod container_limit;
mod contexts;
mod cron;
mod freeze;
mod maxmemory_warnings;
mod restrictions;
mod routing;
mod search;
mod series;
mod settings;
mod shared;
mod shutdown;
#[cfg(feature = "simulation")]
pub mod simulation;
mod start;
mod throttle;
mod tier;
mod usage;
mod worker;

pub use commands::check_stored;
pub use start::{serve, validate_workers};
pub use tier::examine_tier;

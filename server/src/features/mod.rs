//! Features that all roles share, built on [`crate::role`].

pub mod audit;
pub mod eviction;
pub mod holds;
pub mod info;
pub mod memory;
pub mod monitor;
pub mod outgoing;
pub mod tracking;

//! Turns writes and stored keys into commands for replicas, the AOF and slot migration targets.

pub mod commands;
pub mod dialect;
pub mod doubts;
pub mod filter_defaults;
pub mod recreate;

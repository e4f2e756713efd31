//! Lua scripts and functions.

mod atomicity;
mod eviction;
mod in_clients;
mod pause;
mod replication;
mod run_once;

//! Lua scripts and functions.

mod atomicity;
mod busy_primary;
mod cjson_settings;
mod eviction;
mod in_clients;
mod pause;
mod random_numbers;
mod replication;
mod run_once;
mod slot_map_changes;

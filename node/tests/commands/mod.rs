//! Command semantics, including atomicity across workers.

mod any_command;
mod atomicity;
mod command_time;
mod fairness;
mod hash_field_expiry;
mod introspection;
mod long_commands;
mod migrate;
mod modules;
mod newer_commands;
mod point_reads;
mod scan_guarantees;
mod server_commands;

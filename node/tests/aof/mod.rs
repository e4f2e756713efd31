//! The append-only file (AOF).

mod commands;
mod crash;
mod damage;
mod disk;
mod fleet;
mod locking;
mod offsets;
mod preservation;
mod rewrite;
mod slow_script;

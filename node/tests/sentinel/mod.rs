//! The sentinel role.

mod failover;
mod foreign_servers;
mod mixed;
mod state;

//! The sentinel role.

mod bytes;
mod failover;
mod foreign_servers;
mod mixed;
mod state;

//! The sentinel role.

mod bytes;
mod failover;
mod foreign_servers;
mod lost_data;
mod mixed;
mod state;

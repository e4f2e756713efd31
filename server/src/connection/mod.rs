//! One connection, and a worker's table of them.

pub mod description;
pub mod held;
pub mod id;
pub mod input_buffer;
pub mod invalidations;
pub mod kind;
pub mod outgoing_peer;
pub mod peer_handler;
pub mod push;
pub mod session;
pub mod state;
pub mod subscription;
pub mod table;

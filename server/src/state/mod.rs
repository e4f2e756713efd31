//! The parts of a [`Server`](crate::Server) and the state that its workers share. None of them
//! calls the role.

pub mod balancer;
pub mod certificates;
pub mod collisions;
pub mod handshakes;
pub mod holds;
pub mod monitors;
pub mod settings;
pub mod shared;
pub mod stalled;
pub mod targets;
pub mod time_budget;
pub mod transit;

//! Per-client state: subscriptions, watched keys and blocked clients.

pub mod observers;
pub mod pubsub;
mod tickets;
pub mod waiters;
pub mod watch;

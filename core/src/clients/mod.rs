//! Per-client state: subscriptions, watched keys and blocked clients.

pub mod observers;
pub mod pubsub;
pub mod waiters;
pub mod watch;

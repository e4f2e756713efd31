//! Per-client state: sessions, subscriptions, watched keys and blocked clients.

pub mod observers;
pub mod pubsub;
pub mod session;
pub mod waiters;
pub mod watch;

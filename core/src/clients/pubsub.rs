//! The Pub/Sub registries: which clients subscribe to which channels, patterns and shard channels.
//!
//! - The node's [`Directory`] has the number of subscribers on each worker. Any worker can publish.
//! - Each worker's [`Subscribers`] are the subscriptions of its own clients.
//!
//! A client receives exactly the messages for which it has been counted. So each change of the
//! directory has a **version**, a message has the version at which its receivers were counted, and a
//! subscription applies to a range of versions.
//!
//! This module does no I/O.

mod counts;
mod directory;
mod listeners;
mod subscribers;
mod sync {
    pub(super) use std::sync::atomic::{AtomicU64, Ordering};
    pub(super) use std::sync::{Mutex, MutexGuard};
}

pub use counts::{MessageReceivers, SubscriberCounts};
pub use directory::{
    Audience, ChannelGuard, Directory, EventSubscriptions, HeldMessage, MESSAGE_OVERHEAD_BYTES,
    Publication,
};
pub use subscribers::{Name, Names, Subscriber, Subscribers};

/// The type of a Pub/Sub subscription: to a channel, a pattern or a shard channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionKind {
    Channel,
    Pattern,
    ShardChannel,
}

const KINDS: usize = 3;

/// The number of changes that a [`Directory`] has had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(u64);

impl Version {
    /// The end of a subscription that has not ended.
    pub const NEVER: Version = Version(u64::MAX);
}

// Includes `directory.rs` a second time, to build it with loom's mutexes.
#[cfg(test)]
#[allow(clippy::duplicate_mod)]
mod model;

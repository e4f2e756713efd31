//! The two changes of a pub/sub subscription, and their command names.

use ringfort_core::clients::pubsub::SubscriptionKind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Join,
    Leave,
}

pub(crate) fn word(kind: SubscriptionKind, change: Change) -> &'static str {
    match (kind, change) {
        (SubscriptionKind::Channel, Change::Join) => "subscribe",
        (SubscriptionKind::Channel, Change::Leave) => "unsubscribe",
        (SubscriptionKind::Pattern, Change::Join) => "psubscribe",
        (SubscriptionKind::Pattern, Change::Leave) => "punsubscribe",
        (SubscriptionKind::ShardChannel, Change::Join) => "ssubscribe",
        (SubscriptionKind::ShardChannel, Change::Leave) => "sunsubscribe",
    }
}

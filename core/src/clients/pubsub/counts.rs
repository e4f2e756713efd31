//! The number of subscribers that channels and patterns have on each worker.

use ahash::HashMap;
use ringfort_resp::text::glob::{self, Case};
use ringfort_store::number_set::NumberSet;

use super::{KINDS, SubscriptionKind};
use crate::clients::remove_and_shrink;

#[derive(Debug, Default)]
pub struct SubscriberCounts {
    names: [HashMap<Box<[u8]>, ByWorker>; KINDS],
}

/// Pairs of a worker and its number of subscribers, which is not zero. Most names have one pair, so
/// there is no spare capacity.
type ByWorker = Box<[(u16, u32)]>;

/// The audience of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageReceivers {
    /// The number of deliveries. A client counts once for the channel and once for each of its
    /// matching patterns.
    pub receivers: usize,
    /// The workers that have those clients.
    pub workers: NumberSet,
}

impl MessageReceivers {
    pub(super) fn union(self, other: MessageReceivers) -> MessageReceivers {
        let receivers = self.receivers + other.receivers;
        MessageReceivers { receivers, workers: self.workers.union(other.workers) }
    }
}

impl SubscriberCounts {
    /// Counts one more subscriber to `name` on the given worker.
    pub fn add(&mut self, kind: SubscriptionKind, name: &[u8], worker: usize) {
        let names = &mut self.names[kind as usize];
        let counts = match names.get_mut(name) {
            Some(counts) => counts,
            None => names.entry(name.into()).or_default(),
        };
        match counts.iter_mut().find(|(at, _)| usize::from(*at) == worker) {
            Some((_, count)) => *count += 1,
            None => *counts = [&**counts, &[(worker as u16, 1)]].concat().into(),
        }
    }

    /// Counts one subscriber fewer to `name` on the given worker.
    pub fn remove(&mut self, kind: SubscriptionKind, name: &[u8], worker: usize) {
        let names = &mut self.names[kind as usize];
        let Some(counts) = names.get_mut(name) else {
            debug_assert!(false, "removed a subscription that was never added");
            return;
        };
        if let Some(place) = counts.iter().position(|(at, _)| usize::from(*at) == worker) {
            counts[place].1 -= 1;
            if counts[place].1 == 0 {
                *counts = [&counts[..place], &counts[place + 1..]].concat().into();
            }
        }
        if counts.is_empty() {
            remove_and_shrink(names, name);
        }
    }

    /// Returns the audience of a message to `channel`. Pattern subscriptions count too, except for a
    /// shard channel. Takes time linear in the number of patterns.
    pub fn audience(&self, kind: SubscriptionKind, channel: &[u8]) -> MessageReceivers {
        let mut audience = MessageReceivers::default();
        let mut invite = |counts: &ByWorker| {
            for &(worker, count) in counts {
                audience.receivers += count as usize;
                audience.workers.insert(worker.into());
            }
        };
        if let Some(counts) = self.names[kind as usize].get(channel) {
            invite(counts);
        }
        if kind == SubscriptionKind::Channel {
            for (pattern, counts) in &self.names[SubscriptionKind::Pattern as usize] {
                if glob::matches(pattern, channel, Case::Sensitive) {
                    invite(counts);
                }
            }
        }
        audience
    }

    /// Returns the number of clients that subscribe to exactly this channel or pattern.
    pub fn listeners(&self, kind: SubscriptionKind, name: &[u8]) -> usize {
        let counts = self.names[kind as usize].get(name);
        counts.into_iter().flatten().map(|(_, count)| *count as usize).sum()
    }

    /// Iterates over the channels or patterns of this kind that have subscribers.
    pub fn names(&self, kind: SubscriptionKind) -> impl ExactSizeIterator<Item = &[u8]> {
        self.names[kind as usize].keys().map(|name| &**name)
    }

    pub fn is_empty(&self) -> bool {
        self.names.iter().all(HashMap::is_empty)
    }
}

#[cfg(test)]
mod tests {
    use SubscriptionKind::*;

    use super::*;

    #[track_caller]
    fn check_audience(counts: &SubscriberCounts, channel: &str, receivers: usize, on: &[usize]) {
        let expected = MessageReceivers { receivers, workers: on.iter().copied().collect() };
        assert_eq!(counts.audience(Channel, channel.as_bytes()), expected, "{channel}");
    }

    #[test]
    fn subscribers_are_counted_by_channel_and_pattern() {
        let mut counts = SubscriberCounts::default();
        check_audience(&counts, "news", 0, &[]);
        counts.add(Channel, b"news", 0);
        counts.add(Channel, b"news", 2);
        counts.add(Channel, b"news", 2);
        counts.add(Pattern, b"n*", 1);
        counts.add(Pattern, b"*s", 2);
        counts.add(ShardChannel, b"news", 3);
        check_audience(&counts, "news", 5, &[0, 1, 2]);
        check_audience(&counts, "nothing", 1, &[1]);
        let sharded = counts.audience(ShardChannel, b"news");
        assert_eq!(sharded, MessageReceivers { receivers: 1, workers: NumberSet::of(3) });
        assert_eq!((counts.listeners(Channel, b"news"), counts.names(Pattern).len()), (3, 2));
    }

    #[test]
    fn channel_without_subscribers_is_removed() {
        let mut counts = SubscriberCounts::default();
        for worker in [0, 1, 1] {
            counts.add(Channel, b"a", worker);
        }
        counts.remove(Channel, b"a", 1);
        check_audience(&counts, "a", 2, &[0, 1]);
        counts.remove(Channel, b"a", 1);
        check_audience(&counts, "a", 1, &[0]);
        counts.remove(Channel, b"a", 0);
        assert!(counts.is_empty());
    }
}

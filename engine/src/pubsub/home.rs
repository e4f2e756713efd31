//! Maps a channel to its home worker, based on its name and the number of workers.
//!
//! The home is the worker that owns the slot of the name. The channels of keyspace events all have
//! one home instead, because a subscriber of several relies on their order.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfort_core::clients::pubsub::SubscriptionKind;
use ringfort_resp::slot::{owner_of, slot_of};
use ringfort_store::number_set::NumberSet;

/// Returns the home worker of a pub/sub channel or shard channel: the worker that registers its
/// subscriptions and routes its messages.
pub fn home_of(channel: &[u8], workers: usize) -> usize {
    if workers == 1 || is_for_events(channel) {
        // The first worker has other special duties.
        return workers - 1;
    }
    owner_of(slot_of(channel), workers)
}

/// Returns the workers that register a subscription: the channel's home, or all workers for a
/// pattern.
pub fn homes_of(kind: SubscriptionKind, name: &[u8], workers: usize) -> NumberSet {
    match kind {
        SubscriptionKind::Pattern => NumberSet::all(workers),
        SubscriptionKind::Channel | SubscriptionKind::ShardChannel => {
            NumberSet::of(home_of(name, workers))
        }
    }
}

/// Groups channel or pattern names by the home workers that register them.
pub fn by_home(
    kind: SubscriptionKind,
    names: Vec<Box<[u8]>>,
    workers: usize,
) -> BTreeMap<usize, Arc<Vec<Box<[u8]>>>> {
    if names.is_empty() {
        return BTreeMap::new();
    }
    if kind == SubscriptionKind::Pattern {
        let names = Arc::new(names);
        return (0..workers).map(|home| (home, Arc::clone(&names))).collect();
    }
    let mut homes: BTreeMap<usize, Vec<Box<[u8]>>> = BTreeMap::new();
    for name in names {
        homes.entry(home_of(&name, workers)).or_default().push(name);
    }
    homes.into_iter().map(|(home, names)| (home, Arc::new(names))).collect()
}

fn is_for_events(channel: &[u8]) -> bool {
    channel.starts_with(b"__keyspace@") || channel.starts_with(b"__keyevent@")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_channels_of_events_share_a_home() {
        for workers in [1, 2, 3, 8] {
            for number in 0..100 {
                let key = format!("key:{number}");
                assert_eq!(
                    home_of(key.as_bytes(), workers),
                    owner_of(slot_of(key.as_bytes()), workers)
                );
                for kind in ["keyspace", "keyevent"] {
                    let channel = format!("__{kind}@{}__:{key}", number % 16);
                    assert_eq!(home_of(channel.as_bytes(), workers), workers - 1);
                }
            }
        }
    }

    #[test]
    fn channels_go_to_their_home_and_patterns_to_all_workers() {
        let names: Vec<Box<[u8]>> =
            (0..20).map(|number| format!("c{number}").into_bytes().into()).collect();
        let homes = by_home(SubscriptionKind::Channel, names.clone(), 4);
        assert_eq!(homes.values().map(|names| names.len()).sum::<usize>(), 20);
        for (home, names) in &homes {
            assert!(names.iter().all(|name| home_of(name, 4) == *home));
        }
        let homes = by_home(SubscriptionKind::Pattern, names, 4);
        assert!(homes.len() == 4 && homes.values().all(|names| names.len() == 20));
        assert!(by_home(SubscriptionKind::Pattern, Vec::new(), 4).is_empty());
    }
}

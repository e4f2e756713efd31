//! Maps a channel to its home worker, based on its name and the number of workers.
//!
//! The home is the worker that owns the slot of the name. Each worker routes its own keyspace
//! events instead, so subscriptions to their channels are registered on all workers, like patterns.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfort_core::clients::pubsub::SubscriptionKind;
use ringfort_resp::slot::{owner_of, slot_of};
use ringfort_store::number_set::NumberSet;

/// Returns the home worker of a pub/sub channel or shard channel: the worker that registers its
/// subscriptions and routes its messages.
pub fn home_of(channel: &[u8], workers: usize) -> usize {
    if workers == 1 { 0 } else { owner_of(slot_of(channel), workers) }
}

/// Returns the workers that register a subscription: the channel's home, or all workers for a
/// pattern or a channel of keyspace events.
pub fn homes_of(kind: SubscriptionKind, name: &[u8], workers: usize) -> NumberSet {
    match is_everywhere(kind, name) {
        true => NumberSet::all(workers),
        false => NumberSet::of(home_of(name, workers)),
    }
}

/// Groups channel or pattern names by the home workers that register them.
pub fn by_home(
    kind: SubscriptionKind,
    names: Vec<Box<[u8]>>,
    workers: usize,
) -> BTreeMap<usize, Arc<Vec<Box<[u8]>>>> {
    if !names.is_empty() && names.iter().all(|name| is_everywhere(kind, name)) {
        let names = Arc::new(names);
        return (0..workers).map(|home| (home, Arc::clone(&names))).collect();
    }
    let mut homes: BTreeMap<usize, Vec<Box<[u8]>>> = BTreeMap::new();
    for name in names {
        for home in homes_of(kind, &name, workers).iter() {
            homes.entry(home).or_default().push(name.clone());
        }
    }
    homes.into_iter().map(|(home, names)| (home, Arc::new(names))).collect()
}

fn is_everywhere(kind: SubscriptionKind, name: &[u8]) -> bool {
    match kind {
        SubscriptionKind::Pattern => true,
        SubscriptionKind::Channel => {
            name.starts_with(b"__keyspace@") || name.starts_with(b"__keyevent@")
        }
        SubscriptionKind::ShardChannel => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_channels_of_events_go_to_all_workers() {
        let names = ["__keyspace@0__:key", "__keyevent@3__:set", "news"];
        let homes =
            by_home(SubscriptionKind::Channel, names.map(|it| it.as_bytes().into()).into(), 4);
        assert_eq!(homes.len(), 4);
        for (home, names) in homes {
            assert_eq!(names.len(), 2 + usize::from(home == home_of(b"news", 4)));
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

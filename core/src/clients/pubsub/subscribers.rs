//! The subscriptions of one worker's clients. Only that worker's thread uses them.

use std::ops::Range;
use std::rc::Rc;

use ahash::{HashMap, HashSet};
use ringfort_resp::text::glob::{self, Case};

use super::directory::is_copied;
use super::listeners::Listeners;
use super::{KINDS, SubscriptionKind, Version};
use crate::clients::remove_and_shrink;

/// Identifies a Pub/Sub client of this worker. The worker never reuses an ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Subscriber(pub u64);

/// A channel name or pattern, shared by all its subscribers on one worker.
pub type Name = Rc<[u8]>;

/// A list of channel names or patterns, with their subscription type.
pub type Names = (SubscriptionKind, Vec<Name>);

/// The subscriptions, indexed both by channel or pattern and by client.
#[derive(Debug, Default)]
pub struct Subscribers {
    names: [HashMap<Name, Listeners>; KINDS],
    clients: HashMap<Subscriber, Client>,
    /// The number of copies that the directory has of a pattern, besides the first.
    further_copies: usize,
}

/// The channels, patterns and shard channels that one client subscribes to.
#[derive(Debug, Default)]
struct Client {
    names: [HashSet<Name>; KINDS],
}

impl Subscribers {
    pub fn for_workers(workers: usize) -> Subscribers {
        Subscribers { further_copies: workers - 1, ..Subscribers::default() }
    }

    /// Estimates the memory of a subscription, here and in the node's directory.
    pub fn bytes_of(&self, kind: SubscriptionKind, name: &[u8]) -> usize {
        const LOCAL_BYTES: usize = 130;
        const DIRECTORY_BYTES: usize = 65;
        let copies = if is_copied(kind, name) { 1 + self.further_copies } else { 1 };
        LOCAL_BYTES + name.len() + copies * (DIRECTORY_BYTES + name.len())
    }

    /// Subscribes `client` to all messages for the channel or pattern `name`. Returns `false` if it
    /// was already subscribed.
    pub fn join(&mut self, client: Subscriber, kind: SubscriptionKind, name: &[u8]) -> bool {
        let own = &mut self.clients.entry(client).or_default().names[kind as usize];
        if own.contains(name) {
            return false;
        }
        let names = &mut self.names[kind as usize];
        let name = match names.get_key_value(name) {
            Some((name, _)) => Rc::clone(name),
            None => name.into(),
        };
        own.insert(Rc::clone(&name));
        names.entry(name).and_modify(|known| known.add(client)).or_insert(Listeners::of(client));
        true
    }

    /// Unsubscribes `client` from `name`. It still receives messages until
    /// [`Subscribers::stop_delivery`]. Returns `false` if it was not subscribed.
    pub fn leave(&mut self, client: Subscriber, kind: SubscriptionKind, name: &[u8]) -> bool {
        let Some(own) = self.clients.get_mut(&client) else {
            return false;
        };
        let left = own.names[kind as usize].remove(name);
        if own.names.iter().all(HashSet::is_empty) {
            self.clients.remove(&client);
        }
        left
    }

    /// Returns the versions of the messages for `name` that `client` receives.
    pub fn versions_mut(
        &mut self,
        client: Subscriber,
        kind: SubscriptionKind,
        name: &[u8],
    ) -> Option<&mut Range<Version>> {
        self.names[kind as usize].get_mut(name)?.versions_mut(client)
    }

    /// Ends the deliveries to a client that has [left](Subscribers::leave).
    pub fn stop_delivery(&mut self, client: Subscriber, kind: SubscriptionKind, name: &[u8]) {
        let names = &mut self.names[kind as usize];
        let was_last = names.get_mut(name).is_some_and(|listeners| listeners.remove(client));
        if was_last {
            remove_and_shrink(names, name);
        }
    }

    /// Removes all subscriptions of a client that has disconnected or was reset, and returns them.
    pub fn forget(&mut self, client: Subscriber) -> Vec<Names> {
        let Some(own) = self.clients.remove(&client) else {
            return Vec::new();
        };
        let kinds =
            [SubscriptionKind::Channel, SubscriptionKind::Pattern, SubscriptionKind::ShardChannel];
        let names = kinds.into_iter().zip(own.names);
        let names = names.map(|(kind, names)| (kind, names.into_iter().collect::<Vec<_>>()));
        let names: Vec<Names> = names.filter(|(_, names)| !names.is_empty()).collect();
        for (kind, names) in &names {
            names.iter().for_each(|name| self.stop_delivery(client, *kind, name));
        }
        names
    }

    /// Returns the number of the client's subscriptions of this kind.
    pub fn count(&self, client: Subscriber, kind: SubscriptionKind) -> usize {
        self.clients.get(&client).map_or(0, |own| own.names[kind as usize].len())
    }

    /// Returns the channels or patterns of this kind that the client subscribes to.
    pub fn names_of(&self, client: Subscriber, kind: SubscriptionKind) -> Vec<Name> {
        let own = self.clients.get(&client);
        own.map_or_else(Vec::new, |own| own.names[kind as usize].iter().cloned().collect())
    }

    /// Returns the number of clients with at least one subscription.
    pub fn clients(&self) -> usize {
        self.clients.len()
    }

    /// Returns the clients that receive a message of this `version` through a direct subscription to
    /// `channel`.
    pub fn receivers(
        &self,
        kind: SubscriptionKind,
        channel: &[u8],
        version: Version,
    ) -> impl Iterator<Item = Subscriber> {
        let listeners = self.names[kind as usize].get(channel);
        listeners.into_iter().flat_map(move |listeners| listeners.counted(version))
    }

    /// Returns the patterns that match `channel`, each with its subscribers that receive a message of
    /// this `version`.
    pub fn matching<'a>(
        &'a self,
        channel: &'a [u8],
        version: Version,
    ) -> impl Iterator<Item = (&'a [u8], impl Iterator<Item = Subscriber>)> {
        self.names[SubscriptionKind::Pattern as usize]
            .iter()
            .filter(|(pattern, _)| glob::matches(pattern, channel, Case::Sensitive))
            .map(move |(pattern, listeners)| (&**pattern, listeners.counted(version)))
    }
}

#[cfg(test)]
mod tests {
    use SubscriptionKind::*;

    use super::*;

    const ANNA: Subscriber = Subscriber(1);
    const BERT: Subscriber = Subscriber(2);

    /// Returns the sorted IDs of the clients that receive a message to `channel`, one per delivery. A
    /// delivery through a pattern has the prefix `p`.
    fn heard(subscribers: &Subscribers, channel: &str, version: u64) -> Vec<String> {
        let channel = channel.as_bytes();
        let version = Version(version);
        let by_name = subscribers.receivers(Channel, channel, version);
        let mut all: Vec<String> = by_name.map(|client| client.0.to_string()).collect();
        for (_, listeners) in subscribers.matching(channel, version) {
            all.extend(listeners.map(|client| format!("p{}", client.0)));
        }
        all.sort();
        all
    }

    #[test]
    fn a_client_receives_only_the_messages_for_which_it_was_counted() {
        let mut subscribers = Subscribers::default();
        assert!(subscribers.join(ANNA, Pattern, b"a*"));
        subscribers.versions_mut(ANNA, Pattern, b"a*").unwrap().start = Version(3);
        assert!(heard(&subscribers, "abc", 2).is_empty());
        assert_eq!(heard(&subscribers, "abc", 3), ["p1"]);

        assert!(subscribers.leave(ANNA, Pattern, b"a*"));
        subscribers.versions_mut(ANNA, Pattern, b"a*").unwrap().end = Version(5);
        assert_eq!(heard(&subscribers, "abc", 4), ["p1"]);
        assert!(heard(&subscribers, "abc", 5).is_empty());
        subscribers.stop_delivery(ANNA, Pattern, b"a*");
        assert!(subscribers.names.iter().all(HashMap::is_empty));
    }

    #[test]
    fn redundant_subscribe_and_unsubscribe_have_no_effect() {
        let mut subscribers = Subscribers::default();
        assert!(subscribers.join(ANNA, Channel, b"a"));
        assert!(!subscribers.join(ANNA, Channel, b"a"));
        assert_eq!(heard(&subscribers, "a", 0), ["1"]);
        assert!(!subscribers.leave(ANNA, Channel, b"b"));
        assert!(!subscribers.leave(BERT, Channel, b"a"));
        assert_eq!(subscribers.count(ANNA, Channel), 1);
        assert!(subscribers.leave(ANNA, Channel, b"a"));
        assert!(!subscribers.leave(ANNA, Channel, b"a"));
        assert_eq!((subscribers.count(ANNA, Channel), subscribers.clients()), (0, 0));
    }

    #[test]
    fn subscription_types_have_separate_namespaces() {
        let mut subscribers = Subscribers::default();
        subscribers.join(ANNA, Channel, b"news");
        subscribers.join(BERT, Pattern, b"n*");
        subscribers.join(ANNA, Pattern, b"*");
        subscribers.join(BERT, ShardChannel, b"news");
        assert_eq!(heard(&subscribers, "news", 0), ["1", "p1", "p2"]);
        let sharded: Vec<_> = subscribers.receivers(ShardChannel, b"news", Version(0)).collect();
        assert_eq!(sharded, [BERT]);
        assert_eq!(subscribers.names_of(BERT, Pattern), [Name::from(&b"n*"[..])]);
    }

    #[test]
    fn disconnect_removes_all_subscriptions() {
        let mut subscribers = Subscribers::default();
        subscribers.join(ANNA, Channel, b"a");
        subscribers.join(ANNA, Channel, b"b");
        subscribers.join(ANNA, Pattern, b"*");
        subscribers.join(BERT, Channel, b"a");
        let mut ended = subscribers.forget(ANNA);
        ended.iter_mut().for_each(|(_, names)| names.sort());
        let name = |name: &str| Name::from(name.as_bytes());
        assert_eq!(ended, [(Channel, vec![name("a"), name("b")]), (Pattern, vec![name("*")])]);
        assert_eq!(heard(&subscribers, "a", 0), ["2"]);
        assert!(subscribers.forget(ANNA).is_empty());
        subscribers.forget(BERT);
        assert!(subscribers.names.iter().all(HashMap::is_empty) && subscribers.clients() == 0);
    }
}

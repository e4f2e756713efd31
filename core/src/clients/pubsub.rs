//! The Pub/Sub registries: which clients subscribe to which channels, patterns and shard channels.
//!
//! Every channel has a *home* worker. All messages to the channel pass through its home, so all
//! subscribers see them in the same order. A pattern can match channels of any home, so every
//! worker is a home of every pattern. The same holds for the channels of keyspace events, whose
//! order the engine keeps in another way.
//!
//! Each worker has two registries:
//!
//! - the [`ChannelDirectory`], for its role as a home: the number of subscribers on each worker
//! - its [`Subscribers`]: the subscriptions of its own clients
//!
//! A client must receive exactly the messages that a home published while it counted that client.
//! Messages between workers are delivered in order. A subscription therefore takes effect on the
//! client's worker when the home's acknowledgement arrives ([`Subscribers::hear`]), and ends when
//! the unsubscription is acknowledged ([`Subscribers::ack_unsubscribe`]).
//!
//! Each registry is owned by one thread. This module does no IO. The node sends the messages
//! between workers.

use std::rc::Rc;

use ahash::{HashMap, HashSet};
use ringfort_resp::text::glob::{self, Case};
use ringfort_store::number_set::NumberSet;

/// The type of a Pub/Sub subscription: to a channel, a pattern or a shard channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionKind {
    Channel,
    Pattern,
    ShardChannel,
}

const KINDS: usize = 3;

/// Stands for the home of a keyspace event, which any worker may have routed. A client receives such
/// a message only while all homes count it. Otherwise it could get an event and miss a later one.
pub const ALL_HOMES: usize = usize::MAX;

/// Identifies a Pub/Sub client of this worker. The worker never reuses an ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Subscriber(pub u64);

/// The node-wide subscriber counts of the Pub/Sub channels and patterns for which this worker is
/// the home, that is, the worker that all their messages pass through.
#[derive(Debug, Default)]
pub struct ChannelDirectory {
    names: [HashMap<Box<[u8]>, Counts>; KINDS],
    /// The number of channels that are copies; see [`Counts::is_copy`].
    copies: usize,
}

#[derive(Debug, Default)]
struct Counts {
    /// Pairs of a worker and its number of subscribers, which is not zero.
    by_worker: Vec<(u16, u32)>,
    /// Whether another worker reports this channel in PUBSUB and INFO.
    is_copy: bool,
}

/// The audience of a Pub/Sub message: the number of deliveries, and the workers that have
/// subscribers for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageReceivers {
    /// The number of deliveries of a Pub/Sub message. A client counts once for the channel and once
    /// for each of its matching patterns.
    pub receivers: usize,
    /// The workers that have subscribers for a published Pub/Sub message.
    pub workers: NumberSet,
}

impl ChannelDirectory {
    /// Counts one more subscriber to `name` on the given worker. `is_copy` says that another
    /// home of the channel reports it.
    pub fn add(&mut self, kind: SubscriptionKind, name: &[u8], worker: usize, is_copy: bool) {
        let names = &mut self.names[kind as usize];
        let counts = match names.get_mut(name) {
            Some(counts) => counts,
            None => {
                self.copies += usize::from(is_copy);
                names.entry(name.into()).or_insert(Counts { by_worker: Vec::new(), is_copy })
            }
        };
        match counts.by_worker.iter_mut().find(|(at, _)| usize::from(*at) == worker) {
            Some((_, count)) => *count += 1,
            None => counts.by_worker.push((worker as u16, 1)),
        }
    }

    /// Counts one subscriber fewer to `name` on the given worker.
    pub fn remove(&mut self, kind: SubscriptionKind, name: &[u8], worker: usize) {
        let names = &mut self.names[kind as usize];
        let Some(counts) = names.get_mut(name) else {
            debug_assert!(false, "removed a subscription that was never added");
            return;
        };
        if let Some(place) = counts.by_worker.iter().position(|(at, _)| usize::from(*at) == worker)
        {
            counts.by_worker[place].1 -= 1;
            if counts.by_worker[place].1 == 0 {
                counts.by_worker.swap_remove(place);
            }
        }
        if counts.by_worker.is_empty() {
            self.copies -= usize::from(counts.is_copy);
            names.remove(name);
        }
    }

    /// Returns the number of deliveries of a Pub/Sub message to `channel`, and the workers that
    /// have subscribers for it. Pattern subscriptions count too, except for a shard channel. Takes
    /// time linear in the number of patterns.
    pub fn audience(&self, kind: SubscriptionKind, channel: &[u8]) -> MessageReceivers {
        let mut audience = MessageReceivers::default();
        let mut invite = |counts: &Counts| {
            for &(worker, count) in &counts.by_worker {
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

    /// Returns the number of clients, on all workers, that subscribe to exactly this Pub/Sub
    /// channel or pattern.
    pub fn listeners(&self, kind: SubscriptionKind, name: &[u8]) -> usize {
        let counts = self.names[kind as usize].get(name).filter(|counts| !counts.is_copy);
        counts.map_or(0, |counts| counts.by_worker.iter().map(|(_, count)| *count as usize).sum())
    }

    /// Iterates over the Pub/Sub channels or patterns of this kind that have subscribers.
    pub fn names(&self, kind: SubscriptionKind) -> impl Iterator<Item = &[u8]> {
        self.names[kind as usize]
            .iter()
            .filter(|(_, counts)| !counts.is_copy)
            .map(|(name, _)| &**name)
    }

    /// Returns the number of Pub/Sub channels or patterns of this kind that have subscribers.
    pub fn len(&self, kind: SubscriptionKind) -> usize {
        let copies = if kind == SubscriptionKind::Channel { self.copies } else { 0 };
        self.names[kind as usize].len() - copies
    }

    pub fn is_empty(&self) -> bool {
        self.names.iter().all(HashMap::is_empty)
    }
}

/// A Pub/Sub channel name or pattern, shared by all its subscribers on one worker.
type Name = Rc<[u8]>;

/// The home workers (those that route a Pub/Sub channel's messages) from which a subscriber must
/// not receive, because they do not count it yet or no longer count it. `None` if it receives from
/// all homes.
type MutedHomes = Option<Box<NumberSet>>;

/// The Pub/Sub subscriptions of one worker's clients, indexed both by channel or pattern and by
/// client.
#[derive(Debug, Default)]
pub struct Subscribers {
    names: [HashMap<Name, HashMap<Subscriber, MutedHomes>>; KINDS],
    clients: HashMap<Subscriber, Client>,
}

/// The Pub/Sub channels, patterns and shard channels that one client subscribes to.
#[derive(Debug, Default)]
struct Client {
    names: [HashSet<Name>; KINDS],
}

/// A list of channel names or patterns, with their subscription type.
pub type Names = (SubscriptionKind, Vec<Name>);

impl Subscribers {
    /// Subscribes `client` to the Pub/Sub channel or pattern `name`, whose messages are routed by
    /// the workers in `homes`. The client receives no messages from one of them until
    /// [`Subscribers::hear`] is called for it. Returns `false` if it was already subscribed.
    pub fn join(
        &mut self,
        client: Subscriber,
        kind: SubscriptionKind,
        name: &[u8],
        homes: NumberSet,
    ) -> bool {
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
        names.entry(name).or_default().insert(client, Some(Box::new(homes)));
        true
    }

    /// Records that `home`, a worker that routes the Pub/Sub messages for `name`, acknowledged the
    /// subscription, so the client now receives its messages. Does nothing if the client has
    /// disconnected.
    pub fn hear(&mut self, client: Subscriber, kind: SubscriptionKind, name: &[u8], home: usize) {
        if let Some(deaf) = self.deaf(client, kind, name)
            && let Some(homes) = deaf
        {
            homes.remove(home);
            if homes.is_empty() {
                *deaf = None;
            }
        }
    }

    /// Unsubscribes `client` from `name`. The client still receives messages until
    /// [`Subscribers::ack_unsubscribe`] is called. Returns `false` if it was not subscribed.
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

    /// Records that `home`, a worker that routes the Pub/Sub messages for `name`, acknowledged the
    /// unsubscription, so the client no longer receives its messages. Removes the subscription once
    /// all workers in `homes` have acknowledged.
    pub fn ack_unsubscribe(
        &mut self,
        client: Subscriber,
        kind: SubscriptionKind,
        name: &[u8],
        home: usize,
        homes: NumberSet,
    ) {
        let Some(deaf) = self.deaf(client, kind, name) else {
            return;
        };
        let deaf_to = deaf.get_or_insert_default();
        deaf_to.insert(home);
        if **deaf_to == homes {
            self.remove_listener(client, kind, name);
        }
    }

    /// Removes all Pub/Sub subscriptions of a client that has disconnected or was reset, and
    /// returns them. The caller must also remove them from the workers that route their messages
    /// (their homes).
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
            names.iter().for_each(|name| self.remove_listener(client, *kind, name));
        }
        names
    }

    /// Returns the number of the client's Pub/Sub subscriptions of this kind.
    pub fn count(&self, client: Subscriber, kind: SubscriptionKind) -> usize {
        self.clients.get(&client).map_or(0, |own| own.names[kind as usize].len())
    }

    /// Returns the Pub/Sub channels or patterns of this kind that the client subscribes to.
    pub fn names_of(&self, client: Subscriber, kind: SubscriptionKind) -> Vec<Name> {
        let own = self.clients.get(&client);
        own.map_or_else(Vec::new, |own| own.names[kind as usize].iter().cloned().collect())
    }

    /// Returns the number of this worker's clients with at least one Pub/Sub subscription.
    pub fn clients(&self) -> usize {
        self.clients.len()
    }

    /// Returns this worker's clients that receive a Pub/Sub message, routed by the worker `home`,
    /// through a direct subscription to `channel`.
    pub fn receivers(
        &self,
        kind: SubscriptionKind,
        channel: &[u8],
        home: usize,
    ) -> impl Iterator<Item = Subscriber> {
        let listeners = self.names[kind as usize].get(channel);
        listeners.into_iter().flat_map(move |listeners| hearing(listeners, home))
    }

    /// Returns the Pub/Sub patterns that match `channel`, each with its subscribers that receive
    /// the messages routed by the worker `home`.
    pub fn matching<'a>(
        &'a self,
        channel: &'a [u8],
        home: usize,
    ) -> impl Iterator<Item = (&'a [u8], impl Iterator<Item = Subscriber>)> {
        self.names[SubscriptionKind::Pattern as usize]
            .iter()
            .filter(|(pattern, _)| glob::matches(pattern, channel, Case::Sensitive))
            .map(move |(pattern, listeners)| (&**pattern, hearing(listeners, home)))
    }

    fn deaf(
        &mut self,
        client: Subscriber,
        kind: SubscriptionKind,
        name: &[u8],
    ) -> Option<&mut MutedHomes> {
        self.names[kind as usize].get_mut(name)?.get_mut(&client)
    }

    fn remove_listener(&mut self, client: Subscriber, kind: SubscriptionKind, name: &[u8]) {
        let names = &mut self.names[kind as usize];
        if let Some(listeners) = names.get_mut(name) {
            listeners.remove(&client);
            if listeners.is_empty() {
                names.remove(name);
            }
        }
    }
}

/// Returns the subscribers in `listeners` that currently receive the Pub/Sub messages routed by the
/// worker `home`.
fn hearing(
    listeners: &HashMap<Subscriber, MutedHomes>,
    home: usize,
) -> impl Iterator<Item = Subscriber> {
    let hears = move |deaf: &MutedHomes| {
        deaf.as_ref().is_none_or(|homes| home != ALL_HOMES && !homes.contains(home))
    };
    listeners.iter().filter(move |(_, deaf)| hears(deaf)).map(|(client, _)| *client)
}

#[cfg(test)]
mod tests {
    use SubscriptionKind::*;

    use super::*;

    const ANNA: Subscriber = Subscriber(1);
    const BERT: Subscriber = Subscriber(2);

    fn workers(workers: &[usize]) -> NumberSet {
        workers.iter().copied().collect()
    }

    /// Subscribes `client` to `name`, and acknowledges the subscription on behalf of all workers
    /// that route its messages.
    fn subscribe(
        subscribers: &mut Subscribers,
        client: Subscriber,
        kind: SubscriptionKind,
        name: &str,
    ) {
        let homes = if kind == Pattern { workers(&[0, 1]) } else { workers(&[0]) };
        assert!(subscribers.join(client, kind, name.as_bytes(), homes));
        homes.iter().for_each(|home| subscribers.hear(client, kind, name.as_bytes(), home));
    }

    /// Returns the sorted IDs of the clients that receive a Pub/Sub message to `channel` routed by
    /// the worker `home`, one per delivery. A delivery through a pattern has the prefix `p`.
    fn heard(subscribers: &Subscribers, channel: &str, home: usize) -> Vec<String> {
        let channel = channel.as_bytes();
        let mut all: Vec<String> =
            subscribers.receivers(Channel, channel, home).map(|who| who.0.to_string()).collect();
        for (_, listeners) in subscribers.matching(channel, home) {
            all.extend(listeners.map(|who| format!("p{}", who.0)));
        }
        all.sort();
        all
    }

    #[track_caller]
    fn check_audience(directory: &ChannelDirectory, channel: &str, receivers: usize, on: &[usize]) {
        let expected = MessageReceivers { receivers, workers: workers(on) };
        assert_eq!(directory.audience(Channel, channel.as_bytes()), expected, "{channel}");
    }

    #[test]
    fn directory_counts_subscribers_by_channel_and_pattern() {
        let mut directory = ChannelDirectory::default();
        check_audience(&directory, "news", 0, &[]);
        directory.add(Channel, b"news", 0, false);
        directory.add(Channel, b"news", 2, false);
        directory.add(Channel, b"news", 2, false);
        directory.add(Pattern, b"n*", 1, false);
        directory.add(Pattern, b"*s", 2, false);
        directory.add(ShardChannel, b"news", 3, false);
        check_audience(&directory, "news", 5, &[0, 1, 2]);
        check_audience(&directory, "nothing", 1, &[1]);
        let sharded = directory.audience(ShardChannel, b"news");
        assert_eq!(sharded, MessageReceivers { receivers: 1, workers: workers(&[3]) });
        assert_eq!((directory.listeners(Channel, b"news"), directory.len(Pattern)), (3, 2));
    }

    #[test]
    fn channel_without_subscribers_is_removed() {
        let mut directory = ChannelDirectory::default();
        for worker in [0, 1, 1] {
            directory.add(Channel, b"a", worker, false);
        }
        directory.remove(Channel, b"a", 1);
        check_audience(&directory, "a", 2, &[0, 1]);
        directory.remove(Channel, b"a", 1);
        check_audience(&directory, "a", 1, &[0]);
        directory.remove(Channel, b"a", 0);
        assert!(directory.is_empty());
    }

    #[test]
    fn client_receives_only_while_the_home_counts_it() {
        let mut subscribers = Subscribers::default();
        let homes = workers(&[0, 1]);
        assert!(subscribers.join(ANNA, Pattern, b"a*", homes));
        assert!(heard(&subscribers, "abc", 0).is_empty());
        subscribers.hear(ANNA, Pattern, b"a*", 1);
        assert!(heard(&subscribers, "abc", 0).is_empty());
        assert_eq!(heard(&subscribers, "abc", 1), ["p1"]);
        subscribers.hear(ANNA, Pattern, b"a*", 0);
        assert_eq!(heard(&subscribers, "abc", 0), ["p1"]);

        assert!(subscribers.leave(ANNA, Pattern, b"a*"));
        assert_eq!(
            heard(&subscribers, "abc", 0),
            ["p1"],
            "messages arrive until the home acknowledges"
        );
        subscribers.ack_unsubscribe(ANNA, Pattern, b"a*", 0, homes);
        assert!(heard(&subscribers, "abc", 0).is_empty());
        assert_eq!(heard(&subscribers, "abc", 1), ["p1"]);
        subscribers.ack_unsubscribe(ANNA, Pattern, b"a*", 1, homes);
        assert!(subscribers.names.iter().all(HashMap::is_empty));
    }

    #[test]
    fn redundant_subscribe_and_unsubscribe_have_no_effect() {
        let mut subscribers = Subscribers::default();
        subscribe(&mut subscribers, ANNA, Channel, "a");
        assert!(!subscribers.join(ANNA, Channel, b"a", workers(&[0])));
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
        subscribe(&mut subscribers, ANNA, Channel, "news");
        subscribe(&mut subscribers, BERT, Pattern, "n*");
        subscribe(&mut subscribers, ANNA, Pattern, "*");
        subscribe(&mut subscribers, BERT, ShardChannel, "news");
        assert_eq!(heard(&subscribers, "news", 0), ["1", "p1", "p2"]);
        let sharded: Vec<_> = subscribers.receivers(ShardChannel, b"news", 0).collect();
        assert_eq!(sharded, [BERT]);
        assert_eq!(subscribers.names_of(BERT, Pattern), [Name::from(&b"n*"[..])]);
    }

    #[test]
    fn disconnect_removes_all_subscriptions() {
        let mut subscribers = Subscribers::default();
        subscribe(&mut subscribers, ANNA, Channel, "a");
        subscribe(&mut subscribers, ANNA, Pattern, "*");
        subscribe(&mut subscribers, BERT, Channel, "a");
        // The client disconnects before this subscription is acknowledged. The home must still be
        // told to remove it.
        assert!(subscribers.join(ANNA, Channel, b"b", workers(&[0])));
        let mut told = subscribers.forget(ANNA);
        told.iter_mut().for_each(|(_, names)| names.sort());
        let name = |name: &str| Name::from(name.as_bytes());
        assert_eq!(told, [(Channel, vec![name("a"), name("b")]), (Pattern, vec![name("*")])]);
        subscribers.hear(ANNA, Channel, b"b", 0);
        assert_eq!(heard(&subscribers, "a", 0), ["2"]);
        assert!(heard(&subscribers, "b", 0).is_empty());
        assert!(subscribers.forget(ANNA).is_empty());
        subscribers.forget(BERT);
        assert!(subscribers.names.iter().all(HashMap::is_empty) && subscribers.clients() == 0);
    }

    /// Regression: a subscriber got the events of some workers before it got those of the others.
    #[test]
    fn events_reach_a_subscriber_only_while_all_homes_count_it() {
        let (mut subscribers, client, homes) =
            (Subscribers::default(), Subscriber(1), NumberSet::all(2));
        let receivers = |it: &Subscribers| it.receivers(Channel, b"a", ALL_HOMES).count();
        subscribers.join(client, Channel, b"a", homes);
        for home in 0..2 {
            assert_eq!(receivers(&subscribers), 0);
            subscribers.hear(client, Channel, b"a", home);
        }
        assert_eq!(receivers(&subscribers), 1);
        subscribers.leave(client, Channel, b"a");
        subscribers.ack_unsubscribe(client, Channel, b"a", 1, homes);
        assert_eq!(receivers(&subscribers), 0);
    }
}

//! Publishes keyspace events in the order in which they happened.
//!
//! Commands do not wait for the home worker of the events' channels, which receives events from all
//! workers. So each event gets a node-wide sequence number, by which the home sorts. The home
//! publishes only after draining its mailbox. If one event caused another (for example through a
//! client's next command), the cause has a lower number and is already in the mailbox.
//!
//! Source: redis.io, "Redis keyspace notifications".

use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::clients::pubsub::SubscriptionKind;
use ringfort_core::keyspace::notify::{EventClasses, KeyEvent};
use ringfort_core::tracking::InFlightBytes;
use ringfort_net::Token;
use ringfort_server::Scheduler;

use super::home::home_of;
use crate::node::Node;
use crate::worker::Worker;

/// A keyspace event with its sequence number, sent to the home worker of its channel.
#[derive(Debug)]
pub struct StampedEvent {
    stamp: u64,
    channel: Vec<u8>,
    message: Box<[u8]>,
    queued: InFlightBytes,
}

/// A worker publishes the keyspace events sent to it once this many are pending, even if its
/// mailbox is not empty.
const EVENTS_MAX: usize = 10_000;

impl<N: Node> Worker<N> {
    /// Publishes this worker's pending keyspace events, oldest first. Leaves them pending while a
    /// transaction or script collects them, and drops them if the node has no subscribers.
    pub(crate) fn publish_key_events(&mut self) {
        if self.pubsub().collects_events {
            return;
        }
        // Many nodes have events enabled but no subscribers. An event then costs only its record
        // and this check.
        if self.shared().subscriptions.load(Relaxed) == 0 {
            self.keyspace_mut().events.list.clear();
            return;
        }
        // A synchronous primary can hold back an event only if its write is in the log.
        if N::is_synchronous_primary(self) && self.is_inside() {
            let mut events = std::mem::take(&mut self.keyspace_mut().events.list);
            return self.pubsub_mut().unlogged_events.append(&mut events);
        }
        let classes = self.keyspace().settings.notify;
        for event in std::mem::take(&mut self.keyspace_mut().events.list) {
            let KeyEvent { database, name, key } = event;
            if classes.contains(EventClasses::KEYSPACE) {
                let mut channel = format!("__keyspace@{database}__:").into_bytes();
                channel.extend_from_slice(&key);
                self.publish_at_home(channel, name.as_bytes());
            }
            if classes.contains(EventClasses::KEYEVENT) {
                let channel = format!("__keyevent@{database}__:{name}").into_bytes();
                self.publish_at_home(channel, &key);
            }
        }
    }

    /// Publishes the keyspace events that have waited for a task's writes to be logged. They
    /// belong to the task that is unlocking, because a task that writes and then awaits must hold
    /// all stripes, or keep its events meanwhile.
    pub(crate) fn publish_logged_events(&mut self) {
        let events = std::mem::take(&mut self.pubsub_mut().unlogged_events);
        self.publish_events(events);
    }

    pub(crate) fn unlogged_events_mut(&mut self) -> &mut Vec<KeyEvent> {
        &mut self.pubsub_mut().unlogged_events
    }

    /// Tells the node which of this worker's clients have received an event on `channel`.
    #[cold]
    pub(super) fn report_event_receivers(&mut self, home: usize, channel: &[u8]) {
        let subscribers = &self.pubsub().subscribers;
        let by_name = subscribers.receivers(SubscriptionKind::Channel, channel, home);
        let by_pattern = subscribers.matching(channel, home).flat_map(|(_, listeners)| listeners);
        for subscriber in by_name.chain(by_pattern).collect::<Vec<_>>() {
            N::on_key_event(self, Token(subscriber.0));
        }
    }

    /// Runs `work`, a part of a transaction or script, and returns its keyspace events instead of
    /// publishing them. The caller publishes them when the whole unit is complete.
    pub(crate) fn collect_key_events(
        &mut self,
        work: impl FnOnce(&mut Worker<N>),
    ) -> Vec<KeyEvent> {
        self.pubsub_mut().collects_events = true;
        work(self);
        self.pubsub_mut().collects_events = false;
        std::mem::take(&mut self.keyspace_mut().events.list)
    }

    fn publish_at_home(&mut self, channel: Vec<u8>, message: &[u8]) {
        if self.server().workers() == 1 {
            self.publish(SubscriptionKind::Channel, &channel, message);
            return;
        }
        let stamp = self.shared().event_stamps.fetch_add(1, Relaxed);
        let home = home_of(&channel, self.server().workers());
        let queued = self.enter_backlog(&channel, message);
        self.pubsub_mut().are_events_backlogged |= self.is_publishing_backlogged();
        let event = StampedEvent { stamp, channel, message: message.into(), queued };
        self.post(home, move |worker| worker.pubsub_mut().events.push(event));
    }

    /// Publishes the keyspace events that were sent to this worker, which routes their channels, in
    /// sequence order. Does nothing if the mailbox was not `drained` and only few are pending,
    /// because earlier events may still be in it.
    #[cold]
    pub(crate) fn publish_stamped_events(&mut self, drained: bool) {
        if !drained && self.pubsub().events.len() < EVENTS_MAX {
            return;
        }
        let mut events = std::mem::take(&mut self.pubsub_mut().events);
        events.sort_unstable_by_key(|event| event.stamp);
        for event in events.drain(..) {
            self.publish(SubscriptionKind::Channel, &event.channel, &event.message);
            self.leave_backlog(event.queued);
        }
        self.pubsub_mut().events = events;
    }
}

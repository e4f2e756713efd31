//! Publishes keyspace events in the order in which they happened.
//!
//! A worker puts each event straight into the mailboxes of the workers that have subscribers for it,
//! including its own. If one event caused another, for example through a client's next command, the
//! cause is in those mailboxes first. An event is sent under a lock, so that all workers see the
//! same order. An event without subscribers touches nothing that is shared.
//!
//! Source: redis.io, "Redis keyspace notifications".

use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::clients::pubsub::{ALL_HOMES, SubscriptionKind};
use ringfort_core::keyspace::notify::{EventClasses, KeyEvent};
use ringfort_net::Token;
use ringfort_server::{Message, lock};

use crate::node::Node;
use crate::worker::Worker;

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
            let (KeyEvent { database, name, key }, mut digits) = (event, itoa::Buffer::new());
            let (database, name) = (digits.format(database).as_bytes(), name.as_bytes());
            if classes.contains(EventClasses::KEYSPACE) {
                self.route_event(&[b"__keyspace@", database, b"__:", &key].concat(), name);
            }
            if classes.contains(EventClasses::KEYEVENT) {
                self.route_event(&[b"__keyevent@", database, b"__:", name].concat(), &key);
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

    fn route_event(&mut self, channel: &[u8], message: &[u8]) {
        const KIND: SubscriptionKind = SubscriptionKind::Channel;
        if self.server().workers() == 1 {
            self.publish(KIND, channel, message);
            return;
        }
        self.stats_mut().pubsub_messages += 1;
        let receivers = self.pubsub().directory.audience(KIND, channel).workers;
        if receivers.is_empty() {
            return;
        }
        let references = std::iter::repeat_n(
            self.queue_message(ALL_HOMES, KIND, channel, message),
            receivers.len(),
        );
        self.pubsub_mut().are_events_backlogged |= self.is_publishing_backlogged();
        // As before any message, so that no client learns of a write that is not logged.
        self.publish_propagated();
        let (shared, mailbox) = self.shared_and_mailbox();
        let _order = lock(&shared.event_order);
        for (to, event) in receivers.iter().zip(references) {
            mailbox.send(to, Message::post(move |worker: &mut Self| worker.deliver_queued(event)));
        }
    }
}

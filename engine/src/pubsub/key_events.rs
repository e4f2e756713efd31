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
    /// Publishes this worker's pending keyspace events, oldest first, unless they belong to an
    /// unfinished unit.
    #[inline]
    pub(crate) fn publish_key_events(&mut self) {
        if !self.keyspace().events.list.is_empty() && !self.is_inside() {
            self.route_key_events();
        }
    }

    fn route_key_events(&mut self) {
        // Many nodes have events enabled but no subscribers. An event then costs only its record
        // and this check.
        if self.shared().subscriptions.load(Relaxed) == 0 {
            self.keyspace_mut().events.list.clear();
            return;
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

//! The keyspace events and messages that commands cause, which leave after their writes are logged.
//!
//! A single command's events leave when it ends. A transaction or script holds its events and
//! messages until its commit. They then leave together, in the order in which they happened. An
//! event without subscribers touches nothing that is shared.
//!
//! Source: redis.io, "Redis keyspace notifications".

use std::rc::Rc;
use std::sync::Arc;

use ringfort_commands::table::Command;
use ringfort_core::clients::pubsub::{HeldMessage, Publication};
use ringfort_core::keyspace::notify::KeyEvent;

use super::published_kind;
use crate::node::Node;
use crate::worker::Worker;

impl<N: Node> Worker<N> {
    /// Publishes this worker's pending keyspace events, oldest first, unless they belong to an
    /// unfinished unit.
    #[inline]
    pub(crate) fn publish_key_events(&mut self) {
        if !self.keyspace().events.list.is_empty() && !self.is_inside() {
            self.send_key_events();
        }
    }

    fn send_key_events(&mut self) {
        let mut events = std::mem::take(&mut self.keyspace_mut().events.list);
        let mut publications = Vec::new();
        self.address_events(&events, &mut publications);
        events.clear();
        self.keyspace_mut().events.list = events;
        if !publications.is_empty() {
            // No client may learn of a write that is not logged. A single worker logs before it
            // sends any output.
            if self.server().workers() > 1 {
                self.publish_propagated();
            }
            self.send_messages(publications);
        }
    }

    /// Adds the messages for those of `events` that have subscribers to `publications`.
    fn address_events(&self, events: &[KeyEvent], publications: &mut Vec<Arc<Publication>>) {
        if events.is_empty() {
            return;
        }
        let subscriptions = self.pubsub().directory.event_subscriptions(self.server().id());
        // Many nodes have events enabled but no subscribers.
        if subscriptions.is_empty() {
            return;
        }
        let classes = self.keyspace().settings.notify;
        let mut address = |channel: &[&[u8]], message: &[u8]| {
            let channel = channel.concat();
            let audience = subscriptions.audience(&channel);
            if audience.counted.receivers > 0 {
                publications.push(audience.address(message, true));
            }
        };
        for event in events {
            event.for_each_message(classes, &mut address);
        }
    }

    /// Runs PUBLISH or SPUBLISH as part of the running unit, and returns the number of receivers.
    pub(crate) fn hold_message(&mut self, command: &Command, database: usize) -> usize {
        let channel = &command.args[1];
        let directory = self.pubsub().directory();
        let (mut audience, guard) =
            directory.count(self.server().id(), published_kind(command), channel);
        let mut earlier =
            self.keyspace().events.messages().iter().map(|(_, held)| &held.publication);
        if earlier.clone().next().is_some_and(|first| first.version != audience.version) {
            audience = earlier.find_map(|earlier| audience.of_earlier(earlier)).unwrap_or(audience);
        }
        let is_needed = audience.counted.receivers > 0 || self.is_clustered();
        let publication = audience.address(if is_needed { &command.args[2] } else { b"" }, true);
        let held = directory.hold(guard, publication);
        self.keyspace_mut().events.push_message(held);
        // The cluster bus also delivers the message to replicas.
        if !self.is_clustered() {
            self.keyspace_mut().propagated.verbatim(database, &command.args);
        }
        audience.counted.receivers
    }

    /// Sends a unit's `messages` among its `events`, after `log` has logged its writes.
    pub(crate) fn send_held(
        &mut self,
        events: &[KeyEvent],
        messages: Vec<(usize, HeldMessage)>,
        log: impl FnOnce(&mut Self),
    ) {
        let mut publications = Vec::new();
        let mut addressed = 0;
        for (earlier, held) in &messages {
            let earlier = events.len().min(*earlier);
            self.address_events(&events[addressed..earlier], &mut publications);
            addressed = earlier;
            publications.push(Arc::clone(&held.publication));
        }
        self.address_events(&events[addressed..], &mut publications);

        let published = || messages.iter().map(|(_, held)| &held.publication);
        let directory = Rc::clone(&self.pubsub().directory);
        let guards = directory.lock_channels(published().map(|publication| &*publication.channel));
        let has_receivers = publications.iter().any(|publication| !publication.workers.is_empty());
        let needs_order =
            has_receivers && self.server().workers() > 1 && self.shared().log.is_active();
        let _order = needs_order.then(|| directory.lock_order());
        log(self);
        if self.is_clustered() {
            for publication in published() {
                N::publish_on_bus(
                    self,
                    publication.kind,
                    &publication.channel,
                    &publication.message,
                );
            }
            self.pubsub_mut().are_events_backlogged |= self.is_publishing_backlogged();
        }
        self.send_messages(publications);
        drop(guards);
    }
}

//! Keyspace events, published as messages in the order in which they happened.
//!
//! Commands do not wait for the homes of their events' channels, and one home may get events of several cores. So each event is
//! stamped with the node's next number when it is published, and a home sorts its events by these numbers. It publishes them only
//! after it has found its mailbox empty. An event that was caused by an earlier one, say by the next command of a
//! client that got its reply, has a higher number, and the earlier one is in the mailbox by then.
//!
//! Source: redis.io, "Redis keyspace notifications".

use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::clients::pubsub::Kind;
use ringfort_core::keyspace::notify::{Classes, KeyEvent};
use ringfort_server::Role;

use super::home::home_of;
use crate::data::core::Core;

/// An event on its way to the home of its channel.
#[derive(Debug)]
pub struct StampedEvent {
    stamp: u64,
    channel: Vec<u8>,
    message: Box<[u8]>,
}

/// A home whose mailbox is never empty publishes when it has this many events.
const EVENTS_MAX: usize = 10_000;

impl Core {
    /// Publishes the keyspace events that commands left behind, oldest first.
    pub fn publish_key_events(&mut self) {
        if self.pubsub.collects_events {
            return;
        }
        // Many nodes have events switched on and no subscribers. Then an event costs its record and this look.
        if self.shared.subscriptions.load(Relaxed) == 0 {
            self.shard.events.list.clear();
            return;
        }
        let classes = self.shard.settings.notify;
        for event in std::mem::take(&mut self.shard.events.list) {
            let KeyEvent { database, name, key } = event;
            if classes.has(Classes::KEYSPACE) {
                let mut channel = format!("__keyspace@{database}__:").into_bytes();
                channel.extend_from_slice(&key);
                self.publish_at_home(channel, name.as_bytes());
            }
            if classes.has(Classes::KEYEVENT) {
                let channel = format!("__keyevent@{database}__:{name}").into_bytes();
                self.publish_at_home(channel, &key);
            }
        }
    }

    /// Runs a part of something larger, such as a transaction or a script, and returns its events instead of publishing them. The
    /// caller publishes all of them when the whole is complete.
    pub fn collect_key_events(&mut self, work: impl FnOnce(&mut Core)) -> Vec<KeyEvent> {
        self.pubsub.collects_events = true;
        work(self);
        self.pubsub.collects_events = false;
        std::mem::take(&mut self.shard.events.list)
    }

    fn publish_at_home(&mut self, channel: Vec<u8>, message: &[u8]) {
        if self.server.cores == 1 {
            self.publish(Kind::Channel, &channel, message);
            return;
        }
        let stamp = self.shared.event_stamps.fetch_add(1, Relaxed);
        let home = home_of(&channel, self.server.cores);
        let event = StampedEvent { stamp, channel, message: message.into() };
        self.post(home, move |core| core.pubsub.events.push(event));
    }

    /// Publishes the events that have come to this home. `drained`: the mailbox was emptied.
    #[cold]
    pub fn publish_stamped_events(&mut self, drained: bool) {
        if !drained && self.pubsub.events.len() < EVENTS_MAX {
            return;
        }
        let mut events = std::mem::take(&mut self.pubsub.events);
        events.sort_unstable_by_key(|event| event.stamp);
        for event in &events {
            self.publish(Kind::Channel, &event.channel, &event.message);
        }
        events.clear();
        self.pubsub.events = events;
    }
}

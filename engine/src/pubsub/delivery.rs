//! Passes messages through the workers' inboxes to their subscribers.

use std::sync::Arc;

use ringfort_core::clients::pubsub::{Publication, SubscriptionKind, Version};
use ringfort_net::Token;
use ringfort_server::{Message, Scheduler, subscribe};

use crate::node::Node;
use crate::worker::Worker;

/// The most messages that a worker delivers in one iteration, unless a client must have them all.
const MESSAGES_PER_ITERATION: usize = 1024;

impl<N: Node> Worker<N> {
    /// Sends `publications` to their workers, together and in order.
    pub(super) fn send_messages(&mut self, mut publications: Vec<Arc<Publication>>) {
        publications.retain(|publication| !publication.workers.is_empty());
        if publications.is_empty() {
            return;
        }
        if self.server().workers() == 1 {
            for publication in publications {
                self.deliver(
                    publication.version,
                    publication.kind,
                    &publication.channel,
                    &publication.message,
                    publication.follows_write,
                );
            }
            return;
        }
        let bytes = publications.iter().map(|publication| publication.bytes()).sum();
        self.shared().message_backlog.add(bytes);
        self.pubsub_mut().are_events_backlogged |= self.is_publishing_backlogged();
        let here = self.server().id();
        self.pubsub_mut().has_mail |=
            publications.iter().any(|publication| publication.workers.contains(here));
        let idle = self.pubsub().directory.send(publications);
        for to in idle.iter().filter(|to| *to != here) {
            let notify = |worker: &mut Self| worker.pubsub_mut().has_mail = true;
            self.send(to, Message::post(notify));
        }
    }

    /// Delivers a part of this worker's inbox. Runs in every event loop iteration.
    #[inline]
    pub(crate) fn deliver_some_messages(&mut self) {
        if self.pubsub().has_mail {
            self.empty_inbox(MESSAGES_PER_ITERATION);
        }
    }

    /// Delivers every message that has been sent to this worker so far.
    pub fn deliver_all_messages(&mut self) {
        if self.server().workers() > 1 {
            self.empty_inbox(usize::MAX);
        }
    }

    fn empty_inbox(&mut self, max: usize) {
        let (publications, has_more) = self.pubsub().directory.receive(self.server().id(), max);
        self.pubsub_mut().has_mail = has_more;
        let mut bytes = 0;
        for publication in publications {
            self.deliver(
                publication.version,
                publication.kind,
                &publication.channel,
                &publication.message,
                publication.follows_write,
            );
            if publication.note_delivered() {
                bytes += publication.bytes();
            }
        }
        if bytes > 0 {
            self.leave_backlog(bytes);
        }
    }

    /// Delivers a message to those of this worker's subscribers that were counted at `version`.
    pub(super) fn deliver(
        &mut self,
        version: Version,
        kind: SubscriptionKind,
        channel: &[u8],
        message: &[u8],
        follows_write: bool,
    ) {
        let (pubsub, server) = self.pubsub_and_server();
        subscribe::deliver(server, &pubsub.subscribers, version, kind, channel, message);
        if follows_write && N::holds_messages(self) {
            self.report_receivers(version, kind, channel);
        }
    }

    /// Tells the node which of this worker's clients have received a message on `channel`.
    #[cold]
    fn report_receivers(&mut self, version: Version, kind: SubscriptionKind, channel: &[u8]) {
        let subscribers = &self.pubsub().subscribers;
        let mut receivers: Vec<_> = subscribers.receivers(kind, channel, version).collect();
        if kind == SubscriptionKind::Channel {
            receivers
                .extend(subscribers.matching(channel, version).flat_map(|(_, clients)| clients));
        }
        for subscriber in receivers {
            N::hold_message(self, Token(subscriber.0));
        }
    }
}

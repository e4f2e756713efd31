//! Pub/sub message routing between workers.
//!
//! A message goes from the publisher's worker to the channel's *home* worker, and from there once
//! to every worker with subscribers, which encodes it once per protocol. The registries and
//! ordering rules are in [`ringfort_core::clients::pubsub`]; SUBSCRIBE and related commands belong
//! to the node.

mod backlog;
mod home;
mod key_events;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

pub use backlog::{MESSAGE_OVERHEAD_BYTES, MessageBacklog};
pub use home::{by_home, home_of, homes_of};
use ringfort_commands::table::{Command, NodeCommand};
use ringfort_core::clients::pubsub::{ChannelDirectory, Subscribers, SubscriptionKind};
use ringfort_core::tracking::InFlightBytes;
use ringfort_resp::args::Args;
use ringfort_server::session::ReplyMode;
use ringfort_server::{ConnectionId, Flow, Role, Scheduler, subscribe};

use crate::node::Node;
use crate::worker::{Connection, Worker};

/// One worker's subscription registries.
#[derive(Debug, Default)]
pub struct PubSub {
    pub directory: ChannelDirectory,
    pub subscribers: Subscribers,
    /// The connections that wait for room in the [`MessageBacklog`].
    backlogged: Vec<ConnectionId>,
    are_events_backlogged: bool,
}

/// One worker's pub/sub statistics for INFO. Channel counts are summed over workers; the pattern
/// count is the same on all.
#[derive(Clone, Copy, Debug, Default)]
pub struct PubSubFigures {
    pub channels: usize,
    pub patterns: usize,
    pub shard_channels: usize,
    pub clients: usize,
}

impl PubSubFigures {
    /// Adds another worker's pub/sub channel and client counts. The pattern count is the same on
    /// all workers, so it is copied.
    pub fn add(&mut self, other: &PubSubFigures) {
        self.channels += other.channels;
        self.patterns = other.patterns;
        self.shard_channels += other.shard_channels;
        self.clients += other.clients;
    }
}

/// A pub/sub message, sent from the worker that routes its channel to a worker with subscribers.
struct Published {
    home: usize,
    kind: SubscriptionKind,
    channel: Box<[u8]>,
    message: Box<[u8]>,
    queued: InFlightBytes,
}

impl PubSub {
    /// Returns whether this worker's last keyspace event has found the [`MessageBacklog`] full.
    #[inline]
    pub(crate) fn are_events_backlogged(&self) -> bool {
        self.are_events_backlogged
    }

    pub fn figures(&self) -> PubSubFigures {
        PubSubFigures {
            channels: self.directory.len(SubscriptionKind::Channel),
            patterns: self.directory.len(SubscriptionKind::Pattern),
            shard_channels: self.directory.len(SubscriptionKind::ShardChannel),
            clients: self.subscribers.clients(),
        }
    }
}

/// Returns the channel kind that PUBLISH or SPUBLISH publishes to.
pub fn published_kind(which: NodeCommand) -> SubscriptionKind {
    if which == NodeCommand::Spublish {
        SubscriptionKind::ShardChannel
    } else {
        SubscriptionKind::Channel
    }
}

impl<N: Node> Worker<N> {
    /// Runs PUBLISH or SPUBLISH (`which`) on this worker and replies, or makes the connection wait
    /// under backpressure. Returns `None`, without running it, if another worker routes the
    /// channel's messages.
    pub(crate) fn publish_here(
        &mut self,
        index: ConnectionId,
        connection: &mut Connection<N>,
        which: NodeCommand,
        command: &Command,
    ) -> Option<Flow> {
        let (kind, args) = (published_kind(which), &command.args);
        if home_of(&args[1], self.server().workers()) != self.server().id() {
            return None;
        }
        if kind == SubscriptionKind::ShardChannel
            && let Err(error) =
                self.check_channels(std::iter::once(&args[1]), connection.session().caller)
        {
            return Some(self.reject(connection, command.spec, error));
        }
        if self.is_publishing_backlogged() {
            return Some(self.wait_for_backlog(index));
        }
        self.server_mut().feed_monitors(connection, command);
        let receivers = self.publish_command(kind, args);
        let reply_start = connection.reply_buffer().len();
        connection.reply().int(receivers as i64);
        let reply_bytes = connection.reply_buffer().len() - reply_start;
        self.count_answered(command, connection.id(), false, reply_bytes);
        // A publisher that is also subscribed gets its message after the reply. With replies turned
        // off it gets the message later, after the reply has been discarded.
        if self.server().connections().has_deferred_pushes()
            && connection.session().reply_mode == ReplyMode::On
        {
            self.server_mut().connections_mut().deliver_deferred_pushes(index, connection);
        }
        Some(Flow::Next)
    }

    /// Runs PUBLISH or SPUBLISH: delivers the message, forwards it to the replicas or the cluster
    /// bus, and returns the number of receivers on this node. Call this on the worker that routes
    /// the channel. It touches no key, so it needs no lock and is propagated immediately.
    pub fn publish_command(&mut self, kind: SubscriptionKind, args: &Args) -> usize {
        N::forward_published(self, kind, args);
        self.publish(kind, &args[1], &args[2])
    }

    /// Delivers a pub/sub message to its subscribers on all workers of this node, and returns their
    /// number. Call this on the worker that routes the channel (its home).
    pub fn publish(&mut self, kind: SubscriptionKind, channel: &[u8], message: &[u8]) -> usize {
        let audience = self.pubsub().directory.audience(kind, channel);
        self.stats_mut().pubsub_messages += 1;
        if audience.receivers == 0 {
            return 0;
        }
        let (home, here) = (self.server().id(), audience.workers.contains(self.server().id()));
        let others = audience.workers.len() - usize::from(here);
        if others > 0 {
            let references =
                std::iter::repeat_n(self.queue_message(home, kind, channel, message), others);
            for (to, published) in audience.workers.iter().filter(|to| *to != home).zip(references)
            {
                self.post(to, move |worker| worker.deliver_queued(published));
            }
        }
        if here {
            self.deliver_published(home, kind, channel, message);
        }
        audience.receivers
    }

    /// Copies a message from `home`. It is in the backlog until its last reference has
    /// been passed to [`Worker::deliver_queued`].
    fn queue_message(
        &self,
        home: usize,
        kind: SubscriptionKind,
        channel: &[u8],
        message: &[u8],
    ) -> Arc<Published> {
        let queued = self.enter_backlog(channel, message);
        Arc::new(Published { home, kind, channel: channel.into(), message: message.into(), queued })
    }

    fn deliver_queued(&mut self, published: Arc<Published>) {
        let Published { home, kind, channel, message, .. } = &*published;
        self.deliver_published(*home, *kind, channel, message);
        if let Some(last) = Arc::into_inner(published) {
            self.leave_backlog(last.queued);
        }
    }

    /// Delivers a pub/sub message, routed by worker `home`, to this worker's subscribers.
    fn deliver_published(
        &mut self,
        home: usize,
        kind: SubscriptionKind,
        channel: &[u8],
        message: &[u8],
    ) {
        let (pubsub, server) = self.pubsub_and_server();
        subscribe::deliver(server, &pubsub.subscribers, home, kind, channel, message);
        if N::is_synchronous_primary(self) && channel.starts_with(b"__key") {
            self.report_event_receivers(home, channel);
        }
    }

    /// Ends all subscriptions of a connection that is closed or reset.
    pub(crate) fn forget_subscriptions(&mut self, connection: &mut Connection<N>) {
        let session = connection.session_mut();
        if session.subscriptions + session.shard_subscriptions == 0 {
            return;
        }
        self.shared().subscriptions.fetch_sub(session.subscriptions, Relaxed);
        (session.subscriptions, session.shard_subscriptions, session.patterns) = (0, 0, 0);
        (session.subscription_bytes, session.caller.is_subscriber) = (0, false);
        for (kind, names) in self.pubsub_mut().subscribers.forget(connection.subscriber()) {
            let names: Vec<Box<[u8]>> = names.iter().map(|name| (**name).into()).collect();
            let from = self.server().id();
            for (home, names) in home::by_home(kind, names, self.server().workers()) {
                self.post(home, move |worker| {
                    for name in names.iter() {
                        worker.pubsub_mut().directory.remove(kind, name, from);
                    }
                });
            }
        }
    }
}

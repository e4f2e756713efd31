//! Publishing: PUBLISH, SPUBLISH and keyspace events.
//!
//! A message goes from the publisher's worker into the inbox of every worker with subscribers,
//! which encodes it once per protocol. The registries and ordering rules are in
//! [`ringfort_core::clients::pubsub`]; SUBSCRIBE and related commands belong to the node.

mod backlog;
mod delivery;
mod effects;
mod unsubscribe;

use std::rc::Rc;
use std::sync::Arc;

pub use backlog::MessageBacklog;
use ringfort_commands::table::{Command, Handler, NodeCommand};
use ringfort_core::clients::pubsub::{Directory, Subscribers, SubscriptionKind};
use ringfort_server::session::ReplyMode;
use ringfort_server::{ConnectionId, Flow, Role};
pub use unsubscribe::until_sent;

use crate::node::Node;
use crate::worker::{Connection, Worker};

/// One worker's part in pub/sub.
pub struct PubSub {
    /// Cloning the `Arc` would write to a counter that all workers use, so it is wrapped in an
    /// `Rc`.
    #[expect(clippy::redundant_allocation)]
    directory: Rc<Arc<Directory>>,
    pub subscribers: Subscribers,
    /// Whether the worker's inbox may have messages.
    has_mail: bool,
    are_events_backlogged: bool,
}

/// The node's numbers of subscribed names, for INFO.
#[derive(Clone, Copy, Debug, Default)]
pub struct PubSubFigures {
    pub channels: usize,
    pub patterns: usize,
    pub shard_channels: usize,
}

impl PubSub {
    pub(crate) fn new(directory: Arc<Directory>, workers: usize) -> PubSub {
        PubSub {
            directory: Rc::new(directory),
            subscribers: Subscribers::for_workers(workers),
            has_mail: false,
            are_events_backlogged: false,
        }
    }

    #[inline]
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Returns whether this worker's last events or messages have found the [`MessageBacklog`]
    /// full.
    #[inline]
    pub(crate) fn are_events_backlogged(&self) -> bool {
        self.are_events_backlogged
    }

    #[inline]
    pub(crate) fn has_mail(&self) -> bool {
        self.has_mail
    }
}

/// Returns the kind of channel that PUBLISH or SPUBLISH publishes to.
fn published_kind(command: &Command) -> SubscriptionKind {
    match command.spec.handler {
        Handler::Node(NodeCommand::Spublish) => SubscriptionKind::ShardChannel,
        _ => SubscriptionKind::Channel,
    }
}

impl<N: Node> Worker<N> {
    /// Runs a connection's PUBLISH or SPUBLISH and replies, or makes the connection wait under
    /// backpressure. It touches no key, so it needs no stripe.
    pub(crate) fn run_publish(
        &mut self,
        index: ConnectionId,
        connection: &mut Connection<N>,
        command: &Command,
    ) -> Flow {
        let kind = published_kind(command);
        let args = &command.args;
        if kind == SubscriptionKind::ShardChannel
            && let Err(error) =
                self.check_channels(std::iter::once(&args[1]), connection.session().caller)
        {
            return self.reject(connection, command.spec, error);
        }
        if self.is_publishing_backlogged() {
            return self.wait_for_backlog(index);
        }
        self.server_mut().feed_monitors(connection, command);
        let forward = |worker: &mut Self| N::forward_published(worker, kind, args);
        let receivers =
            self.publish(kind, &args[1], &args[2], connection.awaits_acknowledgement(), forward);
        let client = connection.id();
        self.answer_publish(connection, command, client, receivers);
        self.deliver_to_subscriber(index, connection);
        Flow::Next
    }

    /// Publishes the message of a PUBLISH or SPUBLISH from a primary's stream.
    pub(crate) fn apply_publish(&mut self, command: &Command, client: u64) {
        self.server_mut().clock_mut().start_timing();
        self.publish(published_kind(command), &command.args[1], &command.args[2], false, |_| {});
        self.count_command(command, client, false);
    }

    /// Replies to a PUBLISH or SPUBLISH of `client`, and counts the command.
    pub(crate) fn answer_publish(
        &mut self,
        connection: &mut Connection<N>,
        command: &Command,
        client: u64,
        receivers: usize,
    ) {
        let reply_start = connection.reply_buffer().len();
        connection.reply().int(receivers as i64);
        let reply_bytes = connection.reply_buffer().len() - reply_start;
        self.count_answered(command, client, false, reply_bytes);
    }

    /// Appends the messages that have been sent to a subscriber to its output. With replies turned
    /// off it gets them later, after the reply has been discarded.
    #[inline]
    pub(crate) fn deliver_to_subscriber(
        &mut self,
        index: ConnectionId,
        connection: &mut Connection<N>,
    ) {
        if !connection.is_subscriber() {
            return;
        }
        self.deliver_all_messages();
        N::on_messages_appended(self, connection);
        if connection.session().reply_mode == ReplyMode::On {
            self.server_mut().connections_mut().deliver_deferred_pushes(index, connection);
        }
    }

    /// Sends a message to its subscribers on this node, and returns their number. `forward` passes
    /// it on to other nodes, whose subscribers then see the channel's messages in the same order.
    /// `follows_write` says whether the publisher has a write whose reply is not sent yet.
    pub fn publish(
        &mut self,
        kind: SubscriptionKind,
        channel: &[u8],
        message: &[u8],
        follows_write: bool,
        forward: impl FnOnce(&mut Self),
    ) -> usize {
        let directory = Rc::clone(&self.pubsub().directory);
        let (audience, guard) = directory.count(self.server().id(), kind, channel);
        forward(self);
        let workers = audience.counted.workers;
        if workers.len() == 1 && workers.contains(self.server().id()) {
            // No other worker sees the order, so the message needs no copy.
            self.deliver_all_messages();
            drop(guard);
            self.deliver(audience.version, kind, channel, message, follows_write);
        } else if !workers.is_empty() {
            self.send_messages(vec![audience.address(message, follows_write)]);
        }
        audience.counted.receivers
    }

    pub fn pubsub_figures(&self) -> PubSubFigures {
        let mut figures = PubSubFigures::default();
        self.pubsub().directory.visit_counts(self.server().id(), |counts| {
            figures.channels += counts.names(SubscriptionKind::Channel).len();
            figures.patterns += counts.names(SubscriptionKind::Pattern).len();
            figures.shard_channels += counts.names(SubscriptionKind::ShardChannel).len();
        });
        figures
    }
}

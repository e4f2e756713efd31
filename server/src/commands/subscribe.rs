//! The connection side of pub/sub on one worker: confirming subscriptions and delivering messages.

use ringfort_core::clients::pubsub::{Subscriber, Subscribers, SubscriptionKind, Version};
use ringfort_net::Token;
use ringfort_resp::Reply;

use crate::access::may_listen;
use crate::connection::push::Push;
use crate::connection::state::Connection;
pub use crate::connection::subscription::Change;
use crate::connection::subscription::word;
use crate::role::operations::Role;
use crate::role::server::Server;

/// Subscribes the connection to the channels or patterns in `names`, or unsubscribes it, on this
/// worker. Returns the encoded confirmations and the names whose subscription actually changed.
/// After an unsubscription, the caller must [stop the delivery](Subscribers::stop_delivery).
pub fn register<R: Role>(
    subscribers: &mut Subscribers,
    connection: &mut Connection<R>,
    kind: SubscriptionKind,
    change: Change,
    names: &[Box<[u8]>],
) -> (Vec<u8>, Vec<Box<[u8]>>) {
    let mut confirmation = Vec::new();
    let mut reply = Reply::new(&mut confirmation, connection.session().protocol);
    let mut changed = Vec::new();
    let mut confirm = |connection: &Connection<R>, name: Option<&[u8]>| {
        let session = connection.session();
        reply.push(3);
        reply.text(word(kind, change));
        reply.or_null(name, Reply::bulk);
        reply.int(match kind {
            SubscriptionKind::ShardChannel => session.shard_subscriptions,
            SubscriptionKind::Channel | SubscriptionKind::Pattern => session.subscriptions,
        } as i64);
    };
    if names.is_empty() {
        confirm(connection, None);
    }
    let subscriber = connection.subscriber();
    for name in names {
        // The user's permissions may have changed since the command was admitted. A closing
        // connection gets no messages.
        if change == Change::Join && !may_listen(connection.session(), kind, name) {
            connection.close_after_reply();
        }
        let changes = match change {
            Change::Join => subscribers.join(subscriber, kind, name),
            Change::Leave => subscribers.leave(subscriber, kind, name),
        };
        if changes {
            changed.push(name.clone());
            count(connection, kind, change, subscribers.bytes_of(kind, name));
        }
        confirm(connection, Some(name));
    }
    (confirmation, changed)
}

/// Returns the `given` channel or pattern names or, if there are none, all of the client's
/// subscriptions of this kind, as for a bare UNSUBSCRIBE.
pub fn names<'a>(
    subscribers: &Subscribers,
    subscriber: Subscriber,
    kind: SubscriptionKind,
    given: impl ExactSizeIterator<Item = &'a [u8]>,
) -> Vec<Box<[u8]>> {
    if given.len() > 0 {
        return given.map(Into::into).collect();
    }
    let own = subscribers.names_of(subscriber, kind);
    own.iter().map(|name| (**name).into()).collect()
}

fn count<R: Role>(
    connection: &mut Connection<R>,
    kind: SubscriptionKind,
    change: Change,
    bytes: usize,
) {
    let session = connection.session_mut();
    match change {
        Change::Join => session.registry_bytes += bytes,
        Change::Leave => session.registry_bytes -= bytes,
    }
    let apply = |count: &mut usize| match change {
        Change::Join => *count += 1,
        Change::Leave => *count -= 1,
    };
    match kind {
        SubscriptionKind::ShardChannel => apply(&mut session.shard_subscriptions),
        SubscriptionKind::Channel => apply(&mut session.subscriptions),
        SubscriptionKind::Pattern => {
            apply(&mut session.subscriptions);
            apply(&mut session.patterns);
        }
    }
    session.caller.is_subscriber = session.subscriptions + session.shard_subscriptions > 0;
}

/// Delivers a pub/sub message of this `version` to this worker's subscribers of the channel and of
/// matching patterns.
pub fn deliver<R: Role>(
    server: &mut Server<R>,
    subscribers: &Subscribers,
    version: Version,
    kind: SubscriptionKind,
    channel: &[u8],
    message: &[u8],
) {
    let mut push = Push::by_name(kind, channel, message);
    for subscriber in subscribers.receivers(kind, channel, version) {
        server.connections_mut().push(Token(subscriber.0), &mut push);
    }
    if kind == SubscriptionKind::Channel {
        for (pattern, listeners) in subscribers.matching(channel, version) {
            let mut push = Push::by_pattern(pattern, channel, message);
            listeners.for_each(|subscriber| {
                server.connections_mut().push(Token(subscriber.0), &mut push)
            });
        }
    }
}

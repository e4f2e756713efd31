//! Ends subscriptions without losing a message for which the client has been counted as a receiver.

use std::future::poll_fn;
use std::task::{Context, Waker};

use ringfort_core::clients::pubsub::{Name, Subscriber, SubscriptionKind, Version};
use ringfort_server::{ConnectionId, Flow, Scheduler, Wait};

use crate::node::Node;
use crate::worker::{Connection, Worker, WorkerHandle};

/// A subscription that the directory no longer counts from `version` on.
struct Ended {
    kind: SubscriptionKind,
    name: Name,
    version: Version,
}

/// Waits until the units that published to `name` before `version` have sent their messages.
pub async fn until_sent<N: Node>(
    worker: &WorkerHandle<N>,
    kind: SubscriptionKind,
    name: &[u8],
    version: Version,
) {
    let poll = |context: &mut Context| {
        worker.borrow().pubsub().directory.poll_sent(kind, name, version, context.waker())
    };
    poll_fn(poll).await;
}

impl<N: Node> Worker<N> {
    /// Stops counting a client that sends QUIT or RESET as a receiver. Makes the command wait if an
    /// unfinished unit has counted it already.
    pub(crate) fn wait_for_last_messages(
        &mut self,
        index: ConnectionId,
        connection: &Connection<N>,
    ) -> Option<Flow> {
        let mut ended = Vec::new();
        self.stop_counting(connection.subscriber(), |subscription| ended.push(subscription));
        let directory = &self.pubsub().directory;
        ended.retain(|Ended { kind, name, version }| {
            directory.poll_sent(*kind, name, *version, Waker::noop()).is_pending()
        });
        if ended.is_empty() {
            return None;
        }
        let handle = self.task_handle();
        let all_sent = async move {
            for Ended { kind, name, version } in ended {
                until_sent(&handle, kind, &name, version).await;
            }
        };
        Some(self.server_mut().suspend(index, Wait::Backlog, all_sent))
    }

    /// Does [`Worker::end_subscription`] for all of a client's subscriptions.
    fn stop_counting(&mut self, subscriber: Subscriber, mut on_ended: impl FnMut(Ended)) {
        use SubscriptionKind::{Channel, Pattern, ShardChannel};
        for kind in [Channel, Pattern, ShardChannel] {
            for name in self.pubsub().subscribers.names_of(subscriber, kind) {
                let version = self.end_subscription(subscriber, kind, &name);
                on_ended(Ended { kind, name, version });
            }
        }
    }

    /// Removes a subscription from the directory, unless that has happened already, and returns the
    /// version at which it ended. The client keeps receiving earlier messages.
    pub fn end_subscription(
        &mut self,
        subscriber: Subscriber,
        kind: SubscriptionKind,
        name: &[u8],
    ) -> Version {
        let worker = self.server().id();
        let pubsub = self.pubsub_mut();
        let versions = pubsub.subscribers.versions_mut(subscriber, kind, name);
        let versions = versions.expect("the client subscribes to it");
        if versions.end == Version::NEVER {
            versions.end = pubsub.directory.remove(kind, name, worker);
        }
        versions.end
    }

    /// Ends all subscriptions of a connection that is closed or reset.
    pub(crate) fn forget_subscriptions(&mut self, connection: &mut Connection<N>) {
        if !connection.is_subscriber() {
            return;
        }
        self.stop_counting(connection.subscriber(), drop);
        self.pubsub_mut().subscribers.forget(connection.subscriber());
        let session = connection.session_mut();
        session.subscriptions = 0;
        session.shard_subscriptions = 0;
        session.patterns = 0;
        session.registry_bytes = 0;
        session.caller.is_subscriber = false;
    }
}

//! Model-checks the directory with loom: all interleavings of workers that publish, hold messages,
//! and change subscriptions.

mod sync {
    pub(super) use loom::sync::atomic::{AtomicU64, Ordering};
    pub(super) use loom::sync::{Mutex, MutexGuard};
}
#[allow(dead_code, reason = "the queries change nothing")]
#[path = "directory.rs"]
mod directory;

use std::sync::Arc;
use std::task::Waker;

use SubscriptionKind::{Channel, Pattern};
use directory::Directory;
use loom::thread;

use super::{MessageReceivers, SubscriberCounts, SubscriptionKind, Version};

/// Publishes on `channels` as one unit of `worker`. Returns the number of receivers.
fn publish_in_unit(directory: &Directory, worker: usize, channels: &[&[u8]]) -> usize {
    let mut receivers = 0;
    let mut hold = |channel| {
        let (audience, guard) = directory.count(worker, Channel, channel);
        receivers += audience.counted.receivers;
        directory.hold(guard, audience.address(b"", false))
    };
    let held: Vec<_> = channels.iter().map(|channel| hold(channel)).collect();
    let _guards = directory.lock_channels(channels.iter().copied());
    directory.send(held.iter().map(|it| Arc::clone(&it.publication)).collect());
    receivers
}

fn received(directory: &Directory, worker: usize) -> Vec<Box<[u8]>> {
    directory.receive(worker, usize::MAX).0.iter().map(|it| it.channel.clone()).collect()
}

fn check(model: impl Fn() + Send + Sync + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(3);
    builder.check(model);
}

#[test]
fn all_workers_receive_units_whole_and_in_one_order() {
    check(|| {
        let directory = Arc::new(Directory::new(2));
        directory.add(Pattern, b"*", 0);
        directory.add(Pattern, b"*", 1);
        let theirs = Arc::clone(&directory);
        let other = thread::spawn(move || publish_in_unit(&theirs, 1, &[b"a", b"b"]));
        assert_eq!(publish_in_unit(&directory, 0, &[b"c"]), 2);
        assert_eq!(other.join().unwrap(), 4);
        let order = received(&directory, 0);
        assert_eq!(order, received(&directory, 1));
        assert!([b"abc", b"cab"].iter().any(|allowed| order.concat() == *allowed), "{order:?}");
    });
}

/// Once an unsubscription can be confirmed, the client has every message that it was counted for.
#[test]
fn a_leaving_subscriber_gets_exactly_the_counted_messages() {
    for (kind, name) in [(Channel, &b"news"[..]), (Pattern, b"n*")] {
        check(move || {
            let directory = Arc::new(Directory::new(2));
            directory.add(kind, name, 0);
            let theirs = Arc::clone(&directory);
            let publisher = thread::spawn(move || publish_in_unit(&theirs, 1, &[b"news"]));
            let end = directory.remove(kind, name, 0);
            let is_confirmed = directory.poll_sent(kind, name, end, Waker::noop()).is_ready();
            let (inbox, _) = directory.receive(0, usize::MAX);
            let counted = publisher.join().unwrap();
            assert!(inbox.iter().all(|publication| publication.version < end));
            assert!(!is_confirmed || inbox.len() == counted);
            assert!(directory.poll_sent(kind, name, end, Waker::noop()).is_ready());
        });
    }
}

//! Model-checks the order of replies and notices with loom: one worker modifies a key twice while
//! another reads it.

mod sync {
    pub(super) use loom::sync::atomic::{AtomicBool, Ordering};
    pub(super) use loom::sync::{Mutex, MutexGuard};
}
#[path = "inbox.rs"]
mod inbox;

use inbox::{Inbox, PostOutcome};
use loom::sync::{Arc, Mutex};
use loom::thread;

use super::notices::{ConnectionAddress, IterationId, Notice, NoticeKind, Notices};

const ADDRESS: ConnectionAddress = ConnectionAddress { worker: 0, client: 1 };

fn post(inbox: &Inbox, change: u8) -> PostOutcome {
    inbox.post(
        Notice { kind: NoticeKind::Key, name: &[change], is_redirected: true },
        IterationId::first_of(1),
    )
}

fn changes(notices: Notices) -> Vec<u8> {
    notices.iter().map(|notice| notice.name[0]).collect()
}

fn news(inbox: &Inbox) -> Vec<u8> {
    if inbox.has_news() { changes(inbox.take_all()) } else { Vec::new() }
}

/// Checks that a reply is preceded by the client-side caching invalidations of exactly the writes
/// it has seen. `read` returns the value and the invalidations sent before it. The mutex models the
/// stripe lock.
fn check(read: fn(&Mutex<u8>, &Inbox) -> (u8, Vec<u8>)) {
    loom::model(move || {
        let shared = Arc::new((Mutex::new(0), Inbox::new(ADDRESS)));
        let writer = Arc::clone(&shared);
        let writer = thread::spawn(move || {
            for change in [1, 2] {
                let mut locked = writer.0.lock().unwrap();
                *locked = change;
                post(&writer.1, change);
            }
        });
        let (value, in_front) = read(&shared.0, &shared.1);
        writer.join().unwrap();
        assert_eq!((&in_front[..], &news(&shared.1)[..]), [1, 2].split_at(value.into()));
    });
}

#[test]
fn reply_follows_invalidations_of_exactly_the_writes_it_saw() {
    check(|key, inbox| {
        let mut in_front = news(inbox);
        let locked = key.lock().unwrap();
        in_front.extend(news(inbox));
        (*locked, in_front)
    });
}

#[test]
fn deferred_reply_keeps_its_order_with_invalidations() {
    check(|key, inbox| {
        let value = key.lock().inspect(|_| inbox.hold()).map(|locked| *locked).unwrap();
        (value, changes(inbox.take_due()))
    });
}

#[test]
fn notice_lost_on_close_is_reported_to_sender_or_closer() {
    loom::model(|| {
        let inbox = Arc::new(Inbox::new(ADDRESS));
        let there = Arc::clone(&inbox);
        let sender = thread::spawn(move || (there.address, post(&there, 1)));
        let posted =
            if inbox.close() { PostOutcome::FirstOfIteration } else { PostOutcome::Closed };
        assert_eq!(sender.join().unwrap(), (ADDRESS, posted));
    });
}

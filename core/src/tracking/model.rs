//! Model-checks the order of replies and notices with loom: one core changes a key twice while another one reads it.

mod sync {
    pub(super) use loom::sync::atomic::{AtomicBool, Ordering};
    pub(super) use loom::sync::{Mutex, MutexGuard};
}
#[path = "inbox.rs"]
mod inbox;

use inbox::{Inbox, Posted};
use loom::sync::{Arc, Mutex};
use loom::thread;

use super::notices::{Address, Kind, Notice, Notices, Round};

const ADDRESS: Address = Address { core: 0, client: 1 };

fn post(inbox: &Inbox, change: u8) -> Posted {
    inbox.post(Notice { kind: Kind::Key, name: &[change], is_redirected: true }, Round::first_of(1))
}

fn changes(notices: Notices) -> Vec<u8> {
    notices.iter().map(|notice| notice.name[0]).collect()
}

fn news(inbox: &Inbox) -> Vec<u8> {
    if inbox.has_news() { changes(inbox.take_all()) } else { Vec::new() }
}

/// `read` returns the value, and the changes that it has told of in front of it. The mutex stands for the claim.
fn check(read: fn(&Mutex<u8>, &Inbox) -> (u8, Vec<u8>)) {
    loom::model(move || {
        let shared = Arc::new((Mutex::new(0), Inbox::new(ADDRESS)));
        let writer = Arc::clone(&shared);
        let writer = thread::spawn(move || {
            for change in [1, 2] {
                let mut claimed = writer.0.lock().unwrap();
                *claimed = change;
                post(&writer.1, change);
            }
        });
        let (value, in_front) = read(&shared.0, &shared.1);
        writer.join().unwrap();
        assert_eq!((&in_front[..], &news(&shared.1)[..]), [1, 2].split_at(value.into()));
    });
}

#[test]
fn a_reply_stands_between_the_changes_that_it_has_seen_and_the_others() {
    check(|key, inbox| {
        let mut in_front = news(inbox);
        let claimed = key.lock().unwrap();
        in_front.extend(news(inbox));
        (*claimed, in_front)
    });
}

#[test]
fn so_does_a_reply_that_is_written_after_the_claim_has_ended() {
    check(|key, inbox| {
        let value = key.lock().inspect(|_| inbox.hold()).map(|claimed| *claimed).unwrap();
        (value, changes(inbox.take_due()))
    });
}

#[test]
fn a_notice_for_a_connection_that_closes_is_missed_by_its_sender_or_by_the_close() {
    loom::model(|| {
        let inbox = Arc::new(Inbox::new(ADDRESS));
        let there = Arc::clone(&inbox);
        let sender = thread::spawn(move || (there.address, post(&there, 1)));
        let posted = if inbox.close() { Posted::FirstOfRound } else { Posted::Closed };
        assert_eq!(sender.join().unwrap(), (ADDRESS, posted));
    });
}

//! Model-checks the parking protocol with loom: all interleavings and reorderings of one sleeper
//! and its wakers.

mod sync {
    pub(super) use loom::sync::atomic::{AtomicBool, Ordering, fence};
}
#[path = "protocol.rs"]
mod protocol;

use loom::sync::Arc;
use loom::sync::atomic::{AtomicUsize, Ordering};
use protocol::Parked;

#[test]
fn sleeper_sees_every_message_or_is_woken() {
    check(1);
    check(2);
}

fn check(wakers: usize) {
    loom::model(move || {
        let parked = Arc::new(Parked::new());
        // Models the mailbox. The sleeper may miss a published message unless the protocol orders
        // it.
        let mail = Arc::new(AtomicUsize::new(0));
        let eventfd = Arc::new(AtomicUsize::new(0));
        let threads: Vec<_> = (0..wakers)
            .map(|_| {
                let parked = parked.clone();
                let mail = mail.clone();
                let eventfd = eventfd.clone();
                loom::thread::spawn(move || {
                    mail.fetch_add(1, Ordering::Release);
                    if parked.take_wake() {
                        eventfd.fetch_add(1, Ordering::Release);
                    }
                })
            })
            .collect();
        parked.prepare();
        let seen = mail.load(Ordering::Acquire);
        for thread in threads {
            thread.join().unwrap();
        }
        // A waker whose message was not seen must have written the eventfd, or the sleeper would
        // sleep forever.
        let woken = eventfd.load(Ordering::Acquire) > 0;
        assert!(seen == wakers || woken, "a wake-up was lost");
        parked.finish();
    });
}

/// Checks with loom that no wake-up is lost if the waking thread wakes only workers that have
/// registered in a shared bit mask. A worker must register, and recheck its condition, between
/// [`Parked::prepare`] and going to sleep.
#[test]
fn registered_waiter_is_always_woken() {
    loom::model(|| {
        let parked = Arc::new(Parked::new());
        let waiting = Arc::new(AtomicUsize::new(0));
        let reached = Arc::new(AtomicUsize::new(0));
        let eventfd = Arc::new(AtomicUsize::new(0));
        let thread = {
            let parked = parked.clone();
            let waiting = waiting.clone();
            let reached = reached.clone();
            let eventfd = eventfd.clone();
            loom::thread::spawn(move || {
                reached.store(1, Ordering::Release);
                loom::sync::atomic::fence(Ordering::SeqCst);
                let waits = waiting.load(Ordering::Relaxed) > 0;
                if waits && waiting.swap(0, Ordering::SeqCst) > 0 && parked.take_wake() {
                    eventfd.fetch_add(1, Ordering::Release);
                }
            })
        };
        parked.prepare();
        waiting.fetch_or(1, Ordering::SeqCst);
        loom::sync::atomic::fence(Ordering::SeqCst);
        let is_reached = reached.load(Ordering::Acquire) == 1;
        thread.join().unwrap();
        let woken = eventfd.load(Ordering::Acquire) > 0;
        assert!(is_reached || woken, "a wake-up was lost");
        parked.finish();
    });
}

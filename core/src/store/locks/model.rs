//! Model-checks the stripe lock with loom: all interleavings of workers that lock a stripe, park it
//! for a task, and wait for it.

mod sync {
    pub(super) use loom::sync::atomic::{AtomicU8, Ordering};
}
#[path = "lock.rs"]
mod lock;

use lock::StripeLock;
use loom::cell::UnsafeCell;
use loom::sync::Arc;
use loom::thread;

/// A stand-in for a stripe in the loom model: a stripe lock and a counter that it protects. Loom
/// fails if two threads access the counter concurrently or without synchronization.
struct Stripe {
    lock: StripeLock,
    changes: UnsafeCell<usize>,
}

// SAFETY: loom runs its threads one at a time, and fails on unsynchronized access to `changes`.
unsafe impl Sync for Stripe {}

impl Stripe {
    fn new() -> Arc<Stripe> {
        Arc::new(Stripe { lock: StripeLock::new(), changes: UnsafeCell::new(0) })
    }

    fn change(&self) {
        // SAFETY: loom checks that the access is exclusive.
        self.changes.with_mut(|changes| unsafe { *changes += 1 });
    }
}

#[test]
fn locked_stripe_is_used_by_one_worker_at_a_time() {
    loom::model(|| {
        let stripe = Stripe::new();
        let workers: Vec<_> = (0..2)
            .map(|worker| {
                let stripe = Arc::clone(&stripe);
                thread::spawn(move || {
                    let mut taken = 0;
                    for _ in 0..2 {
                        if !stripe.lock.try_lock() {
                            continue;
                        }
                        taken += 1;
                        stripe.change();
                        if worker == 0 {
                            stripe.lock.park();
                            stripe.change();
                            taken += 1;
                            stripe.lock.free();
                        } else {
                            stripe.lock.unlock();
                        }
                    }
                    taken
                })
            })
            .collect();
        let changes: usize = workers.into_iter().map(|worker| worker.join().unwrap()).sum();
        assert!(stripe.lock.try_lock() && changes > 0);
        // SAFETY: all other threads have been joined.
        assert_eq!(stripe.changes.with(|changes| unsafe { *changes }), changes);
    });
}

/// If one worker starts waiting for a stripe that a suspended task holds (has parked) while another
/// thread frees it, the freeing thread sees the waiter whenever it was registered. Otherwise the
/// waiter would sleep forever.
#[test]
fn waiter_on_parked_stripe_is_always_reported() {
    loom::model(|| {
        let stripe = Stripe::new();
        assert!(stripe.lock.try_lock());
        stripe.lock.park();
        assert!(stripe.lock.is_parked());
        let theirs = Arc::clone(&stripe);
        let waits = thread::spawn(move || theirs.lock.want());
        let is_told = stripe.lock.free();
        assert_eq!(waits.join().unwrap(), is_told);
    });
}

//! Model-checks the stripe lock with loom: all interleavings of workers that lock a stripe, park it
//! for a task, wait for it, and read it without the lock.
//!
//! A stripe is a group of slots with one lock. To **park** a lock is to keep it for a task across
//! awaits; no thread is parked. A read without the lock is **validated** if the stripe's version (a
//! seqlock) is the same before and after it.

mod sync {
    pub(super) use loom::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering, fence};
    pub(super) use loom::sync::{Mutex, MutexGuard};
}
#[allow(dead_code, reason = "the model of `epoch` checks the scans")]
#[path = "../epoch/counter.rs"]
mod counter;
#[path = "lock.rs"]
mod lock;
#[allow(dead_code, reason = "a modelled worker does not sleep")]
#[path = "waiter.rs"]
mod waiter;

use counter::EpochCounter;
use lock::StripeLock;
use loom::cell::UnsafeCell;
use loom::sync::Arc;
use loom::sync::atomic::Ordering::{Relaxed, SeqCst};
use loom::sync::atomic::{AtomicUsize, fence};
use loom::thread;
use waiter::Waiter;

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
                            stripe.lock.unlock();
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

/// A worker starts to wait while the holder releases the lock, directly or after parking it. If the
/// worker has been queued, it is woken. Otherwise it would sleep for ever.
#[test]
fn a_queued_waiter_is_always_woken() {
    for parks in [false, true] {
        loom::model(move || {
            let stripe = Stripe::new();
            let waiter = std::sync::Arc::<Waiter>::default();
            assert!(stripe.lock.try_lock());
            let their_stripe = Arc::clone(&stripe);
            let their_waiter = waiter.clone();
            let waits = thread::spawn(move || their_stripe.lock.wait(&their_waiter));
            if parks {
                stripe.lock.park();
                assert!(stripe.lock.is_parked());
            }
            stripe.lock.unlock();
            assert_eq!(waits.join().unwrap(), waiter.take_woken());
            assert!(!stripe.lock.is_held());
        });
    }
}

/// The first of two waiters is woken, and passes the wake-up on whether or not it has got the lock.
/// A third worker takes the lock without waiting. The second waiter is never left behind.
#[test]
fn the_wake_up_reaches_the_next_waiter() {
    loom::model(|| {
        let stripe = Stripe::new();
        let [first, second] = [(); 2].map(|()| std::sync::Arc::<Waiter>::default());
        assert!(stripe.lock.try_lock());
        assert!(stripe.lock.wait(&first) && stripe.lock.wait(&second));
        stripe.lock.unlock();
        assert!(first.take_woken() && !second.is_woken());

        let use_lock = |stripe: &Stripe| {
            if stripe.lock.try_lock() {
                stripe.change();
                stripe.lock.unlock();
            }
        };
        let theirs = Arc::clone(&stripe);
        let third = thread::spawn(move || use_lock(&theirs));
        use_lock(&stripe);
        stripe.lock.pass_on(Some(&first));
        third.join().unwrap();
        assert!(second.take_woken());
    });
}

/// The woken worker parks the lock. A task may lock only some keys of a parked stripe, and the
/// second waiter may need others. So it must be woken by the parking, not only by the release, also
/// if a third worker begins to wait meanwhile.
#[test]
fn parking_reaches_a_waiter_that_has_not_been_woken() {
    loom::model(|| {
        let stripe = Stripe::new();
        let [first, second, third] = [(); 3].map(|()| std::sync::Arc::<Waiter>::default());
        assert!(stripe.lock.try_lock());
        assert!(stripe.lock.wait(&first) && stripe.lock.wait(&second));
        stripe.lock.unlock();
        assert!(stripe.lock.try_lock());

        let theirs = Arc::clone(&stripe);
        let waits = thread::spawn(move || theirs.lock.wait(&third));
        stripe.lock.park();
        stripe.lock.pass_on(Some(&first));
        assert!(waits.join().unwrap());
        assert!(second.take_woken());
    });
}

/// A transaction changes one value in each of two stripes, while MGET reads both. Whichever the
/// order of the unlocks, a validated read sees all of the transaction or none of it.
#[test]
fn validated_read_of_two_stripes_is_atomic() {
    loom::model(|| {
        let stripes = Arc::new([(); 2].map(|()| (StripeLock::new(), AtomicUsize::new(0))));
        let theirs = Arc::clone(&stripes);
        let writer = thread::spawn(move || {
            assert!(theirs.iter().all(|(lock, _)| lock.try_lock()));
            for (lock, value) in theirs.iter() {
                lock.begin_change();
                value.store(1, Relaxed);
            }
            theirs.iter().for_each(|(lock, _)| lock.unlock());
        });
        let read = |(lock, value): &(StripeLock, AtomicUsize)| {
            lock.begin_read().map(|version| (version, value.load(Relaxed)))
        };
        if let [Some((first_version, first)), Some((second_version, second))] =
            stripes.each_ref().map(read)
            && stripes[0].0.is_unchanged(first_version)
            && stripes[1].0.is_unchanged(second_version)
        {
            assert_eq!(first, second);
        }
        writer.join().unwrap();
    });
}

#[test]
fn holder_that_changes_nothing_does_not_disturb_reads() {
    loom::model(|| {
        let stripe = Stripe::new();
        let theirs = Arc::clone(&stripe);
        let holder = thread::spawn(move || {
            assert!(theirs.lock.try_lock());
            theirs.lock.unlock();
        });
        assert!(stripe.lock.begin_read().is_some_and(|version| stripe.lock.is_unchanged(version)));
        holder.join().unwrap();
    });
}

/// The writer frees an entry while its bucket still points to it, as a resize does. A reader that
/// has found the stripe unchanged under an epoch guard never uses the freed entry. The guard lasts
/// from `counter.begin()` to `counter.end()`, and `bucket` is 0 while it points to the entry.
#[test]
fn entry_is_not_freed_while_being_read() {
    loom::model(|| {
        let shared = Arc::new((Stripe::new(), EpochCounter::new(), AtomicUsize::new(0)));
        let theirs = Arc::clone(&shared);
        let reader = thread::spawn(move || {
            let (stripe, counter, bucket) = &*theirs;
            counter.begin();
            if stripe.lock.begin_read().is_some() && bucket.load(Relaxed) == 0 {
                stripe.changes.with(|_| ());
            }
            counter.end();
        });
        let (stripe, counter, bucket) = &*shared;
        assert!(stripe.lock.try_lock());
        stripe.lock.begin_change();
        fence(SeqCst);
        if counter.under_way().is_none_or(|epoch| counter.has_ended(epoch)) {
            // This write stands in for freeing the entry.
            stripe.change();
        }
        bucket.store(1, Relaxed);
        stripe.lock.unlock();
        reader.join().unwrap();
    });
}

//! Model-checks the stripe lock with loom: all interleavings of workers that lock a stripe, park it
//! for a task, and wait for it.

mod sync {
    pub(super) use loom::sync::atomic::{AtomicU8, Ordering};
}
#[path = "claim.rs"]
mod claim;

use claim::StripeLock;
use loom::cell::UnsafeCell;
use loom::sync::Arc;
use loom::thread;

/// A lock and the data it protects. Loom fails if two threads access the data concurrently or
/// without synchronization.
struct Block {
    claim: StripeLock,
    changes: UnsafeCell<usize>,
}

// SAFETY: loom runs its threads one at a time, and fails on unsynchronized access to `changes`.
unsafe impl Sync for Block {}

impl Block {
    fn new() -> Arc<Block> {
        Arc::new(Block { claim: StripeLock::new(), changes: UnsafeCell::new(0) })
    }

    fn change(&self) {
        // SAFETY: loom checks that the access is exclusive.
        self.changes.with_mut(|changes| unsafe { *changes += 1 });
    }
}

#[test]
fn locked_stripe_is_used_by_one_worker_at_a_time() {
    loom::model(|| {
        let block = Block::new();
        let cores: Vec<_> = (0..2)
            .map(|core| {
                let block = Arc::clone(&block);
                thread::spawn(move || {
                    let mut taken = 0;
                    for _ in 0..2 {
                        if !block.claim.try_take() {
                            continue;
                        }
                        taken += 1;
                        block.change();
                        if core == 0 {
                            block.claim.park();
                            block.change();
                            taken += 1;
                            block.claim.free();
                        } else {
                            block.claim.give_back();
                        }
                    }
                    taken
                })
            })
            .collect();
        let changes: usize = cores.into_iter().map(|core| core.join().unwrap()).sum();
        assert!(block.claim.try_take() && changes > 0);
        // SAFETY: all other threads have been joined.
        assert_eq!(block.changes.with(|changes| unsafe { *changes }), changes);
    });
}

/// A worker that finds a stripe parked goes to sleep, so the worker that unlocks the stripe must
/// see the waiter.
#[test]
fn waiter_on_parked_stripe_is_always_reported() {
    loom::model(|| {
        let block = Block::new();
        assert!(block.claim.try_take());
        block.claim.park();
        assert!(block.claim.is_parked());
        let theirs = Arc::clone(&block);
        let waits = thread::spawn(move || theirs.claim.want());
        let is_told = block.claim.free();
        assert_eq!(waits.join().unwrap(), is_told);
    });
}

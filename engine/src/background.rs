//! Stripe locks for a worker's background work: expiry, and the scans of snapshots and slot
//! exports.
//!
//! Such work takes whichever stripes are free. Slow scripts can pass a stripe on to each other
//! without it ever being free, so work that has missed a stripe also queues for it, as a task.

use ringfort_core::keyspace::guards::{ParkedRef, StripeGuard};

use crate::conflicts::Requester;
use crate::key_access::KeyAccess;
use crate::locks::lock_for;

#[derive(Clone, Copy)]
pub enum BackgroundWork {
    Expiry,
    Snapshot,
    Export,
}

/// Whether each kind of [`BackgroundWork`] has a task in the lock queue.
#[derive(Default)]
pub struct QueuedWork([bool; 3]);

/// Runs a step of background work, which may lock stripes, and can use those of `parked_ref`.
pub fn step<W: KeyAccess, T>(
    worker: &mut W,
    parked_ref: Option<&ParkedRef>,
    step: impl FnOnce(&mut W) -> T,
) -> T {
    match parked_ref {
        Some(parked_ref) => worker.inside(parked_ref, step),
        None => step(&mut StripeGuard::new(worker)),
    }
}

/// Queues for the stripes that the last steps of `work` have missed, if any, and calls `resume`
/// with a reference to them once they are locked.
pub fn queue_for_missed_stripes<W: KeyAccess>(
    worker: &mut W,
    work: BackgroundWork,
    resume: impl FnOnce(&mut W, &ParkedRef) + 'static,
) {
    let missed = worker.keyspace().lock_set().take_missed();
    if missed.is_empty() || std::mem::replace(&mut worker.queued_work().0[work as usize], true) {
        return;
    }
    let handle = worker.task_handle();
    worker.spawn(async move {
        let locked = lock_for(&handle, missed, Requester::Maintenance).await;
        resume(&mut handle.borrow_mut(), &locked.parked_ref());
        handle.borrow_mut().queued_work().0[work as usize] = false;
        locked.release(&handle);
    });
}

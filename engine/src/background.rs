//! Stripe locks for a worker's background work: expiry, and the scans of snapshots and slot
//! exports.
//!
//! Such work takes whichever stripes are free. Slow scripts can pass a stripe on to each other
//! without it ever being free, so work that has missed a stripe also queues for it, as a task.

use ringfort_core::keyspace::guards::Loan;

use crate::locks::lock;
use crate::node::Node;
use crate::worker::Worker;

#[derive(Clone, Copy)]
pub enum BackgroundWork {
    Expiry,
    Snapshot,
    Export,
}

/// Whether each kind of [`BackgroundWork`] has a task in the lock queue.
#[derive(Default)]
pub struct QueuedWork([bool; 3]);

impl<N: Node> Worker<N> {
    /// Runs a step of background work, which may lock stripes, and can use those of `loan`.
    pub fn background_step<T>(
        &mut self,
        loan: Option<&Loan>,
        step: impl FnOnce(&mut Worker<N>) -> T,
    ) -> T {
        match loan {
            Some(loan) => self.inside(loan, step),
            None => step(&mut self.guard()),
        }
    }

    /// Queues for the stripes that the last steps of `work` have missed, if any, and calls `resume`
    /// with a loan of them.
    pub fn queue_for_missed_stripes(
        &mut self,
        work: BackgroundWork,
        resume: impl FnOnce(&mut Worker<N>, &Loan) + 'static,
    ) {
        let missed = self.keyspace().lock_set().take_missed();
        if missed.is_empty()
            || std::mem::replace(&mut self.queued_work_mut().0[work as usize], true)
        {
            return;
        }
        let worker = self.server().handle();
        self.server_mut().spawn(async move {
            let locked = lock(&worker, missed).await;
            resume(&mut worker.borrow_mut(), &locked.loan());
            worker.borrow_mut().queued_work_mut().0[work as usize] = false;
            locked.release(&worker);
        });
    }
}

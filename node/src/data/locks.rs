//! Stripe locking, for single commands and for tasks that span several event loop iterations.
//!
//! A command locks the stripes of its keys, runs, and unlocks them ([`Worker::lock`],
//! [`Worker::end_unit`]). If a lock is not available after a short spin, the connection waits and
//! the worker serves the next one. A task holds a [`StripeGuard`] guard: its stripes stay locked
//! across awaits, and it can lend each stripe to its owner worker. Locking all stripes stops all
//! key access on the node.

use std::rc::Rc;

use ringfort_core::command_table::Command;
use ringfort_core::error::Error;
use ringfort_core::keyspace::keys::Caller;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_core::propagation::commands::PropagatedCommands;
use ringfort_core::slot::{STRIPES, slot_of};
use ringfort_core::store::number_set::NumberSet;
use ringfort_server::pause::Pause;
use ringfort_server::tasks::{on_all_workers, on_worker, sleep_ms, task_at};
use ringfort_server::{Flow, Role, Wait, WorkerId};

use crate::data::worker::{Worker, WorkerHandle};

/// The connections and tasks of one worker that wait for stripe locks.
#[derive(Default)]
pub struct StripeWaits {
    connections: Vec<u32>,
    tasks: Vec<WaitingTask>,
    /// A connection or task waits for a stripe lock that is held only briefly, so the worker
    /// retries in every event loop iteration.
    is_short: bool,
}

struct WaitingTask {
    /// The ID of the one-shot wait that is completed to make the task retry its stripe locks.
    call: u64,
    stripes: NumberSet,
    /// Whether this task, which waits for stripe locks, fails with BUSY if a long-running script
    /// holds them.
    is_refusable: bool,
}

/// The error, such as BUSY, sent to a waiting task because a long-running script holds the locks it
/// needs; see [`Worker::refuse_waiting`].
struct LockRefused(Error);

impl StripeWaits {
    /// Schedules another attempt to lock `stripes`. A task that holds them signals when it unlocks;
    /// other locks are polled in every iteration.
    pub fn look_again(&mut self, keyspace: &Keyspace, stripes: &NumberSet) {
        self.is_short |= !keyspace.lock_set().want(stripes);
    }

    pub fn has_work(&self) -> bool {
        self.is_short
    }
}

pub fn all_stripes() -> NumberSet {
    NumberSet::all(STRIPES)
}

impl Worker {
    /// Returns the stripes that contain a command's keys, or all stripes for SORT with BY or GET
    /// patterns.
    pub fn stripes_of(&self, command: &Command) -> NumberSet {
        if command.has_pattern_keys() {
            return all_stripes();
        }
        command.keys().map(|key| slot_of(key).stripe()).collect()
    }

    /// Releases the stripes that this worker holds, then tries to lock all of `stripes` until
    /// [`Worker::end_unit`]. Returns false, with none locked, if any is unavailable.
    #[inline]
    pub fn lock(&mut self, stripes: &NumberSet) -> bool {
        // Never wait for a lock while holding another one: that could deadlock.
        self.unlock_all();
        self.keyspace.lock_set().try_lock_all(stripes)
    }

    /// Tries to lock a single stripe until [`Worker::end_unit`]. Returns false if it is
    /// unavailable.
    #[inline]
    pub fn lock_one(&mut self, stripe: usize) -> bool {
        if self.commands_together > 0 && !self.keyspace.lock_set().try_lock_once(stripe) {
            self.unlock_all();
        }
        self.keyspace.lock_set().try_lock(stripe)
    }

    /// Suspends a connection until the stripes that its next command needs may be free.
    #[cold]
    pub fn wait_for_stripes(&mut self, index: u32, stripes: &NumberSet) -> Flow {
        self.stats.lock_waits += 1;
        self.stripe_waits.look_again(&self.keyspace, stripes);
        self.stripe_waits.connections.push(index);
        Flow::Wait(Wait::Stripes)
    }

    /// Ends a command, transaction or other atomic unit: serves clients blocked on its keys,
    /// appends its writes to the replication log, then unlocks its stripes.
    #[inline]
    pub fn end_unit(&mut self) {
        self.serve_waiters();
        self.unlock_all();
    }

    /// Ends a pipelined command like [`Worker::end_unit`]: serves blocked clients, logs its writes
    /// and unlocks its stripes. A few consecutive writes are logged together, which halves the
    /// cost; their stripes stay locked until then.
    #[inline]
    pub fn end_command(&mut self) {
        const COMMANDS_TOGETHER: u32 = 8;
        self.serve_waiters();
        if !self.keyspace.propagated.is_empty() && self.commands_together < COMMANDS_TOGETHER {
            self.commands_together += 1;
            return;
        }
        self.unlock_all();
    }

    #[inline]
    pub fn unlock_all(&mut self) {
        /// With a single worker, buffered writes are appended to the replication log before the
        /// iteration ends once they exceed this size, because the buffer keeps its capacity.
        const UNLOGGED_BYTES_MAX: usize = 64 << 10;
        self.commands_together = 0;
        // A single worker logs all writes of an iteration together.
        if self.server.workers > 1 {
            self.publish_propagated();
            self.keyspace.unlock_all();
        } else if self.keyspace.propagated.bytes_len() > UNLOGGED_BYTES_MAX {
            self.publish_propagated();
        }
    }

    /// Wakes all connections and tasks that wait for stripe locks, so that they retry.
    pub fn retry_locks(&mut self) {
        self.stripe_waits.is_short = false;
        for index in std::mem::take(&mut self.stripe_waits.connections) {
            self.server.end_wait(index, Wait::Stripes);
        }
        for task in std::mem::take(&mut self.stripe_waits.tasks) {
            self.server.calls.finish(task.call, Box::new(()));
        }
    }

    /// Runs `work` on stripes that a task has locked or lent, as part of a larger atomic unit.
    /// Blocked clients are not served until the unit ends. `work` must take any propagated commands
    /// that are to be logged with the unit.
    pub fn inside<T>(&mut self, stripes: &NumberSet, work: impl FnOnce(&mut Worker) -> T) -> T {
        let before = self.keyspace.enter(stripes);
        let was_inside = std::mem::replace(&mut self.is_inside, true);
        let result = work(self);
        self.is_inside = was_inside;
        self.publish_propagated();
        self.keyspace.leave(&before);
        result
    }

    /// Unlocks a task's stripes after serving the clients blocked on their keys.
    fn free_stripes(&mut self, stripes: &NumberSet) {
        if self.keyspace.has_touched() {
            let before = self.keyspace.enter(stripes);
            self.serve_waiters();
            self.publish_propagated();
            self.keyspace.leave(&before);
        }
        if self.keyspace.free(stripes) {
            self.post_all(Worker::retry_locks);
        }
    }

    /// Fails the client tasks that wait for `stripes` with `error`, because a long-running script
    /// holds those locks.
    pub fn refuse_waiting(&mut self, stripes: NumberSet, error: &Error) {
        let is_refused = |task: &mut WaitingTask| task.is_refusable && task.stripes.meets(&stripes);
        let refused: Vec<_> = self.stripe_waits.tasks.extract_if(.., is_refused).collect();
        for task in refused {
            self.server.calls.finish(task.call, Box::new(LockRefused(error.clone())));
        }
        self.retry_locks();
    }
}

/// A guard for stripes locked by a task. It must be released explicitly.
#[must_use]
pub struct StripeGuard {
    pub stripes: NumberSet,
    /// Whether this guard owns its stripe locks. False if they belong to the enclosing transaction.
    is_own: bool,
}

/// Locks the stripes, waiting as long as necessary.
pub async fn lock(worker: &WorkerHandle, stripes: NumberSet) -> StripeGuard {
    match lock_or_refuse(worker, stripes, false).await {
        Ok(locked) => locked,
        Err(_) => unreachable!("a lock request that is not refusable cannot fail"),
    }
}

/// Locks all stripes, waiting as long as necessary.
pub async fn lock_all(worker: &WorkerHandle) -> StripeGuard {
    lock(worker, all_stripes()).await
}

/// Locks `stripes` like [`lock`], but fails with BUSY if a long-running script holds one of the
/// locks. Commands from this node's primary wait instead, or the replica would diverge.
pub async fn lock_free(
    worker: &WorkerHandle,
    stripes: NumberSet,
    caller: Caller,
) -> Result<StripeGuard, Error> {
    lock_or_refuse(worker, stripes, !caller.is_primary).await
}

async fn lock_or_refuse(
    worker: &WorkerHandle,
    stripes: NumberSet,
    is_refusable: bool,
) -> Result<StripeGuard, Error> {
    loop {
        let answer = {
            let mut worker = worker.borrow_mut();
            if worker.lock(&stripes) {
                // Log this worker's earlier writes to these stripes first.
                worker.publish_propagated();
                worker.keyspace.park(&stripes);
                worker.server.refresh_wall_clock();
                return Ok(StripeGuard { stripes, is_own: true });
            }
            // Waiters are refused only once, possibly before this task began to wait.
            if is_refusable && let Some(error) = worker.busy_with(&stripes) {
                return Err(error);
            }
            let (call, answer) = worker.server.calls.expect();
            let worker = &mut *worker;
            worker.stripe_waits.look_again(&worker.keyspace, &stripes);
            worker.stripe_waits.tasks.push(WaitingTask { call, stripes, is_refusable });
            answer
        };
        if let Ok(refused) = answer.await.downcast::<LockRefused>() {
            return Err(refused.0);
        }
    }
}

/// Locks `stripes`, runs the write `work` and unlocks them, for writes that no pause check
/// precedes, such as background deletions. Waits while `is_held` reports that writes are paused, so
/// that no write follows the start of a pause.
pub async fn write_with<T>(
    worker: &WorkerHandle,
    stripes: NumberSet,
    is_held: fn(&Pause) -> bool,
    work: impl FnOnce(&mut Worker) -> T,
) -> T {
    loop {
        let locked = lock(worker, stripes).await;
        if !is_held(&worker.borrow().server.pause) {
            return locked.use_once(worker, work);
        }
        locked.release(worker);
        sleep_ms(worker, 1).await;
    }
}

/// Runs `job` on worker `to`, to change the separately stored keys of an incoming slot migration.
/// First waits while a task has locked all stripes or `is_held` reports a pause; see
/// [`write_with`].
pub async fn write_importing_slots<T: Send + 'static>(
    worker: &WorkerHandle,
    to: usize,
    is_held: fn(&Pause) -> bool,
    job: impl FnOnce(&mut Worker) -> T + Send + 'static,
) -> T {
    let run = async move |worker: WorkerHandle| {
        let first = worker.borrow().keyspace.own.at(0);
        write_with(&worker, NumberSet::of(first), is_held, job).await
    };
    let is_here = worker.borrow().server.id == to;
    match is_here {
        true => run(Rc::clone(worker)).await,
        false => task_at(worker, WorkerId::new(to), run).await,
    }
}

impl StripeGuard {
    /// Wraps stripes that the enclosing transaction has locked. Releasing this guard does nothing.
    pub fn of_transaction(stripes: NumberSet) -> StripeGuard {
        StripeGuard { stripes, is_own: false }
    }

    /// Creates a guard that owns `stripes`, whose locks the worker has already transferred to the
    /// task.
    pub fn parked(stripes: NumberSet) -> StripeGuard {
        StripeGuard { stripes, is_own: true }
    }

    /// Runs `work` on the task's worker with access to the locked stripes.
    pub fn with<T>(&self, worker: &WorkerHandle, work: impl FnOnce(&mut Worker) -> T) -> T {
        worker.borrow_mut().inside(&self.stripes, work)
    }

    /// Runs `work` with access to the locked stripes, then unlocks them.
    pub fn use_once<T>(self, worker: &WorkerHandle, work: impl FnOnce(&mut Worker) -> T) -> T {
        let result = self.with(worker, work);
        self.release(worker);
        result
    }

    /// Runs `job` on worker `to`, lending it the locked stripes that it owns.
    pub async fn on_worker<T: Send + 'static>(
        &self,
        worker: &WorkerHandle,
        to: usize,
        job: impl FnOnce(&mut Worker) -> T + Send + 'static,
    ) -> T {
        let stripes = self.stripes;
        on_worker(worker, to, move |worker| worker.with_lent(&stripes, job)).await
    }

    /// Runs `job` on every worker, lending each the locked stripes that it owns.
    pub async fn on_all_workers<T: Send + 'static>(
        &self,
        worker: &WorkerHandle,
        job: impl Fn(&mut Worker) -> T + Send + Clone + 'static,
    ) -> Vec<T> {
        let stripes = self.stripes;
        on_all_workers(worker, move |worker| worker.with_lent(&stripes, &job)).await
    }

    /// Appends `propagated` to the replication log as one transaction, then unlocks the stripes, so
    /// that later writes follow it in the log. Does nothing if the stripes belong to an enclosing
    /// transaction.
    pub fn release_with(self, worker: &WorkerHandle, propagated: &mut PropagatedCommands) {
        if self.is_own {
            worker.borrow_mut().publish_transaction(propagated);
            self.release(worker);
        }
    }

    /// Unlocks the stripes, unless they belong to an enclosing transaction.
    pub fn release(self, worker: &WorkerHandle) {
        if self.is_own {
            worker.borrow_mut().free_stripes(&self.stripes);
        }
    }
}

impl Worker {
    /// Runs `work` on the stripes in `stripes` that this worker owns. The task that holds their
    /// locks must wait for it to finish.
    pub fn with_lent<T>(&mut self, stripes: &NumberSet, work: impl FnOnce(&mut Worker) -> T) -> T {
        let own = self.keyspace.own.iter().filter(|stripe| stripes.contains(*stripe)).collect();
        self.inside(&own, work)
    }
}

//! Stripe locking, for single commands and for tasks that span several event loop iterations.
//!
//! A command locks the stripes of its keys, runs, and unlocks them ([`Worker::lock`],
//! [`Worker::end_unit`]). If a lock is not available after a short spin, the connection waits and
//! the worker serves the next one; see [`LockQueue`]. A task holds a [`StripeGuard`]: its stripes
//! stay locked across awaits, and it can lend each stripe to its owner worker. Locking all stripes
//! stops all key access on the node.

use std::cell::Cell;
use std::rc::Rc;

use futures_channel::oneshot;
use ringfort_core::command_table::Command;
use ringfort_core::error::Error;
use ringfort_core::keyspace::keys::Caller;
use ringfort_core::propagation::commands::PropagatedCommands;
use ringfort_core::slot::{STRIPES, slot_of};
use ringfort_core::store::Priority;
use ringfort_core::store::lock_queue::LockQueue;
use ringfort_core::store::number_set::NumberSet;
use ringfort_server::conditions::until;
use ringfort_server::pause::Pause;
use ringfort_server::tasks::{on_all_workers, on_worker, task_on_worker};
use ringfort_server::{Flow, Role, Wait};

use crate::data::worker::{Worker, WorkerHandle};

/// The connections and tasks of one worker that wait for stripe locks.
pub struct StripeWaits {
    queue: LockQueue<Request>,
    /// The priority of the request that is being retried. New requests have the last.
    priority: Priority,
    /// The stripes of guards that were dropped without being released, and are yet to be unlocked.
    abandoned: Rc<Cell<Option<NumberSet>>>,
}

enum Request {
    /// The index of a connection whose next command needs the stripes.
    Connection(u32),
    Task {
        grant: oneshot::Sender<Result<StripeGuard, Error>>,
        /// Whether the task fails with BUSY if a long-running script holds one of the stripes.
        is_refusable: bool,
    },
}

impl Request {
    fn is_of_connection(&self, index: u32) -> bool {
        matches!(self, Request::Connection(own) if *own == index)
    }
}

impl Default for StripeWaits {
    fn default() -> Self {
        StripeWaits {
            queue: LockQueue::default(),
            priority: Priority::LAST,
            abandoned: Rc::default(),
        }
    }
}

impl StripeWaits {
    pub fn has_work(&self) -> bool {
        self.queue.is_due() || self.abandoned.get().is_some()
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
    /// [`Worker::end_unit`]. Returns false, with none locked, if any is locked or reserved.
    #[inline]
    pub fn lock(&mut self, stripes: &NumberSet) -> bool {
        // Never wait for a lock while holding another one: that could deadlock.
        self.unlock_all();
        let locks = self.keyspace.lock_set();
        let is_locked =
            locks.try_lock_all(stripes) && locks.is_turn_of(stripes, self.stripe_waits.priority);
        if !is_locked {
            self.unlock_all();
        }
        is_locked
    }

    /// Tries to lock a single stripe until [`Worker::end_unit`]. Returns false if it is locked
    /// or reserved.
    #[inline]
    pub fn lock_one(&mut self, stripe: usize) -> bool {
        if self.commands_together > 0 && !self.keyspace.lock_set().try_lock_once(stripe) {
            self.unlock_all();
        }
        let locks = self.keyspace.lock_set();
        let is_locked = locks.try_lock(stripe)
            && locks.reservations().allow(stripe, self.stripe_waits.priority);
        if !is_locked {
            self.unlock_all();
        }
        is_locked
    }

    /// Suspends a connection until the stripes that its next command needs may be free.
    #[cold]
    pub fn wait_for_stripes(&mut self, index: u32, stripes: &NumberSet) -> Flow {
        self.stats.lock_waits += 1;
        self.enqueue(Request::Connection(index), *stripes);
        Flow::Wait(Wait::Stripes)
    }

    /// Removes a closing connection from the lock queue, so that its reservation ends and a new
    /// connection with the same index does not inherit its place.
    pub fn stop_waiting_for_stripes(&mut self, index: u32) {
        if self.stripe_waits.queue.cancel(|request| request.is_of_connection(index)) {
            self.post_all(Worker::wake_lock_queue);
        }
    }

    fn enqueue(&mut self, request: Request, stripes: NumberSet) {
        let now_us = self.server.now.mono_us;
        self.stripe_waits.queue.push(request, stripes, self.keyspace.lock_set(), now_us);
    }

    /// Keeps other commands away from `stripes` until the ready blocked clients that need them have
    /// been served. An empty set ends that.
    pub fn reserve_for_blocked_clients(&mut self, stripes: NumberSet) {
        // A busy script may never end, and must not stop the commands on other stripes.
        let is_hopeless = !stripes.is_empty() && self.busy_error_for(&stripes).is_some();
        let reserved = if is_hopeless { NumberSet::default() } else { stripes };
        let (queue, locks) = (&mut self.stripe_waits.queue, self.keyspace.lock_set());
        if queue.reserve_for_blocked_clients(reserved, locks) {
            self.post_all(Worker::wake_lock_queue);
        }
    }

    /// Schedules another attempt to serve blocked clients, for when `stripes` may be free.
    pub fn retry_when_free(&mut self, stripes: &NumberSet) {
        self.stripe_waits.queue.wake_for(stripes, self.keyspace.lock_set());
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

    /// Makes the waiting connections, tasks and blocked clients retry their locks in the next event
    /// loop iteration.
    pub fn wake_lock_queue(&mut self) {
        self.stripe_waits.queue.wake();
    }

    /// Ends the current unit of background work like [`Worker::end_unit`], then retries the waiting
    /// requests if that is due. Runs in every event loop iteration.
    #[inline]
    pub fn end_unit_and_retry_locks(&mut self) {
        // Taken first, because a blocked client that cannot be served makes the queue due again.
        let is_due = self.stripe_waits.queue.take_due();
        self.end_unit();
        if let Some(stripes) = self.stripe_waits.abandoned.take() {
            self.free_stripes(&stripes);
        }
        if is_due {
            self.retry_locks();
        }
    }

    #[cold]
    fn retry_locks(&mut self) {
        let (mut round, waiting) = self.stripe_waits.queue.begin_round();
        for (request, place) in waiting {
            self.stripe_waits.priority = round.priority_of(&place);
            let still_waiting = match request {
                Request::Connection(index) => self.retry_connection(index),
                Request::Task { grant, is_refusable } => {
                    self.retry_task(grant, place.stripes(), is_refusable)
                }
            };
            let locks = self.keyspace.lock_set();
            match still_waiting {
                None => round.leave(place),
                Some(request) if self.busy_error_for(place.stripes()).is_some() => {
                    round.keep_without_ticket(request, place, locks)
                }
                Some(request) => round.keep(request, place, locks, self.server.now.mono_us),
            }
        }
        self.stripe_waits.priority = Priority::LAST;
        if self.stripe_waits.queue.end_round(round) {
            self.post_all(Worker::wake_lock_queue);
        }
    }

    /// Runs a waiting connection's input. Returns its request if the same command still waits.
    fn retry_connection(&mut self, index: u32) -> Option<Request> {
        let connection = self.server.connection(index).filter(|it| it.wait == Wait::Stripes)?;
        connection.wait = Wait::None;
        let input_bytes = connection.input.len();
        self.run_waiting_input(index);
        // If it waits with less input, that is a later command, which belongs at the back.
        self.server.connection(index).filter(|it| it.input.len() == input_bytes)?;
        self.stripe_waits.queue.pop_if(|request| request.is_of_connection(index))
    }

    /// Tries to lock `stripes` for a waiting task. Returns its request if it still waits.
    fn retry_task(
        &mut self,
        grant: oneshot::Sender<Result<StripeGuard, Error>>,
        stripes: &NumberSet,
        is_refusable: bool,
    ) -> Option<Request> {
        let Some(outcome) = self.lock_for_task(stripes, is_refusable) else {
            return Some(Request::Task { grant, is_refusable });
        };
        // If the task has stopped waiting, dropping the guard unlocks the stripes.
        let _ = grant.send(outcome);
        None
    }

    /// Tries to lock `stripes` for a task. Returns `None` if the task must wait, and BUSY if it
    /// `is_refusable` and a long-running script holds one of them.
    fn lock_for_task(
        &mut self,
        stripes: &NumberSet,
        is_refusable: bool,
    ) -> Option<Result<StripeGuard, Error>> {
        if !self.lock(stripes) {
            return self.busy_error_for(stripes).filter(|_| is_refusable).map(Err);
        }
        // Log this worker's earlier writes to these stripes first.
        self.publish_propagated();
        self.server.refresh_wall_clock();
        Some(Ok(self.hand_to_task(*stripes)))
    }

    /// Transfers the locks of `stripes`, which this worker holds, to a guard for a task.
    pub fn hand_to_task(&mut self, stripes: NumberSet) -> StripeGuard {
        self.keyspace.park(&stripes);
        StripeGuard { stripes, abandoned: Some(Rc::clone(&self.stripe_waits.abandoned)) }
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
            self.post_all(Worker::wake_lock_queue);
        }
    }
}

/// A guard for stripes locked by a task. [`StripeGuard::release`] unlocks them at once. If the
/// guard is dropped instead, the worker unlocks them in its next event loop iteration.
#[must_use]
pub struct StripeGuard {
    stripes: NumberSet,
    /// Where a dropped guard leaves its stripes, because the worker may be borrowed at that time.
    /// `None` if the locks belong to the enclosing transaction, or have been released.
    abandoned: Option<Rc<Cell<Option<NumberSet>>>>,
}

impl Drop for StripeGuard {
    fn drop(&mut self) {
        if let Some(abandoned) = &self.abandoned {
            abandoned.set(Some(abandoned.get().unwrap_or_default().union(self.stripes)));
        }
    }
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
pub async fn lock_unless_busy(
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
    let granted = {
        let mut worker = worker.borrow_mut();
        if let Some(outcome) = worker.lock_for_task(&stripes, is_refusable) {
            return outcome;
        }
        let (grant, granted) = oneshot::channel();
        worker.enqueue(Request::Task { grant, is_refusable }, stripes);
        granted
    };
    granted.await.expect("the worker keeps a request until it is answered")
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
        until(worker, move |worker| !is_held(&worker.server.pause)).await;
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
    task_on_worker(worker, to, run).await
}

impl StripeGuard {
    /// Wraps stripes that the enclosing transaction has locked. Releasing this guard does nothing.
    pub fn of_transaction(stripes: NumberSet) -> StripeGuard {
        StripeGuard { stripes, abandoned: None }
    }

    pub fn stripes(&self) -> NumberSet {
        self.stripes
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
        if self.abandoned.is_some() {
            worker.borrow_mut().publish_transaction(propagated);
            self.release(worker);
        }
    }

    /// Unlocks the stripes, unless they belong to an enclosing transaction.
    pub fn release(mut self, worker: &WorkerHandle) {
        if self.abandoned.take().is_some() {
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

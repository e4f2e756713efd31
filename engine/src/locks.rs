//! Stripe locking, for single commands and for tasks that span several event loop iterations.
//!
//! A command locks the stripes of its keys and runs under their guard ([`Worker::lock`]). If a lock
//! is not available after a short spin, the connection waits and the worker serves the next one;
//! see [`LockQueue`]. If a suspended unit has locked other keys of a stripe, the command only
//! latches the stripe: it has exclusive access for as long as it runs ([`Worker::lock_keys`]). A
//! task holds a [`TaskGuard`]: its stripes stay locked across awaits, and it can give each worker
//! access to those that the worker owns. Parking all stripes stops all key access on the node.

mod tasks;

use std::collections::BTreeMap;

use ringfort_commands::table::Command;
use ringfort_core::keyspace::guards::{LockHolder, ParkedRef, ParkedStripes, StripeGuard};
use ringfort_core::keyspace::view::Keyspace;
use ringfort_resp::error::Error;
use ringfort_resp::slot::{STRIPES, slot_of};
use ringfort_server::{ConnectionId, Flow, Wait, input};
use ringfort_store::lock_queue::{LockQueue, Place, RequestKind};
use ringfort_store::number_set::NumberSet;
use ringfort_store::{Exclusive, KeyChanges, KeySet, Priority, Refusal};
use tokio::sync::oneshot;

use crate::conflicts::Requester;
use crate::node::Node;
use crate::worker::Worker;

pub(crate) use tasks::lock_or_refuse;
pub use tasks::{
    TaskGuard, lock, lock_all, lock_for, lock_unless_busy, write_importing_slots, write_with,
    writes_settled,
};

/// A worker that holds the locks of one atomic unit. Dropping it commits the unit, and then
/// unlocks.
pub type Locked<'a, N> = StripeGuard<'a, Worker<N>>;

impl<N: Node> LockHolder for Worker<N> {
    #[inline]
    fn keyspace_mut(&mut self) -> &mut Keyspace {
        Worker::keyspace_mut(self)
    }

    #[inline(always)]
    fn before_unlock(&mut self) {
        // Another worker would block if it needed the latched stripes.
        #[cfg(feature = "simulation")]
        if !self.keyspace().lock_set().holds_latch() {
            ringfort_net::simulation::preempt();
        }

        self.commit();
    }

    fn publish_changes(&mut self, changes: KeyChanges) {
        N::on_keys_changed(self, changes);
    }
}

/// Ends a command, like dropping its guard. A very long write is logged only once its input has
/// been freed, which saves a third copy. Its stripe stays locked until [`Worker::unlock_kept`].
#[inline(always)]
pub fn end_command<N: Node>(mut worker: Locked<N>) {
    if worker.keyspace().propagated.has_reference() && !worker.keyspace().lock_set().holds_latch() {
        worker.stripe_waits_mut().has_kept_locks = true;
        return worker.keep();
    }
    worker.end();
}

/// The connections and tasks of one worker that wait for stripe locks.
pub struct StripeWaits {
    queue: LockQueue<Request>,
    /// The priority of the request that is being retried. A new request has the lowest.
    priority: Priority,
    /// How that request has waited so far. A transaction or script takes it.
    retry: Retry,
    /// How often each command has locked all stripes.
    node_locks: BTreeMap<&'static str, u64>,
    /// See [`end_command`].
    has_kept_locks: bool,
}

/// How the transaction or script that is being retried has waited so far.
#[derive(Clone, Copy, Default)]
pub(crate) struct Retry {
    pub needs_exclusive: bool,
    /// Reservations cover neither the exclusive lock nor a script's undeclared keys, so a unit
    /// could starve. After a long wait, it locks all stripes at its next conflict.
    pub is_starving: bool,
}

impl Retry {
    fn of(place: &Place, now_us: u64) -> Retry {
        const STARVING_US: u64 = 200_000;
        Retry {
            needs_exclusive: place.kind() == RequestKind::ExclusiveUnit,
            is_starving: place.kind() != RequestKind::Plain
                && now_us >= place.since_us() + STARVING_US,
        }
    }
}

enum Request {
    /// The index of a connection whose next command needs the stripes.
    Connection(ConnectionId),
    Task {
        grant: oneshot::Sender<Result<TaskGuard, Error>>,
        requester: Requester,
    },
}

impl Request {
    fn is_of_connection(&self, index: ConnectionId) -> bool {
        matches!(self, Request::Connection(own) if *own == index)
    }
}

impl Default for StripeWaits {
    fn default() -> Self {
        StripeWaits {
            queue: LockQueue::default(),
            priority: Priority::LAST,
            retry: Retry::default(),
            node_locks: BTreeMap::new(),
            has_kept_locks: false,
        }
    }
}

impl StripeWaits {
    pub(crate) fn reset_statistics(&mut self) {
        self.node_locks.clear();
    }
}

/// Stands for a command in the statistics of locks that the node takes for its own work.
pub const OWN_WORK: &str = "internal";

pub fn all_stripes() -> NumberSet {
    NumberSet::all(STRIPES)
}

/// Returns one of the worker's stripes, for work that only has to exclude a holder of all stripes.
/// It is a free one if possible.
pub(crate) fn any_own_stripe(keyspace: &Keyspace) -> NumberSet {
    let free = keyspace.own.iter().find(|stripe| !keyspace.lock_set().is_parked(*stripe));
    NumberSet::of(free.unwrap_or(keyspace.own.at(0)))
}

#[inline]
pub(crate) fn stripes_of_keys<'k>(keys: impl Iterator<Item = &'k [u8]>) -> NumberSet {
    keys.map(|key| slot_of(key).stripe()).collect()
}

impl<N: Node> Worker<N> {
    /// Returns the stripes that contain a command's keys, or all stripes for SORT with BY or GET
    /// patterns.
    pub(crate) fn stripes_of(&self, command: &Command) -> NumberSet {
        if command.has_pattern_keys() {
            return all_stripes();
        }
        stripes_of_keys(command.keys())
    }

    /// Returns what a suspended unit with these keys locks.
    pub fn key_set<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> KeySet {
        let mut set = KeySet::default();
        set.extend(keys.map(|name| self.keyspace().hasher.key(name).fingerprint()));
        set
    }

    pub(crate) fn try_exclusive(&self) -> Option<Exclusive> {
        self.keyspace().lock_set().try_lock_exclusive()
    }

    pub(crate) fn exclusive_with_all_stripes(&self) -> Exclusive {
        self.try_exclusive().expect("no other unit holds a lock")
    }

    /// Returns a guard without stripes, for background work that locks them as it goes.
    #[inline]
    pub fn guard(&mut self) -> Locked<'_, N> {
        StripeGuard::new(self)
    }

    /// Tries to lock all of `stripes`. Returns `None` if any is locked or reserved.
    #[inline]
    pub fn lock(&mut self, stripes: &NumberSet) -> Option<Locked<'_, N>> {
        // Never wait for a lock while holding another one: that could deadlock.
        self.unlock_kept();
        let priority = self.stripe_waits().priority;
        let may_keep = |worker: &Self| worker.keyspace().lock_set().may_keep(stripes, priority);
        // A reservation can appear after the first check, so only the second is reliable. The first
        // avoids taking locks that would be released at once.
        if !may_keep(self) {
            return None;
        }
        StripeGuard::try_lock(self, stripes).filter(|worker| may_keep(worker))
    }

    /// Like [`Worker::lock`], but latches the stripes in which suspended units have locked keys,
    /// provided that none of those is among `keys`.
    #[inline]
    pub(crate) fn lock_keys<'k, I: Iterator<Item = &'k [u8]>>(
        &mut self,
        stripes: &NumberSet,
        keys: impl FnOnce() -> I,
    ) -> Option<Locked<'_, N>> {
        self.unlock_kept();
        let mut worker = self.guard();
        let priority = worker.stripe_waits().priority;
        let locks = worker.keyspace().lock_set();
        let is_locked = locks.try_lock_all(stripes)
            || locks.is_any_parked(stripes) && worker.add_keys(stripes, keys()).is_ok();
        (is_locked && worker.keyspace().lock_set().may_keep(stripes, priority)).then_some(worker)
    }

    /// Like [`Worker::lock_keys`], for a transaction or script.
    #[inline]
    pub(crate) fn lock_unit<'k, I: Iterator<Item = &'k [u8]>>(
        &mut self,
        stripes: &NumberSet,
        keys: impl FnOnce() -> I,
    ) -> Option<Locked<'_, N>> {
        if self.admits_unit(stripes) { self.lock_keys(stripes, keys) } else { None }
    }

    #[inline]
    pub(crate) fn admits_unit(&self, stripes: &NumberSet) -> bool {
        self.keyspace().lock_set().admits_unit(stripes, self.stripe_waits().priority)
    }

    /// Adds `keys`, which are in `stripes`, to the current guard. It ignores reservations. After a
    /// failure, the lock queue is woken when another attempt may succeed.
    #[inline(never)]
    pub(crate) fn add_keys<'k>(
        &mut self,
        stripes: &NumberSet,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<(), Refusal> {
        let hashes = keys.map(|key| self.keyspace().hasher.hash(key));
        let result = self.keyspace().lock_set().try_lock_keys(stripes, hashes);
        if result == Err(Refusal::Busy) {
            self.wake_lock_queue();
        }
        result
    }

    /// Tries to lock a single stripe. Returns `None` if it is locked or reserved.
    #[inline]
    pub fn lock_one(&mut self, stripe: usize) -> Option<Locked<'_, N>> {
        self.unlock_kept();
        let worker = self.guard();
        let locks = worker.keyspace().lock_set();
        let is_locked = locks.try_lock(stripe)
            && locks.reservations().allow(stripe, worker.stripe_waits().priority);
        is_locked.then_some(worker)
    }

    /// Logs the write that [`end_command`] has held back, and unlocks its stripe.
    #[inline]
    pub(crate) fn unlock_kept(&mut self) {
        if self.stripe_waits().has_kept_locks {
            self.stripe_waits_mut().has_kept_locks = false;
            drop(self.guard());
        }
    }

    /// Whether [`Worker::retry_locks_if_due`] has something to do.
    pub(crate) fn has_locks_to_retry(&self) -> bool {
        self.stripe_waits().queue.is_due(self.keyspace().lock_set())
            || self.keyspace().has_abandoned()
    }

    /// Suspends a connection until the stripes that its next command needs may be free.
    #[cold]
    pub(crate) fn wait_for_stripes(&mut self, index: ConnectionId, stripes: &NumberSet) -> Flow {
        self.suspend(index, stripes, RequestKind::Plain)
    }

    /// Like [`Worker::wait_for_stripes`], for a transaction, script or long write.
    #[cold]
    pub(crate) fn wait_as_unit(&mut self, index: ConnectionId, stripes: &NumberSet) -> Flow {
        self.suspend(index, stripes, RequestKind::Unit)
    }

    /// Like [`Worker::wait_as_unit`], for one that must also be [`Exclusive`].
    #[cold]
    pub(crate) fn wait_as_exclusive_unit(
        &mut self,
        index: ConnectionId,
        stripes: &NumberSet,
    ) -> Flow {
        self.suspend(index, stripes, RequestKind::ExclusiveUnit)
    }

    /// Returns how the current command has waited. Later commands of its pipeline get the default.
    pub(crate) fn take_retry(&mut self) -> Retry {
        std::mem::take(&mut self.stripe_waits_mut().retry)
    }

    /// Records that `command` has locked all stripes.
    #[cold]
    pub fn count_node_lock(&mut self, command: &'static str) {
        *self.stripe_waits_mut().node_locks.entry(command).or_default() += 1;
    }

    /// Returns how often each command, or [`OWN_WORK`], has locked all stripes on this worker.
    pub fn node_locks(&self) -> &BTreeMap<&'static str, u64> {
        &self.stripe_waits().node_locks
    }

    fn suspend(&mut self, index: ConnectionId, stripes: &NumberSet, kind: RequestKind) -> Flow {
        self.stats_mut().lock_waits += 1;
        self.note_collision(index, stripes);
        self.enqueue(Request::Connection(index), *stripes, kind);
        Flow::Wait(Wait::Stripes)
    }

    /// Tells the balancer that a client competes with other workers for `stripes`. Clients that need
    /// all stripes always do, whoever holds those now.
    pub(crate) fn note_collision(&mut self, index: ConnectionId, stripes: &NumberSet) {
        let locks = self.keyspace().lock_set();
        // The lock may be free again by now.
        let obstacle = || locks.find_locked(stripes).or(stripes.iter().next());
        let stripe = match *stripes == all_stripes() {
            true => Some(0),
            false => obstacle().filter(|stripe| !locks.is_parked(*stripe)),
        };
        if let Some(stripe) = stripe
            && self.server().workers() > 1
        {
            self.server_mut().note_collision(index, stripe);
        }
    }

    /// Removes a closing connection from the lock queue, so that its reservation ends and a new
    /// connection with the same index does not inherit its place.
    pub(crate) fn stop_waiting_for_stripes(&mut self, index: ConnectionId) {
        self.stripe_waits_mut().queue.cancel(|request| request.is_of_connection(index));
    }

    fn enqueue(&mut self, request: Request, stripes: NumberSet, kind: RequestKind) {
        let now_us = self.server().now().mono_us;
        let (waits, locks) = self.stripe_waits_and_locks();
        waits.queue.push(request, stripes, kind, locks, now_us);
    }

    /// Removes the requests of tasks that have given up, whose reservations would delay others.
    /// Also retries the others, because a release may have woken a worker that is too busy to pass
    /// the wake-up on. Runs periodically.
    pub(crate) fn review_lock_queue(&mut self) {
        let has_given_up =
            |request: &Request| matches!(request, Request::Task { grant, .. } if grant.is_closed());
        let queue = &mut self.stripe_waits_mut().queue;
        queue.cancel(has_given_up);
        if !queue.is_empty() {
            queue.wake();
        }
    }

    /// Returns the stripes for which requests of this kind have waited for `waited_ms`.
    pub(crate) fn stripes_awaited_by(&mut self, wanted: Requester, waited_ms: u64) -> NumberSet {
        let since_us = self.server().now().mono_us.saturating_sub(waited_ms.saturating_mul(1000));
        let (waits, server) = self.stripe_waits_and_server();
        let mut awaited = NumberSet::default();
        for (request, stripes) in waits.queue.waiting_since(since_us) {
            let requester = match request {
                Request::Task { requester, .. } => *requester,
                Request::Connection(index) => match server.connection(*index) {
                    Some(link) if link.session().caller.is_primary => Requester::Node,
                    _ => Requester::Client,
                },
            };
            if requester == wanted {
                awaited = awaited.union(stripes);
            }
        }
        awaited
    }

    /// Keeps other commands away from `stripes` until the ready blocked clients that need them have
    /// been served. An empty set ends that.
    pub(crate) fn reserve_for_blocked_clients(&mut self, stripes: NumberSet) {
        let (waits, locks) = self.stripe_waits_and_locks();
        waits.queue.reserve_for_blocked_clients(stripes, locks);
    }

    /// Makes the waiting connections, tasks and blocked clients retry their locks in the next event
    /// loop iteration.
    pub(crate) fn wake_lock_queue(&mut self) {
        self.stripe_waits_mut().queue.wake();
    }

    /// Serves the blocked clients that could not be served earlier, unlocks abandoned stripes, and
    /// retries the waiting requests if that is due. Runs in every event loop iteration.
    #[inline]
    pub(crate) fn retry_locks_if_due(&mut self) {
        // A blocked client that cannot be served makes the queue due again, for the next iteration.
        // So the flag is taken before those clients are served.
        let (waits, locks) = self.stripe_waits_and_locks();
        let is_due = waits.queue.take_due(locks);
        if self.keyspace().has_touched() {
            drop(self.guard());
        }
        if self.keyspace().has_abandoned() {
            let parked = self.keyspace_mut().take_abandoned();
            self.unlock_parked(parked);
        }
        if is_due {
            self.retry_locks();
        }
    }

    #[cold]
    fn retry_locks(&mut self) {
        let (mut round, waiting) = self.stripe_waits_mut().queue.begin_round();
        for (request, mut place) in waiting {
            // A unit that has just become a task may unlock as soon as that is polled.
            if self.server().has_urgent_task() {
                self.wake_lock_queue();
                round.keep_untried(request, place);
                continue;
            }
            // A connection with the same stripes may still run, if its own keys are not locked.
            if matches!(request, Request::Task { .. }) && round.would_fail_too(&place) {
                round.keep_untried(request, place);
                continue;
            }
            self.stripe_waits_mut().priority = round.priority_of(&place);
            let retry = Retry::of(&place, self.server().now().mono_us);
            self.stripe_waits_mut().retry = retry;
            // A client gets BUSY only from an attempt, so none is skipped behind a busy script.
            let would_fail = round.would_fail(&place, self.keyspace().lock_set())
                && !retry.is_starving
                && self.busy_error_for(place.stripes()).is_none();
            let still_waiting = match request {
                request if would_fail => Some(request),
                Request::Connection(index) => self.retry_connection(index, &mut place),
                Request::Task { grant, requester } => {
                    self.retry_task(grant, place.stripes(), requester)
                }
            };
            let locks = self.keyspace().lock_set();
            match still_waiting {
                None => round.leave(place),
                Some(request) if !would_fail && self.busy_error_for(place.stripes()).is_some() => {
                    round.keep_without_ticket(request, place)
                }
                Some(request) => round.keep(request, place, locks, self.server().now().mono_us),
            }
        }
        let (waits, locks) = self.stripe_waits_and_locks();
        waits.priority = Priority::LAST;
        waits.retry = Retry::default();
        waits.queue.end_round(round, locks);
    }

    /// Runs a waiting connection's input. Returns its request if the same command still waits.
    fn retry_connection(&mut self, index: ConnectionId, place: &mut Place) -> Option<Request> {
        let connection = self
            .server_mut()
            .connection(index)
            .filter(|connection| connection.wait() == Wait::Stripes)?;
        connection.set_wait(Wait::None);
        let input_bytes = connection.input().len();
        input::resumed(self, index);
        // If it waits with less input, that is a later command, which belongs at the back.
        self.server_mut()
            .connection(index)
            .filter(|connection| connection.input().len() == input_bytes)?;
        self.stripe_waits_mut().queue.pop_if(place, |request| request.is_of_connection(index))
    }

    /// Tries to lock `stripes` for a waiting task. Returns its request if it still waits.
    fn retry_task(
        &mut self,
        grant: oneshot::Sender<Result<TaskGuard, Error>>,
        stripes: &NumberSet,
        requester: Requester,
    ) -> Option<Request> {
        let Some(outcome) = self.lock_for_task(stripes, requester) else {
            return Some(Request::Task { grant, requester });
        };
        // If the task has stopped waiting, dropping the guard unlocks the stripes.
        let _ = grant.send(outcome);
        None
    }

    /// Tries to lock `stripes` for a task. Returns `None` if the task must wait, and BUSY for a
    /// client if a long-running script holds one of them.
    fn lock_for_task(
        &mut self,
        stripes: &NumberSet,
        requester: Requester,
    ) -> Option<Result<TaskGuard, Error>> {
        let Some(mut worker) = self.lock(stripes) else {
            return match requester {
                Requester::Client => self.busy_error_for(stripes).map(Err),
                _ => None,
            };
        };
        // Log this worker's earlier writes to these stripes first.
        worker.publish_propagated();
        worker.server_mut().clock_mut().refresh_wall_clock();
        Some(Ok(TaskGuard::park(worker, *stripes)))
    }

    /// Runs `work` on the stripes of `parked_ref`, and logs its writes. Blocked clients are not
    /// served until the stripes are unlocked.
    pub fn inside<T>(
        &mut self,
        parked_ref: &ParkedRef,
        work: impl FnOnce(&mut Worker<N>) -> T,
    ) -> T {
        parked_ref.with(self, |worker| {
            let result = worker.as_part_of_unit(work);
            worker.publish_propagated();
            worker.publish_key_events();
            result
        })
    }

    /// Commits a task's changes, and unlocks its stripes.
    pub(crate) fn unlock_parked(&mut self, parked: ParkedStripes) {
        parked.publish_changes(self);
        if self.keyspace().has_touched() {
            parked.parked_ref().with(self, Worker::commit);
        }
        parked.unlock(self.keyspace_mut());
    }
}

//! Key locks: a long command, transaction or script keeps only its own keys from other clients.
//!
//! Its stripes stay parked, so snapshots, expiry, eviction, pauses and role changes wait for it as
//! for any task. But it publishes a [`KeyLock`], with which a single command on other keys may use
//! those stripes as a **guest**. A guest runs to its end and is logged at once. That commutes with
//! the task, because they have no key in common.
//!
//! Guests and the task take turns through a mutex, which each holds for one command. Nothing is
//! looked up here until a stripe turns out to be parked.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};

use ringfort_commands::table::Command;
use ringfort_core::keyspace::guards::Loan;
use ringfort_server::{Scheduler, lock};
use ringfort_store::number_set::NumberSet;

use crate::node::Node;
use crate::shared::Shared;
use crate::worker::Worker;

/// The node's key locks. Their stripes do not overlap.
pub type KeyLocks = Mutex<Vec<Arc<KeyLock>>>;

pub struct KeyLock {
    /// The hashes of the locked key names, which are locked in all databases.
    hashes: HashSet<u64>,
    stripes: NumberSet,
    /// `None` once the lock has been withdrawn.
    loan: Mutex<Option<Loan>>,
}

/// Admits guests to a task's stripes until it is dropped.
pub struct Invitation {
    key_lock: Arc<KeyLock>,
    shared: Arc<Shared>,
}

impl Invitation {
    pub fn new<N: Node>(worker: &mut Worker<N>, loan: Loan, hashes: HashSet<u64>) -> Invitation {
        let key_lock = KeyLock { hashes, stripes: loan.stripes(), loan: Mutex::new(Some(loan)) };
        let (key_lock, shared) = (Arc::new(key_lock), Arc::clone(worker.shared()));
        lock(&shared.key_locks).push(Arc::clone(&key_lock));
        // Commands may be waiting for the stripes already.
        worker.post_all(Worker::wake_lock_queue);
        Invitation { key_lock, shared }
    }

    /// Runs `work` while no guest is present.
    pub fn between_guests<T>(&self, work: impl FnOnce() -> T) -> T {
        let _turn = lock(&self.key_lock.loan);
        work()
    }
}

impl Drop for Invitation {
    fn drop(&mut self) {
        lock(&self.key_lock.loan).take();
        lock(&self.shared.key_locks).retain(|it| !Arc::ptr_eq(it, &self.key_lock));
    }
}

impl<N: Node> Worker<N> {
    /// Returns the key locks on `stripes`, those of `command`. Returns none if it uses a locked key.
    fn hosts_of(&self, command: &Command, stripes: &NumberSet) -> Vec<Arc<KeyLock>> {
        let locks = self.keyspace().lock_set();
        if !stripes.iter().any(|stripe| locks.is_parked(stripe)) || command.has_pattern_keys() {
            return Vec::new();
        }
        let all = lock(&self.shared().key_locks);
        let hosts: Vec<_> = all.iter().filter(|it| it.stripes.meets(stripes)).cloned().collect();
        drop(all);
        if self.conflicts(command, &hosts) { Vec::new() } else { hosts }
    }

    fn conflicts(&self, command: &Command, hosts: &[Arc<KeyLock>]) -> bool {
        let mut hashes = command.keys().map(|key| self.keyspace().hasher.hash(key));
        !hosts.is_empty() && hashes.any(|hash| hosts.iter().any(|it| it.hashes.contains(&hash)))
    }

    /// Returns those of a command's `stripes` that it cannot use as a guest.
    pub(crate) fn without_hosted(&self, command: &Command, stripes: NumberSet) -> NumberSet {
        let hosts = self.hosts_of(command, &stripes);
        hosts.iter().fold(stripes, |stripes, host| stripes.without(&host.stripes))
    }

    /// Whether a guest is running, and `command` uses a key that is locked in its stripes.
    pub(crate) fn is_forbidden_to_guest(&mut self, command: &Command) -> bool {
        let hosts = self.hosts_mut().clone();
        self.conflicts(command, &hosts)
    }

    /// Runs `work` with access to the `stripes` of `command`, as a guest in the parked ones. Then
    /// serves blocked clients and logs the writes. Returns `None` if the command has to wait.
    pub(crate) fn as_guest<T>(
        &mut self,
        command: &Command,
        stripes: &NumberSet,
        work: impl FnOnce(&mut Self) -> T,
    ) -> Option<T> {
        let hosts = self.hosts_of(command, stripes);
        if hosts.is_empty() {
            return None;
        }
        self.unlock_kept();
        let others = hosts.iter().fold(*stripes, |others, host| others.without(&host.stripes));
        let (mut work, mut result) = (Some(work), None);
        self.hosts_mut().clone_from(&hosts);
        self.visit(&hosts, stripes, &mut |worker| {
            let reservations = worker.keyspace().lock_set().reservations();
            if stripes.iter().any(|stripe| reservations.is_for_blocked_clients(stripe)) {
                return;
            }
            result = worker.lock(&others).zip(work.take()).map(|(mut it, work)| work(&mut it));
            if result.is_none() {
                // Otherwise only the end of the task would cause another attempt.
                return worker.retry_when_free(&others);
            }
            worker.serve_waiters();
            worker.publish_propagated();
            worker.publish_own_changes();
        });
        self.hosts_mut().clear();
        result
    }

    /// Calls `work` with the loans of all `hosts`, unless one has been withdrawn. Every guest takes
    /// their mutexes in the order of [`KeyLocks`], so there are no deadlocks.
    fn visit(
        &mut self,
        hosts: &[Arc<KeyLock>],
        stripes: &NumberSet,
        work: &mut dyn FnMut(&mut Self),
    ) {
        let Some((host, rest)) = hosts.split_first() else { return work(self) };
        if let Some(loan) = &*lock(&host.loan) {
            let loan = loan.filter(|stripe| stripes.contains(stripe));
            loan.with(self, |worker| worker.visit(rest, stripes, work));
        }
    }
}

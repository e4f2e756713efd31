//! The locks of an atomic unit that runs as a task: a long write, a transaction or a script.
//!
//! Before a unit lets its worker continue, it **narrows** its locks to the keys that it has declared
//! ([`key_locks`](crate::key_locks)), unless it has used others.
//!
//! A unit that began with all stripes is **exclusive**: it has no undo log, so it cannot restart.
//! If it needs another key after narrowing, it **widens** instead: it waits for all stripes while it
//! holds its own. That is two-phase locking. It cannot deadlock, because no other task waits while
//! it holds stripes, and no second unit can get all stripes while this one keeps any.

use std::collections::HashSet;
use std::rc::Rc;

use ringfort_commands::table::{Handler, NodeCommand, OwnedCommand};
use ringfort_core::keyspace::guards::StripeGuard;
use ringfort_core::keyspace::notify::KeyEvent;
use ringfort_server::Scheduler;
use ringfort_server::tasks::sleep_ms;
use ringfort_store::number_set::NumberSet;

use crate::key_locks::Invitation;
use crate::locks::{TaskGuard, all_stripes};
use crate::node::Node;
use crate::worker::{Worker, WorkerHandle};

pub struct Unit<N: Node> {
    worker: WorkerHandle<N>,
    /// Set while the unit is narrowed. It is dropped before `guard`.
    invitation: Option<Invitation>,
    guard: TaskGuard,
    /// The commands that declare the unit's keys. `None` if it needs all of its stripes.
    commands: Option<Rc<[OwnedCommand]>>,
    watched: Vec<Box<[u8]>>,
    is_exclusive: bool,
    /// Whether it has let its worker continue while it kept all keys locked.
    has_stopped_node: bool,
    /// See [`Worker::publish_logged_events`].
    unlogged_events: Vec<KeyEvent>,
}

impl<N: Node> Unit<N> {
    /// Creates a unit that uses the keys of `commands`, which `guard` has locked.
    pub fn new(worker: &WorkerHandle<N>, guard: TaskGuard, commands: Rc<[OwnedCommand]>) -> Self {
        let is_exclusive = guard.stripes() == all_stripes();
        let names_its_keys = |command: &OwnedCommand| match command.spec.handler {
            // On its own, MIGRATE uses its keys only through the unit.
            Handler::Node(which) => which == NodeCommand::Migrate && !is_exclusive,
            _ => !command.get().has_pattern_keys(),
        };
        Unit {
            worker: Rc::clone(worker),
            invitation: None,
            is_exclusive,
            commands: Some(commands).filter(|it| guard.is_owner() && it.iter().all(names_its_keys)),
            guard,
            watched: Vec::new(),
            has_stopped_node: false,
            unlogged_events: Vec::new(),
        }
    }

    /// Adds the keys that a transaction watches.
    pub(crate) fn watching(self, watched: Vec<Box<[u8]>>) -> Self {
        Unit { watched, ..self }
    }

    pub(crate) fn guard(&self) -> &TaskGuard {
        &self.guard
    }

    pub(crate) fn is_exclusive(&self) -> bool {
        self.is_exclusive
    }

    pub(crate) fn is_narrowed(&self) -> bool {
        self.invitation.is_some()
    }

    pub(crate) fn has_stopped_node(&self) -> bool {
        self.has_stopped_node
    }

    /// Runs `work` with access to the unit's keys. Guests wait meanwhile, so it must be short.
    pub fn with<T>(&self, work: impl FnOnce(&mut Worker<N>) -> T) -> T {
        let worker = &mut *self.worker.borrow_mut();
        // A single worker may have other clients' writes pending, which are not part of the unit.
        worker.publish_propagated();
        self.enter(worker, work)
    }

    /// Like [`Unit::with`], for a caller that has borrowed the worker.
    pub(crate) fn enter<T>(
        &self,
        worker: &mut Worker<N>,
        work: impl FnOnce(&mut Worker<N>) -> T,
    ) -> T {
        let inside = || worker.inside(&self.guard.loan(), work);
        match &self.invitation {
            Some(invitation) => invitation.between_guests(inside),
            None => inside(),
        }
    }

    /// Records that the unit has used a key that it has not declared. It must not be narrowed.
    pub(crate) fn note_undeclared_key(&mut self) {
        self.commands = None;
    }

    /// Lets other clients use the keys that the unit does not need. Call it before an await.
    pub fn narrow(&mut self) {
        let worker = &mut *self.worker.borrow_mut();
        self.unlogged_events.append(worker.unlogged_events_mut());
        let Some(commands) = &self.commands else {
            self.has_stopped_node |= self.is_exclusive;
            return;
        };
        if self.invitation.is_some() {
            return;
        }
        let (mut stripes, mut hashes) = (NumberSet::default(), HashSet::new());
        let declared = commands.iter().flat_map(|command| command.get().keys());
        for name in declared.chain(self.watched.iter().map(|name| &**name)) {
            let key = worker.keyspace().hasher.key(name);
            stripes.insert(key.slot.stripe());
            hashes.insert(key.hash);
        }
        // Keep one stripe, so that locking all stripes waits for this unit.
        if stripes.is_empty() {
            stripes = self.guard.stripes().iter().take(1).collect();
        }
        self.guard.keep_only(worker, stripes);
        self.invitation = Some(Invitation::new(worker, self.guard.loan(), hashes));
    }

    /// Locks all stripes again, for good.
    pub(crate) async fn widen(&mut self) {
        assert!(self.is_exclusive, "only an exclusive unit waits while it holds locks");
        self.unlogged_events.append(self.worker.borrow_mut().unlogged_events_mut());
        let missing = all_stripes().without(&self.guard.stripes());
        let mut ticket = self.worker.borrow().keyspace().lock_set().reservations().urgent_ticket();
        let mut held_by_tasks = NumberSet::default();
        loop {
            {
                let worker = &mut *self.worker.borrow_mut();
                // Reservations are ignored, because their owners may be waiting for this unit.
                let added = StripeGuard::try_lock(worker, &missing).map(|mut locked| {
                    locked.publish_propagated();
                    TaskGuard::park(locked, missing)
                });
                if let Some(added) = added {
                    (self.invitation, self.commands) = (None, None);
                    self.guard.extend(worker, added);
                    drop(ticket);
                    return worker.post_all(Worker::wake_lock_queue);
                }
                let locks = worker.keyspace().lock_set();
                let parked: NumberSet = missing.iter().filter(|it| locks.is_parked(*it)).collect();
                held_by_tasks = held_by_tasks.union(parked);
                if ticket.reserve(if parked.is_empty() { missing } else { held_by_tasks }) {
                    worker.post_all(Worker::wake_lock_queue);
                }
            }
            sleep_ms(&self.worker, 1).await;
        }
    }

    /// Ends the visits of guests. The caller then logs the unit's writes and releases the guard,
    /// without an await.
    pub fn into_guard(mut self) -> TaskGuard {
        let mut worker = self.worker.borrow_mut();
        let later = std::mem::take(worker.unlogged_events_mut());
        self.unlogged_events.extend(later);
        *worker.unlogged_events_mut() = self.unlogged_events;
        drop(self.invitation);
        self.guard
    }
}

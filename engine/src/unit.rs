//! An atomic unit that runs as a task: a long write, a transaction or a script.
//!
//! While it is suspended, a unit holds only its keys ([`LockedKeys`]), unless it concerns the whole
//! node. One that began with all stripes **narrows** its locks before it first yields.
//!
//! A script may need a key that another unit has locked. It is then rolled back, unless it is
//! [`Exclusive`]. That one **widens**: it waits for all stripes while it holds its keys. This
//! cannot deadlock, because no other unit waits while it holds any.
//!
//! A unit that has not written may lose its locks at any await; see
//! [`conflicts`](crate::conflicts).

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use ringfort_commands::table::{Needs, NodeCommand, OwnedCommand};
use ringfort_core::keyspace::effects::Effects;
use ringfort_core::keyspace::guards::LockedKeys;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_server::conditions::until;
use ringfort_store::number_set::NumberSet;
use ringfort_store::{Exclusive, KeySet};

use crate::client::Client;
use crate::conflicts::{Conflict, LostAttempts, Progress};
use crate::key_copies::KeyCopies;
use crate::locks::{Locked, TaskGuard, all_stripes};
use crate::node::Node;
use crate::node_commands;
use crate::worker::Worker;

/// The most units of one worker that read copies.
const COPYING_UNITS_MAX: usize = 16;

const HAS_LOCKS: &str = "a unit has its locks";

/// What a unit holds while it runs as a task.
pub enum Locks {
    /// Whole stripes. The keys to which they can be narrowed are `None` if the unit needs them all.
    Stripes(TaskGuard, Option<KeySet>),
    Keys(LockedKeys),
    /// No locks: the unit has given them up, and reads copies of its keys.
    Copies(Box<KeyCopies>),
}

impl Locks {
    /// Takes over the locks of a unit that has to continue as a task: `keys`, or else all stripes.
    /// `command` has started the unit.
    pub(crate) fn keep<N: Node>(
        mut locked: Locked<N>,
        keys: Option<KeySet>,
        command: &'static str,
    ) -> Locks {
        let Some(keys) = keys else {
            locked.count_node_lock(command);
            return Locks::Stripes(TaskGuard::park(locked, all_stripes()), None);
        };
        Locks::Keys(locked.lock_keys(keys))
    }

    fn stripes<N: Node>(&self, worker: &Worker<N>) -> NumberSet {
        match self {
            Locks::Stripes(guard, _) => guard.stripes(),
            Locks::Keys(keys) => worker.keyspace().lock_set().stripes_of(keys.id()),
            Locks::Copies(_) => NumberSet::default(),
        }
    }

    /// Commits the unit, and unlocks.
    fn commit<N: Node>(
        self,
        worker: &mut Worker<N>,
        effects: Effects,
        exclusive: Option<Exclusive>,
    ) {
        match self {
            Locks::Stripes(guard, _) => guard.commit(worker, effects, exclusive),
            Locks::Keys(keys) => keys.unlock(worker).commit_unit(effects, exclusive),
            Locks::Copies(_) => worker.commit_unit(effects, exclusive),
        }
    }
}

/// A unit's locks, and its client, which has its effects.
pub struct Unit<N: Node> {
    pub client: Client<N>,
    state: Rc<UnitState<N>>,
    /// Whether it has let its worker continue while it kept all keys locked.
    has_stopped_node: bool,
    /// The stripes that it held when it first let other work run.
    first_stripes: Option<NumberSet>,
}

/// The part of a unit that its worker can change while the unit is suspended.
pub(crate) struct UnitState<N: Node> {
    client: Client<N>,
    /// `None` only while the locks change.
    locks: RefCell<Option<Locks>>,
    exclusive: Cell<Option<Exclusive>>,
    /// Whether a command that concerns the node is using the locks, perhaps on other workers.
    runs_node_command: Cell<bool>,
    conflict: RefCell<Conflict>,
}

impl<N: Node> UnitState<N> {
    /// Handles the report that the node's work is waiting for `stripes`.
    pub fn yield_to(&self, worker: &mut Worker<N>, stripes: NumberSet, is_overdue: bool) {
        if !self.locks.borrow().as_ref().is_some_and(|locks| locks.stripes(worker).meets(&stripes))
        {
            return;
        }
        // Each unit on copies may keep an interpreter and deleted values in memory, so their number
        // is limited.
        if !worker.has_room_for_copies() {
            self.conflict.borrow_mut().keys = None;
        }
        let names = self.conflict.borrow_mut().handle_report(is_overdue);
        let Some(names) = names else { return };
        if self.runs_node_command.get() {
            return;
        }
        let Some(held) = self.locks.borrow_mut().take() else {
            return;
        };
        let copy = |worker: &mut Worker<N>| {
            KeyCopies::new(worker, names.args().iter(), self.client.context())
        };
        let copies = match &held {
            Locks::Stripes(guard, _) => guard.parked_ref().with(worker, copy),
            Locks::Keys(keys) => keys.with(worker, copy),
            Locks::Copies(_) => unreachable!("it has no stripes"),
        };
        self.locks.replace(Some(Locks::Copies(copies)));
        // Reads may have deleted expired keys.
        let effects = std::mem::take(&mut *self.client.effects());
        held.commit(worker, effects, self.exclusive.take());
    }

    /// Tries to exchange the unit's key locks for all stripes. The owner of a reservation may be
    /// waiting for this unit, which would deadlock, so reservations are ignored.
    fn try_widen(&self, worker: &mut Worker<N>) -> bool {
        let mut locks = self.locks.borrow_mut();
        let Some(Locks::Keys(keys)) = locks.take_if(|locks| matches!(locks, Locks::Keys(_))) else {
            return true;
        };
        let widened = keys.try_widen(worker);
        let is_widened = widened.is_ok();
        *locks = Some(widened.map_or_else(Locks::Keys, |all| Locks::Stripes(all.into(), None)));
        is_widened
    }

    pub fn reads_copies(&self) -> bool {
        matches!(*self.locks.borrow(), Some(Locks::Copies(_)))
    }

    /// Whether the unit is interrupted, but cannot end before a command that concerns the node.
    pub fn waits_to_end(&self) -> bool {
        self.runs_node_command.get() && self.conflict.borrow().is_interrupted
    }
}

impl<N: Node> Unit<N> {
    /// Creates a unit that keeps its locks until its end, unless it is
    /// [allowed](Unit::allow_yielding) to give them up.
    pub fn new(client: &Client<N>, locks: Locks) -> Self {
        let worker = &mut *client.worker.borrow_mut();
        let first_stripes = matches!(locks, Locks::Keys(_)).then(|| locks.stripes(worker));
        let state = Rc::new(UnitState {
            client: client.clone(),
            locks: RefCell::new(Some(locks)),
            exclusive: Cell::new(None),
            runs_node_command: Cell::new(false),
            conflict: RefCell::new(Conflict::new(Progress::Written, None)),
        });
        worker.units_mut().add(&state);
        Unit { client: client.clone(), state, has_stopped_node: false, first_stripes }
    }

    /// Makes a client's new unit yield to the node's work until it writes. `keys` are its declared
    /// keys, or `None` if it is known to need more than copies of those.
    pub(crate) fn allow_yielding<'k>(
        &self,
        keys: Option<impl Iterator<Item = &'k [u8]>>,
        lost: LostAttempts,
    ) {
        if !self.client.caller.is_primary {
            // If the unit has lost an attempt, copies were not enough for it, so it gets none now.
            let keys = if lost.any() { None } else { keys.map(OwnedArgs::new) };
            *self.state.conflict.borrow_mut() = Conflict::new(Progress::Repeatable, keys);
        }
    }

    /// Records what the unit has done. Call it before the next await.
    pub(crate) fn note_progress(&self, progress: Progress) {
        let conflict = &mut *self.state.conflict.borrow_mut();
        conflict.progress = conflict.progress.max(progress);
        // A unit that has written before it noticed an interruption would be left half done. It
        // still has its locks, so it continues.
        conflict.is_interrupted &= conflict.progress != Progress::Written;
    }

    /// Records what remains of the unit's `progress` after a rollback.
    pub(crate) fn note_rollback(&self, progress: Progress) {
        self.state.conflict.borrow_mut().progress = progress;
    }

    /// Records that the unit has used more than its declared keys. Call it before the next await.
    pub(crate) fn note_other_keys(&self) {
        self.state.conflict.borrow_mut().keys = None;
    }

    pub(crate) fn progress(&self) -> Progress {
        self.state.conflict.borrow().progress
    }

    /// Whether the unit must end. Its last results are invalid if it can be repeated.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.state.conflict.borrow().is_interrupted
    }

    pub(crate) fn reads_copies(&self) -> bool {
        self.state.reads_copies()
    }

    /// Keeps `exclusive`, if there is one, for as long as the unit has locks.
    pub(crate) fn keep_exclusive(&self, exclusive: Option<Exclusive>) {
        if exclusive.is_some() {
            self.state.exclusive.set(exclusive);
        }
    }

    pub(crate) fn stripes(&self) -> NumberSet {
        let locks = self.state.locks.borrow();
        locks.as_ref().expect(HAS_LOCKS).stripes(&self.client.worker.borrow())
    }

    pub(crate) fn first_stripes(&self) -> Option<NumberSet> {
        self.first_stripes
    }

    pub(crate) fn has_stopped_node(&self) -> bool {
        self.has_stopped_node
    }

    /// Runs `work` with access to the unit's keys. Commands on other keys of the same stripes wait
    /// meanwhile, so it must be short.
    pub fn with<T>(&self, work: impl FnOnce(&mut Worker<N>) -> T) -> T {
        self.enter(&mut self.client.worker.borrow_mut(), work)
    }

    /// Like [`Unit::with`], for a caller that has borrowed the worker.
    pub(crate) fn enter<T>(
        &self,
        worker: &mut Worker<N>,
        work: impl FnOnce(&mut Worker<N>) -> T,
    ) -> T {
        self.record(worker, |worker, keys| match keys {
            Some(keys) => keys.with(worker, work),
            None => work(worker),
        })
    }

    /// Runs `work` as part of the unit. If the unit holds only keys, `work` gets their guard, and
    /// decides when to latch their stripes, which keeps all other commands out.
    pub(crate) fn record<T>(
        &self,
        worker: &mut Worker<N>,
        work: impl FnOnce(&mut Worker<N>, Option<&LockedKeys>) -> T,
    ) -> T {
        let record =
            |worker: &mut Worker<N>, guard: Option<&TaskGuard>, keys: Option<&LockedKeys>| {
                let limit = &mut worker.keyspace_mut().settings.string_bytes_max;
                let bytes_max = std::mem::replace(limit, self.client.string_bytes_max);
                let result = worker.record(&mut self.client.effects(), |worker| match guard {
                    Some(guard) => guard.parked_ref().with(worker, |worker| work(worker, None)),
                    None => work(worker, keys),
                });
                worker.keyspace_mut().settings.string_bytes_max = bytes_max;
                result
            };
        match self.state.locks.borrow_mut().as_mut().expect(HAS_LOCKS) {
            Locks::Stripes(guard, _) => record(worker, Some(guard), None),
            Locks::Keys(keys) => record(worker, None, Some(keys)),
            Locks::Copies(copies) => copies.with(worker, |worker| record(worker, None, None)),
        }
    }

    /// Keeps a unit that holds whole stripes from narrowing.
    pub(crate) fn keep_stripes(&mut self) {
        if let Some(Locks::Stripes(_, kept)) = &mut *self.state.locks.borrow_mut() {
            *kept = None;
        }
    }

    /// Lets other clients use the keys that the unit does not need. Call it before an await.
    pub fn narrow(&mut self) {
        let worker = &mut *self.client.worker.borrow_mut();
        let locks = match self.state.locks.take().expect(HAS_LOCKS) {
            Locks::Stripes(guard, Some(keys)) if guard.is_owner() => {
                let locks = Locks::Keys(guard.narrow(worker, keys));
                self.first_stripes.get_or_insert(locks.stripes(worker));
                locks
            }
            locks => locks,
        };
        self.has_stopped_node |= matches!(locks, Locks::Stripes(..));
        self.state.locks.replace(Some(locks));
    }

    /// Locks all stripes, for good. The unit must be [`Exclusive`]. It gives up if it is
    /// interrupted.
    pub(crate) async fn widen(&mut self) {
        self.note_other_keys();
        let own = self.stripes();
        let handle = &self.client.worker;
        handle.borrow_mut().count_node_lock(self.client.command);
        let mut ticket = handle.borrow().keyspace().lock_set().reservations().urgent_ticket();
        ticket.update(all_stripes(), NumberSet::default());
        let ticket = RefCell::new(ticket);
        let state = Rc::clone(&self.state);
        let has_ended = move |worker: &mut Worker<N>| {
            let is_waiting = worker.keyspace().lock_set().wait_for_all_stripes();
            if state.conflict.borrow().is_interrupted || state.try_widen(worker) {
                return true;
            }
            // Waiting for another suspended unit may take long, and single commands must not stop
            // meanwhile. So they are held back only once no other stripe has key locks.
            if worker.keyspace().lock_set().shared() == own {
                ticket.borrow_mut().update(all_stripes(), all_stripes().without(&own));
            }
            if !is_waiting {
                worker.wake_lock_queue();
            }
            false
        };
        until(handle, has_ended).await;
    }

    /// Runs a command such as INFO or FLUSHALL as part of the unit, which must hold what it needs.
    /// `client` is a copy of the unit's client.
    pub(crate) async fn run_node_command(
        &mut self,
        mut client: Client<N>,
        which: NodeCommand,
        command: OwnedCommand,
    ) -> Vec<u8> {
        if command.get().needs() != Needs::WholeNode {
            client.inside = true;
            return node_commands::run(client, which, command).await;
        }
        self.keep_stripes();
        self.note_other_keys();
        match &*self.state.locks.borrow() {
            Some(Locks::Stripes(guard, _)) => client.run_inside(guard),
            _ => unreachable!("a command that concerns the node has all stripes"),
        }
        // The command may change the subscriptions, or the settings of events.
        self.send_effects_early();
        self.state.runs_node_command.set(true);
        let reply = node_commands::run(client, which, command).await;
        self.state.runs_node_command.set(false);
        reply
    }

    /// Sends the unit's messages and events so far. It must hold all stripes, so that no receiver
    /// can read what it has yet to write.
    pub(crate) fn send_effects_early(&self) {
        let worker = &mut *self.client.worker.borrow_mut();
        let events = &mut self.client.effects().events;
        let messages = events.take_messages();
        // A synchronous primary can hold an event back only if its write is in the log.
        let events = match N::is_synchronous_primary(worker) {
            true => Vec::new(),
            false => std::mem::take(&mut events.list),
        };
        worker.send_held(&events, messages, |_| {});
    }

    /// Commits the unit's effects and unlocks, unless an enclosing transaction holds its locks.
    pub fn commit(self) {
        let exclusive = self.state.exclusive.take();
        match self.state.locks.take().expect(HAS_LOCKS) {
            Locks::Stripes(guard, _) if !guard.is_owner() => {}
            locks => {
                let effects = self.client.end_unit();
                let worker = &mut *self.client.worker.borrow_mut();
                locks.commit(worker, effects, exclusive);
                if self.client.caller.is_subscriber {
                    worker.deliver_all_messages();
                }
            }
        }
    }

    /// Ends a unit that cannot continue, and has no writes left. Fails if it may not start again.
    pub(crate) fn abandon(self, lost: &mut LostAttempts) -> Result<(), Error> {
        let has_yielded = self.is_interrupted() || self.reads_copies();
        let result = if has_yielded { lost.add(self.progress()) } else { Ok(()) };
        self.commit();
        result
    }
}

impl<N: Node> Worker<N> {
    fn has_room_for_copies(&self) -> bool {
        self.units().all().iter().filter(|unit| unit.reads_copies()).count() < COPYING_UNITS_MAX
    }
}

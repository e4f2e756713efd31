//! An atomic unit that runs as a task: a long write, a transaction or a script.
//!
//! While it is suspended, a unit holds either its keys ([`LockedKeys`]) or the whole node. One that
//! began with all stripes, but has used only its declared keys, **narrows** its locks before it first
//! yields.
//!
//! A suspended script that needs more than its declared keys needs the whole node. It starts again
//! with all stripes if it can. Otherwise it is [`Exclusive`], and **widens**: it waits for all
//! stripes while it holds its keys. This cannot deadlock: no other unit waits while it holds any.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};

use ringfort_commands::table::{Needs, NodeCommand, OwnedCommand};
use ringfort_core::keyspace::effects::Effects;
use ringfort_core::keyspace::guards::LockedKeys;
use ringfort_net::Ticks;
use ringfort_server::WaitCause;
use ringfort_server::conditions::until;
use ringfort_server::tasks::next_iteration;
use ringfort_store::number_set::NumberSet;
use ringfort_store::{Exclusive, KeySet};

use crate::client::Client;
use crate::conflicts::Progress;
use crate::locks::{Locked, TaskGuard, all_stripes};
use crate::node::Node;
use crate::node_commands;
use crate::worker::Worker;

/// The longest time slice. A worker that was frozen has not spent that time on other clients.
const SLICE_NS_MAX: u64 = 100_000_000;

const HAS_LOCKS: &str = "a unit has its locks";

/// What a unit holds while it runs as a task.
pub enum Locks {
    /// Whole stripes. The keys to which they can be narrowed are `None` if the unit needs them all.
    Stripes(TaskGuard, Option<KeySet>),
    Keys(LockedKeys),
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
        }
    }
}

/// A unit's locks, and its client, which has its effects.
pub struct Unit<N: Node> {
    pub client: Client<N>,
    state: Rc<UnitState>,
    /// Whether it has let its worker continue while it kept all keys locked.
    has_stopped_node: bool,
    /// The stripes that it held when it first let other work run.
    first_stripes: Option<NumberSet>,
    /// When its current time slice began.
    resumed: Ticks,
    /// How long it has waited for other work since [`Unit::take_waited_ns`].
    waited_ns: Cell<u64>,
}

/// The units that run as tasks on one worker.
#[derive(Default)]
pub(crate) struct Units {
    all: Vec<Weak<UnitState>>,
    /// The number and the total length of their time slices so far.
    slices: u64,
    slices_ns: u64,
}

impl Units {
    fn add(&mut self, unit: &Rc<UnitState>) {
        self.all.retain(|unit| unit.strong_count() > 0);
        self.all.push(Rc::downgrade(unit));
    }

    pub fn all(&self) -> impl Iterator<Item = Rc<UnitState>> {
        self.all.iter().filter_map(Weak::upgrade)
    }
}

/// The part of a unit that its worker can change while the unit is suspended.
pub(crate) struct UnitState {
    /// `None` only while the locks change.
    locks: RefCell<Option<Locks>>,
    exclusive: Cell<Option<Exclusive>>,
    /// Whether a command that concerns the node is using the locks, perhaps on other workers.
    runs_node_command: Cell<bool>,
    progress: Cell<Progress>,
    is_interrupted: Cell<bool>,
}

impl UnitState {
    /// Handles the report that a change of role waits for `stripes`.
    pub fn interrupt_if_holding<N: Node>(&self, worker: &Worker<N>, stripes: NumberSet) {
        let locks = self.locks.borrow();
        let is_in_the_way = locks.as_ref().is_some_and(|own| own.stripes(worker).meets(&stripes));
        if is_in_the_way && self.progress.get() != Progress::Written {
            self.is_interrupted.set(true);
        }
    }

    /// Tries to exchange the unit's key locks for all stripes. The owner of a reservation may be
    /// waiting for this unit, which would deadlock, so reservations are ignored.
    fn try_widen<N: Node>(&self, worker: &mut Worker<N>) -> bool {
        let mut locks = self.locks.borrow_mut();
        let Some(Locks::Keys(keys)) = locks.take_if(|locks| matches!(locks, Locks::Keys(_))) else {
            return true;
        };
        let widened = keys.try_widen(worker);
        let is_widened = widened.is_ok();
        *locks = Some(widened.map_or_else(Locks::Keys, |all| Locks::Stripes(all.into(), None)));
        is_widened
    }

    /// Whether the unit is interrupted, but cannot end before a command that concerns the node.
    pub fn waits_to_end(&self) -> bool {
        self.runs_node_command.get() && self.is_interrupted.get()
    }
}

impl<N: Node> Unit<N> {
    /// Creates a unit that has made `progress`.
    pub fn new(client: &Client<N>, locks: Locks, progress: Progress) -> Self {
        let worker = &mut *client.worker.borrow_mut();
        let first_stripes = matches!(locks, Locks::Keys(_)).then(|| locks.stripes(worker));
        // A replica would diverge if a unit of its primary were interrupted.
        let progress = if client.caller.is_primary { Progress::Written } else { progress };
        let state = Rc::new(UnitState {
            locks: RefCell::new(Some(locks)),
            exclusive: Cell::new(None),
            runs_node_command: Cell::new(false),
            progress: Cell::new(progress),
            is_interrupted: Cell::new(false),
        });
        worker.units_mut().add(&state);
        Unit {
            client: client.clone(),
            state,
            has_stopped_node: false,
            first_stripes,
            resumed: Ticks::now(),
            waited_ns: Cell::new(0),
        }
    }

    /// Records what the unit has done. Call it before the next await.
    pub(crate) fn note_progress(&self, progress: Progress) {
        self.state.progress.set(self.progress().max(progress));
        // A unit that has written before it noticed an interruption would be left half done.
        if progress == Progress::Written {
            self.state.is_interrupted.set(false);
        }
    }

    pub(crate) fn progress(&self) -> Progress {
        self.state.progress.get()
    }

    /// Whether the unit must end, because a [change of role](crate::conflicts) waits for it.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.state.is_interrupted.get()
    }

    /// Awaits `other_work`, and records that as a wait instead of the unit's running time.
    pub(crate) async fn wait_for<T>(
        &self,
        cause: WaitCause,
        other_work: impl Future<Output = T>,
    ) -> T {
        self.stop_clock_during(self.client.wait_for(cause, other_work)).await
    }

    async fn stop_clock_during<T>(&self, other_work: impl Future<Output = T>) -> T {
        let since = Ticks::now();
        let result = other_work.await;
        self.waited_ns.set(self.waited_ns.get() + Ticks::now().since_ns(since));
        result
    }

    pub(crate) fn take_waited_ns(&self) -> u64 {
        self.waited_ns.take()
    }

    /// Lets the worker serve its other clients, and returns for how long the unit may run next. Other
    /// clients wait for its locks, so the suspended units together get as much time as all others.
    pub(crate) async fn end_slice(&mut self) -> u64 {
        self.narrow();
        let worker = &self.client.worker;
        let ended = Ticks::now();
        let (slices, slices_ns) = {
            let worker = &mut *worker.borrow_mut();
            let units = worker.units_mut();
            units.slices += 1;
            units.slices_ns += ended.since_ns(self.resumed);
            (units.slices, units.slices_ns)
        };
        self.stop_clock_during(next_iteration()).await;
        self.resumed = Ticks::now();
        let worker = worker.borrow();
        let units = worker.units();
        let of_others_ns = self.resumed.since_ns(ended).saturating_sub(units.slices_ns - slices_ns);
        (of_others_ns / (1 + units.slices - slices)).min(SLICE_NS_MAX)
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
                let mut settings = self.client.kept_settings();
                settings.swap_with(&mut worker.keyspace_mut().settings);
                let result = worker.record(&mut self.client.effects(), |worker| match guard {
                    Some(guard) => guard.parked_ref().with(worker, |worker| work(worker, None)),
                    None => work(worker, keys),
                });
                settings.swap_with(&mut worker.keyspace_mut().settings);
                result
            };
        match self.state.locks.borrow_mut().as_mut().expect(HAS_LOCKS) {
            Locks::Stripes(guard, _) => record(worker, Some(guard), None),
            Locks::Keys(keys) => record(worker, None, Some(keys)),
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
    pub(crate) async fn widen(&self) {
        let own = self.stripes();
        let handle = &self.client.worker;
        handle.borrow_mut().count_node_lock(self.client.command);
        let mut ticket = handle.borrow().keyspace().lock_set().reservations().urgent_ticket();
        ticket.update(all_stripes(), NumberSet::default());
        let ticket = RefCell::new(ticket);
        let state = Rc::clone(&self.state);
        let has_ended = move |worker: &mut Worker<N>| {
            let is_waiting = worker.keyspace().lock_set().wait_for_all_stripes();
            if state.is_interrupted.get() || state.try_widen(worker) {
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
        self.wait_for(WaitCause::Lock, until(handle, has_ended)).await;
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
        match &*self.state.locks.borrow() {
            Some(Locks::Stripes(guard, _)) => client.run_inside(guard),
            _ => unreachable!("a command that concerns the node has all stripes"),
        }
        // Only such a command may change the subscriptions, or the settings of events.
        if Progress::after(command.spec) == Progress::Unrepeatable {
            self.send_effects_early();
        }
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
}

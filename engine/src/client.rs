//! The client handle of a command that runs as a task, with the effects that it has yet to commit.

use std::cell::{Cell, RefCell, RefMut};
use std::ops::{Deref, DerefMut};
use std::rc::Rc;
use std::sync::Arc;

use ringfort_commands::table::Command;
use ringfort_core::keyspace::effects::Effects;
use ringfort_core::keyspace::extensions::ExtensionSettings;
use ringfort_core::keyspace::guards::ParkedRef;
use ringfort_core::keyspace::keys::Caller;
use ringfort_core::keyspace::view::KeyspaceSettings;
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_server::conditions::until;
use ringfort_server::holds::Actions;
use ringfort_server::{ConnectionId, Flow, Service, WaitCause};
use ringfort_store::number_set::NumberSet;

use crate::admission::PinnedState;
use crate::conflicts::INTERRUPTED;
use crate::execute::CommandContext;
use crate::key_access::KeyAccess;
use crate::locks::{OWN_WORK, TaskGuard, all_stripes, lock_unless_busy};
use crate::node::Node;
use crate::worker::{Connection, Worker, WorkerHandle};

/// A handle to the client whose command runs as an async task.
pub struct Client<N: Node> {
    client: ringfort_server::Client<Worker<N>>,
    outcome: Rc<Outcome>,
    /// The name of the command that has started the task.
    pub(crate) command: &'static str,
    /// The locks of the enclosing transaction or script, if there is one.
    enclosing: Option<ParkedRef>,
    pub(crate) pinned: Option<Rc<PinnedState>>,
}

/// The settings that a task keeps from its start, because a change could fail a running unit halfway.
#[derive(Clone)]
pub(crate) struct KeptSettings {
    string_bytes_max: usize,
    /// They can decide which keys a command must lock.
    extensions: ExtensionSettings,
}

impl KeptSettings {
    fn of(settings: &KeyspaceSettings) -> KeptSettings {
        let extensions = settings.extensions.clone();
        KeptSettings { string_bytes_max: settings.string_bytes_max, extensions }
    }

    pub(crate) fn swap_with(&mut self, settings: &mut KeyspaceSettings) {
        std::mem::swap(&mut self.string_bytes_max, &mut settings.string_bytes_max);
        std::mem::swap(&mut self.extensions, &mut settings.extensions);
    }
}

/// What the command has done so far. All copies of its client share it.
struct Outcome {
    settings: RefCell<KeptSettings>,
    effects: RefCell<Effects>,
    /// Whether it has written since its last commit. Without a log, its effects do not show that.
    has_written: Cell<bool>,
    /// Why a failover may undo the command, or may have made its reply stale.
    doubt: Cell<Option<&'static str>>,
}

impl<N: Node> Clone for Client<N> {
    fn clone(&self) -> Self {
        Client {
            client: self.client.clone(),
            outcome: Rc::clone(&self.outcome),
            command: self.command,
            enclosing: self.enclosing.clone(),
            pinned: self.pinned.clone(),
        }
    }
}

impl<N: Node> Deref for Client<N> {
    type Target = ringfort_server::Client<Worker<N>>;

    fn deref(&self) -> &Self::Target {
        &self.client
    }
}

impl<N: Node> DerefMut for Client<N> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.client
    }
}

impl<N: Node> Client<N> {
    pub(crate) fn without_connection(
        worker: &WorkerHandle<N>,
        context: CommandContext,
    ) -> Client<N> {
        let client = ringfort_server::Client {
            worker: Rc::clone(worker),
            index: ConnectionId::NONE,
            generation: 0,
            id: context.client,
            database: context.database,
            protocol: context.protocol,
            caller: context.caller,
            user: None,
            now: context.now,
            inside: false,
        };
        let settings = KeptSettings::of(&worker.borrow().keyspace().settings);
        Client::new(client, OWN_WORK, KeptSettings { string_bytes_max: usize::MAX, ..settings })
    }

    fn new(
        client: ringfort_server::Client<Worker<N>>,
        command: &'static str,
        settings: KeptSettings,
    ) -> Client<N> {
        let outcome = Rc::new(Outcome {
            settings: RefCell::new(settings),
            effects: RefCell::default(),
            has_written: Cell::new(false),
            doubt: Cell::new(None),
        });
        Client { client, outcome, command, enclosing: None, pinned: None }
    }

    pub(crate) fn kept_settings(&self) -> KeptSettings {
        self.outcome.settings.borrow().clone()
    }

    /// Adopts the settings that the client's own transaction has changed.
    pub(crate) fn renew_settings(&self, settings: &KeyspaceSettings) {
        self.outcome.settings.replace(KeptSettings::of(settings));
    }

    /// Runs `work` on the client's connection, and adopts the changes of its session. If the client
    /// is gone, `work` gets a connection without a socket that has the same session.
    pub(crate) fn with_session<T>(
        &mut self,
        work: impl FnOnce(&mut Worker<N>, ConnectionId, &mut Connection<N>) -> T,
    ) -> T {
        let client = &mut self.client;
        let worker = &mut *client.worker.borrow_mut();
        let is_open = worker.server_mut().connection_of(client.index, client.generation).is_some();
        let own = if is_open { worker.server_mut().take_connection(client.index) } else { None };
        let index = if own.is_some() { client.index } else { ConnectionId::NONE };
        let mut connection = own.unwrap_or_else(|| {
            let mut connection = Box::new(Connection::detached());
            let session = connection.session_mut();
            session.database = client.database;
            session.protocol = client.protocol;
            // Another client may have the tracker's ID by now.
            session.caller = Caller { tracker: None, ..client.caller };
            client.user.iter().for_each(|user| session.set_user(Arc::clone(user)));
            connection
        });
        let user_before = connection.session().user().map(Arc::as_ptr);
        let result = work(worker, index, &mut connection);
        let session = connection.session();
        client.database = session.database;
        client.protocol = session.protocol;
        client.caller = session.caller;
        // A change by another client must not apply to a running transaction.
        if session.user().map(Arc::as_ptr) != user_before {
            client.user = session.user().cloned();
        }
        if index != ConnectionId::NONE {
            worker.server_mut().put_connection(index, connection);
        }
        result
    }

    pub fn context(&self) -> CommandContext {
        CommandContext {
            database: self.database,
            protocol: self.protocol,
            caller: self.caller,
            client: self.id,
            now: self.now,
            must_run: false,
        }
    }

    /// Makes the client's next commands part of the transaction or script that holds `locked`.
    pub fn run_inside(&mut self, locked: &TaskGuard) {
        self.client.inside = true;
        self.enclosing = Some(locked.parked_ref());
    }

    /// Locks `stripes`, unless the enclosing transaction already holds them. Fails with BUSY if a
    /// long-running script holds any of them, and with LOADING if a load has begun during the wait.
    pub async fn enter(&self, stripes: NumberSet) -> Result<TaskGuard, Error> {
        if let Some(enclosing) = &self.enclosing {
            return Ok(TaskGuard::of_transaction(enclosing, stripes));
        }
        debug_assert!(!self.inside, "a command of a unit locks more than its row declares");
        let is_partial = || N::is_data_partial(&self.worker.borrow());
        let was_partial = is_partial();
        let locking = lock_unless_busy(&self.worker, stripes, self.caller);
        let locked = self.wait_for(WaitCause::Lock, locking).await?;
        if stripes == all_stripes() {
            self.worker.borrow_mut().count_node_lock(self.command);
        }
        if !was_partial && !self.caller.is_primary && is_partial() {
            locked.release(&self.worker);
            return Err(Error::LOADING);
        }
        Ok(locked)
    }

    /// Locks `stripes` like [`Client::enter`], for a write that was admitted earlier. If writes
    /// have been paused since, it first waits for the pause to end.
    pub async fn enter_late(&self, stripes: NumberSet) -> Result<TaskGuard, Error> {
        self.enter_late_if(stripes, |_| true).await
    }

    /// Like [`Client::enter_late`], but waits only if `may_write` returns true. That is evaluated
    /// with the stripes locked, because a function's flags can change until then.
    pub async fn enter_late_if(
        &self,
        stripes: NumberSet,
        may_write: impl Fn(&Worker<N>) -> bool,
    ) -> Result<TaskGuard, Error> {
        loop {
            let locked = self.enter(stripes).await?;
            if !self.is_held() || !may_write(&self.worker.borrow()) {
                return Ok(locked);
            }
            self.leave(locked);
            self.wait_for_write_pause().await;
        }
    }

    /// Locks all stripes for the `commands` of a unit that starts again, and repeats their admission.
    /// Fails if the client's connection has been closed.
    pub(crate) async fn enter_again<'c>(
        &self,
        commands: impl Iterator<Item = Command<'c>> + Clone,
    ) -> Result<TaskGuard, Error> {
        let may_write =
            |worker: &Worker<N>| commands.clone().any(|command| worker.may_write(&command));
        let locked = self.enter_late_if(all_stripes(), may_write).await?;
        // A killed client's command that still waits for its locks must never run.
        let is_closed = !self.caller.is_primary && self.with_connection(|_, _| ()).is_none();
        let admitted = if is_closed {
            Err(INTERRUPTED)
        } else {
            let worker = self.worker.borrow();
            let check = |command: Command| {
                N::check_restrictions(&worker, self.caller, command.spec, std::iter::empty())
            };
            worker
                .check_slots(commands.clone(), self.caller)
                .and_then(|()| commands.clone().try_for_each(check))
        };
        match admitted {
            Ok(()) => Ok(locked),
            Err(error) => {
                self.leave(locked);
                Err(error)
            }
        }
    }

    /// Returns whether this client's writes are paused. Always false for the primary, and inside a
    /// transaction, because a pause waits for running transactions.
    pub fn is_held(&self) -> bool {
        let is_free = self.inside || self.caller.is_primary;
        !is_free && self.worker.borrow().holds().forbid(Actions::CHANGE)
    }

    /// Waits until this client's writes are no longer paused.
    pub async fn wait_for_write_pause(&self) {
        if self.is_held() {
            let ended = until(&self.worker, |worker| !worker.holds().forbid(Actions::CHANGE));
            self.wait_for(WaitCause::Hold, ended).await;
        }
    }

    /// Fails if the command `writes` and the node is a read-only replica, unless its unit has been
    /// admitted to write. Call this after locking: the node may have become a replica while the
    /// command waited, and the write would not be logged.
    pub fn check_role(&self, writes: bool) -> Result<(), Error> {
        let result = N::check_role(&self.worker.borrow(), self.caller, writes);
        if self.pinned.as_ref().is_some_and(|pinned| pinned.writes.is_ok()) {
            Ok(())
        } else {
            result
        }
    }

    pub(crate) fn effects(&self) -> RefMut<'_, Effects> {
        self.outcome.effects.borrow_mut()
    }

    /// Runs `work` with access to the `locked` stripes. Its effects wait for [`Client::leave`].
    pub fn record<T>(&self, locked: &TaskGuard, work: impl FnOnce(&mut Worker<N>) -> T) -> T {
        let mut worker = self.worker.borrow_mut();
        worker.record(&mut self.effects(), |worker| locked.parked_ref().with(worker, work))
    }

    /// Adds the effects that the command has had on another worker.
    pub fn add_effects(&self, effects: Effects) {
        self.worker.borrow_mut().record(&mut self.effects(), |worker| {
            worker.keyspace_mut().add_effects(effects);
        });
    }

    /// Records that the command has written, so that its reply acknowledges a write.
    pub fn note_write(&self) {
        self.outcome.has_written.set(true);
    }

    /// Records a write, and propagates the command verbatim to replicas and the AOF.
    pub fn add_propagated(&self, args: &Args) {
        self.note_write();
        let propagated = &mut self.effects().propagated;
        propagated.enabled = self.worker.borrow().keyspace().propagated.enabled;
        propagated.verbatim(self.database, args);
    }

    /// Commits the command's effects, and unlocks the stripes that [`Client::enter`] has locked.
    /// Does nothing if an enclosing transaction holds them.
    pub fn leave(&self, locked: TaskGuard) {
        if locked.is_owner() {
            let effects = self.end_unit();
            locked.commit(&mut self.worker.borrow_mut(), effects, None);
        }
    }

    /// Takes the effects of a unit that still holds its locks, and decides whether its writes may
    /// be acknowledged. A change of role completes only after it has unlocked.
    pub(crate) fn end_unit(&self) -> Effects {
        let effects = self.outcome.effects.take();
        let has_written = self.outcome.has_written.take() || !effects.propagated.is_empty();
        if has_written && !self.caller.is_primary {
            self.with_connection(|_, connection| connection.note_writes(false, true));
            let worker = self.worker.borrow();
            if N::is_deposed(&worker) {
                self.doubt("This node is no longer the primary");
            } else if worker.shared().restrictions.forbid(Actions::ACKNOWLEDGEMENT) {
                self.doubt("A busy script makes this node look failed to its sentinels");
            }
        }
        effects
    }

    /// Records that the node's data may be stale for this client, if it waits for an election.
    pub(crate) fn doubt_if_unelected(&self) {
        let is_unelected = self.worker.borrow().shared().restrictions.forbid(Actions::READ);
        if is_unelected && !self.caller.is_primary {
            self.doubt("This node waits for an election");
        }
    }

    fn doubt(&self, cause: &'static str) {
        self.outcome.doubt.set(self.outcome.doubt.get().or(Some(cause)));
    }

    /// Returns the reply that replaces the command's if a failover may undo it. The connection is
    /// then closed, so that the client looks for the new primary.
    pub(crate) fn uncommitted_error(&self) -> Option<Vec<u8>> {
        let cause = self.outcome.doubt.take()?;
        self.with_connection(|_, connection| connection.close_after_reply());
        let text = format!("UNCOMMITTED {cause}. The outcome of this command is unknown");
        Some(self.error(Error::text(text)))
    }

    /// Gives the client the messages from before its unit, and holds back later messages and CLIENT
    /// TRACKING invalidations until after its reply. Call this after locking the stripes.
    pub fn hold_later_pushes(&mut self) {
        let hold = |worker: &mut Worker<N>, connection: &mut Connection<N>| {
            connection.hold_invalidations();
            worker.deliver_to_subscriber(connection.index(), connection);
            connection.release_pushes();
            connection.hold_pushes();
        };
        if self.with_connection(hold).is_none() {
            // The connection closed while waiting, and its tracker ID may have been reused.
            self.caller.tracker = None;
        }
    }
}

impl<N: Node> Worker<N> {
    /// Starts a task that replies to the connection's current command. Further input is processed
    /// after the reply.
    pub fn start_task<F, T>(
        &mut self,
        index: ConnectionId,
        connection: &mut Connection<N>,
        task: F,
    ) -> Flow
    where
        F: FnOnce(Client<N>) -> T,
        T: Future<Output = Vec<u8>> + 'static,
    {
        let settings = KeptSettings::of(&self.keyspace().settings);
        let command = connection.last_command();
        ringfort_server::start_task(self, index, connection, |client| {
            task(Client::new(client, command, settings))
        })
    }

    /// Like [`Worker::start_task`], for a unit. Its task runs before any other client's command,
    /// which would otherwise queue for locks that the unit may need only for a moment.
    pub(crate) fn start_unit<F, T>(
        &mut self,
        index: ConnectionId,
        connection: &mut Connection<N>,
        task: F,
    ) -> Flow
    where
        F: FnOnce(Client<N>) -> T,
        T: Future<Output = Vec<u8>> + 'static,
    {
        // Messages that the unit publishes to its own client follow its reply.
        connection.hold_pushes();
        let flow = self.start_task(index, connection, task);
        self.server_mut().make_last_task_urgent();
        flow
    }
}

//! The client handle of a command that runs as a task, with its locks and propagated commands.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};
use std::rc::Rc;

use ringfort_core::keyspace::guards::Loan;
use ringfort_core::propagation::commands::PropagatedCommands;
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_server::conditions::until;
use ringfort_server::{ConnectionId, Flow};
use ringfort_store::number_set::NumberSet;

use crate::admission::restriction;
use crate::execute::Context;
use crate::locks::{TaskGuard, lock_unless_busy};
use crate::node::Node;
use crate::worker::{Connection, Worker, WorkerHandle};

/// A handle to the client whose command runs as an async task, with the writes that the task has
/// yet to propagate.
pub struct Client<N: Node> {
    client: ringfort_server::Client<Worker<N>>,
    /// The commands to propagate, in order. They are logged atomically before the stripes are
    /// unlocked.
    pub propagated: Rc<RefCell<PropagatedCommands>>,
    /// The locks of the enclosing transaction or script, if there is one.
    enclosing: Option<Loan>,
}

impl<N: Node> Clone for Client<N> {
    fn clone(&self) -> Self {
        let (client, propagated) = (self.client.clone(), Rc::clone(&self.propagated));
        Client { client, propagated, enclosing: self.enclosing.clone() }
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
    pub(crate) fn without_connection(worker: &WorkerHandle<N>, context: Context) -> Client<N> {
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
        Client { client, propagated: Rc::default(), enclosing: None }
    }

    pub fn context(&self) -> Context {
        Context {
            database: self.database,
            protocol: self.protocol,
            caller: self.caller,
            client: self.id,
            now: self.now,
        }
    }

    /// Makes the client's next commands part of the transaction or script that holds `locked`.
    pub fn run_inside(&mut self, locked: &TaskGuard) {
        (self.client.inside, self.enclosing) = (true, Some(locked.loan()));
    }

    pub fn run_outside(&mut self) {
        (self.client.inside, self.enclosing) = (false, None);
    }

    /// Locks `stripes`, unless the enclosing transaction already holds them. Fails with BUSY if a
    /// long-running script holds any of them, and with LOADING if a load has begun during the wait.
    pub async fn enter(&self, stripes: NumberSet) -> Result<TaskGuard, Error> {
        if let Some(enclosing) = &self.enclosing {
            return Ok(TaskGuard::of_transaction(enclosing, stripes));
        }
        let is_partial = || N::is_data_partial(&self.worker.borrow());
        let was_partial = is_partial();
        let locked = lock_unless_busy(&self.worker, stripes, self.caller).await?;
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

    /// Locks `stripes` like [`Client::enter_late`], but waits for a pause of writes to end only if
    /// `may_write` returns true. That is evaluated with the stripes locked, because a function's
    /// flags can change until then.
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

    /// Returns whether this client's writes are paused. Always false for the primary, and inside a
    /// transaction, because a pause waits for running transactions.
    pub fn is_held(&self) -> bool {
        let is_free = self.inside || self.caller.is_primary;
        !is_free && self.worker.borrow().server().pause().holds_writes()
    }

    pub async fn wait_for_write_pause(&self) {
        if self.is_held() {
            until(&self.worker, |worker| !worker.server().pause().holds_writes()).await;
        }
    }

    /// Fails if the command `writes` and the node is a read-only replica. Call this after locking:
    /// the node may have become a replica while the command waited, and the write would not be
    /// logged.
    pub fn check_role(&self, writes: bool) -> Result<(), Error> {
        N::check_role(&self.worker.borrow(), self.caller, writes)
    }

    /// Returns the reply that replaces that of a unit which has written, if a failover has made its
    /// writes obsolete or may have. The connection is then closed, so that the client looks for the
    /// new primary. Call this before the first await after the unit's end.
    pub(crate) fn refuse_to_acknowledge(&self) -> Option<Vec<u8>> {
        let worker = self.worker.borrow();
        let cause = if self.caller.is_primary {
            return None;
        } else if N::is_deposed(&worker) {
            "This node is no longer the primary"
        } else if worker.shared().restrictions.has(restriction::BUSY_FOR_SENTINELS) {
            "A busy script makes this node look failed to its sentinels"
        } else {
            return None;
        };
        drop(worker);
        Some(self.close_uncommitted(cause))
    }

    /// Whether the node's data may be stale for this client, because it waits for an election.
    pub(crate) fn is_unelected(&self) -> bool {
        let worker = self.worker.borrow();
        !self.caller.is_primary && worker.shared().restrictions.has(restriction::UNELECTED)
    }

    /// Returns the error for a unit whose outcome is unknown, and closes the connection after it.
    pub(crate) fn close_uncommitted(&self, cause: &str) -> Vec<u8> {
        self.with_connection(|_, connection| connection.close_after_reply());
        let text = format!("UNCOMMITTED {cause}. The outcome of this command is unknown");
        self.error(Error::text(text))
    }

    /// Returns the `reply` of a unit, or its replacement; see [`Client::refuse_to_acknowledge`].
    pub fn acknowledge(&self, has_written: bool, reply: Vec<u8>) -> Vec<u8> {
        if has_written { self.refuse_to_acknowledge().unwrap_or(reply) } else { reply }
    }

    /// Holds back this client's CLIENT TRACKING invalidations for later key changes until after its
    /// reply. Call this after locking the stripes.
    pub fn hold_invalidations(&mut self) {
        if self.with_connection(|_, connection| connection.hold_invalidations()).is_none() {
            // The connection closed while waiting, and its tracker ID may have been reused.
            self.caller.tracker = None;
        }
    }

    /// Appends the command's writes to the replication log, then unlocks the stripes that
    /// [`Client::enter`] locked. Does nothing if an enclosing transaction holds them.
    pub fn leave(&self, locked: TaskGuard) {
        locked.release_with(&self.worker, &mut self.propagated.borrow_mut());
    }

    /// Queues the command verbatim for propagation to replicas and the AOF.
    pub fn add_propagated(&self, args: &Args) {
        let mut propagated = self.propagated.borrow_mut();
        propagated.enabled = self.worker.borrow().keyspace().propagated.enabled;
        propagated.verbatim(self.database, args);
    }

    /// Queues `propagated`, the writes that this client's command has made, for propagation to
    /// replicas and the AOF.
    pub fn add_all_propagated(&self, propagated: PropagatedCommands) {
        self.propagated.borrow_mut().append_all(propagated);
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
        ringfort_server::start_task(self, index, connection, |client| {
            task(Client { client, propagated: Rc::default(), enclosing: None })
        })
    }
}

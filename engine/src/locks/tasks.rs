//! The stripe locks of tasks, which stay locked across awaits, and the functions that wait for
//! them.

use ringfort_core::keyspace::effects::Effects;
use ringfort_core::keyspace::guards::{LockedKeys, ParkedRef, ParkedStripes};
use ringfort_core::keyspace::keys::Caller;
use ringfort_resp::error::Error;
use ringfort_server::Handle;
use ringfort_server::conditions::until;
use ringfort_server::holds::Actions;
use ringfort_server::tasks::{on_all_workers, on_worker};
use ringfort_store::lock_queue::RequestKind;
use ringfort_store::number_set::NumberSet;
use ringfort_store::{Exclusive, KeySet};
use tokio::sync::oneshot;

use super::{Locked, OWN_WORK, Request, all_stripes, any_own_stripe};
use crate::conflicts::Requester;
use crate::key_access::KeyAccess;
use crate::node::Node;
use crate::worker::{Worker, WorkerHandle};

/// A guard for stripes locked by a task. [`TaskGuard::release`] unlocks them at once. If the guard
/// is dropped instead, the worker unlocks them in its next event loop iteration.
#[must_use]
pub struct TaskGuard {
    parked_ref: ParkedRef,
    /// `None` if the locks belong to the enclosing transaction or script.
    parked: Option<ParkedStripes>,
}

/// Locks the stripes for the node's own work.
pub async fn lock<W: KeyAccess>(worker: &Handle<W>, stripes: NumberSet) -> TaskGuard {
    lock_for(worker, stripes, Requester::Node).await
}

/// Locks the stripes for any `requester` but a client, waiting as long as necessary.
pub async fn lock_for<W: KeyAccess>(
    worker: &Handle<W>,
    stripes: NumberSet,
    requester: Requester,
) -> TaskGuard {
    W::lock_or_refuse(worker, stripes, requester).await.expect("only a client is refused")
}

/// Like [`lock`], for all stripes.
pub async fn lock_all<W: KeyAccess>(worker: &Handle<W>) -> TaskGuard {
    let locked = lock(worker, all_stripes()).await;
    worker.borrow_mut().count_node_lock(OWN_WORK);
    locked
}

/// Waits for the writes that started before a pause to finish, by briefly locking all stripes.
pub async fn writes_settled<W: KeyAccess>(worker: &Handle<W>) {
    lock_all(worker).await.release(worker);
}

/// Locks `stripes` like [`lock`], but fails with BUSY if a long-running script holds one of the
/// locks. Commands from this node's primary wait instead, or the replica would diverge.
pub async fn lock_unless_busy<W: KeyAccess>(
    worker: &Handle<W>,
    stripes: NumberSet,
    caller: Caller,
) -> Result<TaskGuard, Error> {
    let requester = if caller.is_primary { Requester::Node } else { Requester::Client };
    W::lock_or_refuse(worker, stripes, requester).await
}

pub(crate) async fn lock_or_refuse<N: Node>(
    worker: &WorkerHandle<N>,
    stripes: NumberSet,
    requester: Requester,
) -> Result<TaskGuard, Error> {
    if let Some(outcome) = worker.borrow_mut().lock_for_task(&stripes, requester) {
        return outcome;
    }
    let (grant, granted) = oneshot::channel();
    worker.borrow_mut().enqueue(Request::Task { grant, requester }, stripes, RequestKind::Plain);
    granted.await.expect("the worker keeps a request until it is answered")
}

/// Locks `stripes`, runs the write `work` and unlocks them, for writes that no pause check
/// precedes, such as background deletions. Waits while a hold forbids `action`, so that no write
/// follows the start of that hold.
pub async fn write_with<W: KeyAccess, T>(
    worker: &Handle<W>,
    stripes: NumberSet,
    action: Actions,
    work: impl FnOnce(&mut W) -> T,
) -> T {
    loop {
        let locked = lock(worker, stripes).await;
        if !worker.borrow().holds().forbid(action) {
            return locked.use_once(worker, work);
        }
        locked.release(worker);
        until(worker, move |worker| !worker.holds().forbid(action)).await;
    }
}

/// Runs `job`, which changes this worker's separately stored keys of an incoming slot migration.
/// First waits while a task has locked all stripes or a hold forbids `action`.
pub async fn write_importing_slots<W: KeyAccess, T>(
    worker: &Handle<W>,
    action: Actions,
    job: impl FnOnce(&mut W) -> T,
) -> T {
    let stripe = any_own_stripe(worker.borrow().keyspace());
    write_with(worker, stripe, action, job).await
}

impl From<ParkedStripes> for TaskGuard {
    fn from(parked: ParkedStripes) -> TaskGuard {
        TaskGuard { parked_ref: parked.parked_ref(), parked: Some(parked) }
    }
}

impl TaskGuard {
    /// Hands `stripes`, which `worker` holds, over to a task.
    pub fn park<N: Node>(worker: Locked<N>, stripes: NumberSet) -> TaskGuard {
        worker.park(stripes).into()
    }

    /// Borrows `stripes` from the enclosing transaction or script. Releasing the guard does
    /// nothing.
    pub fn of_transaction(enclosing: &ParkedRef, stripes: NumberSet) -> TaskGuard {
        TaskGuard { parked_ref: enclosing.within(&stripes), parked: None }
    }

    pub fn stripes(&self) -> NumberSet {
        self.parked_ref.stripes()
    }

    pub fn parked_ref(&self) -> ParkedRef {
        self.parked_ref.clone()
    }

    /// Whether the locks are the guard's own, and not those of an enclosing transaction.
    pub(crate) fn is_owner(&self) -> bool {
        self.parked.is_some()
    }

    /// See [`ParkedStripes::narrow`].
    pub(crate) fn narrow<N: Node>(self, worker: &mut Worker<N>, keys: KeySet) -> LockedKeys {
        self.parked.expect("the guard owns its locks").narrow(worker, keys)
    }

    /// Runs `work` on the task's worker with access to the locked stripes.
    pub fn with<W: KeyAccess, T>(&self, worker: &Handle<W>, work: impl FnOnce(&mut W) -> T) -> T {
        worker.borrow_mut().inside(&self.parked_ref, work)
    }

    /// Runs `work` with access to the locked stripes, then unlocks them.
    pub fn use_once<W: KeyAccess, T>(
        self,
        worker: &Handle<W>,
        work: impl FnOnce(&mut W) -> T,
    ) -> T {
        let result = self.with(worker, work);
        self.release(worker);
        result
    }

    /// Runs `job` on worker `to`, with access to the locked stripes that it owns.
    pub async fn on_worker<W: KeyAccess, T: Send + 'static>(
        &self,
        worker: &Handle<W>,
        to: usize,
        job: impl FnOnce(&mut W) -> T + Send + 'static,
    ) -> T {
        let parked_ref = self.parked_ref();
        on_worker(worker, to, move |worker| with_own_stripes(worker, &parked_ref, job)).await
    }

    /// Runs `job` on every worker, each with access to the locked stripes that it owns.
    pub async fn on_all_workers<W: KeyAccess, T: Send + 'static>(
        &self,
        worker: &Handle<W>,
        job: impl Fn(&mut W) -> T + Send + Clone + 'static,
    ) -> Vec<T> {
        let parked_ref = self.parked_ref();
        on_all_workers(worker, move |worker| with_own_stripes(worker, &parked_ref, &job)).await
    }

    /// Commits a unit, and unlocks the stripes, which must be the guard's own.
    pub(crate) fn commit<N: Node>(
        self,
        worker: &mut Worker<N>,
        effects: Effects,
        exclusive: Option<Exclusive>,
    ) {
        self.parked_ref.with(worker, |worker| worker.commit_unit(effects, exclusive));
        worker.unlock_parked(self.parked.expect("the guard owns its locks"));
        worker.resume_demotion();
    }

    /// Unlocks the stripes, unless they belong to an enclosing transaction.
    pub fn release<W: KeyAccess>(self, worker: &Handle<W>) {
        if let Some(parked) = self.parked {
            worker.borrow_mut().unlock_parked(parked);
        }
    }
}

/// Runs `work` on the stripes of `parked_ref` that `worker` owns.
fn with_own_stripes<W: KeyAccess, T>(
    worker: &mut W,
    parked_ref: &ParkedRef,
    work: impl FnOnce(&mut W) -> T,
) -> T {
    let own = worker.keyspace().own;
    worker.inside(&parked_ref.filter(|stripe| own.has(stripe)), work)
}

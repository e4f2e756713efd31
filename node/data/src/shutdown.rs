//! SHUTDOWN: waits for replicas, saves, and ends the process.
//!
//! Only one task performs a shutdown. A concurrent SHUTDOWN can only hurry the first one, and waits
//! for its outcome. A second save would interrupt the first, and if the first shutdown failed, it
//! would resume writes that the second had not saved.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_config::{NO_SHUTDOWN, ShutdownOn};
use ringfort_core::keyspace::keys::Caller;
use ringfort_engine::KeyAccess;
use ringfort_engine::locks::{all_stripes, lock_unless_busy};
use ringfort_links::ack::{request_last_acks, wake_ack_waiters};
use ringfort_server::holds::{self, Actions, Cause, FOREVER};

use ringfort_links::{ClosedLink, Replica, ReplicaStage, next_ack};
use ringfort_persistence::load::is_data_partial;
use ringfort_persistence::{append_only, snapshot};
use ringfort_process::ShutdownSignal;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_resp::log_text;
use ringfort_server::conditions::Signal;
use ringfort_server::tasks::{call_on, on_all_workers, on_worker};
use ringfort_server::{Scheduler, lock};

use crate::shared::DataShared;
use crate::worker::{Client, Worker, WorkerHandle};

/// Handles SHUTDOWN and SHUTDOWN ABORT. A successful shutdown has no reply; the connection closes
/// when the node exits.
pub async fn shutdown(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let Some(mut how) = ShutdownOn::asked(&args.args())? else {
        let mut worker = client.worker.borrow_mut();
        {
            let mut shutdown = lock(&worker.node().shared.shutdown);
            if shutdown.stage != ShutdownStage::Waiting {
                return Err(NO_SHUTDOWN);
            }
            shutdown.stage = ShutdownStage::Aborted;
        }
        wake_ack_waiters(&mut *worker);
        return Ok(client.reply(|reply| reply.ok()));
    };
    if how.failover && client.worker.borrow().node().cluster.is_none() {
        return Err(Error::new("ERR SHUTDOWN FAILOVER is only supported in cluster mode."));
    }
    let has_script = has_script(&client.worker.borrow());
    if has_script && how.nosave {
        // Do not wait for replicas: the script's writes reach them only if it ends.
        how.now = true;
    } else if has_script {
        // This fails once the script is busy.
        client.leave(client.enter(all_stripes()).await?);
    }
    if !shut_down(&client.worker, how).await {
        return Err(Error::new("ERR Errors trying to SHUTDOWN. Check logs."));
    }
    Ok(Vec::new())
}

/// The state of the shutdown in progress, if any.
#[derive(Debug, Default)]
pub struct Shutdown {
    stage: ShutdownStage,
    /// Whether the shutdown should stop waiting for replicas to catch up.
    now: bool,
    /// When the shutdown stops waiting for replicas, in monotonic milliseconds. `None` outside that
    /// wait.
    pub deadline_ms: Option<u64>,
    /// Raised if the shutdown fails or is aborted.
    failed: Signal,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ShutdownStage {
    #[default]
    None,
    /// The shutdown is waiting for replicas to catch up, and can still be aborted.
    Waiting,
    Aborted,
    /// The last stage of a shutdown: saving, if required, and stopping the workers.
    Finishing,
}

/// Starts a shutdown for a signal, with the configured options. A second signal skips the wait
/// for replicas.
pub fn signalled(worker: &mut Worker, signal: ShutdownSignal) {
    let mut how = match signal {
        ShutdownSignal::Term => worker.node().config.process.shutdown_on_sigterm,
        ShutdownSignal::Int => worker.node().config.process.shutdown_on_sigint,
    };
    how.now |= lock(&worker.node().shared.shutdown).stage == ShutdownStage::Waiting;
    let handle = worker.server().handle();
    worker.server_mut().spawn(async move {
        shut_down(&handle, how).await;
    });
}

/// Shuts the node down, or waits for the outcome of a shutdown already in progress. Returns false
/// if the shutdown failed, for example because saving failed, or was aborted.
async fn shut_down(worker: &WorkerHandle, how: ShutdownOn) -> bool {
    while let Some((was_aborted, ended)) = join(worker, how.now) {
        ended.await;
        // A shutdown that was aborted before this request does not answer it, so try again.
        if !was_aborted {
            return false;
        }
    }
    if carry_out(worker, how).await {
        return true;
    }
    if lock(&worker.borrow().node().shared.shutdown).stage != ShutdownStage::Aborted {
        ringfort_server::warning!("{}", log_text::SHUTDOWN_FAILED);
    }
    on_all_workers(worker, |worker| holds::end(worker, Cause::Shutdown)).await;
    let worker = worker.borrow();
    worker.node().shared.signals.clear();
    let ended = std::mem::take(&mut *lock(&worker.node().shared.shutdown));
    ended.failed.raise();
    false
}

/// Starts a shutdown and returns `None`, or joins the one in progress, hurrying it if `now` is set.
/// In that case returns whether it was already aborted, and a future that completes if it fails.
fn join(worker: &WorkerHandle, now: bool) -> Option<(bool, impl Future<Output = ()> + use<>)> {
    let mut worker = worker.borrow_mut();
    let shared = Arc::clone(&worker.node().shared);
    let mut shutdown = lock(&shared.shutdown);
    if shutdown.stage == ShutdownStage::None {
        shutdown.stage = ShutdownStage::Waiting;
        shutdown.now = now;
        return None;
    }
    shutdown.now |= now;
    let failed = shutdown.failed.next();
    let was_aborted = shutdown.stage == ShutdownStage::Aborted;
    drop(shutdown);
    wake_ack_waiters(&mut *worker);
    Some((was_aborted, failed))
}

/// Waits for replicas, saves, and stops all workers, which ends the process. Returns false if the
/// shutdown failed or was aborted.
async fn carry_out(worker: &WorkerHandle, how: ShutdownOn) -> bool {
    ringfort_server::notice!("Shutting down");
    let shared = Arc::clone(&worker.borrow().node().shared);
    wait_for_replicas(worker).await;
    {
        let mut shutdown = lock(&shared.shutdown);
        shutdown.deadline_ms = None;
        if shutdown.stage == ShutdownStage::Aborted {
            ringfort_server::notice!("{}", log_text::SHUTDOWN_ABORTED);
            return false;
        }
        shutdown.stage = ShutdownStage::Finishing;
    }
    let control = worker.borrow().node().cluster.as_ref().map(|cluster| cluster.control);
    if let Some(control) = control.filter(|_| how.safe)
        && call_on(worker, control, |control| control.is_voter()).await
    {
        let text = "The cluster may fail without this primary's vote.";
        if !how.force {
            ringfort_server::warning!("{text} The shutdown is refused.");
            return false;
        }
        ringfort_server::warning!("{text} The shutdown is forced.");
    }
    if !wait_for_initial_aof(worker, how).await || !store_data(worker, how).await {
        return false;
    }
    shared.persistence.aof().unlock();
    // Stop accepting first, so that a client that sees its connection close cannot connect again.
    on_worker(worker, 0, |worker| worker.server_mut().sockets_mut().unlisten_all()).await;
    let mut worker = worker.borrow_mut();
    worker.shared().server.shutting_down.store(true, Relaxed);
    worker.post_all(|worker| {
        worker.server_mut().sockets_mut().unlisten_all();
        worker.server_mut().stop();
    });
    true
}

/// Returns whether the shutdown may continue.
async fn wait_for_initial_aof(worker: &WorkerHandle, how: ShutdownOn) -> bool {
    if !append_only::is_awaiting_base(worker, how.force).await {
        return true;
    }
    if how.force {
        ringfort_server::warning!("Forcing the shutdown, although the initial AOF is incomplete");
    } else {
        ringfort_server::warning!("{}", log_text::SHUTDOWN_NEEDS_AOF);
    }
    how.force
}

/// Saves the final snapshot, hands over to a replica and closes the AOF, as far as each applies.
/// Returns whether the shutdown may continue.
async fn store_data(worker: &WorkerHandle, how: ShutdownOn) -> bool {
    if should_seal(&worker.borrow(), how) {
        return store_and_seal(worker, how).await;
    }
    let shared = Arc::clone(&worker.borrow().node().shared);
    let mut link = None;
    if should_close_link(&worker.borrow(), how) {
        link = Some(ClosedLink::begin(worker, &shared.replication).await);
    }
    store_local_writes(worker, how).await;
    // The handover follows the save, because writes resume if that fails.
    if !save_snapshot(worker, how).await {
        if let Some(link) = link {
            link.reopen(worker).await;
        }
        return false;
    }
    hand_over(worker, how).await;
    close_aof(worker).await;
    true
}

/// Stores the writes of a writable replica's clients, which the log and so the AOF lack.
async fn store_local_writes(worker: &WorkerHandle, how: ShutdownOn) {
    let shared = Arc::clone(&worker.borrow().node().shared);
    let has_aof = shared.persistence.aof().appender().is_some();
    if how.nosave || how.force || !has_aof || !shared.history.has_local_writes() {
        return;
    }
    hold_writes(worker).await;
    if !has_script(&worker.borrow()) {
        append_only::store_local_writes_at_shutdown(worker).await;
    }
}

/// Returns whether a script holds locks, perhaps for ever.
fn has_script(worker: &Worker) -> bool {
    !lock(&worker.shared().running).is_empty()
}

/// Returns whether this node is a replica whose files must get the writes that have arrived, or whose
/// save the end of a full sync would cancel.
fn should_close_link(worker: &Worker, how: ShutdownOn) -> bool {
    // On a writable replica, those could wait behind a script that has written.
    let may_hang =
        has_script(worker) && !worker.shared().restrictions.forbid(Actions::REPLICA_CLIENT_WRITE);
    let saves = wants_snapshot(worker, how) && !is_data_partial(worker);
    let follower = worker.node().shared.replication.follower();
    !may_hang && (follower.is_up() && stores_data(worker, how) || follower.is_following() && saves)
}

fn stores_data(worker: &Worker, how: ShutdownOn) -> bool {
    wants_snapshot(worker, how) || worker.node().config.persistence.appendonly
}

/// Returns whether this node is a synchronous member that can store all its acknowledged
/// writes, and therefore vote again after its restart.
fn should_seal(worker: &Worker, how: ShutdownOn) -> bool {
    let shared = &worker.node().shared;
    shared.replication.synchronous().is_member()
        && stores_data(worker, how)
        && !has_script(worker)
        && (!is_data_partial(worker)
            || shared.replication.synchronous().machine().may_vote_after_load())
}

/// Like [`store_data`], for a synchronous member.
async fn store_and_seal(worker: &WorkerHandle, how: ShutdownOn) -> bool {
    let shared = Arc::clone(&worker.borrow().node().shared);
    hold_writes(worker).await;
    // This waits for the load of a full sync, after which the AOF needs a new base.
    let link = ClosedLink::begin(worker, &shared.replication).await;
    // The handover appends to the log, so it cannot follow the save. If the save fails, the
    // successor's election deposes this node.
    hand_over(worker, how).await;
    if !wait_for_initial_aof(worker, how).await || !save_snapshot(worker, how).await {
        link.reopen(worker).await;
        return false;
    }
    close_aof(worker).await;
    link.seal(worker).await;
    true
}

fn wants_snapshot(worker: &Worker, how: ShutdownOn) -> bool {
    !how.nosave && (how.save || !worker.node().config.persistence.save.0.is_empty())
}

/// Returns whether the shutdown may continue.
async fn save_snapshot(worker: &WorkerHandle, how: ShutdownOn) -> bool {
    if !wants_snapshot(&worker.borrow(), how) {
        return true;
    }
    // Later writes would not be in any file. That includes those after a load that is about to end.
    hold_writes(worker).await;
    // A partially loaded dataset must not overwrite the RDB file.
    if is_data_partial(&*worker.borrow()) {
        return true;
    }
    ringfort_server::notice!("Saving a snapshot for the shutdown");
    let Err(error) = snapshot::save_at_shutdown(worker).await else { return true };
    if how.force {
        ringfort_server::warning!("Forcing the shutdown, although the snapshot was not saved");
    } else {
        ringfort_server::warning!("{}: {error}", log_text::SHUTDOWN_SAVE_FAILED);
    }
    how.force
}

async fn hand_over(worker: &WorkerHandle, how: ShutdownOn) {
    if how.failover && worker.borrow().node().cluster.is_some() {
        hold_writes(worker).await;
        ringfort_links::name_successor(worker).await;
    }
}

async fn close_aof(worker: &WorkerHandle) {
    if worker.borrow().node().shared.persistence.aof().appender().is_some() {
        hold_writes(worker).await;
        append_only::end(worker).await;
    }
}

/// Pauses client writes and waits until running ones are in the log. It does not wait for a busy
/// script, which may never end.
async fn hold_writes(worker: &WorkerHandle) {
    let pause = |worker: &mut Worker| holds::start(worker, Cause::Shutdown, FOREVER);
    on_all_workers(worker, pause).await;
    if let Ok(locked) = lock_unless_busy(worker, all_stripes(), Caller::default()).await {
        locked.release(worker);
    }
}

/// Before a shutdown, pauses writes and waits until every replica has caught up,
/// `shutdown-timeout` expires, or the shutdown is hurried or aborted.
async fn wait_for_replicas(worker: &WorkerHandle) {
    let shared = Arc::clone(&worker.borrow().node().shared);
    let state = &shared;
    let timeout_s = worker.borrow().node().config.process.shutdown_timeout_seconds;
    let deadline_ms = ringfort_net::clock::monotonic_us() / 1000 + u64::from(timeout_s) * 1000;
    {
        let mut shutdown = lock(&shared.shutdown);
        if shutdown.now
            || timeout_s == 0
            || state.history.is_replica()
            || state.replication.replicas().is_empty()
        {
            return;
        }
        shutdown.deadline_ms = Some(deadline_ms);
    }
    hold_writes(worker).await;
    let end = state.history.log.end();
    let behind = || state.replication.replicas().iter().filter(|it| lags(it, end)).count();
    let waits = || {
        let shutdown = lock(&shared.shutdown);
        shutdown.stage == ShutdownStage::Waiting && !shutdown.now
    };
    if behind() > 0 {
        ringfort_server::notice!("The shutdown waits for replicas to catch up");
        // Do not append a GETACK if this node has become a replica meanwhile, or if a failover
        // needs this exact offset. Replicas also acknowledge unprompted, only later.
        let is_offset_fixed = worker.borrow().holds().forbid(Actions::LAST_APPEND);
        if !state.history.is_replica() && !is_offset_fixed {
            request_last_acks(&mut *worker.borrow_mut());
        }
    }
    loop {
        // Register the wait first, so that an acknowledgement between the check and the await is
        // not missed.
        let acked = next_ack(worker, Some(deadline_ms));
        if !waits() || behind() == 0 {
            break;
        }
        let Some(acked) = acked else { break };
        acked.arrives().await;
    }
    log_replica_lag(&shared, end);
}

/// Whether `replica` lacks data up to the offset `end`. A first full sync may start at offset 0.
fn lags(replica: &Replica, end: u64) -> bool {
    replica.stage() != ReplicaStage::Online || replica.ack.load(Relaxed) < end
}

/// Logs how far each replica lags behind the replication offset `end`, after a shutdown's wait for
/// replicas.
fn log_replica_lag(shared: &DataShared, end: u64) {
    if lock(&shared.shutdown).stage == ShutdownStage::Aborted {
        return;
    }
    let replicas = shared.replication.replicas().clone();
    let is_diskless = shared.config.current().replication.repl_diskless_sync;
    let mut in_sync = 0;
    for replica in &replicas {
        let (ack, state) = (replica.ack.load(Relaxed), replica.stage().word(is_diskless));
        if !lags(replica, end) {
            in_sync += 1;
            continue;
        }
        ringfort_server::notice!(
            "{} {}:{} reported offset {} behind master, state={state}.",
            log_text::LAGGING_REPLICA,
            lock(&replica.address),
            replica.port.load(Relaxed),
            end.saturating_sub(ack)
        );
    }
    ringfort_server::notice!("{in_sync} of {} {}", replicas.len(), log_text::REPLICAS_IN_SYNC);
}

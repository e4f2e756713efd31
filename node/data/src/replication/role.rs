//! The node's replication role: REPLICAOF, promotion, and the resulting restrictions on commands.
//!
//! Sentinels send REPLICAOF inside MULTI … EXEC; `engine/src/transaction.rs` explains how such a
//! transaction runs.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_config::Config;
use ringfort_engine::locks::lock_all;
use ringfort_engine::restriction;
use ringfort_net::clock::monotonic_us;
use ringfort_replication::synchronous::{Address, Machine};
use ringfort_resp::args::OwnedArgs;
use ringfort_server::conditions::until_on;
use ringfort_server::facts;
use ringfort_server::pause::{self, PauseBy, PauseMode};
use ringfort_server::tasks::{on_all_workers, on_worker};
use ringfort_store::Database;

use crate::history::adopt_role;
use crate::persistence::append_only;
use crate::persistence::load::empty_data;
use crate::persistence::snapshot::save::update_save_restriction;
use crate::replication::ack::wake_ack_waiters;
use crate::replication::link::{self, update_follower};
use crate::replication::publish::replicate_keyless;
use crate::replication::serve::close_replicas;
use crate::replication::synchronous::driver::step_locked;
use crate::settings;
use crate::shared::Shared;
use crate::worker::{Worker, WorkerHandle};

/// Makes the node a replica before the workers start, so that it neither accepts writes nor
/// expires keys while it loads.
pub fn begin_as_replica(shared: &Shared, host: String, port: u16) {
    shared.history.update(|it| it.start_as_replica());
    shared.replication.follower().set_primary(host, port, monotonic_us() / 1000);
}

/// Updates whether this node refuses to serve stale data (`replica-serve-stale-data no`).
/// `is_up` is the new state of the link to its primary.
pub fn update_stale(shared: &Shared, is_up: bool) {
    let serves = shared.replication.serves_stale.load(Relaxed);
    shared
        .history
        .restrictions
        .set(restriction::STALE, shared.history.is_replica() && !is_up && !serves);
}

/// Recomputes the flags that make the node reject commands (stale, read-only, too few replicas,
/// failed save) after a change of configuration or role.
pub fn update_restrictions(worker: &Worker) {
    let shared = &worker.node().shared;
    let config = &worker.node().config.replication;
    shared.replication.serves_stale.store(config.replica_serve_stale_data, Relaxed);
    let is_up = shared.replication.follower().is_up();
    update_stale(&worker.node().shared, is_up);
    let is_replica = shared.history.is_replica();
    let is_member = is_replica && shared.synchronous.is_member();
    shared.history.restrictions.set(restriction::MEMBER, is_member);
    let is_read_only = is_member || is_replica && config.replica_read_only;
    shared.history.restrictions.set(restriction::READ_ONLY, is_read_only);
    count_good_replicas(worker);
    update_save_restriction(worker);
}

/// Recounts the replicas within the allowed lag, and updates the `min-replicas-to-write`
/// restriction.
pub fn count_good_replicas(worker: &Worker) {
    let shared = &worker.node().shared;
    let config = &worker.node().config.replication;
    let lag_ms = u64::from(config.min_replicas_max_lag_seconds) * 1000;
    let wanted = config.min_replicas_to_write as usize;
    let now_ms = worker.server().now().mono_ms();
    let good = shared
        .replication
        .online()
        .iter()
        .filter(|replica| now_ms.saturating_sub(replica.ack_ms.load(Relaxed)) <= lag_ms)
        .count();
    shared.replication.good_replicas.store(good, Relaxed);
    let few = !shared.history.is_replica() && wanted > 0 && lag_ms > 0 && good < wanted;
    shared.history.restrictions.set(restriction::FEW_REPLICAS, few);
}

/// Flushes all databases and, on a primary, propagates FLUSHALL.
pub async fn forget_data(worker: &WorkerHandle) {
    empty_data(worker).await;
    replicate_keyless(&mut worker.borrow_mut(), &OwnedArgs::new([&b"FLUSHALL"[..]]).args());
}

/// Stops replicating. Returns once the link has closed, and its started commands or a received
/// snapshot have been applied.
pub(super) async fn close_link(worker: &WorkerHandle) {
    on_worker(worker, 0, link::stop).await;
    until_on(worker, 0, |worker| worker.node().shared.replication.follower().is_idle()).await;
}

/// Like [`close_link`], when the node leaves its primary for good.
async fn stop_following(worker: &WorkerHandle) {
    close_link(worker).await;
    // Reset this here, not whenever a link ends: the cluster may not have read it yet, and would
    // conclude that a replica that has just finished its first sync has no data.
    worker.borrow().node().shared.replication.in_step_ms.store(0, Relaxed);
}

pub(super) async fn remember_primary(worker: &WorkerHandle, primary: Option<(String, u16)>) {
    let fact = Arc::clone(&worker.borrow().node().shared.config);
    let change = facts::begin(&fact).await;
    let mut config = Config::clone(&change.current());
    config.replication.replicaof.0 =
        primary.map(|(host, port)| (ringfort_config::Text::from(host.as_bytes()), port));
    change.put(worker, config, settings::configure).await;
}

/// Makes this node a primary, for REPLICAOF NO ONE or a failover. In a synchronous shard, it only
/// becomes a candidate. Returns whether this call has promoted an asynchronous replica.
pub async fn become_primary(worker: &WorkerHandle) -> bool {
    nominate(worker, true).await == Some(true)
}

/// Like [`become_primary`], but an asynchronous replica whose data is inconsistent stays one.
/// Returns false in that case.
pub async fn become_primary_if_consistent(worker: &WorkerHandle) -> bool {
    nominate(worker, false).await.is_some()
}

async fn nominate(worker: &WorkerHandle, accepts_inconsistent: bool) -> Option<bool> {
    let shared = Arc::clone(&worker.borrow().node().shared);
    let _alone = shared.replication.role_changes.lock().await;
    if shared.history.is_replica() && !shared.synchronous.is_member() {
        stop_following(worker).await;
        // Check only now, because the link's last commands may have failed.
        if shared.history.is_inconsistent() && !accepts_inconsistent {
            on_worker(worker, 0, |worker| update_follower(worker, |it, _| it.start(false))).await;
            return None;
        }
    }
    let is_candidate = step_locked(worker, Machine::handle_nomination).await;
    let promotes = !is_candidate && shared.history.is_replica();
    if promotes {
        promote(worker).await;
    }
    Some(promotes)
}

/// Promotes this replica, whose link must have closed. With all stripes locked, the log's end is then
/// the offset where the histories diverge. The node's own replicas are disconnected, so that they
/// learn the new replid. Data that the log never described is first stored by an AOF rewrite.
pub(super) async fn promote(worker: &WorkerHandle) {
    let shared = Arc::clone(&worker.borrow().node().shared);
    shared.replication.in_step_ms.store(0, Relaxed);
    shared.history.update(|it| it.begin_promotion());
    let pause_writes =
        |worker: &mut Worker| pause::start(worker, PauseBy::Promotion, u64::MAX, PauseMode::Write);
    on_all_workers(worker, pause_writes).await;
    super::failover::writes_settled(worker).await;
    if shared.history.has_diverged() {
        append_only::store_local_writes(worker).await;
    }
    append_only::wait_for_base(worker).await;
    let locked = lock_all(worker).await;
    let replid = ringfort_process::random::replid();
    // Both precede the published role: from then on this node appends its own PINGs and messages.
    let previous = shared.history.update(|it| {
        let previous = it.promote(replid);
        shared.replication.note_new_history();
        previous
    });
    let begin = |worker: &mut Worker| {
        adopt_role(worker);
        worker.keyspace_mut().databases.iter_mut().for_each(Database::forget_own_expiries);
    };
    locked.on_all_workers(worker, begin).await;
    match previous {
        Some((old, offset)) => ringfort_server::warning!(
            "Setting secondary replication ID to {old}, valid up to offset: {offset}. New \
             replication ID is {replid}"
        ),
        None => ringfort_server::warning!(
            "This node evicted keys or accepted writes while it was a replica, so its replicas need \
             a full sync. New replication ID is {replid}"
        ),
    }
    locked.release(worker);
    remember_primary(worker, None).await;
    update_restrictions(&worker.borrow());
    let resume = |worker: &mut Worker| {
        close_replicas(worker);
        pause::end(worker, PauseBy::Promotion);
    };
    on_all_workers(worker, resume).await;
}

/// How a node starts to follow a primary.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Follow {
    Plain,
    /// This node was the primary, and asks the other to take over (FAILOVER).
    WithTakeover,
    /// The cluster has moved this node, so it may leave its synchronous shard.
    IntoOtherShard,
}

/// Makes this node a replica of `host:port`.
pub async fn follow(worker: &WorkerHandle, host: String, port: u16, how: Follow) {
    let shared = Arc::clone(&worker.borrow().node().shared);
    let _alone = shared.replication.role_changes.lock().await;
    follow_locked(worker, host, port, how).await;
}

/// Follows the primary that `replicaof` names at startup, if any. The directive is read under the
/// lock on role changes, so that this does not undo an early client's REPLICAOF.
pub async fn follow_configured_primary(worker: &WorkerHandle) {
    let shared = Arc::clone(&worker.borrow().node().shared);
    let _alone = shared.replication.role_changes.lock().await;
    let primary = shared.config.current().replication.replicaof.0.clone();
    if let Some((host, port)) = primary {
        follow_locked(worker, host.to_string(), port, Follow::Plain).await;
    }
}

/// Like [`follow`], for a caller that holds the lock on role changes.
pub(super) async fn follow_locked(worker: &WorkerHandle, host: String, port: u16, how: Follow) {
    let shared = Arc::clone(&worker.borrow().node().shared);
    // A candidate reports this address as soon as it is a replica.
    if shared.history.restrictions.has(restriction::UNELECTED) {
        close_link(worker).await;
        shared.replication.follower().set_primary(host.clone(), port, monotonic_us() / 1000);
    }
    let (primary, may_leave) = (Address::new(&host, port), how == Follow::IntoOtherShard);
    step_locked(worker, |machine, _| machine.handle_follow(primary, may_leave)).await;
    // A replica keeps its sub-replicas until its data or replid changes: the new primary may never
    // answer, or may share the same history.
    if shared.history.is_replica() {
        stop_following(worker).await;
    } else {
        demote(worker).await;
    }
    shared.replication.follower().set_primary(host.clone(), port, monotonic_us() / 1000);
    remember_primary(worker, Some((host, port))).await;
    update_restrictions(&worker.borrow());
    let asks_takeover = how == Follow::WithTakeover;
    let start = move |worker: &mut Worker| update_follower(worker, |it, _| it.start(asks_takeover));
    on_worker(worker, 0, start).await;
}

/// Makes this primary a replica without a link, and disconnects its replicas. It stops logging its
/// writes while all stripes are locked, and keeps its log so that it can request a partial
/// resynchronization.
pub(super) async fn demote(worker: &WorkerHandle) {
    let shared = Arc::clone(&worker.borrow().node().shared);
    ringfort_server::notice!(
        "Before turning into a replica, using my own master parameters to synthesize a cached master: I may be able \
         to synchronize with the new master with just a partial transfer."
    );
    // Clients cannot start new writes from here on. Writes already started still go into this
    // primary's log.
    let has_keys = shared.engine.workers.iter().any(|it| it.keys.load(Relaxed) > 0);
    shared.history.update(|it| it.demote(has_keys));
    update_restrictions(&worker.borrow());
    // Otherwise clients in WAIT would block forever.
    wake_ack_waiters(&mut worker.borrow_mut());
    super::failover::writes_settled(worker).await;
    let locked = lock_all(worker).await;
    let end = |worker: &mut Worker| {
        adopt_role(worker);
        worker.unblock_key_waits();
    };
    locked.on_all_workers(worker, end).await;
    locked.release(worker);
    on_all_workers(worker, close_replicas).await;
}

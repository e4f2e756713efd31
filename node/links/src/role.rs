//! The node's replication role: REPLICAOF, promotion, and the resulting restrictions on commands.
//!
//! Sentinels send REPLICAOF inside MULTI … EXEC; `engine/src/transaction.rs` explains how such a
//! transaction runs.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_apply::eviction::is_evicting_replica;
use ringfort_apply::history::adopt_role;
use ringfort_engine::locks::{lock_all, writes_settled};
use ringfort_net::clock::monotonic_us;
use ringfort_persistence::append_only;
use ringfort_persistence::load::empty_data;
use ringfort_persistence::snapshot::save::update_save_restriction;
use ringfort_replication::synchronous::{Address, Machine};
use ringfort_resp::args::OwnedArgs;
use ringfort_server::Handle;
use ringfort_server::conditions::until_on;
use ringfort_server::holds::{self, Actions, Cause, FOREVER};
use ringfort_server::tasks::{on_all_workers, on_worker};
use ringfort_store::Database;

use crate::ack::wake_ack_waiters;
use crate::link::{self, update_follower};
use crate::publish::replicate_keyless;
use crate::serve::close_replicas;
use crate::synchronous::driver::step_locked;
use crate::{Context, LinksShared, restart};

/// Makes the node a replica before the workers start, so that it neither accepts writes nor
/// expires keys while it loads.
pub fn begin_as_replica(shared: &LinksShared, host: String, port: u16) {
    shared.history.update(|history| history.start_as_replica());
    shared.follower().set_primary(host, port, monotonic_us() / 1000);
}

/// Updates whether this node refuses to serve stale data (`replica-serve-stale-data no`).
/// `is_up` is the new state of the link to its primary.
pub fn update_stale(shared: &LinksShared, is_up: bool) {
    let serves = shared.serves_stale.load(Relaxed);
    shared.history.restrictions.set(Cause::Stale, shared.history.is_replica() && !is_up && !serves);
}

/// Recomputes the flags that make the node reject commands (stale, read-only, too few replicas,
/// failed save) after a change of configuration or role.
pub fn update_restrictions(cx: &impl Context) {
    let shared = &cx.replication().shared;
    let config = &cx.config().replication;
    shared.serves_stale.store(config.replica_serve_stale_data, Relaxed);
    let is_up = shared.follower().is_live();
    update_stale(&cx.replication().shared, is_up);
    let is_replica = shared.history.is_replica();
    let is_member = is_replica && shared.synchronous.is_member();
    shared.history.restrictions.set(Cause::Member, is_member);
    let is_read_only = is_member || is_replica && config.replica_read_only;
    shared.history.restrictions.set(Cause::ReadOnly, is_read_only);
    count_good_replicas(cx);
    update_save_restriction(cx);
}

/// Recounts the replicas within the allowed lag, and updates the `min-replicas-to-write`
/// restriction.
pub fn count_good_replicas(cx: &impl Context) {
    let shared = &cx.replication().shared;
    let config = &cx.config().replication;
    let lag_ms = u64::from(config.min_replicas_max_lag_seconds) * 1000;
    let wanted = config.min_replicas_to_write as usize;
    let now_ms = cx.now().mono_ms();
    let good = shared
        .online()
        .iter()
        .filter(|replica| now_ms.saturating_sub(replica.ack_ms.load(Relaxed)) <= lag_ms)
        .count();
    shared.good_replicas.store(good, Relaxed);
    let few = !shared.history.is_replica() && wanted > 0 && lag_ms > 0 && good < wanted;
    shared.history.restrictions.set(Cause::FewReplicas, few);
}

/// Flushes all databases and, on a primary, propagates FLUSHALL.
pub async fn forget_data(cx: &Handle<impl Context>) {
    empty_data(cx).await;
    replicate_keyless(&mut *cx.borrow_mut(), &OwnedArgs::new([&b"FLUSHALL"[..]]).args());
}

/// Stops replicating. Returns once the link has closed, and the commands or the snapshot that it
/// had received have been applied.
pub(super) async fn close_link(cx: &Handle<impl Context>) {
    on_worker(cx, 0, link::stop).await;
    until_on(cx, 0, |cx| cx.replication().shared.follower().is_idle()).await;
}

/// Like [`close_link`], when the node leaves its primary for good.
async fn stop_following(cx: &Handle<impl Context>) {
    close_link(cx).await;
    // Reset this here, not whenever a link ends: the cluster may not have read it yet, and would
    // conclude that a replica that has just finished its first sync has no data.
    cx.borrow().replication().shared.in_step_ms.store(0, Relaxed);
}

/// Sets the `replicaof` directive on all workers.
pub(super) async fn remember_primary<C: Context>(cx: &Handle<C>, primary: Option<(String, u16)>) {
    let primary = primary.map(|(host, port)| (ringfort_config::Text::from(host.as_bytes()), port));
    C::reconfigure(cx, |config| config.replication.replicaof.0 = primary).await;
}

/// Makes this node a primary, for REPLICAOF NO ONE or a failover. In a synchronous shard, it only
/// becomes a candidate. Returns whether this call has promoted an asynchronous replica.
pub async fn become_primary(cx: &Handle<impl Context>) -> bool {
    nominate(cx, true).await == Some(true)
}

/// Like [`become_primary`], but an asynchronous replica whose data is inconsistent stays one.
/// Returns false in that case.
pub async fn become_primary_if_consistent(cx: &Handle<impl Context>) -> bool {
    nominate(cx, false).await.is_some()
}

/// Returns whether this call has promoted the node, or `None` if it stays a replica because its
/// data is inconsistent.
async fn nominate(cx: &Handle<impl Context>, accepts_inconsistent: bool) -> Option<bool> {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    let _role_lock = shared.role_changes.lock().await;
    if shared.history.is_replica() && !shared.synchronous.is_member() {
        stop_following(cx).await;
        // Check only now, because the link's last commands may have failed.
        if shared.history.is_inconsistent() && !accepts_inconsistent {
            on_worker(cx, 0, |cx| update_follower(cx, |follower, _| follower.start(false))).await;
            return None;
        }
    }
    let is_candidate = step_locked(cx, Machine::handle_nomination).await;
    let promotes = !is_candidate && shared.history.is_replica();
    if promotes {
        promote(cx).await;
    }
    Some(promotes)
}

/// Promotes this replica, whose link must have closed. With all stripes locked, the log's end is
/// then the offset where the histories diverge. The node's own replicas are disconnected, so that
/// they learn the new replid. Data that the log never described is first stored by an AOF rewrite.
pub(super) async fn promote<C: Context>(cx: &Handle<C>) {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    shared.in_step_ms.store(0, Relaxed);
    shared.history.update(|history| history.begin_promotion());
    let pause_writes = |cx: &mut C| holds::start(cx, Cause::Promotion, FOREVER);
    on_all_workers(cx, pause_writes).await;
    writes_settled(cx).await;
    if shared.history.has_diverged() {
        append_only::store_local_writes(cx).await;
    }
    append_only::wait_for_base(cx).await;
    let locked = lock_all(cx).await;
    let replid = ringfort_process::random::replid();
    // Once the new role is published, this node appends its own PINGs and messages, which its
    // replicas would store under the old ID. So the ID changes and their stream ends first.
    let previous = shared.history.update(|history| {
        let previous = history.promote(replid);
        shared.note_new_history();
        previous
    });
    let begin = |cx: &mut C| {
        adopt_role(cx);
        cx.keyspace_mut().databases.iter_mut().for_each(Database::forget_own_expiries);
    };
    locked.on_all_workers(cx, begin).await;
    match previous {
        Some((old, offset)) => ringfort_server::warning!(
            "The replication ID is now {replid}. The previous ID {old} stays valid until offset \
             {offset}"
        ),
        None => ringfort_server::warning!(
            "This node evicted keys or accepted writes while it was a replica, so its replicas \
             need a full sync. The replication ID is now {replid}"
        ),
    }
    locked.release(cx);
    remember_primary(cx, None).await;
    update_restrictions(&*cx.borrow());
    let resume = |cx: &mut C| {
        close_replicas(cx);
        holds::end(cx, Cause::Promotion);
    };
    on_all_workers(cx, resume).await;
}

/// How a node starts to follow a primary.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Follow {
    /// The node only connects and syncs, as after REPLICAOF.
    Plain,
    /// This node was the primary, and asks the other to take over (FAILOVER).
    WithTakeover,
    /// The cluster has moved this node, so it may leave its synchronous shard.
    IntoOtherShard,
}

/// Makes this node a replica of `host:port`.
pub async fn follow(cx: &Handle<impl Context>, host: String, port: u16, how: Follow) {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    let _role_lock = shared.role_changes.lock().await;
    follow_locked(cx, host, port, how).await;
}

/// Follows the primary that `replicaof` names at startup, if any. The directive is read under the
/// lock on role changes, so that this does not undo an early client's REPLICAOF.
pub async fn follow_configured_primary(cx: &Handle<impl Context>) {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    let _role_lock = shared.role_changes.lock().await;
    let primary = shared.config.current().replication.replicaof.0.clone();
    if let Some((host, port)) = primary {
        follow_locked(cx, host.to_string(), port, Follow::Plain).await;
        shared.follower().protect_loaded_data();
    }
}

/// Like [`follow`], for a caller that holds the lock on role changes.
pub(super) async fn follow_locked<C: Context>(
    cx: &Handle<C>,
    host: String,
    port: u16,
    how: Follow,
) {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    // A candidate reports its primary's address as soon as it shows as a replica. Set the address
    // first, or clients would see an outdated one.
    if shared.history.restrictions.forbid(Actions::SHOW_REPLICA) {
        close_link(cx).await;
        shared.follower().set_primary(host.clone(), port, monotonic_us() / 1000);
    }
    // A member's waiting reads are redirected as soon as it is a replica, so the configuration must
    // name the new primary by then.
    if shared.synchronous.is_member() {
        remember_primary(cx, Some((host.clone(), port))).await;
    }
    let primary = Address::new(&host, port);
    let may_leave = how == Follow::IntoOtherShard;
    step_locked(cx, |machine, _| machine.handle_follow(primary, may_leave)).await;
    // A replica keeps its sub-replicas until its data or replid changes: the new primary may never
    // answer, or may share the same history.
    let was_replica = shared.history.is_replica();
    if was_replica {
        stop_following(cx).await;
    } else {
        begin_demotion(cx).await;
    }
    shared.follower().set_primary(host.clone(), port, monotonic_us() / 1000);
    remember_primary(cx, Some((host, port))).await;
    if !was_replica {
        finish_demotion(cx).await;
    }
    update_restrictions(&*cx.borrow());
    let asks_takeover = how == Follow::WithTakeover;
    let start = move |cx: &mut C| update_follower(cx, |follower, _| follower.start(asks_takeover));
    on_worker(cx, 0, start).await;
}

/// Starts a full sync if this replica cannot get past a command. Returns whether that is the case.
pub(super) async fn retry_if_stuck<C: Context>(cx: &Handle<C>) -> bool {
    let retry = |cx: &mut C| {
        update_follower(cx, |follower, now_ms| follower.handle_repeated_request(now_ms))
    };
    on_worker(cx, 0, retry).await
}

/// Makes this primary a replica without a link.
pub(super) async fn demote(cx: &Handle<impl Context>) {
    begin_demotion(cx).await;
    finish_demotion(cx).await;
}

/// Makes this primary a replica for all new commands, without waiting for the running ones. Their
/// writes still go into this primary's log.
async fn begin_demotion<C: Context>(cx: &Handle<C>) {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    ringfort_server::notice!(
        "Becoming a replica. This node keeps its replication ID and offset to try a partial \
         resync"
    );
    let has_keys = cx.borrow().counters().iter().any(|worker| worker.keys.load(Relaxed) > 0);
    shared.history.update(|history| history.demote(has_keys));
    update_restrictions(&*cx.borrow());
    restart::end(&mut *cx.borrow_mut());
    // Otherwise clients in WAIT would block forever.
    wake_ack_waiters(&mut *cx.borrow_mut());
    on_all_workers(cx, C::note_deposed).await;
}

/// Waits for the running commands, and disconnects the replicas. The node stops logging its writes
/// while all stripes are locked, and keeps its log so that it can request a partial
/// resynchronization.
async fn finish_demotion<C: Context>(cx: &Handle<C>) {
    writes_settled(cx).await;
    let locked = lock_all(cx).await;
    let end = |cx: &mut C| {
        adopt_role(cx);
        cx.note_demoted();
    };
    locked.on_all_workers(cx, end).await;
    locked.release(cx);
    on_all_workers(cx, close_replicas).await;
}

/// Whether this node is a replica that may evict now. It may not during a load or a full sync: the
/// new data counts as used memory, and with `swapdb` it would push out the data that is still
/// served.
pub fn may_evict_as_replica(cx: &impl Context) -> bool {
    is_evicting_replica(cx)
        && cx.replication().shared.persistence.loading_mode().is_none()
        && !cx.replication().shared.is_syncing.load(Relaxed)
}

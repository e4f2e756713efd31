//! Passes inputs to the machine and performs its actions.
//!
//! A *step* is one input with all the actions that follow from it. It holds the lock on role
//! changes, so steps neither overlap each other nor a REPLICAOF.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_config::AppendFsync;
use ringfort_persistence::append_only;
use ringfort_persistence::load::is_data_partial;
use ringfort_persistence::snapshot::begin_log;
use ringfort_persistence::stored::StartupData;
use ringfort_replication::synchronous::{Action, Facts, Machine, State, Term};
use ringfort_server::Handle;
use ringfort_server::holds::Actions;
use ringfort_server::tasks::{blocking_io, on_all_workers, on_worker, sleep_ms};

use crate::link::update_follower;
use crate::serve::drop_replicas_where;
use crate::synchronous::{commit, gate, members, service};
use crate::{Context, Replica, ReplicaSession, ReplicaStage, failover, role};

/// Runs a step, and returns the result of its input.
pub async fn step<T>(
    cx: &Handle<impl Context>,
    input: impl FnOnce(&mut Machine, &Facts) -> T,
) -> T {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    let _role_lock = shared.role_changes.lock().await;
    step_locked(cx, input).await
}

/// Tells the machine that the stored data has been loaded.
pub async fn loaded(cx: &Handle<impl Context>, data: StartupData) {
    let checkpoint =
        cx.borrow().replication().shared.persistence.aof().loaded_checkpoint().cloned();
    let was_truncated = cx.borrow().replication().shared.persistence.aof().was_truncated();
    step(cx, |machine, facts| {
        if was_truncated {
            machine.handle_truncated_log();
        }
        if let Some(summary) = checkpoint.and_then(|checkpoint| checkpoint.summary) {
            machine.handle_recovered(summary, facts);
        }
        machine.handle_loaded(facts);
        match data {
            StartupData::Nothing => machine.handle_term_of_data(Term::default()),
            StartupData::Snapshot { log_term: Some(term) } => machine.handle_term_of_data(term),
            StartupData::Snapshot { log_term: None } | StartupData::Aof { .. } => {}
        }
    })
    .await
}

/// Like [`step`], for a caller that holds the lock on role changes.
pub async fn step_locked<T>(
    cx: &Handle<impl Context>,
    input: impl FnOnce(&mut Machine, &Facts) -> T,
) -> T {
    let result = with_facts(&*cx.borrow(), input);
    perform_actions(cx).await;
    loop {
        with_facts(&*cx.borrow(), Machine::tick);
        if !perform_actions(cx).await {
            break;
        }
    }
    let cx = &mut *cx.borrow_mut();
    commit::publish_all(cx, &cx.replication().shared.synchronous.machine());
    set_timer(cx);
    result
}

/// Calls `inspect` with the machine and the node's current state.
pub fn with_facts<T>(cx: &impl Context, inspect: impl FnOnce(&mut Machine, &Facts) -> T) -> T {
    let shared = &cx.replication().shared;
    let config = &cx.config().replication;
    let history = &shared.history;
    // Read the link's state before the history. Otherwise a sync could end between the two reads,
    // and the machine would see a link that is up together with the old history.
    let follower = shared.follower();
    let is_linked = follower.is_up();
    let has_link_failed = follower.next_timeout_ms().is_some();
    let is_receiving_snapshot = follower.awaits_data();
    drop(follower);
    let replid = history.identity().replid();
    let mut databases = cx.keyspace().databases.iter();
    let may_be_alone = config.min_sync_replicas > 0 && !shared.synchronous.commit.is_leading();
    let persistence = &cx.config().persistence;
    let is_syncing = |replica: &Replica| {
        replica.stage() != ReplicaStage::Online || replica.ack.load(Relaxed) == 0
    };
    let is_sending_snapshot =
        shared.replicas().iter().any(|replica| replica.ticket.is_some() && is_syncing(replica));
    let is_exact = history.data_matches_log();
    let synced = cx.persistence().aof().synced();
    // A record that was logged in between would make the offset and the machine disagree. So the
    // machine is locked before the offset is read.
    let mut machine = shared.synchronous.machine();
    let facts = Facts {
        now_ms: ringfort_net::clock::monotonic_us() / 1000,
        k: config.min_sync_replicas as usize,
        timeout_ms: config.min_sync_replicas_timeout_ms.into(),
        replid,
        offset: history.log.end(),
        is_exact: is_exact && !is_data_partial(cx),
        is_empty: may_be_alone && databases.all(|database| database.total_len() == 0),
        is_linked,
        is_stream_held: cx.holds().forbid(Actions::APPEND),
        may_lead: cx.is_confirmed_primary(),
        is_in_cluster: cx.config().cluster.cluster_enabled,
        is_alone_in_cluster_shard: cx.is_alone_in_cluster_shard(),
        can_write: !history.restrictions.forbid(Actions::PERSIST),
        is_sending_snapshot,
        is_receiving_snapshot,
        has_link_failed,
        syncs_each_write: persistence.appendonly
            && persistence.appendfsync == AppendFsync::Always
            && !cx.config().suspends_fsync_for_snapshots()
            && !shared.synchronous.has_changed_directory.load(Relaxed),
        synced,
        allows_stale_reads: config.quorum_allow_stale_reads,
        allows_new_shard: config.quorum_allow_new_shard,
    };
    inspect(&mut machine, &facts)
}

/// Schedules a step without an input, unless one is waiting already.
pub fn request_tick(cx: &mut impl Context) {
    if cx.replication().shared.synchronous.is_tick_queued.swap(true, Relaxed) {
        return;
    }
    // Worker 0 has the connections to the other members.
    cx.post(0, |cx| {
        let handle = cx.task_handle();
        let shared = Arc::clone(&cx.replication().shared);
        cx.spawn(async move {
            step(&handle, |_, _| shared.synchronous.is_tick_queued.store(false, Relaxed)).await;
        });
    });
}

/// Schedules a step, unless synchronous replication is off. Runs periodically on worker 0.
pub fn tick_if_enabled(cx: &mut impl Context) {
    let is_idle = cx.replication().shared.synchronous.machine().is_idle();
    if !is_idle || cx.config().replication.min_sync_replicas > 0 {
        request_tick(cx);
    }
}

fn set_timer(cx: &mut impl Context) {
    let synchronous = &cx.replication().shared.synchronous;
    let Some(at_ms) = synchronous.machine().next_timeout_ms() else { return };
    if synchronous.timer_ms.swap(at_ms, Relaxed) == at_ms {
        return;
    }
    let handle = cx.task_handle();
    cx.spawn(async move {
        sleep_ms(&handle, at_ms.saturating_sub(ringfort_net::clock::monotonic_us() / 1000)).await;
        request_tick(&mut *handle.borrow_mut());
    });
}

/// Returns whether there were any actions.
async fn perform_actions(cx: &Handle<impl Context>) -> bool {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    let next = || shared.synchronous.machine().poll_action();
    // Restrictions begin before the actions and end after them. Otherwise a primary that is told to
    // follow would run the waiting writes before it is frozen, and could acknowledge them alone.
    service::announce_if_stricter(cx).await;
    let mut has_acted = false;
    while let Some(action) = next() {
        perform(cx, action).await;
        has_acted = true;
    }
    service::announce(cx).await;
    has_acted
}

async fn perform<C: Context>(cx: &Handle<C>, action: Action) {
    match action {
        Action::Freeze => freeze(cx).await,
        // A failure is logged, and keeps the synced offset from advancing.
        Action::SyncLog => drop(append_only::sync(cx).await),
        Action::Store(state) => store(cx, state).await,
        Action::Send { to, round, request } => {
            let handle = cx.clone();
            cx.borrow_mut().spawn(async move {
                let reply = members::send(&handle, &to, &request).await.ok();
                step(&handle, |machine, facts| machine.handle_reply(to, round, reply, facts)).await;
            });
        }
        Action::Fetch(source) => {
            let fetch = move |cx: &mut C| {
                update_follower(cx, |follower, now_ms| {
                    follower.set_primary(source.host().to_owned(), source.port(), now_ms);
                    follower.start(false);
                })
            };
            on_worker(cx, 0, fetch).await;
        }
        Action::Resume => reopen_link(cx).await,
        Action::Configure(k) => configure(cx, k).await,
        Action::Lead => lead(cx).await,
        Action::Append(record) => commit::append(&mut *cx.borrow_mut(), &record),
        Action::Release => {
            stop_leading(cx).await;
            promote(cx, |session| session.ticket.is_some()).await;
        }
        Action::Log(text) => ringfort_server::event!(Role, Notice, "{text}"),
    }
}

/// Stops all changes to the log: closes a replica's link, or demotes a primary.
async fn freeze(cx: &Handle<impl Context>) {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    if shared.history.is_replica() {
        role::close_link(cx).await;
    } else {
        role::demote(cx).await;
        stop_leading(cx).await;
        failover::abort_if_waiting(&mut *cx.borrow_mut());
    }
    let has_primary = cx.borrow().config().replication.replicaof.0.is_some();
    if has_primary && shared.synchronous.machine().is_candidate() {
        role::remember_primary(cx, None).await;
    }
}

/// Connects to the same primary again after the link was closed.
pub(crate) async fn reopen_link<C: Context>(cx: &Handle<C>) {
    let start =
        |cx: &mut C| update_follower(cx, |follower, _| follower.start(follower.asks_takeover()));
    on_worker(cx, 0, start).await;
}

/// Writes `state` to the state file, and passes the result to the machine.
async fn store(cx: &Handle<impl Context>, state: State) {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    let file = Arc::clone(&shared.synchronous.file);
    let written = blocking_io(cx, move || file.write(&state).map(|()| state)).await;
    let mut machine = shared.synchronous.machine();
    match written {
        Ok(state) => machine.handle_stored(state),
        Err(error) => {
            let now_ms = ringfort_net::clock::monotonic_us() / 1000;
            machine.handle_store_failed(&error.to_string(), now_ms);
        }
    }
}

async fn configure<C: Context>(cx: &Handle<C>, k: usize) {
    ringfort_server::warning!("Setting min-sync-replicas to {k}, as in the rest of this shard");
    C::reconfigure(cx, |config| config.replication.min_sync_replicas = k as u32).await;
}

/// Makes this node the primary of the term that it has won. The gates open first, so that no reply
/// is sent before its commit.
async fn lead(cx: &Handle<impl Context>) {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    shared.synchronous.commit.begin_leading();
    on_all_workers(cx, gate::open).await;
    let slots = shared.synchronous.machine().slots().cloned();
    cx.borrow_mut().adopt_slots(slots);
    promote(cx, |session| session.capabilities.quorum).await;
    begin_log(cx).await;
    shared.history.update(|history| history.mark_whole());
}

/// Makes this node a primary. If it is one already, disconnects the replicas that `must_reconnect`.
async fn promote<C: Context>(cx: &Handle<C>, must_reconnect: fn(&ReplicaSession) -> bool) {
    if cx.borrow().history().is_replica() {
        role::close_link(cx).await;
        role::promote(cx).await;
        C::on_promoted(cx).await;
    } else {
        on_all_workers(cx, move |cx| drop_replicas_where(cx, must_reconnect)).await;
    }
}

/// Closes the gates. The commit offset no longer changes.
async fn stop_leading(cx: &Handle<impl Context>) {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    let commit = &shared.synchronous.commit;
    if !commit.is_leading() {
        return;
    }
    let last_write =
        commit.with_pending(&shared.history.log, true, |pending| pending.of_any_slot());
    let is_clean = last_write.max(Some(commit.slots_end())) <= Some(commit.offset())
        && gate::may_read_unconfirmed(&*cx.borrow());
    on_all_workers(cx, move |cx| gate::close(cx, is_clean)).await;
    commit.end_leading();
}

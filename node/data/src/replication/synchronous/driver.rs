//! Passes inputs to the machine and performs its actions.
//!
//! A *step* is one input with all the actions that follow from it. It holds the lock on role changes,
//! so steps neither overlap each other nor a REPLICAOF.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_config::Config;
use ringfort_replication::synchronous::{Action, Facts, Machine, State};
use ringfort_server::tasks::{blocking_io, on_all_workers, on_worker, sleep_ms};
use ringfort_server::{Role, facts};

use crate::cluster::{after_promotion, is_confirmed_primary};
use crate::persistence::load::is_data_partial;
use crate::persistence::snapshot::begin_log;
use crate::replication::link::update_follower;
use crate::replication::serve::drop_replicas_where;
use crate::replication::synchronous::{commit, gate, members, service};
use crate::replication::{ReplicaSession, failover, role};
use crate::settings;
use crate::worker::{Worker, WorkerHandle};

/// Runs a step, and returns the result of its input.
pub async fn step<T>(worker: &WorkerHandle, input: impl FnOnce(&mut Machine, &Facts) -> T) -> T {
    let shared = Arc::clone(&worker.borrow().node().shared);
    let _alone = shared.replication.role_changes.lock().await;
    step_locked(worker, input).await
}

/// Like [`step`], for a caller that holds the lock on role changes.
pub async fn step_locked<T>(
    worker: &WorkerHandle,
    input: impl FnOnce(&mut Machine, &Facts) -> T,
) -> T {
    let result = with_facts(&worker.borrow(), input);
    perform_actions(worker).await;
    loop {
        with_facts(&worker.borrow(), Machine::tick);
        if !perform_actions(worker).await {
            break;
        }
    }
    set_timer(&mut worker.borrow_mut());
    result
}

/// Calls `look` with the machine and the node's current state.
pub fn with_facts<T>(worker: &Worker, look: impl FnOnce(&mut Machine, &Facts) -> T) -> T {
    let (shared, config) = (&worker.node().shared, &worker.node().config.replication);
    let history = &shared.history;
    // Read first: a link that is up has installed the history that is read below.
    let is_linked = shared.replication.follower().is_up();
    let replid = history.identity().replid();
    let mut databases = worker.keyspace().databases.iter();
    let may_be_alone = config.min_sync_replicas > 0 && !shared.synchronous.commit.is_leading();
    let facts = Facts {
        now_ms: ringfort_net::clock::monotonic_us() / 1000,
        k: config.min_sync_replicas as usize,
        timeout_ms: config.min_sync_replicas_timeout_ms.into(),
        replid,
        offset: history.log.end(),
        is_exact: history.data_matches_log() && !is_data_partial(worker),
        is_empty: may_be_alone && databases.all(|it| it.total_len() == 0),
        is_linked,
        is_stream_held: worker.server().pause().holds_stream(),
        may_lead: is_confirmed_primary(worker),
    };
    look(&mut shared.synchronous.machine(), &facts)
}

/// Schedules a step without an input, unless one is waiting already.
pub fn request_tick(worker: &mut Worker) {
    if worker.node().shared.synchronous.is_tick_queued.swap(true, Relaxed) {
        return;
    }
    // Worker 0 has the connections to the other members.
    worker.post(0, |worker| {
        let (handle, shared) = (worker.server().handle(), Arc::clone(&worker.node().shared));
        worker.server_mut().spawn(async move {
            step(&handle, |_, _| shared.synchronous.is_tick_queued.store(false, Relaxed)).await;
        });
    });
}

/// Runs periodically on worker 0.
pub fn tick_if_enabled(worker: &mut Worker) {
    let is_idle = worker.node().shared.synchronous.machine().is_idle();
    if !is_idle || worker.node().config.replication.min_sync_replicas > 0 {
        request_tick(worker);
    }
}

fn set_timer(worker: &mut Worker) {
    let synchronous = &worker.node().shared.synchronous;
    let Some(at_ms) = synchronous.machine().next_timeout_ms() else { return };
    if synchronous.timer_ms.swap(at_ms, Relaxed) == at_ms {
        return;
    }
    let handle = worker.server().handle();
    worker.server_mut().spawn(async move {
        sleep_ms(&handle, at_ms.saturating_sub(ringfort_net::clock::monotonic_us() / 1000)).await;
        request_tick(&mut handle.borrow_mut());
    });
}

/// Returns whether there were any actions.
async fn perform_actions(worker: &WorkerHandle) -> bool {
    let shared = Arc::clone(&worker.borrow().node().shared);
    let next = || shared.synchronous.machine().poll_action();
    // Restrictions begin before the actions and end after them. Otherwise a primary that is told to
    // follow would run the waiting writes before it is frozen, and could acknowledge them alone.
    service::announce_if_stricter(worker).await;
    let mut has_acted = false;
    while let Some(action) = next() {
        perform(worker, action).await;
        has_acted = true;
    }
    service::announce(worker).await;
    has_acted
}

async fn perform(worker: &WorkerHandle, action: Action) {
    match action {
        Action::Freeze => freeze(worker).await,
        Action::Store(state) => store(worker, state).await,
        Action::Send { to, round, request } => {
            let handle = worker.clone();
            worker.borrow_mut().server_mut().spawn(async move {
                let reply = members::send(&handle, &to, &request).await.ok();
                step(&handle, |machine, facts| machine.handle_reply(to, round, reply, facts)).await;
            });
        }
        Action::Fetch(source) => {
            let fetch = move |worker: &mut Worker| {
                update_follower(worker, |follower, now_ms| {
                    follower.set_primary(source.host().to_owned(), source.port(), now_ms);
                    follower.start(false);
                })
            };
            on_worker(worker, 0, fetch).await;
        }
        Action::Resume => reopen_link(worker).await,
        Action::Configure(k) => configure(worker, k).await,
        Action::Lead => lead(worker).await,
        Action::Append(record) => commit::append(&mut worker.borrow_mut(), &record),
        Action::Release => {
            stop_leading(worker).await;
            promote(worker, |session| session.ticket.is_some()).await;
        }
        Action::Log(text) => ringfort_server::notice!("{text}"),
    }
}

async fn freeze(worker: &WorkerHandle) {
    let shared = Arc::clone(&worker.borrow().node().shared);
    if shared.history.is_replica() {
        role::close_link(worker).await;
    } else {
        role::demote(worker).await;
        stop_leading(worker).await;
        failover::abort_if_waiting(&mut worker.borrow_mut());
    }
    let has_primary = worker.borrow().node().config.replication.replicaof.0.is_some();
    if has_primary && shared.synchronous.machine().is_candidate() {
        role::remember_primary(worker, None).await;
    }
}

pub(super) async fn reopen_link(worker: &WorkerHandle) {
    let start = |worker: &mut Worker| update_follower(worker, |it, _| it.start(it.asks_takeover()));
    on_worker(worker, 0, start).await;
}

async fn store(worker: &WorkerHandle, state: State) {
    let shared = Arc::clone(&worker.borrow().node().shared);
    let file = Arc::clone(&shared.synchronous.file);
    let written = blocking_io(worker, move || file.write(&state).map(|()| state)).await;
    let mut machine = shared.synchronous.machine();
    match written {
        Ok(state) => machine.handle_stored(state),
        Err(error) => {
            let now_ms = ringfort_net::clock::monotonic_us() / 1000;
            machine.handle_store_failed(&error.to_string(), now_ms);
        }
    }
}

async fn configure(worker: &WorkerHandle, k: usize) {
    ringfort_server::warning!("Setting min-sync-replicas to {k}, as in the rest of this shard");
    let fact = Arc::clone(&worker.borrow().node().shared.config);
    let change = facts::begin(&fact).await;
    let mut config = Config::clone(&change.current());
    config.replication.min_sync_replicas = k as u32;
    change.put(worker, config, settings::configure).await;
}

async fn lead(worker: &WorkerHandle) {
    let shared = Arc::clone(&worker.borrow().node().shared);
    shared.synchronous.commit.begin_leading();
    on_all_workers(worker, gate::open).await;
    promote(worker, |session| session.capabilities.quorum).await;
    begin_log(worker).await;
    shared.history.update(|it| it.mark_whole());
}

/// Makes this node a primary. If it is one already, disconnects the replicas that `must_reconnect`.
async fn promote(worker: &WorkerHandle, must_reconnect: fn(&ReplicaSession) -> bool) {
    if worker.borrow().node().shared.history.is_replica() {
        role::close_link(worker).await;
        role::promote(worker).await;
        after_promotion(worker).await;
    } else {
        on_all_workers(worker, move |worker| drop_replicas_where(worker, must_reconnect)).await;
    }
}

/// Closes the gates. The commit offset no longer changes.
async fn stop_leading(worker: &WorkerHandle) {
    let shared = Arc::clone(&worker.borrow().node().shared);
    let commit = &shared.synchronous.commit;
    if !commit.is_leading() {
        return;
    }
    let last_write = commit.with_pending(&shared.history.log, true, |it| it.of_any_slot());
    let is_clean = last_write <= Some(commit.offset());
    on_all_workers(worker, move |worker| gate::close(worker, is_clean)).await;
    commit.end_leading();
}

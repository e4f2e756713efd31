//! Drives the [`Restart`] of a primary: holds its writes, and makes it refuse commands while a
//! replica is to take over.

use std::sync::Arc;

use ringfort_cluster::sentinel::RESTART_PATIENCE_MS;
use ringfort_config::ProtectData;
use ringfort_persistence::snapshot::begin_log;
use ringfort_persistence::stored::StartupData;
use ringfort_replication::identity::PsyncRequest;
use ringfort_replication::primary::{Expectation, Restart, RestartStatus};
use ringfort_resp::error::Error;
use ringfort_server::holds::{self, Cause};
use ringfort_server::tasks::on_all_workers;
use ringfort_server::{Handle, fields, lock};

use crate::serve::close_replicas;
use crate::{Context, LinksShared};

/// The error of an outranked primary. Sentinels count it as a failure, and clients that use
/// sentinels ask for the primary again.
pub const OUTRANKED: Error = Error::new(
    "READONLY This primary has restarted with less data than a replica, which is to take over.",
);

/// A synchronous shard compares its members' data itself.
pub(super) fn is_asynchronous(cx: &impl Context) -> bool {
    cx.config().replication.min_sync_replicas == 0
        && !cx.replication().shared.synchronous.is_member()
}

/// Starts the comparison with the replicas. Call it after the load, before clients are served.
pub async fn begin<C: Context>(cx: &Handle<C>, data: StartupData) {
    let Some(restart) = describe_start(&*cx.borrow(), data) else { return };
    let status = restart.status(cx.borrow().now().mono_ms());
    *lock(&cx.borrow().replication().shared.restart) = Some(restart);
    if let RestartStatus::Waiting { until_ms } = status {
        on_all_workers(cx, move |cx| holds::start(cx, Cause::Restart, until_ms)).await;
    }
    // If the replicas return late, the offset shows how many new writes a takeover would discard.
    if cx.borrow().replication().shared.monitoring.is_monitored() {
        begin_log(cx).await;
    }
}

fn describe_start(cx: &impl Context, data: StartupData) -> Option<Restart> {
    let shared = &cx.replication().shared;
    let protects = cx.config().replication.repl_protect_data;
    // A cluster's primary asks its replicas over the bus instead.
    let is_standalone = is_asynchronous(cx) && !cx.config().cluster.cluster_enabled;
    if shared.history.is_replica() || !is_standalone || protects == ProtectData::No {
        return None;
    }
    let has_position = shared.history.identity().replid2().is_some();
    let offset = match data {
        _ if has_position => Some(shared.history.log.end()),
        // A power failure has taken the offsets that a monitored node writes.
        StartupData::Aof { offset: None } if shared.monitoring.is_monitored() => Some(0),
        StartupData::Aof { offset } => offset,
        StartupData::Nothing | StartupData::Snapshot { .. } => Some(0),
    };
    let may_have_lost_directory = cx.config().file.is_some() && data == StartupData::Nothing;
    let expectation = if shared.monitoring.is_monitored() {
        Expectation::Sentinels
    } else if protects == ProtectData::Yes {
        Expectation::Replicas
    } else if may_have_lost_directory {
        Expectation::Unknown
    } else {
        Expectation::NoSentinels
    };
    Some(Restart::new(offset, expectation, RESTART_PATIENCE_MS, cx.now().mono_ms()))
}

/// Ends the comparison, because the node has been told its role.
pub(super) fn end(cx: &mut impl Context) {
    if lock(&cx.replication().shared.restart).take().is_some() {
        cx.history().restrictions.set(Cause::Outranked, false);
        cx.post_all(|cx| holds::end(cx, Cause::Restart));
    }
}

pub(super) fn note_hello(cx: &mut impl Context) {
    let shared = Arc::clone(&cx.replication().shared);
    let now_ms = cx.now().mono_ms();
    let has_synced_replica = !shared.online().is_empty();
    update(cx, |restart| restart.handle_hello(has_synced_replica, now_ms));
}

/// Fails if serving the request would discard data that the sentinels can still save. `address`
/// is the replica's.
pub(super) fn admit_psync(
    cx: &mut impl Context,
    asked: &PsyncRequest,
    address: (String, u16),
) -> Result<(), Error> {
    const POSTPONED: Error = Error::new(
        "NOMASTERLINK Can't SYNC a replica that has more data than this restarted primary",
    );
    let replid = cx.history().identity().replid();
    let now_ms = cx.now().mono_ms();
    match update(cx, |restart| restart.handle_psync(asked, address, replid, now_ms)) {
        Some(false) => Err(POSTPONED),
        Some(true) | None => Ok(()),
    }
}

/// Lets an outranked primary serve again when its time is up.
pub(super) fn tick(cx: &mut impl Context) {
    update(cx, |_| ());
}

/// Passes an input to the state machine, if there is one, and applies its status.
fn update<T>(cx: &mut impl Context, input: impl FnOnce(&mut Restart) -> T) -> Option<T> {
    let shared = Arc::clone(&cx.replication().shared);
    let now_ms = cx.now().mono_ms();
    // The lock also orders the changes of the restriction.
    let mut guard = lock(&shared.restart);
    let restart = guard.as_mut()?;
    let before = restart.status(now_ms);
    let result = input(restart);
    let status = restart.status(now_ms);
    if let RestartStatus::Waiting { until_ms } = status
        && status != before
    {
        cx.post_all(move |cx| holds::start(cx, Cause::Restart, until_ms));
    }
    let is_outranked = status == RestartStatus::Outranked;
    if is_outranked == shared.history.restrictions.is_set(Cause::Outranked) {
        return Some(result);
    }
    shared.history.restrictions.set(Cause::Outranked, is_outranked);
    if is_outranked {
        ringfort_server::event!(
            Role,
            Warning,
            "A replica has more data than this node has loaded. Refusing commands for up to {} \
             seconds, so that the sentinels promote it. REPLICAOF NO ONE ends that",
            RESTART_PATIENCE_MS / 1000
        );
        cx.post_all(close_replicas);
    } else {
        ringfort_server::event!(
            Role,
            Warning,
            "No replica has taken over. Serving the loaded data, which lacks their newer writes"
        );
    }
    Some(result)
}

/// Returns the replicas that are to take over. They have no link, so a sentinel that has lost its
/// own state could not otherwise find them.
pub(super) fn successors(shared: &LinksShared, now_ms: u64) -> Vec<(String, u16)> {
    let restart = lock(&shared.restart);
    let outranked = restart.as_ref().filter(|it| it.status(now_ms) == RestartStatus::Outranked);
    outranked.map_or_else(Vec::new, |restart| restart.replicas_ahead().to_vec())
}

/// Appends the fields of INFO by which sentinels and replicas judge a restarted primary.
pub(super) fn write_info(shared: &LinksShared, now_ms: u64, text: &mut String) {
    if let Some(replid) = shared.monitoring.restart_replid {
        fields!(text, "restart_replid": replid.to_string());
    }
    if let Some(tag) = shared.monitoring.group_tag() {
        fields!(text, "sentinel_group": tag);
    }
    let Some(restart) = lock(&shared.restart).clone() else { return };
    fields!(text, "restart_status": restart.status(now_ms).word());
    if let Some(offset) = restart.offset() {
        fields!(text, "restart_repl_offset": offset);
    }
}

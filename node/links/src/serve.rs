//! The connections of this node's replicas: sending to them, timing them out, and closing them.
//!
//! A replica is a connection whose output comes from a position in the replication log instead of
//! from replies. At the end of an iteration in which the log has grown, the new data is sent
//! directly from the log's memory in one send.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use ringfort_net::clock::monotonic_us;
use ringfort_persistence::snapshot::sinks::{sink_failed, sink_sent};
use ringfort_persistence::{ReplicaAddress, snapshot};
use ringfort_replication::primary::{Activity, FeedAction, ReplicaStage, TimerAction};
use ringfort_replication::synchronous::Status;
use ringfort_replication::throttle::Limits;
use ringfort_resp::log_text;
use ringfort_server::{Connection, ConnectionId, ConnectionKind, lock};
use ringfort_store::garbage;

use crate::ack::wake_ack_waiters;
use crate::publish::trim_backlog;
use crate::role::count_good_replicas;
use crate::synchronous::commit;
use crate::{Context, ReplicaSession, channels, older_replicas, pressure, transfers};

/// Returns the address by which other workers refer to this worker's connection `index`.
pub(super) fn address_of(cx: &impl Context, index: ConnectionId) -> ReplicaAddress {
    let server = cx.server();
    ReplicaAddress { worker: server.id(), index, generation: server.generation(index) }
}

/// Registers connection `index` as a replica that receives the replication log.
pub(super) fn add_reader(cx: &mut impl Context, index: ConnectionId) {
    cx.replication_mut().readers.push(index);
    publish_readers(cx);
}

/// Tells the other workers whether they must wake this one after an append to the log.
fn publish_readers(cx: &impl Context) {
    let word = &cx.replication().shared.readers[cx.id() / 64];
    let bit = 1 << (cx.id() % 64);
    match cx.replication().readers.is_empty() {
        true => word.fetch_and(!bit, Relaxed),
        false => word.fetch_or(bit, Relaxed),
    };
}

/// Returns whether the replication log has grown since this worker last scheduled sends to its
/// replicas. False if it has none.
pub fn has_log_to_send(cx: &impl Context) -> bool {
    !cx.replication().readers.is_empty()
        && cx.history().log.readable_end() != cx.replication().log_end_seen
}

/// Schedules a send to this worker's replicas if the log has grown. Runs at the end of each
/// event loop iteration.
#[inline]
pub fn list_readers(cx: &mut impl Context) {
    if !has_log_to_send(cx) {
        return;
    }
    cx.replication_mut().log_end_seen = cx.history().log.readable_end();
    for at in 0..cx.replication().readers.len() {
        let index = cx.replication().readers[at];
        cx.server_mut().list_dirty(index);
    }
}

/// Sends the next snapshot or replication log bytes to a replica, unless a send to it is
/// already in flight.
pub fn send_to_replica<C: Context>(cx: &mut C, connection: &mut Connection<C>) {
    let log_end = cx.history().log.written_end();
    let now_ms = cx.now().mono_ms();
    let address = address_of(cx, connection.index());
    // Send nothing more to a closing replica, or the stream might keep it open forever.
    let must_wait =
        connection.is_sending() || connection.is_closing() || !connection.output().is_empty();
    let Some(session) = connection.kind_mut().replica_mut() else { return };
    let Some(replica) = session.shared.clone() else { return };
    if let Some(offset) = session.feed().log_offset() {
        replica.position.store(offset, Relaxed);
    }
    if must_wait {
        return;
    }
    let pieces = match &session.transfer {
        Some(transfer) => transfer.poll_send(cx, address),
        None => {
            let iteration_ms = (monotonic_us() - cx.now().mono_us) / 1000;
            session.update(|feed| feed.poll_send(iteration_ms, now_ms))
        }
    };
    // The replica would store bytes of a new history under the old replication ID. Check this after
    // reading the log, so that no such bytes can be among `pieces`.
    if !cx.replication().shared.has_history_of(&replica) {
        return connection.close_after_reply();
    }
    if pieces.is_empty() {
        let action = session.update(|feed| feed.handle_idle(now_ms));
        if let Some(action) = action {
            perform_feed_action(cx, connection, action);
        }
        return;
    }
    let bytes = pieces.iter().map(Bytes::len).sum::<usize>() as u64;
    let replication = &cx.replication().shared;
    replication.counters.output_bytes.fetch_add(bytes, Relaxed);
    if replica.stage() == ReplicaStage::Receiving {
        replication.counters.sync_bytes.fetch_add(bytes, Relaxed);
    }
    if replication.may_throttle.load(Relaxed) {
        if let Some(offset) = session.feed().log_offset() {
            let mut throttle = lock(&replica.throttle);
            throttle.handle_sent(offset);
            throttle.handle_taken(bytes, log_end, now_ms);
        }
        pressure::wake_writers(cx);
    }
    connection.begin_own_send();
    cx.server_mut().sockets_mut().send_pieces(connection.slot(), pieces);
}

/// Performs an action of the feed of `connection`, which is being served.
pub(super) fn perform_feed_action<C: Context>(
    cx: &mut C,
    connection: &mut Connection<C>,
    action: FeedAction,
) {
    let Some(replica) = connection.kind().replica().and_then(|session| session.shared.clone())
    else {
        return;
    };
    let name = replica.name();
    match action {
        FeedAction::Close => connection.close_after_reply(),
        FeedAction::SnapshotSent => ringfort_server::notice!(
            "Sent the snapshot to replica {name}. The replication stream follows its first \
             acknowledgement"
        ),
        FeedAction::Online => {
            replica.ack_ms.store(cx.now().mono_ms(), Relaxed);
            count_good_replicas(cx);
            ringfort_server::event!(Sync, Notice, "Replica {name} is online");
            cx.on_replica_online();
        }
    }
}

/// Handles the completion of a send to a replica: reports sent snapshot data to its producer,
/// then schedules the next send, or closes the connection after an error.
pub fn replica_send_completed(
    cx: &mut impl Context,
    token: ringfort_net::Token,
    result: std::io::Result<()>,
) {
    let Some(index) = cx.server().index_of(token) else { return };
    let now_ms = cx.now().mono_ms();
    let Some(connection) = cx.server_mut().connection(index) else { return };
    connection.end_send();
    let Some(replica) = connection.kind_mut().replica_mut() else { return };
    let payload_bytes = replica.update(|feed| feed.handle_sent(now_ms));
    let is_drained = replica.feed().held_payload_bytes() == 0;
    let taken = if is_drained { replica.payload_taken.take() } else { None };
    let streamer = replica.streamer;
    let address = address_of(cx, index);
    if payload_bytes > 0 && result.is_ok() {
        cx.post(streamer, move |streamer| sink_sent(streamer, Some(address), payload_bytes));
    }
    if let Some(call) = taken {
        cx.calls().finish(call, ());
    }
    if result.is_err() {
        cx.close_connection(index);
    } else {
        cx.server_mut().list_dirty(index);
    }
}

fn replica_connections(cx: &impl Context) -> Vec<ConnectionId> {
    let connections = cx.server().connections().iter();
    connections
        .filter(|(_, connection)| connection.kind().is_replica())
        .map(|(index, _)| index)
        .collect()
}

/// Periodically sends keepalive newlines to waiting replicas, disconnects those that have timed
/// out, and updates their pending byte counts and throttles.
pub fn watch_replicas(cx: &mut impl Context) {
    let now_ms = cx.now().mono_ms();
    let timeout_ms = cx.config().replication.timeout_ms();
    let limits = stream_limits(cx);
    update_may_throttle(cx, limits.is_some());
    older_replicas::update(cx);
    older_replicas::warn_of_inexact_streams(cx);
    for index in replica_connections(cx) {
        let Some(connection) = cx.server_mut().connection(index) else { continue };
        let heard_ms = connection.active_ms();
        let is_sending = connection.is_sending();
        let Some(session) = connection.kind_mut().replica_mut() else { continue };
        let Some(replica) = session.shared.clone() else { continue };
        if session.transfer.is_none() {
            let limits = if session.feed().sends_log() { limits } else { None };
            lock(&replica.throttle).set_limits(limits);
        }
        let stalled_since_ms =
            session.transfer.as_ref().and_then(|transfer| transfer.stalled_since_ms());
        let activity = Activity { heard_ms, is_sending, stalled_since_ms };
        match session.update(|feed| feed.tick(activity, timeout_ms, now_ms)) {
            Some(TimerAction::SendNewline) => connection.output_mut().push(b'\n'),
            Some(TimerAction::TimedOut) => {
                let is_online = replica.stage() == ReplicaStage::Online;
                let state = if is_online { "streaming sync" } else { "full sync" };
                ringfort_server::event!(
                    Sync,
                    Warning,
                    "{} ({state}): {}",
                    log_text::REPLICA_TIMED_OUT,
                    replica.name()
                );
                match session.transfer.as_ref().is_some_and(|transfer| transfer.survives_timeout())
                {
                    true => cx.close_connection(index),
                    false => drop_replica(cx, index),
                }
                continue;
            }
            None => {}
        }
        // This also checks the replica's output buffer limit.
        cx.server_mut().list_dirty(index);
    }
}

/// Returns how far a replica may lag before writes wait for it, if they do.
fn stream_limits(cx: &impl Context) -> Option<Limits> {
    if cx.replication().shared.synchronous.machine().status() == Status::Forced {
        return Some(Limits::for_catching_up());
    }
    if !cx.config().valkey.repl_throttling_enabled {
        return None;
    }
    cx.server().settings().output_replica.lowest_bytes().map(Limits::for_stream)
}

/// Records whether any replica may delay writes. An interleaved sync may do so even if
/// `is_throttling` is false.
fn update_may_throttle(cx: &impl Context, is_throttling: bool) {
    let replication = &cx.replication().shared;
    let transfers = lock(&replication.transfers);
    replication.may_throttle.store(is_throttling || !transfers.is_empty(), Relaxed);
}

/// Unregisters a replica whose connection is closing. Its interleaved sync is only suspended.
pub fn forget_replica<C: Context>(cx: &mut C, index: ConnectionId, connection: &mut Connection<C>) {
    if matches!(connection.kind(), ConnectionKind::Announced(_) | ConnectionKind::Replica(_)) {
        channels::remove_offer(cx, connection.id());
    }
    let Some(mut session) = connection.kind_mut().take_replica() else { return };
    if let Some(call) = session.payload_taken {
        cx.calls().finish(call, ());
    }
    let Some(replica) = session.shared.clone() else { return };
    older_replicas::note_left(cx, &replica);
    if let Some(ticket) = &session.ticket {
        commit::link_closed(cx, ticket, connection.id());
    }
    let address = address_of(cx, index);
    channels::forget(cx, &session, address, replica.id);
    // The reader may be the last reference to a large part of the log, so free it
    // incrementally.
    let transfer = session.transfer.take();
    let streamer = session.streamer;
    if let Some(reader) = session.into_feed().into_reader() {
        garbage::discard(reader);
    }
    ringfort_server::event!(Sync, Notice, "The link to replica {} has closed", replica.name());
    cx.replication_mut().readers.retain(|reader| *reader != index);
    publish_readers(cx);
    if let Some(transfer) = transfer {
        transfer.suspend(cx, address);
    } else {
        let replication = &cx.replication().shared;
        replication.replicas().retain(|other| other.id != replica.id);
        lock(&replication.waiting).retain(|waiting| waiting.replica.id != replica.id);
        if replica.stage() == ReplicaStage::Receiving {
            cx.post(streamer, move |streamer| sink_failed(streamer, Some(address)));
        }
        snapshot::forget_sink(cx, replica.id);
    }
    count_good_replicas(cx);
    trim_backlog(cx);
    wake_ack_waiters(cx);
}

/// Disconnects a replica, and does not let it resume its full sync.
pub fn drop_replica(cx: &mut impl Context, index: ConnectionId) {
    let address = address_of(cx, index);
    let session =
        cx.server_mut().connection(index).and_then(|connection| connection.kind().replica());
    if let Some(transfer) = session.and_then(|session| session.transfer.clone())
        && !transfer.has_left(address)
    {
        transfer.cancel(cx);
    }
    cx.close_connection(index);
}

/// Applies [`drop_replica`] to those replicas of this worker that `is_dropped` selects.
pub fn drop_replicas_where(cx: &mut impl Context, is_dropped: fn(&ReplicaSession) -> bool) {
    for index in replica_connections(cx) {
        let connection = cx.server_mut().connection(index);
        if connection.and_then(|connection| connection.kind().replica()).is_some_and(is_dropped) {
            drop_replica(cx, index);
        }
    }
}

/// Disconnects all replicas on this worker, and cancels what they could resume or join.
pub fn close_replicas(cx: &mut impl Context) {
    for transfer in &transfers::all(cx) {
        transfer.cancel(cx);
    }
    for index in replica_connections(cx) {
        cx.close_connection(index);
    }
    channels::drop_reservations(cx);
}

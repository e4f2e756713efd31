//! The connections of this node's replicas: sending to them, timing them out, and closing them.
//!
//! A replica is a connection whose output comes from a position in the replication log instead of
//! from replies. At the end of an iteration in which the log has grown, the new data is sent
//! directly from the log's memory in one send.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use ringfort_core::store::garbage;
use ringfort_replication::throttle::Limits;
use ringfort_server::{ConnectionId, Role, lock};

use crate::data::persistence::ReplicaAddress;
use crate::data::persistence::snapshot::{self, payload_sent};
use crate::data::replication::ack::wake_ack_waiters;
use crate::data::replication::publish::{repeat_open_slots, trim_backlog};
use crate::data::replication::session::{ReplicaSession, ReplicaStage, SEND_BYTES_MAX};
use crate::data::replication::{Replica, channels, throttle, transfers};
use crate::data::worker::{Connection, Worker};

pub(super) fn address_of(worker: &Worker, index: ConnectionId) -> ReplicaAddress {
    let server = worker.server();
    ReplicaAddress { worker: server.id(), index, generation: server.generation(index) }
}

/// Registers connection `index` as a replica that receives the replication log.
pub(super) fn add_reader(worker: &mut Worker, index: ConnectionId) {
    worker.node_mut().replication.readers.push(index);
    publish_reader_count(worker);
}

fn publish_reader_count(worker: &Worker) {
    let count = worker.node().replication.readers.len();
    worker.node().shared.replication.readers[worker.server().id()].store(count, Relaxed);
}

/// Returns whether the replication log has grown since this worker last scheduled sends to its
/// replicas. False if it has none.
pub fn has_log_to_send(worker: &Worker) -> bool {
    !worker.node().replication.readers.is_empty()
        && worker.node().shared.history.log.end() != worker.node().replication.log_end_seen
}

/// Schedules a send to this worker's replicas if the log has grown. Runs at the end of each
/// event loop iteration.
pub fn list_readers(worker: &mut Worker) {
    if !has_log_to_send(worker) {
        return;
    }
    worker.node_mut().replication.log_end_seen = worker.node().shared.history.log.end();
    for at in 0..worker.node().replication.readers.len() {
        let index = worker.node().replication.readers[at];
        worker.server_mut().list_dirty(index);
    }
}

/// Sends the next snapshot or replication log bytes to a replica, unless a send to it is
/// already in flight.
pub fn send_to_replica(worker: &mut Worker, connection: &mut Connection) {
    let log_end = worker.node().shared.history.log.end();
    let (now_ms, address) =
        (worker.server().now().mono_ms(), address_of(worker, connection.index()));
    // Send nothing more to a closing replica, or the stream might keep it open forever.
    let must_wait =
        connection.is_sending() || connection.is_closing() || !connection.output().is_empty();
    let Some(session) = connection.kind_mut().replica_mut() else { return };
    let Some(replica) = session.shared.clone() else { return };
    if let Some(reader) = &session.reader {
        replica.position.store(reader.offset(), Relaxed);
    }
    if must_wait {
        return;
    }
    let pieces = match &session.transfer {
        Some(transfer) => transfer.poll_send(worker, address, SEND_BYTES_MAX).pieces,
        None => session.next_pieces(),
    };
    replica.pending_bytes.store(session.pending_bytes(log_end), Relaxed);
    if session.sending_payload_bytes > 0 {
        replica.ack_ms.store(now_ms, Relaxed);
    }
    if pieces.is_empty() {
        return end_payload_if_sent(worker, connection);
    }
    let bytes = pieces.iter().map(Bytes::len).sum::<usize>() as u64;
    let replication = &worker.node().shared.replication;
    replication.counters.output_bytes.fetch_add(bytes, Relaxed);
    if replica.stage() == ReplicaStage::Receiving {
        replication.counters.sync_bytes.fetch_add(bytes, Relaxed);
    }
    if replication.may_throttle.load(Relaxed) {
        if let Some(reader) = &session.reader {
            let mut throttle = lock(&replica.throttle);
            throttle.handle_sent(reader.offset());
            throttle.handle_taken(bytes, log_end, now_ms);
        }
        throttle::wake_writers(worker);
    }
    connection.begin_own_send();
    worker.server_mut().sockets_mut().send_pieces(connection.slot(), pieces);
}

fn end_payload_if_sent(worker: &mut Worker, connection: &mut Connection) {
    let Some(replica) = connection.kind_mut().replica_mut() else { return };
    if replica.stage() != ReplicaStage::Receiving || !replica.payload_ended {
        return;
    }
    if replica.rdb_only {
        connection.close_after_reply();
        return;
    }
    if std::mem::replace(&mut replica.payload_sent, true) {
        return;
    }
    let Some(shared) = replica.shared.clone() else { return };
    shared.ack_ms.store(worker.server().now().mono_ms(), Relaxed);
    if replica.starts_on_ack {
        crate::notice!(
            "Streamed RDB transfer with replica {} succeeded (socket). Waiting for REPLCONF ACK from replica to enable \
             streaming",
            shared.name()
        );
        return;
    }
    replica.set_stage(ReplicaStage::Online);
    crate::notice!("Synchronization with replica {} succeeded", shared.name());
    repeat_open_slots(worker);
}

/// Handles the completion of a send to a replica: reports sent snapshot data to its producer,
/// then schedules the next send, or closes the connection after an error.
pub fn replica_send_completed(
    worker: &mut Worker,
    token: ringfort_net::Token,
    result: std::io::Result<()>,
) {
    let Some(index) = worker.server().index_of(token) else { return };
    let now_ms = worker.server().now().mono_ms();
    let Some(connection) = worker.server_mut().connection(index) else { return };
    connection.end_send();
    let Some(replica) = connection.kind_mut().replica_mut() else { return };
    replica.sending_bytes = 0;
    let receives = replica.stage() == ReplicaStage::Receiving;
    if let Some(shared) = replica.shared.as_ref().filter(|_| receives && result.is_ok()) {
        // A replica that is reading the snapshot is alive.
        shared.ack_ms.store(now_ms, Relaxed);
    }
    let payload_bytes = std::mem::take(&mut replica.sending_payload_bytes);
    let taken = replica.payload_taken.take_if(|_| replica.payload.is_empty());
    let (streamer, address) = (replica.streamer, address_of(worker, index));
    if payload_bytes > 0 {
        let ok = result.is_ok();
        worker.post(streamer, move |streamer| {
            payload_sent(streamer, address, if ok { payload_bytes } else { usize::MAX });
        });
    }
    if let Some(call) = taken {
        worker.server_mut().calls_mut().finish(call, ());
    }
    if result.is_err() {
        worker.close_connection(index);
    } else {
        worker.server_mut().list_dirty(index);
    }
}

fn replica_connections(worker: &Worker) -> Vec<ConnectionId> {
    let connections = worker.server().connections().iter();
    connections.filter(|(_, it)| it.kind().is_replica()).map(|(index, _)| index).collect()
}

/// Periodically sends keepalive newlines to waiting replicas, disconnects those that have timed
/// out, and updates their pending byte counts and throttles.
pub fn watch_replicas(worker: &mut Worker) {
    const NEWLINE_MS: u64 = 1000;
    let now_ms = worker.server().now().mono_ms();
    let timeout_ms = u64::from(worker.node().config.replication.repl_timeout_seconds) * 1000;
    let log_end = worker.node().shared.history.log.end();
    let is_throttling = worker.node().config.valkey.repl_throttling_enabled;
    let limits = throttle::output_limit_bytes(worker).filter(|_| is_throttling);
    let mut holds_payload = watch_transfers(worker, is_throttling);
    for index in replica_connections(worker) {
        let Some(connection) = worker.server_mut().connection(index) else { continue };
        let (heard_ms, is_sending) = (connection.active_ms(), connection.is_sending());
        let Some(session) = connection.kind_mut().replica_mut() else { continue };
        let Some(replica) = session.shared.clone() else { continue };
        replica.pending_bytes.store(session.pending_bytes(log_end), Relaxed);
        holds_payload |= session.payload_bytes + session.sending_payload_bytes > 0;
        if session.transfer.is_none() {
            let limits = limits.filter(|_| session.wants_log()).map(Limits::for_stream);
            lock(&replica.throttle).set_limits(limits);
        }
        let stage = replica.stage();
        let silent_since_ms = silent_since_ms(session, &replica, heard_ms, is_sending);
        if silent_since_ms.is_some_and(|since_ms| now_ms.saturating_sub(since_ms) > timeout_ms) {
            let state = if stage == ReplicaStage::Online { "streaming sync" } else { "full sync" };
            crate::warning!("Disconnecting timedout replica ({state}): {}", replica.name());
            drop_replica(worker, index);
            continue;
        }
        // A newline on a main connection would count as a byte of the log.
        let is_waiting = stage == ReplicaStage::Waiting && !session.channel.is_main();
        if is_waiting && now_ms - session.sent_newline_ms >= NEWLINE_MS {
            session.sent_newline_ms = now_ms;
            connection.output_mut().push(b'\n');
        }
        // This also checks the replica's output buffer limit.
        worker.server_mut().list_dirty(index);
    }
    worker.node_mut().replication.holds_payload = holds_payload;
}

/// Returns whether there is any interleaved sync, and updates whether writes may be throttled.
fn watch_transfers(worker: &Worker, is_throttling: bool) -> bool {
    let replication = &worker.node().shared.replication;
    let transfers = lock(&replication.transfers);
    replication.may_throttle.store(is_throttling || !transfers.is_empty(), Relaxed);
    !transfers.is_empty()
}

/// Returns the time from which a replica's timeout counts, or `None` if it cannot time out now.
/// `heard_ms` is when it last sent anything.
fn silent_since_ms(
    session: &ReplicaSession,
    replica: &Replica,
    heard_ms: u64,
    is_sending: bool,
) -> Option<u64> {
    let ack_ms = replica.ack_ms.load(Relaxed);
    // During a transfer, only reading counts as progress. A replica that sends keepalives but reads
    // nothing would stall the snapshot.
    match (replica.stage(), &session.transfer) {
        (ReplicaStage::Announced | ReplicaStage::Waiting, _) => None,
        (_, Some(transfer)) => Some(transfer.stalled_since_ms().unwrap_or(heard_ms.max(ack_ms))),
        // The replica sends nothing here until it has loaded the other connection's snapshot.
        (ReplicaStage::Receiving, _) if session.channel.is_main() => None,
        (ReplicaStage::Receiving, _) if is_sending => Some(ack_ms),
        // The replica is waiting for more snapshot data.
        (ReplicaStage::Receiving, _) if !session.payload_sent => None,
        _ => Some(heard_ms.max(ack_ms)),
    }
}

/// Unregisters a replica whose connection is closing. Its interleaved sync is only suspended.
pub fn forget_replica(worker: &mut Worker, index: ConnectionId, connection: &mut Connection) {
    let Some(session) = connection.kind_mut().take_replica() else { return };
    if let Some(call) = session.payload_taken {
        worker.server_mut().calls_mut().finish(call, ());
    }
    let Some(replica) = session.shared.clone() else { return };
    let address = address_of(worker, index);
    channels::forget(worker, &session, address, replica.id);
    // The reader may be the last reference to a large part of the log, so free it
    // incrementally.
    session.reader.into_iter().for_each(garbage::discard);
    crate::notice!("Connection with replica {} lost.", replica.name());
    worker.node_mut().replication.readers.retain(|reader| *reader != index);
    publish_reader_count(worker);
    if let Some(transfer) = session.transfer {
        transfer.suspend(worker, address);
    } else {
        let replication = &worker.node().shared.replication;
        replication.replicas().retain(|other| other.id != replica.id);
        lock(&replication.waiting).retain(|waiting| waiting.replica.id != replica.id);
        if replica.stage() == ReplicaStage::Receiving {
            worker.post(session.streamer, move |it| payload_sent(it, address, usize::MAX));
        }
        snapshot::forget_sink(worker, replica.id);
    }
    trim_backlog(worker);
    wake_ack_waiters(worker);
}

/// Disconnects a replica, and does not let it resume its full sync.
pub fn drop_replica(worker: &mut Worker, index: ConnectionId) {
    let address = address_of(worker, index);
    let session = worker.server_mut().connection(index).and_then(|it| it.kind().replica());
    if let Some(transfer) = session.and_then(|it| it.transfer.clone())
        && !transfer.has_left(address)
    {
        transfer.cancel(worker);
    }
    worker.close_connection(index);
}

/// Disconnects all replicas on this worker, and cancels what they could resume or join.
pub fn close_replicas(worker: &mut Worker) {
    transfers::all(worker).iter().for_each(|transfer| transfer.cancel(worker));
    replica_connections(worker).into_iter().for_each(|index| worker.close_connection(index));
    channels::drop_reservations(worker);
}

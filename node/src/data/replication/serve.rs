//! Serves this node's replicas, each on the worker of its connection: REPLCONF, PSYNC, the payload
//! of a full sync, and the live stream.
//!
//! **The live stream.** A replica is a connection whose output comes from a position in the
//! replication log instead of from replies. At the end of an iteration in which the log has grown,
//! the new data is sent directly from the log's memory in one send.
//!
//! **A full sync** ([`snapshot`](super::full_sync)). The replica has a position in the log from the
//! snapshot point on, so the log retains everything after it.
//!
//! | replica | payload framing | the live stream begins |
//! | --- | --- | --- |
//! | with `capa eof`, unless `repl-diskless-sync no` | end mark | at the first acknowledgement after the payload |
//! | any other (served from a temporary file) | length prefix | when the whole payload has been sent |

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU16, AtomicU64};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use ringfort_cluster::id::NodeId;
use ringfort_core::clients::session::ReplyMode;
use ringfort_core::error::Error;
use ringfort_core::rdb::crc64;
use ringfort_core::resp::args::{Args, OwnedArgs};
use ringfort_core::store::garbage;
use ringfort_replication::failover::{PSYNC_REFUSED, may_take_over};
use ringfort_replication::handshake::{ReplconfOption, parse_replconf};
use ringfort_replication::identity::{PsyncDecision, PsyncRequest, Replid};
use ringfort_replication::log::Reader;
use ringfort_replication::rdb::writer;
use ringfort_server::{ConnectionId, Flow, Role, lock};

use crate::data::cluster::feeds_replicas;
use crate::data::persistence::ReplicaAddress;
use crate::data::persistence::file_source::FileSource;
use crate::data::persistence::snapshot::{self, payload_sent, rdb_version};
use crate::data::replication::Replica;
use crate::data::replication::ack::wake_ack_waiters;
use crate::data::replication::failover::is_failing_over;
use crate::data::replication::full_sync::start_sync_if_due;
use crate::data::replication::link::acknowledge;
use crate::data::replication::publish::{repeat_open_slots, trim_backlog};
use crate::data::replication::session::{PAYLOAD_BYTES_MAX, ReplicaSession, ReplicaStage};
use crate::data::worker::{Connection, Worker, WorkerHandle};

/// A replica that waits for a full sync.
#[derive(Clone, Debug)]
pub struct WaitingReplica {
    pub address: ReplicaAddress,
    pub replica: Arc<Replica>,
    /// The replica accepts a payload with an end mark instead of a length prefix.
    pub eof: bool,
    /// The replica supports hash field expiry times.
    pub field_times: bool,
    /// The replica sent SYNC instead of PSYNC, so it expects no FULLRESYNC line.
    pub by_sync: bool,
    pub since_ms: u64,
}

/// Replicas that announce at least this version can read the RDB format of Valkey 9.
pub const READS_FIELD_TIMES: [u8; 3] = [9, 0, 0];
/// Replicas that announce at least this version accept CLUSTER SETSLOT in the stream.
const READS_OPEN_SLOTS: [u8; 3] = [8, 0, 0];
/// Replicas that announce at least this version accept the command that names the successor of a
/// primary that is shutting down.
const TAKES_SUCCESSORS: [u8; 3] = [9, 0, 0];

fn address_of(worker: &Worker, index: ConnectionId) -> ReplicaAddress {
    let server = worker.server();
    ReplicaAddress { worker: server.id(), index, generation: server.generation(index) }
}

/// Handles `REPLCONF option value ...`: stores what a replica announces, processes its ACK, or
/// records a GETACK from the primary.
pub fn replconf(
    worker: &mut Worker,
    index: ConnectionId,
    connection: &mut Connection,
    args: &Args,
) -> Result<(), Error> {
    if connection.kind().link().is_some() {
        // GETACK from the primary requests this node's offset.
        if args.is(1, "getack") {
            acknowledge(connection);
        }
        return Ok(());
    }
    let request = parse_replconf(args)?;
    let is_linked = connection.kind().is_replica();
    for option in request.options {
        if let ReplconfOption::Ack { offset, fsynced } = option {
            acknowledged(worker, index, connection, offset, fsynced.unwrap_or(0));
        } else if !is_linked {
            let Some(replica) = connection.kind_mut().announced() else { continue };
            match option {
                ReplconfOption::ListeningPort(port) => replica.port = port,
                ReplconfOption::IpAddress(ip) => replica.announced_ip = Some(ip),
                ReplconfOption::Capabilities(more) => {
                    replica.capabilities = replica.capabilities.with(more);
                }
                ReplconfOption::Version(version) => replica.version = version,
                ReplconfOption::ClusterNodeId(id) => replica.member = NodeId::parse(&id),
                ReplconfOption::RdbOnly(only) => replica.rdb_only = only,
                ReplconfOption::RdbFilter { .. } => replica.without_keys = true,
                _ => {}
            }
        }
    }
    if !request.answered {
        return Ok(());
    }
    connection.reply().ok();
    Ok(())
}

/// Handles `PSYNC replid offset [FAILOVER]` and `SYNC`: turns the connection into a replica,
/// and either continues from the backlog or queues it for a full sync. With FAILOVER, this node
/// is promoted first.
pub fn psync(
    worker: &mut Worker,
    index: ConnectionId,
    connection: &mut Connection,
    args: &Args,
) -> Result<Flow, Error> {
    if connection.kind().is_replica() {
        return Ok(Flow::Next);
    }
    if connection.kind().link().is_some() {
        return Ok(Flow::Next);
    }
    let session = connection.session();
    if session.subscriptions + session.shard_subscriptions > 0 || session.monitor {
        return Err(Error::new(
            "ERR A client with subscriptions, or in MONITOR, can't be a replica",
        ));
    }
    if worker.shared().server.shutting_down.load(Relaxed) {
        return Err(Error::new("ERR Can't SYNC while the server is shutting down"));
    }
    let state = Arc::clone(&worker.node().shared);
    if is_failing_over(worker) {
        return Err(PSYNC_REFUSED);
    }
    let takes_over = args.len() == 4 && args.is(3, "failover");
    if takes_over {
        let request = PsyncRequest::parse(args)?;
        may_take_over(&request, state.history.is_replica(), &state.history.identity().replid())?;
        return Ok(take_over(worker, index, connection, args));
    }
    if state.history.is_replica() && !state.replication.link().is_up() {
        return Err(Error::new("NOMASTERLINK Can't SYNC while not connected with my master"));
    }
    if !feeds_replicas(worker) {
        // Replicas retry later after this error code.
        return Err(Error::new(
            "NOMASTERLINK Can't SYNC while the cluster has not confirmed that this is still a primary",
        ));
    }
    if !connection.output().is_empty() && connection.waiting_output_bytes() > OUTPUT_MAX {
        return Err(Error::new("ERR SYNC and PSYNC are invalid with pending output"));
    }
    worker.publish_propagated();
    let is_psync = args.len() == 3;
    // A snapshot that is followed by a stream (`redis-cli --replica`) must contain all keys, so
    // the filter applies only with `rdb-only`.
    let wants_none = |replica: &ReplicaSession| replica.without_keys && replica.rdb_only;
    if connection.kind_mut().announced().is_some_and(|replica| wants_none(replica)) {
        send_functions(worker, connection, is_psync);
        return Ok(Flow::Next);
    }
    connection.become_replica(if is_psync { "psync" } else { "sync" });
    let (id, file, peer) = (connection.id(), connection.file(), connection.peer());
    let host = peer.rsplit_once(':').map_or(peer, |(ip, _)| ip);
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let Some(replica) = connection.kind_mut().replica_mut() else { return Ok(Flow::Next) };
    let name = format!("{}:{}", replica.announced_ip.as_ref().unwrap_or(&host), replica.port);
    crate::notice!("Replica {name} asks for synchronization");
    let shared = Arc::new(Replica {
        id,
        address: Mutex::new(replica.announced_ip.clone().unwrap_or(host)),
        port: AtomicU16::new(replica.port),
        stage: AtomicU8::new(ReplicaStage::Waiting as u8),
        ack: AtomicU64::new(0),
        synced: AtomicU64::new(0),
        ack_ms: AtomicU64::new(worker.server().now().mono_ms()),
        pending_bytes: AtomicU64::new(0),
        position: AtomicU64::new(u64::MAX),
        reads_open_slots: replica.version >= READS_OPEN_SLOTS,
        takes_successors: replica.version >= TAKES_SUCCESSORS,
        member: replica.member,
    });
    let mut continued = None;
    if is_psync {
        let asked = PsyncRequest::parse(args)?;
        // Trim first, so that the decision does not depend on when the backlog was last
        // trimmed.
        trim_backlog(worker);
        let log = &state.history.log;
        let log = log.is_active().then(|| log.first()..=log.end());
        let identity = state.history.identity();
        match identity.decide(&asked, log) {
            PsyncDecision::Continue { from } => {
                continued = state
                    .history
                    .log
                    .reader_at(from)
                    .map(|reader| (from, reader, identity.replid()));
            }
            PsyncDecision::Full(reason) => {
                crate::notice!("{}", reason.in_words(&name));
                if !asked.is_fresh() {
                    state.replication.counters.sync_partial_err.fetch_add(1, Relaxed);
                }
            }
        }
    }
    replica.shared = Some(Arc::clone(&shared));
    if worker.node().config.replication.repl_disable_tcp_nodelay
        && let Err(error) = ringfort_net::connect::set_nodelay(file, false)
    {
        crate::verbose!("Could not set socket options of a replica: {error}");
    }
    // From here on the connection gets the replication stream instead of replies.
    connection.session_mut().reply_mode = ReplyMode::Off;
    let Some(replica) = connection.kind_mut().replica_mut() else { return Ok(Flow::Next) };
    if let Some((from, reader, replid)) = continued {
        state.replication.counters.sync_partial_ok.fetch_add(1, Relaxed);
        crate::notice!(
            "Partial resynchronization request from {name} accepted. Sending {} bytes of backlog starting from \
             offset {}.",
            state.history.log.end() - from,
            from + 1
        );
        let announces = replica.capabilities.psync2;
        shared.ack.store(from, Relaxed);
        replica.reader = Some(reader);
        replica.set_stage(ReplicaStage::Online);
        let line =
            if announces { format!("+CONTINUE {replid}\r\n") } else { "+CONTINUE\r\n".to_owned() };
        connection.output_mut().extend_from_slice(line.as_bytes());
        state.replication.replicas().push(shared);
        add_reader(worker, index);
        worker.server_mut().mark_dirty(index, connection);
        wake_ack_waiters(worker);
        return Ok(Flow::Next);
    }
    let eof = replica.capabilities.eof;
    let waiting = WaitingReplica {
        address: address_of(worker, index),
        replica: Arc::clone(&shared),
        eof,
        field_times: replica.version >= READS_FIELD_TIMES,
        by_sync: !is_psync,
        since_ms: worker.server().now().mono_ms(),
    };
    state.replication.replicas().push(shared);
    lock(&state.replication.waiting).push(waiting);
    let config = &worker.node().config.replication;
    if lock(&state.persistence.snapshot).busy {
        crate::notice!(
            "Can't attach the replica to the current BGSAVE. Waiting for next BGSAVE for SYNC"
        );
    } else if config.repl_diskless_sync && config.repl_diskless_sync_delay_seconds > 0 {
        crate::notice!("Delay next BGSAVE for diskless SYNC");
    }
    worker.post(0, start_sync_if_due);
    Ok(Flow::Next)
}

/// Sends an RDB that contains only the functions, to a client such as
/// `redis-cli --functions-rdb`.
fn send_functions(worker: &Worker, connection: &mut Connection, is_psync: bool) {
    let mut payload = Vec::new();
    writer::write_header(&mut payload, rdb_version(worker));
    worker.write_functions(&mut payload, rdb_version(worker));
    let checksum = crc64::checksum(0, &payload);
    writer::write_end(&mut payload, Some(checksum));
    let output = connection.reply_buffer();
    if is_psync {
        let history = &worker.node().shared.history;
        let line = full_resync_line(&history.identity().replid(), history.log.end());
        output.extend_from_slice(line.as_bytes());
    }
    output.extend_from_slice(format!("${}\r\n", payload.len()).as_bytes());
    output.extend_from_slice(&payload);
    connection.close_after_reply();
}

/// Handles PSYNC ... FAILOVER from this node's primary: promotes this node, then serves the
/// former primary as a replica.
fn take_over(
    worker: &mut Worker,
    index: ConnectionId,
    connection: &mut Connection,
    args: &Args,
) -> Flow {
    let replid = String::from_utf8_lossy(args.at(1)).escape_debug().to_string();
    crate::notice!("Failover request received for replid {replid}.");
    let own = OwnedArgs::new(args.iter().take(3));
    worker.start_task(index, connection, move |client| async move {
        super::become_primary(&client.worker).await;
        let answered = client.with_connection(|worker, connection| {
            let sender = connection.describe(worker.server().now(), 0);
            crate::notice!("MASTER MODE enabled (failover request from '{sender}')");
            psync(worker, client.index, connection, &own.args())
        });
        match answered {
            Some(Err(error)) => client.error(error),
            _ => Vec::new(),
        }
    })
}

/// Registers connection `index` as a replica that receives the replication log.
fn add_reader(worker: &mut Worker, index: ConnectionId) {
    worker.node_mut().replication.readers.push(index);
    worker.node().shared.replication.readers[worker.server().id()]
        .store(worker.node().replication.readers.len(), Relaxed);
}

/// Handles a REPLCONF ACK from a replica: records its applied and fsynced offsets, starts the
/// live stream after a diskless full sync, and wakes waiters such as WAIT. Closes the link if
/// `offset` is past the end of the log.
fn acknowledged(
    worker: &mut Worker,
    index: ConnectionId,
    connection: &mut Connection,
    offset: u64,
    synced: u64,
) {
    let Some(replica) = connection.kind_mut().replica_mut() else { return };
    let Some(shared) = &replica.shared else { return };
    let end = worker.node().shared.history.log.end();
    if offset > end {
        // The replica has a different history, so its acknowledgement must not count for WAIT.
        crate::warning!(
            "Replica acknowledged offset {offset}, but this node is only at {end}: closing the link."
        );
        connection.close_after_reply();
        worker.server_mut().mark_dirty(index, connection);
        return;
    }
    shared.ack.fetch_max(offset, Relaxed);
    shared.synced.fetch_max(synced, Relaxed);
    shared.ack_ms.store(worker.server().now().mono_ms(), Relaxed);
    // The acknowledgement may arrive before the completion of the last send.
    let has_it = replica.stage() == ReplicaStage::Receiving
        && replica.has_whole_payload()
        && !replica.rdb_only;
    if has_it && std::mem::take(&mut replica.starts_on_ack) {
        replica.set_stage(ReplicaStage::Online);
        crate::notice!("Synchronization with replica {} succeeded", shared.name());
        worker.server_mut().mark_dirty(index, connection);
        repeat_open_slots(worker);
    }
    wake_ack_waiters(worker);
}

// --- A full sync -----------------------------------------------------------------------------

/// Starts the full sync of a waiting replica. `reader` is its replication log position at the
/// snapshot point, and `first` is sent before the RDB. `streamer` is the worker that assembles
/// the snapshot. With `by_file`, the replica waits until the file is written.
pub fn begin_payload(
    worker: &mut Worker,
    waiting: &WaitingReplica,
    reader: Option<Reader>,
    first: Vec<u8>,
    streamer: usize,
    by_file: bool,
) {
    let now_ms = worker.server().now().mono_ms();
    let Some(connection) =
        worker.server_mut().connection_of(waiting.address.index, waiting.address.generation)
    else {
        return;
    };
    let Some(replica) = connection.kind_mut().replica_mut() else { return };
    if let Some(shared) = &replica.shared {
        // Reset the timeout, because the replica may have waited for a long time.
        shared.ack_ms.store(now_ms, Relaxed);
    }
    replica.reader = reader;
    replica.streamer = streamer;
    replica.starts_on_ack = true;
    replica.sent_newline_ms = now_ms;
    if !by_file {
        replica.set_stage(ReplicaStage::Receiving);
    }
    connection.output_mut().extend_from_slice(&first);
    let index = waiting.address.index;
    add_reader(worker, index);
    worker.server_mut().list_dirty(index);
}

/// Queues part of the snapshot for a replica; `ended` marks the last part. Notifies `streamer`,
/// the worker that assembles the snapshot, if the replica has disconnected.
pub fn add_payload(
    worker: &mut Worker,
    address: ReplicaAddress,
    pieces: Vec<Bytes>,
    ended: bool,
    streamer: usize,
) {
    let connection = worker.server_mut().connection_of(address.index, address.generation);
    let Some(replica) = connection.and_then(|connection| connection.kind_mut().replica_mut())
    else {
        // Defer this: the streamer may be this worker, and still be handing over this part.
        let handle = worker.server().handle();
        worker.server_mut().spawn(async move {
            handle.borrow_mut().post(streamer, move |streamer| {
                payload_sent(streamer, address, usize::MAX);
            });
        });
        return;
    };
    replica.payload_bytes += pieces.iter().map(Bytes::len).sum::<usize>();
    replica.payload.extend(pieces);
    replica.payload_ended |= ended;
    worker.server_mut().list_dirty(address.index);
}

/// Starts sending a finished snapshot file to a replica.
pub fn send_file(worker: &mut Worker, waiting: &WaitingReplica, file: Arc<std::fs::File>) {
    let now_ms = worker.server().now().mono_ms();
    let Some(connection) =
        worker.server_mut().connection_of(waiting.address.index, waiting.address.generation)
    else {
        return;
    };
    let Some(replica) = connection.kind_mut().replica_mut() else { return };
    let bytes = match file.metadata() {
        Ok(metadata) => metadata.len(),
        Err(error) => {
            crate::warning!(
                "SYNC failed. Can't open/stat DB after BGSAVE: {}",
                ringfort_server::os_error_text(&error)
            );
            return worker.close_connection(waiting.address.index);
        }
    };
    if let Some(shared) = &replica.shared {
        shared.ack_ms.store(now_ms, Relaxed);
    }
    // With a length prefix, the stream can follow the payload without waiting for an
    // acknowledgement.
    replica.starts_on_ack = false;
    replica.set_stage(ReplicaStage::Receiving);
    connection.output_mut().extend_from_slice(format!("${bytes}\r\n").as_bytes());
    worker.server_mut().list_dirty(waiting.address.index);
    let handle = worker.server().handle();
    let (index, generation) = (waiting.address.index, waiting.address.generation);
    worker.server_mut().spawn(async move {
        if let Err(error) = feed_file(&handle, index, generation, file, bytes).await {
            crate::warning!(
                "Read error sending DB to replica: {}",
                ringfort_server::os_error_text(&error)
            );
            let mut worker = handle.borrow_mut();
            if worker.server_mut().connection_of(index, generation).is_some() {
                worker.close_connection(index);
            }
        }
    });
}

/// Disconnects a replica whose snapshot has failed, so that it retries.
pub fn fail_payload(worker: &mut Worker, address: ReplicaAddress) {
    if worker.server_mut().connection_of(address.index, address.generation).is_some() {
        worker.close_connection(address.index);
    }
}

// --- Sending ---------------------------------------------------------------------------------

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
    let now_ms = worker.server().now().mono_ms();
    // Send nothing more to a closing replica, or the stream might keep it open forever.
    let must_wait =
        connection.is_sending() || connection.is_closing() || !connection.output().is_empty();
    let Some(replica) = connection.kind_mut().replica_mut() else { return };
    if let (Some(shared), Some(reader)) = (&replica.shared, &replica.reader) {
        shared.position.store(reader.offset(), Relaxed);
    }
    if must_wait {
        return;
    }
    let pieces = replica.next_pieces();
    if let Some(shared) = &replica.shared {
        shared.pending_bytes.store(replica.pending_bytes(log_end), Relaxed);
        if replica.sending_payload_bytes > 0 {
            shared.ack_ms.store(now_ms, Relaxed);
        }
    }
    if pieces.is_empty() {
        end_payload_if_sent(worker, connection);
        return;
    }
    worker
        .node()
        .shared
        .replication
        .counters
        .output_bytes
        .fetch_add(replica.sending_bytes as u64, Relaxed);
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

/// Periodically sends keepalive newlines to waiting replicas, disconnects those that have timed
/// out, and updates their pending byte counts.
pub fn watch_replicas(worker: &mut Worker) {
    const NEWLINE_MS: u64 = 1000;
    let now_ms = worker.server().now().mono_ms();
    let timeout_ms = u64::from(worker.node().config.replication.repl_timeout_seconds) * 1000;
    let log_end = worker.node().shared.history.log.end();
    let replicas: Vec<ConnectionId> = worker
        .server()
        .connections()
        .iter()
        .filter(|(_, connection)| connection.kind().is_replica())
        .map(|(index, _)| index)
        .collect();
    let mut holds_payload = false;
    for index in replicas {
        let Some(connection) = worker.server_mut().connection(index) else { continue };
        let (heard_ms, is_sending) = (connection.active_ms(), connection.is_sending());
        let Some(replica) = connection.kind_mut().replica_mut() else { continue };
        let Some(shared) = replica.shared.clone() else { continue };
        shared.pending_bytes.store(replica.pending_bytes(log_end), Relaxed);
        holds_payload |= replica.payload_bytes + replica.sending_payload_bytes > 0;
        let ack_ms = shared.ack_ms.load(Relaxed);
        let last_ms = match replica.stage() {
            // Only reading the snapshot counts as progress. A replica that sends newlines but
            // reads nothing would stall it.
            ReplicaStage::Receiving if is_sending => ack_ms,
            // The replica is waiting for more snapshot data, so it cannot time out.
            ReplicaStage::Receiving if !replica.payload_sent => now_ms,
            // A newline sent while the replica loads counts as a keepalive.
            _ => heard_ms.max(ack_ms),
        };
        let stage = replica.stage();
        match stage {
            ReplicaStage::Waiting if now_ms - replica.sent_newline_ms >= NEWLINE_MS => {
                replica.sent_newline_ms = now_ms;
                connection.output_mut().push(b'\n');
                worker.server_mut().list_dirty(index);
            }
            ReplicaStage::Receiving | ReplicaStage::Online
                if now_ms.saturating_sub(last_ms) > timeout_ms =>
            {
                let state =
                    if stage == ReplicaStage::Online { "streaming sync" } else { "full sync" };
                crate::warning!("Disconnecting timedout replica ({state}): {}", shared.name());
                worker.close_connection(index);
            }
            // This checks the replica's output buffer limit.
            _ => worker.server_mut().list_dirty(index),
        }
    }
    worker.node_mut().replication.holds_payload = holds_payload;
}

/// Unregisters a replica whose connection is closing.
pub fn forget_replica(worker: &mut Worker, index: ConnectionId, connection: &mut Connection) {
    let Some(replica) = connection.kind_mut().take_replica() else { return };
    if let Some(call) = replica.payload_taken {
        worker.server_mut().calls_mut().finish(call, ());
    }
    let Some(shared) = replica.shared else { return };
    // The reader may be the last reference to a large part of the log, so free it
    // incrementally.
    replica.reader.into_iter().for_each(garbage::discard);
    crate::notice!("Connection with replica {} lost.", shared.name());
    worker.node_mut().replication.readers.retain(|reader| *reader != index);
    let replication = &worker.node().shared.replication;
    replication.readers[worker.server().id()]
        .store(worker.node().replication.readers.len(), Relaxed);
    replication.replicas().retain(|other| other.id != shared.id);
    lock(&replication.waiting).retain(|waiting| waiting.replica.id != shared.id);
    let (address, streamer) = (address_of(worker, index), replica.streamer);
    if shared.stage() == ReplicaStage::Receiving {
        worker.post(streamer, move |streamer| {
            payload_sent(streamer, address, usize::MAX);
        });
    }
    snapshot::forget_sink(worker, shared.id);
    trim_backlog(worker);
    wake_ack_waiters(worker);
}

/// Disconnects all replicas on this worker.
pub fn close_replicas(worker: &mut Worker) {
    let linked: Vec<ConnectionId> = worker
        .server()
        .connections()
        .iter()
        .filter(|(_, connection)| connection.kind().is_replica())
        .map(|(index, _)| index)
        .collect();
    linked.into_iter().for_each(|index| worker.close_connection(index));
}

/// Streams a snapshot file of `left` bytes to the replica on connection `index`, at the rate at
/// which it reads. Stops without an error if that connection, identified by `generation`, has
/// closed.
async fn feed_file(
    worker: &WorkerHandle,
    index: ConnectionId,
    generation: u32,
    file: Arc<std::fs::File>,
    mut left: u64,
) -> std::io::Result<()> {
    let mut source = FileSource::new(file, 0, worker.borrow().server().mailbox().waker().clone());
    while left > 0 {
        let mut read = Bytes::from(source.next().await?);
        if read.is_empty() {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        left = left.saturating_sub(read.len() as u64);
        let taken = {
            let worker = &mut *worker.borrow_mut();
            let (number, taken) = worker.server_mut().calls_mut().expect();
            let connection = worker.server_mut().connection_of(index, generation);
            let Some(replica) =
                connection.and_then(|connection| connection.kind_mut().replica_mut())
            else {
                worker.server_mut().calls_mut().forget(number);
                return Ok(());
            };
            replica.payload_bytes += read.len();
            while !read.is_empty() {
                replica.payload.push_back(read.split_to(read.len().min(PAYLOAD_BYTES_MAX)));
            }
            replica.payload_ended = left == 0;
            replica.payload_taken = Some(number);
            worker.server_mut().list_dirty(index);
            taken
        };
        taken.await;
    }
    Ok(())
}

/// The maximum bytes of unsent replies, to earlier pipelined commands, that a connection may have
/// when it becomes a replica.
const OUTPUT_MAX: usize = 1 << 16;

/// Returns the FULLRESYNC line that starts a full sync.
pub fn full_resync_line(replid: &Replid, offset: u64) -> String {
    format!("+FULLRESYNC {replid} {offset}\r\n")
}

//! Brings a full sync's RDB to the connection of one replica, on that connection's worker.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use ringfort_replication::identity::Replid;
use ringfort_replication::log::Reader;
use ringfort_server::{ConnectionId, Role};

use crate::data::persistence::file_source::FileSource;
use crate::data::persistence::snapshot::payload_sent;
use crate::data::persistence::{ReplicaAddress, SnapshotOutput};
use crate::data::replication::Replica;
use crate::data::replication::channels::{self, Channel};
use crate::data::replication::serve::add_reader;
use crate::data::replication::session::{PAYLOAD_BYTES_MAX, ReplicaStage, SEND_BYTES_MAX};
use crate::data::replication::transfers::{self, Transfer};
use crate::data::worker::{Worker, WorkerHandle};

/// How a replica finds the end of the RDB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// A length precedes it, so it must be written to a file first.
    Length,
    EndMark,
    Interleaved,
}

/// A replica that waits for a full sync.
#[derive(Clone, Debug)]
pub struct WaitingReplica {
    pub address: ReplicaAddress,
    pub replica: Arc<Replica>,
    pub framing: Framing,
    pub channel: Channel,
    /// The replica supports hash field expiry times.
    pub field_times: bool,
    /// The replica sent SYNC instead of PSYNC, so it expects no FULLRESYNC line.
    pub by_sync: bool,
    pub since_ms: u64,
}

/// The snapshot that a waiting replica gets.
pub struct PayloadSource {
    pub replid: Replid,
    /// The position in the log at the snapshot point.
    pub reader: Reader,
    /// The worker that assembles the snapshot.
    pub streamer: usize,
}

/// Returns the FULLRESYNC line that starts a full sync.
pub fn full_resync_line(replid: &Replid, offset: u64) -> String {
    format!("+FULLRESYNC {replid} {offset}\r\n")
}

/// Starts the full sync of a waiting replica, if it is still connected.
pub fn begin_payload(worker: &mut Worker, waiting: &WaitingReplica, source: PayloadSource) {
    let WaitingReplica { address, replica, framing, .. } = waiting;
    let PayloadSource { replid, reader, streamer } = source;
    let (now_ms, offset) = (worker.server().now().mono_ms(), reader.offset());
    if worker.server_mut().connection_of(address.index, address.generation).is_none() {
        return;
    }
    let mut first = match waiting.channel {
        Channel::Snapshot { main_id: None } => {
            format!("$ENDOFF:{offset} {replid} 0 {}\r\n", replica.id)
        }
        _ if waiting.by_sync => String::new(),
        _ => full_resync_line(&replid, offset),
    };
    let (mut own_reader, mut transfer, mut end_mark) = (None, None, None);
    if *framing == Framing::Interleaved {
        let begun = Transfer::begin(worker, replica, *address, reader, streamer);
        first = format!("+INTERLEAVED {replid} {offset} {}\r\n", begun.token);
        transfer = Some(begun);
    } else if let Channel::Snapshot { main_id } = waiting.channel {
        channels::begin_log(worker, replica.id, main_id, replid, reader);
    } else {
        own_reader = Some(reader);
    }
    if *framing == Framing::EndMark {
        let mark = crate::random::hex();
        first += &format!("$EOF:{mark}\r\n");
        end_mark = Some(mark.into());
    }
    // Reset the timeout, because the replica may have waited for a long time.
    replica.ack_ms.store(now_ms, Relaxed);
    let Some(connection) = worker.server_mut().connection(address.index) else { return };
    connection.output_mut().extend_from_slice(first.as_bytes());
    let Some(session) = connection.kind_mut().replica_mut() else { return };
    session.starts_on_ack = transfer.is_none();
    (session.reader, session.transfer, session.end_mark) = (own_reader, transfer, end_mark);
    (session.streamer, session.sent_newline_ms) = (streamer, now_ms);
    if *framing != Framing::Length {
        session.set_stage(ReplicaStage::Receiving);
    }
    add_reader(worker, address.index);
    worker.server_mut().list_dirty(address.index);
}

/// Queues part of the snapshot for a replica. Notifies `streamer`, the worker that assembles the
/// snapshot, if the replica has disconnected.
pub fn add_payload(
    worker: &mut Worker,
    address: ReplicaAddress,
    output: SnapshotOutput,
    streamer: usize,
) {
    if let Some(transfer) = transfers::of_sink(worker, address) {
        return transfer.add_snapshot(worker, output);
    }
    let connection = worker.server_mut().connection_of(address.index, address.generation);
    let session = connection.and_then(|connection| connection.kind_mut().replica_mut());
    // A connection whose transfer was cancelled is about to be closed.
    let Some(session) = session.filter(|session| session.transfer.is_none()) else {
        // Defer this: the streamer may be this worker, and still be handing over this part.
        let handle = worker.server().handle();
        worker.server_mut().spawn(async move {
            handle.borrow_mut().post(streamer, move |streamer| {
                payload_sent(streamer, address, usize::MAX);
            });
        });
        return;
    };
    let mut pieces = output.pieces;
    if output.consistent_at.is_some() {
        pieces.extend(session.end_mark.take());
        session.payload_ended = true;
    }
    for mut piece in pieces {
        session.payload_bytes += piece.len();
        // A replica shows progress only by completed sends, so a large value must take many.
        while piece.len() > SEND_BYTES_MAX {
            session.payload.push_back(piece.split_to(SEND_BYTES_MAX));
        }
        session.payload.push_back(piece);
    }
    worker.server_mut().list_dirty(address.index);
}

/// Disconnects a replica whose snapshot has failed, so that it retries.
pub fn fail_payload(worker: &mut Worker, address: ReplicaAddress) {
    match transfers::of_sink(worker, address) {
        Some(transfer) => transfer.cancel(worker),
        None => address.close(worker),
    }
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

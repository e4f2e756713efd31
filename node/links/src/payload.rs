//! Queues a full sync's RDB on the connection of one replica. Runs on that connection's worker.

use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;
use ringfort_persistence::ReplicaAddress;
use ringfort_persistence::file_source::FileSource;
use ringfort_persistence::snapshot::sinks::{Delivery, sink_failed};
use ringfort_replication::identity::Replid;
use ringfort_replication::log::Reader;
use ringfort_replication::primary::{Framing, PAYLOAD_BYTES_MAX};
use ringfort_server::tasks::own_waker;
use ringfort_server::{Handle, os_error_text};
use ringfort_store::rdb::NewerVersions;

use crate::channels::{self, Channel};
use crate::serve::add_reader;
use crate::session::{close_at, connection_at, session_at};
use crate::transfers::{self, Transfer};
use crate::{Context, Replica};

/// A replica that waits for a full sync.
#[derive(Clone, Debug)]
pub struct WaitingReplica {
    pub address: ReplicaAddress,
    pub replica: Arc<Replica>,
    pub framing: Framing,
    pub channel: Channel,
    /// The newer RDB versions that the replica reads.
    pub newer_versions: NewerVersions,
    /// The replica sent SYNC instead of PSYNC, so it expects no FULLRESYNC line.
    pub by_sync: bool,
    pub since_ms: u64,
}

/// The snapshot that a waiting replica gets.
pub struct PayloadSource {
    pub replid: Replid,
    /// The position in the log at the snapshot point.
    pub reader: Reader,
    /// The database that the stream has selected there.
    pub database: u32,
    /// The worker that assembles the snapshot.
    pub streamer: usize,
}

/// Returns the FULLRESYNC line that starts a full sync.
pub fn full_resync_line(replid: &Replid, offset: u64) -> String {
    format!("+FULLRESYNC {replid} {offset}\r\n")
}

/// Starts the full sync of a waiting replica, if it is still connected.
pub fn begin_payload(cx: &mut impl Context, waiting: &WaitingReplica, source: PayloadSource) {
    let WaitingReplica { address, replica, framing, .. } = waiting;
    let PayloadSource { replid, reader, database, streamer } = source;
    let now_ms = cx.now().mono_ms();
    let offset = reader.offset();
    if connection_at(cx, *address).is_none() {
        return;
    }
    let mut first = match waiting.channel {
        Channel::Snapshot { main_id: None } => {
            format!("$ENDOFF:{offset} {replid} {database} {}\r\n", replica.id)
        }
        _ if waiting.by_sync => String::new(),
        _ => full_resync_line(&replid, offset),
    };
    let mut own_reader = None;
    let mut transfer = None;
    let mut end_mark = None;
    if *framing == Framing::Interleaved {
        let begun = Transfer::begin(cx, replica, *address, reader, streamer);
        first = format!("+INTERLEAVED {replid} {offset} {}\r\n", begun.token);
        transfer = Some(begun);
    } else if let Channel::Snapshot { main_id } = waiting.channel {
        channels::begin_log(cx, replica.id, main_id, replid, reader);
    } else {
        own_reader = Some(reader);
    }
    if *framing == Framing::EndMark {
        let mark = ringfort_process::random::hex();
        first += &format!("$EOF:{mark}\r\n");
        end_mark = Some(mark.into());
    }
    let Some(connection) = cx.server_mut().connection(address.index) else { return };
    connection.output_mut().extend_from_slice(first.as_bytes());
    let Some(session) = connection.kind_mut().replica_mut() else { return };
    session.transfer = transfer;
    session.streamer = streamer;
    let is_rdb_only = session.rdb_only;
    session.update(|feed| {
        feed.handle_snapshot_point(own_reader, now_ms);
        match framing {
            Framing::Length => {}
            Framing::EndMark => feed.begin_snapshot(end_mark, is_rdb_only, now_ms),
            Framing::Interleaved => feed.begin_transfer(now_ms),
        }
    });
    add_reader(cx, address.index);
    cx.server_mut().list_dirty(address.index);
}

/// Queues the next part of a replica's snapshot, or disconnects the replica if that was cancelled.
pub fn deliver<C: Context>(cx: &mut C, address: ReplicaAddress, delivery: Delivery) {
    let Delivery::Output { output, streamer } = delivery else { return fail_payload(cx, address) };
    if let Some(transfer) = transfers::of_sink(cx, address) {
        return transfer.add_snapshot(cx, output);
    }
    if !queue_payload(cx, address, output.pieces, output.consistent_at.is_some()) {
        cx.post(streamer, move |streamer| sink_failed(streamer, Some(address)));
    }
}

/// Returns false if the connection has closed, or its transfer was cancelled.
fn queue_payload(
    cx: &mut impl Context,
    address: ReplicaAddress,
    pieces: Vec<Bytes>,
    is_last: bool,
) -> bool {
    let session = session_at(cx, address);
    let is_queued =
        session.is_some_and(|session| session.update(|feed| feed.handle_snapshot(pieces, is_last)));
    if is_queued {
        cx.server_mut().list_dirty(address.index);
    }
    is_queued
}

/// Disconnects a replica whose snapshot has failed, so that it retries.
pub fn fail_payload(cx: &mut impl Context, address: ReplicaAddress) {
    match transfers::of_sink(cx, address) {
        Some(transfer) => transfer.cancel(cx),
        None => close_at(cx, address),
    }
}

/// Starts sending a finished snapshot file to a replica.
pub fn send_file(cx: &mut impl Context, address: ReplicaAddress, file: Arc<File>) {
    let now_ms = cx.now().mono_ms();
    let bytes = match file.metadata() {
        Ok(metadata) => metadata.len(),
        Err(error) => {
            let error = os_error_text(&error);
            ringfort_server::warning!("Cannot open the RDB file for a full sync: {error}");
            return close_at(cx, address);
        }
    };
    let Some(connection) = connection_at(cx, address) else { return };
    let Some(session) = connection.kind_mut().replica_mut() else { return };
    let is_rdb_only = session.rdb_only;
    session.update(|feed| feed.begin_snapshot(None, is_rdb_only, now_ms));
    connection.output_mut().extend_from_slice(format!("${bytes}\r\n").as_bytes());
    cx.server_mut().list_dirty(address.index);
    let handle = cx.task_handle();
    cx.spawn(async move {
        if let Err(error) = feed_file(&handle, address, file, bytes).await {
            ringfort_server::warning!(
                "Cannot read the RDB file for a full sync: {}",
                os_error_text(&error)
            );
            close_at(&mut *handle.borrow_mut(), address);
        }
    });
}

/// Streams a snapshot file of `left` bytes to a replica, at the rate at which it reads. Stops
/// without an error if its connection has closed.
async fn feed_file(
    cx: &Handle<impl Context>,
    address: ReplicaAddress,
    file: Arc<File>,
    mut left: u64,
) -> std::io::Result<()> {
    let mut source = FileSource::new(file, 0, own_waker(cx));
    while left > 0 {
        let read = Bytes::from(source.next().await?);
        if read.is_empty() {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        left = left.saturating_sub(read.len() as u64);
        let pieces = read.chunks(PAYLOAD_BYTES_MAX).map(|piece| read.slice_ref(piece)).collect();
        if !queue_payload(&mut *cx.borrow_mut(), address, pieces, left == 0) {
            break;
        }
        let (number, taken) = cx.borrow_mut().calls().expect();
        session_at(&mut *cx.borrow_mut(), address).expect("it is open").payload_taken =
            Some(number);
        taken.await;
    }
    Ok(())
}

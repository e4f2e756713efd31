//! The state of a replica's connection: its stage and its pending output, first the snapshot and
//! then the log.
//!
//! This module holds only state; the I/O is in [`serve`](super::serve).

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use ringfort_cluster::id::NodeId;
use ringfort_replication::handshake::ReplicaCapabilities;
use ringfort_replication::interleaved::ResumePoint;
use ringfort_replication::log::Reader;

use crate::data::replication::Replica;
use crate::data::replication::channels::Channel;
use crate::data::replication::transfers::Transfer;

/// The synchronization stage of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ReplicaStage {
    /// The replica has sent REPLCONF but has not requested a sync.
    Announced = 0,
    /// The replica waits for a snapshot to start.
    Waiting = 1,
    /// The replica is receiving a snapshot.
    Receiving = 2,
    /// The replica receives the live stream. After a diskless full sync, this starts with its first
    /// acknowledgement.
    Online = 3,
}

impl ReplicaStage {
    pub fn from_number(number: u8) -> ReplicaStage {
        match number {
            0 => ReplicaStage::Announced,
            1 => ReplicaStage::Waiting,
            2 => ReplicaStage::Receiving,
            _ => ReplicaStage::Online,
        }
    }

    /// Returns the name of a replica's sync stage in INFO. With `is_diskless` the snapshot is sent
    /// while it is taken, which Redis reports as `wait_bgsave`.
    pub fn word(self, is_diskless: bool) -> &'static str {
        match self {
            ReplicaStage::Announced | ReplicaStage::Waiting => "wait_bgsave",
            ReplicaStage::Receiving if is_diskless => "wait_bgsave",
            ReplicaStage::Receiving => "send_bulk",
            ReplicaStage::Online => "online",
        }
    }
}

/// The replication state of a connection from a replica.
#[derive(Default)]
pub struct ReplicaSession {
    pub port: u16,
    pub announced_ip: Option<String>,
    pub capabilities: ReplicaCapabilities,
    /// The version that the replica announced, or zeros.
    pub version: [u8; 3],
    pub member: Option<NodeId>,
    /// The replica wants only a snapshot, without the stream.
    pub rdb_only: bool,
    /// The replica wants a snapshot without keys, containing at most the functions.
    pub(super) without_keys: bool,
    /// The interleaved sync that the replica's PSYNC is to resume.
    pub(super) resume: Option<ResumePoint>,
    /// The running interleaved sync. It supplies the output in place of `reader` and `payload`.
    pub(super) transfer: Option<Arc<Transfer>>,
    pub(super) channel: Channel,
    /// The bytes that follow a streamed RDB.
    pub(super) end_mark: Option<Bytes>,
    /// The replica's state that is shared with the other workers. `None` before its PSYNC.
    pub shared: Option<Arc<Replica>>,
    /// The replica's read position in the replication log. `None` if it has none yet.
    pub(super) reader: Option<Reader>,
    /// The live stream starts only after the replica has acknowledged the snapshot.
    pub(super) starts_on_ack: bool,
    /// The snapshot data of a full sync that waits to be sent to this replica.
    pub(super) payload: VecDeque<Bytes>,
    pub(super) payload_bytes: usize,
    /// The rest of this replica's snapshot is queued in `payload`; no more will be added.
    pub(super) payload_ended: bool,
    /// Whether the whole snapshot has been sent to this replica.
    pub(super) payload_sent: bool,
    /// The ID of the one-shot wait to complete once the replica's queued snapshot data (`payload`)
    /// is drained, so that more is read from the snapshot file.
    pub(super) payload_taken: Option<u64>,
    /// The number of bytes in the send to this replica that is in flight.
    pub(super) sending_bytes: usize,
    /// The part of the bytes in flight to this replica (`sending_bytes`) that is snapshot data.
    pub(super) sending_payload_bytes: usize,
    /// The index of the worker that assembles this replica's snapshot, which is notified when
    /// snapshot data has been sent.
    pub(super) streamer: usize,
    pub(super) sent_newline_ms: u64,
}

/// The maximum bytes of the replication stream per send to a replica. The kernel copies them inside
/// the system call, and over loopback also receives them there. With a megabyte, that stalled other
/// clients for more than two milliseconds.
pub(super) const SEND_BYTES_MAX: usize = 1 << 16;

/// The maximum bytes of snapshot data per send to a replica. It is smaller than for the live stream
/// because clients have priority.
pub(super) const PAYLOAD_BYTES_MAX: usize = 1 << 14;

/// The maximum number of buffers per vectored send to a replica.
const SEND_PIECES_MAX: usize = 1024;

impl ReplicaSession {
    pub fn stage(&self) -> ReplicaStage {
        self.shared.as_ref().map_or(ReplicaStage::Announced, |shared| shared.stage())
    }

    pub(super) fn set_stage(&self, stage: ReplicaStage) {
        if let Some(shared) = &self.shared {
            shared.stage.store(stage as u8, Relaxed);
        }
    }

    /// Returns the bytes that the node retains for this replica: unsent snapshot data, and the log
    /// after its position.
    pub fn pending_bytes(&self, log_end: u64) -> u64 {
        let unconfirmed_bytes = self.transfer.as_ref().map_or(0, |it| it.held_bytes(log_end).1);
        self.limited_bytes(log_end)
            + unconfirmed_bytes
            + (self.payload_bytes + self.sending_payload_bytes) as u64
    }

    /// Returns the bytes that count against `client-output-buffer-limit replica`: the unsent part
    /// of the log. Snapshot data does not count. It is bounded anyway, and a replica disconnected
    /// because of it would restart the sync and never finish.
    pub fn limited_bytes(&self, log_end: u64) -> u64 {
        if let Some(transfer) = &self.transfer {
            return transfer.held_bytes(log_end).0;
        }
        let log = self.reader.as_ref().map_or(0, |reader| log_end.saturating_sub(reader.offset()));
        log + (self.sending_bytes - self.sending_payload_bytes) as u64
    }

    pub(super) fn wants_log(&self) -> bool {
        let is_online = self.stage() == ReplicaStage::Online && !self.starts_on_ack;
        (is_online || self.channel.is_main()) && !self.rdb_only
    }

    /// Returns whether the whole snapshot has been submitted for sending.
    pub(super) fn has_whole_payload(&self) -> bool {
        self.payload_ended && self.payload.is_empty()
    }

    /// Takes the buffers for the next send to this replica: queued snapshot data or, once it is
    /// online, the replication log. Returns an empty list if there is nothing to send now.
    pub(super) fn next_pieces(&mut self) -> Vec<Bytes> {
        let mut pieces = Vec::new();
        let mut bytes = 0;
        while bytes < PAYLOAD_BYTES_MAX
            && pieces.len() < SEND_PIECES_MAX
            && let Some(piece) = self.payload.pop_front()
        {
            bytes += piece.len();
            pieces.push(piece);
        }
        self.payload_bytes -= bytes;
        self.sending_payload_bytes = bytes;
        if pieces.is_empty()
            && self.wants_log()
            && let Some(reader) = &mut self.reader
        {
            while bytes < SEND_BYTES_MAX
                && let Some(piece) = reader.read(SEND_BYTES_MAX - bytes)
            {
                bytes += piece.len();
                pieces.push(piece);
            }
        }
        self.sending_bytes = bytes;
        pieces
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: an acknowledgement that arrives before the last send has completed must start
    /// the stream at once, not a second later.
    #[test]
    fn payload_is_complete_while_its_last_send_is_in_flight() {
        let last = Bytes::from_static(b"last");
        let mut replica = ReplicaSession {
            payload: [last.clone()].into(),
            payload_bytes: last.len(),
            ..ReplicaSession::default()
        };
        replica.payload_ended = true;
        assert!(!replica.has_whole_payload());
        assert_eq!(replica.next_pieces(), [last]);
        assert!(replica.has_whole_payload() && !replica.payload_sent);
    }
}

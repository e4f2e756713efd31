//! A replica's half of a connection: its stage, and what it is sent next, pieces of a snapshot and then of the log.
//!
//! Plain state: [`serve`](super::serve) has what happens on its core.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use ringfort_cluster::id::NodeId;
use ringfort_replication::handshake::ReplicaCapabilities;
use ringfort_replication::log::Reader;

use super::Replica;

/// How far a replica's link is; the words are INFO's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Stage {
    /// It told of itself (REPLCONF) and asked for nothing yet.
    Announced = 0,
    /// Waits for a snapshot to begin.
    Waiting = 1,
    /// Is sent a snapshot.
    Receiving = 2,
    /// Has it, and is sent the live stream; after a full sync, once it acknowledged.
    Online = 3,
}

impl Stage {
    pub fn from_number(number: u8) -> Stage {
        match number {
            0 => Stage::Announced,
            1 => Stage::Waiting,
            2 => Stage::Receiving,
            _ => Stage::Online,
        }
    }

    /// INFO's word. `is_diskless`: a snapshot is sent while it is taken, and Redis calls all of that waiting.
    pub fn word(self, is_diskless: bool) -> &'static str {
        match self {
            Stage::Announced | Stage::Waiting => "wait_bgsave",
            Stage::Receiving if is_diskless => "wait_bgsave",
            Stage::Receiving => "send_bulk",
            Stage::Online => "online",
        }
    }
}

/// The replica's half of a connection.
#[derive(Default)]
pub struct ReplicaSession {
    pub port: u16,
    pub announced_ip: Option<String>,
    pub capabilities: ReplicaCapabilities,
    /// What it announced; zeros where it did not.
    pub version: [u8; 3],
    pub member: Option<NodeId>,
    /// It wants a snapshot and nothing behind it.
    pub rdb_only: bool,
    /// It wants a snapshot without keys: functions, at most.
    pub(super) without_keys: bool,
    /// Shared with the other cores from PSYNC on.
    pub shared: Option<Arc<Replica>>,
    /// Its position in the log.
    pub(super) reader: Option<Reader>,
    /// The live stream begins when it acknowledged the snapshot.
    pub(super) starts_on_ack: bool,
    /// What of a snapshot waits to be sent.
    pub(super) payload: VecDeque<Bytes>,
    pub(super) payload_bytes: usize,
    /// All of the snapshot is in `payload` or was sent.
    pub(super) payload_ended: bool,
    /// All of it was sent.
    pub(super) payload_sent: bool,
    /// The call to finish when the payload has been given to sends: there is more of it in a file.
    pub(super) payload_taken: Option<u64>,
    /// Bytes of pieces in flight.
    pub(super) sending_bytes: usize,
    /// Of these, bytes of a snapshot.
    pub(super) sending_payload_bytes: usize,
    /// The core that is told of payload that was sent.
    pub(super) streamer: usize,
    pub(super) sent_newline_ms: u64,
}

/// Bytes given to one send. The kernel copies them, and over loopback receives them too, inside of the system call: with
/// a megabyte that kept other clients waiting for more than two milliseconds.
const SEND_BYTES_MAX: usize = 1 << 16;

/// The same of a snapshot, which has less hurry than clients.
pub(super) const PAYLOAD_BYTES_MAX: usize = 1 << 14;

/// Pieces given to one send.
const SEND_PIECES_MAX: usize = 1024;

impl ReplicaSession {
    pub fn stage(&self) -> Stage {
        self.shared.as_ref().map_or(Stage::Announced, |shared| shared.stage())
    }

    pub(super) fn set_stage(&self, stage: Stage) {
        if let Some(shared) = &self.shared {
            shared.stage.store(stage as u8, Relaxed);
        }
    }

    /// Bytes that the node keeps for it: of the snapshot, and of the log behind its position.
    pub fn pending_bytes(&self, log_end: u64) -> u64 {
        self.limited_bytes(log_end) + (self.payload_bytes + self.sending_payload_bytes) as u64
    }

    /// Of these, the ones that count for `client-output-buffer-limit replica`: what it lacks of the log. What it lacks of the
    /// snapshot does not count. That is bounded anyway, and a replica that was disconnected over it would begin again and never
    /// finish.
    pub fn limited_bytes(&self, log_end: u64) -> u64 {
        let log = self.reader.as_ref().map_or(0, |reader| log_end.saturating_sub(reader.offset()));
        log + (self.sending_bytes - self.sending_payload_bytes) as u64
    }

    pub(super) fn wants_log(&self) -> bool {
        self.stage() == Stage::Online && !self.starts_on_ack && !self.rdb_only
    }

    /// All of the snapshot was given to sends.
    pub(super) fn has_whole_payload(&self) -> bool {
        self.payload_ended && self.payload.is_empty()
    }

    /// The next pieces to send; empty: nothing for now.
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

    /// A replica that acknowledged before the end of the last send was known was not listened to, and the stream
    /// began with its next acknowledgement, a second later.
    #[test]
    fn a_replica_may_have_its_snapshot_while_the_last_piece_is_in_flight() {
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

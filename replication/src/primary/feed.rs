//! The state machine of one replica's connection on the primary: its way from PSYNC to the live
//! stream, the bytes to send next, and its timeout.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::log::Reader;

/// The maximum bytes of the log per send. The kernel copies them inside the system call, and over
/// loopback also receives them there. With a megabyte, that stalled other clients for more than two
/// milliseconds.
pub const SEND_BYTES_MAX: usize = 1 << 16;

/// After a slow event loop iteration, a send may have [`SEND_BYTES_MAX`] for each of up to this
/// many milliseconds. An iteration has only one send, so slow writes would otherwise outrun any
/// replica.
const SLOW_ITERATION_MS_MAX: u64 = 64;

/// The bytes of snapshot data that end a send. Fewer than for the log, because clients have
/// priority.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 14;

/// The maximum number of buffers per vectored send.
const SEND_PIECES_MAX: usize = 1024;

/// The interval of the newlines that keep a waiting replica from timing out.
const NEWLINE_MS: u64 = 1000;

/// The synchronization stage of a replica, as INFO and WAIT see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ReplicaStage {
    /// The replica has sent REPLCONF but has not requested a sync.
    Announced = 0,
    /// The replica waits for a snapshot to start.
    Waiting = 1,
    /// The replica is receiving or loading a snapshot.
    Receiving = 2,
    /// The replica receives the live stream.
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

    /// Returns the stage's name in INFO. With `is_diskless` the snapshot is sent while it is taken,
    /// which Redis reports as `wait_bgsave`.
    pub fn word(self, is_diskless: bool) -> &'static str {
        match self {
            ReplicaStage::Announced | ReplicaStage::Waiting => "wait_bgsave",
            ReplicaStage::Receiving if is_diskless => "wait_bgsave",
            ReplicaStage::Receiving => "send_bulk",
            ReplicaStage::Online => "online",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Announced,
    /// Waits for the snapshot point, or for the file that is written from there.
    AwaitingSnapshot,
    /// Sends the RDB. With `has_ended`, all of it is queued.
    Snapshot {
        has_ended: bool,
        then: AfterSnapshot,
    },
    /// The RDB is sent, and the replica loads it.
    AwaitingAck,
    /// The main one of two connections waits for the other's snapshot point.
    AwaitingLog,
    /// The main connection sends the log, which the replica buffers until it has loaded the
    /// snapshot.
    Buffered,
    /// A [`Transfer`](super::Transfer) supplies the output.
    Interleaved,
    Online,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AfterSnapshot {
    Stream,
    /// A replica finds the EOF mark only if no bytes follow it, so the stream must wait.
    AwaitAck,
    Close,
}

/// A step of a full sync that the connection's owner must act on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedAction {
    /// The RDB is sent, and the stream starts with the first acknowledgement.
    SnapshotSent,
    /// The full sync has succeeded.
    Online,
    /// The replica has the RDB, and wants nothing else.
    Close,
}

/// The result of [`Feed::tick`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimerAction {
    SendNewline,
    TimedOut,
}

/// The state of the connection, for [`Feed::tick`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Activity {
    /// When the replica last sent anything.
    pub heard_ms: u64,
    pub is_sending: bool,
    /// See [`Transfer::stalled_since_ms`](super::Transfer::stalled_since_ms).
    pub stalled_since_ms: Option<u64>,
}

/// The primary's state of one replica's connection.
#[derive(Default)]
pub struct Feed {
    phase: Phase,
    /// The replica's position in the log.
    reader: Option<Reader>,
    /// The bytes to send before the log.
    payload: VecDeque<Bytes>,
    payload_bytes: usize,
    end_mark: Option<Bytes>,
    /// The bytes of the send in flight that are from the payload, and from the log.
    sending_payload_bytes: usize,
    sending_log_bytes: usize,
    /// When the sync last made progress.
    active_ms: u64,
    newline_ms: u64,
}

impl Feed {
    /// Handles an accepted partial resynchronization from the position of `reader`.
    pub fn handle_continue(&mut self, reader: Reader, now_ms: u64) {
        self.phase = Phase::Online;
        self.reader = Some(reader);
        self.active_ms = now_ms;
    }

    /// Makes the replica wait for the snapshot of a full sync.
    pub fn await_snapshot(&mut self) {
        self.phase = Phase::AwaitingSnapshot;
    }

    /// Makes this the main connection of a sync over two connections. It waits for the snapshot
    /// point of the other.
    pub fn await_log(&mut self) {
        self.phase = Phase::AwaitingLog;
    }

    /// Starts to send the log on a main connection. Returns false if it has already started.
    pub fn begin_log(&mut self, reader: Reader) -> bool {
        let is_waiting = self.phase == Phase::AwaitingLog;
        if is_waiting {
            self.phase = Phase::Buffered;
            self.reader = Some(reader);
        }
        is_waiting
    }

    /// Handles the snapshot point. `reader` is there, unless another connection sends the log.
    pub fn handle_snapshot_point(&mut self, reader: Option<Reader>, now_ms: u64) {
        self.reader = reader;
        self.newline_ms = now_ms;
    }

    /// Starts to send the RDB, which has either an `end_mark` or a length.
    pub fn begin_snapshot(&mut self, end_mark: Option<Bytes>, is_rdb_only: bool, now_ms: u64) {
        let then = match (is_rdb_only, &end_mark) {
            (true, _) => AfterSnapshot::Close,
            (false, Some(_)) => AfterSnapshot::AwaitAck,
            (false, None) => AfterSnapshot::Stream,
        };
        self.phase = Phase::Snapshot { has_ended: false, then };
        self.end_mark = end_mark;
        self.active_ms = now_ms;
    }

    /// Queues the next bytes of the RDB. Returns false if this connection sends none.
    pub fn handle_snapshot(&mut self, pieces: Vec<Bytes>, is_last: bool) -> bool {
        let Phase::Snapshot { has_ended, .. } = &mut self.phase else { return false };
        *has_ended = is_last;
        let end_mark = if is_last { self.end_mark.take() } else { None };
        self.queue(pieces.into_iter().chain(end_mark));
        true
    }

    /// Starts or resumes an interleaved sync.
    pub fn begin_transfer(&mut self, now_ms: u64) {
        self.phase = Phase::Interleaved;
        self.active_ms = now_ms;
    }

    /// Continues after an interleaved sync with its `unsent` bytes, and then the log.
    pub fn end_transfer(&mut self, unsent: VecDeque<Bytes>, reader: Reader) -> FeedAction {
        self.phase = Phase::Online;
        self.reader = Some(reader);
        self.queue(unsent);
        FeedAction::Online
    }

    fn queue(&mut self, pieces: impl IntoIterator<Item = Bytes>) {
        for mut piece in pieces {
            self.payload_bytes += piece.len();
            // Only a completed send shows that the replica is alive. One send of a large value
            // could outlast the timeout, so the value is split.
            while piece.len() > SEND_BYTES_MAX {
                self.payload.push_back(piece.split_to(SEND_BYTES_MAX));
            }
            self.payload.push_back(piece);
        }
    }

    /// Handles an acknowledgement, which ends a full sync if the replica can have loaded it.
    pub fn handle_ack(&mut self) -> Option<FeedAction> {
        let has_loaded = match self.phase {
            Phase::AwaitingAck | Phase::Buffered => true,
            // The acknowledgement may arrive before the completion of the last send.
            Phase::Snapshot { then: AfterSnapshot::AwaitAck, .. } => self.has_sent_snapshot(),
            _ => false,
        };
        if !has_loaded {
            return None;
        }
        self.phase = Phase::Online;
        Some(FeedAction::Online)
    }

    /// Takes the buffers of the next send, which may be none. No send may be in flight.
    /// `iteration_ms` is how long the current event loop iteration has lasted.
    pub fn poll_send(&mut self, iteration_ms: u64, now_ms: u64) -> Vec<Bytes> {
        let mut pieces = Vec::new();
        let mut bytes = 0;
        while bytes < PAYLOAD_BYTES_MAX
            && pieces.len() < SEND_PIECES_MAX
            && let Some(piece) = self.payload.pop_front()
        {
            bytes += piece.len();
            pieces.push(piece);
        }
        if !pieces.is_empty() {
            self.payload_bytes -= bytes;
            self.sending_payload_bytes = bytes;
            self.active_ms = now_ms;
        } else if self.sends_log()
            && let Some(reader) = &mut self.reader
        {
            let bytes_max = SEND_BYTES_MAX * iteration_ms.clamp(1, SLOW_ITERATION_MS_MAX) as usize;
            while let Some(piece) = reader.read(bytes_max - bytes) {
                bytes += piece.len();
                pieces.push(piece);
            }
            self.sending_log_bytes = bytes;
        }
        pieces
    }

    /// Handles a connection with nothing in flight and nothing to send, which may end the RDB.
    pub fn handle_idle(&mut self, now_ms: u64) -> Option<FeedAction> {
        let Phase::Snapshot { has_ended: true, then } = self.phase else { return None };
        let (phase, action) = match then {
            AfterSnapshot::Stream => (Phase::Online, FeedAction::Online),
            AfterSnapshot::AwaitAck => (Phase::AwaitingAck, FeedAction::SnapshotSent),
            AfterSnapshot::Close => (self.phase, FeedAction::Close),
        };
        self.phase = phase;
        self.active_ms = now_ms;
        Some(action)
    }

    /// Handles the completion of a send. Returns how many of its bytes were from the payload.
    pub fn handle_sent(&mut self, now_ms: u64) -> usize {
        // A replica that is reading the snapshot is alive.
        if self.stage() == ReplicaStage::Receiving {
            self.active_ms = now_ms;
        }
        self.sending_log_bytes = 0;
        std::mem::take(&mut self.sending_payload_bytes)
    }

    /// Returns whether a waiting replica needs a keepalive, or the replica has made no progress for
    /// `timeout_ms`.
    pub fn tick(
        &mut self,
        activity: Activity,
        timeout_ms: u64,
        now_ms: u64,
    ) -> Option<TimerAction> {
        let quiet_since_ms = activity.heard_ms.max(self.active_ms);
        // During a transfer, only reading counts as progress. A replica that sends keepalives but
        // reads nothing would stall the snapshot.
        let silent_since_ms = match self.phase {
            Phase::AwaitingSnapshot if now_ms - self.newline_ms >= NEWLINE_MS => {
                self.newline_ms = now_ms;
                return Some(TimerAction::SendNewline);
            }
            Phase::Snapshot { .. } if activity.is_sending => self.active_ms,
            Phase::Interleaved => activity.stalled_since_ms.unwrap_or(quiet_since_ms),
            Phase::AwaitingAck | Phase::Online => quiet_since_ms,
            // The replica waits for this node, or its other connection has the timeout.
            _ => return None,
        };
        (now_ms.saturating_sub(silent_since_ms) > timeout_ms).then_some(TimerAction::TimedOut)
    }

    pub fn stage(&self) -> ReplicaStage {
        match self.phase {
            Phase::Announced => ReplicaStage::Announced,
            Phase::AwaitingSnapshot | Phase::AwaitingLog => ReplicaStage::Waiting,
            Phase::Online => ReplicaStage::Online,
            _ => ReplicaStage::Receiving,
        }
    }

    /// Returns whether [`Feed::poll_send`] continues with the log once the payload is sent.
    pub fn sends_log(&self) -> bool {
        matches!(self.phase, Phase::Buffered | Phase::Online)
    }

    /// Returns whether the whole RDB has been taken for sending.
    pub fn has_sent_snapshot(&self) -> bool {
        match self.phase {
            Phase::Snapshot { has_ended, .. } => has_ended && self.payload.is_empty(),
            phase => matches!(phase, Phase::AwaitingAck | Phase::Online),
        }
    }

    /// Returns the offset up to which the log has been taken for sending.
    pub fn log_offset(&self) -> Option<u64> {
        self.reader.as_ref().map(Reader::offset)
    }

    /// Returns the bytes of the log that are queued or in flight.
    pub fn held_log_bytes(&self, log_end: u64) -> u64 {
        let unsent = self.log_offset().map_or(0, |offset| log_end.saturating_sub(offset));
        unsent + self.sending_log_bytes as u64
    }

    /// Returns the bytes of the payload that are queued or in flight.
    pub fn held_payload_bytes(&self) -> usize {
        self.payload_bytes + self.sending_payload_bytes
    }

    pub fn into_reader(self) -> Option<Reader> {
        self.reader
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Log;

    /// Returns a feed at its snapshot point, after which the log has the bytes `log`.
    fn at_snapshot_point() -> Feed {
        let log = Log::default();
        let mut feed = Feed::default();
        log.start(0);
        feed.await_snapshot();
        feed.handle_snapshot_point(log.reader_at(0), 0);
        log.append_raw(b"log");
        feed
    }

    fn send(feed: &mut Feed) -> Vec<u8> {
        let bytes = feed.poll_send(0, 0).concat();
        feed.handle_sent(0);
        bytes
    }

    #[test]
    fn the_log_follows_an_end_mark_only_after_an_acknowledgement() {
        let mut feed = at_snapshot_point();
        feed.begin_snapshot(Some("mark".into()), false, 0);
        feed.handle_snapshot(vec!["rdb".into()], true);
        assert_eq!(feed.handle_ack(), None);
        assert_eq!(send(&mut feed), b"rdbmark");
        assert_eq!(feed.handle_idle(0), Some(FeedAction::SnapshotSent));
        assert_eq!(send(&mut feed), b"");
        assert_eq!(feed.handle_ack(), Some(FeedAction::Online));
        assert_eq!(send(&mut feed), b"log");
    }

    #[test]
    fn an_acknowledgement_may_overtake_the_completion_of_the_last_send() {
        let mut feed = at_snapshot_point();
        feed.begin_snapshot(Some("mark".into()), false, 0);
        feed.handle_snapshot(vec!["rdb".into()], true);
        feed.poll_send(0, 0);
        assert_eq!(feed.handle_ack(), Some(FeedAction::Online));
    }

    #[test]
    fn a_file_is_followed_by_the_log_unless_only_it_is_wanted() {
        let cases = [(false, FeedAction::Online, "log"), (true, FeedAction::Close, "")];
        for (is_rdb_only, action, rest) in cases {
            let mut feed = at_snapshot_point();
            feed.begin_snapshot(None, is_rdb_only, 0);
            feed.handle_snapshot(vec!["rdb".into()], true);
            assert_eq!(send(&mut feed), b"rdb");
            assert_eq!(feed.handle_idle(0), Some(action));
            assert_eq!(send(&mut feed), rest.as_bytes());
        }
    }

    /// Regression: a replica that acknowledged just after a resume never got the bytes that the
    /// previous connection had lost.
    #[test]
    fn the_unsent_rest_of_a_transfer_precedes_the_log() {
        let reader = at_snapshot_point().into_reader().unwrap();
        let mut feed = Feed::default();
        feed.begin_transfer(0);
        feed.end_transfer(["lost".into()].into(), reader);
        assert_eq!([send(&mut feed), send(&mut feed)], [&b"lost"[..], b"log"]);
    }

    #[test]
    fn a_send_grows_with_the_duration_of_the_iteration() {
        let log = Log::default();
        let mut feed = Feed::default();
        log.start(0);
        feed.handle_continue(log.reader_at(0).unwrap(), 0);
        log.append_raw(&vec![0; 100 * SEND_BYTES_MAX]);
        for (iteration_ms, multiple) in [(0, 1), (1, 1), (10, 10), (5000, 64)] {
            let bytes = feed.poll_send(iteration_ms, 0).concat().len();
            assert_eq!(bytes, multiple * SEND_BYTES_MAX);
            feed.handle_sent(0);
        }
    }

    #[test]
    fn keepalives_do_not_excuse_a_replica_that_reads_no_snapshot() {
        let mut feed = at_snapshot_point();
        assert_eq!(feed.tick(Activity::default(), 10, 1000), Some(TimerAction::SendNewline));
        feed.begin_snapshot(None, false, 1000);
        let waiting = Activity { heard_ms: 2000, ..Activity::default() };
        assert_eq!(feed.tick(waiting, 10, 2000), None);
        let sending = Activity { is_sending: true, ..waiting };
        assert_eq!(feed.tick(sending, 10, 2000), Some(TimerAction::TimedOut));
    }

    #[test]
    fn a_main_connection_gets_no_newline_and_no_timeout_before_its_acknowledgement() {
        let mut feed = Feed::default();
        feed.await_log();
        assert_eq!((feed.tick(Activity::default(), 10, 5000), feed.handle_ack()), (None, None));
        assert!(feed.begin_log(at_snapshot_point().into_reader().unwrap()));
        assert_eq!(send(&mut feed), b"log");
        assert_eq!(feed.tick(Activity::default(), 10, 5000), None);
        assert_eq!(feed.handle_ack(), Some(FeedAction::Online));
    }
}

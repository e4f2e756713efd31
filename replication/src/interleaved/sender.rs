//! The primary's side of an interleaved sync: decides what to send next, and keeps what the replica
//! has not confirmed, so that it can be sent again on a new connection.
//!
//! It holds references to the snapshot's chunks and the log's blocks, and copies neither.

use std::collections::VecDeque;

use bytes::Bytes;
use ringfort_store::rdb::crc64;

use super::Progress;
use super::frame::{BODY_BYTES_MAX, END_BYTES, End, FrameKind, Header};
use crate::log::Reader;

/// The most buffers in one send.
const PIECES_MAX: usize = 1000;

/// Which part of the stream goes first while both have bytes to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// The usual case: the scan can wait, whereas unsent log takes memory. The snapshot still gets
    /// an eighth of the link, so that it ends whatever clients write.
    Log,
    /// The replica has buffered much of the log already. The log gets a third of the link.
    MostlySnapshot,
    /// Old values of changed keys are piling up. The log gets a 32nd of the link.
    Snapshot,
}

/// The buffers of one send.
#[derive(Debug, Default)]
pub struct Outgoing {
    pub pieces: Vec<Bytes>,
    /// How many of the bytes were taken from the snapshot's queue, which makes room for more.
    pub snapshot_bytes: usize,
}

/// A replica named a position that it cannot have, or whose bytes it had already confirmed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("position {position} is outside the unconfirmed bytes, {first} to {last}")]
pub struct PositionError {
    position: u64,
    first: u64,
    last: u64,
}

/// The primary's state of one interleaved sync, which outlives its connections.
pub struct Sender {
    log: Reader,
    log_checksum: u64,
    /// The RDB bytes that are not in a frame yet, each with the progress that it completes.
    snapshot: VecDeque<(Bytes, Progress)>,
    progress: Progress,
    /// Set once the whole snapshot is queued; see [`End::consistent_at`].
    consistent_at: Option<u64>,
    /// The number of the next frame, or `None` after the last one.
    next_frame: Option<u32>,
    /// The bytes that the part with priority has sent since the other's last frame.
    lead_bytes: usize,
    /// The size of the last frame of the part without priority.
    yielded_bytes: usize,
    /// The sent bytes from position `confirmed` to position `sent`.
    unconfirmed: VecDeque<Bytes>,
    /// The bytes after `sent` that an earlier connection has lost.
    lost: VecDeque<Bytes>,
    confirmed: u64,
    sent: u64,
    /// The position after the last lost byte, or `sent` if that is greater.
    produced: u64,
    window_bytes: u64,
}

impl Sender {
    /// `log` is at the snapshot point. Sending pauses while `window_bytes` are unconfirmed.
    pub fn new(log: Reader, window_bytes: u64) -> Sender {
        Sender {
            log,
            log_checksum: 0,
            snapshot: VecDeque::new(),
            progress: Progress::default(),
            consistent_at: None,
            next_frame: Some(0),
            lead_bytes: 0,
            yielded_bytes: 0,
            unconfirmed: VecDeque::new(),
            lost: VecDeque::new(),
            confirmed: 0,
            sent: 0,
            produced: 0,
            window_bytes,
        }
    }

    /// Queues the next bytes of the RDB, after which the snapshot has made `progress`.
    pub fn handle_snapshot(&mut self, pieces: impl IntoIterator<Item = Bytes>, progress: Progress) {
        let filled = pieces.into_iter().filter(|piece| !piece.is_empty());
        self.snapshot.extend(filled.map(|piece| (piece, progress)));
    }

    /// Marks the end of the RDB. The log must already reach `consistent_at`.
    pub fn handle_snapshot_end(&mut self, consistent_at: u64) {
        self.consistent_at = Some(consistent_at);
    }

    /// Releases the bytes before `position`, which the replica has received.
    pub fn handle_confirmation(&mut self, position: u64) -> Result<(), PositionError> {
        let first = self.confirmed;
        let last = self.sent;
        if !(first..=last).contains(&position) {
            return Err(PositionError { position, first, last });
        }
        while self.confirmed < position {
            let piece = self.unconfirmed.front_mut().expect("the queue reaches `sent`");
            let bytes = piece.len().min((position - self.confirmed) as usize);
            self.confirmed += bytes as u64;
            *piece = piece.slice(bytes..);
            if piece.is_empty() {
                self.unconfirmed.pop_front();
            }
        }
        Ok(())
    }

    /// Continues at `position` on a new connection.
    pub fn handle_resume(&mut self, position: u64) -> Result<(), PositionError> {
        self.handle_confirmation(position)?;
        self.unconfirmed.append(&mut self.lost);
        std::mem::swap(&mut self.unconfirmed, &mut self.lost);
        self.sent = position;
        Ok(())
    }

    /// Returns the next buffers to send, of about `bytes_max` bytes, or none.
    pub fn poll_send(&mut self, priority: Priority, bytes_max: usize) -> Outgoing {
        let mut outgoing = Outgoing::default();
        let bytes_max = bytes_max.min(BODY_BYTES_MAX);
        if self.sent - self.confirmed >= self.window_bytes {
            return outgoing;
        }
        if !self.lost.is_empty() {
            let mut bytes = 0;
            while bytes < bytes_max
                && outgoing.pieces.len() < PIECES_MAX
                && let Some(piece) = self.lost.pop_front()
            {
                bytes += piece.len();
                outgoing.pieces.push(piece);
            }
        } else if self.next_frame.is_none() {
            outgoing.pieces = self.read_log(bytes_max, PIECES_MAX);
        } else if !self.write_end(&mut outgoing) {
            self.write_frames(priority, bytes_max, &mut outgoing);
        }
        self.sent += total_bytes(&outgoing.pieces) as u64;
        self.produced = self.produced.max(self.sent);
        self.unconfirmed.extend(outgoing.pieces.iter().cloned());
        outgoing
    }

    /// Writes a frame of the log or the snapshot, whichever is due under `priority`, and fills the
    /// rest of the send with the other. A busy worker sends rarely, and would otherwise spend every
    /// send on a few bytes of log.
    fn write_frames(&mut self, priority: Priority, mut bytes_max: usize, outgoing: &mut Outgoing) {
        let (first, second, ratio) = match priority {
            Priority::Log => (FrameKind::Log, FrameKind::Snapshot, 7),
            Priority::MostlySnapshot => (FrameKind::Snapshot, FrameKind::Log, 2),
            Priority::Snapshot => (FrameKind::Snapshot, FrameKind::Log, 31),
        };
        let must_yield = self.lead_bytes >= ratio * self.yielded_bytes;
        for kind in if must_yield { [second, first] } else { [first, second] } {
            let pieces_max = PIECES_MAX.saturating_sub(outgoing.pieces.len());
            let body = match kind {
                FrameKind::Log => self.read_log(bytes_max, pieces_max),
                _ => self.read_snapshot(bytes_max, pieces_max),
            };
            let bytes = total_bytes(&body);
            if bytes == 0 {
                continue;
            }
            match kind {
                FrameKind::Log => {
                    self.log_checksum = body
                        .iter()
                        .fold(self.log_checksum, |crc, piece| crc64::checksum(crc, piece));
                }
                _ => outgoing.snapshot_bytes = bytes,
            }
            if kind == first {
                self.lead_bytes = self.lead_bytes.saturating_add(bytes);
            } else {
                self.lead_bytes = 0;
                self.yielded_bytes = bytes;
            }
            outgoing.pieces.push(self.header(kind, bytes));
            outgoing.pieces.extend(body);
            bytes_max -= bytes;
        }
    }

    /// Writes the last frame if the replica has been sent all that it needs for consistent data.
    fn write_end(&mut self, outgoing: &mut Outgoing) -> bool {
        let is_due = |at: &u64| self.snapshot.is_empty() && self.log.offset() >= *at;
        let Some(consistent_at) = self.consistent_at.filter(is_due) else { return false };
        self.progress = Progress::COMPLETE;
        let body = End::new(consistent_at, self.log_checksum).encode();
        outgoing.pieces = vec![self.header(FrameKind::End, END_BYTES), body.to_vec().into()];
        self.next_frame = None;
        true
    }

    fn header(&mut self, kind: FrameKind, body_bytes: usize) -> Bytes {
        let number = self.next_frame.expect("no frame follows the last one");
        self.next_frame = Some(number.wrapping_add(1));
        Bytes::copy_from_slice(
            &Header { kind, progress: self.progress, number, body_bytes }.encode(),
        )
    }

    fn read_log(&mut self, mut bytes_max: usize, pieces_max: usize) -> Vec<Bytes> {
        let read = || self.log.read(bytes_max).inspect(|piece| bytes_max -= piece.len());
        std::iter::from_fn(read).take(pieces_max).collect()
    }

    fn read_snapshot(&mut self, mut bytes_max: usize, pieces_max: usize) -> Vec<Bytes> {
        let mut pieces = Vec::new();
        while bytes_max > 0
            && pieces.len() < pieces_max
            && let Some((mut piece, progress)) = self.snapshot.pop_front()
        {
            if piece.len() > bytes_max {
                self.snapshot.push_front((piece.split_off(bytes_max), progress));
            } else {
                self.progress = progress;
            }
            bytes_max -= piece.len();
            pieces.push(piece);
        }
        pieces
    }

    /// Returns whether the last frame has been produced, so that the rest is the plain log.
    pub fn has_ended(&self) -> bool {
        self.next_frame.is_none()
    }

    /// Ends the transfer once the replica has loaded the snapshot. Returns the bytes that must
    /// still be sent, and the reader of the log that follows them.
    pub fn finish(self) -> (VecDeque<Bytes>, Reader) {
        (self.lost, self.log)
    }

    pub fn progress(&self) -> Progress {
        self.progress
    }

    /// Returns the number of bytes that the replica has confirmed.
    pub fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// Returns the bytes that are kept because the replica may not have received them.
    pub fn unconfirmed_bytes(&self) -> u64 {
        self.produced - self.confirmed
    }

    /// Returns the offset up to which the log has been taken for sending.
    pub fn log_offset(&self) -> u64 {
        self.log.offset()
    }
}

fn total_bytes(pieces: &[Bytes]) -> usize {
    pieces.iter().map(Bytes::len).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Log;

    /// Returns a sender with a megabyte each of log and snapshot.
    fn sender(window_bytes: u64) -> Sender {
        let log = Log::default();
        log.start(0);
        let mut sender = Sender::new(log.reader_at(0).unwrap(), window_bytes);
        log.append_raw(&vec![b'l'; 1 << 20]);
        sender.handle_snapshot([vec![b's'; 1 << 20].into()], Progress::COMPLETE);
        sender
    }

    #[test]
    fn each_part_gets_its_share_of_a_saturated_link() {
        for (priority, snapshot_frames) in
            [(Priority::Log, 8), (Priority::MostlySnapshot, 42), (Priority::Snapshot, 62)]
        {
            let mut sender = sender(u64::MAX);
            let frames = (0..64).filter(|_| sender.poll_send(priority, 1000).snapshot_bytes > 0);
            assert_eq!(frames.count(), snapshot_frames, "{priority:?}");
        }
    }

    #[test]
    fn a_trickle_of_log_leaves_the_rest_of_each_send_to_the_snapshot() {
        let log = Log::default();
        log.start(0);
        let mut sender = Sender::new(log.reader_at(0).unwrap(), u64::MAX);
        sender.handle_snapshot([vec![b's'; 1 << 20].into()], Progress::COMPLETE);
        for _ in 0..10 {
            log.append_raw(&[b'l'; 10]);
            assert!(sender.poll_send(Priority::Log, 1000).snapshot_bytes >= 980);
        }
    }

    #[test]
    fn sending_pauses_at_the_window_until_bytes_are_confirmed() {
        let mut sender = sender(2000);
        let mut sends = || !sender.poll_send(Priority::Log, 1000).pieces.is_empty();
        assert_eq!([sends(), sends(), sends()], [true, true, false]);
        sender.handle_confirmation(500).unwrap();
        assert!(!sender.poll_send(Priority::Log, 1000).pieces.is_empty());
    }

    #[test]
    fn a_position_outside_the_kept_bytes_is_refused() {
        let mut sender = sender(u64::MAX);
        sender.poll_send(Priority::Log, 1000);
        sender.handle_confirmation(100).unwrap();
        assert!(sender.handle_resume(99).is_err() && sender.handle_resume(1012).is_err());
        assert_eq!(sender.handle_resume(1011), Ok(()));
    }
}

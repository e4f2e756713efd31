//! The replica's side of an interleaved sync: splits the stream into the RDB and the log, checks
//! it, and knows where to resume. Input may end at any byte.

use std::ops::Range;

use ringfort_store::rdb::crc64;

use super::frame::{END_BYTES, End, FrameKind, HEADER_BYTES, Header};
use super::{Progress, ResumePoint, Token};

/// The replica confirms its position after this many bytes. The primary stops sending once its
/// window is full of unconfirmed bytes, so this is far less than a window.
const CONFIRMATION_BYTES: u64 = 256 << 10;

/// A piece of the stream's contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part<'a> {
    Snapshot(&'a [u8]),
    Log(&'a [u8]),
    /// The RDB is complete, and the log has arrived up to `consistent_at`. The data must not be
    /// used before the log has been applied up to that offset.
    End {
        consistent_at: u64,
    },
}

/// The stream is damaged. The transfer cannot be resumed afterwards.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StreamError {
    #[error("invalid frame header before byte {position} of the full sync")]
    Header { position: u64 },
    #[error("frame {found} of the full sync arrived in place of frame {expected}")]
    Order { expected: u32, found: u32 },
    #[error("checksum mismatch in the log that was sent with the snapshot")]
    Checksum,
    #[error("the snapshot needs the log up to offset {needed}, but {first} to {last} was sent")]
    MissingLog { needed: u64, first: u64, last: u64 },
}

enum State {
    Header,
    Body { kind: FrameKind, left_bytes: usize },
    PlainLog,
}

/// The replica's state of one interleaved sync, which outlives its connections.
pub struct Receiver {
    token: Token,
    state: State,
    /// The part of a header or of the last frame's body that has arrived.
    partial: Vec<u8>,
    next_frame: u32,
    position: u64,
    confirmed: u64,
    progress: Progress,
    snapshot_offset: u64,
    framed_log_bytes: u64,
    log_checksum: u64,
}

impl Receiver {
    /// Starts the transfer `token` of a snapshot that was taken at `snapshot_offset`.
    pub fn new(token: Token, snapshot_offset: u64) -> Receiver {
        Receiver {
            token,
            state: State::Header,
            partial: Vec::new(),
            next_frame: 0,
            position: 0,
            confirmed: 0,
            progress: Progress::default(),
            snapshot_offset,
            framed_log_bytes: 0,
            log_checksum: 0,
        }
    }

    /// Consumes bytes from the front of `input`, and returns the next part. Returns `None` once
    /// `input` is empty.
    pub fn next<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<Part<'a>>, StreamError> {
        while !input.is_empty() {
            match self.state {
                State::PlainLog => return Ok(Some(Part::Log(self.take(input, usize::MAX)))),
                State::Header => {
                    if let Some(header) = self.collect::<HEADER_BYTES>(input) {
                        self.begin_frame(header)?;
                    }
                }
                State::Body { kind: FrameKind::End, .. } => {
                    if let Some(end) = self.collect::<END_BYTES>(input) {
                        return self.end(End::decode(end)).map(Some);
                    }
                }
                State::Body { kind, left_bytes } => {
                    let bytes = self.take(input, left_bytes);
                    self.state = match left_bytes - bytes.len() {
                        0 => State::Header,
                        left_bytes => State::Body { kind, left_bytes },
                    };
                    if kind == FrameKind::Snapshot {
                        return Ok(Some(Part::Snapshot(bytes)));
                    }
                    self.framed_log_bytes += bytes.len() as u64;
                    self.log_checksum = crc64::checksum(self.log_checksum, bytes);
                    return Ok(Some(Part::Log(bytes)));
                }
            }
        }
        Ok(None)
    }

    fn take<'a>(&mut self, input: &mut &'a [u8], bytes_max: usize) -> &'a [u8] {
        let taken;
        (taken, *input) = input.split_at(input.len().min(bytes_max));
        self.position += taken.len() as u64;
        taken
    }

    /// Returns the next `N` bytes once all of them have arrived.
    fn collect<const N: usize>(&mut self, input: &mut &[u8]) -> Option<[u8; N]> {
        let taken = self.take(input, N - self.partial.len());
        self.partial.extend_from_slice(taken);
        let whole = self.partial[..].try_into().ok()?;
        self.partial.clear();
        Some(whole)
    }

    fn begin_frame(&mut self, header: [u8; HEADER_BYTES]) -> Result<(), StreamError> {
        let Header { kind, progress, number, body_bytes } =
            Header::decode(header).ok_or(StreamError::Header { position: self.position })?;
        if number != self.next_frame {
            return Err(StreamError::Order { expected: self.next_frame, found: number });
        }
        self.next_frame = number.wrapping_add(1);
        self.progress = progress;
        self.state = State::Body { kind, left_bytes: body_bytes };
        Ok(())
    }

    fn end(&mut self, end: End) -> Result<Part<'static>, StreamError> {
        let End { consistent_at, .. } = end;
        if end != End::new(consistent_at, self.log_checksum) {
            return Err(StreamError::Checksum);
        }
        let first = self.snapshot_offset;
        let last = self.snapshot_offset + self.framed_log_bytes;
        if !(first..=last).contains(&consistent_at) {
            return Err(StreamError::MissingLog { needed: consistent_at, first, last });
        }
        self.state = State::PlainLog;
        Ok(Part::End { consistent_at })
    }

    /// Returns the position to confirm to the primary, if enough has arrived since the last one.
    pub fn poll_confirmation(&mut self) -> Option<u64> {
        (self.position - self.confirmed >= CONFIRMATION_BYTES).then(|| self.confirm())
    }

    /// Returns the position to confirm now, as a keepalive.
    pub fn confirm(&mut self) -> u64 {
        self.confirmed = self.position;
        self.position
    }

    /// Returns the point from which a new connection must continue.
    pub fn resume_point(&self) -> ResumePoint {
        ResumePoint { token: self.token, position: self.position }
    }

    /// Returns the positions that the current frame of the RDB or the log still lacks.
    pub fn missing(&self) -> Range<u64> {
        match self.state {
            State::Body { kind: FrameKind::Snapshot | FrameKind::Log, left_bytes } => {
                self.position..self.position + left_bytes as u64
            }
            _ => Range::default(),
        }
    }

    pub fn progress(&self) -> Progress {
        self.progress
    }
}

//! Sends data. Each connection has one operation in flight at a time, and the ring owns its memory
//! until it completes.
//!
//! A buffer is sent with `send`, and a list of pieces with `sendmsg` (`pieces.rs`). Long pieces use
//! zero copy, until the kernel rejects it or reports that it copied anyway (loopback, or a network
//! card without scatter-gather). From then on the connection uses ordinary sends.
//! A spliced buffer is sent with `sendmsg` too, but never with zero copy.

use std::os::fd::AsRawFd;

use io_uring::types::Fd;
use io_uring::{cqueue, opcode};
use socket2::SockRef;

use super::pieces::{PieceOutcome, PieceSend};
use super::{Connection, Operation, Uring};
use crate::driver::payload::REPLY_BYTES_MAX;
use crate::driver::{Completion, Errno, Payload};

/// The maximum number of finished [`PieceSend`]s (vectored send objects) kept for reuse. It matches
/// what a busy worker has in flight: one for each of a few replicas.
const SPARE_MAX: usize = 8;

/// The io_uring flag `IORING_SEND_ZC_REPORT_USAGE` (Linux 6.2): makes a zero-copy send's
/// notification tell whether the kernel copied the data anyway.
const REPORT_USAGE: u16 = 1 << 3;

/// A connection's send in flight.
pub(super) enum Send {
    Buffer(BufferSend),
    Pieces(Box<PieceSend>),
}

pub(super) struct BufferSend {
    buffer: Vec<u8>,
    sent_bytes: usize,
}

/// The ring-wide settings and spare objects for vectored sends.
pub(super) struct PieceSending {
    /// The minimum average buffer length, in bytes, at which a vectored send uses zero copy.
    zero_copy_bytes_min: usize,
    /// Finished vectored send objects, kept for reuse. They stay boxed, so that taking one
    /// allocates nothing.
    #[allow(clippy::vec_box)]
    spare: Vec<Box<PieceSend>>,
}

impl PieceSending {
    pub(super) fn new(zero_copy_bytes_min: usize) -> PieceSending {
        PieceSending {
            zero_copy_bytes_min: match zero_copy_bytes_min {
                0 => usize::MAX,
                bytes => bytes,
            },
            spare: Vec::new(),
        }
    }

    fn start(&mut self, pieces: Payload) -> Box<PieceSend> {
        let mut send = self.spare.pop().unwrap_or_else(|| Box::new(PieceSend::new()));
        send.replace(pieces);
        send
    }

    /// Takes a vectored send's pieces and keeps the object for reuse. None of its operations may be
    /// in flight.
    fn finish(&mut self, mut send: Box<PieceSend>) -> Payload {
        let pieces = send.replace(Payload::Pieces(Vec::new()));
        if self.spare.len() < SPARE_MAX {
            self.spare.push(send);
        }
        pieces
    }
}

impl Uring {
    #[inline]
    pub(super) fn start_send(&mut self, index: u32, payload: Payload) {
        self.in_flight += 1;
        match payload {
            Payload::Buffer(buffer) => {
                self.arm_buffer_send(index, BufferSend { buffer, sent_bytes: 0 })
            }
            pieces => {
                let send = self.piece_sending.start(pieces);
                self.arm_piece_send(index, send);
            }
        }
    }

    #[inline(always)]
    fn arm_buffer_send(&mut self, index: u32, send: BufferSend) {
        let connection = &mut self.connections[index as usize];
        let socket = Fd(connection.socket().as_raw_fd());
        let rest = &send.buffer[send.sent_bytes..];
        let bytes = rest.len().min(REPLY_BYTES_MAX) as u32;
        // Without MSG_WAITALL, so that `sent_bytes` counts each part of a long buffer.
        let entry =
            opcode::Send::new(socket, rest.as_ptr(), bytes).flags(libc::MSG_NOSIGNAL).build();
        connection.keep_in_flight(Send::Buffer(send));
        // SAFETY: the buffer stays untouched in `connection.send` until the operation's completion
        // is reaped, and its bytes do not move with it. The socket is closed only after that.
        unsafe { self.push(entry.user_data(Operation::Send.user_data(index))) };
    }

    #[inline(never)]
    fn arm_piece_send(&mut self, index: u32, send: Box<PieceSend>) {
        // Replies are sent like a buffer. With zero copy, the next one would wait for an ACK.
        let is_reply = matches!(send.payload(), Payload::Spliced(_));
        let flags = (libc::MSG_NOSIGNAL | if is_reply { 0 } else { libc::MSG_WAITALL }) as u32;
        let connection = &mut self.connections[index as usize];
        let socket = Fd(connection.socket().as_raw_fd());
        let zero_copy_bytes_min = match connection.copies || is_reply {
            true => usize::MAX,
            false => self.piece_sending.zero_copy_bytes_min,
        };
        let Send::Pieces(send) = connection.keep_in_flight(Send::Pieces(send)) else {
            unreachable!("pieces were stored")
        };
        let entry = match send.prepare(zero_copy_bytes_min) {
            (message, false) => opcode::SendMsg::new(socket, message).flags(flags).build(),
            (message, true) => {
                opcode::SendMsgZc::new(socket, message).ioprio(REPORT_USAGE).flags(flags).build()
            }
        };
        // SAFETY: the boxed message with its iovecs and pieces stays untouched in `connection.send`
        // until the operation's last completion is reaped. The socket is closed only after the
        // operation's result is reaped.
        unsafe { self.push(entry.user_data(Operation::Send.user_data(index))) };
    }

    /// Handles a completion with `result` that finishes the send of a single buffer on an open
    /// connection, and returns the buffer. Returns `None`, and changes nothing, for any other.
    #[inline(always)]
    pub(super) fn take_ordinary_send(&mut self, result: i32, index: u32) -> Option<Vec<u8>> {
        let connection = &mut self.connections[index as usize];
        let Some(Send::Buffer(send)) = &connection.send else { return None };
        if result as isize != (send.buffer.len() - send.sent_bytes) as isize || connection.closing {
            return None;
        }
        let Some(Send::Buffer(send)) = connection.send.take() else { unreachable!("seen above") };
        connection.sent_bytes += result as u64;
        self.in_flight -= 1;
        Some(send.buffer)
    }

    pub(super) fn complete_send(
        &mut self,
        completion: &cqueue::Entry,
        index: u32,
    ) -> Option<Completion> {
        let connection = &mut self.connections[index as usize];
        match connection.send.take()? {
            Send::Buffer(send) => self.complete_buffer_send(completion.result(), index, send),
            Send::Pieces(mut send) => {
                match send.complete(completion.result(), completion.flags()) {
                    Some(outcome) => self.complete_piece_send(outcome, index, send),
                    None => {
                        connection.send = Some(Send::Pieces(send));
                        self.release_if_done(index)
                    }
                }
            }
        }
    }

    fn complete_buffer_send(
        &mut self,
        result: i32,
        index: u32,
        mut send: BufferSend,
    ) -> Option<Completion> {
        let connection = &mut self.connections[index as usize];
        let (again, sent) = match -result {
            ..=0 => {
                send.sent_bytes += result as usize;
                connection.sent_bytes += result as u64;
                (send.sent_bytes < send.buffer.len(), Ok(()))
            }
            libc::EINTR | libc::EAGAIN => (true, Ok(())),
            errno => (false, Err(errno)),
        };
        if again && !connection.closing {
            self.arm_buffer_send(index, send);
            return None;
        }
        self.finish_send(index, Payload::Buffer(send.buffer), sent)
    }

    fn complete_piece_send(
        &mut self,
        outcome: PieceOutcome,
        index: u32,
        mut send: Box<PieceSend>,
    ) -> Option<Completion> {
        let bytes = outcome.result.max(0) as u64;
        match outcome.zero_copy && !outcome.copied {
            true => self.stats.zero_copied_bytes += bytes,
            false => self.stats.copied_bytes += bytes,
        }
        let connection = &mut self.connections[index as usize];
        connection.copies |= outcome.copied;
        connection.sent_bytes += bytes;
        let (again, sent) = match -outcome.result {
            ..=0 => (!send.advance(bytes as usize), Ok(())),
            libc::EINTR | libc::EAGAIN => (true, Ok(())),
            // Linux 6.1 supports zero-copy sends, but cannot report whether it copied.
            libc::EINVAL if outcome.zero_copy => {
                self.piece_sending.zero_copy_bytes_min = usize::MAX;
                (true, Ok(()))
            }
            // This type of socket does not support zero copy, or the locked memory limit is
            // reached.
            libc::EOPNOTSUPP | libc::ENOMEM | libc::ENOBUFS if outcome.zero_copy => {
                connection.copies = true;
                (true, Ok(()))
            }
            errno => (false, Err(errno)),
        };
        if again && !connection.closing {
            self.arm_piece_send(index, send);
            return None;
        }
        let pieces = self.piece_sending.finish(send);
        self.finish_send(index, pieces, sent)
    }

    fn finish_send(
        &mut self,
        index: u32,
        payload: Payload,
        result: Result<(), Errno>,
    ) -> Option<Completion> {
        self.in_flight -= 1;
        if self.connections[index as usize].closing {
            return self.release_if_done(index);
        }
        Some(Completion::Sent { index, payload, result })
    }
}

impl Connection {
    /// Stores `send` for the duration of its operation.
    #[inline(always)]
    fn keep_in_flight(&mut self, send: Send) -> &mut Send {
        // Replacing a send would free memory that the kernel still reads.
        assert!(self.send.is_none(), "one send per connection");
        self.send.get_or_insert(send)
    }

    /// Sets `SO_LINGER` to 0 if a zero-copy send is in flight, so that closing the socket discards
    /// unacknowledged data. Otherwise a peer that never reads could keep the buffers pinned
    /// indefinitely.
    pub(super) fn abandon_unacknowledged(&self) {
        if let (Some(socket), Some(Send::Pieces(send))) = (&self.socket, &self.send)
            && send.is_zero_copy()
        {
            let _ = SockRef::from(socket).set_linger(Some(std::time::Duration::ZERO));
        }
    }

    /// Whether the send only awaits its zero-copy notification, for which the socket is not needed.
    pub(super) fn awaits_only_notification(&self) -> bool {
        matches!(&self.send, Some(Send::Pieces(send)) if send.awaits_only_notification())
    }
}

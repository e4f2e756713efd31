//! Sends data. Each connection has one operation in flight at a time, and the ring owns its memory
//! until it completes.
//!
//! A buffer is sent with `send`, and a list of pieces with `sendmsg` (`pieces.rs`). Long pieces use
//! zero copy, until the kernel rejects it or reports that it copied anyway (loopback, or a network
//! card without scatter-gather). From then on the connection uses ordinary sends.

use std::io;
use std::os::fd::AsRawFd;

use bytes::Bytes;
use io_uring::types::Fd;
use io_uring::{cqueue, opcode};
use socket2::SockRef;

use super::pieces::{PieceOutcome, PieceSend};
use super::{Connection, ConnectionSlot, Event, Operation, Ring};

/// The maximum number of bytes in one send operation. The rest of a longer buffer follows in
/// further operations.
pub(super) const SEND_BYTES_MAX: usize = 1 << 30;

/// The maximum number of finished [`PieceSend`]s (vectored send objects) kept for reuse. It matches
/// what a busy worker has in flight: one for each of a few replicas.
const SPARE_MAX: usize = 8;

/// The io_uring flag `IORING_SEND_ZC_REPORT_USAGE` (Linux 6.2): makes a zero-copy send's
/// notification tell whether the kernel copied the data anyway.
const REPORT_USAGE: u16 = 1 << 3;

/// The data of one send: a single buffer, or a list of buffers for a vectored send.
pub(super) enum Payload {
    Buffer(Vec<u8>),
    Pieces(Vec<Bytes>),
}

/// A connection's send in flight.
pub(super) enum Send {
    Buffer(BufferSend),
    Pieces(Box<PieceSend>),
}

pub(super) struct BufferSend {
    buffer: Vec<u8>,
    sent_bytes: usize,
}

/// The ring-wide settings, counters and spare objects for vectored sends.
pub(super) struct PieceSending {
    /// The minimum average buffer length, in bytes, at which a vectored send uses zero copy.
    zero_copy_bytes_min: usize,
    zero_copied_bytes: u64,
    copied_bytes: u64,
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
            zero_copied_bytes: 0,
            copied_bytes: 0,
            spare: Vec::new(),
        }
    }

    fn start(&mut self, pieces: Vec<Bytes>) -> Box<PieceSend> {
        let mut send = self.spare.pop().unwrap_or_else(|| Box::new(PieceSend::new()));
        send.start(pieces);
        send
    }

    /// Drops a vectored send's buffers and keeps the object for reuse. None of its operations may
    /// be in flight.
    fn finish(&mut self, mut send: Box<PieceSend>) {
        send.clear();
        if self.spare.len() < SPARE_MAX {
            self.spare.push(send);
        }
    }

    fn count(&mut self, outcome: PieceOutcome) {
        let bytes = outcome.result.max(0) as u64;
        if outcome.zero_copy && !outcome.copied {
            self.zero_copied_bytes += bytes;
        } else {
            self.copied_bytes += bytes;
        }
    }
}

impl Ring {
    /// Queues a send of the whole buffer on a connection, encrypted if it uses TLS. The buffer
    /// comes back in [`Event::Sent`] on completion. An empty buffer completes like any other.
    ///
    /// Panics if the connection already has a plain or vectored send in flight.
    pub fn send(&mut self, slot: ConnectionSlot, buffer: Vec<u8>) {
        self.send_payload(slot, Payload::Buffer(buffer));
    }

    /// Sends all pieces in order, without copying them into one buffer. [`Event::PiecesSent`]
    /// follows once the kernel has released them and they are dropped. An empty list completes like
    /// any other.
    ///
    /// Without zero copy, that happens when the socket has accepted the last byte. With zero copy
    /// ([`RingOptions`]), it happens when the peer acknowledges that byte, which it may delay by 40
    /// ms, so pass a megabyte or more at a time. Up to 1024 pieces cost one operation.
    ///
    /// Panics if the connection already has a send of either kind in flight.
    ///
    /// [`RingOptions`]: super::RingOptions
    pub fn send_pieces(&mut self, slot: ConnectionSlot, pieces: Vec<Bytes>) {
        self.send_payload(slot, Payload::Pieces(pieces));
    }

    #[inline]
    fn send_payload(&mut self, slot: ConnectionSlot, payload: Payload) {
        let Some(connection) = self.connection(slot) else {
            return;
        };
        assert!(connection.send.is_none(), "one send per connection");
        match connection.encrypted {
            None => self.start_send(slot.index, payload),
            Some(_) => self.send_sealed(slot.index, payload),
        }
    }

    #[inline]
    pub(super) fn start_send(&mut self, index: u32, payload: Payload) {
        self.connections[index as usize].send = Some(match payload {
            Payload::Buffer(buffer) => Send::Buffer(BufferSend { buffer, sent_bytes: 0 }),
            Payload::Pieces(pieces) => Send::Pieces(self.piece_sending.start(pieces)),
        });
        self.in_flight += 1;
        self.arm_send(index);
    }

    /// Whether the connection has a plain or vectored send in flight.
    pub fn is_sending(&self, slot: ConnectionSlot) -> bool {
        self.connections
            .get(slot.index as usize)
            .is_some_and(|c| c.generation == slot.generation && c.send.is_some())
    }

    /// Returns a progress counter for a connection's output: the bytes that its socket has
    /// accepted, minus those still in the kernel's send queue. It changes whenever the peer
    /// receives more, even in the middle of a send. Costs a system call.
    pub fn send_progress(&self, slot: ConnectionSlot) -> u64 {
        let connection = self.connections.get(slot.index as usize);
        let Some(connection) = connection.filter(|it| it.generation == slot.generation) else {
            return 0;
        };
        // The socket's buffer holds megabytes, and accepts more only after a large part has left.
        let mut buffered_bytes: libc::c_int = 0;
        if let Some(socket) = &connection.socket {
            // SAFETY: TIOCOUTQ writes one int through the pointer, which is valid for the call.
            unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &mut buffered_bytes) };
        }
        connection.sent_bytes.wrapping_sub(buffered_bytes as u64)
    }

    /// Returns the bytes that [`Ring::send_pieces`] has sent with zero copy since startup.
    pub fn zero_copied_bytes(&self) -> u64 {
        self.piece_sending.zero_copied_bytes
    }

    /// Returns the bytes that [`Ring::send_pieces`] has sent with a kernel copy since startup.
    pub fn copied_bytes(&self) -> u64 {
        self.piece_sending.copied_bytes
    }

    fn arm_send(&mut self, index: u32) {
        let connection = &mut self.connections[index as usize];
        let user_data = Operation::Send.user_data(index, connection.generation);
        let (Some(socket), Some(send)) = (&connection.socket, &mut connection.send) else {
            return;
        };
        let socket = Fd(socket.as_raw_fd());
        let entry = match send {
            Send::Buffer(send) => {
                let rest = &send.buffer[send.sent_bytes..];
                let bytes = rest.len().min(SEND_BYTES_MAX) as u32;
                // Without MSG_WAITALL, so that `send_progress` sees each part of a long buffer.
                opcode::Send::new(socket, rest.as_ptr(), bytes).flags(libc::MSG_NOSIGNAL).build()
            }
            Send::Pieces(send) => {
                let flags = libc::MSG_NOSIGNAL | libc::MSG_WAITALL;
                let zero_copy_bytes_min = match connection.copies {
                    true => usize::MAX,
                    false => self.piece_sending.zero_copy_bytes_min,
                };
                match send.prepare(zero_copy_bytes_min) {
                    (message, false) => {
                        opcode::SendMsg::new(socket, message).flags(flags as u32).build()
                    }
                    (message, true) => opcode::SendMsgZc::new(socket, message)
                        .ioprio(REPORT_USAGE)
                        .flags(flags as u32)
                        .build(),
                }
            }
        };
        // SAFETY: the buffer, or the boxed message with its iovecs and pieces, stays untouched in
        // `connection.send` until the operation's last completion is reaped. (It is on the heap, so
        // it does not move when the connection table grows.) The socket is closed only after the
        // operation's result is reaped.
        unsafe { self.push(entry.user_data(user_data)) };
    }

    pub(super) fn complete_send(
        &mut self,
        completion: &cqueue::Entry,
        index: u32,
        generation: u32,
    ) -> Option<Event> {
        let connection = &mut self.connections[index as usize];
        debug_assert_eq!(connection.generation & 0x00ff_ffff, generation);
        match connection.send.take()? {
            Send::Buffer(send) => self.complete_buffer_send(completion.result(), index, send),
            Send::Pieces(mut send) => {
                match send.complete(completion.result(), completion.flags()) {
                    Some(outcome) => self.complete_piece_send(outcome, index, send),
                    None => {
                        connection.send = Some(Send::Pieces(send));
                        self.release_if_done(index);
                        None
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
    ) -> Option<Event> {
        let connection = &mut self.connections[index as usize];
        let token = connection.token;
        if connection.closing {
            self.in_flight -= 1;
            drop(send);
            self.release_if_done(index);
            return None;
        }
        let (again, sent) = match -result {
            ..=0 => {
                send.sent_bytes += result as usize;
                connection.sent_bytes += result as u64;
                (send.sent_bytes < send.buffer.len(), Ok(()))
            }
            libc::EINTR | libc::EAGAIN => (true, Ok(())),
            errno => (false, Err(io::Error::from_raw_os_error(errno))),
        };
        if again {
            connection.send = Some(Send::Buffer(send));
            self.arm_send(index);
            return None;
        }
        self.in_flight -= 1;
        Some(Event::Sent { token, buffer: send.buffer, result: sent })
    }

    fn complete_piece_send(
        &mut self,
        outcome: PieceOutcome,
        index: u32,
        mut send: Box<PieceSend>,
    ) -> Option<Event> {
        self.piece_sending.count(outcome);
        let connection = &mut self.connections[index as usize];
        let token = connection.token;
        if connection.closing {
            self.in_flight -= 1;
            self.piece_sending.finish(send);
            self.release_if_done(index);
            return None;
        }
        connection.copies |= outcome.copied;
        connection.sent_bytes += outcome.result.max(0) as u64;
        let (again, sent) = match -outcome.result {
            ..=0 => (!send.advance(outcome.result as usize), Ok(())),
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
            errno => (false, Err(io::Error::from_raw_os_error(errno))),
        };
        if again {
            connection.send = Some(Send::Pieces(send));
            self.arm_send(index);
            return None;
        }
        self.in_flight -= 1;
        self.piece_sending.finish(send);
        Some(Event::PiecesSent { token, result: sent })
    }
}

impl Connection {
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

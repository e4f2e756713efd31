//! A vectored send: a list of byte slices (*pieces*) sent to one socket without being copied
//! together (`IORING_OP_SENDMSG`, `IORING_OP_SENDMSG_ZC`; sendmsg(2), io_uring_enter(2)).
//!
//! The kernel reads the message header and the iovecs at submission, and the pieces until the last
//! completion. For zero copy, that is the notification that follows the peer's ACK. All of this
//! memory is in one boxed [`PieceSend`], which the connection owns and does not touch in the
//! meantime.
//!
//! The socket and error handling are in `send.rs`.

use std::ptr;

use bytes::Bytes;
use io_uring::cqueue;

use super::send::SEND_BYTES_MAX;

/// The maximum number of iovecs that sendmsg(2) accepts (`UIO_MAXIOV`).
const VECTORS_MAX: usize = 1024;

/// Set in a zero-copy notification if the kernel copied the data after all
/// (`IORING_NOTIF_USAGE_ZC_COPIED`).
const NOTIFICATION_COPIED: u32 = 1 << 31;

/// The memory and progress of one vectored send.
pub(super) struct PieceSend {
    pieces: Vec<Bytes>,
    /// The index of the first buffer of a vectored send that has not been sent completely.
    next: usize,
    /// The number of bytes already sent from the vectored send's current buffer (index `next`).
    next_sent_bytes: usize,
    message: libc::msghdr,
    vectors: Vec<libc::iovec>,
    operation: PieceOperation,
}

/// The state of the sendmsg operation in flight.
#[derive(Default)]
struct PieceOperation {
    zero_copy: bool,
    result: Option<i32>,
    /// The zero-copy notification has arrived, or none is expected.
    notified: bool,
    copied: bool,
}

/// The result of one sendmsg operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PieceOutcome {
    /// The number of bytes sent, or a negative errno.
    pub(super) result: i32,
    /// Whether the sendmsg operation requested zero copy.
    pub(super) zero_copy: bool,
    /// The operation requested zero copy, but the kernel copied the data anyway.
    pub(super) copied: bool,
}

impl PieceSend {
    pub(super) fn new() -> PieceSend {
        let message = libc::msghdr {
            msg_name: ptr::null_mut(),
            msg_namelen: 0,
            msg_iov: ptr::null_mut(),
            msg_iovlen: 0,
            msg_control: ptr::null_mut(),
            msg_controllen: 0,
            msg_flags: 0,
        };
        PieceSend {
            pieces: Vec::new(),
            next: 0,
            next_sent_bytes: 0,
            message,
            vectors: Vec::new(),
            operation: PieceOperation::default(),
        }
    }

    pub(super) fn start(&mut self, pieces: Vec<Bytes>) {
        self.pieces = pieces;
        self.next = 0;
        self.next_sent_bytes = 0;
    }

    /// Drops the data buffers of a vectored send, but keeps its iovec array for reuse.
    pub(super) fn clear(&mut self) {
        self.start(Vec::new());
    }

    /// Builds the `msghdr` for the next sendmsg from as many unsent buffers as fit. Returns it, and
    /// whether to use zero copy, which is the case if the buffers average at least
    /// `zero_copy_bytes_min` bytes.
    ///
    /// The message points into `self` and into the buffers. It is valid until either is moved,
    /// modified or dropped.
    pub(super) fn prepare(&mut self, zero_copy_bytes_min: usize) -> (*const libc::msghdr, bool) {
        self.vectors.clear();
        let mut bytes = 0;
        let mut from = self.next_sent_bytes;
        for piece in &self.pieces[self.next..] {
            let rest = &piece[std::mem::take(&mut from)..];
            if self.vectors.len() == VECTORS_MAX || bytes == SEND_BYTES_MAX {
                break;
            }
            if rest.is_empty() {
                continue;
            }
            let taken = rest.len().min(SEND_BYTES_MAX - bytes);
            self.vectors.push(libc::iovec { iov_base: rest.as_ptr() as *mut _, iov_len: taken });
            bytes += taken;
        }
        self.message.msg_iov = self.vectors.as_mut_ptr();
        self.message.msg_iovlen = self.vectors.len();
        let average = bytes.checked_div(self.vectors.len());
        let zero_copy = average.is_some_and(|average| average >= zero_copy_bytes_min);
        self.operation =
            PieceOperation { zero_copy, notified: !zero_copy, ..PieceOperation::default() };
        (&raw const self.message, zero_copy)
    }

    /// Records one io_uring completion of a sendmsg, which has two with zero copy. Returns the
    /// outcome after the last one.
    pub(super) fn complete(&mut self, result: i32, flags: u32) -> Option<PieceOutcome> {
        let operation = &mut self.operation;
        if cqueue::notif(flags) {
            operation.notified = true;
            operation.copied = result as u32 & NOTIFICATION_COPIED != 0;
        } else {
            operation.result = Some(result);
            // An operation that fails early gets no notification.
            operation.notified |= !cqueue::more(flags);
        }
        if !operation.notified {
            return None;
        }
        operation.result.map(|result| PieceOutcome {
            result,
            zero_copy: operation.zero_copy,
            copied: operation.copied,
        })
    }

    /// Whether only the zero-copy notification is outstanding: the socket has taken the data and is
    /// no longer needed, but the peer has not acknowledged all of it.
    pub(super) fn awaits_only_notification(&self) -> bool {
        self.operation.result.is_some() && !self.operation.notified
    }

    pub(super) fn is_zero_copy(&self) -> bool {
        self.operation.zero_copy
    }

    /// Marks the next `bytes` bytes as sent. Returns `true` if nothing is left to send.
    pub(super) fn advance(&mut self, mut bytes: usize) -> bool {
        while let Some(piece) = self.pieces.get(self.next) {
            let rest = piece.len() - self.next_sent_bytes;
            if bytes < rest {
                self.next_sent_bytes += bytes;
                return false;
            }
            bytes -= rest;
            self.next += 1;
            self.next_sent_bytes = 0;
        }
        debug_assert_eq!(bytes, 0, "more bytes were sent than were queued");
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MORE: u32 = 1 << 1;
    const NOTIFICATION: u32 = 1 << 3;

    /// Sends pieces of these lengths to a simulated kernel that accepts `taken_max` bytes per
    /// operation. Returns the iovec lengths of each operation.
    fn check(lengths: &[usize], taken_max: usize) -> Vec<Vec<usize>> {
        let mut byte = 0u8;
        let pieces: Vec<Bytes> = lengths
            .iter()
            .map(|&length| {
                (0..length)
                    .map(|_| {
                        byte = byte.wrapping_add(1);
                        byte
                    })
                    .collect()
            })
            .collect();
        let expected = pieces.concat();
        let mut send = PieceSend::new();
        send.start(pieces);
        let mut sent = Vec::new();
        let mut operations = Vec::new();
        loop {
            send.prepare(usize::MAX);
            let mut room = taken_max;
            for vector in &send.vectors {
                // SAFETY: `prepare` built the iovec from a piece, and the pieces have not changed
                // since.
                let bytes = unsafe {
                    std::slice::from_raw_parts(vector.iov_base.cast::<u8>(), vector.iov_len)
                };
                let taken = bytes.len().min(room);
                sent.extend_from_slice(&bytes[..taken]);
                room -= taken;
            }
            operations.push(send.vectors.iter().map(|vector| vector.iov_len).collect());
            if send.advance(taken_max - room) {
                assert_eq!(sent, expected);
                return operations;
            }
        }
    }

    #[test]
    fn partial_send_resumes_at_the_right_byte() {
        assert_eq!(check(&[3, 4], 100), [vec![3, 4]]);
        assert_eq!(check(&[3, 4], 3), [vec![3, 4], vec![4], vec![1]]);
        assert_eq!(check(&[3, 4], 2), [vec![3, 4], vec![1, 4], vec![3], vec![1]]);
        assert_eq!(check(&[3], 1).len(), 3);
    }

    #[test]
    fn empty_pieces_take_no_vector() {
        assert_eq!(check(&[], 1), [Vec::<usize>::new()]);
        assert_eq!(check(&[0, 0], 1), [Vec::<usize>::new()]);
        assert_eq!(check(&[0, 2, 0, 1, 0], 2), [vec![2, 1], vec![1]]);
    }

    #[test]
    fn excess_iovecs_go_into_the_next_operation() {
        let operations = check(&[1; VECTORS_MAX * 2 + 1], usize::MAX >> 1);
        assert_eq!(operations.iter().map(Vec::len).collect::<Vec<_>>(), [1024, 1024, 1]);
    }

    #[test]
    fn zero_copy_depends_on_the_average_piece_length() {
        let zero_copy = |lengths: &[usize], min| {
            let mut send = PieceSend::new();
            send.start(lengths.iter().map(|&length| vec![0; length].into()).collect());
            send.prepare(min).1
        };
        assert!(zero_copy(&[10, 30], 20));
        assert!(!zero_copy(&[10, 29], 20));
        assert!(!zero_copy(&[1000], usize::MAX));
        assert!(!zero_copy(&[], 20));
        assert!(!zero_copy(&[0], 20));
    }

    #[test]
    fn outcome_waits_for_the_last_completion() {
        let operation = |min| {
            let mut send = PieceSend::new();
            send.start(vec![Bytes::from_static(b"piece")]);
            send.prepare(min);
            send
        };
        let outcome = |result, zero_copy, copied| Some(PieceOutcome { result, zero_copy, copied });

        assert_eq!(operation(usize::MAX).complete(5, 0), outcome(5, false, false));

        let mut send = operation(1);
        assert_eq!(send.complete(5, MORE), None);
        assert!(send.awaits_only_notification());
        assert_eq!(send.complete(0, NOTIFICATION), outcome(5, true, false));

        let mut send = operation(1);
        assert_eq!(send.complete(5, MORE), None);
        assert_eq!(send.complete(i32::MIN, NOTIFICATION), outcome(5, true, true));

        // The notification arrives first, which the kernel does not rule out.
        let mut send = operation(1);
        assert_eq!(send.complete(0, NOTIFICATION), None);
        assert!(!send.awaits_only_notification());
        assert_eq!(send.complete(5, MORE), outcome(5, true, false));

        // The operation is rejected before it starts.
        assert_eq!(operation(1).complete(-libc::EINVAL, 0), outcome(-libc::EINVAL, true, false));
    }
}

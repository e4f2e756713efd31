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

use io_uring::cqueue;

use crate::driver::{Payload, Unsent};

/// Set in a zero-copy notification if the kernel copied the data after all
/// (`IORING_NOTIF_USAGE_ZC_COPIED`).
const NOTIFICATION_COPIED: u32 = 1 << 31;

/// The memory and progress of one vectored send.
pub(super) struct PieceSend {
    unsent: Unsent,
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
            unsent: Unsent::new(Payload::Pieces(Vec::new())),
            message,
            vectors: Vec::new(),
            operation: PieceOperation::default(),
        }
    }

    pub(super) fn payload(&self) -> &Payload {
        self.unsent.payload()
    }

    /// Replaces the payload and returns the previous one. The iovec array is kept for reuse.
    pub(super) fn replace(&mut self, payload: Payload) -> Payload {
        std::mem::replace(&mut self.unsent, Unsent::new(payload)).into_payload()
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
        for slice in self.unsent.next_message() {
            let iov_base = slice.as_ptr().cast_mut().cast();
            self.vectors.push(libc::iovec { iov_base, iov_len: slice.len() });
            bytes += slice.len();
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
    pub(super) fn advance(&mut self, bytes: usize) -> bool {
        self.unsent.advance(bytes);
        self.unsent.is_done()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MORE: u32 = 1 << 1;
    const NOTIFICATION: u32 = 1 << 3;

    #[test]
    fn zero_copy_depends_on_the_average_piece_length() {
        let zero_copy = |lengths: &[usize], min| {
            let mut send = PieceSend::new();
            send.replace(Payload::Pieces(
                lengths.iter().map(|&length| vec![0; length].into()).collect(),
            ));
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
            send.replace(Payload::Pieces(vec!["piece".into()]));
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

//! Receives data. Each connection has one multishot receive, which stops when the kernel runs out
//! of buffers and is then submitted again.
//!
//! A connection that sends long values gets one buffer at a time instead. The rest of a value then
//! stays in the socket, from which the caller reads it straight to its destination.
//!
//! A multishot receive can miss a reset or a local shutdown that arrives together with data, and then
//! waits forever. A new receive reports it, so the receive is restarted where that can happen.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::os::fd::AsRawFd;

use io_uring::types::Fd;
use io_uring::{cqueue, opcode, squeue};

use super::buffers::GROUP;
use super::{Connection, Operation, Uring};
use crate::driver::{Completion, ReceiveBuffer};

/// The number of receives without a direct read after which a connection returns to a multishot
/// receive.
const SINGLE_RECEIVES: u8 = 16;

/// After this many buffers in a row, the kernel interrupts a multishot receive to serve others, and
/// may forget that the socket was shut down.
const LONG_BURST_BUFFERS: u8 = 32;

/// The connections whose receive must be submitted again, least recently served first. The order
/// keeps a connection that streams from starving the others when buffers are scarce.
#[derive(Default)]
pub(super) struct RearmQueue {
    /// Each connection's last sequence number and its index.
    waiting: BinaryHeap<Reverse<(u64, u32)>>,
    /// The number of receives that have brought bytes, which is also the last sequence number.
    receives: u64,
    /// The value of `receives` at the last [`Uring::prepare_receives`].
    receives_at_prepare: u64,
    /// The number of connections that have received bytes since then. Limits how many receives are
    /// rearmed when buffers are scarce.
    served: usize,
}

impl RearmQueue {
    pub(super) fn push(&mut self, index: u32, connection: &mut Connection) {
        if !std::mem::replace(&mut connection.rearming, true) {
            self.waiting.push(Reverse((connection.last_receive, index)));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    fn note_receive(&mut self, connection: &mut Connection) {
        self.served += usize::from(connection.last_receive <= self.receives_at_prepare);
        self.receives += 1;
        connection.last_receive = self.receives;
    }
}

impl Uring {
    pub(super) fn arm_receive(&mut self, index: u32) {
        let connection = &mut self.connections[index as usize];
        let socket = Fd(connection.socket().as_raw_fd());
        connection.single_receives = connection.single_receives.saturating_sub(1);
        let entry = match connection.single_receives {
            0 => opcode::RecvMulti::new(socket, GROUP).build(),
            _ => opcode::Recv::new(socket, std::ptr::null_mut(), 0)
                .buf_group(GROUP)
                .build()
                .flags(squeue::Flags::BUFFER_SELECT),
        };
        let entry = entry.user_data(Operation::Receive.user_data(index));
        connection.receiving = true;
        self.in_flight += 1;
        // SAFETY: the socket is closed only once `receiving` is false again (`release_if_done`).
        // The buffers belong to the buffer ring, which outlives every operation (`Uring::drop`).
        unsafe { self.push(entry) };
    }

    /// Switches a connection to single receives. Returns whether none is in flight.
    pub(super) fn stop_reading_ahead(&mut self, index: u32) -> bool {
        let connection = &mut self.connections[index as usize];
        let was_multishot =
            std::mem::replace(&mut connection.single_receives, SINGLE_RECEIVES) == 0;
        let is_receiving = connection.receiving;
        if is_receiving && was_multishot {
            self.cancel(Operation::Receive.user_data(index));
        }
        !is_receiving
    }

    /// Cancels the connection's receive, whose completion then submits a new one.
    #[cold]
    pub(super) fn restart_receive(&mut self, index: u32) {
        if self.connections[index as usize].receiving {
            self.cancel(Operation::Receive.user_data(index));
        }
    }

    /// Hands returned receive buffers back to the kernel, and resubmits the receives that have
    /// stopped. Returns `false` if more can be resubmitted after the next `io_uring_enter`, which
    /// therefore must not block.
    #[inline]
    pub(super) fn prepare_receives(&mut self) -> bool {
        let was_exhausted = self.buffers.is_exhausted_at_limit();
        let served = std::mem::take(&mut self.rearm.served);
        self.rearm.receives_at_prepare = self.rearm.receives;
        self.buffers.publish();
        if self.rearm.is_empty() {
            return true;
        }
        // A connection with large requests takes many buffers, so the last iteration is the better
        // estimate of how many connections the buffers can serve.
        self.rearm_receives(if was_exhausted { served + served / 2 + 1 } else { usize::MAX })
    }

    /// Resubmits up to `count_max` receives. Returns the same as [`Uring::prepare_receives`].
    fn rearm_receives(&mut self, count_max: usize) -> bool {
        // Receives that find no buffer fail again. With many busy connections, most of each
        // iteration would go into such failures.
        let mut budget = self.buffers.available().min(count_max);
        if budget == 0 {
            return true;
        }
        while budget > 0
            && let Some(Reverse((_, index))) = self.rearm.waiting.pop()
        {
            let connection = &mut self.connections[index as usize];
            connection.rearming = false;
            if connection.wanted && !connection.receiving && !connection.ended {
                self.arm_receive(index);
                budget -= 1;
            }
        }
        self.rearm.is_empty()
    }

    /// Handles a completion that brings bytes and leaves the receive running, and returns them.
    /// Returns `None`, and changes nothing, for any other.
    #[inline(always)]
    pub(super) fn take_ordinary_receive(
        &mut self,
        completion: &cqueue::Entry,
        index: u32,
    ) -> Option<ReceiveBuffer> {
        let connection = &mut self.connections[index as usize];
        if completion.result() <= 0 || !cqueue::more(completion.flags()) || connection.closing {
            return None;
        }
        let id = cqueue::buffer_select(completion.flags())?;
        self.rearm.note_receive(connection);
        if cqueue::sock_nonempty(completion.flags()) {
            connection.burst_buffers = connection.burst_buffers.saturating_add(1);
        } else if std::mem::take(&mut connection.burst_buffers) >= LONG_BURST_BUFFERS {
            self.restart_receive(index);
        }
        Some(self.buffers.take(id, completion.result() as usize))
    }

    pub(super) fn complete_receive(
        &mut self,
        completion: &cqueue::Entry,
        index: u32,
        more: bool,
    ) -> Option<Completion> {
        let result = completion.result();
        // Take the buffer first, so that every path returns it to the kernel.
        let buffer = cqueue::buffer_select(completion.flags())
            .map(|id| self.buffers.take(id, result.max(0) as usize));
        let connection = &mut self.connections[index as usize];
        if !more {
            self.in_flight -= 1;
            connection.receiving = false;
        }
        if connection.closing {
            return self.release_if_done(index);
        }
        match -result {
            ..0 => self.rearm.note_receive(connection),
            libc::ENOBUFS => self.buffers.note_exhaustion(),
            // Cancelled by a pause, or interrupted.
            libc::ECANCELED | libc::EINTR | libc::EAGAIN => {}
            errno => {
                connection.ended = true;
                let result = if errno == 0 { Ok(()) } else { Err(errno) };
                return Some(Completion::Ended { index, result });
            }
        }
        if !more && connection.wanted {
            self.rearm.push(index, connection);
        }
        if result <= 0 {
            return None;
        }
        buffer.map(|buffer| Completion::Received { index, buffer })
    }
}

//! A worker's socket ring: accepts, receives and sends through the worker's own io_uring.
//!
//! In each event loop iteration, the caller queues sends and other operations. [`Ring::iterate`]
//! submits them all and reaps all completions in one system call. [`Ring::next_event`] then returns
//! the events one by one, and the caller may call any method in between. Receives are multishot,
//! into the worker's provided buffers ([`crate::buffers`]). A connection has at most one send in
//! flight, and the ring owns its memory until it completes.
//!
//! The ring belongs to the thread that created it (single issuer), and is accessed through `&mut`
//! without locks. A completion identifies its connection by index and generation. An index is
//! reused only after the old connection's last operation has completed, so no event reaches the
//! wrong connection.
//!
//! Not in this module: parsing, timeouts, limits, name resolution and clocks.

mod accept;
mod encrypted;
mod error;
mod event;
mod file;
mod pieces;
mod send;
mod trim;
mod wait;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::io;
use std::net::Shutdown;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::rc::Rc;

use io_uring::types::Fd;
use io_uring::{IoUring, cqueue, opcode, squeue};
use socket2::SockRef;

use crate::buffers::{BufferRing, GROUP};
use crate::stream::Stream;
use accept::Listener;
use encrypted::Encrypted;
use file::{RingFile, Wait};
use send::{PieceSending, Send};
use wait::{WaitTimer, WakeRead};

pub use error::RingError;
pub use event::{EndReason, Event, RingOptions, Token};

/// A handle (index and generation) to a connection attached to a worker's io_uring. After
/// [`Ring::close`] it is stale, and using it has no effect.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ConnectionSlot {
    index: u32,
    generation: u32,
}

impl ConnectionSlot {
    /// A handle that refers to no connection. Using it has no effect.
    pub const NONE: ConnectionSlot = ConnectionSlot { index: u32::MAX, generation: u32::MAX };
}

/// The type of operation that an io_uring completion belongs to, stored in the top byte of its user
/// data.
#[derive(Clone, Copy)]
#[repr(u8)]
enum Operation {
    /// An io_uring request that cancels an operation or updates a timeout. Its completion is
    /// ignored, because the affected operation has its own.
    Cancel = 0,
    Receive = 1,
    Send = 2,
    Accept = 3,
    AcceptRetry = 4,
    /// An io_uring read of the eventfd through which other threads wake this worker.
    Wake = 5,
    /// An io_uring timeout that bounds how long the worker sleeps.
    Limit = 6,
    /// An io_uring read that consumes a surplus receive buffer, so that it can be freed.
    Trim = 7,
}

impl Operation {
    fn user_data(self, index: u32, generation: u32) -> u64 {
        (self as u64) << 56 | u64::from(generation & 0x00ff_ffff) << 32 | u64::from(index)
    }

    fn split(user_data: u64) -> (Option<Operation>, u32, u32) {
        let operation = match (user_data >> 56) as u8 {
            0 => Some(Operation::Cancel),
            1 => Some(Operation::Receive),
            2 => Some(Operation::Send),
            3 => Some(Operation::Accept),
            4 => Some(Operation::AcceptRetry),
            5 => Some(Operation::Wake),
            6 => Some(Operation::Limit),
            7 => Some(Operation::Trim),
            _ => None,
        };
        (operation, user_data as u32, (user_data >> 32) as u32 & 0x00ff_ffff)
    }
}

struct Connection {
    token: Token,
    /// The connection's socket, or `None` if this slot is free.
    socket: Option<OwnedFd>,
    generation: u32,
    /// Whether receiving is enabled on this connection, that is, it is not paused.
    wanted: bool,
    /// Whether a multishot io_uring receive is in flight on this connection.
    receiving: bool,
    /// Whether the connection is queued in `Ring::rearm` to have its io_uring receive submitted
    /// again.
    rearming: bool,
    /// The io_uring's count of receive completions (`Ring::receives`) when this connection last got
    /// bytes. The least recently served connection gets receive buffers first.
    last_receive: u64,
    /// Whether the `Ended` event, which reports EOF or an error on this connection, has been
    /// delivered.
    ended: bool,
    /// The caller has closed the connection. Its slot is freed once no operation is in flight.
    closing: bool,
    /// The connection's send operation in flight, if any.
    send: Option<Send>,
    /// The total number of outgoing bytes that the kernel has accepted on this socket.
    sent_bytes: u64,
    /// Whether zero-copy sends are disabled for this connection, because it uses TLS or the kernel
    /// refused or copied an earlier one.
    copies: bool,
    encrypted: Option<Box<Encrypted>>,
}

/// A worker's io_uring, with its connections, listeners and receive buffers.
pub struct Ring {
    /// The io_uring instance. `None` only while its owner is being dropped.
    uring: Option<IoUring>,
    file: RingFile,
    buffers: Option<Rc<BufferRing>>,
    connections: Vec<Connection>,
    free: Vec<u32>,
    listeners: Vec<Option<Listener>>,
    /// The io_uring operations that did not fit in the submission queue and wait for room, oldest
    /// first.
    backlog: VecDeque<squeue::Entry>,
    /// Connections whose receive must be armed again, as (sequence number of the last receive,
    /// connection index), least recently served first. The order keeps a connection that streams
    /// from starving the others when buffers are scarce.
    rearm: BinaryHeap<Reverse<(u64, u32)>>,
    /// The number of io_uring receive completions that delivered bytes since startup. Also serves
    /// as a sequence number for ordering connections by their last receive.
    receives: u64,
    /// The count of receive completions at the last [`Ring::prepare_receives`], which rearms
    /// stopped receives. Used to count each connection that has been served since then only once.
    receives_at_prepare: u64,
    /// The number of connections that have received bytes since the last `prepare_receives`. Limits
    /// how many receives are rearmed when buffers are scarce.
    served: usize,
    /// An eventfd that is always readable, used to free receive buffers. See [`trim`].
    always_readable: OwnedFd,
    completions: VecDeque<cqueue::Entry>,
    /// Events to deliver before processing the next completion. With TLS, one completion may
    /// produce several.
    ready: VecDeque<(ConnectionSlot, Event)>,
    attached: usize,
    /// The number of io_uring operations in flight that refer to memory or a file that this ring
    /// owns.
    in_flight: usize,
    enters: u64,
    wake: Option<WakeRead>,
    limit: WaitTimer,
    piece_sending: PieceSending,
}

impl Ring {
    /// Creates an io_uring and its receive buffers for the current thread. It must stay on that
    /// thread, and is not `Send`.
    ///
    /// See [`RingError`] for the possible failures.
    pub fn new(options: RingOptions) -> Result<Ring, RingError> {
        let uring: IoUring = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_coop_taskrun()
            .setup_taskrun_flag()
            .setup_submit_all()
            .setup_cqsize((options.entries * 4).max(2048))
            .build(options.entries)
            .map_err(RingError::new)?;
        let buffers =
            BufferRing::register(&uring.submitter(), options.buffers, options.buffer_bytes)
                .map_err(RingError::new)?;
        let file = RingFile::new(&uring);
        Ok(Ring {
            uring: Some(uring),
            file,
            buffers: Some(buffers),
            connections: Vec::new(),
            free: Vec::new(),
            listeners: Vec::new(),
            backlog: VecDeque::new(),
            rearm: BinaryHeap::new(),
            receives: 0,
            receives_at_prepare: 0,
            served: 0,
            always_readable: trim::always_readable().map_err(RingError::new)?,
            completions: VecDeque::new(),
            ready: VecDeque::new(),
            attached: 0,
            in_flight: 0,
            enters: 0,
            wake: None,
            limit: WaitTimer::new(),
            piece_sending: PieceSending::new(options.zero_copy_bytes_min),
        })
    }

    /// Makes every later submission fail, as if the system had revoked io_uring. Used to test how a
    /// node handles that.
    #[cold]
    pub fn lose(&mut self) {
        self.file.lose();
    }

    /// Takes ownership of a connection and starts receiving on it through io_uring. Its events
    /// carry `token`.
    pub fn attach(&mut self, token: Token, stream: Stream) -> ConnectionSlot {
        let Stream { socket, tls } = stream;
        // A non-blocking socket would complete with EAGAIN instead of waiting in the ring.
        make_blocking(&socket);
        let index = match self.free.pop() {
            Some(index) => index,
            None => {
                self.connections.push(Connection {
                    token,
                    socket: None,
                    generation: 0,
                    wanted: false,
                    receiving: false,
                    rearming: false,
                    last_receive: 0,
                    ended: false,
                    closing: false,
                    send: None,
                    sent_bytes: 0,
                    copies: false,
                    encrypted: None,
                });
                self.connections.len() as u32 - 1
            }
        };
        let connection = &mut self.connections[index as usize];
        connection.token = token;
        connection.socket = Some(socket);
        connection.wanted = true;
        connection.ended = false;
        connection.closing = false;
        connection.copies = false;
        let slot = ConnectionSlot { index, generation: connection.generation };
        self.attached += 1;
        self.arm_receive(index);
        if let Some(tls) = tls {
            self.begin_encryption(index, *tls);
        }
        slot
    }

    /// Stops receiving on a connection. Data that is already in flight is still delivered. While
    /// paused, a close by the peer is not detected.
    pub fn pause(&mut self, slot: ConnectionSlot) {
        let Some(connection) = self.connection(slot) else {
            return;
        };
        if std::mem::replace(&mut connection.wanted, false) && connection.receiving {
            self.cancel(Operation::Receive.user_data(slot.index, slot.generation));
        }
    }

    /// Resumes receiving after [`Ring::pause`].
    pub fn resume(&mut self, slot: ConnectionSlot) {
        let Some(connection) = self.connection(slot) else {
            return;
        };
        connection.wanted = true;
        // If the cancellation from `pause` is still in flight, its completion rearms the receive.
        if !connection.receiving {
            self.rearm_later(slot.index);
        }
    }

    /// Closes a connection. No further events are delivered for it, and `slot` becomes stale. A
    /// send in flight is aborted, and its memory is freed once the kernel releases it. To deliver a
    /// last reply, close only after its `Sent` event.
    pub fn close(&mut self, slot: ConnectionSlot) {
        let Some(connection) = self.connection(slot) else {
            return;
        };
        connection.send_final_alert();
        connection.encrypted = None;
        connection.closing = true;
        connection.wanted = false;
        let receiving = connection.receiving;
        let sending = connection.send.is_some();
        if sending {
            connection.abandon_unacknowledged();
            // This makes the send fail immediately, wherever it is waiting.
            if let Some(socket) = &connection.socket {
                let _ = SockRef::from(socket).shutdown(Shutdown::Both);
            }
            self.cancel(Operation::Send.user_data(slot.index, slot.generation));
        }
        if receiving {
            self.cancel(Operation::Receive.user_data(slot.index, slot.generation));
        }
        self.release_if_done(slot.index);
    }

    /// Shuts a connection's socket down in both directions, after sending the final TLS alert if
    /// there is one, but keeps the connection attached. The peer sees the end immediately; after
    /// `close` alone, it does so only when the kernel has finished the operations in flight.
    pub fn hang_up(&mut self, slot: ConnectionSlot) {
        let Some(connection) = self.connection(slot) else { return };
        connection.send_final_alert();
        if let Some(socket) = &connection.socket {
            let _ = SockRef::from(socket).shutdown(Shutdown::Both);
        }
    }

    /// Returns the connection's socket, for `getpeername` and socket options, or `None` once it is
    /// closed.
    pub fn fd_of(&self, slot: ConnectionSlot) -> Option<RawFd> {
        let connection = self.connections.get(slot.index as usize)?;
        if connection.generation != slot.generation || connection.closing {
            return None;
        }
        connection.socket.as_ref().map(AsRawFd::as_raw_fd)
    }

    /// Submits all queued io_uring operations and reaps all completions, without waiting. Returns
    /// the number of completions and events that [`Ring::next_event`] has to process.
    ///
    /// Fails only if the ring itself is broken.
    pub fn iterate(&mut self) -> io::Result<usize> {
        self.prepare_receives();
        // A preceding wait has already reaped the completions, so another system call would gain
        // nothing.
        if self.completions.is_empty() || self.kernel_has_work() {
            self.enter(Wait::No)?;
        }
        Ok(self.events_in_hand())
    }

    /// Like [`Ring::iterate`], but blocks until there is a completion or other work. Meant for
    /// threads without a waker (tests, tools); workers use [`Ring::wait`].
    pub fn iterate_waiting(&mut self) -> io::Result<usize> {
        let all_armed = self.prepare_receives();
        let wait = if all_armed && self.events_in_hand() == 0 { Wait::One } else { Wait::No };
        self.enter(wait)?;
        Ok(self.events_in_hand())
    }

    /// Whether the io_uring has operations to submit, or completions or events to process, so that
    /// the caller should run [`Ring::iterate`] instead of sleeping. Makes no system call.
    pub fn has_work(&mut self) -> bool {
        if self.events_in_hand() > 0 || !self.backlog.is_empty() || !self.rearm.is_empty() {
            return true;
        }
        self.kernel_has_work()
    }

    fn events_in_hand(&self) -> usize {
        self.completions.len() + self.ready.len()
    }

    /// Whether `io_uring_enter` would submit or reap anything.
    fn kernel_has_work(&mut self) -> bool {
        let uring = self.uring_mut();
        let submission = uring.submission();
        let pending = !submission.is_empty() || submission.taskrun() || submission.cq_overflow();
        drop(submission);
        pending || !uring.completion().is_empty()
    }

    /// Returns the number of connections attached to this io_uring, including those that are still
    /// closing.
    pub fn attached(&self) -> usize {
        self.attached
    }

    /// Returns the number of `io_uring_enter` calls since startup.
    pub fn enters(&self) -> u64 {
        self.enters
    }

    /// Returns the next I/O event, or `None` once all reaped io_uring completions have been
    /// processed.
    pub fn next_event(&mut self) -> Option<Event> {
        loop {
            while let Some((slot, event)) = self.ready.pop_front() {
                if self.connection(slot).is_some() {
                    return Some(event);
                }
            }
            let completion = self.completions.pop_front()?;
            let event = self.complete(&completion);
            if event.is_some() {
                return event;
            }
        }
    }

    fn uring_mut(&mut self) -> &mut IoUring {
        self.uring.as_mut().expect("present until drop")
    }

    fn buffers(&self) -> &Rc<BufferRing> {
        self.buffers.as_ref().expect("present until drop")
    }

    fn connection(&mut self, slot: ConnectionSlot) -> Option<&mut Connection> {
        self.connections
            .get_mut(slot.index as usize)
            .filter(|c| c.generation == slot.generation && c.socket.is_some() && !c.closing)
    }

    // --- Queueing ---

    /// Adds an operation to the io_uring submission queue, or to a backlog if that is full. Makes
    /// no system call.
    ///
    /// # Safety
    ///
    /// The memory and files that the entry refers to must stay valid until its last completion is
    /// reaped.
    unsafe fn push(&mut self, entry: squeue::Entry) {
        if self.backlog.is_empty() {
            // SAFETY: guaranteed by the caller.
            if unsafe { self.uring_mut().submission().push(&entry) }.is_ok() {
                return;
            }
        }
        self.backlog.push_back(entry);
    }

    fn cancel(&mut self, user_data: u64) {
        // If the operation has already finished, the cancellation posts a failure, which is
        // ignored.
        let entry = opcode::AsyncCancel::new(user_data)
            .build()
            .flags(squeue::Flags::SKIP_SUCCESS)
            .user_data(Operation::Cancel.user_data(0, 0));
        // SAFETY: the entry refers to no memory and no file.
        unsafe { self.push(entry) };
    }

    fn arm_receive(&mut self, index: u32) {
        let connection = &mut self.connections[index as usize];
        let Some(socket) = &connection.socket else {
            return;
        };
        let entry = opcode::RecvMulti::new(Fd(socket.as_raw_fd()), GROUP)
            .build()
            .user_data(Operation::Receive.user_data(index, connection.generation));
        connection.receiving = true;
        self.in_flight += 1;
        // SAFETY: the socket is closed only once `receiving` is false again (`release_if_done`).
        // The buffers belong to the buffer ring, which outlives every operation (`Ring::drop`).
        unsafe { self.push(entry) };
    }

    fn rearm_later(&mut self, index: u32) {
        let connection = &mut self.connections[index as usize];
        if !connection.rearming {
            connection.rearming = true;
            self.rearm.push(Reverse((connection.last_receive, index)));
        }
    }

    /// Hands returned receive buffers back to the kernel, and resubmits the receives that have
    /// stopped. Returns `false` if more can be resubmitted after the next `io_uring_enter`, which
    /// therefore must not block.
    fn prepare_receives(&mut self) -> bool {
        let was_exhausted = self.buffers().is_exhausted_at_limit();
        let served = std::mem::take(&mut self.served);
        self.receives_at_prepare = self.receives;
        self.buffers().publish();
        // Receives that find no buffer fail again. With many busy connections, most of each
        // iteration would go into such failures.
        let mut budget = self.buffers().available();
        if budget == 0 {
            return true;
        }
        if was_exhausted {
            // A connection with large requests takes many buffers, so the last iteration is the
            // better estimate of how many connections the buffers can serve.
            budget = budget.min(served + served / 2 + 1);
        }
        while budget > 0
            && let Some(Reverse((_, index))) = self.rearm.pop()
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

    // --- Submitting and reaping ---

    /// Submits the queued io_uring operations, blocks if `wait` says so, and moves all completions
    /// to `self.completions`.
    fn enter(&mut self, mut wait: Wait) -> io::Result<()> {
        loop {
            let uring = self.uring.as_mut().expect("present until drop");
            let mut submission = uring.submission();
            while let Some(entry) = self.backlog.front() {
                // SAFETY: guaranteed by the caller of `push`; only the queueing was deferred.
                if unsafe { submission.push(entry) }.is_err() {
                    break;
                }
                self.backlog.pop_front();
            }
            let count = submission.len() as u32;
            drop(submission);
            let last = self.backlog.is_empty();
            // Do not block if work is pending: the kernel does not count completions that are
            // already reaped.
            if !last || !self.completions.is_empty() {
                wait = Wait::No;
            }
            self.enters += 1;
            let entered = self.file.enter(count, wait);
            // After a completion queue overflow, the kernel refills the queue on the next enter
            // that finds room.
            let overflowed = uring.submission().cq_overflow();
            self.completions.extend(uring.completion());
            match entered {
                Ok(()) if last && !overflowed => return Ok(()),
                Ok(()) => {}
                Err(error) => match error.raw_os_error() {
                    // Interrupted by a signal. The caller waits again if nothing else has changed.
                    Some(libc::EINTR) if last => return Ok(()),
                    Some(libc::EINTR) => {}
                    // Out of memory, or completions must be handled first. The submissions stay
                    // queued for the next iteration.
                    Some(libc::EAGAIN | libc::EBUSY | libc::ENOMEM) => return Ok(()),
                    _ => return Err(error),
                },
            }
        }
    }

    fn complete(&mut self, completion: &cqueue::Entry) -> Option<Event> {
        let (operation, index, generation) = Operation::split(completion.user_data());
        let more = cqueue::more(completion.flags());
        match operation? {
            Operation::Cancel => None,
            Operation::Receive => self.complete_receive(completion, index, generation, more),
            Operation::Send => {
                let event = self.complete_send(completion, index, generation)?;
                self.after_send(index, event)
            }
            Operation::Accept => self.complete_accept(completion.result(), index as usize, more),
            Operation::Wake => {
                self.in_flight -= 1;
                if let Some(wake) = &mut self.wake {
                    wake.armed = false;
                }
                if completion.result() != -libc::ECANCELED {
                    self.arm_wake();
                }
                None
            }
            Operation::Limit => {
                self.in_flight -= 1;
                self.limit.armed_us = None;
                None
            }
            Operation::Trim => {
                self.complete_trim(completion);
                None
            }
            Operation::AcceptRetry => {
                self.in_flight -= 1;
                self.accept_stopped(index as usize);
                None
            }
        }
    }

    fn complete_receive(
        &mut self,
        completion: &cqueue::Entry,
        index: u32,
        generation: u32,
        more: bool,
    ) -> Option<Event> {
        let result = completion.result();
        // Take the buffer first, so that every path returns it to the kernel.
        let buffer = cqueue::buffer_select(completion.flags())
            .map(|id| self.buffers().take(id, result.max(0) as usize));
        if result == -libc::ENOBUFS {
            self.buffers().note_exhaustion();
        }
        let connection = &mut self.connections[index as usize];
        debug_assert_eq!(connection.generation & 0x00ff_ffff, generation);
        if !more {
            self.in_flight -= 1;
            connection.receiving = false;
        }
        if connection.closing {
            if !more {
                self.release_if_done(index);
            }
            return None;
        }
        let token = connection.token;
        if result > 0 {
            self.served += usize::from(connection.last_receive <= self.receives_at_prepare);
            self.receives += 1;
            connection.last_receive = self.receives;
            if !more && connection.wanted {
                self.rearm_later(index);
            }
            if self.connections[index as usize].encrypted.is_some() {
                self.open(index, buffer?);
                return None;
            }
            return buffer.map(|buffer| Event::Received { token, buffer });
        }
        let reason = match -result {
            0 => EndReason::Eof,
            // Out of buffers, cancelled by a pause, or interrupted. Rearm unless the connection is
            // paused.
            libc::ENOBUFS | libc::ECANCELED | libc::EINTR | libc::EAGAIN => {
                if !more && connection.wanted {
                    self.rearm_later(index);
                }
                return None;
            }
            errno => EndReason::Errno(errno),
        };
        if std::mem::replace(&mut connection.ended, true) {
            return None;
        }
        Some(Event::Ended { token, reason })
    }

    /// Frees the slot and socket of connection `index` if it is closed and has no operations left
    /// in the kernel. If only a zero-copy notification is outstanding, closes just the socket.
    fn release_if_done(&mut self, index: u32) {
        let connection = &mut self.connections[index as usize];
        if !connection.closing || connection.receiving {
            return;
        }
        if connection.awaits_only_notification() {
            // Close the socket: the zero-copy notification arrives as soon as its last reference is
            // gone.
            connection.socket = None;
        } else if connection.send.is_none() {
            connection.socket = None;
            connection.generation = connection.generation.wrapping_add(1);
            connection.closing = false;
            self.free.push(index);
            self.attached -= 1;
        }
    }
}

impl Drop for Ring {
    /// Closes all listeners and connections, cancels their io_uring operations, and waits until the
    /// kernel has released every buffer and socket. Closing the ring's file alone would cancel
    /// operations in the background, after their memory may have been reused.
    fn drop(&mut self) {
        self.unlisten_all();
        for index in 0..self.connections.len() as u32 {
            let generation = self.connections[index as usize].generation;
            self.close(ConnectionSlot { index, generation });
        }
        while self.in_flight > 0 {
            if self.wake.as_ref().is_some_and(|wake| wake.armed) {
                self.cancel(Operation::Wake.user_data(0, 0));
            }
            if self.limit.armed_us.is_some() {
                self.cancel(Operation::Limit.user_data(0, 0));
            }
            self.buffers().publish();
            let wait = if self.completions.is_empty() { Wait::One } else { Wait::No };
            if self.enter(wait).is_err() {
                // The kernel may still write to this memory, so leak it instead of freeing it.
                std::mem::forget(self.buffers.take());
                std::mem::forget(std::mem::take(&mut self.connections));
                std::mem::forget(self.wake.take());
                break;
            }
            while self.next_event().is_some() {}
        }
        // Close the ring's file first. Its registered buffers are dropped afterwards, with the
        // other fields.
        self.uring = None;
    }
}

fn make_blocking(socket: &OwnedFd) {
    let _ = SockRef::from(socket).set_nonblocking(false);
}

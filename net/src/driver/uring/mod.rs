//! The io_uring driver.
//!
//! One system call submits all queued operations and reaps the completions. Receives go into the
//! worker's provided buffers ([`buffers`]). The ring belongs to the thread that created it (single
//! issuer). A completion identifies its connection by index, which is released only after the
//! connection's last operation has completed.

mod accept;
mod buffers;
mod error;
mod file;
mod pieces;
mod receive;
mod send;
mod trim;
mod wait;

use std::collections::VecDeque;
use std::io;
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;

use io_uring::{IoUring, Probe, cqueue, opcode, squeue};
use socket2::SockRef;

use super::{Completion, Driver, DriverOptions, DriverStats, Payload, Trim};
use crate::park::Waker;
use crate::{locked_memory, system};
use accept::Listener;
use buffers::BufferRing;
use error::KERNEL_MIN;
use file::{RingFile, Wait};
use receive::RearmQueue;
use send::{PieceSending, Send};
use wait::{WaitTimer, WakeRead};

pub use error::RingError;

/// The maximum number of additional `io_uring_enter` calls that collect deferred completions in one
/// poll. At 20 completions each, that is enough for all receive buffers and their replies.
const DRAIN_ENTERS_MAX: u32 = 64;

/// Checks that the kernel is new enough and permits all three io_uring system calls. Also raises
/// the soft locked memory limit to the hard limit.
pub(super) fn probe() -> Result<(), RingError> {
    if system::kernel_version().is_some_and(|version| version < KERNEL_MIN) {
        return Err(RingError::KernelTooOld(system::kernel_release()));
    }
    locked_memory::raise();
    let built = IoUring::builder().setup_single_issuer().setup_defer_taskrun().build(8);
    let probed = built.and_then(|uring: IoUring| {
        uring.submitter().register_probe(&mut Probe::new())?;
        uring.submit()
    });
    probed.map(drop).map_err(RingError::new)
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
    fn user_data(self, index: u32) -> u64 {
        (self as u64) << 56 | u64::from(index)
    }

    fn split(user_data: u64) -> (Option<Operation>, u32) {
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
        (operation, user_data as u32)
    }
}

#[derive(Default)]
struct Connection {
    /// The connection's socket, or `None` once it is closed.
    socket: Option<OwnedFd>,
    /// Whether receiving is enabled on this connection, that is, it is not paused.
    wanted: bool,
    /// Whether a receive is in flight on this connection.
    receiving: bool,
    /// The number of receives that take a single buffer each, before the next multishot receive.
    single_receives: u8,
    /// The number of buffers received since the socket was last empty.
    burst_buffers: u8,
    /// Whether the connection is in the [`RearmQueue`].
    rearming: bool,
    /// The sequence number of the receive that last brought bytes. The least recently served
    /// connection gets receive buffers first.
    last_receive: u64,
    /// Whether a receive has reported EOF or an error.
    ended: bool,
    /// The caller has closed the connection. Its index is released once no operation is in flight.
    closing: bool,
    /// The connection's send operation in flight, if any.
    send: Option<Send>,
    /// The total number of outgoing bytes that the kernel has accepted on this socket.
    sent_bytes: u64,
    /// Whether zero-copy sends are disabled for this connection, by the caller or because the
    /// kernel refused or copied an earlier one.
    copies: bool,
}

impl Connection {
    fn socket(&self) -> BorrowedFd<'_> {
        self.socket.as_ref().expect("the connection is attached").as_fd()
    }
}

/// A worker's io_uring, with its sockets and receive buffers.
pub(super) struct Uring {
    /// Declared before `buffers`, so that the ring is closed before they are freed.
    uring: IoUring,
    file: RingFile,
    buffers: Rc<BufferRing>,
    connections: Vec<Connection>,
    listeners: Vec<Option<Listener>>,
    /// The operations that did not fit in the submission queue and wait for room, oldest first.
    backlog: VecDeque<squeue::Entry>,
    /// The kernel's flag for deferred work outlasted an enter that completed nothing. The kernel
    /// can leave it set without any work, for example after a receive is paused, until more
    /// arrives.
    is_taskrun_stale: bool,
    rearm: RearmQueue,
    /// An eventfd that is always readable, used to free receive buffers. See [`trim`].
    always_readable: OwnedFd,
    completions: VecDeque<cqueue::Entry>,
    /// The connections that were closed with nothing in flight, and whose
    /// [`Completion::Closed`] is still to be returned.
    closed: Vec<u32>,
    /// The number of operations in flight that refer to memory or a file that this ring owns.
    in_flight: usize,
    wake: Option<WakeRead>,
    limit: WaitTimer,
    piece_sending: PieceSending,
    stats: DriverStats,
}

impl Uring {
    /// Creates an io_uring and its receive buffers for the current thread.
    pub(super) fn new(options: DriverOptions) -> Result<Uring, RingError> {
        let always_readable = trim::always_readable().map_err(RingError::new)?;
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
        Ok(Uring {
            file: RingFile::new(&uring),
            uring,
            buffers,
            connections: Vec::new(),
            listeners: Vec::new(),
            backlog: VecDeque::new(),
            is_taskrun_stale: false,
            rearm: RearmQueue::default(),
            always_readable,
            completions: VecDeque::new(),
            closed: Vec::new(),
            in_flight: 0,
            wake: None,
            limit: WaitTimer::new(),
            piece_sending: PieceSending::new(options.zero_copy_bytes_min),
            stats: DriverStats::default(),
        })
    }

    fn has_completions(&self) -> bool {
        !self.completions.is_empty() || !self.closed.is_empty()
    }

    /// Whether `io_uring_enter` would submit or reap anything.
    fn kernel_has_work(&mut self) -> bool {
        let submission = self.uring.submission();
        let has_deferred = submission.taskrun() && !self.is_taskrun_stale;
        let pending = !submission.is_empty() || has_deferred || submission.cq_overflow();
        drop(submission);
        pending || !self.uring.completion().is_empty()
    }

    /// Adds an operation to the io_uring submission queue, or to a backlog if that is full. Makes
    /// no system call.
    ///
    /// # Safety
    ///
    /// The memory and files that the entry refers to must stay valid until its last completion is
    /// reaped.
    #[inline(always)]
    unsafe fn push(&mut self, entry: squeue::Entry) {
        if self.backlog.is_empty() {
            // SAFETY: guaranteed by the caller.
            if unsafe { self.uring.submission().push(&entry) }.is_ok() {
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
            .user_data(Operation::Cancel.user_data(0));
        // SAFETY: the entry refers to no memory and no file.
        unsafe { self.push(entry) };
    }

    /// Submits the queued operations, blocks if `wait` says so, and moves all completions to
    /// `self.completions`.
    fn enter(&mut self, mut wait: Wait) -> io::Result<()> {
        let mut drains_left = DRAIN_ENTERS_MAX;
        loop {
            let mut submission = self.uring.submission();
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
            self.stats.polls += 1;
            let entered = self.file.enter(count, if last { wait } else { Wait::No });
            wait = Wait::No;
            let submission = self.uring.submission();
            // After a completion queue overflow, the kernel refills the queue on the next enter
            // that finds room.
            let overflowed = submission.cq_overflow();
            // Since Linux 6.13, one enter runs only about 20 deferred completions. Collecting the
            // rest now lets all waiting commands share one iteration, and so one AOF write.
            let is_flagged = submission.taskrun();
            drop(submission);
            self.is_taskrun_stale = is_flagged && self.uring.completion().is_empty();
            let has_deferred = is_flagged && !self.is_taskrun_stale;
            for completion in self.uring.completion() {
                self.completions.push_back(completion);
            }
            match entered {
                Ok(()) if !last || overflowed => {}
                Ok(()) if has_deferred && drains_left > 0 => drains_left -= 1,
                Ok(()) => return Ok(()),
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

    #[inline(never)]
    fn complete(&mut self, completion: &cqueue::Entry) -> Option<Completion> {
        let (operation, index) = Operation::split(completion.user_data());
        let more = cqueue::more(completion.flags());
        match operation? {
            Operation::Receive => return self.complete_receive(completion, index, more),
            Operation::Send => return self.complete_send(completion, index),
            Operation::Accept => return self.complete_accept(completion.result(), index, more),
            Operation::Cancel => {}
            Operation::Wake => {
                self.in_flight -= 1;
                if let Some(wake) = &mut self.wake {
                    wake.armed = false;
                }
                if completion.result() != -libc::ECANCELED {
                    self.arm_wake();
                }
            }
            Operation::Limit => {
                self.in_flight -= 1;
                self.limit.armed_us = None;
            }
            Operation::Trim => self.complete_trim(completion),
            Operation::AcceptRetry => {
                self.in_flight -= 1;
                self.arm_accept(index);
            }
        }
        None
    }

    /// Closes the socket and releases the index of a closed connection that has no operations left
    /// in the kernel. If only a zero-copy notification is outstanding, closes just the socket.
    fn release_if_done(&mut self, index: u32) -> Option<Completion> {
        let connection = &mut self.connections[index as usize];
        if !connection.closing || connection.receiving {
            return None;
        }
        // The zero-copy notification arrives as soon as the socket's last reference is gone.
        if connection.send.is_none() || connection.awaits_only_notification() {
            connection.socket = None;
        }
        connection.send.is_none().then_some(Completion::Closed { index })
    }
}

impl Driver for Uring {
    fn attach(&mut self, index: u32, socket: OwnedFd, allows_zero_copy: bool) {
        make_blocking(&socket);
        if index as usize == self.connections.len() {
            self.connections.push(Connection::default());
        }
        let connection = &mut self.connections[index as usize];
        // Replacing a connection in use would free memory that the kernel still reads.
        assert!(connection.socket.is_none() && connection.send.is_none(), "the index is free");
        *connection = Connection {
            socket: Some(socket),
            wanted: true,
            // The previous connection's entry may still be in the queue.
            rearming: connection.rearming,
            copies: !allows_zero_copy,
            ..Connection::default()
        };
        self.arm_receive(index);
    }

    fn socket(&self, index: u32) -> BorrowedFd<'_> {
        self.connections[index as usize].socket()
    }

    fn shut_down(&mut self, index: u32, directions: Shutdown) {
        let _ = SockRef::from(&self.socket(index)).shutdown(directions);
        // Older kernels miss this shutdown even after a short burst.
        self.restart_receive(index);
    }

    fn set_receiving(&mut self, index: u32, is_wanted: bool) {
        let connection = &mut self.connections[index as usize];
        let was_wanted = std::mem::replace(&mut connection.wanted, is_wanted);
        match (is_wanted, connection.receiving) {
            (false, true) if was_wanted => self.cancel(Operation::Receive.user_data(index)),
            (true, false) => self.rearm.push(index, connection),
            // If a cancellation is still in flight, its completion rearms a wanted receive.
            _ => {}
        }
    }

    fn allow_direct_read(&mut self, index: u32) -> bool {
        self.stop_reading_ahead(index)
    }

    fn send(&mut self, index: u32, payload: Payload) {
        self.start_send(index, payload);
    }

    fn sent_bytes(&self, index: u32) -> u64 {
        self.connections[index as usize].sent_bytes
    }

    fn close(&mut self, index: u32) {
        self.set_receiving(index, false);
        let connection = &mut self.connections[index as usize];
        connection.closing = true;
        if connection.send.is_some() {
            connection.abandon_unacknowledged();
            // This makes the send fail immediately, wherever it is waiting.
            let _ = SockRef::from(&connection.socket()).shutdown(Shutdown::Both);
            self.cancel(Operation::Send.user_data(index));
        }
        if self.release_if_done(index).is_some() {
            self.closed.push(index);
        }
    }

    fn detach(&mut self, index: u32) -> Option<OwnedFd> {
        let connection = &mut self.connections[index as usize];
        if connection.wanted || connection.receiving || connection.send.is_some() {
            return None;
        }
        connection.closing = true;
        self.closed.push(index);
        connection.socket.take()
    }

    fn listen(&mut self, listener: u32, socket: OwnedFd) {
        make_blocking(&socket);
        self.start_accepting(listener, socket);
    }

    fn unlisten(&mut self, listener: u32) {
        self.stop_accepting(listener);
    }

    fn set_waker(&mut self, waker: &Waker) -> io::Result<()> {
        // Replacing the read would free its buffer while the kernel may write to it.
        assert!(self.wake.is_none(), "a ring has one waker");
        self.wake = Some(WakeRead { waker: waker.clone(), counter: Box::new(0), armed: false });
        self.arm_wake();
        Ok(())
    }

    fn poll(&mut self) -> io::Result<()> {
        self.prepare_receives();
        // A preceding wait has already reaped the completions, so another system call would gain
        // nothing.
        if self.completions.is_empty() || self.kernel_has_work() {
            self.enter(Wait::No)?;
        }
        Ok(())
    }

    fn wait(&mut self, until_us: u64) -> io::Result<()> {
        let all_armed = self.prepare_receives();
        // The kernel does not count completions that are already reaped.
        if !all_armed || self.has_completions() {
            return self.enter(Wait::No);
        }
        self.limit_wait(until_us);
        self.enter(Wait::One)
    }

    fn has_work(&mut self) -> bool {
        self.has_completions()
            || !self.backlog.is_empty()
            || !self.rearm.is_empty()
            || self.kernel_has_work()
    }

    fn find_work(&mut self) -> bool {
        // The kernel flags new input in shared memory.
        self.has_work()
    }

    fn next_completion(&mut self) -> Option<Completion> {
        while let Some(entry) = self.completions.pop_front() {
            // The two common cases are built in the caller's memory, without being moved.
            let (operation, index) = Operation::split(entry.user_data());
            match operation {
                Some(Operation::Receive) => {
                    if let Some(buffer) = self.take_ordinary_receive(&entry, index) {
                        return Some(Completion::Received { index, buffer });
                    }
                }
                Some(Operation::Send) => {
                    if let Some(buffer) = self.take_ordinary_send(entry.result(), index) {
                        let payload = Payload::Buffer(buffer);
                        return Some(Completion::Sent { index, payload, result: Ok(()) });
                    }
                }
                _ => {}
            }
            if let completion @ Some(_) = self.complete(&entry) {
                return completion;
            }
        }
        self.closed.pop().map(|index| Completion::Closed { index })
    }

    fn receive_buffer_bytes(&self) -> usize {
        self.buffers.allocated_bytes()
    }

    fn limit_receive_buffers(&mut self, bytes: usize) {
        self.buffers.set_limit(bytes);
    }

    fn trim_receive_buffers(&mut self, trim: Trim) {
        self.completions.shrink_to_fit();
        self.free_buffers(self.buffers.take_surplus(trim));
    }

    fn stats(&self) -> DriverStats {
        self.stats
    }

    fn simulate_failure(&mut self) {
        self.file.simulate_failure();
    }
}

impl Drop for Uring {
    /// Closes all listeners and connections, cancels their operations, and waits until the kernel
    /// has released every buffer and socket. Closing the ring's file alone would cancel operations
    /// in the background, after their memory may have been reused.
    fn drop(&mut self) {
        (0..self.listeners.len() as u32).for_each(|listener| self.stop_accepting(listener));
        for index in 0..self.connections.len() {
            if !self.connections[index].closing {
                self.close(index as u32);
            }
        }
        while self.in_flight > 0 {
            if self.wake.as_ref().is_some_and(|wake| wake.armed) {
                self.cancel(Operation::Wake.user_data(0));
            }
            if self.limit.armed_us.is_some() {
                self.cancel(Operation::Limit.user_data(0));
            }
            self.buffers.publish();
            let wait = if self.completions.is_empty() { Wait::One } else { Wait::No };
            if self.enter(wait).is_err() {
                // The kernel may still write to this memory, so leak it instead of freeing it.
                std::mem::forget(Rc::clone(&self.buffers));
                std::mem::forget(std::mem::take(&mut self.connections));
                std::mem::forget(self.wake.take());
                break;
            }
            while self.next_completion().is_some() {}
        }
        self.file.unregister(&self.uring);
    }
}

/// A non-blocking socket would complete with EAGAIN instead of waiting in the ring.
fn make_blocking(socket: &OwnedFd) {
    let _ = SockRef::from(socket).set_nonblocking(false);
}

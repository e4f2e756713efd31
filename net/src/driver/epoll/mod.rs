//! The epoll driver, for systems that lack or forbid io_uring. It needs nothing newer than Linux
//! 2.6.28.
//!
//! It turns readiness into completions. A poll performs the queued sends and lists the readable
//! sockets. Each of those is read only when the caller asks for the next completion, so one receive
//! buffer serves all connections and stays in the CPU cache.
//!
//! Sockets are level-triggered, so input that one iteration leaves unread is reported again. A
//! readiness report may be stale, for example after its index was reused; the call then fails with
//! `EAGAIN`, which is harmless.

mod connection;
mod poller;

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::rc::Rc;

use rustix::net::{SocketFlags, accept_with};

use super::receive_buffer::Lender;
use super::{
    ACCEPT_RETRY_US, Completion, Driver, DriverOptions, DriverStats, Errno, Payload, ReceiveBuffer,
    Trim, is_transient_accept_error,
};
use crate::clock::monotonic_us;
use crate::park::Waker;
use connection::{Connection, Received};
use poller::{Interest, Poller, Source};

/// The maximum number of reads from one connection per poll. A connection is read again only if it
/// filled the buffer.
const READS_MAX: u16 = 8;

/// The maximum number of connections that one listener accepts per poll.
const ACCEPTS_MAX: u16 = 256;

/// The age in microseconds up to which a poll may rely on the last `epoll_wait`. After a longer
/// stall, the caller must see the input that arrived meanwhile before it checks its timeouts.
const CHECK_AGE_US_MAX: u64 = 1000;

/// A socket with input, and the number of system calls that it may still get before the next poll.
struct Readable {
    source: Source,
    calls_left: u16,
}

struct Listener {
    socket: OwnedFd,
    interest: Interest,
}

/// The receive buffer, while it is not lent out.
#[derive(Default)]
struct SpareBuffer(Cell<Vec<u8>>);

impl Lender for SpareBuffer {
    fn take_back(&self, _: u16, memory: Vec<u8>) {
        self.0.set(memory);
    }
}

pub(super) struct Epoll {
    poller: Poller,
    connections: Vec<Option<Connection>>,
    listeners: Vec<Option<Listener>>,
    /// When the listeners that failed to accept are watched again, in monotonic microseconds.
    accept_retry_us: Option<u64>,
    /// The connections with a send to start or continue.
    writers: Vec<u32>,
    readable: VecDeque<Readable>,
    completions: VecDeque<Completion>,
    /// The number of [`Driver::poll`] calls that ended since the last `epoll_wait`.
    polls_since_check: u8,
    /// When the last `epoll_wait` returned, in monotonic microseconds.
    checked_us: u64,
    buffer: Rc<SpareBuffer>,
    buffer_bytes: usize,
    stats: DriverStats,
}

impl Epoll {
    pub(super) fn new(options: DriverOptions) -> io::Result<Epoll> {
        Ok(Epoll {
            poller: Poller::new()?,
            connections: Vec::new(),
            listeners: Vec::new(),
            accept_retry_us: None,
            writers: Vec::new(),
            readable: VecDeque::new(),
            completions: VecDeque::new(),
            polls_since_check: u8::MAX,
            checked_us: 0,
            buffer: Rc::default(),
            buffer_bytes: 4 * options.buffer_bytes as usize,
            stats: DriverStats::default(),
        })
    }

    fn connection(&self, index: u32) -> &Connection {
        self.connections[index as usize].as_ref().expect("the connection is attached")
    }

    fn connection_mut(&mut self, index: u32) -> &mut Connection {
        self.connections[index as usize].as_mut().expect("the connection is attached")
    }

    /// Calls `epoll_wait` and queues the sockets that it reports. Blocks if there is a deadline.
    fn check_readiness(&mut self, until_us: Option<u64>) -> io::Result<()> {
        if self.accept_retry_us.take_if(|retry_us| *retry_us <= monotonic_us()).is_some() {
            (0..self.listeners.len() as u32).for_each(|listener| self.watch_listener(listener));
        }
        let until_us =
            until_us.map(|until_us| until_us.min(self.accept_retry_us.unwrap_or(u64::MAX)));
        self.stats.polls += 1;
        // Whatever is still unread is reported again.
        self.readable.clear();
        let Some(events) = self.poller.wait(until_us)? else {
            self.polls_since_check = u8::MAX;
            return Ok(());
        };
        self.polls_since_check = 0;
        self.checked_us = monotonic_us();
        for (source, ready) in events {
            let calls_left = match source {
                Source::Listener(_) => ACCEPTS_MAX,
                Source::Connection(index) => {
                    if ready.write {
                        self.writers.push(index);
                    }
                    READS_MAX
                }
            };
            if ready.read {
                self.readable.push_back(Readable { source, calls_left });
            }
        }
        self.write_all();
        Ok(())
    }

    fn write_all(&mut self) {
        for index in self.writers.drain(..) {
            let Some(connection) = &mut self.connections[index as usize] else { continue };
            self.completions.extend(connection.write(&mut self.stats));
            connection.update_interest(&self.poller, &mut self.completions);
        }
    }

    /// Reads once from a connection. Also returns whether more input may be waiting.
    fn read(&mut self, index: u32) -> Option<(Completion, bool)> {
        let connection = self.connections[index as usize].as_mut()?;
        let mut memory = self.buffer.0.take();
        memory.clear();
        // A new buffer is needed at first, and whenever the caller still holds the last one.
        memory.reserve_exact(self.buffer_bytes);
        let ended = match connection.read(&mut memory) {
            Received::Bytes => {
                let is_full = memory.len() == memory.capacity();
                let buffer = ReceiveBuffer::lent(memory, self.buffer.clone(), 0);
                return Some((Completion::Received { index, buffer }, is_full));
            }
            Received::Nothing => None,
            Received::End(result) => Some((Completion::Ended { index, result }, false)),
        };
        self.buffer.0.set(memory);
        connection.update_interest(&self.poller, &mut self.completions);
        ended
    }

    /// Accepts one connection. Also returns whether more may be waiting.
    fn accept(&mut self, listener: u32) -> Option<(Completion, bool)> {
        let socket = &self.listeners[listener as usize].as_ref()?.socket;
        match accept_with(socket, SocketFlags::CLOEXEC).map_err(|error| error.raw_os_error()) {
            Ok(socket) => Some((Completion::Accepted { listener, result: Ok(socket) }, true)),
            Err(errno) if is_transient_accept_error(errno) => None,
            Err(errno) => {
                let _ = self.set_listener_interest(listener, Interest::NONE);
                Some((self.back_off(listener, errno), false))
            }
        }
    }

    fn watch_listener(&mut self, listener: u32) {
        if let Err(errno) = self.set_listener_interest(listener, Interest::READ) {
            let failed = self.back_off(listener, errno);
            self.completions.push_back(failed);
        }
    }

    fn set_listener_interest(&mut self, listener: u32, wanted: Interest) -> Result<(), Errno> {
        let Some(Listener { socket, interest }) = &mut self.listeners[listener as usize] else {
            return Ok(());
        };
        self.poller.watch(socket.as_fd(), Source::Listener(listener), interest, wanted)
    }

    /// Schedules the retry of an unwatched listener, and returns the completion for its failure.
    fn back_off(&mut self, listener: u32, errno: Errno) -> Completion {
        self.accept_retry_us.get_or_insert_with(|| monotonic_us() + u64::from(ACCEPT_RETRY_US));
        Completion::Accepted { listener, result: Err(errno) }
    }
}

impl Driver for Epoll {
    fn attach(&mut self, index: u32, socket: OwnedFd, _allows_zero_copy: bool) {
        if index as usize == self.connections.len() {
            self.connections.push(None);
        }
        let connection = self.connections[index as usize].insert(Connection::new(index, socket));
        connection.update_interest(&self.poller, &mut self.completions);
    }

    fn socket(&self, index: u32) -> BorrowedFd<'_> {
        self.connection(index).socket()
    }

    fn set_receiving(&mut self, index: u32, is_wanted: bool) {
        let Some(connection) = &mut self.connections[index as usize] else { return };
        connection.set_receiving(is_wanted);
        connection.update_interest(&self.poller, &mut self.completions);
    }

    fn allow_direct_read(&mut self, _index: u32) -> bool {
        // A read happens only when its completion is requested.
        true
    }

    fn send(&mut self, index: u32, payload: Payload) {
        self.connection_mut(index).queue(payload);
        self.writers.push(index);
    }

    fn sent_bytes(&self, index: u32) -> u64 {
        self.connection(index).sent_bytes()
    }

    fn close(&mut self, index: u32) {
        if let Some(connection) = self.connections[index as usize].take() {
            connection.close(&self.poller);
            self.completions.push_back(Completion::Closed { index });
        }
    }

    fn detach(&mut self, index: u32) -> Option<OwnedFd> {
        let connection =
            self.connections[index as usize].take_if(|connection| connection.is_unwatched())?;
        self.completions.push_back(Completion::Closed { index });
        Some(connection.into_socket())
    }

    fn listen(&mut self, listener: u32, socket: OwnedFd) {
        // Unlike recv and send, accept has no flag that prevents blocking. The call fails only for
        // an invalid descriptor.
        let _ = rustix::io::ioctl_fionbio(&socket, true);
        self.listeners.push(Some(Listener { socket, interest: Interest::NONE }));
        self.watch_listener(listener);
    }

    fn unlisten(&mut self, listener: u32) {
        let _ = self.set_listener_interest(listener, Interest::NONE);
        self.listeners[listener as usize] = None;
    }

    fn set_waker(&mut self, waker: &Waker) -> io::Result<()> {
        self.poller.wake_on(waker.eventfd())
    }

    fn poll(&mut self) -> io::Result<()> {
        self.write_all();
        // A request then costs one `epoll_wait` instead of three. Input is never left waiting for
        // more than one additional iteration.
        let can_skip_check = match self.polls_since_check {
            _ if !self.readable.is_empty() => true,
            // The caller has just waited.
            0 => true,
            // The caller handles the completions of its replies, and probably waits next.
            1 => !self.completions.is_empty(),
            _ => false,
        };
        if !can_skip_check || monotonic_us() - self.checked_us > CHECK_AGE_US_MAX {
            self.check_readiness(None)?;
        }
        self.polls_since_check = self.polls_since_check.saturating_add(1);
        Ok(())
    }

    fn wait(&mut self, until_us: u64) -> io::Result<()> {
        if self.has_work() { self.poll() } else { self.check_readiness(Some(until_us)) }
    }

    fn has_work(&mut self) -> bool {
        !(self.writers.is_empty() && self.readable.is_empty() && self.completions.is_empty())
    }

    fn find_work(&mut self) -> bool {
        // After an error, the caller's next poll reports it.
        self.has_work() || self.check_readiness(None).is_err() || self.has_work()
    }

    fn next_completion(&mut self) -> Option<Completion> {
        loop {
            if let Some(completion) = self.completions.pop_front() {
                return Some(completion);
            }
            let Readable { source, calls_left } = self.readable.pop_front()?;
            let outcome = match source {
                Source::Connection(index) => self.read(index),
                Source::Listener(listener) => self.accept(listener),
            };
            let Some((completion, has_more)) = outcome else { continue };
            if has_more && calls_left > 1 {
                self.readable.push_back(Readable { source, calls_left: calls_left - 1 });
            }
            return Some(completion);
        }
    }

    fn receive_buffer_bytes(&self) -> usize {
        self.buffer_bytes
    }

    fn limit_receive_buffers(&mut self, _bytes: usize) {
        // The single buffer is the minimum.
    }

    fn trim_receive_buffers(&mut self, _trim: Trim) {
        self.writers.shrink_to_fit();
        self.readable.shrink_to_fit();
        self.completions.shrink_to_fit();
    }

    fn stats(&self) -> DriverStats {
        self.stats
    }

    fn simulate_failure(&mut self) {
        self.poller.simulate_failure();
    }
}

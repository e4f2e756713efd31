//! A worker's connections and listeners, on top of its driver (io_uring or epoll).
//!
//! In each event loop iteration, the caller queues sends and other operations. [`Sockets::iterate`]
//! starts them all and collects the results. [`Sockets::next_event`] then returns the events one by
//! one, and the caller may call any method in between. A connection has at most one send in flight,
//! whose memory the driver owns until it completes.
//!
//! A [`ConnectionSlot`] identifies a connection by index and generation. An index is reused only
//! after the driver's last completion for the old connection, so no event reaches the wrong one.
//!
//! Not in this module: parsing, timeouts, limits, name resolution and clocks.

mod encrypted;
mod event;
mod listeners;

use std::collections::VecDeque;
use std::io;
use std::net::Shutdown;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use bytes::Bytes;
use encrypted::{Encrypted, NextStep};
pub use event::{EndReason, Event, Token};
use listeners::Listeners;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{RecvFlags, recv};

use crate::driver::{
    Completion, Driver, DriverOptions, DriverStats, Drivers, Payload, ReceiveBuffer, Spliced, Trim,
};
use crate::park::Waker;
use crate::stream::{Stream, send_best_effort};

/// A handle (index and generation) to an attached connection. After [`Sockets::close`] it is stale,
/// and using it has no effect.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ConnectionSlot {
    index: u32,
    generation: u32,
}

impl ConnectionSlot {
    /// A handle that refers to no connection. Using it has no effect.
    pub const NONE: ConnectionSlot = ConnectionSlot { index: u32::MAX, generation: u32::MAX };
}

struct Connection {
    token: Token,
    /// Incremented when the connection is closed, which invalidates its slot.
    generation: u32,
    /// Whether the connection is open and does not use TLS.
    is_plain: bool,
    /// Whether the connection is closed, or [`Event::Ended`] has been delivered or queued.
    has_ended: bool,
    is_sending: bool,
    encrypted: Option<Box<Encrypted>>,
}

/// One thread's connections and listeners. It must stay on that thread, and is not `Send`.
pub struct Sockets {
    driver: Box<dyn Driver>,
    connections: Vec<Connection>,
    /// The indexes that the driver has released.
    free: Vec<u32>,
    listeners: Listeners,
    /// Events to deliver before the driver's next completion. With TLS, one completion may produce
    /// several.
    ready: VecDeque<(ConnectionSlot, Event)>,
    waker: Option<Waker>,
}

impl Sockets {
    /// Creates the current thread's driver. Blocks until all threads that `drivers` was selected
    /// for have called this, because they must agree on the kind.
    pub fn open(drivers: &Drivers, options: DriverOptions) -> io::Result<Sockets> {
        drivers.create(options).map(Sockets::with_driver)
    }

    pub(crate) fn with_driver(driver: Box<dyn Driver>) -> Sockets {
        Sockets {
            driver,
            connections: Vec::new(),
            free: Vec::new(),
            listeners: Listeners::default(),
            ready: VecDeque::new(),
            waker: None,
        }
    }

    // --- Connections ---

    /// Takes ownership of a connection and starts receiving on it. Its events carry `token`.
    pub fn attach(&mut self, token: Token, stream: Stream) -> ConnectionSlot {
        let Stream { socket, tls } = stream;
        let index = self.free.pop().unwrap_or(self.connections.len() as u32);
        let generation = self.connections.get(index as usize).map_or(0, |old| old.generation);
        // With zero copy, each batch of TLS records would wait for the peer's ACK.
        self.driver.attach(index, socket, tls.is_none());
        let (encrypted, unread) =
            tls.map(|tls| (Box::new(Encrypted::new(tls.cipher)), tls.unread)).unzip();
        let connection = Connection {
            token,
            generation,
            is_plain: encrypted.is_none(),
            has_ended: false,
            is_sending: false,
            encrypted,
        };
        match self.connections.get_mut(index as usize) {
            Some(old) => *old = connection,
            None => self.connections.push(connection),
        }
        if let Some(unread) = unread {
            self.decrypt(index, ReceiveBuffer::owning(unread));
        }
        ConnectionSlot { index, generation }
    }

    /// Stops receiving on a connection. Data that is already in flight is still delivered. While
    /// paused, a close by the peer is not detected.
    pub fn pause(&mut self, slot: ConnectionSlot) {
        if self.connection(slot).is_some() {
            self.driver.set_receiving(slot.index, false);
        }
    }

    /// Keeps the driver from reading far ahead on a connection, for its next few receives.
    pub fn read_in_steps(&mut self, slot: ConnectionSlot) {
        if self.connection(slot).is_some() {
            self.driver.allow_direct_read(slot.index);
        }
    }

    /// Resumes receiving after [`Sockets::pause`].
    pub fn resume(&mut self, slot: ConnectionSlot) {
        if self.connection(slot).is_some() {
            self.driver.set_receiving(slot.index, true);
        }
    }

    /// Appends the bytes that the socket has already received to `buffer`, as far as its capacity
    /// allows, and returns their number. That saves a long value its copy from the receive buffers.
    /// Call it while handling the connection's [`Event::Received`].
    ///
    /// Returns 0 if the next bytes must come as events: with TLS, or if the driver has read ahead.
    /// After an error, the connection's next event reports the end of its input.
    pub fn receive_into(&mut self, slot: ConnectionSlot, buffer: &mut Vec<u8>) -> usize {
        /// Limits how long one fast sender occupies the event loop.
        const BYTES_MAX: usize = 1 << 20;
        let is_plain = self.connection(slot).is_some_and(|connection| connection.is_plain);
        if !is_plain || !self.driver.allow_direct_read(slot.index) {
            return 0;
        }
        let spare = buffer.spare_capacity_mut();
        let room = spare.len().min(BYTES_MAX);
        let bytes = recv(self.driver.socket(slot.index), &mut spare[..room], RecvFlags::DONTWAIT)
            .map_or(0, |((filled, _), _)| filled.len());
        // SAFETY: the kernel has initialized this many bytes of the spare capacity.
        unsafe { buffer.set_len(buffer.len() + bytes) };
        bytes
    }

    /// Closes a connection. No further events are delivered for it, and `slot` becomes stale. A
    /// send in flight is aborted, and its memory is freed once the kernel releases it. To deliver a
    /// last reply, close only after its `Sent` event.
    pub fn close(&mut self, slot: ConnectionSlot) {
        self.send_final_alert(slot);
        let Some(connection) = self.connection_mut(slot) else { return };
        connection.retire();
        self.driver.close(slot.index);
    }

    /// Gives up a [paused](Sockets::pause) connection, so that another thread can attach it. `slot`
    /// becomes stale. Returns `None`, and changes nothing, if the connection has ended, or still has
    /// a send in flight or input to deliver; the event that ends that state wakes this thread.
    pub fn detach(&mut self, slot: ConnectionSlot) -> Option<Stream> {
        self.connection(slot)
            .filter(|connection| !connection.is_sending && !connection.has_ended)?;
        if self.ready.iter().any(|(of, _)| *of == slot) {
            return None;
        }
        let socket = self.driver.detach(slot.index)?;
        let encrypted = self.connections[slot.index as usize].retire();
        Some(Stream {
            socket,
            tls: encrypted.map(|encrypted| Box::new(encrypted.into_established())),
        })
    }

    /// Shuts a connection's socket down in both directions, after sending the final TLS alert if
    /// there is one, but keeps the connection attached. The peer sees the end immediately; after
    /// `close` alone, it may do so only when the kernel has finished the operations in flight.
    /// The input that has arrived is still delivered, followed by [`Event::Ended`].
    pub fn hang_up(&mut self, slot: ConnectionSlot) {
        self.shut_down(slot, Shutdown::Both);
    }

    /// Like [`Sockets::hang_up`], but keeps receiving until the peer closes too. Later sends fail.
    pub fn end_output(&mut self, slot: ConnectionSlot) {
        self.shut_down(slot, Shutdown::Write);
    }

    fn shut_down(&mut self, slot: ConnectionSlot, directions: Shutdown) {
        self.send_final_alert(slot);
        if self.connection(slot).is_some() {
            self.driver.shut_down(slot.index, directions);
        }
    }

    /// Sends a TLS connection's final alert (`close_notify`, or a fatal alert after an error) on a
    /// best-effort basis. Without it, OpenSSL reports an error. Skipped if a send is in flight,
    /// because the output then really is truncated.
    fn send_final_alert(&mut self, slot: ConnectionSlot) {
        let idle = self.connection_mut(slot).filter(|connection| !connection.is_sending);
        if let Some(record) =
            idle.and_then(|connection| connection.encrypted.as_mut()?.final_alert())
        {
            send_best_effort(self.driver.socket(slot.index), &record);
        }
    }

    /// Returns the connection's socket, for `getpeername` and socket options, or `None` once it is
    /// closed.
    pub fn fd_of(&self, slot: ConnectionSlot) -> Option<RawFd> {
        self.connection(slot).map(|_| self.driver.socket(slot.index).as_raw_fd())
    }

    /// Returns the number of attached connections, including those that are still closing.
    pub fn attached(&self) -> usize {
        self.connections.len() - self.free.len()
    }

    fn connection(&self, slot: ConnectionSlot) -> Option<&Connection> {
        self.connections
            .get(slot.index as usize)
            .filter(|connection| connection.generation == slot.generation)
    }

    #[inline]
    fn connection_mut(&mut self, slot: ConnectionSlot) -> Option<&mut Connection> {
        self.connections
            .get_mut(slot.index as usize)
            .filter(|connection| connection.generation == slot.generation)
    }

    // --- Sending ---

    /// Queues a send of the whole buffer on a connection, encrypted if it uses TLS. The buffer
    /// comes back in [`Event::Sent`] on completion. An empty buffer completes like any other.
    ///
    /// Panics if the connection already has a plain or vectored send in flight.
    #[inline]
    pub fn send(&mut self, slot: ConnectionSlot, buffer: Vec<u8>) {
        self.send_payload(slot, Payload::Buffer(buffer));
    }

    /// Like [`Sockets::send`], but also sends each of the `insertions` at its offset in `buffer`,
    /// without copying it there. The offsets must be in ascending order.
    pub fn send_spliced(
        &mut self,
        slot: ConnectionSlot,
        buffer: Vec<u8>,
        insertions: Vec<(usize, Bytes)>,
    ) {
        self.send_payload(slot, Payload::Spliced(Box::new(Spliced { buffer, insertions })));
    }

    /// Sends all pieces in order, without copying them into one buffer. [`Event::PiecesSent`]
    /// follows once the kernel has released them and they are dropped. An empty list completes like
    /// any other.
    ///
    /// Without zero copy, that happens when the socket has accepted the last byte. With zero copy
    /// ([`DriverOptions`]), it happens when the peer acknowledges that byte, which it may delay by
    /// 40 ms, so pass a megabyte or more at a time. Up to 1024 pieces cost one operation.
    ///
    /// Panics if the connection already has a send of either kind in flight.
    pub fn send_pieces(&mut self, slot: ConnectionSlot, pieces: Vec<Bytes>) {
        self.send_payload(slot, Payload::Pieces(pieces));
    }

    #[inline(always)]
    fn send_payload(&mut self, slot: ConnectionSlot, payload: Payload) {
        let Some(connection) = self.connection_mut(slot) else { return };
        assert!(!std::mem::replace(&mut connection.is_sending, true), "one send per connection");
        if connection.is_plain {
            self.driver.send(slot.index, payload);
        } else {
            self.advance_encrypted_send(slot.index, |encrypted| encrypted.begin_send(payload));
        }
    }

    /// Sends the TLS records that `step` returns for connection `index`, or queues the event that
    /// ends its send. Does nothing if the connection is closed.
    #[inline(never)]
    fn advance_encrypted_send(
        &mut self,
        index: u32,
        step: impl FnOnce(&mut Encrypted) -> NextStep,
    ) {
        let connection = &mut self.connections[index as usize];
        let Some(encrypted) = &mut connection.encrypted else { return };
        match step(encrypted) {
            NextStep::Send(records) => self.driver.send(index, records),
            NextStep::Finish(plain, result) => {
                let slot = ConnectionSlot { index, generation: connection.generation };
                self.ready.push_back((slot, connection.finish_send(plain, result)));
            }
        }
    }

    /// Whether the connection has a plain or vectored send in flight.
    pub fn is_sending(&self, slot: ConnectionSlot) -> bool {
        self.connection(slot).is_some_and(|connection| connection.is_sending)
    }

    /// Returns a progress counter for a connection's output: the bytes that its socket has
    /// accepted, minus those still in the kernel's send queue. It changes whenever the peer
    /// receives more, even in the middle of a send. Costs a system call.
    pub fn send_progress(&self, slot: ConnectionSlot) -> u64 {
        let Some(socket) = self.fd_of(slot) else { return 0 };
        // The socket's buffer holds megabytes, and accepts more only after a large part has left.
        let mut buffered_bytes: libc::c_int = 0;
        // SAFETY: TIOCOUTQ writes one int through the pointer, which is valid for the call.
        unsafe { libc::ioctl(socket, libc::TIOCOUTQ, &mut buffered_bytes) };
        self.driver.sent_bytes(slot.index).wrapping_sub(buffered_bytes as u64)
    }

    /// Whether the peer has closed its sending side, or the connection has failed. A
    /// [paused](Sockets::pause) connection gets no event for that until its input has been read.
    pub fn has_peer_ended(&self, slot: ConnectionSlot) -> bool {
        if self.connection(slot).is_none() {
            return false;
        }
        let socket = self.driver.socket(slot.index);
        let mut sockets = [PollFd::from_borrowed_fd(socket, PollFlags::RDHUP)];
        poll(&mut sockets, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }

    // --- Listeners ---

    /// Accepts connections on `socket` until [`Sockets::unlisten_all`]. Their events carry the
    /// number `listener`, which several sockets may share.
    pub fn listen(&mut self, listener: usize, socket: OwnedFd) {
        let id = self.listeners.add(listener, socket.as_raw_fd());
        self.driver.listen(id, socket);
    }

    /// Iterates over the open listening sockets, each with its listener number.
    pub fn listeners(&self) -> impl Iterator<Item = (usize, RawFd)> {
        self.listeners.open()
    }

    /// Stops accepting and closes all listening sockets. That may take the next few event loop
    /// iterations.
    pub fn unlisten_all(&mut self) {
        self.renumber(|_, _| None);
    }

    /// Replaces each listening socket's number, which identifies it in accept events, with the
    /// result of `number_of(old number, socket)`. Closes the listeners for which that is `None`.
    pub fn renumber(&mut self, number_of: impl Fn(usize, RawFd) -> Option<usize>) {
        self.listeners.renumber(number_of, |id| self.driver.unlisten(id));
    }

    // --- The event loop ---

    /// Registers `waker`, so that [`Waker::wake`] ends [`Sockets::wait`]. Call it only once.
    pub fn set_waker(&mut self, waker: &Waker) -> io::Result<()> {
        assert!(self.waker.replace(waker.clone()).is_none(), "a driver has one waker");
        self.driver.set_waker(waker)
    }

    /// Starts all queued operations and collects the events for [`Sockets::next_event`], without
    /// waiting. Fails only if the driver itself is broken.
    #[inline]
    pub fn iterate(&mut self) -> io::Result<()> {
        self.driver.poll()
    }

    /// Like [`Sockets::iterate`], but blocks until there is an event, [`Waker::wake`] is called, or
    /// [`clock::monotonic_us`](crate::clock::monotonic_us) reaches `until_us`. May return
    /// spuriously.
    ///
    /// `has_work` is called after wakers can see that this thread sleeps, so no wake-up is lost. If
    /// it returns `true`, this method does not block.
    pub fn wait(&mut self, until_us: u64, has_work: impl FnOnce() -> bool) -> io::Result<()> {
        let parked = self.waker.as_ref().map(Waker::parked);
        parked.inspect(|parked| parked.prepare());
        let waited = match self.ready.is_empty() && !has_work() {
            true => self.driver.wait(until_us),
            false => self.driver.poll(),
        };
        parked.inspect(|parked| parked.finish());
        waited
    }

    /// [`Sockets::wait`] without a deadline, for threads that have no other work (tests, tools).
    pub fn iterate_waiting(&mut self) -> io::Result<()> {
        self.wait(u64::MAX, || false)
    }

    /// Whether there are operations to start or events to process, so that the caller should run
    /// [`Sockets::iterate`] instead of sleeping. Makes no system call, so it may miss input that
    /// has just arrived.
    #[inline]
    pub fn has_work(&mut self) -> bool {
        !self.ready.is_empty() || self.driver.has_work()
    }

    /// Like [`Sockets::has_work`], but also detects new input, with a system call if necessary.
    /// Meant for spinning.
    #[inline]
    pub fn find_work(&mut self) -> bool {
        !self.ready.is_empty() || self.driver.find_work()
    }

    /// Returns the next event, or `None` once those of the last iteration have been processed.
    ///
    /// Receives and sends on plain connections are handled inline, so that the caller's `match`
    /// takes their fields straight from the completion. That saves a request 200 instructions.
    #[inline(always)]
    pub fn next_event(&mut self) -> Option<Event> {
        loop {
            if !self.ready.is_empty() {
                match self.next_ready() {
                    None => continue,
                    event => return event,
                }
            }
            match self.driver.next_completion()? {
                Completion::Received { index, buffer } => {
                    let connection = &self.connections[index as usize];
                    if connection.is_plain {
                        return Some(Event::Received { token: connection.token, buffer });
                    }
                    self.decrypt(index, buffer);
                }
                Completion::Sent { index, payload, result } => {
                    let connection = &mut self.connections[index as usize];
                    let result = result.map_err(io::Error::from_raw_os_error);
                    if connection.is_plain {
                        return Some(connection.finish_send(payload, result));
                    }
                    self.records_sent(index, payload, result);
                }
                Completion::Ended { index, result } => {
                    self.end(index, result.map_or_else(EndReason::Errno, |()| EndReason::Eof));
                }
                Completion::Closed { index } => self.free.push(index),
                Completion::Accepted { listener, result } => {
                    let listener = self.listeners.number(listener);
                    return Some(match result {
                        Ok(socket) => Event::Accepted { listener, socket },
                        Err(errno) => Event::AcceptFailed { listener, errno },
                    });
                }
            }
        }
    }

    /// Takes the first queued event. Returns `None` if its connection has been closed.
    #[inline(never)]
    fn next_ready(&mut self) -> Option<Event> {
        let (slot, event) = self.ready.pop_front()?;
        self.connection(slot).map(|_| event)
    }

    /// Queues the `Ended` event of connection `index`, unless it is closed or has already had one.
    #[inline(never)]
    fn end(&mut self, index: u32, reason: EndReason) {
        let connection = &mut self.connections[index as usize];
        if !std::mem::replace(&mut connection.has_ended, true) {
            let slot = ConnectionSlot { index, generation: connection.generation };
            self.ready.push_back((slot, Event::Ended { token: connection.token, reason }));
        }
    }

    /// Decrypts the TLS bytes that connection `index` has received, and queues the resulting
    /// events.
    #[inline(never)]
    fn decrypt(&mut self, index: u32, buffer: ReceiveBuffer) {
        let connection = &mut self.connections[index as usize];
        let Some(encrypted) = &mut connection.encrypted else { return };
        let slot = ConnectionSlot { index, generation: connection.generation };
        let token = connection.token;
        let end = encrypted.decrypt(buffer, |buffer| {
            self.ready.push_back((slot, Event::Received { token, buffer }));
        });
        if let Some(reason) = end {
            self.end(index, reason);
        }
    }

    /// Continues the send of a TLS connection whose last batch of `records` has completed.
    #[inline(never)]
    fn records_sent(&mut self, index: u32, records: Payload, result: io::Result<()>) {
        // Free these records first, so that the next ones can reuse their memory.
        drop(records);
        self.advance_encrypted_send(index, |encrypted| encrypted.continue_send(result));
    }

    // --- Memory and statistics ---

    /// Returns the total size of the receive buffers, in bytes.
    pub fn receive_buffer_bytes(&self) -> usize {
        self.driver.receive_buffer_bytes()
    }

    /// Stops the receive buffers from growing beyond `bytes`. A few buffers always exist. The next
    /// [`Sockets::trim_receive_buffers`] frees an excess.
    pub fn limit_receive_buffers(&mut self, bytes: usize) {
        self.driver.limit_receive_buffers(bytes);
    }

    /// Frees, in the next [`Sockets::iterate`], the receive buffers that `trim` does not keep. Call
    /// it every few seconds.
    pub fn trim_receive_buffers(&mut self, trim: Trim) {
        self.ready.shrink_to_fit();
        self.driver.trim_receive_buffers(trim);
    }

    pub fn stats(&self) -> DriverStats {
        self.driver.stats()
    }

    /// Makes later iterations fail, to test how a node handles a broken driver.
    #[cold]
    pub fn simulate_failure(&mut self) {
        self.driver.simulate_failure();
    }
}

impl Connection {
    /// Invalidates the connection's slot and ends its events. Returns its TLS state.
    fn retire(&mut self) -> Option<Box<Encrypted>> {
        self.generation = self.generation.wrapping_add(1);
        self.is_plain = false;
        self.has_ended = true;
        self.encrypted.take()
    }

    #[inline]
    fn finish_send(&mut self, payload: Payload, result: io::Result<()>) -> Event {
        self.is_sending = false;
        match payload {
            Payload::Buffer(buffer) => Event::Sent { token: self.token, buffer, result },
            Payload::Spliced(spliced) => {
                Event::Sent { token: self.token, buffer: spliced.buffer, result }
            }
            Payload::Pieces(_) => Event::PiecesSent { token: self.token, result },
        }
    }
}

impl Drop for Sockets {
    /// Sends the final TLS alerts. Dropping the driver then closes all sockets.
    fn drop(&mut self) {
        for index in 0..self.connections.len() as u32 {
            let generation = self.connections[index as usize].generation;
            self.send_final_alert(ConnectionSlot { index, generation });
        }
    }
}

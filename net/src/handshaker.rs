//! A thread that runs the TLS handshakes of accepted connections, any number concurrently. A
//! signature can take milliseconds, in which a worker could serve a thousand commands.
//!
//! The thread waits in its own epoll, because a socket cannot be taken back from a driver. It does
//! not limit the duration or number of handshakes. The caller enforces those limits with
//! [`Handshaker::give_up`].

use std::collections::HashMap;
use std::io;
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::sync::{Arc, mpsc};

use futures_channel::oneshot;
use ringfort_tls::{Handshake, HandshakeProgress, TlsError};
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{EventfdFlags, eventfd};

use crate::blocking;
use crate::stream::Stream;

/// A handle to the TLS handshake thread. Dropping it stops the thread.
pub struct Handshaker {
    orders: mpsc::Sender<HandshakerRequest>,
    /// An eventfd that wakes the TLS handshake thread when a request is queued.
    bell: Arc<OwnedFd>,
}

enum HandshakerRequest {
    Begin(u64, Box<ActiveHandshake>),
    GiveUp(u64),
    Stop,
}

struct ActiveHandshake {
    socket: TcpStream,
    handshake: Handshake,
    /// The events that epoll watches this TLS handshake's socket for. `None` until it is
    /// registered.
    awaited: Option<EventFlags>,
    outcome: oneshot::Sender<Result<Stream, TlsError>>,
}

/// The epoll token of the eventfd that wakes the TLS handshake thread. All other tokens identify
/// handshakes.
const BELL: u64 = u64::MAX;

impl Handshaker {
    /// Starts the TLS handshake thread, and adds `nice` to its nice value. Fails if the system is
    /// out of threads or file descriptors.
    pub fn start(nice: i32) -> io::Result<Handshaker> {
        let bell = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        // Edge-triggered: every write produces an event, so the eventfd never needs to be read.
        epoll::add(&epoll, &bell, EventData::new_u64(BELL), EventFlags::IN | EventFlags::ET)?;
        let (orders, given) = mpsc::channel();
        let thread =
            Thread { epoll, _bell: Arc::clone(&bell), orders: given, under_way: HashMap::new() };
        blocking::spawn("ringfort-tls", move || {
            // On Linux the nice value is per thread. On failure, handshakes just run at normal
            // priority.
            let _ = rustix::process::nice(nice);
            thread.run();
        })?;
        Ok(Handshaker { orders, bell })
    }

    /// Hands `socket` to the TLS handshake thread, which runs `handshake` on it. Returns a future
    /// for the encrypted stream. `number` is the caller's ID for the handshake, by which it can be
    /// aborted.
    pub fn begin(
        &self,
        number: u64,
        socket: OwnedFd,
        handshake: Handshake,
    ) -> impl Future<Output = Result<Stream, TlsError>> + use<> {
        let (outcome, awaited) = oneshot::channel();
        let begun = ActiveHandshake { socket: socket.into(), handshake, awaited: None, outcome };
        self.order(HandshakerRequest::Begin(number, Box::new(begun)));
        async { awaited.await.unwrap_or(Err(TlsError::TimedOut)) }
    }

    /// Aborts the TLS handshake with ID `number` with [`TlsError::TimedOut`], unless it has already
    /// ended.
    pub fn give_up(&self, number: u64) {
        self.order(HandshakerRequest::GiveUp(number));
    }

    fn order(&self, order: HandshakerRequest) {
        // Neither call fails while the thread is running.
        let _ = self.orders.send(order);
        let _ = rustix::io::write(&self.bell, &1u64.to_ne_bytes());
    }
}

impl Drop for Handshaker {
    fn drop(&mut self) {
        self.order(HandshakerRequest::Stop);
    }
}

struct Thread {
    epoll: OwnedFd,
    /// Keeps the eventfd open, because closing it would remove its last wakeup from epoll.
    _bell: Arc<OwnedFd>,
    orders: mpsc::Receiver<HandshakerRequest>,
    under_way: HashMap<u64, Box<ActiveHandshake>>,
}

impl Thread {
    fn run(mut self) {
        // Take few events at a time: requests that free descriptors must not wait behind hundreds
        // of signatures.
        let mut events = Vec::with_capacity(8);
        loop {
            while let Ok(order) = self.orders.try_recv() {
                match order {
                    HandshakerRequest::Begin(number, begun) => {
                        self.watch(number, begun, EventFlags::IN)
                    }
                    HandshakerRequest::GiveUp(number) => drop(self.under_way.remove(&number)),
                    HandshakerRequest::Stop => return,
                }
            }
            // This fails only when a signal interrupts it.
            let _ = epoll::wait(&self.epoll, spare_capacity(&mut events), None);
            events.drain(..).for_each(|event| self.advance({ event.data }.u64()));
        }
    }

    fn advance(&mut self, number: u64) {
        let Some(mut active) = self.under_way.remove(&number) else { return };
        let outcome = match active.handshake.advance(&mut active.socket) {
            Ok(HandshakeProgress::WantsRead) => return self.watch(number, active, EventFlags::IN),
            Ok(HandshakeProgress::WantsWrite) => {
                return self.watch(number, active, EventFlags::OUT);
            }
            Ok(HandshakeProgress::Done) => active.handshake.finish(),
            Err(fault) => Err(fault),
        };
        let _ = epoll::delete(&self.epoll, &active.socket);
        let socket = active.socket;
        let _ = active.outcome.send(outcome.map(|tls| Stream::with_tls(socket, tls)));
    }

    fn watch(&mut self, number: u64, mut active: Box<ActiveHandshake>, wanted: EventFlags) {
        let socket = &active.socket;
        let data = EventData::new_u64(number);
        let watched = match active.awaited.replace(wanted) {
            Some(before) if before == wanted => Ok(()),
            Some(_) => epoll::modify(&self.epoll, socket, data, wanted).map_err(io::Error::from),
            None => {
                prepare(socket).and_then(|()| Ok(epoll::add(&self.epoll, socket, data, wanted)?))
            }
        };
        match watched {
            Ok(()) => drop(self.under_way.insert(number, active)),
            Err(error) => drop(active.outcome.send(Err(TlsError::Io(error)))),
        }
    }
}

/// Prepares a socket for a handshake: makes it non-blocking, and sets `TCP_NODELAY` so that
/// handshake flights do not wait for ACKs.
pub(crate) fn prepare(socket: &TcpStream) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    socket.set_nodelay(true)
}

//! A thread that makes the TLS handshakes of accepted connections, any number side by side. A signature takes up to some
//! milliseconds, in which a core would serve a thousand commands.
//!
//! It waits in epoll: a socket that a ring has cannot be taken out of it again. Absent: limits on time and number. Who gives it
//! handshakes keeps those, by [`Handshaker::give_up`].

use std::collections::HashMap;
use std::io;
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::sync::{Arc, mpsc};

use futures_channel::oneshot;
use ringfort_tls::{Fault, Handshake, Progress};
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{EventfdFlags, eventfd};

use crate::blocking;
use crate::stream::Stream;

/// The thread ends when this goes.
pub struct Handshaker {
    orders: mpsc::Sender<Order>,
    /// Wakes the thread for orders.
    bell: Arc<OwnedFd>,
}

enum Order {
    Begin(u64, Box<UnderWay>),
    GiveUp(u64),
    Stop,
}

struct UnderWay {
    socket: TcpStream,
    handshake: Handshake,
    /// What epoll watches the socket for.
    awaited: Option<EventFlags>,
    outcome: oneshot::Sender<Result<Stream, Fault>>,
}

/// In place of the number of a handshake.
const BELL: u64 = u64::MAX;

impl Handshaker {
    /// `nice` is added to the thread's nice value. Errors: the system has no thread or no descriptor left.
    pub fn start(nice: i32) -> io::Result<Handshaker> {
        let bell = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        // Every write is an edge, so the bell is never read.
        epoll::add(&epoll, &bell, EventData::new_u64(BELL), EventFlags::IN | EventFlags::ET)?;
        let (orders, given) = mpsc::channel();
        let thread =
            Thread { epoll, _bell: Arc::clone(&bell), orders: given, under_way: HashMap::new() };
        blocking::spawn("ringfort-tls", move || {
            // On Linux that is the thread's own. Where it is refused, handshakes are only less polite.
            let _ = rustix::process::nice(nice);
            thread.run();
        })?;
        Ok(Handshaker { orders, bell })
    }

    /// `number` names it until its end.
    pub fn begin(
        &self,
        number: u64,
        socket: OwnedFd,
        handshake: Handshake,
    ) -> impl Future<Output = Result<Stream, Fault>> + use<> {
        let (outcome, awaited) = oneshot::channel();
        let begun = UnderWay { socket: socket.into(), handshake, awaited: None, outcome };
        self.order(Order::Begin(number, Box::new(begun)));
        async { awaited.await.unwrap_or(Err(Fault::TimedOut)) }
    }

    /// It ends with [`Fault::TimedOut`], unless it has just ended otherwise.
    pub fn give_up(&self, number: u64) {
        self.order(Order::GiveUp(number));
    }

    fn order(&self, order: Order) {
        // Neither fails while the thread runs.
        let _ = self.orders.send(order);
        let _ = rustix::io::write(&self.bell, &1u64.to_ne_bytes());
    }
}

impl Drop for Handshaker {
    fn drop(&mut self) {
        self.order(Order::Stop);
    }
}

struct Thread {
    epoll: OwnedFd,
    /// Closed, it would take its last ring out of epoll.
    _bell: Arc<OwnedFd>,
    orders: mpsc::Receiver<Order>,
    under_way: HashMap<u64, Box<UnderWay>>,
}

impl Thread {
    fn run(mut self) {
        // Few at a time: orders that free descriptors must not wait behind hundreds of signatures.
        let mut events = Vec::with_capacity(8);
        loop {
            while let Ok(order) = self.orders.try_recv() {
                match order {
                    Order::Begin(number, begun) => self.watch(number, begun, EventFlags::IN),
                    Order::GiveUp(number) => drop(self.under_way.remove(&number)),
                    Order::Stop => return,
                }
            }
            // Only a signal makes it fail.
            let _ = epoll::wait(&self.epoll, spare_capacity(&mut events), None);
            events.drain(..).for_each(|event| self.advance({ event.data }.u64()));
        }
    }

    fn advance(&mut self, number: u64) {
        let Some(mut it) = self.under_way.remove(&number) else { return };
        let outcome = match it.handshake.advance(&mut it.socket) {
            Ok(Progress::WantsRead) => return self.watch(number, it, EventFlags::IN),
            Ok(Progress::WantsWrite) => return self.watch(number, it, EventFlags::OUT),
            Ok(Progress::Done) => it.handshake.finish(),
            Err(fault) => Err(fault),
        };
        let _ = epoll::delete(&self.epoll, &it.socket);
        let socket = it.socket;
        let _ = it.outcome.send(outcome.map(|tls| Stream::with_tls(socket, tls)));
    }

    fn watch(&mut self, number: u64, mut it: Box<UnderWay>, wanted: EventFlags) {
        let (socket, data) = (&it.socket, EventData::new_u64(number));
        let watched = match it.awaited.replace(wanted) {
            Some(before) if before == wanted => Ok(()),
            Some(_) => epoll::modify(&self.epoll, socket, data, wanted).map_err(io::Error::from),
            None => {
                prepare(socket).and_then(|()| Ok(epoll::add(&self.epoll, socket, data, wanted)?))
            }
        };
        match watched {
            Ok(()) => drop(self.under_way.insert(number, it)),
            Err(error) => drop(it.outcome.send(Err(Fault::Io(error)))),
        }
    }
}

/// For a handshake, whose flights must not wait for acknowledgements.
pub(crate) fn prepare(socket: &TcpStream) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    socket.set_nodelay(true)
}

//! In-memory connections between a test's clients and the workers' simulated drivers.
//!
//! The test decides when bytes move, and how many. There is no kernel buffer: a send completes when
//! the client has read all of it.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, Read};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::rc::Rc;

use crate::driver::{Completion, Driver, DriverStats, Payload, ReceiveBuffer, Trim, Unsent};
use crate::park::Waker;
use crate::sockets::Sockets;

/// The most bytes that a connection receives per poll.
const RECEIVE_BYTES_MAX: usize = 32 << 10;

/// Identifies a client's connection.
#[derive(Clone, Copy, Debug)]
pub struct PipeId(usize);

#[derive(Default)]
struct Pipe {
    /// The inode of the placeholder socket by which a driver recognises the connection, until it is
    /// attached.
    unattached: Option<u64>,
    is_closed_by_node: bool,
    input: VecDeque<u8>,
    output: Option<Unsent>,
    sent_bytes: u64,
    is_paused: bool,
    is_closed_by_client: bool,
    has_ended: bool,
}

impl Pipe {
    fn is_readable(&self) -> bool {
        !self.is_paused && !self.has_ended && (!self.input.is_empty() || self.is_closed_by_client)
    }

    fn has_finished_send(&self) -> bool {
        self.output.as_ref().is_some_and(|output| output.is_done() || self.is_closed_by_client)
    }
}

#[derive(Default)]
struct WorkerState {
    waker: Option<Waker>,
    asleep_until_us: u64,
    /// The time that passes at the start of the next poll.
    stall_us: u64,
    /// New connections for the worker's listener.
    backlog: VecDeque<OwnedFd>,
    /// The pipes that the worker holds.
    attached: Vec<usize>,
}

#[derive(Default)]
struct State {
    pipes: Vec<Pipe>,
    workers: Vec<WorkerState>,
}

impl State {
    fn has_events(&self, worker: usize) -> bool {
        let WorkerState { backlog, attached, .. } = &self.workers[worker];
        let mut pipes = attached.iter().map(|number| &self.pipes[*number]);
        !backlog.is_empty() || pipes.any(|pipe| pipe.is_readable() || pipe.has_finished_send())
    }
}

/// The test's side of the network. Clones share it.
#[derive(Clone, Default)]
pub struct Network(Rc<RefCell<State>>);

pub(crate) fn placeholder_socket() -> OwnedFd {
    UnixDatagram::unbound().expect("a file descriptor is available").into()
}

fn inode_of(socket: &OwnedFd) -> u64 {
    rustix::fs::fstat(socket).expect("the socket is open").st_ino
}

impl Network {
    /// Creates the sockets of the next worker. Those of the first accept connections, with the
    /// listener number `listener`.
    pub fn add_worker(&self, listener: usize) -> Sockets {
        let worker = self.0.borrow().workers.len();
        self.0.borrow_mut().workers.push(WorkerState::default());
        let network = self.clone();
        let completions = VecDeque::new();
        let driver = SimulatedDriver { network, worker, attached: Vec::new(), completions };
        let mut sockets = Sockets::with_driver(Box::new(driver));
        if worker == 0 {
            sockets.listen(listener, placeholder_socket());
        }
        sockets
    }

    /// Returns the time until which a worker sleeps, or 0 if it has an event or has been woken.
    pub fn asleep_until_us(&self, worker: usize) -> u64 {
        let state = self.0.borrow();
        let WorkerState { waker, asleep_until_us, .. } = &state.workers[worker];
        let is_woken = waker.as_ref().is_some_and(Waker::was_called) || state.has_events(worker);
        if is_woken { 0 } else { *asleep_until_us }
    }

    /// Makes a worker's next poll take `us`, as if its process were stopped in that system call.
    pub fn stall_next_poll(&self, worker: usize, us: u64) {
        self.0.borrow_mut().workers[worker].stall_us = us;
    }

    /// Opens a connection to the node.
    pub fn connect(&self) -> PipeId {
        self.connect_to(0)
    }

    /// Opens a connection to the first listener of `worker`.
    pub fn connect_to(&self, worker: usize) -> PipeId {
        let (pipe, socket) = self.dial();
        self.0.borrow_mut().workers[worker].backlog.push_back(socket);
        pipe
    }

    /// Opens a connection from the node, which must attach the returned socket.
    pub fn dial(&self) -> (PipeId, OwnedFd) {
        let socket = placeholder_socket();
        let pipes = &mut self.0.borrow_mut().pipes;
        pipes.push(Pipe { unattached: Some(inode_of(&socket)), ..Pipe::default() });
        (PipeId(pipes.len() - 1), socket)
    }

    pub fn is_closed_by_node(&self, pipe: PipeId) -> bool {
        self.0.borrow().pipes[pipe.0].is_closed_by_node
    }

    /// Returns the number of written bytes that the node has not received yet.
    pub fn unread_bytes(&self, pipe: PipeId) -> usize {
        self.0.borrow().pipes[pipe.0].input.len()
    }

    pub fn write(&self, pipe: PipeId, bytes: &[u8]) {
        let pipe = &mut self.0.borrow_mut().pipes[pipe.0];
        if !(pipe.is_closed_by_node && pipe.is_closed_by_client) {
            pipe.input.extend(bytes);
        }
    }

    /// Appends up to `bytes_max` bytes of the connection's output to `to`, and returns their
    /// number.
    pub fn read(&self, pipe: PipeId, bytes_max: usize, to: &mut Vec<u8>) -> usize {
        let pipe = &mut self.0.borrow_mut().pipes[pipe.0];
        let Some(output) = &mut pipe.output else { return 0 };
        let before = to.len();
        output.slices(bytes_max).for_each(|slice| to.extend_from_slice(slice));
        let bytes = to.len() - before;
        output.advance(bytes);
        pipe.sent_bytes += bytes as u64;
        bytes
    }

    pub fn close(&self, pipe: PipeId) {
        self.0.borrow_mut().pipes[pipe.0].is_closed_by_client = true;
    }
}

struct SimulatedDriver {
    network: Network,
    worker: usize,
    /// The pipe and the socket of each connection, by index.
    attached: Vec<Option<(usize, OwnedFd)>>,
    completions: VecDeque<Completion>,
}

impl SimulatedDriver {
    fn attachment(&self, index: u32) -> &(usize, OwnedFd) {
        self.attached[index as usize].as_ref().expect("the connection is attached")
    }

    fn release(&mut self, index: u32) -> OwnedFd {
        let (number, socket) = self.attached[index as usize].take().expect("it is attached");
        self.network.0.borrow_mut().workers[self.worker]
            .attached
            .retain(|attached| *attached != number);
        self.completions.push_back(Completion::Closed { index });
        socket
    }

    fn with_pipe<T>(&self, index: u32, work: impl FnOnce(&mut Pipe) -> T) -> T {
        work(&mut self.network.0.borrow_mut().pipes[self.attachment(index).0])
    }
}

impl Driver for SimulatedDriver {
    fn attach(&mut self, index: u32, socket: OwnedFd, _allows_zero_copy: bool) {
        let State { pipes, workers } = &mut *self.network.0.borrow_mut();
        let inode = Some(inode_of(&socket));
        let number = pipes.iter().rposition(|pipe| pipe.unattached == inode).unwrap_or_else(|| {
            // A socket that the node has created itself, and on which nothing arrives.
            pipes.push(Pipe::default());
            pipes.len() - 1
        });
        pipes[number].unattached = None;
        workers[self.worker].attached.push(number);
        if index as usize == self.attached.len() {
            self.attached.push(None);
        }
        self.attached[index as usize] = Some((number, socket));
    }

    fn socket(&self, index: u32) -> BorrowedFd<'_> {
        self.attachment(index).1.as_fd()
    }

    fn shut_down(&mut self, index: u32, directions: Shutdown) {
        self.with_pipe(index, |pipe| {
            pipe.is_closed_by_node = true;
            pipe.is_closed_by_client |= directions == Shutdown::Both;
        });
    }

    fn set_receiving(&mut self, index: u32, is_wanted: bool) {
        self.with_pipe(index, |pipe| pipe.is_paused = !is_wanted);
    }

    fn allow_direct_read(&mut self, _index: u32) -> bool {
        false
    }

    fn send(&mut self, index: u32, payload: Payload) {
        self.with_pipe(index, |pipe| pipe.output.insert(Unsent::new(payload)).advance(0));
    }

    fn sent_bytes(&self, index: u32) -> u64 {
        self.with_pipe(index, |pipe| pipe.sent_bytes)
    }

    fn close(&mut self, index: u32) {
        self.with_pipe(index, |pipe| {
            pipe.is_closed_by_node = true;
            pipe.output = None;
        });
        self.release(index);
    }

    fn detach(&mut self, index: u32) -> Option<OwnedFd> {
        let has_input = self.completions.iter().any(|completion| {
            matches!(completion, Completion::Received { index: receiver, .. } if *receiver == index)
        });
        if has_input || !self.with_pipe(index, |pipe| pipe.is_paused && !pipe.has_ended) {
            return None;
        }
        let inode = Some(inode_of(&self.attachment(index).1));
        self.with_pipe(index, |pipe| {
            pipe.unattached = inode;
            pipe.is_paused = false;
        });
        Some(self.release(index))
    }

    fn listen(&mut self, _listener: u32, _socket: OwnedFd) {}

    fn unlisten(&mut self, _listener: u32) {}

    fn set_waker(&mut self, waker: &Waker) -> io::Result<()> {
        self.network.0.borrow_mut().workers[self.worker].waker = Some(waker.clone());
        Ok(())
    }

    fn poll(&mut self) -> io::Result<()> {
        let state = &mut *self.network.0.borrow_mut();
        state.workers[self.worker].asleep_until_us = 0;
        super::advance_us(std::mem::take(&mut state.workers[self.worker].stall_us));
        let accepted = |socket| Completion::Accepted { listener: 0, result: Ok(socket) };
        self.completions.extend(state.workers[self.worker].backlog.drain(..).map(accepted));
        for (index, attached) in (0..).zip(&self.attached) {
            let Some((number, _)) = attached else { continue };
            let pipe = &mut state.pipes[*number];
            if pipe.has_finished_send()
                && let Some(output) = pipe.output.take()
            {
                let result = if output.is_done() { Ok(()) } else { Err(libc::EPIPE) };
                let payload = output.into_payload();
                self.completions.push_back(Completion::Sent { index, payload, result });
            }
            if pipe.is_readable() {
                let mut bytes = vec![0; pipe.input.len().min(RECEIVE_BYTES_MAX)];
                pipe.input.read_exact(&mut bytes)?;
                pipe.has_ended = bytes.is_empty();
                self.completions.push_back(match pipe.has_ended {
                    true => Completion::Ended { index, result: Ok(()) },
                    false => Completion::Received { index, buffer: ReceiveBuffer::owning(bytes) },
                });
            }
        }
        Ok(())
    }

    /// Returns at once. The test then leaves the worker alone until it would have woken.
    fn wait(&mut self, until_us: u64) -> io::Result<()> {
        let worker = &mut self.network.0.borrow_mut().workers[self.worker];
        worker.asleep_until_us = until_us;
        worker.waker.iter().for_each(Waker::forget_calls);
        Ok(())
    }

    fn has_work(&mut self) -> bool {
        !self.completions.is_empty()
    }

    fn find_work(&mut self) -> bool {
        self.has_work() || self.network.0.borrow().has_events(self.worker)
    }

    fn next_completion(&mut self) -> Option<Completion> {
        self.completions.pop_front()
    }

    fn receive_buffer_bytes(&self) -> usize {
        0
    }

    fn limit_receive_buffers(&mut self, _bytes: usize) {}

    fn trim_receive_buffers(&mut self, _trim: Trim) {}

    fn stats(&self) -> DriverStats {
        DriverStats::default()
    }

    fn simulate_failure(&mut self) {
        panic!("the simulated driver has no failures");
    }
}

//! Non-blocking reads and writes on one socket, and the readiness that it waits for.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::buffer::spare_capacity;
use rustix::io::Errno as SystemError;
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags, recv, send, sendmsg};

use super::poller::{Interest, Poller, Source};
use crate::driver::{Completion, DriverStats, Errno, Payload, Unsent};

/// The outcome of one read.
pub(super) enum Received {
    Bytes,
    Nothing,
    /// EOF (`Ok`) or an error.
    End(Result<(), Errno>),
}

pub(super) struct Connection {
    index: u32,
    socket: OwnedFd,
    /// The readiness that is registered with epoll.
    interest: Interest,
    is_paused: bool,
    has_ended: bool,
    /// Whether the send has filled the socket, and waits until it is writable.
    is_blocked: bool,
    send: Option<Unsent>,
    sent_bytes: u64,
}

impl Connection {
    pub(super) fn new(index: u32, socket: OwnedFd) -> Connection {
        Connection {
            index,
            socket,
            interest: Interest::NONE,
            is_paused: false,
            has_ended: false,
            is_blocked: false,
            send: None,
            sent_bytes: 0,
        }
    }

    pub(super) fn socket(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    pub(super) fn sent_bytes(&self) -> u64 {
        self.sent_bytes
    }

    pub(super) fn set_receiving(&mut self, is_wanted: bool) {
        self.is_paused = !is_wanted;
    }

    /// Whether the connection is paused and idle, so that epoll does not know its socket.
    pub(super) fn is_unwatched(&self) -> bool {
        self.interest == Interest::NONE && !self.has_ended && self.send.is_none()
    }

    pub(super) fn into_socket(self) -> OwnedFd {
        self.socket
    }

    fn is_receiving(&self) -> bool {
        !self.is_paused && !self.has_ended
    }

    /// Reads into the spare capacity of `buffer`, unless the connection is paused or has ended.
    pub(super) fn read(&mut self, buffer: &mut Vec<u8>) -> Received {
        if !self.is_receiving() {
            return Received::Nothing;
        }
        let end = match recv(&self.socket, spare_capacity(buffer), RecvFlags::DONTWAIT) {
            Ok((0, _)) => Ok(()),
            Ok(_) => return Received::Bytes,
            Err(SystemError::AGAIN | SystemError::INTR) => return Received::Nothing,
            Err(error) => Err(error.raw_os_error()),
        };
        self.has_ended = true;
        Received::End(end)
    }

    pub(super) fn queue(&mut self, payload: Payload) {
        self.send = Some(Unsent::new(payload));
    }

    /// Continues the send, if there is one, with one system call. Returns its completion if it has
    /// finished.
    pub(super) fn write(&mut self, stats: &mut DriverStats) -> Option<Completion> {
        const FLAGS: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);
        let unsent = self.send.as_mut()?;
        let written = match unsent.payload() {
            Payload::Buffer(_) => {
                send(&self.socket, unsent.next_message().next().unwrap_or_default(), FLAGS)
            }
            Payload::Pieces(_) | Payload::Spliced(_) => {
                let slices: Vec<IoSlice> = unsent.next_message().map(IoSlice::new).collect();
                sendmsg(&self.socket, &slices, &mut SendAncillaryBuffer::default(), FLAGS)
                    .inspect(|bytes| stats.copied_bytes += *bytes as u64)
            }
        };
        match written {
            Ok(bytes) => {
                self.sent_bytes += bytes as u64;
                unsent.advance(bytes);
                if unsent.is_done() {
                    return self.finish_send(Ok(()));
                }
            }
            Err(SystemError::AGAIN | SystemError::INTR) => {}
            Err(error) => return self.finish_send(Err(error.raw_os_error())),
        }
        self.is_blocked = true;
        None
    }

    fn finish_send(&mut self, result: Result<(), Errno>) -> Option<Completion> {
        self.is_blocked = false;
        let payload = self.send.take()?.into_payload();
        Some(Completion::Sent { index: self.index, payload, result })
    }

    /// Registers the readiness that the connection now waits for. If epoll refuses, for example at
    /// `fs.epoll.max_user_watches`, its receive and send fail with that error.
    pub(super) fn update_interest(&mut self, poller: &Poller, failures: &mut VecDeque<Completion>) {
        let wanted = Interest { read: self.is_receiving(), write: self.is_blocked };
        if let Err(errno) = self.watch(poller, wanted) {
            failures.extend(self.finish_send(Err(errno)));
            if !std::mem::replace(&mut self.has_ended, true) {
                failures.push_back(Completion::Ended { index: self.index, result: Err(errno) });
            }
            let _ = self.watch(poller, Interest::NONE);
        }
    }

    /// Closes the socket. It is unregistered first, because closing does not do that while a child
    /// process has a copy of the descriptor.
    pub(super) fn close(mut self, poller: &Poller) {
        let _ = self.watch(poller, Interest::NONE);
        if !self.has_ended && self.send.is_none() {
            self.discard_input();
        }
    }

    /// Reads and drops a bounded amount of input. Closing a socket with unread input resets the
    /// connection, which discards the part of the last reply that is still in the kernel.
    fn discard_input(&self) {
        const READS_MAX: usize = 64;
        let mut scratch = [MaybeUninit::uninit(); 16 << 10];
        for _ in 0..READS_MAX {
            if !matches!(recv(&self.socket, &mut scratch, RecvFlags::DONTWAIT), Ok((_, 1..))) {
                return;
            }
        }
    }

    fn watch(&mut self, poller: &Poller, wanted: Interest) -> Result<(), Errno> {
        let source = Source::Connection(self.index);
        poller.watch(self.socket.as_fd(), source, &mut self.interest, wanted)
    }
}

//! Accepts connections. Each listening socket has one multishot accept in flight, or a backoff
//! timer after a failure.

use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use io_uring::opcode;
use io_uring::types::{Fd, Timespec};

use super::{Event, Operation, Ring, make_blocking};

/// How long a listener backs off after an accept fails.
static ACCEPT_RETRY: Timespec = Timespec::new().nsec(100_000_000);

pub(super) struct Listener {
    pub(super) number: usize,
    pub(super) socket: OwnedFd,
    /// Whether this listener has a multishot io_uring accept, or the timer for retrying one, in
    /// flight.
    pub(super) armed: bool,
    pub(super) closing: bool,
}

impl Ring {
    /// Accepts connections on `socket` until [`Ring::unlisten_all`]. Their events carry the number
    /// `listener`, which several sockets may share.
    pub fn listen(&mut self, listener: usize, socket: OwnedFd) {
        make_blocking(&socket);
        self.listeners.push(Some(Listener {
            number: listener,
            socket,
            armed: false,
            closing: false,
        }));
        self.arm_accept(self.listeners.len() - 1);
    }

    /// Iterates over the open listening sockets, each with its listener number.
    pub fn listeners(&self) -> impl Iterator<Item = (usize, RawFd)> {
        let open = self.listeners.iter().flatten().filter(|listener| !listener.closing);
        open.map(|listener| (listener.number, listener.socket.as_raw_fd()))
    }

    /// Stops accepting and closes all listening sockets. That may take the next few event loop
    /// iterations.
    pub fn unlisten_all(&mut self) {
        self.renumber(|_, _| None);
    }

    /// Replaces each listening socket's number, which identifies it in accept events, with the
    /// result of `number_of(old number, socket)`. Closes the listeners for which that is `None`.
    pub fn renumber(&mut self, number_of: impl Fn(usize, RawFd) -> Option<usize>) {
        for at in 0..self.listeners.len() {
            let Some(listener) = &mut self.listeners[at] else { continue };
            if let Some(number) = number_of(listener.number, listener.socket.as_raw_fd()) {
                listener.number = number;
                continue;
            }
            listener.closing = true;
            if listener.armed {
                for operation in [Operation::Accept, Operation::AcceptRetry] {
                    self.cancel(operation.user_data(at as u32, 0));
                }
            } else {
                self.listeners[at] = None;
            }
        }
    }

    pub(super) fn arm_accept(&mut self, at: usize) {
        let Some(listener) = &mut self.listeners[at] else {
            return;
        };
        let entry = opcode::AcceptMulti::new(Fd(listener.socket.as_raw_fd()))
            .flags(libc::SOCK_CLOEXEC)
            .build()
            .user_data(Operation::Accept.user_data(at as u32, 0));
        listener.armed = true;
        self.in_flight += 1;
        // SAFETY: the listener's socket is closed only when it is no longer armed.
        unsafe { self.push(entry) };
    }

    fn arm_accept_retry(&mut self, at: usize) {
        let entry = opcode::Timeout::new(&raw const ACCEPT_RETRY)
            .build()
            .user_data(Operation::AcceptRetry.user_data(at as u32, 0));
        self.in_flight += 1;
        // SAFETY: the timespec is a static.
        unsafe { self.push(entry) };
    }

    pub(super) fn complete_accept(&mut self, result: i32, at: usize, more: bool) -> Option<Event> {
        // SAFETY: a successful accept created this descriptor, and it has no other owner.
        let socket = (result >= 0).then(|| unsafe { OwnedFd::from_raw_fd(result) });
        if !more {
            self.in_flight -= 1;
        }
        let listener = self.listeners[at].as_ref()?;
        let (number, closing) = (listener.number, listener.closing);
        match -result {
            _ if socket.is_some() || closing => {
                if !more {
                    self.accept_stopped(at);
                }
            }
            // The connection was closed before it was accepted, or the error is transient.
            libc::ECONNABORTED | libc::EINTR | libc::EAGAIN | libc::ECANCELED | libc::EPROTO => {
                if !more {
                    self.accept_stopped(at);
                }
                return None;
            }
            errno => {
                // Most likely out of file descriptors. Back off, because an immediate retry would
                // fail again.
                if !more {
                    self.arm_accept_retry(at);
                }
                return Some(Event::AcceptFailed { listener: number, errno });
            }
        }
        socket.map(|socket| Event::Accepted { listener: number, socket })
    }

    pub(super) fn accept_stopped(&mut self, at: usize) {
        match &mut self.listeners[at] {
            Some(listener) if listener.closing => self.listeners[at] = None,
            Some(_) => self.arm_accept(at),
            None => {}
        }
    }
}

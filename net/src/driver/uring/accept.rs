//! Accepts connections. Each listening socket has one multishot accept in flight, or a backoff
//! timer after a failure.

use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use io_uring::opcode;
use io_uring::types::{Fd, Timespec};
use rustix::process::{Resource, getrlimit};

use super::{Operation, Uring};
use crate::driver::{ACCEPT_RETRY_US, Completion, is_transient_accept_error};

static ACCEPT_RETRY: Timespec = Timespec::new().nsec(ACCEPT_RETRY_US * 1000);

/// A listening socket. It always has an operation in flight, and is closed when the last one ends.
pub(super) struct Listener {
    socket: OwnedFd,
    closing: bool,
    /// The open file limit when the accept was submitted. The kernel applies that limit for as long
    /// as a multishot accept lasts.
    files_max: Option<u64>,
}

impl Uring {
    pub(super) fn start_accepting(&mut self, listener: u32, socket: OwnedFd) {
        self.listeners.push(Some(Listener { socket, closing: false, files_max: None }));
        self.arm_accept(listener);
    }

    pub(super) fn stop_accepting(&mut self, listener: u32) {
        let Some(open) = &mut self.listeners[listener as usize] else { return };
        open.closing = true;
        for operation in [Operation::Accept, Operation::AcceptRetry] {
            self.cancel(operation.user_data(listener));
        }
    }

    /// Submits a listener's accept after its previous operation has ended, or closes the listener
    /// if that was requested.
    pub(super) fn arm_accept(&mut self, listener: u32) {
        let slot = &mut self.listeners[listener as usize];
        slot.take_if(|listener| listener.closing);
        let Some(Listener { socket, files_max, .. }) = slot else { return };
        *files_max = getrlimit(Resource::Nofile).current;
        let entry = opcode::AcceptMulti::new(Fd(socket.as_raw_fd()))
            .flags(libc::SOCK_CLOEXEC)
            .build()
            .user_data(Operation::Accept.user_data(listener));
        self.in_flight += 1;
        // SAFETY: the socket is closed only above, after this operation has ended.
        unsafe { self.push(entry) };
    }

    fn arm_accept_retry(&mut self, listener: u32) {
        let entry = opcode::Timeout::new(&raw const ACCEPT_RETRY)
            .build()
            .user_data(Operation::AcceptRetry.user_data(listener));
        self.in_flight += 1;
        // SAFETY: the timespec is a static.
        unsafe { self.push(entry) };
    }

    pub(super) fn complete_accept(
        &mut self,
        result: i32,
        listener: u32,
        more: bool,
    ) -> Option<Completion> {
        let open = self.listeners[listener as usize].as_ref();
        let closing = open.is_none_or(|listener| listener.closing);
        let has_old_limit =
            |listener: &Listener| listener.files_max != getrlimit(Resource::Nofile).current;
        let result = match -result {
            // SAFETY: a successful accept created this descriptor, and it has no other owner.
            ..=0 => Some(Ok(unsafe { OwnedFd::from_raw_fd(result) })),
            errno if closing || errno == libc::ECANCELED || is_transient_accept_error(errno) => {
                None
            }
            libc::EMFILE if open.is_some_and(has_old_limit) => None,
            errno => Some(Err(errno)),
        };
        if !more {
            self.in_flight -= 1;
            match result {
                Some(Err(_)) => self.arm_accept_retry(listener),
                _ => self.arm_accept(listener),
            }
        }
        result.map(|result| Completion::Accepted { listener, result })
    }
}

//! Wakes a worker that sleeps in its driver.
//!
//! An idle worker blocks in exactly one place, [`Sockets::wait`](crate::Sockets::wait), until an
//! event, the timeout or a [`Waker`] wakes it. Any thread may use a waker. It writes to an eventfd
//! that the driver watches, but only if the worker is asleep or about to sleep.

mod protocol;
mod sync {
    pub(super) use std::sync::atomic::{AtomicBool, Ordering, fence};
}

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::sync::Arc;

use protocol::Parked;

struct WakerState {
    parked: Parked,
    eventfd: OwnedFd,
    /// Stands in for the eventfd in a simulation, where a worker sleeps outside its driver.
    #[cfg(feature = "simulation")]
    was_called: sync::AtomicBool,
}

/// Wakes one worker. Cheap to clone and to call: it makes a system call only if the worker is
/// asleep.
#[derive(Clone)]
pub struct Waker(Arc<WakerState>);

impl Waker {
    /// Creates a waker with its own eventfd. Fails if the process is out of file descriptors.
    pub fn new() -> io::Result<Waker> {
        // The eventfd is blocking, so that a read through io_uring waits.
        //
        // SAFETY: no pointers are passed.
        let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor was just created and has no other owner.
        let eventfd = unsafe { OwnedFd::from_raw_fd(fd) };
        Ok(Waker(Arc::new(WakerState {
            parked: Parked::new(),
            eventfd,
            #[cfg(feature = "simulation")]
            was_called: false.into(),
        })))
    }

    /// Wakes the worker if it is asleep or about to sleep. Call this after publishing the work.
    pub fn wake(&self) {
        #[cfg(feature = "simulation")]
        self.0.was_called.store(true, sync::Ordering::Relaxed);
        if self.0.parked.take_wake() {
            self.write_eventfd();
        }
    }

    /// Ends the worker's sleep, or else its next one. For work that it does not look for before it
    /// sleeps.
    pub(crate) fn interrupt_sleep(&self) {
        #[cfg(feature = "simulation")]
        self.0.was_called.store(true, sync::Ordering::Relaxed);
        self.write_eventfd();
    }

    fn write_eventfd(&self) {
        let one = 1u64.to_ne_bytes();
        // The write fails only if the counter is full, which takes 2^64 wake-ups.
        //
        // SAFETY: the descriptor is open, and `one` has eight readable bytes. (The call is also
        // async-signal-safe.)
        unsafe {
            libc::write(self.0.eventfd.as_raw_fd(), one.as_ptr().cast(), one.len());
        }
    }

    pub(crate) fn parked(&self) -> &Parked {
        &self.0.parked
    }

    /// Returns the eventfd that the worker's driver watches in order to be woken.
    pub(crate) fn eventfd(&self) -> BorrowedFd<'_> {
        self.0.eventfd.as_fd()
    }
}

#[cfg(feature = "simulation")]
impl Waker {
    pub(crate) fn was_called(&self) -> bool {
        self.0.was_called.load(sync::Ordering::Relaxed)
    }

    pub(crate) fn forget_calls(&self) {
        self.0.was_called.store(false, sync::Ordering::Relaxed);
    }
}

// Includes `protocol.rs` a second time, to build it with loom's atomics.
#[cfg(test)]
#[allow(clippy::duplicate_mod)]
mod model;

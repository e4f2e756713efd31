//! Chooses between io_uring and epoll for the whole process.
//!
//! A probe at startup detects a kernel or sandbox that refuses io_uring. It cannot tell whether the
//! locked memory limit has room for all rings, so the choice is final only when every thread has
//! tried to create its own.

use std::io;
use std::sync::{Barrier, OnceLock};

use super::epoll::Epoll;
use super::uring::{self, RingError, Uring};
use super::{Driver, DriverOptions};

/// The driver that the user asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Backend {
    /// io_uring if it is available, and otherwise epoll.
    Auto,
    IoUring,
    /// epoll. The process then makes no io_uring system call, which some sandboxes punish.
    Epoll,
}

/// Creates the drivers of a process's event loop threads, all of the same kind.
#[derive(Debug)]
pub struct Drivers {
    backend: Backend,
    /// Why [`Backend::Auto`] fell back to epoll.
    fallback: OnceLock<RingError>,
    all_have_tried: Barrier,
}

impl Drivers {
    /// Prepares the drivers of `threads` threads, each of which must then call
    /// [`Sockets::open`](crate::Sockets::open) once. Fails if `backend` demands io_uring and it is
    /// unavailable.
    pub fn select(backend: Backend, threads: usize) -> Result<Drivers, RingError> {
        let drivers =
            Drivers { backend, fallback: OnceLock::new(), all_have_tried: Barrier::new(threads) };
        if drivers.uses_io_uring() {
            uring::probe().or_else(|error| drivers.fall_back(error))?;
        }
        Ok(drivers)
    }

    /// Returns the driver's name, for INFO. It is final once any thread has its driver.
    pub fn name(&self) -> &'static str {
        if self.uses_io_uring() { "io_uring" } else { "epoll" }
    }

    /// Returns a line for the log if [`Backend::Auto`] had to do without io_uring. It gives the
    /// reason and the remedy.
    pub fn fallback_notice(&self) -> Option<String> {
        self.fallback.get().map(|reason| format!("Using epoll instead of io_uring: {reason}"))
    }

    /// Creates the current thread's driver. Blocks until all threads have called it.
    pub(crate) fn create(&self, options: DriverOptions) -> io::Result<Box<dyn Driver>> {
        let mut ring = None;
        let tried = match self.uses_io_uring().then(|| Uring::new(options)).transpose() {
            Ok(created) => {
                ring = created;
                Ok(())
            }
            Err(error) => self.fall_back(error),
        };
        self.all_have_tried.wait();
        tried.map_err(io::Error::other)?;
        if !self.uses_io_uring() {
            ring = None;
        }
        match ring {
            Some(ring) => Ok(Box::new(ring)),
            None => Ok(Box::new(Epoll::new(options)?)),
        }
    }

    pub(crate) fn uses_io_uring(&self) -> bool {
        self.backend != Backend::Epoll && self.fallback.get().is_none()
    }

    /// Switches to epoll because of `error`, or returns it if the user demands io_uring.
    fn fall_back(&self, error: RingError) -> Result<(), RingError> {
        if self.backend != Backend::Auto {
            return Err(error);
        }
        // Several threads may fail, and the first reason is enough.
        let _ = self.fallback.set(error);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates two drivers on two threads. The second asks for a ring that the kernel rejects.
    fn create_with_one_bad_ring(drivers: &Drivers) -> [Option<usize>; 2] {
        let good = DriverOptions { buffers: 1, ..DriverOptions::default() };
        std::thread::scope(|scope| {
            let create = |options| {
                scope.spawn(move || Some(drivers.create(options).ok()?.receive_buffer_bytes()))
            };
            [good, DriverOptions { entries: 0, ..good }]
                .map(create)
                .map(|thread| thread.join().unwrap())
        })
    }

    #[test]
    fn all_threads_fall_back_if_one_gets_no_ring() {
        let drivers = Drivers::select(Backend::Auto, 2).unwrap();
        assert_eq!((drivers.name(), drivers.fallback_notice()), ("io_uring", None));
        // The size of the receive buffers tells the drivers apart.
        assert_eq!(create_with_one_bad_ring(&drivers), [Some(32 << 10); 2]);
        assert_eq!(drivers.name(), "epoll");
        assert!(drivers.fallback_notice().unwrap().starts_with("Using epoll"));
    }

    #[test]
    fn explicit_io_uring_does_not_fall_back() {
        let drivers = Drivers::select(Backend::IoUring, 2).unwrap();
        assert_eq!(create_with_one_bad_ring(&drivers), [Some(8 << 10), None]);
        assert_eq!((drivers.name(), drivers.fallback_notice()), ("io_uring", None));
    }
}

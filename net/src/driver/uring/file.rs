//! The ring's file descriptor, and the `io_uring_enter` system call.
//!
//! The system call is made directly, because the `io-uring` crate's submitter forgets the
//! registered index between calls, and requests deferred completions only when it sees a flag for
//! them.

use std::io;
use std::os::fd::{AsRawFd, RawFd};

use io_uring::{EnterFlags, IoUring};

/// Whether `io_uring_enter` blocks.
#[derive(Clone, Copy)]
pub(super) enum Wait {
    No,
    /// `io_uring_enter` blocks until there is one completion.
    One,
}

pub(super) struct RingFile {
    /// The value that identifies the io_uring to `io_uring_enter`: its index among this thread's
    /// registered rings, or its file descriptor if registration failed.
    file: RawFd,
    flags: EnterFlags,
}

/// The kernel's `struct io_uring_rsrc_update`.
#[repr(C)]
struct RegisterUpdate {
    offset: u32,
    reserved: u32,
    data: u64,
}

impl RingFile {
    /// Creates the handle for calling `io_uring_enter` on `uring`. Registers the ring's descriptor
    /// with this thread if possible, which saves a file lookup in each call.
    pub(super) fn new(uring: &IoUring) -> RingFile {
        // With deferred task work, completions appear only in an enter with GETEVENTS.
        let mut flags = EnterFlags::GETEVENTS;
        if uring.params().is_feature_no_iowait() {
            // Do not account time spent waiting for clients as iowait.
            flags |= EnterFlags::NO_IOWAIT;
        }
        let file = match register(uring.as_raw_fd()) {
            Ok(index) => {
                flags |= EnterFlags::REGISTERED_RING;
                index as RawFd
            }
            Err(_) => uring.as_raw_fd(),
        };
        RingFile { file, flags }
    }

    /// Makes every later `io_uring_enter` fail, for tests.
    pub(super) fn simulate_failure(&mut self) {
        self.file = -1;
    }

    /// Undoes the registration of `uring`, which would otherwise keep it and its locked memory
    /// until the thread exits.
    pub(super) fn unregister(&self, uring: &IoUring) {
        const UNREGISTER_RING_FDS: libc::c_uint = 21;
        if self.flags.contains(EnterFlags::REGISTERED_RING) {
            let update = RegisterUpdate { offset: self.file as u32, reserved: 0, data: 0 };
            let _ = update_registration(uring.as_raw_fd(), UNREGISTER_RING_FDS, update);
        }
    }

    /// Calls `io_uring_enter`: submits the first `to_submit` queued entries, lets the kernel post
    /// completions, and blocks for one if `wait` says so.
    pub(super) fn enter(&self, to_submit: u32, wait: Wait) -> io::Result<()> {
        let completions = match wait {
            Wait::No => 0u32,
            Wait::One => 1,
        };
        // SAFETY: no argument structure is passed. The contract of `Uring::push` keeps everything
        // that the queued entries refer to valid.
        let result = unsafe {
            libc::syscall(
                libc::SYS_io_uring_enter,
                self.file,
                to_submit,
                completions,
                self.flags.bits(),
                std::ptr::null::<libc::sigset_t>(),
                0usize,
            )
        };
        if result < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(())
    }
}

fn register(fd: RawFd) -> io::Result<u32> {
    const REGISTER_RING_FDS: libc::c_uint = 20;
    let update = RegisterUpdate { offset: u32::MAX, reserved: 0, data: fd as u64 };
    update_registration(fd, REGISTER_RING_FDS, update)
}

/// Registers or unregisters a ring's descriptor with this thread, and returns its index.
fn update_registration(
    fd: RawFd,
    operation: libc::c_uint,
    mut update: RegisterUpdate,
) -> io::Result<u32> {
    // SAFETY: `update` is one structure of the kind both operations take, and outlives the call.
    let result =
        unsafe { libc::syscall(libc::SYS_io_uring_register, fd, operation, &raw mut update, 1u32) };
    match result {
        1 => Ok(update.offset),
        _ => Err(io::Error::last_os_error()),
    }
}

//! The operations that end a sleep in the ring: a read for the [`Waker`], and a timeout.

use std::os::fd::AsRawFd;

use io_uring::types::{Fd, TimeoutFlags, Timespec};
use io_uring::{opcode, squeue};

use super::{Operation, Uring};
use crate::park::Waker;

/// The io_uring read that is always in flight on a worker's eventfd, so that another thread can
/// wake the worker by writing to it.
pub(super) struct WakeRead {
    pub(super) waker: Waker,
    /// The buffer into which the kernel reads the eventfd's counter. The read owns it while
    /// `armed`.
    pub(super) counter: Box<u64>,
    pub(super) armed: bool,
}

/// The io_uring timeout that ends a worker's sleep.
pub(super) struct WaitTimer {
    /// The monotonic deadline of a worker's sleep. The kernel reads it during this thread's
    /// `io_uring_enter`, when a timeout operation is submitted.
    time: Box<Timespec>,
    /// The deadline of the io_uring timeout in flight, in microseconds of the monotonic clock.
    /// `None` if there is none.
    pub(super) armed_us: Option<u64>,
}

impl WaitTimer {
    pub(super) fn new() -> WaitTimer {
        WaitTimer { time: Box::new(Timespec::new()), armed_us: None }
    }
}

impl Uring {
    /// Arms an io_uring timeout that ends the worker's sleep no later than `until_us` on the
    /// monotonic clock. An earlier timeout is kept, and ends the sleep early. On a virtual machine,
    /// reprogramming the timer for each wait costs more than the wait itself (7 of 33 microseconds
    /// per request).
    pub(super) fn limit_wait(&mut self, until_us: u64) {
        let armed_us = self.limit.armed_us;
        if armed_us.is_some_and(|armed_us| armed_us <= until_us) {
            return;
        }
        *self.limit.time =
            Timespec::new().sec(until_us / 1_000_000).nsec((until_us % 1_000_000) as u32 * 1000);
        self.limit.armed_us = Some(until_us);
        let limit = Operation::Limit.user_data(0);
        let time = &raw const *self.limit.time;
        let entry = if armed_us.is_some() {
            // If the timer has just fired, the update fails, and the timer's completion ends the
            // wait.
            opcode::TimeoutUpdate::new(limit, time)
                .flags(TimeoutFlags::ABS)
                .build()
                .flags(squeue::Flags::SKIP_SUCCESS)
                .user_data(Operation::Cancel.user_data(0))
        } else {
            self.in_flight += 1;
            opcode::Timeout::new(time).flags(TimeoutFlags::ABS).build().user_data(limit)
        };
        // SAFETY: the time is boxed and lives as long as the ring; it is written only here, between
        // enters.
        unsafe { self.push(entry) };
    }

    pub(super) fn arm_wake(&mut self) {
        let Some(wake) = &mut self.wake else {
            return;
        };
        wake.armed = true;
        let entry = opcode::Read::new(
            Fd(wake.waker.eventfd().as_raw_fd()),
            (&raw mut *wake.counter).cast(),
            size_of::<u64>() as u32,
        )
        .build()
        .user_data(Operation::Wake.user_data(0));
        self.in_flight += 1;
        // SAFETY: the counter is boxed and not otherwise accessed. It and the waker's eventfd are
        // freed only after the read's completion is reaped, which `Uring::drop` waits for.
        unsafe { self.push(entry) };
    }
}

//! Sleeping in the ring: until a completion, a [`Waker`], or a point in time.

use std::io;

use io_uring::types::{Fd, TimeoutFlags, Timespec};
use io_uring::{opcode, squeue};

use super::file::Wait;
use super::{Operation, Ring};
use crate::park::Waker;

/// The read on the waker's eventfd that is always in flight.
pub(super) struct Wake {
    pub(super) waker: Waker,
    /// Where the kernel puts the counter; owned by the read while `armed`.
    pub(super) counter: Box<u64>,
    pub(super) armed: bool,
}

/// The timer that ends [`Ring::wait`].
pub(super) struct Limit {
    /// Read by the kernel in an enter of this thread, when it takes an operation that names it.
    time: Box<Timespec>,
    /// When the timer in flight runs out, in microseconds of the monotonic clock.
    pub(super) armed_us: Option<u64>,
}

impl Limit {
    pub(super) fn new() -> Limit {
        Limit { time: Box::new(Timespec::new()), armed_us: None }
    }
}

impl Ring {
    /// Makes [`Waker::wake`] a completion of this ring, so that it ends [`Ring::wait`]. Call once.
    pub fn set_waker(&mut self, waker: &Waker) {
        assert!(self.wake.is_none(), "a ring has one waker");
        self.wake = Some(Wake { waker: waker.clone(), counter: Box::new(0), armed: false });
        self.arm_wake();
    }

    /// Blocks the thread until there is a completion, a [`Waker::wake`], or `until_us` of
    /// [`clock::monotonic_us`](crate::clock::monotonic_us) is reached; the completions are then as after
    /// [`Ring::round`]. May return without cause.
    ///
    /// `has_work` is asked after wakers see that we sleep, so nothing that they publish before or after is slept through.
    pub fn wait(&mut self, until_us: u64, has_work: impl FnOnce() -> bool) -> io::Result<()> {
        let all_armed = self.prepare_receives();
        let waker = self.wake.as_ref().map(|wake| wake.waker.clone());
        if let Some(waker) = &waker {
            waker.parked().prepare();
        }
        let waited = if all_armed && self.events_in_hand() == 0 && !has_work() {
            self.limit_wait(until_us);
            self.enter(Wait::One)
        } else {
            self.enter(Wait::No)
        };
        if let Some(waker) = &waker {
            waker.parked().finish();
        }
        waited
    }

    /// One timer serves many waits: setting the clock's timer anew for each costs more than the wait itself where the
    /// clock is virtual (7 us of 33 per request). It is set anew only if it would run out too late; where it runs out
    /// early, the wait ends early.
    fn limit_wait(&mut self, until_us: u64) {
        let armed_us = self.limit.armed_us;
        if armed_us.is_some_and(|armed_us| armed_us <= until_us) {
            return;
        }
        *self.limit.time =
            Timespec::new().sec(until_us / 1_000_000).nsec((until_us % 1_000_000) as u32 * 1000);
        self.limit.armed_us = Some(until_us);
        let limit = Operation::Limit.user_data(0, 0);
        let time = &raw const *self.limit.time;
        let entry = if armed_us.is_some() {
            // If the timer has just run out this fails, and its completion ends the wait.
            opcode::TimeoutUpdate::new(limit, time)
                .flags(TimeoutFlags::ABS)
                .build()
                .flags(squeue::Flags::SKIP_SUCCESS)
                .user_data(Operation::Cancel.user_data(0, 0))
        } else {
            self.in_flight += 1;
            opcode::Timeout::new(time).flags(TimeoutFlags::ABS).build().user_data(limit)
        };
        // SAFETY: the time is boxed and lives as long as the ring; it is written only here, between enters.
        unsafe { self.push(entry) };
    }

    pub(super) fn arm_wake(&mut self) {
        let Some(wake) = &mut self.wake else {
            return;
        };
        wake.armed = true;
        let entry = opcode::Read::new(
            Fd(wake.waker.eventfd()),
            (&raw mut *wake.counter).cast(),
            size_of::<u64>() as u32,
        )
        .build()
        .user_data(Operation::Wake.user_data(0, 0));
        self.in_flight += 1;
        // SAFETY: the counter is boxed, touched by nobody, and freed like the waker's eventfd only after the read's
        // completion was reaped (Ring::drop waits for it).
        unsafe { self.push(entry) };
    }
}

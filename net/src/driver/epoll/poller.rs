//! An epoll instance with a deadline in microseconds.
//!
//! `epoll_wait` takes milliseconds and `epoll_pwait2` needs Linux 5.11, so the deadline is a
//! timerfd. It and the waker's eventfd are edge-triggered, which makes reading them unnecessary.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use crate::driver::Errno;

/// The maximum number of sockets that one wait reports. The kernel rotates through the others.
const EVENTS_MAX: usize = 1024;

const ZERO: Timespec = Timespec { tv_sec: 0, tv_nsec: 0 };

/// The kinds of descriptor, stored in the upper half of an event's data.
const CONNECTION: u64 = 0;
const LISTENER: u64 = 1;
const TIMER: u64 = 2;
const WAKER: u64 = 3;

/// A watched socket, by its index in the driver.
#[derive(Clone, Copy)]
pub(super) enum Source {
    Connection(u32),
    Listener(u32),
}

/// The directions in which a socket is watched, or is ready.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Interest {
    pub(super) read: bool,
    pub(super) write: bool,
}

impl Interest {
    pub(super) const NONE: Interest = Interest { read: false, write: false };
    pub(super) const READ: Interest = Interest { read: true, write: false };
}

pub(super) struct Poller {
    epoll: OwnedFd,
    timer: OwnedFd,
    /// The deadline at which the timer is armed, in monotonic microseconds.
    armed_us: Option<u64>,
    events: Vec<Event>,
}

impl Poller {
    pub(super) fn new() -> io::Result<Poller> {
        let poller = Poller {
            epoll: epoll::create(CreateFlags::CLOEXEC)?,
            timer: timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?,
            armed_us: None,
            events: Vec::with_capacity(EVENTS_MAX),
        };
        poller.add_edge_triggered(poller.timer.as_fd(), TIMER)?;
        Ok(poller)
    }

    /// Makes each write to `eventfd` end a wait.
    pub(super) fn wake_on(&self, eventfd: BorrowedFd<'_>) -> io::Result<()> {
        self.add_edge_triggered(eventfd, WAKER)
    }

    fn add_edge_triggered(&self, file: BorrowedFd<'_>, kind: u64) -> io::Result<()> {
        let data = EventData::new_u64(kind << 32);
        Ok(epoll::add(&self.epoll, file, data, EventFlags::IN | EventFlags::ET)?)
    }

    /// Changes the registration of `socket` from `current` to `wanted`, and updates `current`.
    /// A socket without interest is removed, because epoll would still report its hang-up forever.
    #[inline]
    pub(super) fn watch(
        &self,
        socket: BorrowedFd<'_>,
        source: Source,
        current: &mut Interest,
        wanted: Interest,
    ) -> Result<(), Errno> {
        if *current == wanted {
            return Ok(());
        }
        let data = EventData::new_u64(match source {
            Source::Connection(index) => CONNECTION << 32 | u64::from(index),
            Source::Listener(index) => LISTENER << 32 | u64::from(index),
        });
        let mut flags = EventFlags::empty();
        flags.set(EventFlags::IN, wanted.read);
        flags.set(EventFlags::OUT, wanted.write);
        let changed = match (*current, wanted) {
            (Interest::NONE, _) => epoll::add(&self.epoll, socket, data, flags),
            (_, Interest::NONE) => epoll::delete(&self.epoll, socket),
            _ => epoll::modify(&self.epoll, socket, data, flags),
        };
        changed.map(|()| *current = wanted).map_err(|error| error.raw_os_error())
    }

    /// Returns the sockets that are ready. An error or a hang-up counts as readiness in both
    /// directions. With `until_us`, blocks until there is an event or that time has come.
    /// Returns `None` if a signal interrupted the call, as SIGCONT does.
    pub(super) fn wait(
        &mut self,
        until_us: Option<u64>,
    ) -> io::Result<Option<impl Iterator<Item = (Source, Interest)>>> {
        if let Some(until_us) = until_us {
            self.arm_timer(until_us)?;
        }
        self.events.clear();
        let timeout = until_us.is_none().then_some(&ZERO);
        match epoll::wait(&self.epoll, spare_capacity(&mut self.events), timeout) {
            Ok(_) => {}
            Err(rustix::io::Errno::INTR) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
        let armed_us = &mut self.armed_us;
        Ok(Some(self.events.iter().filter_map(move |&Event { flags, data, .. }| {
            let source = match (data.u64() >> 32, data.u64() as u32) {
                (CONNECTION, index) => Source::Connection(index),
                (LISTENER, index) => Source::Listener(index),
                (kind, _) => {
                    if kind == TIMER {
                        *armed_us = None;
                    }
                    return None;
                }
            };
            let is = |ready| flags.intersects(ready | EventFlags::ERR | EventFlags::HUP);
            Some((source, Interest { read: is(EventFlags::IN), write: is(EventFlags::OUT) }))
        })))
    }

    /// Makes the timer fire no later than `until_us`. An earlier deadline is kept, because
    /// reprogramming the timer for each wait costs more than a spurious wake-up.
    fn arm_timer(&mut self, until_us: u64) -> io::Result<()> {
        if self.armed_us.is_some_and(|armed_us| armed_us <= until_us) {
            return Ok(());
        }
        // A time of zero would disarm the timer.
        let at_us = until_us.max(1);
        let it_value =
            Timespec { tv_sec: (at_us / 1_000_000) as _, tv_nsec: (at_us % 1_000_000 * 1000) as _ };
        let time = Itimerspec { it_interval: ZERO, it_value };
        timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &time)?;
        self.armed_us = Some(until_us);
        Ok(())
    }

    /// Makes every later wait fail, by putting the timer in the place of the epoll instance.
    pub(super) fn simulate_failure(&mut self) {
        std::mem::swap(&mut self.epoll, &mut self.timer);
    }
}

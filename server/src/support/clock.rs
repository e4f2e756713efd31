//! A worker's cached time, and the stopwatch for its commands.

use ringfort_net::Ticks;

/// A worker's cached readings of the wall clock and the monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// Milliseconds since the Unix epoch. TTLs depend on it, so it is refreshed between commands
    /// ([`Clock::refresh_wall_clock`]). A transaction or script keeps its own copy.
    pub wall_ms: i64,
    /// Microseconds of the monotonic clock at the start of the event loop iteration. Timeouts
    /// depend on it. If it advanced during a slow command, a peer whose input is still unread would
    /// look silent.
    pub mono_us: u64,
}

impl Now {
    pub fn mono_ms(&self) -> u64 {
        self.mono_us / 1000
    }
}

pub struct Clock {
    now: Now,
    /// When `now.wall_ms` becomes too old for the next command.
    wall_clock_due: Ticks,
    /// The clock reading from which the current command's duration is measured: when its timing was
    /// started, or when the previous command ended.
    timed_since: Ticks,
}

impl Default for Clock {
    /// Starts at the current time. A role that noted time 0 during its setup would find its
    /// timeouts expired in the first iteration.
    fn default() -> Clock {
        let ticks = Ticks::now();
        let mut clock = Clock { now: Now::default(), wall_clock_due: ticks, timed_since: ticks };
        clock.tick(ticks);
        clock
    }
}

impl Clock {
    #[inline]
    pub fn now(&self) -> Now {
        self.now
    }

    /// Reads both clocks at `ticks`. Returns when the wall clock is to be read again.
    #[inline]
    pub(crate) fn tick(&mut self, ticks: Ticks) -> Ticks {
        self.read_wall_clock(ticks);
        self.now.mono_us = ringfort_net::clock::monotonic_us();
        self.wall_clock_due
    }

    /// Updates the cached wall-clock time, `now.wall_ms`, if it is more than 250 microseconds old.
    /// Call this after work that can take long and can precede a command; timing a command already
    /// does it.
    #[inline]
    pub fn refresh_wall_clock(&mut self) {
        self.refresh_wall_clock_at(Ticks::now());
    }

    #[inline]
    fn refresh_wall_clock_at(&mut self, now: Ticks) {
        if now >= self.wall_clock_due {
            self.read_wall_clock(now);
        }
    }

    #[cold]
    #[inline]
    fn read_wall_clock(&mut self, now: Ticks) {
        const AGE_NS_MAX: u32 = 250_000;
        self.now.wall_ms = ringfort_net::clock::wall_clock_ms();
        self.wall_clock_due = now.plus_ns(AGE_NS_MAX);
    }

    /// Stores the current time as the start of the next command's measured duration, and refreshes
    /// the cached wall-clock time if it is stale. It is not needed between consecutive commands.
    #[inline]
    pub fn start_timing(&mut self) {
        self.timed_since = Ticks::now();
        self.refresh_wall_clock_at(self.timed_since);
    }

    /// Returns the duration of the command that has just run, in nanoseconds since `timed_since`.
    /// Advances that to now, so the next command needs no clock reading to start.
    #[inline]
    pub fn end_timing(&mut self) -> u64 {
        let now = Ticks::now();
        let ns = now.since_ns(self.timed_since);
        self.timed_since = now;
        self.refresh_wall_clock_at(now);
        ns
    }

    /// Returns the start of the current command's measured duration.
    #[inline]
    pub fn timed_since(&self) -> Ticks {
        self.timed_since
    }

    /// Measures the current command from `started`, for one that has run other commands or waited.
    pub fn time_since(&mut self, started: Ticks) {
        self.timed_since = started;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a clock shows the current time before the event loop's first iteration.
    #[test]
    fn a_new_clock_shows_the_current_time() {
        let before_us = ringfort_net::clock::monotonic_us();
        let now = Clock::default().now();
        assert!(now.mono_us >= before_us);
        assert!(now.wall_ms > 0);
    }
}

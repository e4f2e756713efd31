//! Adaptive spinning: polls for work for a few microseconds before going to sleep.

use crate::clock::Ticks;

/// Polls for work for a bounded time before sleeping, because a wake-up costs tens of microseconds.
///
/// After spins that find no work, it skips spinning before exponentially more sleeps (up to 63 in a
/// row), until work arrives within the limit again.
pub struct Spin {
    limit_ns: u64,
    fruitless: u32,
    skip: u32,
    started: Option<Ticks>,
}

impl Spin {
    /// Creates a spinner that polls for up to `limit_us` microseconds. A limit of 0 never spins.
    pub fn new(limit_us: u64) -> Spin {
        Spin { limit_ns: limit_us * 1000, fruitless: 0, skip: 0, started: None }
    }

    /// Polls `has_work` and returns `true` as soon as it does. Returns `false` if the time is up or
    /// this spin is skipped, in which case the caller should sleep.
    #[inline]
    pub fn spin(&mut self, mut has_work: impl FnMut() -> bool) -> bool {
        if self.limit_ns == 0 {
            return false;
        }
        let start = Ticks::now();
        self.started = Some(start);
        if self.skip > 0 {
            self.skip -= 1;
            return false;
        }
        loop {
            for _ in 0..8 {
                if has_work() {
                    self.fruitless = 0;
                    return true;
                }
                std::hint::spin_loop();
            }
            if Ticks::now().since_ns(start) >= self.limit_ns {
                self.fruitless = (self.fruitless + 1).min(6);
                self.skip = (1 << self.fruitless) - 1;
                return false;
            }
        }
    }

    /// Reports that the thread has woken from a sleep. If work arrived so soon that busy polling
    /// would have caught it, polling is re-enabled.
    #[inline]
    pub fn woke(&mut self) {
        if let Some(started) = self.started.take()
            && Ticks::now().since_ns(started) < self.limit_ns
        {
            self.fruitless = 0;
            self.skip = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn fruitless_spins_become_rare() {
        let mut spin = Spin::new(1);
        let asked = Cell::new(0u32);
        let mut spins = 0;
        for _ in 0..1000 {
            let before = asked.get();
            assert!(!spin.spin(|| {
                asked.set(asked.get() + 1);
                false
            }));
            spins += u32::from(asked.get() > before);
        }
        assert!(spins < 40, "{spins}");
    }

    #[test]
    fn spin_stops_as_soon_as_there_is_work() {
        let mut spin = Spin::new(1_000_000);
        let mut asked = 0;
        assert!(spin.spin(|| {
            asked += 1;
            asked == 3
        }));
        assert!(!Spin::new(0).spin(|| true));
    }
}

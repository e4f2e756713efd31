//! `rdb-key-save-delay` and `key-load-delay`: a minimum time per key, so that tests can observe a
//! node while it saves or loads.
//!
//! Redis sleeps after each key. A worker must keep serving clients, so it counts the keys instead
//! and pauses the work while it is ahead of schedule.

/// The progress of a throttled save or load: the number of keys processed since a start time on the
/// monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    began_us: u64,
    keys: u64,
}

impl Pace {
    /// Starts to count keys from the current time.
    pub fn begin() -> Pace {
        Pace { began_us: ringfort_net::clock::monotonic_us(), keys: 0 }
    }

    /// Counts `keys` more keys as processed.
    pub fn count(&mut self, keys: u64) {
        self.keys += keys;
    }

    /// Returns whether a throttled save or load is ahead of schedule. A positive `delay` is
    /// microseconds per key; a negative one means one minimal sleep per that many keys.
    pub fn is_ahead(&self, delay: i32) -> bool {
        delay != 0 && self.due_us(delay) > ringfort_net::clock::monotonic_us()
    }

    fn due_us(&self, delay: i32) -> u64 {
        /// The assumed duration in microseconds of a one-microsecond sleep on Linux. It converts a
        /// negative per-key save or load delay into time.
        const SHORTEST_SLEEP_US: u64 = 50;
        let each = u64::from(delay.unsigned_abs());
        let took_us = match delay > 0 {
            true => self.keys.saturating_mul(each),
            false => self.keys / each * SHORTEST_SLEEP_US,
        };
        self.began_us.saturating_add(took_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positive_delay_is_per_key_and_negative_delay_per_batch() {
        let pace = Pace { began_us: 1000, keys: 30 };
        assert_eq!(pace.due_us(200), 7000);
        assert_eq!(pace.due_us(-10), 1150);
        assert_eq!(pace.due_us(-31), 1000);
        assert!(!pace.is_ahead(0));
    }
}

//! Limits the rate at which an import reads keys and bytes.

use std::time::{Duration, Instant};

const BATCH_KEYS_MAX: usize = 1000;

#[derive(Clone)]
pub struct Throttle {
    keys_per_second: Option<u32>,
    bytes_per_second: Option<f64>,
    /// When the work so far is paid for, in keys and in bytes.
    due: [Instant; 2],
}

impl Throttle {
    pub fn new(keys_per_second: Option<u32>, megabytes_per_second: Option<u32>) -> Throttle {
        let bytes_per_second = megabytes_per_second.map(|it| f64::from(it) * 1e6);
        Throttle { keys_per_second, bytes_per_second, due: [Instant::now(); 2] }
    }

    /// Returns the number of keys to read at once, so that a low rate is also an even one.
    pub fn batch_keys(&self) -> usize {
        self.keys_per_second
            .map_or(BATCH_KEYS_MAX, |rate| (rate as usize / 10).clamp(1, BATCH_KEYS_MAX))
    }

    /// Accounts for work, and sleeps if it was too fast.
    pub fn spend(&mut self, keys: usize, bytes: usize) {
        std::thread::sleep(self.delay(Instant::now(), keys, bytes));
    }

    fn delay(&mut self, now: Instant, keys: usize, bytes: usize) -> Duration {
        /// The time that the work itself may have taken. Idle time earns no further credit.
        const CREDIT: Duration = Duration::from_millis(100);
        let rates = [self.keys_per_second.map(f64::from), self.bytes_per_second];
        for ((due, rate), amount) in self.due.iter_mut().zip(rates).zip([keys, bytes]) {
            let cost =
                rate.map_or(Duration::ZERO, |rate| Duration::from_secs_f64(amount as f64 / rate));
            *due = (*due).max(now.checked_sub(CREDIT).unwrap_or(now)) + cost;
        }
        self.due[0].max(self.due[1]).saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stricter_limit_applies_and_idle_time_earns_no_burst() {
        let mut throttle = Throttle::new(Some(1000), Some(2));
        let start = throttle.due[0];
        let mut delay_ms = |at_ms, keys, bytes| {
            throttle.delay(start + Duration::from_millis(at_ms), keys, bytes).as_millis()
        };
        assert_eq!(delay_ms(0, 500, 0), 500);
        assert_eq!(delay_ms(500, 500, 4_000_000), 1900);
        assert_eq!(delay_ms(60_000, 1000, 0), 900);
    }
}

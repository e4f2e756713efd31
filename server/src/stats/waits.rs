//! The time that commands spend waiting instead of running, by cause.

use ringfort_net::Ticks;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitCause {
    /// Another command has its keys.
    Lock,
    /// A long command needs a background thread.
    Thread,
    Tier,
    Aof,
    Quorum,
    /// Backpressure, such as that of a lagging replica.
    Throttle,
    Hold,
    /// A proxy has forwarded the command.
    Backend,
}

pub const CAUSE_NAMES: [&str; WaitCause::Backend as usize + 1] =
    ["lock", "thread", "tier", "aof", "quorum", "throttle", "hold", "backend"];

/// The upper bounds of a histogram's buckets. A last bucket has all longer waits.
pub const BOUNDS_US: [u64; 11] =
    [100, 250, 1000, 2500, 10_000, 25_000, 100_000, 250_000, 1_000_000, 2_500_000, 10_000_000];

#[derive(Clone, Copy, Debug, Default)]
pub struct WaitHistogram {
    pub buckets: [u64; BOUNDS_US.len() + 1],
    pub ns: u64,
}

/// A histogram for each cause, in the order of [`CAUSE_NAMES`].
#[derive(Clone, Copy, Debug, Default)]
pub struct WaitHistograms(pub [WaitHistogram; CAUSE_NAMES.len()]);

impl WaitHistograms {
    #[inline]
    pub fn note(&mut self, cause: WaitCause, ns: u64) {
        let histogram = &mut self.0[cause as usize];
        let bucket = BOUNDS_US.iter().position(|bound_us| ns <= bound_us * 1000);
        histogram.buckets[bucket.unwrap_or(BOUNDS_US.len())] += 1;
        histogram.ns += ns;
    }

    pub fn add(&mut self, other: &WaitHistograms) {
        for (own, other) in self.0.iter_mut().zip(&other.0) {
            own.ns += other.ns;
            for (count, other_count) in own.buckets.iter_mut().zip(other.buckets) {
                *count += other_count;
            }
        }
    }

    pub fn total_ns(&self) -> u64 {
        self.0.iter().map(|histogram| histogram.ns).sum()
    }
}

/// The wait of a command that has not started yet.
#[derive(Clone, Copy, Debug)]
pub struct OpenWait {
    pub cause: WaitCause,
    pub client: u64,
    /// How many commands the client has started before.
    pub position: u64,
    pub command: &'static str,
    pub since: Ticks,
}

impl OpenWait {
    /// Whether `later` is the same command's wait for the same cause, after a vain attempt.
    pub fn continues_in(&self, later: &OpenWait) -> bool {
        self.client == later.client && self.position == later.position && self.cause == later.cause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_includes_its_bound() {
        let mut waits = WaitHistograms::default();
        for ns in [0, 100_000, 100_001, 11_000_000_000] {
            waits.note(WaitCause::Aof, ns);
        }
        let mut total = waits;
        total.add(&waits);
        assert_eq!(total.0[WaitCause::Aof as usize].buckets, [4, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2]);
        assert_eq!(total.total_ns(), 2 * 11_000_200_001);
    }
}

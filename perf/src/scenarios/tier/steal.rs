//! Measures steal time: how long a hypervisor has kept the CPUs from running.
//!
//! A virtual disk's emulation can count against the machine's CPU quota. All CPUs are then paused
//! for tens of milliseconds when they and the disk are busy, which decides every high percentile.

use std::fs;

use crate::error::Failure;

/// The position of the steal time among the numbers of a line of /proc/stat. The later ones repeat
/// parts of the earlier ones.
const STEAL_FIELD: usize = 7;

/// The times of all CPUs so far, in clock ticks.
#[derive(Debug, PartialEq, Eq)]
pub struct CpuTimes {
    steal: u64,
    total: u64,
}

impl CpuTimes {
    pub fn now() -> Result<CpuTimes, Failure> {
        let text = fs::read_to_string("/proc/stat").map_err(Failure::io("reading /proc/stat"))?;
        CpuTimes::parse(&text).ok_or_else(|| Failure::Setup("/proc/stat has no steal time".into()))
    }

    fn parse(text: &str) -> Option<CpuTimes> {
        let words = text.lines().next()?.split_whitespace().skip(1);
        let ticks: Vec<u64> = words.map_while(|word| word.parse().ok()).collect();
        let counted = ticks.get(..=STEAL_FIELD)?;
        Some(CpuTimes { steal: counted[STEAL_FIELD], total: counted.iter().sum() })
    }

    pub fn steal_percent_since(&self) -> Result<f64, Failure> {
        let now = CpuTimes::now()?;
        Ok(100.0 * (now.steal - self.steal) as f64 / (now.total - self.total).max(1) as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guest_times_are_not_counted_twice() {
        let times = CpuTimes::parse("cpu  1 2 3 4 5 6 7 8 100 200\ncpu0 1 1 1\n");
        assert_eq!(times, Some(CpuTimes { steal: 8, total: 36 }));
        assert_eq!(CpuTimes::parse("cpu  1 2 3 4\n"), None);
    }
}

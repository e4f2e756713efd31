//! The latency monitor, which records what took too long and when.
//!
//! Each worker has its own; LATENCY merges them.
//!
//! Redis's `expire-del`, `eviction-del` and `eviction-lazyfree` do not exist here: large values are
//! freed in steps, and removing a key counts towards the cycle or the command that does it.

use std::collections::{BTreeMap, VecDeque};

use ringfort_heap::buffer_bytes;
use ringfort_sort::ColdSort;

/// The number of samples that the latency monitor keeps per event.
const SAMPLES_MAX: usize = 160;

/// The latency events by name, each with its latest samples (Unix second, milliseconds) and its
/// all-time maximum.
#[derive(Clone, Debug, Default)]
pub struct LatencyMonitor {
    pub events: BTreeMap<&'static str, LatencyEvent>,
}

#[derive(Clone, Debug, Default)]
pub struct LatencyEvent {
    pub samples: VecDeque<(i64, u64)>,
    pub worst_ms: u64,
}

impl LatencyMonitor {
    /// Returns the memory of the samples.
    pub(crate) fn memory_bytes(&self) -> usize {
        let sample_bytes =
            |event: &LatencyEvent| event.samples.capacity() * size_of::<(i64, u64)>();
        self.events.values().map(sample_bytes).map(buffer_bytes).sum()
    }

    /// Adds the latency events of another worker.
    pub fn merge(&mut self, other: &LatencyMonitor) {
        for (name, event) in &other.events {
            let own = self.events.entry(name).or_default();
            own.worst_ms = own.worst_ms.max(event.worst_ms);
            let mut samples = std::mem::take(&mut own.samples);
            samples.extend(&event.samples);
            // `note` needs them in order to combine those of one second and to drop the oldest.
            samples.make_contiguous().cold_sort();
            for (at_s, ms) in samples {
                self.note(name, at_s, ms);
            }
        }
    }

    /// Records that `event` took `ms` milliseconds at Unix second `at_s`. Only the worst sample of
    /// each second is kept.
    pub fn note(&mut self, event: &'static str, at_s: i64, ms: u64) {
        let event = self.events.entry(event).or_default();
        event.worst_ms = event.worst_ms.max(ms);
        match event.samples.back_mut() {
            Some((second, worst)) if *second == at_s => *worst = (*worst).max(ms),
            _ => {
                if event.samples.len() == SAMPLES_MAX {
                    event.samples.pop_front();
                }
                event.samples.push_back((at_s, ms));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worst_sample_of_each_second_is_kept() {
        let mut monitor = LatencyMonitor::default();
        monitor.note("command", 5, 10);
        monitor.note("command", 5, 30);
        monitor.note("command", 5, 20);
        monitor.note("command", 6, 1);
        let event = &monitor.events["command"];
        assert_eq!(event.samples, [(5, 30), (6, 1)]);
        assert_eq!(event.worst_ms, 30);
    }

    /// Regression: the merged history has the newest samples of all workers, one per second.
    #[test]
    fn merging_keeps_the_newest_samples() {
        let mut whole = LatencyMonitor::default();
        for (seconds, ms) in [(500..502, 7), (500..502, 9), (0..200, 1)] {
            let mut part = LatencyMonitor::default();
            seconds.for_each(|at_s| part.note("command", at_s, ms));
            whole.merge(&part);
        }
        let expected: Vec<(i64, u64)> =
            (42..200).map(|at_s| (at_s, 1)).chain([(500, 9), (501, 9)]).collect();
        assert_eq!(whole.events["command"].samples, expected);
    }
}

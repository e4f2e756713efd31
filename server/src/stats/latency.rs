//! The latency monitor, which records what took too long and when.
//!
//! Each worker has its own; LATENCY merges them.

use std::collections::{BTreeMap, VecDeque};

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
    /// Adds the latency events of another worker.
    pub fn merge(&mut self, other: &LatencyMonitor) {
        for (name, event) in &other.events {
            for (at_s, ms) in &event.samples {
                self.note(name, *at_s, *ms);
            }
            let own = self.events.entry(name).or_default();
            own.worst_ms = own.worst_ms.max(event.worst_ms);
            own.samples.make_contiguous().cold_sort();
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
}

//! Paces an **eager** tier, which takes every value whatever the memory, so that tests meet cold ones.

use ringfort_core::maintenance::demotion::Lap;
use ringfort_net::clock::monotonic_us;

/// After a lap that found little, it pauses for this many times the lap's duration.
const REST_FACTOR: u64 = 20;

#[derive(Default)]
pub(super) struct EagerPace {
    /// The worker's count of changes at the last check.
    seen_changes: u64,
    next_lap_us: u64,
}

impl EagerPace {
    /// Returns whether the count of `changes` differs from that of the last call.
    pub(super) fn note_changes(&mut self, changes: u64) -> bool {
        std::mem::replace(&mut self.seen_changes, changes) != changes
    }

    pub(super) fn is_lap_due(&self) -> bool {
        self.next_lap_us <= monotonic_us()
    }

    pub(super) fn note_lap(&mut self, lap: Lap, lap_us: u64) {
        if lap.demoted_keys < lap.visited_keys / 8 {
            self.next_lap_us = monotonic_us() + REST_FACTOR * lap_us;
        }
    }
}

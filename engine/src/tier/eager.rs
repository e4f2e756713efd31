//! Paces an **eager** tier, which takes every value whatever the memory, so that tests meet cold ones.

use ringfort_core::maintenance::demotion::Lap;
use ringfort_net::clock::monotonic_us;

/// After a lap that found little, it pauses for this many times the lap's duration.
const REST_FACTOR: u64 = 20;

#[derive(Default)]
pub(super) struct EagerPace {
    next_lap_us: u64,
}

impl EagerPace {
    pub(super) fn is_lap_due(&self) -> bool {
        self.next_lap_us <= monotonic_us()
    }

    pub(super) fn note_lap(&mut self, lap: Lap, lap_us: u64) {
        if lap.demoted_keys < lap.visited_keys / 8 {
            self.next_lap_us = monotonic_us() + REST_FACTOR * lap_us;
        }
    }
}

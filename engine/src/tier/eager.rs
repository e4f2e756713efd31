//! Paces an **eager** tier, which takes every value whatever the memory, so that tests meet cold
//! ones.

use ringfort_core::maintenance::demotion::DemotionPass;
use ringfort_net::clock::monotonic_us;

/// After a pass that found little, it pauses for this many times the pass's duration.
const REST_FACTOR: u64 = 20;
/// A pass has found little if it has demoted less than this fraction of the keys that it examined.
const LITTLE_FRACTION: usize = 8;

#[derive(Default)]
pub(super) struct EagerPace {
    next_pass_us: u64,
}

impl EagerPace {
    pub(super) fn is_pass_due(&self) -> bool {
        self.next_pass_us <= monotonic_us()
    }

    pub(super) fn note_pass(&mut self, pass: DemotionPass, pass_us: u64) {
        if pass.demoted_keys < pass.visited_keys / LITTLE_FRACTION {
            self.next_pass_us = monotonic_us() + REST_FACTOR * pass_us;
        }
    }
}

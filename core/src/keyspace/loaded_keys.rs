//! The keys whose cold values a transaction or script has loaded in order to change them.
//!
//! Their locks keep the node from moving those values back to the tier, so the unit does that itself.

use std::collections::VecDeque;

use ringfort_store::Fingerprint;

/// A queue of keys, in the order of their loads.
#[derive(Default)]
pub struct LoadedKeys {
    queue: VecDeque<LoadedKey>,
    bytes: usize,
}

struct LoadedKey {
    key: Fingerprint,
    bytes: usize,
}

impl LoadedKeys {
    /// Adds a key whose load has taken `bytes` of memory.
    pub fn push(&mut self, key: Fingerprint, bytes: usize) {
        self.queue.push_back(LoadedKey { key, bytes });
        self.bytes += bytes;
    }

    /// Returns the memory that the loads of all keys have taken.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn pop_oldest(&mut self) -> Option<Fingerprint> {
        let oldest = self.queue.pop_front()?;
        self.bytes -= oldest.bytes;
        Some(oldest.key)
    }
}

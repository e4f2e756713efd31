//! The keys whose values a transaction or script has loaded from the tier, or may have made from those.
//!
//! Their locks keep the node from moving those values to the tier, so the unit does that itself.

use std::collections::BTreeMap;

use ahash::HashMap;
use ringfort_store::Fingerprint;

/// A queue of distinct keys, in the order of their last writes.
#[derive(Default)]
pub struct LoadedKeys {
    queue: BTreeMap<u64, LoadedKey>,
    /// The position of each key in `queue`, by its hash.
    positions: HashMap<u64, u64>,
    next_position: u64,
    bytes: usize,
}

struct LoadedKey {
    key: Fingerprint,
    bytes: usize,
}

impl LoadedKeys {
    /// Moves a key to the end, after a load or a write has added `bytes` to its memory. A key that
    /// has never grown stays out.
    ///
    /// Only a key's largest step counts. With their sum, a key that collects the unit's results
    /// would exceed the bound by itself, and be demoted and loaded again for each result.
    pub fn push(&mut self, key: Fingerprint, bytes: usize) {
        let bytes = bytes.max(self.remove(key));
        if bytes == 0 {
            return;
        }
        self.queue.insert(self.next_position, LoadedKey { key, bytes });
        self.positions.insert(key.hash, self.next_position);
        self.next_position += 1;
        self.bytes += bytes;
    }

    /// Returns the bytes that were counted for `key`, or 0 if it was not in the queue.
    pub fn remove(&mut self, key: Fingerprint) -> usize {
        let Some(position) = self.positions.remove(&key.hash) else { return 0 };
        let removed = self.queue.remove(&position).expect("each position has a key");
        self.bytes -= removed.bytes;
        removed.bytes
    }

    /// Returns the memory that is counted for all keys.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn pop_oldest(&mut self) -> Option<Fingerprint> {
        let key = self.queue.first_key_value()?.1.key;
        self.remove(key);
        Some(key)
    }
}

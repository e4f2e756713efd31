//! Remembers which scripts have needed the whole node, so that their next calls lock it at once
//! instead of starting twice.

use ahash::HashMap;
use ringfort_commands::table::Command;

/// The calls for which a hint lasts. A script may need the whole node only in rare cases, and would
/// otherwise never run in parallel again.
const CALLS: u8 = 32;

/// Bounds the memory for scripts that are never called again.
const HINTS_MAX: usize = 1024;

/// One worker's hints: the remaining calls, by the hash of a script's source, digest or name.
#[derive(Default)]
pub struct NodeHints(HashMap<u64, u8>);

impl NodeHints {
    fn key(&self, script: &Command) -> u64 {
        self.0.hasher().hash_one(&script.args[1])
    }

    pub fn add(&mut self, script: &Command) {
        if self.0.len() >= HINTS_MAX {
            self.0.clear();
        }
        self.0.insert(self.key(script), CALLS);
    }

    #[inline]
    pub fn has(&self, script: &Command) -> bool {
        !self.0.is_empty() && self.0.contains_key(&self.key(script))
    }

    /// Counts a call that has followed the script's hint, if it has one.
    pub fn count_call(&mut self, script: &Command) {
        let key = self.key(script);
        match self.0.get_mut(&key) {
            Some(1) | None => _ = self.0.remove(&key),
            Some(calls) => *calls -= 1,
        }
    }
}

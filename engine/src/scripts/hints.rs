//! Remembers how scripts have run, so that their next calls avoid a restart or a costly undo log.

use ahash::HashMap;
use ringfort_commands::table::Command;

/// The calls for which a hint lasts. A script may need the whole node only in rare cases, and would
/// otherwise never run in parallel again.
const CALLS: u8 = 32;

/// Bounds the memory for scripts that are never called again.
const HINTS_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hint {
    /// The script has needed the whole node.
    WholeNode,
    /// It was short and used only its declared keys, but its undo log has copied much. It can do
    /// without one whenever the exclusive lock is free.
    NoUndo,
}

/// One worker's hints with their remaining calls, by the hash of a script's source, digest or name.
#[derive(Default)]
pub struct Hints(HashMap<u64, (Hint, u8)>);

impl Hints {
    fn key(&self, script: &Command) -> u64 {
        self.0.hasher().hash_one(&script.args[1])
    }

    pub fn add(&mut self, script: &Command, hint: Hint) {
        if self.0.len() >= HINTS_MAX {
            self.0.clear();
        }
        self.0.insert(self.key(script), (hint, CALLS));
    }

    #[inline]
    pub fn get(&self, script: &Command) -> Option<Hint> {
        if self.0.is_empty() {
            return None;
        }
        self.0.get(&self.key(script)).map(|(hint, _)| *hint)
    }

    pub fn needs_node(&self, script: &Command) -> bool {
        self.get(script) == Some(Hint::WholeNode)
    }

    /// Counts a call that has followed the script's hint, if it has one.
    pub fn count_call(&mut self, script: &Command) {
        let key = self.key(script);
        match self.0.get_mut(&key) {
            Some((_, 1)) | None => _ = self.0.remove(&key),
            Some((_, calls)) => *calls -= 1,
        }
    }

    pub fn remove(&mut self, script: &Command, hint: Hint) {
        if self.get(script) == Some(hint) {
            self.0.remove(&self.key(script));
        }
    }
}

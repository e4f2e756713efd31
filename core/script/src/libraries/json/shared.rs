//! Carries the settings of the global `cjson` from one script to the next.
//!
//! Redis has one interpreter, so a setting lasts until a script changes it. Here the next script
//! can run in another interpreter, or at the same time. So each script starts with a copy of the
//! node's settings, and its changes are stored when it ends. A change that a script undoes again
//! is never seen by another.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use super::settings::SETTINGS_LEN;
use crate::libraries::kept;
use crate::lua::Stack;

/// The settings that all interpreters of a node share. Reading them takes no lock.
#[derive(Debug, Default)]
pub struct SharedCjsonSettings([AtomicU32; SETTINGS_LEN]);

/// One script's copy. Each value is XORed with its default, so all zeros are the defaults.
#[derive(Clone, Copy, Debug, Default)]
pub struct CjsonSettings([u32; SETTINGS_LEN]);

/// The settings that a script has left changed: the index and the value of each.
#[derive(Debug, Default)]
pub struct CjsonChanges(Vec<(usize, u32)>);

impl SharedCjsonSettings {
    /// Returns the settings for a script that starts.
    #[inline]
    pub fn current(&self) -> CjsonSettings {
        CjsonSettings(std::array::from_fn(|index| self.0[index].load(Relaxed)))
    }

    /// Stores the changes of a script that has ended, and will not be repeated.
    #[inline]
    pub fn apply(&self, changes: &CjsonChanges) {
        for (index, value) in &changes.0 {
            self.0[*index].store(*value, Relaxed);
        }
    }

    /// Restores the defaults.
    pub fn reset(&self) {
        for value in &self.0 {
            value.store(0, Relaxed);
        }
    }
}

impl CjsonSettings {
    /// Gives these settings to the interpreter of `stack`.
    pub(crate) fn install(&self, stack: &mut Stack) {
        for (index, value) in self.0.iter().enumerate() {
            stack.keep(kept::JSON + index, u64::from(*value));
        }
    }

    /// Returns the settings that the script has changed since [`CjsonSettings::install`].
    pub(crate) fn changes(&self, stack: &Stack) -> CjsonChanges {
        let mut changes = Vec::new();
        for (index, installed) in self.0.iter().enumerate() {
            let value = stack.kept(kept::JSON + index) as u32;
            if value != *installed {
                changes.push((index, value));
            }
        }
        CjsonChanges(changes)
    }
}

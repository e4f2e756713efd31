//! What commands have caused apart from changes of keys, until their unit is committed.

use crate::clients::waiters::WaitedKey;
use crate::keyspace::loaded_keys::LoadedKeys;
use crate::keyspace::notify::KeyEvents;
use crate::keyspace::view::Keyspace;
use crate::propagation::commands::PropagatedCommands;

/// The effects of an unfinished unit. Handlers add to the key space's own, so a unit
/// [swaps](Keyspace::swap_effects) its effects in while it runs. Its part of the change feed stays
/// with its locks ([`guards`](super::guards)).
#[derive(Default)]
pub struct Effects {
    pub propagated: PropagatedCommands,
    pub events: KeyEvents,
    /// The keys whose blocked clients may have become ready.
    ready: Vec<WaitedKey>,
    loaded_keys: Option<Box<LoadedKeys>>,
}

impl Keyspace {
    /// Exchanges the pending effects of this key space for `effects`.
    #[inline]
    pub fn swap_effects(&mut self, effects: &mut Effects) {
        effects.propagated.enabled = self.propagated.enabled;
        // A unit's first writes use this buffer, which is usually allocated already.
        if !self.propagated.is_empty() || !effects.propagated.is_empty() {
            std::mem::swap(&mut self.propagated, &mut effects.propagated);
        }
        std::mem::swap(&mut self.events, &mut effects.events);
        std::mem::swap(&mut self.touched, &mut effects.ready);
        std::mem::swap(&mut self.loaded_keys, &mut effects.loaded_keys);
    }

    /// Adds `effects` to the pending ones, as if their commands had just run here.
    #[inline]
    pub fn add_effects(&mut self, mut effects: Effects) {
        if !effects.propagated.is_empty() {
            self.propagated.append_all(effects.propagated.take());
        }
        debug_assert!(effects.events.messages().is_empty(), "messages leave at the commit");
        if !effects.events.list.is_empty() {
            self.events.list.append(&mut effects.events.list);
        }
        for (database, name) in &effects.ready {
            self.note_touched(*database, name);
        }
    }
}

//! Locks the keys that a command uses through the links of its values, such as the destinations of a
//! time series' rules. They are known only once the command's own keys are locked.

use ringfort_commands::table::{Command, Flags};
use ringfort_core::keyspace::extensions::LinkedKeys;
use ringfort_core::keyspace::keys::{Caller, Keys};
use ringfort_store::Key;
use ringfort_store::number_set::NumberSet;

use crate::locks::stripes_of_keys;
use crate::node::Node;
use crate::worker::Worker;

/// Iterates over the names of linked keys.
pub(crate) fn names(linked: &LinkedKeys) -> impl Iterator<Item = &[u8]> + Clone {
    linked.iter().map(|name| &**name)
}

impl<N: Node> Worker<N> {
    /// See [`Command::linked_keys`]. `first` is the command's first key, if already hashed.
    #[inline]
    pub(crate) fn linked_keys(
        &mut self,
        command: &Command,
        database: usize,
        first: Option<Key>,
    ) -> LinkedKeys {
        if !command.spec.flags.contains(Flags::LINKED_KEYS) {
            return LinkedKeys::new();
        }
        let keyspace = self.keyspace_mut();
        command.linked_keys(&Keys { keyspace, database, now: 0, caller: Caller::default(), first })
    }

    /// Adds `linked` to the current guard. Fails with their stripes if one is locked. The caller
    /// must then unlock, and wait for those together with its own.
    #[inline]
    pub(crate) fn lock_linked(&mut self, linked: &LinkedKeys) -> Result<(), NumberSet> {
        if linked.is_empty() {
            return Ok(());
        }
        let stripes = stripes_of_keys(names(linked));
        self.add_keys(&stripes, names(linked)).map_err(|_| stripes)
    }
}

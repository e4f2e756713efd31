//! Records the keys that commands read, for client-side caching.
//!
//! Key changes are reported through [`ringfort_core::keyspace::keys::Keys`].

use ringfort_commands::table::Flags;

use ringfort_commands::table::Command;
use ringfort_store::Key;

use crate::execute::CommandContext;
use crate::node::Node;
use crate::worker::Worker;

impl<N: Node> Worker<N> {
    /// Records the keys that a read-only command has read for a CLIENT TRACKING client that may
    /// cache them. Call this after the command, because a read may delete an expired key, which
    /// clears its trackers.
    #[inline(never)]
    pub(crate) fn remember_keys(
        &mut self,
        command: &Command,
        context: &CommandContext,
        first: Option<Key>,
    ) {
        let Some(id) = context.caller.tracker else { return };
        if !command.spec.flags.contains(Flags::READONLY) {
            return;
        }
        let caches = context.caller.caches;
        if command.reads_unnamed_keys() && (caches || self.keyspace().tracking.is_broadcast(id)) {
            // A client files the reply under the command's own key, so an invalidation of a key
            // that a pattern or link names would not remove it.
            for name in command.keys() {
                let key = self.keyspace().hasher.key(name);
                self.keyspace_mut().tracking.forbid_caching(&key, id);
            }
            return;
        }
        if !caches {
            return;
        }
        match first {
            Some(key) if command.spec.only_key().is_some() => {
                self.keyspace_mut().tracking.remember(&key, id)
            }
            _ => command.keys().for_each(|name| {
                let key = self.keyspace().hasher.key(name);
                self.keyspace_mut().tracking.remember(&key, id)
            }),
        }
    }
}

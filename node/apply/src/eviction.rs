//! Eviction on a replica (`replica-ignore-maxmemory no`).
//!
//! The replica evicts by its own policy. The deletions reach tracking clients and keyspace
//! notifications, but not the log, which stays identical to the primary's. So they reach neither
//! sub-replicas nor the AOF, and a promotion treats them like the writes of a writable replica.
//!
//! A replicated command can fail because its key was evicted (RENAME, LSET, XCLAIM). That is
//! expected, so `propagation-error-behavior` does not apply.

use ringfort_commands::table::{Command, Flags};
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_core::keyspace::view::MaxmemoryPolicy;
use ringfort_engine::CommandContext;

use crate::Context;
use crate::history::History;

/// Records that this replica has evicted keys. Call this before their stripes are unlocked.
pub fn note_replica_eviction(history: &History) {
    if history.note_eviction() {
        ringfort_server::notice!(
            "This replica is over maxmemory and evicts keys that its primary still has \
             (replica-ignore-maxmemory no)"
        );
    }
}

/// Whether eviction may have removed keys that the primary has. The configuration counts too,
/// because an earlier process may have evicted them and then written the RDB or AOF base.
pub(crate) fn may_lack_keys(cx: &impl Context) -> bool {
    is_evicting_replica(cx) || cx.history().has_evicted()
}

/// Evicts the keys of a replicated write that has failed, while their stripes are still locked
/// for it. The write succeeded on the primary, so a key that it should have changed is stale,
/// like the destination of a RENAME whose source was evicted.
pub(crate) fn drop_keys_of_failed(
    cx: &mut impl Context,
    command: &Command,
    context: &CommandContext,
) {
    if !command.spec.flags.contains(Flags::WRITE) {
        return;
    }
    let mut has_removed = false;
    let mut keys = context.keys(cx.keyspace_mut(), None);
    for name in command.keys() {
        let key = keys.key(name);
        if keys.remove(&key) {
            keys.keyspace.stats.evicted_keys += 1;
            keys.touch(&key);
            keys.notify(&key, EventClasses::EVICTED, "evicted");
            has_removed = true;
        }
    }
    if has_removed {
        cx.history().note_eviction();
    }
}

/// Returns whether this node is a replica whose configuration lets it evict keys.
pub fn is_evicting_replica(cx: &impl Context) -> bool {
    cx.keyspace().settings.is_replica
        && !cx.config().replication.replica_ignore_maxmemory
        && !cx.is_member()
        && cx.settings().maxmemory > 0
        && cx.keyspace().settings.maxmemory_policy != MaxmemoryPolicy::NoEviction
}

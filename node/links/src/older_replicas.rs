//! Tells the workers whether a replica may lack the commands for the TTLs of hash fields.
//!
//! Such a replica discards a whole transaction that has one, and still acknowledges it. So the
//! handlers propagate other forms, from which it loses only the TTL. Those are slower, so they are
//! used only while such a replica is connected, also further down a chain, or could still continue
//! from the backlog. They guard the TTLs with EVAL, so a fleet without that command cannot use them.
//!
//! Also warns of stream writes that a replica of another product cannot apply exactly.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::table::lookup;
use ringfort_config::RdbCompat;
use ringfort_replication::primary::readable_versions;

use crate::link::acknowledge_sync;
use crate::{Context, Replica, ReplicaSession};

/// Returns whether the replica of `session` is not known to have field TTLs.
pub fn may_lack_field_ttls(cx: &impl Context, session: &ReplicaSession) -> bool {
    // Tools that only read the snapshot or the stream do not announce `psync2`, or ask for no
    // stream.
    if !session.capabilities.psync2 || session.rdb_only {
        return false;
    }
    let compat = cx.config().persistence.rdb_compat;
    let configured = (compat != RdbCompat::Auto).then(|| compat.newer_versions());
    // `rdb-compat 9` limits only the snapshots of newer replicas.
    let configured = configured.filter(|versions| !versions.is_empty());
    readable_versions(session.version, session.capabilities, configured).is_empty()
}

/// Recomputes whether this worker's handlers must propagate the forms for older replicas.
pub fn update(cx: &mut impl Context) {
    let shared = &cx.replication().shared;
    let log = &shared.history.log;
    let is_connected = shared.replicas().iter().any(|replica| needs_older_forms(replica));
    let left_at = shared.older_replica_left_at.load(Relaxed);
    let may_return = log.is_active() && (log.first()..=log.written_end()).contains(&left_at);
    let has_older_replica = (is_connected || may_return) && may_guard(cx);
    let had_older_replica = shared.has_older_replica.swap(has_older_replica, Relaxed);
    if has_older_replica && !had_older_replica {
        ringfort_server::warning!(
            "A replica may lack hash field TTLs, so they are replicated inside EVAL. Every replica \
             needs that command. If one has renamed or disabled it, set repl-guard-field-ttls to \
             no on the primary"
        );
    }
    cx.keyspace_mut().settings.has_replica_without_field_ttls = has_older_replica;
}

/// Returns whether the forms for older replicas are allowed.
pub fn may_guard(cx: &impl Context) -> bool {
    cx.config().replication.repl_guard_field_ttls && !is_eval_renamed(cx)
}

/// Nodes usually share their `rename-command` directives, so the replicas then lack EVAL too.
fn is_eval_renamed(cx: &impl Context) -> bool {
    let Some(renames) = &cx.config().renames else { return false };
    lookup(b"eval").is_some_and(|eval| renames.hides(eval))
}

fn needs_older_forms(replica: &Replica) -> bool {
    replica.may_lack_field_ttls || replica.has_older_replica.load(Relaxed)
}

/// Tells all workers, and this node's own primary, of a replica that may lack field TTLs.
pub fn note_arrived<C: Context>(cx: &mut C) {
    if cx.config().replication.repl_guard_field_ttls && is_eval_renamed(cx) {
        ringfort_server::warning!(
            "A replica may lack hash field TTLs, and EVAL is renamed or disabled, so that replica \
             may lose the writes and transactions that set such TTLs. Upgrade it, or allow EVAL"
        );
    }
    // This worker may run a command before it gets the message below, so it is updated at once.
    update(cx);
    cx.post_all(|cx: &mut C| {
        update(cx);
        acknowledge_sync(cx);
    });
}

/// Handles an acknowledgement of `replica`, which says whether it has an older sub-replica.
pub fn note_report(cx: &mut impl Context, replica: &Replica, has_older_replica: bool) {
    if replica.has_older_replica.load(Relaxed) != has_older_replica {
        replica.has_older_replica.store(has_older_replica, Relaxed);
        if has_older_replica {
            note_arrived(cx);
        }
    }
}

/// Handles the end of a connection, before its `replica` leaves the list of replicas.
pub fn note_left(cx: &impl Context, replica: &Replica) {
    if needs_older_forms(replica) {
        let end = cx.history().log.written_end();
        cx.replication().shared.older_replica_left_at.store(end, Relaxed);
    }
}

/// Returns whether the replica of `session` applies the stream, but does not announce the
/// capability with which Ringfort recognizes a propagated XNACK.
pub fn is_other_product(session: &ReplicaSession) -> bool {
    session.capabilities.psync2 && !session.rdb_only && !session.capabilities.rdb_14
}

/// Warns, once per connection, of replicas whose streams differ after this worker's recent writes.
///
/// Propagating XNACK itself would be exact on Redis 8.8. But Redis announces no version, and an
/// older server would discard the whole transaction around that command.
pub fn warn_of_inexact_streams(cx: &mut impl Context) {
    let writes = std::mem::take(&mut cx.keyspace_mut().stats.inexact_stream_writes);
    if writes == 0 {
        return;
    }
    let replicas = cx.replication().shared.replicas().to_vec();
    for replica in replicas {
        if replica.awaits_stream_warning.swap(false, Relaxed) {
            ringfort_server::warning!(
                "Replica {} cannot apply XNACK or a trim with ACKED exactly, so the owners of its \
                 pending entries or its max-deleted-entry-id may differ. Prefer a Ringfort replica \
                 in a failover",
                replica.name()
            );
        }
    }
}

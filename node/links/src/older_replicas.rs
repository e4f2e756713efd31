//! Tells the workers whether a replica may lack the commands for the TTLs of hash fields.
//!
//! Such a replica discards a whole transaction that has one, and still acknowledges it. The
//! handlers then propagate forms of which it loses only the TTL. Those are slower,
//! so they are used only while such a replica is connected, or could still continue from the
//! backlog.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_config::RdbCompat;
use ringfort_replication::primary::readable_versions;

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

/// Updates this worker's setting.
pub fn update(cx: &mut impl Context) {
    let shared = &cx.replication().shared;
    let log = &shared.history.log;
    let is_connected = shared.replicas().iter().any(|replica| replica.may_lack_field_ttls);
    let left_at = shared.older_replica_left_at.load(Relaxed);
    let may_return = log.is_active() && (log.first()..=log.written_end()).contains(&left_at);
    cx.keyspace_mut().settings.has_replica_without_field_ttls = is_connected || may_return;
}

/// Handles the end of a connection, before its `replica` leaves the list of replicas.
pub fn note_left(cx: &impl Context, replica: &Replica) {
    if replica.may_lack_field_ttls {
        let end = cx.history().log.written_end();
        cx.replication().shared.older_replica_left_at.store(end, Relaxed);
    }
}

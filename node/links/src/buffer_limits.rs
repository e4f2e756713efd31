//! Limits on the buffers of snapshots and of lagging replicas.
//!
//! They do not count against `maxmemory`, because evicting for them would make them grow. So a node
//! with `maxmemory` aborts a transfer whose buffers outgrow the replica's output limit or the
//! container's memory limit.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_config::cgroup;
use ringfort_engine::Ledger;
use ringfort_persistence::snapshot;
use ringfort_server::holds::Actions;

use crate::serve::drop_replica;
use crate::{Context, ReplicaStage, transfers};

/// The part of a container's memory limit that is set aside for resident memory outside
/// allocations: code, stacks and the allocators' free pages.
const RESERVE_BYTES: u64 = 16 << 20;

/// In addition, the counted memory divided by this is set aside.
const RESERVE_DIVISOR: u64 = 16;

/// The minimum memory allowed for snapshot and replica buffers, so that a transfer can complete in
/// a container with little memory to spare.
const ROOM_BYTES_MIN: u64 = 8 << 20;

/// Returns the memory that a container's limit leaves for what does not count against `maxmemory`,
/// given the bytes that do.
pub fn room_bytes(container_bytes: u64, counted_bytes: u64) -> u64 {
    let needed = counted_bytes + counted_bytes / RESERVE_DIVISOR + RESERVE_BYTES;
    container_bytes.saturating_sub(needed).max(ROOM_BYTES_MIN)
}

/// Returns how many bytes of old values, buffered for a full sync's snapshot, count against the
/// output limit of a replica that is `log_bytes` behind in the log. The result is at most
/// `log_bytes`, and 0 without `maxmemory`.
///
/// A deleted value that waits to be sent takes no additional memory until new values take its
/// place, and those pass through the log. So a mass deletion does not end a sync.
pub fn snapshot_bytes_for(cx: &impl Context, stage: ReplicaStage, log_bytes: usize) -> usize {
    if cx.settings().maxmemory == 0 || stage != ReplicaStage::Receiving {
        return 0;
    }
    let workers = cx.counters().iter();
    log_bytes.min(workers.map(|worker| worker.handed_over_bytes.load(Relaxed)).sum())
}

/// Aborts the running snapshot or disconnects lagging replicas if their buffers would exceed
/// the container's memory limit.
pub fn limit_buffers_to_container(cx: &mut impl Context, ledger: &Ledger) {
    /// The minimum time between two interventions of one worker.
    const RETRY_MS: u64 = 20;
    let Some(container_bytes) = cgroup::memory_limit() else { return };
    let counted_bytes = ledger.counted_bytes();
    let retained_bytes = cx.snapshot_bytes(ledger);
    let lagging_log_bytes = ledger.lagging_log;
    let room = room_bytes(container_bytes, counted_bytes);
    let now_ms = cx.now().mono_ms();
    // If the counted memory alone exceeds the limit and the node still runs, the container has
    // swap. The limit is then no reason to abort anything.
    if retained_bytes + lagging_log_bytes <= room
        || counted_bytes > container_bytes
        || now_ms < cx.replication().buffers_limited_ms + RETRY_MS
    {
        return;
    }
    cx.replication_mut().buffers_limited_ms = now_ms;
    if lagging_log_bytes >= room / 2 {
        cx.post_all(move |cx| close_lagging_replicas(cx, room / 2));
        let log_end = cx.history().log.end();
        for transfer in transfers::suspended(cx) {
            if transfer.held_log_bytes(log_end) >= room / 2 {
                transfers::cancel_because(cx, &transfer, "the container is short of memory");
            }
        }
    }
    // While writes are paused, as for the save of a shutdown, a snapshot's buffers cannot grow.
    let is_growing = retained_bytes >= room / 2 && !cx.holds().forbid(Actions::CHANGE);
    // A cache may lose any key anyway, so it is better off without a snapshot than without writes.
    let is_cache = cx.keyspace().settings.maxmemory_policy.may_evict_any_key();
    let abort = if is_cache { snapshot::abort_without_stopping_writes } else { snapshot::abort };
    if is_growing && abort(cx) {
        ringfort_server::warning!(
            "Aborting the snapshot: its buffers ({} bytes) no longer fit the container's memory limit \
             ({container_bytes} bytes). Lower maxmemory or raise the limit.",
            retained_bytes + lagging_log_bytes
        );
    }
}

fn close_lagging_replicas(cx: &mut impl Context, bytes_max: u64) {
    let log_end = cx.history().log.end();
    let mut lagging = Vec::new();
    for (index, connection) in cx.server().connections().iter() {
        let Some(session) = connection.kind().replica() else { continue };
        let Some(replica) = &session.shared else { continue };
        let bytes = session.limited_bytes(log_end);
        if bytes >= bytes_max {
            lagging.push((index, replica.name(), bytes));
        }
    }
    for (index, name, bytes) in lagging {
        ringfort_server::event!(
            Sync,
            Warning,
            "Disconnecting replica {name}: its {bytes} bytes of lag no longer fit the container's \
             memory limit. Lower maxmemory or raise the limit."
        );
        drop_replica(cx, index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_room_is_the_remaining_memory_with_a_minimum() {
        const MB: u64 = 1 << 20;
        assert_eq!(room_bytes(256 * MB, 192 * MB), 36 * MB);
        assert_eq!(room_bytes(256 * MB, 250 * MB), ROOM_BYTES_MIN);
    }
}

//! Keeps queries and cursors from taking the memory of the keys.
//!
//! No key is evicted for a long query. It has a budget of its own, and fails beyond that.
//!
//! A cursor's rows and snapshot count against `maxmemory`. Evicting a document that a snapshot has
//! frees nothing, so eviction would go on until the node is empty. The cursor is closed instead.

use std::sync::Arc;

use ringfort_config::cgroup;
use ringfort_links::buffer_limits::room_bytes;
use ringfort_queries::Queries;
use ringfort_store::ReleasedBytes;

use crate::worker::Worker;

/// The queries, and also the cursors, may take this part of `maxmemory`, once less than that is free.
const SHARE_DIVISOR: u64 = 8;

/// Returns how many bytes all running queries may take together, if there is a limit.
pub fn limit_of_queries(worker: &Worker) -> Option<u64> {
    let maxmemory = worker.settings().maxmemory;
    if maxmemory == 0 {
        return None;
    }
    let free_bytes = maxmemory.saturating_sub(worker.counted_memory_bytes());
    let container_room = cgroup::memory_limit().map(|limit| room_bytes(limit, maxmemory));
    let share_bytes = (maxmemory / SHARE_DIVISOR).min(container_room.unwrap_or(u64::MAX));
    Some(free_bytes.max(share_bytes))
}

/// Closes the largest cursors if they keep too much memory on a node that is nearly full.
pub fn close_large_cursors(worker: &mut Worker) {
    let maxmemory = worker.settings().maxmemory;
    let share_bytes = maxmemory / SHARE_DIVISOR;
    let cursors = &worker.node().shared.queries.cursors;
    if maxmemory == 0
        || cursors.memory_bytes() <= share_bytes as usize
        || worker.counted_memory_bytes() < maxmemory - share_bytes
    {
        return;
    }
    let closed = cursors.take_largest(share_bytes as usize);
    let mut largest_bytes = 0;
    for cursor in &closed {
        let bytes = cursor.memory_bytes();
        largest_bytes = largest_bytes.max(bytes);
        ringfort_server::warning!(
            "Closed a cursor of the index {:?}, because it kept about {bytes} bytes, and the node \
             is at 'maxmemory'",
            cursor.definition.name
        );
    }
    // Eviction must not continue while they are freed. Their snapshots may share all documents.
    let mut released = ReleasedBytes::default();
    released.add(largest_bytes);
    let retaining = Arc::clone(&worker.memory_use().jobs);
    Queries::free(worker, (closed, released, retaining));
}

//! The memory budget of queries and cursors.
//!
//! No key is evicted for them. Together they may take the memory that `maxmemory` leaves free, or a
//! share of it on a full node. Beyond that, a query fails and the largest cursors are closed.

use ringfort_config::cgroup;
use ringfort_links::buffer_limits::room_bytes;
use ringfort_queries::Queries;

use crate::worker::Worker;

/// Returns the budget of a full node: an eighth of `maxmemory`, if the container has room for that.
fn smallest_budget_bytes(maxmemory: u64) -> u64 {
    let container_room = cgroup::memory_limit().map(|limit| room_bytes(limit, maxmemory));
    (maxmemory / 8).min(container_room.unwrap_or(u64::MAX))
}

/// Returns the budget, if the node has a limit.
fn budget_bytes(worker: &Worker) -> Option<u64> {
    let maxmemory = worker.settings().maxmemory;
    if maxmemory == 0 {
        return None;
    }
    let free_bytes = maxmemory.saturating_sub(worker.counted_memory_bytes());
    Some(free_bytes.max(smallest_budget_bytes(maxmemory)))
}

/// Returns how many bytes all running queries may take together, if there is a limit.
pub fn limit_of_queries(worker: &Worker) -> Option<u64> {
    let budget_bytes = budget_bytes(worker)?;
    let cursor_bytes = worker.node().shared.queries.cursors.memory_bytes();
    Some(budget_bytes.saturating_sub(cursor_bytes as u64))
}

/// Closes the largest cursors while all together exceed the budget.
pub fn close_large_cursors(worker: &mut Worker) {
    let cursors = &worker.node().shared.queries.cursors;
    let cursor_bytes = cursors.memory_bytes() as u64;
    // This runs after writes, and is cheaper than reading the ledger.
    if cursor_bytes <= smallest_budget_bytes(worker.settings().maxmemory) {
        return;
    }
    let Some(budget_bytes) = budget_bytes(worker).filter(|bytes| cursor_bytes > *bytes) else {
        return;
    };
    let closed = cursors.take_largest(budget_bytes as usize);
    for cursor in &closed {
        ringfort_server::warning!(
            "Closed a cursor of the index {:?}, because it kept about {} bytes, and the node is at \
             'maxmemory'",
            cursor.definition.name,
            cursor.memory_bytes()
        );
    }
    Queries::free(worker, closed);
}

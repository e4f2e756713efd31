//! INFO's `used_memory`, without the memory that the INFO command needs for itself.
//!
//! Its task, summaries and text take some 20 KB. Counting them would show a full cache as being
//! over `maxmemory`, and a limit derived from `used_memory` would be off by as much.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_heap::thread_bytes;
use ringfort_server::Client;
use ringfort_server::tasks::on_all_workers;

use crate::worker::Worker;

/// Returns the node's used memory in bytes, excluding the INFO task. Call this first: it relies on
/// the value that the worker published just before allocating the task.
pub async fn before_task(client: &Client<Worker>) -> u64 {
    let own_bytes = {
        let borrowed = client.worker.borrow();
        let server = borrowed.server();
        if client.inside {
            // The transaction's earlier commands ran in the same task.
            server.publish_memory();
        }
        server.shared().workers[server.id()].memory_bytes.load(Relaxed)
    };
    // A worker that has just started, or is in a long iteration, has published a stale figure.
    on_all_workers(&client.worker, |worker| worker.server().publish_memory()).await;
    let growth = thread_bytes() as i64 - own_bytes;
    client.worker.borrow().memory_bytes().saturating_add_signed(-growth)
}

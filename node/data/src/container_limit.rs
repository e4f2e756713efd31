//! Follows the memory limit of a container that is resized while the node runs. The kernel would
//! kill a node whose `maxmemory` stays a percentage of an earlier, larger limit.

use ringfort_config::{SetContext, cgroup};
use ringfort_server::facts;
use ringfort_server::tasks::{blocking, sleep_ms};

use crate::worker::WorkerHandle;
use crate::{maxmemory_warnings, settings};

const PERIOD_MS: u64 = 2000;

/// Runs on worker 0 for the life of the process.
pub async fn follow(worker: WorkerHandle) {
    let mut previous = cgroup::memory_limit();
    loop {
        sleep_ms(&worker, PERIOD_MS).await;
        // Most nodes without a limit never get one, and need not start a thread to look for it.
        let has_percentage = worker.borrow().node().config.memory.maxmemory.percent().is_some();
        if cgroup::memory_limit().is_none() && !has_percentage {
            continue;
        }
        // A file that cannot be read, as at the limit of open files, looks like no limit or like an
        // ancestor's. So a limit is never dropped, and a new one must be seen twice.
        let Ok(Some(bytes)) = blocking(&worker, cgroup::read_memory_limit).await else { continue };
        if previous.replace(bytes) == Some(bytes) && cgroup::memory_limit() != Some(bytes) {
            ringfort_server::notice!("The container's memory limit is now {bytes} bytes");
            cgroup::set_memory_limit(bytes);
            update_maxmemory(&worker).await;
            maxmemory_warnings::warn_about_setting(&worker.borrow());
        }
    }
}

/// Computes `maxmemory` again if it is a percentage.
async fn update_maxmemory(worker: &WorkerHandle) {
    let fact = worker.borrow().node().shared.config.clone();
    let turn = facts::begin(&fact).await;
    let old = turn.current();
    let Some(percent) = old.memory.maxmemory.percent() else { return };
    let context = SetContext { local_client: true, loading: false };
    let Ok(change) = old.prepare(&[("maxmemory", format!("{percent}%"))], context) else { return };
    turn.put(worker, change.config, settings::configure).await;
    drop(turn);
    ringfort_server::enforce_client_limit(worker).await;
    worker.borrow_mut().enforce_maxmemory();
}

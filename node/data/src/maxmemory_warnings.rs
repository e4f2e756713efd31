//! Warnings about a `maxmemory` that is too small for the node or too large for its container.

use ringfort_config::cgroup;
use ringfort_server::tasks::tasks_on_all_workers;

use crate::worker::{Worker, WorkerHandle};

/// The fixed part of the margin that a container or machine must have above `maxmemory`: resident
/// memory may reach 1.1 times `maxmemory` plus this much, and the workers' share.
const RSS_OVERHEAD_BYTES: u64 = 16 << 20;
const RSS_BYTES_PER_WORKER: u64 = 400 << 10;

/// The memory that `maxmemory` must leave for a few connections and for the tables of the first
/// keys. With less, a warning is logged.
const FIRST_KEYS_BYTES: u64 = 512 << 10;

/// Logs a warning if `maxmemory` is unsuitable or already exceeded. Call this after loading the
/// dataset.
pub async fn warn_at_startup(worker: &WorkerHandle) {
    if worker.borrow().settings().maxmemory > 0 {
        // A worker has published its startup memory by the time it runs a task.
        tasks_on_all_workers(worker, async |_| ()).await;
    }
    let worker = worker.borrow();
    if !warn_about_setting(&worker) && worker.settings().maxmemory > 0 && worker.is_over_memory() {
        ringfort_server::warning!(
            "maxmemory is {} bytes, and the node uses {} after loading its data: keys will be \
             evicted or writes refused, according to maxmemory-policy",
            worker.settings().maxmemory,
            worker.counted_memory_bytes()
        );
    }
}

/// Logs a warning if `maxmemory` does not fit the container or machine, is unset in a container, or
/// is too small for the node's own overhead. Returns true only in the last case.
pub fn warn_about_setting(worker: &Worker) -> bool {
    let maxmemory = worker.settings().maxmemory;
    let (limit, available) = (cgroup::memory_limit(), cgroup::available_memory_bytes());
    let workers = worker.server().workers();
    let tier_bytes = worker.node().config.tier.buffer_bytes_max();
    if let Some(warning) = out_of_memory_risk(maxmemory, workers, tier_bytes, limit, available) {
        ringfort_server::warning!("{warning}");
    }
    let (overhead, backlog) = (overhead_bytes(worker), backlog_bytes(worker));
    let is_too_small = (1..overhead + backlog).contains(&maxmemory);
    if is_too_small {
        let backlog = match backlog {
            0 => String::new(),
            bytes => format!(", and {bytes} for repl-backlog-size"),
        };
        ringfort_server::warning!(
            "maxmemory is {maxmemory} bytes, which leaves little or no room for keys: under load \
             the node needs about {overhead} bytes for itself with {workers} worker(s){backlog}. Writes \
             may fail with OOM. Raise maxmemory or lower 'workers'"
        );
    }
    is_too_small
}

/// Estimates the bytes that count against `maxmemory` on a busy node without keys: startup memory,
/// network buffers and a small margin.
fn overhead_bytes(worker: &Worker) -> u64 {
    let workers = worker.server().workers();
    // Each worker has receive buffers and spare output buffers.
    let buffer_bytes =
        worker.server().settings().buffer_limit_bytes(workers).unwrap_or(0) * 2 * workers;
    worker.shared().server.startup_bytes() + buffer_bytes as u64 + FIRST_KEYS_BYTES
}

/// Returns the configured `repl-backlog-size` if the node is known to keep a replication backlog,
/// and otherwise 0.
fn backlog_bytes(worker: &Worker) -> u64 {
    let config = &worker.node().config;
    let keeps_log = config.persistence.appendonly
        || config.replication.replicaof.0.is_some()
        || worker.node().shared.history.log.memory_bytes() > 0;
    if keeps_log { config.replication.repl_backlog_size_bytes as u64 } else { 0 }
}

/// Returns a warning if the kernel may kill the node for lack of memory. `available` is the smaller
/// of the container's `limit` and the machine's RAM.
fn out_of_memory_risk(
    maxmemory: u64,
    workers: usize,
    tier_bytes: u64,
    limit: Option<u64>,
    available: u64,
) -> Option<String> {
    let overhead = RSS_OVERHEAD_BYTES + workers as u64 * RSS_BYTES_PER_WORKER + tier_bytes;
    let safe = available.saturating_sub(overhead) / 11 * 10;
    let bound = match limit == Some(available) {
        true => format!("the container's memory limit of {available} bytes"),
        false => format!("the machine's RAM of {available} bytes"),
    };
    let advice = match safe * 100 / available.max(1) {
        0 => "Provide more memory".to_owned(),
        percent => format!("Set maxmemory to at most {safe} bytes or {percent}%"),
    };
    let tier = match tier_bytes {
        0 => String::new(),
        bytes => format!(" and {bytes} bytes for the tier"),
    };
    match maxmemory {
        0 => limit.map(|_| {
            format!(
                "maxmemory is not set: the kernel will kill the node when it reaches {bound}. \
                 {advice}"
            )
        }),
        _ => (maxmemory > safe).then(|| {
            format!(
                "maxmemory of {maxmemory} bytes does not fit in {bound}: resident memory can reach \
                 1.1 times maxmemory plus 16 MB and 0.4 MB per worker{tier}, and the kernel may kill \
                 the node. {advice}"
            )
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    #[track_caller]
    fn check(maxmemory: u64, limit: Option<u64>, expected: &[&str]) {
        let available = limit.unwrap_or(u64::MAX).min(1024 * MB);
        let warning = out_of_memory_risk(maxmemory, 1, 0, limit, available).unwrap_or_default();
        assert_eq!(warning.is_empty(), expected.is_empty(), "{warning}");
        assert!(expected.iter().all(|part| warning.contains(part)), "{warning}");
    }

    #[test]
    fn an_unset_maxmemory_is_reported_only_in_a_container() {
        check(0, None, &[]);
        check(0, Some(256 * MB), &["is not set", "limit of 268435456 bytes", "or 85%"]);
        check(0, Some(8 * MB), &["is not set", "Provide more memory"]);
    }

    #[test]
    fn each_worker_needs_room() {
        let warns = |workers| out_of_memory_risk(192 * MB, workers, 0, None, 256 * MB).is_some();
        assert_eq!([64, 96].map(warns), [false, true]);
    }

    #[test]
    fn maxmemory_must_leave_a_tenth_and_16_mb() {
        let enough = Some(126 * MB + RSS_BYTES_PER_WORKER);
        check(100 * MB, enough, &[]);
        check(100 * MB + 1, enough, &["does not fit in the container's", "104857600 bytes"]);
        check(u64::MAX, Some(126 * MB), &["does not fit"]);
        check(900 * MB, None, &[]);
        check(1000 * MB, None, &["does not fit in the machine's RAM"]);
        check(1000 * MB, Some(4096 * MB), &["does not fit in the machine's RAM"]);
    }
}

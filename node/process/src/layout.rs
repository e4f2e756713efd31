//! Chooses the number of workers and the CPUs to pin them to.

use std::io;

use ringfort_config::cgroup;

use super::pinning::PinnedCpus;
use super::topology;

/// The most workers that are chosen automatically. A data node supports no more.
pub const DEFAULT_WORKERS_MAX: usize = 256;

/// The number of workers and their placement on CPUs.
#[derive(Debug)]
pub struct WorkerLayout {
    pub workers: usize,
    /// The CPU that each worker is pinned to. Empty if the workers are not pinned.
    pub pinned: PinnedCpus,
    /// Whether there are more workers than usable CPUs, so that a spinning worker would delay
    /// another.
    pub is_crowded: bool,
    /// A log message that explains an automatic worker count or warns about the configured one.
    pub remark: Option<String>,
}

/// Chooses the number of workers and reserves CPUs to pin them to, given the CPUs and cgroup CPU
/// quota available to the process. `configured` is the requested number of workers, or 0 for
/// automatic.
///
/// Fails if the CPUs cannot be counted.
pub fn choose(configured: usize) -> io::Result<WorkerLayout> {
    // The affinity mask holds 1,024 CPUs. A larger machine rejects it, and gets unpinned workers.
    let cpus = ringfort_net::cpu::allowed_cpus().unwrap_or_default();
    let count = match cpus.len() {
        0 => std::thread::available_parallelism()?.get(),
        count => count,
    };
    let quota = cgroup::cpu_quota().filter(|quota| *quota < count as f64);
    let (workers, remark) = worker_count(configured, count, quota);
    // Do not pin a single worker: it could not move away from other processes on its CPU. The same
    // applies under a CPU quota, which implies that the machine is shared.
    let pinned = match quota {
        None if workers > 1 => {
            PinnedCpus::take(workers, &topology::best_first(topology::SYSFS.as_ref(), &cpus))
        }
        _ => PinnedCpus::default(),
    };
    let is_crowded = workers as f64 > quota.unwrap_or(count as f64);
    Ok(WorkerLayout { workers, pinned, is_crowded, remark })
}

/// Returns the number of workers and an optional log message about it. `quota` is the cgroup CPU
/// quota in CPUs, if it is less than `cpus`.
///
/// Measured on two CPUs shared with the load generator, a request costs 1.1 to 1.5 times as much
/// CPU with two workers as with one, mostly because batches are smaller. With four or more CPUs the
/// default is several workers, and a quarter of the CPUs is left for interrupts, file I/O and other
/// processes.
///
/// Workers beyond the quota's whole CPUs are all throttled together when it runs out. With half a
/// CPU, twelve workers served less than half as many requests as one.
fn worker_count(configured: usize, cpus: usize, quota: Option<f64>) -> (usize, Option<String>) {
    let usable = quota.map_or(cpus, |quota| (quota as usize).max(1));
    let (workers, reason) = match (configured, usable) {
        (0, ..4) => (1, "one worker is fastest on fewer than 4 CPUs"),
        (0, _) if usable - usable / 4 > DEFAULT_WORKERS_MAX => {
            (DEFAULT_WORKERS_MAX, "this is the maximum")
        }
        (0, _) => (usable - usable / 4, "a quarter of the CPUs is left for the system"),
        (workers, _) => {
            let remark = quota.filter(|quota| workers > 1 && workers as f64 > *quota).map(|quota| {
                format!(
                    "The cgroup CPU quota is {quota:.2} CPUs: fewer than {workers} workers would be faster"
                )
            });
            return (workers, remark);
        }
    };
    let quota = quota.map(|quota| format!("the cgroup CPU quota is {quota:.2} CPUs, and "));
    let quota = quota.unwrap_or_default();
    let remark = format!("Worker count chosen automatically: {quota}{reason} (see 'workers')");
    (workers, Some(remark))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_count_is_configured_or_derived_from_cpus_and_quota() {
        let check = |configured, cpus, quota, expected| {
            let (workers, remark) = worker_count(configured, cpus, quota);
            assert_eq!(workers, expected, "{cpus} CPUs, {quota:?}");
            assert!(remark.is_some() || configured > 0);
        };
        check(0, 1, None, 1);
        check(0, 3, None, 1);
        check(0, 4, None, 3);
        check(0, 8, None, 6);
        check(0, 64, None, 48);
        // Regression: the automatic count never exceeds what a data node supports.
        check(0, 340, None, 255);
        check(0, 342, None, 256);
        check(0, 1024, Some(512.0), 256);
        check(2, 2, None, 2);
        check(3, 2, None, 3);
        // Regression: the automatic count follows the container's quota, not the machine's CPUs.
        check(0, 16, Some(0.5), 1);
        check(0, 16, Some(3.9), 1);
        check(0, 16, Some(8.0), 6);
        check(12, 16, Some(0.5), 12);
    }

    #[test]
    fn more_workers_than_the_quota_allows_are_reported() {
        let remark = |configured, quota| worker_count(configured, 16, quota).1;
        assert!(remark(12, Some(0.5)).unwrap().contains("0.50 CPUs"));
        assert!(remark(0, Some(0.5)).unwrap().contains("0.50 CPUs"));
        assert_eq!(remark(12, None), None);
        assert_eq!(remark(1, Some(0.5)), None, "one worker is the minimum");
    }
}

//! How many shards the node has, and on which CPUs.

use std::io;

use super::pinning::Pinned;
use crate::cgroup;

/// Where the cores run.
#[derive(Debug)]
pub struct Layout {
    pub shards: usize,
    /// One CPU for each core, to which it is pinned; or none: they run wherever there is room.
    pub pinned: Pinned,
    /// The cores cannot all run at once: one that spins would keep another from running.
    pub is_crowded: bool,
    /// Why there are so many shards, where nobody said how many, or what is wrong with the number.
    pub remark: Option<String>,
}

/// For this machine and what the process may use of it. `configured`: shards that were asked for, 0 if none were.
///
/// Errors: the system does not say which CPUs the process may use.
pub fn choose(configured: usize) -> io::Result<Layout> {
    let cpus = ringfort_net::cpu::allowed_cpus()?;
    let quota = cgroup::cpu_quota().filter(|quota| *quota < cpus.len() as f64);
    let (shards, remark) = shards(configured, cpus.len(), quota);
    // A core alone goes where there is room, like any other process: pinned, it would share its CPU with whoever comes. So
    // would cores with a quota, which is there because others have the rest of the machine.
    let pinned = match quota {
        None if shards > 1 => Pinned::take(shards, &cpus),
        _ => Pinned::default(),
    };
    let is_crowded = shards as f64 > quota.unwrap_or(cpus.len() as f64);
    Ok(Layout { shards, pinned, is_crowded, remark })
}

/// The number of shards, and what is to be said about it. `quota`: CPUs' worth of time that the process may use, if that is
/// less than its `cpus`.
///
/// Measured on two CPUs shared with the load: a request costs two shards 1.1 to 1.5 times the CPU that it costs one, mostly because
/// each finds fewer of them at a time. From four CPUs on several shards win all the same, and a
/// quarter of the CPUs is left for interrupts, files and whoever else runs there.
///
/// More shards than a quota has whole CPUs are stopped together when it is used up: with half a CPU twelve shards served
/// less than half as many requests as one.
fn shards(configured: usize, cpus: usize, quota: Option<f64>) -> (usize, Option<String>) {
    let usable = quota.map_or(cpus, |quota| (quota as usize).max(1));
    let (shards, reason) = match (configured, usable) {
        (0, ..4) => (1, "with fewer than 4 CPUs one is faster than several"),
        (0, _) => (usable - usable / 4, "a quarter of the CPUs is left to the system"),
        (shards, _) => {
            let remark = quota.filter(|quota| shards > 1 && shards as f64 > *quota).map(|quota| {
                format!(
                    "The CPU quota of this process's cgroup is {quota:.2} CPUs: fewer shards than {shards} would be faster"
                )
            });
            return (shards, remark);
        }
    };
    let quota = quota.map(|quota| format!("its cgroup's CPU quota is {quota:.2} CPUs, and "));
    let quota = quota.unwrap_or_default();
    let remark =
        format!("The number of shards was left to the node: {quota}{reason} (see 'shards')");
    (shards, Some(remark))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_are_as_many_as_pay_or_as_configured() {
        let check = |configured, cpus, quota, expected| {
            let (shards, remark) = shards(configured, cpus, quota);
            assert_eq!(shards, expected, "{cpus} CPUs, {quota:?}");
            assert!(remark.is_some() || configured > 0);
        };
        check(0, 1, None, 1);
        check(0, 3, None, 1);
        check(0, 4, None, 3);
        check(0, 8, None, 6);
        check(0, 64, None, 48);
        check(2, 2, None, 2);
        check(3, 2, None, 3);
        // Shards were as many as the machine has CPUs for, whatever a container may use of them.
        check(0, 16, Some(0.5), 1);
        check(0, 16, Some(3.9), 1);
        check(0, 16, Some(8.0), 6);
        check(12, 16, Some(0.5), 12);
    }

    #[test]
    fn more_shards_than_a_quota_carries_are_remarked_upon() {
        let remark = |configured, quota| shards(configured, 16, quota).1;
        assert!(remark(12, Some(0.5)).unwrap().contains("0.50 CPUs"));
        assert!(remark(0, Some(0.5)).unwrap().contains("0.50 CPUs"));
        assert_eq!(remark(12, None), None);
        assert_eq!(remark(1, Some(0.5)), None, "there are no fewer");
    }
}

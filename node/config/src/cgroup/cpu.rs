//! The CPU quota.
//!
//! Sources: the kernel's cgroup-v2.rst (`cpu.max`) and scheduler/sched-bwc.rst (`cpu.cfs_quota_us`,
//! `cpu.cfs_period_us`).

use std::path::Path;

use super::hierarchy::{Cgroup, CgroupVersion, applicable_cgroups};

/// Returns the cgroup CPU quota of the process in CPUs, or `None` if no quota is visible.
pub fn cpu_quota() -> Option<f64> {
    read(Path::new("/"))
}

fn read(root: &Path) -> Option<f64> {
    applicable_cgroups(root, "cpu").iter().filter_map(quota_of).min_by(f64::total_cmp)
}

fn quota_of(cgroup: &Cgroup) -> Option<f64> {
    // Without a limit the quota is "max" or -1.
    let microseconds = |text: &str| text.trim().parse::<u64>().ok().filter(|us| *us > 0);
    let ratio = |quota: &str, period: &str| {
        Some(microseconds(quota)? as f64 / microseconds(period)? as f64)
    };
    match cgroup.version {
        CgroupVersion::V1 => {
            ratio(&cgroup.read("cpu.cfs_quota_us")?, &cgroup.read("cpu.cfs_period_us")?)
        }
        CgroupVersion::V2 => {
            let max = cgroup.read("cpu.max")?;
            let (quota, period) = max.split_once(' ')?;
            ratio(quota, period)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cgroup::fixture::{V2_MOUNTS, with_files};

    #[track_caller]
    fn check(files: &[(&str, &str)], quota: Option<f64>) {
        assert_eq!(with_files(files, read), quota);
    }

    #[test]
    fn smallest_quota_of_the_cgroup_and_its_ancestors_applies() {
        let files = |middle, leaf| {
            [
                ("proc/self/cgroup", "0::/pods.slice/pod1/node\n"),
                V2_MOUNTS,
                ("sys/fs/cgroup/pods.slice/cpu.max", "800000 100000\n"),
                ("sys/fs/cgroup/pods.slice/pod1/cpu.max", middle),
                ("sys/fs/cgroup/pods.slice/pod1/node/cpu.max", leaf),
                ("sys/fs/cgroup/pods.slice/pod2/cpu.max", "1000 100000\n"),
            ]
        };
        check(&files("150000 100000\n", "max 100000\n"), Some(1.5));
        check(&files("150000 100000\n", "50000 100000\n"), Some(0.5));
        check(&files("max 100000\n", "max 100000\n"), Some(8.0));
    }

    #[test]
    fn a_container_finds_its_cgroup_at_the_mount_point() {
        let max = ("sys/fs/cgroup/cpu.max", "250000 100000\n");
        check(&[("proc/self/cgroup", "0::/\n"), V2_MOUNTS, max], Some(2.5));
        let without_namespace = [
            ("proc/self/cgroup", "5:cpuset:/docker/a1\n4:cpu,cpuacct:/docker/a1\n0::/\n"),
            (
                "proc/self/mountinfo",
                "40 32 0:33 /docker/a1 /sys/fs/cgroup/cpuset ro - cgroup cgroup rw,cpuset\n\
                 41 32 0:34 /docker/a1 /sys/fs/cgroup/cpu,cpuacct ro - cgroup cgroup rw,cpu,cpuacct\n",
            ),
            ("sys/fs/cgroup/cpu,cpuacct/cpu.cfs_quota_us", "50000\n"),
            ("sys/fs/cgroup/cpu,cpuacct/cpu.cfs_period_us", "100000\n"),
        ];
        check(&without_namespace, Some(0.5));
    }

    #[test]
    fn unlimited_or_missing_quota_is_none() {
        let unlimited = [
            ("proc/self/cgroup", "1:cpu:/\n"),
            ("proc/self/mountinfo", "41 32 0:34 / /cgroups/cpu rw - cgroup cgroup rw,cpu\n"),
            ("cgroups/cpu/cpu.cfs_quota_us", "-1\n"),
            ("cgroups/cpu/cpu.cfs_period_us", "100000\n"),
        ];
        check(&unlimited, None);
        check(&[("proc/self/cgroup", "0::/\n")], None);
    }
}

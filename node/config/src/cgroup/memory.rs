//! The memory limit: the usage at which the kernel kills the process.
//!
//! Sources: the kernel's cgroup-v2.rst (`memory.max`) and cgroup-v1/memory.rst
//! (`memory.limit_in_bytes`, `memory.stat`).

use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use ringfort_server::process::system_memory_bytes;

use super::hierarchy::{Cgroup, CgroupVersion, applicable_cgroups};

/// A cgroup memory limit of at least this many bytes means "no limit", which cgroup v1 shows as
/// `i64::MAX` rounded down to the page size.
const UNLIMITED_BYTES_MIN: u64 = 1 << 62;

/// The limit in use, or `u64::MAX` for none.
static LIMIT_BYTES: LazyLock<AtomicU64> =
    LazyLock::new(|| AtomicU64::new(read_memory_limit().unwrap_or(u64::MAX)));

/// Returns the cgroup memory limit of the process in bytes, or `None` if no limit is visible.
///
/// The first call, which startup makes, reads the cgroup files. Later calls return the cached
/// value.
pub fn memory_limit() -> Option<u64> {
    Some(LIMIT_BYTES.load(Relaxed)).filter(|bytes| *bytes != u64::MAX)
}

/// Reads the current limit from the cgroup files, which may block.
pub fn read_memory_limit() -> Option<u64> {
    read(Path::new("/"))
}

/// Replaces the cached limit after the container has been resized.
pub fn set_memory_limit(bytes: u64) {
    LIMIT_BYTES.store(bytes, Relaxed);
}

/// The container's memory limit, or the machine's RAM if that is smaller or there is no limit.
pub fn available_memory_bytes() -> u64 {
    memory_limit().unwrap_or(u64::MAX).min(system_memory_bytes())
}

fn read(root: &Path) -> Option<u64> {
    applicable_cgroups(root, "memory").iter().filter_map(limit_of).min()
}

fn limit_of(cgroup: &Cgroup) -> Option<u64> {
    let parse = |text: &str| text.trim().parse().ok().filter(|bytes| *bytes < UNLIMITED_BYTES_MIN);
    let read = |file| parse(&cgroup.read(file)?);
    match cgroup.version {
        CgroupVersion::V1 => {
            // This also covers ancestors that are not mounted in the container.
            let inherited = cgroup.read("memory.stat").and_then(|stat| {
                stat.lines()
                    .find_map(|line| parse(line.strip_prefix("hierarchical_memory_limit ")?))
            });
            read("memory.limit_in_bytes").into_iter().chain(inherited).min()
        }
        CgroupVersion::V2 => read("memory.max"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cgroup::fixture::{V2_MOUNTS, with_files};

    const V1_UNLIMITED: &str = "9223372036854771712\n";

    #[track_caller]
    fn check(files: &[(&str, &str)], limit: Option<u64>) {
        assert_eq!(with_files(files, read), limit);
    }

    #[test]
    fn v2_has_the_smallest_limit_of_the_cgroup_and_its_ancestors() {
        let files = |slice, pod, node| {
            [
                ("proc/self/cgroup", "0::/pods.slice/pod1/node\n"),
                V2_MOUNTS,
                ("sys/fs/cgroup/pods.slice/memory.max", slice),
                ("sys/fs/cgroup/pods.slice/pod1/memory.max", pod),
                ("sys/fs/cgroup/pods.slice/pod1/node/memory.max", node),
                ("sys/fs/cgroup/pods.slice/pod2/memory.max", "4096\n"),
            ]
        };
        check(&files("max\n", "2097152\n", "1048576\n"), Some(1 << 20));
        check(&files("max\n", "2097152\n", "4194304\n"), Some(2 << 20));
        check(&files("8388608\n", "max\n", "max\n"), Some(8 << 20));
        check(&files("max\n", "max\n", "max\n"), None);
    }

    #[test]
    fn v2_in_a_namespace_has_the_limit_at_the_mount_point() {
        let files =
            |own| [("proc/self/cgroup", own), V2_MOUNTS, ("sys/fs/cgroup/memory.max", "1048576\n")];
        check(&files("0::/\n"), Some(1 << 20));
        check(&files("0::/system.slice/ringfort.service\n"), Some(1 << 20));
        // The process entered the container's namespaces, but not its cgroup.
        check(&files("0::/../../user.slice\n"), None);
    }

    #[test]
    fn v1_has_the_smallest_limit_of_the_cgroup_and_its_ancestors() {
        let files = |parent, own| {
            [
                ("proc/self/cgroup", "4:memory:/docker/a1\n1:cpu:/other\n0::/other\n"),
                (
                    "proc/self/mountinfo",
                    "40 36 0:36 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
                     46 36 0:42 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n",
                ),
                ("sys/fs/cgroup/memory/memory.limit_in_bytes", V1_UNLIMITED),
                ("sys/fs/cgroup/memory/other/memory.limit_in_bytes", "4096\n"),
                ("sys/fs/cgroup/memory/docker/memory.limit_in_bytes", parent),
                ("sys/fs/cgroup/memory/docker/a1/memory.limit_in_bytes", own),
            ]
        };
        check(&files("2097152\n", "1048576\n"), Some(1 << 20));
        check(&files("2097152\n", V1_UNLIMITED), Some(2 << 20));
        // The value for "no limit" on a kernel with 64 KiB pages.
        check(&files("9223372036854710272\n", V1_UNLIMITED), None);
    }

    #[test]
    fn v1_in_a_container_has_the_limit_of_a_hidden_ancestor() {
        // With and without a cgroup namespace.
        for path in ["/", "/kubepods/pod1/a1"] {
            let own = format!("4:memory:{path}\n");
            let mount =
                format!("40 36 0:36 {path} /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n");
            let stat = "rss 0\nhierarchical_memory_limit 2097152\nhierarchical_memsw_limit 4096\n";
            let files = [
                ("proc/self/cgroup", own.as_str()),
                ("proc/self/mountinfo", mount.as_str()),
                ("sys/fs/cgroup/memory/memory.limit_in_bytes", V1_UNLIMITED),
                ("sys/fs/cgroup/memory/memory.stat", stat),
            ];
            check(&files, Some(2 << 20));
        }
    }

    #[test]
    fn missing_or_malformed_files_mean_no_limit() {
        let own = ("proc/self/cgroup", "0::/\n");
        check(&[own], None);
        check(&[own, V2_MOUNTS], None);
        check(&[own, V2_MOUNTS, ("sys/fs/cgroup/memory.max", "-1\n")], None);
    }
}

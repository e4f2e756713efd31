//! A node starts within the resource limits of an unprivileged user or a container, and shares CPUs
//! with other nodes.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use crate::common::preload::with_preloaded;
use crate::common::{Start, eventually};

/// Configures a node with a locked-memory limit of `bytes`, which it shares with the user's other
/// processes.
fn with_locked_memory(workers: usize, bytes: u64, backend: &str) -> Start {
    Start::ringfort(workers)
        .option("--io-backend", backend)
        .through(&locking(bytes).split(' ').collect::<Vec<_>>())
}

/// Returns a command prefix that runs a program with a locked-memory limit of `bytes`.
fn locking(bytes: u64) -> String {
    // The limit does not apply to processes with CAP_IPC_LOCK.
    let is_root = fs::metadata("/proc/self").unwrap().uid() == 0;
    let ordinary =
        if is_root { " setpriv --bounding-set=-ipc_lock --inh-caps=-ipc_lock" } else { "" };
    format!("prlimit --memlock={bytes}:{bytes}{ordinary}")
}

/// Regression: several nodes with sixteen workers must start within the default locked-memory
/// limit. Registered buffers count once per ring, and in units of huge pages if they lie in one.
#[test]
fn several_nodes_of_sixteen_workers_start_with_the_default_memlock_limit() {
    let nodes = [(); 3].map(|()| with_locked_memory(16, 8 << 20, "io_uring").node());
    for node in &nodes {
        assert_eq!(node.connect().run("SET key value").text(), "OK");
    }
    // File I/O works too.
    assert_eq!(nodes[2].connect().run("SAVE").text(), "OK");
}

/// Regression: with `io-backend io_uring`, a node that lacks the locked memory for its rings must
/// fail before it reports that it is ready, and log the limit once.
#[test]
fn a_node_without_memory_for_its_rings_does_not_start_and_says_why() {
    let start = with_locked_memory(16, 1 << 20, "io_uring");
    let (status, log) = with_preloaded(start, "process/no_ring_memory.c").refused();
    assert!(!status.success());
    assert!(log.contains("1024 KiB") && log.contains("ulimit -l"), "{log}");
    assert_eq!(log.matches("io_uring").count(), 1, "the error is logged once:\n{log}");
}

#[test]
fn a_node_without_memory_for_its_rings_falls_back_to_epoll() {
    let start = with_locked_memory(16, 1 << 20, "auto");
    let node = with_preloaded(start, "process/no_ring_memory.c").node();
    assert_eq!(node.info("multiplexing_api"), "epoll");
    assert_eq!(node.log().matches("ulimit -l").count(), 1, "{}", node.log());
}

/// glommio refuses this limit on every kernel. Whether the workers' rings fit depends on the
/// kernel.
#[test]
fn a_node_with_64_kib_of_locked_memory_starts_and_saves() {
    let node = with_locked_memory(4, 64 << 10, "auto").node();
    assert_eq!(node.connect().run("SAVE").text(), "OK");
    assert_eq!(node.log().matches("ulimit -l").count(), 1, "{}", node.log());
}

/// Regression: two nodes must not both pin their workers to the machine's first CPUs.
#[test]
fn two_nodes_do_not_pin_workers_to_the_same_cpu() {
    let pinned = |log: &str| -> Vec<String> {
        let cpus = log.split_once(", cpus=").unwrap().1.split_once(", PID").unwrap().0;
        cpus.split(',').filter(|cpu| *cpu != "any").map(str::to_owned).collect()
    };
    let nodes = [(); 2].map(|()| Start::ringfort(2).node());
    if nodes[0].is_redis() {
        return;
    }
    let [first, second] = nodes.each_ref().map(|node| pinned(&node.log()));
    assert!(first.iter().all(|cpu| !second.contains(cpu)), "{first:?} and {second:?}");
}

/// The directory of a temporary cgroup with a quota of half a CPU. It is removed on drop.
struct HalfCpu(PathBuf);

impl HalfCpu {
    /// Creates a cgroup with a quota of half a CPU, under cgroup v2 or v1. Returns `None` if this
    /// process cannot create one.
    fn new() -> Option<HalfCpu> {
        let name = format!("ringfort-test-{}", std::process::id());
        let limits = [
            ("/sys/fs/cgroup", "cpu.max", "50000 100000"),
            ("/sys/fs/cgroup/cpu", "cpu.cfs_quota_us", "50000"),
        ];
        limits.into_iter().find_map(|(hierarchy, file, limit)| {
            let group = PathBuf::from(hierarchy).join(&name);
            fs::create_dir(&group).ok()?;
            let group = HalfCpu(group);
            // The file exists only if the kernel created it, so this is a real cgroup.
            let file = group.0.join(file);
            (file.exists() && fs::write(&file, limit).is_ok()).then_some(group)
        })
    }
}

impl Drop for HalfCpu {
    fn drop(&mut self) {
        eventually("the cgroup is empty", || fs::remove_dir(&self.0).ok());
    }
}

/// Regression: the default number of workers must follow the container's CPU quota, not the
/// machine's CPU count.
#[test]
#[ignore = "needs root: make test-shipping"]
fn worker_count_follows_the_cgroup_cpu_quota() {
    let group = HalfCpu::new().expect("create a cgroup with a CPU quota");
    let enter = format!("echo $$ > {}/cgroup.procs && exec \"$@\"", group.0.display());
    let node = Start::ringfort(0).through(&["sh", "-c", &enter, "sh"]).node();
    if !node.is_redis() {
        let log = node.log();
        assert!(log.contains("workers=1, cpus=any") && log.contains("quota is 0.50 CPUs"), "{log}");
    }
    drop(node);
}

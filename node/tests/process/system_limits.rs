//! A node starts with what an ordinary user and a container have, and leaves CPUs to others.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;

use crate::common::{Start, eventually};

/// A node that may lock so much memory, together with the others of its user.
fn with_locked_memory(shards: usize, bytes: u64) -> Start {
    Start::ringfort(shards).through(&locking(bytes).split(' ').collect::<Vec<_>>())
}

/// Runs the command behind it with that limit.
fn locking(bytes: u64) -> String {
    // No limit holds for the privileged.
    let is_root = fs::metadata("/proc/self").unwrap().uid() == 0;
    let ordinary =
        if is_root { " setpriv --bounding-set=-ipc_lock --inh-caps=-ipc_lock" } else { "" };
    format!("prlimit --memlock={bytes}:{bytes}{ordinary}")
}

/// The kernel's version does not tell: 6.14 began to count them, and a 7.3 did not. So it is asked for a ring of 3 MiB.
fn rings_count_as_locked() -> bool {
    let setup = libc::SYS_io_uring_setup;
    let ask = format!(r#"$p = "\0" x 120; print syscall({setup}, 32768, $p) < 0 ? 0 + $! : 0"#);
    let asked =
        Command::new("env").args(locking(1 << 20).split(' ')).args(["perl", "-e", &ask]).output();
    let errno: i32 = String::from_utf8(asked.unwrap().stdout).unwrap().parse().expect("an answer");
    assert!([0, libc::ENOMEM].contains(&errno), "errno {errno}");
    errno != 0
}

/// Sixteen shards did not start for an ordinary user, nor did his second node with eight: the executor of files registered a
/// megabyte with three rings, and as that lay in huge pages it counted as six.
#[test]
fn several_nodes_of_sixteen_shards_start_with_the_usual_locked_memory() {
    let nodes = [(); 3].map(|()| with_locked_memory(16, 8 << 20).node());
    for node in &nodes {
        assert_eq!(node.connect().run("SET key value").text(), "OK");
    }
    // The executor of files is there too.
    assert_eq!(nodes[2].connect().run("SAVE").text(), "OK");
}

/// It said that it was ready, and stopped.
#[test]
fn a_node_without_memory_for_its_rings_does_not_start_and_says_why() {
    if !rings_count_as_locked() {
        eprintln!("not run: this kernel does not count rings as locked memory");
        return;
    }
    let (status, log) = with_locked_memory(16, 1 << 20).refused();
    assert!(!status.success());
    assert!(log.contains("1024 KiB") && log.contains("ulimit -l"), "{log}");
    assert_eq!(log.matches("io_uring").count(), 1, "it is said once:\n{log}");
}

/// Both pinned their cores to the first CPUs of the machine, whatever idled behind them.
#[test]
fn two_nodes_do_not_pin_cores_to_the_same_cpu() {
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

/// A control group with half a CPU.
struct HalfCpu(PathBuf);

impl HalfCpu {
    /// `None` where this process may not make one.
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
            // Only where it is a file of the kernel's.
            let file = group.0.join(file);
            (file.exists() && fs::write(&file, limit).is_ok()).then_some(group)
        })
    }
}

impl Drop for HalfCpu {
    fn drop(&mut self) {
        eventually("nobody is in the group any more", || fs::remove_dir(&self.0).ok());
    }
}

/// In a container with half a CPU it took a shard for each of the machine's CPUs.
#[test]
fn a_node_follows_the_cpu_quota_of_its_group() {
    let Some(group) = HalfCpu::new() else {
        return;
    };
    let enter = format!("echo $$ > {}/cgroup.procs && exec \"$@\"", group.0.display());
    let node = Start::ringfort(0).through(&["sh", "-c", &enter, "sh"]).node();
    if !node.is_redis() {
        let log = node.log();
        assert!(log.contains("shards=1, cpus=any") && log.contains("quota is 0.50 CPUs"), "{log}");
    }
    drop(node);
}

//! A node starts within the resource limits of an unprivileged user or a container, and shares CPUs
//! with other nodes.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;

use crate::common::preload::with_preloaded;
use crate::common::{Node, Reply, Start, eventually};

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

/// Checks that `log` reports a refused ring once, with the remedy if the limit can be the cause.
fn check_explained_once(log: &str) {
    assert_eq!(log.matches("not enough memory to create an io_uring").count(), 1, "{log}");
    assert_eq!(log.matches("ulimit -l").count(), usize::from(rings_are_locked_memory()), "{log}");
}

/// Returns whether the kernel counts rings towards the limit, as it does from Linux 6.14 on.
fn rings_are_locked_memory() -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    let mut next = || numbers.next().unwrap().parse::<u32>().unwrap();
    (next(), next()) >= (6, 14)
}

/// Regression: with `io-backend io_uring`, a node that lacks the locked memory for its rings must
/// fail before it reports that it is ready, and log the reason once.
#[test]
fn a_node_without_memory_for_its_rings_does_not_start_and_says_why() {
    let start = with_locked_memory(16, 1 << 20, "io_uring");
    let (status, log) = with_preloaded(start, "process/no_ring_memory.c").refused();
    assert!(!status.success());
    check_explained_once(&log);
    assert_eq!(log.contains("1024 KiB"), rings_are_locked_memory(), "{log}");
    assert_eq!(log.matches("io_uring").count(), 1, "the error is logged once:\n{log}");
}

#[test]
fn a_node_without_memory_for_its_rings_falls_back_to_epoll() {
    let start = with_locked_memory(16, 1 << 20, "auto");
    let node = with_preloaded(start, "process/no_ring_memory.c").node();
    assert_eq!(node.info("multiplexing_api"), "epoll");
    check_explained_once(&node.log());
}

/// Regression: a node saves, and says why it has no ring for that, if the locked memory runs out
/// after the workers have started, as it can when many nodes of a user start together.
#[test]
fn a_node_saves_without_memory_for_the_ring_of_its_file() {
    for backend in ["auto", "io_uring"] {
        let start = Start::ringfort(2).option("--io-backend", backend);
        // The remedy needs a finite limit. Root stays exempt, so other tests keep their share of it.
        let start = start.through(&["prlimit", "--memlock=8388608:8388608"]);
        let start = start.through(&["env", "ONLY_THREAD=ringfort-files"]);
        let mut node = with_preloaded(start, "process/no_ring_memory.c").node();
        assert_eq!(node.connect().run("SAVE").text(), "OK");
        assert_eq!(node.info("multiplexing_api"), "io_uring");
        check_explained_once(&node.log());
        node.signal(15);
        assert!(node.wait().success(), "{}", node.log());
    }
}

/// Regression: the message gives the system's error, and does not blame the kernel's version.
#[test]
fn a_file_thread_without_a_descriptor_for_its_ring_says_so() {
    let errno = format!("RING_ERRNO={}", libc::EMFILE);
    let start = Start::ringfort(2).option("--io-backend", "io_uring");
    let start = start.through(&["env", "ONLY_THREAD=ringfort-files", &errno]);
    let node = with_preloaded(start, "process/no_ring_memory.c").node();
    assert_eq!(node.connect().run("SAVE").text(), "OK");
    let log = node.log();
    assert!(log.contains(&format!("(os error {})", libc::EMFILE)), "{log}");
    assert!(!log.contains("too old"), "{log}");
}

/// Whether the rings fit depends on the kernel.
#[test]
fn a_node_with_64_kib_of_locked_memory_starts_and_saves() {
    let node = with_locked_memory(4, 64 << 10, "auto").node();
    let has_fallen_back = node.info("multiplexing_api") == "epoll";
    let remedies = node.log().matches("ulimit -l").count();
    assert_eq!(remedies, usize::from(has_fallen_back), "{}", node.log());
    assert_eq!(node.connect().run("SAVE").text(), "OK");
}

/// Starts the server with the open file limits `SOFT:HARD`, and no privilege to raise the hard one.
fn with_open_files(start: Start, limits: &str) -> Node {
    let start = start.through(&["prlimit", &format!("--nofile={limits}")]);
    let unprivileged = ["setpriv", "--bounding-set=-sys_resource", "--inh-caps=-sys_resource"];
    let is_root = fs::metadata("/proc/self").unwrap().uid() == 0;
    if is_root { start.through(&unprivileged).node() } else { start.node() }
}

/// Regression: CONFIG SET reserves the workers' descriptors as startup does, so a node with
/// `maxclients` clients can still save.
#[test]
fn a_raised_maxclients_leaves_descriptors_for_the_workers() {
    let node = with_open_files(Start::ringfort(4).option("--maxclients", "10"), "100:400");
    let mut client = node.connect();
    assert!(client.run("CONFIG SET maxclients 241").error().ends_with("try with 240"));
    assert_eq!(client.run("CONFIG SET maxclients 240"), Reply::ok());
    let mut others: Vec<_> = (1..240).map(|_| node.connect()).collect();
    others.iter_mut().for_each(|other| assert_eq!(other.run("PING").text(), "PONG"));
    assert_eq!(client.run("SAVE"), Reply::ok());
}

/// Regression: connections to other nodes may use all descriptors that the hard limit allows.
#[test]
fn the_soft_open_file_limit_is_raised_to_the_hard_limit() {
    let node = with_open_files(Start::ringfort(1).option("--maxclients", "10"), "100:400");
    let query = ["--pid", &node.pid().to_string(), "--nofile", "--noheadings", "--output=SOFT"];
    let soft = Command::new("prlimit").args(query).output().unwrap().stdout;
    assert_eq!(soft.trim_ascii(), b"400");
}

/// Regression: a proxy reserves descriptors for each worker's connections to each backend.
#[test]
fn a_proxy_reserves_descriptors_per_worker_and_backend() {
    let backends = [(); 2].map(|()| Node::ringfort(1));
    let mut lines = vec!["connections 9".to_owned()];
    lines.extend(backends.iter().map(|node| format!("server {}", node.address())));
    let proxy = with_open_files(Start::proxy(&lines).option("--workers", "4"), "5000:5000");
    assert_eq!(proxy.info("maxclients"), (5000 - 4160 - 4 * (4 + 2 * 10)).to_string());
}

/// Regression: a listener uses a raised open file limit without an error or a pause, although
/// io_uring keeps the limit with which an accept was submitted.
#[test]
fn a_listener_follows_a_raised_open_file_limit() {
    let mut node = with_open_files(Start::ringfort(1).option("--maxclients", "10"), "400:400");
    let mut client = node.connect();
    let lower = ["--pid", &node.pid().to_string(), "--nofile=100:400"];
    assert!(Command::new("prlimit").args(lower).status().unwrap().success());
    // The new listener starts under the low limit.
    assert_eq!(client.run("CONFIG SET bind 127.0.0.1"), Reply::ok());
    assert_eq!(node.connect().run("CONFIG SET maxclients 200"), Reply::ok());
    let mut others: Vec<_> = (0..150).map(|_| node.connect()).collect();
    others.iter_mut().for_each(|other| assert_eq!(other.run("PING").text(), "PONG"));
    node.signal(15);
    node.wait();
    assert!(!node.log().contains("Too many open files"), "{}", node.log());
}

/// Regression: two nodes must not both pin their workers to the machine's first CPUs.
#[test]
fn two_nodes_do_not_pin_workers_to_the_same_cpu() {
    let pinned = |log: &str| -> Vec<String> {
        let cpus = log.split_once(", cpus=").unwrap().1.split_once(", PID").unwrap().0;
        cpus.split(',').filter(|cpu| *cpu != "any").map(str::to_owned).collect()
    };
    let nodes = [(); 2].map(|()| Start::ringfort(2).node());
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
    let log = node.log();
    assert!(log.contains("workers=1, cpus=any") && log.contains("quota is 0.50 CPUs"), "{log}");
    drop(node);
}

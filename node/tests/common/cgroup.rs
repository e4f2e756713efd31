//! Runs a node under a real memory limit, in a new cgroup.
//!
//! No existing cgroup is changed, and no process but the node is moved. This needs root, or
//! with cgroup v2 a delegated subtree.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::node::{DEADLINE, Node, Start};

/// A cgroup with a memory limit. Create it before the node, so that it is dropped after the node.
pub struct MemoryLimit(Cgroup);

impl MemoryLimit {
    pub fn new(bytes: u64) -> MemoryLimit {
        MemoryLimit(Cgroup::create(bytes).expect("create a cgroup with a memory limit"))
    }

    pub fn resize(&self, bytes: u64) {
        let file = match self.0.version {
            Version::V1 => "memory.limit_in_bytes",
            Version::V2 => "memory.max",
        };
        self.0.set(file, bytes).expect("change the memory limit");
    }

    /// Returns the server builder `start` with a wrapper command that moves the server into this
    /// memory-limited cgroup before it allocates anything.
    pub fn apply_to(&self, start: Start) -> Start {
        let processes = self.0.path.join("cgroup.procs");
        start.through(&["sh", "-c", r#"echo $$ > "$0" && exec "$@""#, processes.to_str().unwrap()])
    }

    #[track_caller]
    pub fn assert_respected_by(&self, node: &mut Node) {
        assert!(node.is_running(), "the node has exited:\n{}", node.log());
        assert_eq!(self.0.oom_kills(), Some(0), "OOM kills");
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Version {
    V1,
    V2,
}

struct Cgroup {
    path: PathBuf,
    version: Version,
}

impl Cgroup {
    fn create(limit_bytes: u64) -> io::Result<Cgroup> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let memberships = fs::read_to_string("/proc/self/cgroup")?;
        let mounts = fs::read_to_string("/proc/self/mountinfo")?;
        let (version, own) = own_cgroup(&memberships, &mounts)
            .ok_or_else(|| io::Error::other("no memory controller is mounted"))?;
        // In cgroup v2, a cgroup that contains processes cannot enable a controller for its
        // children.
        let offers_memory = |cgroup: &&Path| {
            let controllers = fs::read_to_string(cgroup.join("cgroup.subtree_control"));
            controllers.is_ok_and(|list| list.split_whitespace().any(|name| name == "memory"))
        };
        let parent = match version {
            Version::V1 => &own,
            Version::V2 => own.ancestors().find(offers_memory).unwrap_or(&own),
        };
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = parent.join(format!("ringfort-test-{}-{number}", std::process::id()));
        fs::create_dir(&path).map_err(|error| with_path(&path, error))?;
        let cgroup = Cgroup { path, version };

        // Swap would hide a node that is over its limit.
        let (limit_file, swap_file) = match version {
            Version::V1 => ("memory.limit_in_bytes", "memory.swappiness"),
            Version::V2 => ("memory.max", "memory.swap.max"),
        };
        cgroup.set(limit_file, limit_bytes)?;
        if cgroup.path.join(swap_file).exists() {
            cgroup.set(swap_file, 0)?;
        }
        Ok(cgroup)
    }

    fn set(&self, file: &str, value: u64) -> io::Result<()> {
        let path = self.path.join(file);
        let opened = fs::OpenOptions::new().write(true).open(&path);
        opened
            .and_then(|mut file| file.write_all(value.to_string().as_bytes()))
            .map_err(|error| with_path(&path, error))
    }

    fn oom_kills(&self) -> Option<u64> {
        let file = match self.version {
            Version::V1 => "memory.oom_control",
            Version::V2 => "memory.events",
        };
        let text = fs::read_to_string(self.path.join(file)).ok()?;
        text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // A test only sees a killed node as a closed connection.
        if self.oom_kills().is_some_and(|kills| kills > 0) {
            eprintln!("the kernel killed the node for exceeding its cgroup's memory limit");
        }
        // The last threads of the node may still be exiting.
        let start = Instant::now();
        while let Err(error) = fs::remove_dir(&self.path) {
            if start.elapsed() > DEADLINE {
                assert!(thread::panicking(), "remove {}: {error}", self.path.display());
                return;
            }
            thread::sleep(Duration::from_millis(5));
        }
    }
}

fn with_path(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Returns the version and directory of this process's memory cgroup. `memberships` is the text of
/// `/proc/self/cgroup`, and `mounts` that of `/proc/self/mountinfo`.
fn own_cgroup(memberships: &str, mounts: &str) -> Option<(Version, PathBuf)> {
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let v1 = memberships.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        has_memory(controllers).then_some((Version::V1, path))
    });
    let v2 = memberships.lines().find_map(|line| Some((Version::V2, line.strip_prefix("0::")?)));
    let (version, path) = v1.or(v2)?;
    mounts.lines().find_map(|line| {
        let (mount, filesystem) = line.split_once(" - ")?;
        let is_wanted = match filesystem.split(' ').collect::<Vec<_>>()[..] {
            ["cgroup", _, options] => version == Version::V1 && has_memory(options),
            ["cgroup2", ..] => version == Version::V2,
            _ => false,
        };
        // In a container the mount's root may be a cgroup below the hierarchy's root.
        let mut fields = mount.split(' ').skip(3);
        let (root, mount_point) = (fields.next()?, fields.next()?);
        let relative = Path::new(path).strip_prefix(root).ok()?;
        is_wanted.then(|| (version, Path::new(mount_point).join(relative)))
    })
}

#[test]
fn own_cgroup_is_found_in_v1_and_v2() {
    let mounts = "30 25 0:26 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n\
                  31 25 0:27 /pod /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n\
                  32 25 0:28 /pod /sys/fs/cgroup/memory rw shared:9 - cgroup cgroup rw,memory\n";
    let v1 = own_cgroup("4:memory:/pod/job\n1:cpu:/pod\n0::/\n", mounts);
    assert_eq!(v1, Some((Version::V1, "/sys/fs/cgroup/memory/job".into())));
    let v2 = own_cgroup("0::/user.slice\n", mounts);
    assert_eq!(v2, Some((Version::V2, "/sys/fs/cgroup/unified/user.slice".into())));
}

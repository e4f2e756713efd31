//! A memory cgroup for one server. Its limit covers the page cache too.

use std::fs;
use std::path::PathBuf;

use crate::error::Failure;

/// Dropping it removes the cgroup, which succeeds once its process has exited.
pub struct MemoryLimit {
    directory: PathBuf,
}

impl MemoryLimit {
    /// Moves process `pid` to a new cgroup with a limit of `bytes`.
    pub fn apply(pid: u32, bytes: u64) -> Result<MemoryLimit, Failure> {
        let own = fs::read_to_string("/proc/self/cgroup");
        let own = own.map_err(Failure::io("reading /proc/self/cgroup"))?;
        let Some((parent, limit_file)) = parent_and_limit_file(&own) else {
            return Err(Failure::Setup("this process has no memory cgroup".into()));
        };
        let directory = parent.join(format!("ringfort-perf-{pid}"));
        fs::create_dir(&directory).map_err(Failure::path("creating", &directory))?;
        let limit = MemoryLimit { directory };
        limit.write(limit_file, bytes)?;
        limit.write("cgroup.procs", u64::from(pid))?;
        Ok(limit)
    }

    fn write(&self, file: &str, number: u64) -> Result<(), Failure> {
        let path = self.directory.join(file);
        fs::write(&path, number.to_string()).map_err(Failure::path("writing", &path))
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.directory);
    }
}

/// Finds where to create the cgroup, given the text of /proc/self/cgroup. In version 2, a cgroup
/// that has processes cannot have children with limits, so the new one becomes a sibling.
fn parent_and_limit_file(own: &str) -> Option<(PathBuf, &'static str)> {
    if let Some((_, path)) = own.lines().find_map(|line| line.split_once(":memory:")) {
        let parent = format!("/sys/fs/cgroup/memory{path}");
        return Some((parent.into(), "memory.limit_in_bytes"));
    }
    let path = own.lines().find_map(|line| line.strip_prefix("0::"))?;
    let (parent, _) = path.rsplit_once('/')?;
    Some((format!("/sys/fs/cgroup{parent}").into(), "memory.max"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parent_depends_on_the_version() {
        let first = ("/sys/fs/cgroup/memory/a/b".into(), "memory.limit_in_bytes");
        assert_eq!(parent_and_limit_file("4:memory:/a/b\n0::/\n"), Some(first));
        let second = ("/sys/fs/cgroup/a".into(), "memory.max");
        assert_eq!(parent_and_limit_file("0::/a/b\n"), Some(second));
        assert_eq!(parent_and_limit_file("1:cpu:/\n"), None);
    }
}

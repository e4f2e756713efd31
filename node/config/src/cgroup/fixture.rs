//! Fake `/proc` and cgroup directories for tests.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// The path and contents of a fake `mountinfo` file for a system that has only cgroup v2.
pub const V2_MOUNTS: (&str, &str) = (
    "proc/self/mountinfo",
    "24 1 0:20 / /proc rw - proc proc rw\n\
     30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n",
);

/// Calls `read` with a temporary root directory that has `files`, given as path and contents.
pub fn with_files<T>(files: &[(&str, &str)], read: impl FnOnce(&Path) -> T) -> T {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let name = format!("ringfort-cgroup-{}-{}", std::process::id(), NEXT.fetch_add(1, Relaxed));
    let root = std::env::temp_dir().join(name);
    for (path, contents) in files {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, contents).unwrap();
    }
    let result = read(&root);
    fs::remove_dir_all(&root).unwrap();
    result
}

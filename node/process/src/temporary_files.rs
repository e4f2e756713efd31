//! Names temporary RDB files, and removes them if the process exits while they are in use.
//!
//! Several processes may share the working directory, and in containers they may all have the same
//! process ID. So each name also has a random token that identifies the process. The files of a
//! killed process are kept, because they cannot be distinguished from those of a running one.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The PID and random token that mark this process's temporary file names. Initialized at startup,
/// after daemonizing and while a file descriptor is sure to be available.
static OWNER: LazyLock<String> = LazyLock::new(|| {
    format!("{}-{:08x}", std::process::id(), u32::from_ne_bytes(crate::random::bytes()))
});

pub(super) fn initialize() {
    LazyLock::force(&OWNER);
}

/// Returns a unique temporary name for an RDB file that is renamed once it is complete.
pub fn name() -> PathBuf {
    PathBuf::from(format!("temp-{}.rdb", stem()))
}

/// Returns a unique temporary name for the RDB file of a full sync.
pub fn name_for_sync() -> PathBuf {
    PathBuf::from(format!("temp-sync-{}.rdb", stem()))
}

fn stem() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("{}-{}", *OWNER, NEXT.fetch_add(1, Relaxed))
}

/// Removes this process's temporary files and exits immediately.
pub fn exit(code: i32) -> ! {
    remove_all(Path::new("."));
    std::process::exit(code)
}

/// Removes this process's temporary files from `directory`. A save that is still in progress then
/// fails to rename its file.
pub fn remove_all(directory: &Path) {
    for (path, _) in list(directory).filter(|(_, is_own)| *is_own) {
        let _ = std::fs::remove_file(path);
    }
}

pub fn warn_of_leftovers() {
    for (path, _) in list(Path::new(".")).filter(|(_, is_own)| !is_own) {
        ringfort_server::warning!(
            "{} is a temporary file of another process. Delete it if that process has exited",
            path.display()
        );
    }
}

/// Iterates over the temporary RDB files in `directory`, each with whether it belongs to this
/// process.
fn list(directory: &Path) -> impl Iterator<Item = (PathBuf, bool)> {
    std::fs::read_dir(directory).into_iter().flatten().flatten().filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let stem = name.strip_prefix("temp-")?.strip_suffix(".rdb")?;
        let (owner, _) = stem.strip_prefix("sync-").unwrap_or(stem).rsplit_once('-')?;
        Some((entry.path(), owner == *OWNER))
    })
}

#[cfg(test)]
mod tests {
    use ringfort_config::scratch::Scratch;

    use super::*;

    #[test]
    fn only_own_temporary_files_are_removed() {
        let scratch = Scratch::new();
        let (own, sync) = (name(), name_for_sync());
        for name in [&own, &sync] {
            scratch.file(name.to_str().unwrap(), "half");
        }
        let id = std::process::id();
        let others = [format!("temp-{id}-0.rdb"), "temp-sync-0-0.rdb".into(), "dump.rdb".into()];
        let others = others.map(|name| scratch.file(&name, "whole"));
        let directory = others[0].parent().unwrap();
        remove_all(directory);
        assert!(!directory.join(own).exists() && !directory.join(sync).exists());
        assert!(others.iter().all(|path| path.exists()));
    }
}

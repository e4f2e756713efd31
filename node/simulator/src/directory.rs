//! The directory of a simulation's files.

use std::path::PathBuf;

/// An empty current directory, which is removed on drop.
pub struct Directory(PathBuf);

impl Directory {
    pub fn enter() -> Directory {
        let name = format!("ringfort-simulation-{:010}", std::process::id());
        // A memory file system makes the syncs free.
        let mut paths =
            [PathBuf::from("/dev/shm"), std::env::temp_dir()].into_iter().map(|it| it.join(&name));
        let path = paths.find(|path| std::fs::create_dir(path).is_ok()).expect("a directory");
        std::env::set_current_dir(&path).unwrap();
        Directory(path)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

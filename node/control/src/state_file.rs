//! The nodes.conf file. The process that uses it holds a file lock on it, and each write replaces
//! the whole file.
//!
//! Writing blocks, so it runs on a dedicated thread. That thread is started with the node, because
//! a write that failed for lack of a thread would force the node to exit. The caller starts one
//! write at a time.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use ringfort_config::disk::{sync_directory_of, with_suffix};
use ringfort_net::Waker;
use ringfort_net::blocking::{BackgroundThread, Pending};
use ringfort_server::lock;

pub struct StateFile {
    path: PathBuf,
    /// The current nodes.conf, open and locked with `flock` for as long as this value exists.
    locked: Arc<Mutex<File>>,
    writer: BackgroundThread,
    /// Closes replaced nodes.conf files. Freeing a file takes longer than replacing it, and
    /// nothing needs to wait for that.
    closer: BackgroundThread,
}

impl StateFile {
    /// Opens and locks nodes.conf, creating it if necessary, and also returns its contents. The
    /// error is a message for the log.
    pub fn open(path: &Path) -> Result<(StateFile, String), String> {
        let name = path.display();
        let failed = |error: io::Error| {
            format!("Can't open and lock {name}: {}", ringfort_server::os_error_text(&error))
        };
        let path = std::path::absolute(path).map_err(failed)?;
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path);
        let file = file.map_err(failed)?;
        if !try_lock(&file).map_err(failed)? {
            return Err(format!(
                "Another node has locked {name}. Give each node its own 'cluster-config-file' \
                 or 'dir'."
            ));
        }
        let text = std::fs::read_to_string(&path).map_err(failed)?;
        let writer = BackgroundThread::start("ringfort-state").map_err(failed)?;
        let closer = BackgroundThread::start("ringfort-closer").map_err(failed)?;
        Ok((StateFile { path, locked: Arc::new(Mutex::new(file)), writer, closer }, text))
    }

    /// Atomically replaces the contents of nodes.conf with `text` on the writer thread, with an
    /// fsync if `synced` is set. Wakes `waker` when done.
    pub fn write(&self, waker: &Waker, text: String, synced: bool) -> Pending<io::Result<()>> {
        let (path, locked) = (self.path.clone(), Arc::clone(&self.locked));
        let closer = self.closer.clone();
        self.writer.run(waker, move || {
            let temporary = with_suffix(&path, &format!(".tmp-{}", std::process::id()));
            let file = replace(&path, &temporary, &text, synced).inspect_err(|_| {
                let _ = std::fs::remove_file(&temporary);
            })?;
            let replaced = std::mem::replace(&mut *lock(&locked), file);
            closer.post(move || drop(replaced));
            Ok(())
        })
    }

    /// Returns a blocking closure that fsyncs the current nodes.conf and its directory.
    pub fn syncer(&self) -> impl FnOnce() -> io::Result<()> + Send + 'static {
        let (path, locked) = (self.path.clone(), Arc::clone(&self.locked));
        move || {
            let file = lock(&locked).try_clone()?;
            file.sync_all()?;
            sync_directory_of(&path)
        }
    }
}

fn replace(path: &Path, temporary: &Path, text: &str, synced: bool) -> io::Result<File> {
    let mut file = File::create(temporary)?;
    // Lock the new file before it becomes visible to other processes.
    try_lock(&file)?;
    file.write_all(text.as_bytes())?;
    if synced {
        file.sync_all()?;
    }
    std::fs::rename(temporary, path)?;
    if synced {
        sync_directory_of(path)?;
    }
    Ok(file)
}

/// Tries to take an exclusive `flock` on the file. Returns `Ok(false)` if another process holds it.
fn try_lock(file: &File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_locked_and_replaced_atomically() {
        let directory = std::env::temp_dir().join(format!("ringfort-state-{}", std::process::id()));
        std::fs::create_dir_all(&directory).unwrap();
        let path = directory.join("nodes.conf");
        let (file, text) = StateFile::open(&path).unwrap();
        assert_eq!(text, "");
        assert!(StateFile::open(&path).is_err_and(|error| error.contains("has locked")));
        let mut written = file.write(&Waker::new().unwrap(), "one\n".to_owned(), true);
        while written.try_take().is_none() {
            std::thread::yield_now();
        }
        // The new file is locked like the old one.
        assert!(StateFile::open(&path).is_err());
        drop(file);
        assert_eq!(StateFile::open(&path).unwrap().1, "one\n");
        assert_eq!(std::fs::read_dir(&directory).unwrap().count(), 1, "no temporary file remains");
        std::fs::remove_dir_all(&directory).unwrap();
    }
}

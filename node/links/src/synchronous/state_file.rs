//! The file with this node's member ID, term and membership (`quorum-state-file`).
//!
//! It exists only once the node has belonged to a synchronous shard. The process locks it, because
//! two nodes with one member ID could elect two primaries. Each write replaces the whole file.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Mutex;

use ringfort_config::{Config, disk};
use ringfort_replication::synchronous::State;
use ringfort_server::{lock, os_error_text};

const TAKEN: &str = "it belongs to another node; give each its own quorum-state-file";

/// The state file, and this process's lock on it.
pub struct QuorumFile {
    path: PathBuf,
    /// The current file, unless this node has none yet.
    locked: Mutex<Option<File>>,
}

impl QuorumFile {
    /// Locks and reads the file, if it exists. The error is a message for the log.
    pub fn open(config: &Config) -> Result<(QuorumFile, Option<State>), String> {
        let name = config.replication.quorum_state_file.as_path();
        let failed = |reason: String| format!("Can't load {}: {reason}", name.display());
        let io_failed = |error: io::Error| failed(os_error_text(&error));
        let directory = config.persistence.dir.as_path();
        let path = if directory.is_absolute() {
            Ok(directory.join(name))
        } else {
            std::path::absolute(name)
        };
        let own = QuorumFile { path: path.map_err(io_failed)?, locked: Mutex::default() };
        let file = match File::open(&own.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((own, None)),
            opened => opened.map_err(io_failed)?,
        };
        match try_lock(&file) {
            Ok(()) => {}
            // The file belongs to another node in the same directory. An asynchronous node needs no
            // file, so it starts anyway.
            Err(TryLockError::WouldBlock) if config.replication.min_sync_replicas == 0 => {
                return Ok((own, None));
            }
            Err(TryLockError::WouldBlock) => return Err(failed(TAKEN.to_owned())),
            Err(TryLockError::Error(error)) => return Err(io_failed(error)),
        }
        let text = io::read_to_string(&file).map_err(io_failed)?;
        let state = State::from_file(&text).map_err(|error| {
            failed(format!(
                "{error}. Delete the file to start this node as a new member. If it was the \
                 primary, promote another member first"
            ))
        })?;
        *lock(&own.locked) = Some(file);
        Ok((own, Some(state)))
    }

    /// Replaces the file durably. It blocks, and only one call may run at a time.
    pub fn write(&self, state: &State) -> io::Result<()> {
        let mut locked = lock(&self.locked);
        if locked.is_none() && self.path.try_exists()? {
            return Err(io::Error::other(TAKEN));
        }
        let temporary = disk::with_suffix(&self.path, &format!(".tmp-{}", std::process::id()));
        let replace = || {
            let mut file = File::create(&temporary)?;
            try_lock(&file)?;
            file.write_all(state.to_file().as_bytes())?;
            file.sync_all()?;
            fs::rename(&temporary, &self.path).map(|()| file)
        };
        *locked = Some(replace().inspect_err(|_| drop(fs::remove_file(&temporary)))?);
        disk::sync_directory_of(&self.path)
    }
}

fn try_lock(file: &File) -> Result<(), TryLockError> {
    // A simulated crash closes no files.
    #[cfg(feature = "simulation")]
    if ringfort_net::simulation::now_us().is_some() {
        return Ok(());
    }
    file.try_lock()
}

//! `pidfile`: writes the process ID to a file and removes it on exit.

use std::io;
use std::path::{Path, PathBuf};

use ringfort_config::Text;
use ringfort_server::os_error_text;

/// The pid file of a daemon if `pidfile` is not set.
const DAEMON_DEFAULT: &str = "/var/run/ringfort.pid";

/// A pid file that is removed on drop, including after a failed startup. It is kept if another
/// process has overwritten it.
pub struct PidFile(PathBuf);

impl PidFile {
    /// Writes the pid file at the path `configured`, or at a default path if that is empty and the
    /// process is a daemon (`background`). Returns `None` if no file is written. A failure is
    /// logged, and does not abort startup.
    pub fn write(configured: &Text, background: bool) -> Option<PidFile> {
        let path = match configured.is_empty() {
            false => std::path::absolute(configured.as_path()).ok()?,
            true if background => PathBuf::from(DAEMON_DEFAULT),
            true => return None,
        };
        let written = match holds_other_data(&path) {
            true => Err(io::Error::other("the file exists and does not hold a process ID")),
            false => std::fs::write(&path, format!("{}\n", std::process::id())),
        };
        match written {
            Ok(()) => Some(PidFile(path)),
            Err(error) => {
                let error = os_error_text(&error);
                ringfort_server::warning!("Cannot write the PID file {}: {error}", path.display());
                None
            }
        }
    }
}

/// Whether `path` is a file that holds something other than a PID. A mistyped `pidfile` must not
/// destroy a snapshot or a configuration file.
fn holds_other_data(path: &Path) -> bool {
    const PID_FILE_BYTES_MAX: u64 = 32;
    // A power loss can leave zeros in a pid file.
    let is_pid = |text: Vec<u8>| text.trim_ascii().iter().all(|it| it.is_ascii_digit() || *it == 0);
    path.metadata().is_ok_and(|file| {
        file.is_file()
            && (file.len() > PID_FILE_BYTES_MAX || !std::fs::read(path).is_ok_and(is_pid))
    })
}

impl Drop for PidFile {
    fn drop(&mut self) {
        let written = std::fs::read_to_string(&self.0).unwrap_or_default();
        if written.trim_end() != std::process::id().to_string() {
            return;
        }
        ringfort_server::notice!("Deleting the PID file");
        let _ = std::fs::remove_file(&self.0);
    }
}

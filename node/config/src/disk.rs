//! Blocking file system operations that must survive a power loss or must not overwrite a file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

/// Makes the creation, renaming or removal of `path` durable.
pub fn sync_directory_of(path: &Path) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    match File::open(directory.unwrap_or(Path::new(".")))?.sync_all() {
        // Some file systems (CIFS, shared folders of virtual machines) cannot sync a directory.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => Ok(()),
        result => result,
    }
}

/// Renames a file durably. An existing file at `to` is replaced.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_directory_of(to)
}

pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Durably writes `content` to a new file with the permissions `mode`, and returns its path. That
/// is `path`, with a number appended if the name is taken.
pub fn save_copy(path: &Path, mode: u32, mut content: impl Read) -> io::Result<PathBuf> {
    let (mut free, mut number) = (path.to_owned(), 1);
    let mut file = loop {
        match OpenOptions::new().write(true).create_new(true).mode(mode).open(&free) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            created => break created?,
        }
        free = with_suffix(path, &format!(".{number}"));
    };
    let saved = io::copy(&mut content, &mut file)
        .and_then(|_| file.sync_all())
        .and_then(|()| sync_directory_of(&free));
    if saved.is_err() {
        let _ = fs::remove_file(&free);
    }
    saved.map(|()| free)
}

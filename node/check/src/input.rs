//! Reads the file under check in chunks.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ringfort_persistence::aof::tail;
use ringfort_replication::append_only::damage::TailDamage;
use ringfort_server::os_error_text;

const PIECE_BYTES: u64 = 64 << 10;

pub struct CheckedFile {
    pub path: PathBuf,
    /// The file's size when it was opened. Bytes that a running node appends later are ignored.
    pub bytes: u64,
    file: File,
}

impl CheckedFile {
    pub fn open(path: &Path) -> io::Result<CheckedFile> {
        // Check the file type first, because opening a pipe would block.
        if !path.metadata()?.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let file = File::open(path)?;
        Ok(CheckedFile { path: path.to_owned(), bytes: file.metadata()?.len(), file })
    }

    /// Reads up to `PIECE_BYTES` of the checked file from `offset`. The result is empty at the end
    /// of the file.
    pub fn piece(&self, offset: u64) -> io::Result<Vec<u8>> {
        let mut piece = vec![0; self.bytes.saturating_sub(offset).min(PIECE_BYTES) as usize];
        self.file.read_exact_at(&mut piece, offset).map(|()| piece)
    }

    /// Returns a buffered reader of the file from its start.
    pub fn reader(&self) -> io::Result<impl Read + '_> {
        let mut file = &self.file;
        file.rewind()?;
        Ok(BufReader::with_capacity(PIECE_BYTES as usize, file.take(self.bytes)))
    }

    /// Diagnoses an AOF whose first incomplete or invalid command is at `offset`.
    pub fn diagnose_tail(&self, offset: u64) -> io::Result<TailDamage> {
        tail::diagnose(&self.file, offset..self.bytes)
    }
}

/// Formats an I/O error as `path: reason`.
pub fn failure(path: &Path, error: &io::Error) -> String {
    format!("{}: {}", path.display(), os_error_text(error))
}

//! A file that is looked at, piece by piece.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ringfort_replication::append_only::damage::TailDamage;
use ringfort_server::os_error_text;

use crate::aof::tail;

const PIECE_BYTES: u64 = 64 << 10;

pub struct Input {
    pub path: PathBuf,
    /// When it was opened. What a running node appends later is not looked at.
    pub bytes: u64,
    file: File,
}

impl Input {
    pub fn open(path: &Path) -> io::Result<Input> {
        // Before it is opened, which for a pipe would wait.
        if !path.metadata()?.is_file() {
            return Err(io::Error::other("it is no regular file"));
        }
        let file = File::open(path)?;
        Ok(Input { path: path.to_owned(), bytes: file.metadata()?.len(), file })
    }

    /// What stands from `offset` on; nothing at the end.
    pub fn piece(&self, offset: u64) -> io::Result<Vec<u8>> {
        let mut piece = vec![0; self.bytes.saturating_sub(offset).min(PIECE_BYTES) as usize];
        self.file.read_exact_at(&mut piece, offset).map(|()| piece)
    }

    /// Diagnoses an AOF whose first incomplete or invalid command is at `offset`.
    pub fn diagnose_tail(&self, offset: u64) -> io::Result<TailDamage> {
        tail::diagnose(&self.file, offset..self.bytes)
    }
}

/// Why a file could not be read.
pub fn failure(path: &Path, error: &io::Error) -> String {
    format!("{}: {}", path.display(), os_error_text(error))
}

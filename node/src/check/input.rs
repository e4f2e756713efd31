//! A file that is looked at, piece by piece.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ringfort_replication::append_only::scan::{self, Tail};
use ringfort_server::os_error_text;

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

    /// Whether what stands from `offset` on is more than a crash leaves.
    pub fn has_commands_behind(&self, offset: u64) -> io::Result<bool> {
        if self.bytes - offset > scan::TAIL_BYTES_MAX {
            return Ok(true);
        }
        let mut error = None;
        let window =
            Window { input: self, from: offset, at: 0, piece: Vec::new(), error: &mut error };
        let found = scan::has_commands_behind(window);
        error.map_or(Ok(found), Err)
    }
}

/// Why a file could not be read.
pub fn failure(path: &Path, error: &io::Error) -> String {
    format!("{}: {}", path.display(), os_error_text(error))
}

/// The part of a file from `from` on, of which one piece is in memory.
struct Window<'a> {
    input: &'a Input,
    from: u64,
    /// Of `piece`, counted from `from`.
    at: u64,
    piece: Vec<u8>,
    error: &'a mut Option<io::Error>,
}

impl Tail for Window<'_> {
    fn bytes(&self) -> u64 {
        self.input.bytes - self.from
    }

    fn piece(&mut self, offset: u64) -> &[u8] {
        let wanted_end = self.bytes().min(offset + scan::TAIL_PIECE_BYTES_MIN as u64);
        if offset < self.at || wanted_end > self.at + self.piece.len() as u64 {
            self.at = offset;
            self.piece = self.input.piece(self.from + offset).unwrap_or_else(|error| {
                *self.error = Some(error);
                // The search goes on over zeros, and its result is not used.
                vec![0; (self.input.bytes - self.from - offset).min(PIECE_BYTES) as usize]
            });
        }
        &self.piece[(offset - self.at) as usize..]
    }
}

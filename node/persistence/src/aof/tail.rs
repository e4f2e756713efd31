//! Diagnoses and truncates the tail of an AOF: the bytes from its first incomplete command on.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

use ringfort_config::disk;
use ringfort_replication::append_only::damage::{self, TailDamage};
use ringfort_replication::append_only::scan::{TAIL_PIECE_BYTES_MIN, Tail};
use ringfort_server::os_error_text;

/// The number of bytes of the tail that are read at a time.
const PIECE_BYTES: u64 = 64 << 10;

/// Returns the kind of damage in the bytes `range` of `file`. Fails if they cannot be read.
pub fn diagnose(file: &File, range: Range<u64>) -> io::Result<TailDamage> {
    let mut error = None;
    let window = Window { file, range, at: 0, piece: Vec::new(), error: &mut error };
    let found = damage::diagnose(window);
    error.map_or(Ok(found), Err)
}

/// Truncates the AOF at `path` to `range.start`, after saving the removed bytes to a side file,
/// whose path is returned. Fails if the file's size is not `range.end`, because it has then
/// changed.
pub fn truncate(path: &Path, range: Range<u64>) -> io::Result<PathBuf> {
    let mut file = File::options().read(true).write(true).open(path)?;
    // Bytes that were appended since the file was read have not been examined.
    let require_unchanged = |file: &File| match file.metadata()?.len() == range.end {
        true => Ok(()),
        false => Err(io::Error::other(
            "the file changed after it was read. Stop the node that uses it first",
        )),
    };
    require_unchanged(&file)?;
    file.seek(SeekFrom::Start(range.start))?;
    let side_path = disk::with_suffix(path, &format!(".cut-{}", range.start));
    let mode = file.metadata()?.permissions().mode();
    let saved = disk::save_copy(&side_path, mode, &file).map_err(|error| {
        io::Error::other(format!(
            "cannot save the removed bytes to {}: {}. To truncate without a copy, run \
             'truncate -s {} {}'",
            side_path.display(),
            os_error_text(&error),
            range.start,
            path.display()
        ))
    })?;
    require_unchanged(&file)?;
    file.set_len(range.start)?;
    file.sync_all()?;
    Ok(saved)
}

/// A byte range of a file, read through a buffer that holds one chunk at a time.
struct Window<'a> {
    file: &'a File,
    range: Range<u64>,
    /// The offset of the buffered chunk within the file range that is being read.
    at: u64,
    piece: Vec<u8>,
    /// Receives an error from reading the damaged end of an AOF. The diagnosis then continues over
    /// zeros, and its result is discarded.
    error: &'a mut Option<io::Error>,
}

impl Tail for Window<'_> {
    fn bytes(&self) -> u64 {
        self.range.end - self.range.start
    }

    fn piece(&mut self, offset: u64) -> &[u8] {
        let wanted_end = self.bytes().min(offset + TAIL_PIECE_BYTES_MIN as u64);
        if offset < self.at || wanted_end > self.at + self.piece.len() as u64 {
            self.at = offset;
            self.piece = vec![0; (self.bytes() - offset).min(PIECE_BYTES) as usize];
            if let Err(error) = self.file.read_exact_at(&mut self.piece, self.range.start + offset)
            {
                *self.error = Some(error);
            }
        }
        &self.piece[(offset - self.at) as usize..]
    }
}

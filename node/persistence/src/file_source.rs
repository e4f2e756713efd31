//! Reads a file on a separate thread, one chunk ahead, so that no worker blocks on the disk.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use ringfort_net::Waker;
use ringfort_net::blocking::{self, Pending};

/// The number of bytes read from a file at a time.
const PIECE_BYTES: usize = 1 << 20;

/// A read-ahead file reader. It uses its own offset, not the file's shared position.
pub struct FileSource {
    file: Arc<File>,
    offset: u64,
    waker: Waker,
    next: io::Result<Pending<io::Result<Vec<u8>>>>,
}

impl FileSource {
    /// Creates a reader that starts reading `file` at `offset` on a background thread. `waker`
    /// wakes the worker that consumes the chunks.
    pub fn new(file: Arc<File>, offset: u64, waker: Waker) -> FileSource {
        let next = read(&file, offset, &waker);
        FileSource { file, offset, waker, next }
    }

    /// Returns the next chunk. An empty chunk marks the end of the file; further calls fail.
    pub async fn next(&mut self) -> io::Result<Vec<u8>> {
        let next = std::mem::replace(&mut self.next, Err(io::ErrorKind::UnexpectedEof.into()));
        let piece = next?.await?;
        if !piece.is_empty() {
            self.offset += piece.len() as u64;
            self.next = read(&self.file, self.offset, &self.waker);
        }
        Ok(piece)
    }
}

fn read(file: &Arc<File>, offset: u64, waker: &Waker) -> io::Result<Pending<io::Result<Vec<u8>>>> {
    let file = Arc::clone(file);
    blocking::run(waker, "ringfort-read", move || {
        let mut piece = vec![0; PIECE_BYTES];
        let read = loop {
            match file.read_at(&mut piece, offset) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                other => break other?,
            }
        };
        piece.truncate(read);
        Ok(piece)
    })
}

//! Writes a new file sequentially with blocking system calls, where io_uring is unavailable.

use std::fs::File;
use std::io::{self, BufWriter, Write};

use rustix::fs::{Advice, fadvise};

const BUFFER_BYTES: usize = 256 << 10;

/// The number of bytes after which the writer asks the kernel to write back the file.
const WRITEBACK_BYTES: usize = 4 << 20;

pub(super) struct BlockingWriter {
    file: BufWriter<File>,
    bytes_since_writeback: usize,
}

impl BlockingWriter {
    pub(super) fn new(file: File) -> BlockingWriter {
        let file = BufWriter::with_capacity(BUFFER_BYTES, file);
        BlockingWriter { file, bytes_since_writeback: 0 }
    }

    pub(super) fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.bytes_since_writeback += bytes.len();
        if self.bytes_since_writeback >= WRITEBACK_BYTES {
            self.bytes_since_writeback = 0;
            self.release_cache();
        }
        Ok(())
    }

    /// Writes the remaining bytes, syncs the file to disk and closes it.
    pub(super) fn close(mut self) -> io::Result<()> {
        self.file.flush()?;
        self.file.get_ref().sync_data()?;
        self.release_cache();
        Ok(())
    }

    /// Starts writing back the file's dirty pages and drops its clean ones. A large file then
    /// neither fills a container's memory nor leaves all its writeback to the final sync.
    fn release_cache(&self) {
        // This is only advice. A write error is reported by the sync.
        let _ = fadvise(self.file.get_ref(), 0, None, Advice::DontNeed);
    }
}

//! A new file, written from its beginning to its end.
//!
//! Not by glommio's stream writers: in 0.9 they take a write that the system has cut short for a whole one, so a disk that filled up
//! within the last buffer left a damaged file and no error.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::rc::Rc;

use glommio::io::{BufferedFile, DmaBuffer, DmaFile};
use glommio::{Task, allocate_dma_buffer, spawn_local};

const BUFFER_BYTES: usize = 256 << 10;

/// Buffers that are being written while the next is filled.
const WRITES_MAX: usize = 4;

/// To be used in the executor of [`Files`](super::Files).
pub struct Writer {
    file: Rc<File>,
    buffer: DmaBuffer,
    filled: usize,
    /// Of the buffer in the file.
    offset: u64,
    writes: VecDeque<Task<io::Result<()>>>,
}

/// With direct IO where the file system has it, which keeps a large file out of the page cache.
enum File {
    Direct(DmaFile),
    Buffered(BufferedFile),
}

impl Writer {
    /// Creates the file, or empties it.
    pub async fn create(path: &Path) -> io::Result<Writer> {
        let file = match DmaFile::create(path).await {
            Ok(file) => File::Direct(file),
            Err(_) => File::Buffered(BufferedFile::create(path).await?),
        };
        let buffer = allocate_dma_buffer(BUFFER_BYTES);
        Ok(Writer { file: Rc::new(file), buffer, filled: 0, offset: 0, writes: VecDeque::new() })
    }

    pub async fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let taken;
            (taken, bytes) = bytes.split_at(bytes.len().min(BUFFER_BYTES - self.filled));
            self.buffer.as_bytes_mut()[self.filled..][..taken.len()].copy_from_slice(taken);
            self.filled += taken.len();
            if self.filled == BUFFER_BYTES {
                self.begin_write();
                self.wait_for_all_but(WRITES_MAX).await?;
            }
        }
        Ok(())
    }

    /// To the disk, and closed.
    pub async fn close(mut self) -> io::Result<()> {
        if self.filled > 0 {
            self.begin_write();
        }
        self.wait_for_all_but(0).await?;
        match Rc::into_inner(self.file).expect("no write is left") {
            File::Direct(file) => {
                file.truncate(self.offset).await?;
                file.fdatasync().await?;
                Ok(file.close().await?)
            }
            File::Buffered(file) => {
                file.fdatasync().await?;
                Ok(file.close().await?)
            }
        }
    }

    fn begin_write(&mut self) {
        let buffer = std::mem::replace(&mut self.buffer, allocate_dma_buffer(BUFFER_BYTES));
        let (file, bytes, offset) =
            (Rc::clone(&self.file), std::mem::take(&mut self.filled), self.offset);
        self.offset += bytes as u64;
        self.writes.push_back(spawn_local(file.write(buffer, bytes, offset)));
    }

    async fn wait_for_all_but(&mut self, writes: usize) -> io::Result<()> {
        while self.writes.len() > writes {
            self.writes.pop_front().expect("just counted").await?;
        }
        Ok(())
    }
}

impl File {
    /// Writes the first `bytes` of `buffer`; direct IO fills the last block up.
    async fn write(
        self: Rc<File>,
        mut buffer: DmaBuffer,
        bytes: usize,
        offset: u64,
    ) -> io::Result<()> {
        let written = match &*self {
            File::Direct(file) => {
                buffer.trim_to_size(file.align_up(bytes as u64) as usize);
                buffer.as_bytes_mut()[bytes..].fill(0);
                file.write_at(buffer, offset).await?
            }
            File::Buffered(file) => {
                file.write_at(buffer.as_bytes()[..bytes].to_vec(), offset).await?
            }
        };
        // The ring goes on by itself with the rest of a write to a file, unless there is no room for it.
        if written < bytes { Err(io::Error::from_raw_os_error(libc::ENOSPC)) } else { Ok(()) }
    }
}

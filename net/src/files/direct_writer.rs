//! Writes a new file sequentially through glommio, with direct I/O if possible.
//!
//! glommio's stream writers are not used: in 0.9 they treat a short write as complete, so a disk
//! that fills up during the last buffer leaves a damaged file without an error.
//!
//! Direct I/O keeps a large file out of the page cache. glommio's `DmaFile` is not used for it: in
//! 0.9 it reads the geometry of `/sys/dev/block/MAJOR:0`, which may be a different device, and
//! panics if that is a partition. This module sets `O_DIRECT` on a `BufferedFile` instead, and
//! needs no geometry: it writes only full buffers directly, and falls back to buffered I/O after
//! `EINVAL`.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::Path;
use std::rc::Rc;

use glommio::io::BufferedFile;
use glommio::{GlommioError, Task, spawn_local};
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};

/// The size of a write buffer, which is a multiple of every sector size. `ringfort-heap` aligns
/// allocations of exactly this size as direct I/O requires. With another size or allocator, the
/// writer falls back to buffered I/O.
pub(super) const BUFFER_BYTES: usize = 256 << 10;

/// The maximum number of file writes in flight while the next buffer is filled.
pub(super) const WRITES_MAX: usize = 4;

/// A sequential file writer. It must be used on a glommio executor.
pub(super) struct DirectWriter {
    file: Rc<BufferedFile>,
    buffer: Vec<u8>,
    /// The file offset at which `buffer` will be written.
    offset: u64,
    writes: VecDeque<Task<io::Result<()>>>,
}

impl DirectWriter {
    /// Creates the file, or truncates an existing one.
    pub(super) async fn create(path: &Path) -> io::Result<DirectWriter> {
        let file = BufferedFile::create(path).await.map_err(os_error)?;
        // A file system without direct I/O rejects the flag, and the file stays buffered.
        let _ = set_direct(&file, true);
        let buffer = Vec::with_capacity(BUFFER_BYTES);
        Ok(DirectWriter { file: Rc::new(file), buffer, offset: 0, writes: VecDeque::new() })
    }

    pub(super) async fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let taken;
            (taken, bytes) = bytes.split_at(bytes.len().min(BUFFER_BYTES - self.buffer.len()));
            self.buffer.extend_from_slice(taken);
            if self.buffer.len() == BUFFER_BYTES {
                self.begin_write();
                self.wait_for_all_but(WRITES_MAX).await?;
            }
        }
        Ok(())
    }

    /// Writes the remaining bytes, syncs the file to disk and closes it.
    pub(super) async fn close(mut self) -> io::Result<()> {
        self.wait_for_all_but(0).await?;
        let file = Rc::into_inner(self.file).expect("no write is in flight");
        if !self.buffer.is_empty() {
            // The tail does not end on a sector boundary.
            set_direct(&file, false)?;
            write(&file, &self.buffer, self.offset).await?;
        }
        file.fdatasync().await.map_err(os_error)?;
        file.close().await.map_err(os_error)
    }

    fn begin_write(&mut self) {
        let buffer = std::mem::replace(&mut self.buffer, Vec::with_capacity(BUFFER_BYTES));
        let file = Rc::clone(&self.file);
        let offset = self.offset;
        self.offset += buffer.len() as u64;
        self.writes.push_back(spawn_local(async move { write(&file, &buffer, offset).await }));
    }

    async fn wait_for_all_but(&mut self, writes: usize) -> io::Result<()> {
        while self.writes.len() > writes {
            self.writes.pop_front().expect("the queue is not empty").await?;
        }
        Ok(())
    }
}

/// Writes `bytes` to `file` at `offset`. If direct I/O is rejected (`EINVAL`), switches the file to
/// buffered I/O and retries. A short write fails with `ENOSPC`. Each attempt copies the bytes,
/// because glommio does not return the buffer of a failed write.
async fn write(file: &BufferedFile, bytes: &[u8], offset: u64) -> io::Result<()> {
    let written = match file.write_at(bytes.to_vec(), offset).await {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
            set_direct(file, false)?;
            file.write_at(bytes.to_vec(), offset).await
        }
        result => result,
    };
    // io_uring continues a partial write to a file by itself, unless the disk is full.
    if written.map_err(os_error)? < bytes.len() {
        return Err(io::Error::from_raw_os_error(libc::ENOSPC));
    }
    Ok(())
}

fn set_direct(file: &BufferedFile, is_direct: bool) -> io::Result<()> {
    // SAFETY: `file` owns the descriptor, and keeps it open while it is borrowed.
    let fd = unsafe { BorrowedFd::borrow_raw(file.as_raw_fd()) };
    let mut flags = fcntl_getfl(fd)?;
    flags.set(OFlags::DIRECT, is_direct);
    Ok(fcntl_setfl(fd, flags)?)
}

/// Converts a glommio error to an `io::Error` with its errno, which glommio's own conversion drops.
fn os_error(error: GlommioError<()>) -> io::Error {
    error.raw_os_error().map_or_else(|| error.into(), io::Error::from_raw_os_error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Backend;
    use crate::files::tests::written_by;

    /// Regression: a direct write that the disk rejects as misaligned is repeated as a buffered
    /// one.
    #[test]
    fn a_misaligned_write_falls_back_to_buffered_io() {
        let content = written_by(Backend::IoUring, "misaligned", |_, path| async move {
            let writer = DirectWriter::create(&path).await?;
            write(&writer.file, b"odd", 1).await?;
            writer.close().await
        });
        assert_eq!(content, b"\0odd");
    }
}

//! Writes a new file sequentially through an io_uring of its own, with direct I/O if possible.
//!
//! Direct I/O keeps a large file out of the page cache, and the ring keeps the disk busy while the
//! next buffer is filled. The writer does not need the disk's geometry: it gives the ring only full
//! buffers, and repeats a write that the ring does not complete as an ordinary one. That also
//! yields the reason for a short write, such as a full disk.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use io_uring::types::Fd;
use io_uring::{IoUring, opcode};
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};

use crate::driver::RingError;

/// The size of a write, which is a multiple of every sector size.
pub(super) const BUFFER_BYTES: usize = 256 << 10;

/// The number of buffers. One is being filled while the kernel writes the others.
pub(super) const BUFFERS: usize = 5;

/// The alignment in memory that direct I/O requires at most.
const ALIGNMENT: usize = 4096;

/// Creates the ring for one [`DirectWriter`].
pub(super) fn create_ring() -> Result<IoUring, RingError> {
    IoUring::new(BUFFERS.next_power_of_two() as u32).map_err(RingError::new)
}

pub(super) struct DirectWriter {
    ring: IoUring,
    file: File,
    /// Used in rotation. A write's user data is the index of its buffer.
    buffers: [Buffer; BUFFERS],
    /// The index of the buffer that is being filled. It is not in flight.
    current: usize,
}

impl DirectWriter {
    /// Takes an empty `file`, and a `ring` from [`create_ring`].
    pub(super) fn new(file: File, ring: IoUring) -> DirectWriter {
        // A file system without direct I/O rejects the flag, and the file stays buffered.
        let _ = set_direct(&file, true);
        DirectWriter { ring, file, buffers: std::array::from_fn(|_| Buffer::new()), current: 0 }
    }

    /// After an error, the writer must only be dropped.
    pub(super) fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let buffer = &mut self.buffers[self.current];
            bytes = buffer.fill(bytes);
            if buffer.content().len() == BUFFER_BYTES {
                self.submit_current();
                self.advance()?;
            }
        }
        Ok(())
    }

    /// Writes the remaining bytes, syncs the file to disk and closes it.
    pub(super) fn close(mut self) -> io::Result<()> {
        while self.has_writes_in_flight() {
            self.complete_one()?;
        }
        // The tail does not end on a sector boundary.
        self.write_buffered(self.current)?;
        self.file.sync_data()
    }

    fn submit_current(&mut self) {
        let buffer = &mut self.buffers[self.current];
        buffer.is_in_flight = true;
        let content = buffer.content();
        let descriptor = Fd(self.file.as_raw_fd());
        let write = opcode::Write::new(descriptor, content.as_ptr(), content.len() as u32);
        let entry = write.offset(buffer.offset).build().user_data(self.current as u64);
        // SAFETY: a buffer is not changed while it is in flight. `drop` waits for its completion or
        // leaks it, before the file is closed.
        let pushed = unsafe { self.ring.submission().push(&entry) };
        pushed.expect("the queue has room for all buffers");
        // After a failure the write stays queued, and the next wait submits it.
        let _ = self.ring.submit();
    }

    /// Waits until the next buffer is free, and makes it the current one.
    fn advance(&mut self) -> io::Result<()> {
        let offset = self.buffers[self.current].offset + BUFFER_BYTES as u64;
        let next = (self.current + 1) % BUFFERS;
        while self.buffers[next].is_in_flight {
            self.complete_one()?;
        }
        self.buffers[next].reset(offset);
        self.current = next;
        Ok(())
    }

    fn has_writes_in_flight(&self) -> bool {
        self.buffers.iter().any(|buffer| buffer.is_in_flight)
    }

    /// Waits for a write to end, and repeats it if it has not written its whole buffer.
    fn complete_one(&mut self) -> io::Result<()> {
        let completion = self.wait()?;
        if usize::try_from(completion.result()) == Ok(BUFFER_BYTES) {
            return Ok(());
        }
        self.write_buffered(completion.user_data() as usize)
    }

    /// Waits for a write to end, and releases its buffer. One must be in flight.
    fn wait(&mut self) -> io::Result<io_uring::cqueue::Entry> {
        loop {
            if let Some(completion) = self.ring.completion().next() {
                self.buffers[completion.user_data() as usize].is_in_flight = false;
                return Ok(completion);
            }
            match self.ring.submit_and_wait(1) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
        }
    }

    /// Turns direct I/O off for the rest of the file, and writes a buffer without the ring.
    fn write_buffered(&self, index: usize) -> io::Result<()> {
        let buffer = &self.buffers[index];
        set_direct(&self.file, false)?;
        self.file.write_all_at(buffer.content(), buffer.offset)
    }
}

impl Drop for DirectWriter {
    fn drop(&mut self) {
        // Closing a ring does not wait for the disk.
        while self.has_writes_in_flight() && self.wait().is_ok() {}
        for buffer in self.buffers.iter_mut().filter(|buffer| buffer.is_in_flight) {
            std::mem::take(&mut buffer.memory).leak();
        }
    }
}

struct Buffer {
    /// Padding up to an aligned address, followed by the content. It never reallocates.
    memory: Vec<u8>,
    padding: usize,
    /// The file offset of the content.
    offset: u64,
    is_in_flight: bool,
}

impl Buffer {
    fn new() -> Buffer {
        let mut memory: Vec<u8> = Vec::with_capacity(ALIGNMENT + BUFFER_BYTES);
        let padding = memory.as_ptr().addr().wrapping_neg() % ALIGNMENT;
        memory.resize(padding, 0);
        Buffer { memory, padding, offset: 0, is_in_flight: false }
    }

    fn content(&self) -> &[u8] {
        &self.memory[self.padding..]
    }

    /// Appends as much of `bytes` as fits, and returns the rest.
    fn fill<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let room = BUFFER_BYTES - self.content().len();
        let (taken, rest) = bytes.split_at(bytes.len().min(room));
        self.memory.extend_from_slice(taken);
        rest
    }

    fn reset(&mut self, offset: u64) {
        self.memory.truncate(self.padding);
        self.offset = offset;
    }
}

fn set_direct(file: &File, is_direct: bool) -> io::Result<()> {
    let mut flags = fcntl_getfl(file)?;
    flags.set(OFlags::DIRECT, is_direct);
    Ok(fcntl_setfl(file, flags)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Backend;
    use crate::files::tests::{pattern, written_by};

    fn writer_of(file: File) -> DirectWriter {
        DirectWriter::new(file, create_ring().unwrap())
    }

    /// Regression: a direct write that the disk rejects as misaligned is repeated as a buffered
    /// one.
    #[test]
    fn a_misaligned_write_falls_back_to_buffered_io() {
        const LENGTH: usize = (BUFFERS + 2) * BUFFER_BYTES;
        let content = written_by(Backend::IoUring, "misaligned", |_, path| {
            let mut writer = writer_of(File::create(path)?);
            writer.buffers[0].reset(1);
            writer.write_all(&pattern(LENGTH))?;
            writer.close()
        });
        assert!(content[1..] == pattern(LENGTH));
    }

    /// Regression: a buffer is aligned for direct I/O, whatever was allocated before it.
    #[test]
    fn a_full_buffer_is_aligned() {
        for mut buffer in [(); 4].map(|()| Buffer::new()) {
            assert_eq!(buffer.fill(&pattern(BUFFER_BYTES + 1)).len(), 1);
            assert_eq!(buffer.content().as_ptr().addr() % ALIGNMENT, 0);
        }
    }

    #[test]
    fn a_full_disk_is_reported_wherever_the_file_ends() {
        for length in [1, BUFFER_BYTES, 2 * BUFFERS * BUFFER_BYTES] {
            let mut writer = writer_of(File::options().write(true).open("/dev/full").unwrap());
            let result = writer.write_all(&pattern(length)).and_then(|()| writer.close());
            assert_eq!(result.unwrap_err().raw_os_error(), Some(libc::ENOSPC), "{length} bytes");
        }
    }
}

//! The file, and its blocking reads and writes.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use rustix::fs::{AtFlags, FallocateFlags, OFlags, StatxFlags};
use rustix::io::Errno;

/// Direct I/O at multiples of this many bytes works on all common disks.
const PAGE_BYTES: usize = 4096;

/// A file without a name. No other process can open it by mistake, and the kernel frees it when this
/// one ends, however that happens.
#[derive(Debug)]
pub struct ScratchFile {
    file: File,
    is_direct: bool,
    /// The offsets, lengths and buffer addresses of reads must be multiples of this.
    alignment: usize,
}

impl ScratchFile {
    /// Creates a sparse file of `bytes` in `directory`.
    pub fn create(directory: &Path, bytes: u64) -> io::Result<ScratchFile> {
        let file = tempfile::tempfile_in(directory)?;
        // A write that extends a file excludes all reads meanwhile.
        file.set_len(bytes)?;
        let flags = rustix::fs::fcntl_getfl(&file)?;
        let is_direct = rustix::fs::fcntl_setfl(&file, flags | OFlags::DIRECT).is_ok();
        let alignment = if is_direct { direct_alignment(&file) } else { 1 };
        Ok(ScratchFile { file, is_direct, alignment })
    }

    /// Whether the file bypasses the page cache. Some file systems cannot do that.
    pub fn is_direct(&self) -> bool {
        self.is_direct
    }

    /// Writes `bytes`, whose address, length and `offset` must be multiples of 4096.
    pub fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        simulated_failure()?;
        // A write into a hole also excludes all reads, and one into allocated space does not.
        match rustix::fs::fallocate(&self.file, FallocateFlags::empty(), offset, bytes.len() as u64)
        {
            Ok(()) | Err(Errno::OPNOTSUPP | Errno::INTR) => self.file.write_all_at(bytes, offset),
            Err(error) => Err(error.into()),
        }
    }

    /// Reads any `range`, and blocks meanwhile.
    pub fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        self.read_into(self.buffer_for(range))
    }

    pub(super) fn read_into(&self, mut buffer: ReadBuffer) -> io::Result<Bytes> {
        let offset = buffer.offset;
        self.file.read_exact_at(buffer.target(), offset)?;
        Ok(buffer.into_wanted())
    }

    pub(super) fn buffer_for(&self, range: Range<u64>) -> ReadBuffer {
        let offset = range.start - range.start % self.alignment as u64;
        let read_bytes = (range.end.next_multiple_of(self.alignment as u64) - offset) as usize;
        let memory = vec![0; read_bytes + self.alignment];
        let padding = memory.as_ptr().addr().wrapping_neg() % self.alignment;
        let position_of = |at: u64| padding + (at - offset) as usize;
        ReadBuffer {
            memory,
            offset,
            target: padding..padding + read_bytes,
            wanted: position_of(range.start)..position_of(range.end),
        }
    }

    pub(super) fn raw_fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }
}

/// Fails while the disk of a simulated host does.
pub(super) fn simulated_failure() -> io::Result<()> {
    #[cfg(feature = "simulation")]
    if let Some(devices) = crate::simulation::devices() {
        return devices.use_scratch_file();
    }
    Ok(())
}

/// The memory of a read that has been widened to whole sectors.
pub(super) struct ReadBuffer {
    memory: Vec<u8>,
    /// The file offset that belongs to the start of `target`.
    pub(super) offset: u64,
    target: Range<usize>,
    wanted: Range<usize>,
}

impl ReadBuffer {
    pub(super) fn target(&mut self) -> &mut [u8] {
        &mut self.memory[self.target.clone()]
    }

    pub(super) fn into_wanted(self) -> Bytes {
        Bytes::from(self.memory).slice(self.wanted)
    }
}

/// Asks the kernel, which knows since Linux 6.1. Smaller sectors spare a short record from
/// straddling two pages.
fn direct_alignment(file: &File) -> usize {
    match rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN) {
        Ok(status) if status.stx_dio_offset_align > 0 => {
            status.stx_dio_offset_align.max(status.stx_dio_mem_align) as usize
        }
        _ => PAGE_BYTES,
    }
}

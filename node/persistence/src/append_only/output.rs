//! The open incremental file of the AOF, with its read position in the replication log. Used by one
//! thread at a time.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IoSlice, Write};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use ringfort_replication::append_only::checkpoints::Checkpoint;
use ringfort_replication::append_only::{AofFilter, scan};
use ringfort_replication::log::{Log, Reader, Substitutes};
use ringfort_store::rdb::crc64;
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use rustix::io::Errno;

/// The maximum number of buffers per vectored write to the AOF. Each is at most one block of the
/// replication log.
const WRITE_PIECES_MAX: usize = 16;

/// Between one and two times this many bytes are preallocated past the end of the AOF. A full disk
/// is then detected early: new writes are rejected, and those already accepted still fit.
const ROOM_BYTES: u64 = 1 << 20;

/// The minimum disk space to preallocate past the end of an AOF file, even if it is opened on a
/// nearly full disk.
const ROOM_BYTES_MIN: u64 = 16 << 10;

/// On a nearly full disk, the room to preallocate is the free space divided by this number.
const FREE_SPACE_DIVISOR: u64 = 8;

/// Appends the replication log to one incremental AOF file.
pub struct IncrementWriter {
    /// The open file, which the appender also keeps until it has synced it.
    pub file: Arc<File>,
    /// The size of the file.
    pub file_bytes: u64,
    /// The size that the AOF file can reach even if the disk is full, thanks to preallocation.
    reserved_bytes: u64,
    /// The disk space to keep preallocated past the end of the AOF. It never shrinks, so a disk
    /// that fills up is still noticed early.
    pub room_bytes: u64,
    /// The [checksum](super::checksum) of all AOF data that precedes this writer's first write.
    pub checksum_before: u64,
    /// The CRC of the bytes that this writer has appended to the AOF. `written_bytes` is their
    /// length.
    written_crc: u64,
    written_bytes: u64,
    reader: Reader,
    filter: AofFilter,
    /// The end of the part of the log that is being read, and whether it must pass the filter.
    part_end: u64,
    is_filtered: bool,
    /// Data read from the replication log but not yet written to the AOF.
    rest: VecDeque<Bytes>,
    /// The last timestamp annotation written, in Unix seconds (`aof-timestamp-enabled`).
    stamped_s: Option<i64>,
    /// Whether the data read so far for the AOF ends with a complete command, outside a
    /// transaction.
    is_whole: bool,
    last_checkpoint: Option<Checkpoint>,
}

impl IncrementWriter {
    /// Creates a writer that appends the replication log, starting at `reader`, to the incremental
    /// AOF `file`, whose current size is `file_bytes`.
    pub fn new(file: File, file_bytes: u64, reader: Reader) -> IncrementWriter {
        IncrementWriter {
            file: Arc::new(file),
            file_bytes,
            reserved_bytes: 0,
            room_bytes: 0,
            checksum_before: 0,
            written_crc: 0,
            written_bytes: 0,
            part_end: reader.offset(),
            is_filtered: true,
            reader,
            filter: AofFilter::default(),
            rest: VecDeque::new(),
            stamped_s: None,
            is_whole: true,
            last_checkpoint: None,
        }
    }

    /// Returns the replication log offset read so far for the AOF. After a successful
    /// [`IncrementWriter::write`] it is also the offset written.
    pub fn offset(&self) -> u64 {
        self.reader.offset()
    }

    /// Returns the checksum of all AOF files, up to the last byte written.
    pub fn checksum(&self) -> u64 {
        crc64::combine(self.checksum_before, self.written_crc, self.written_bytes)
    }

    /// Queues bytes that are not part of the replication log to be written to the AOF next.
    pub fn add(&mut self, bytes: Vec<u8>) {
        self.rest.push_back(bytes.into());
    }

    /// Writes the replication log to the AOF up to offset `end`, which must be a record boundary.
    /// `now_s` is the timestamp to annotate, and `checkpoint` follows the data. After an error, the
    /// next call continues with the unwritten data.
    pub fn write(
        &mut self,
        log: &Log,
        substitutes: &Substitutes,
        end: u64,
        now_s: Option<i64>,
        checkpoint: Option<&Checkpoint>,
    ) -> io::Result<()> {
        loop {
            self.read(log, substitutes, end, now_s);
            if let Some(checkpoint) = checkpoint
                && self.offset() >= end
                && self.last_checkpoint.as_ref() != Some(checkpoint)
            {
                let previous = self.last_checkpoint.replace(checkpoint.clone());
                self.add(checkpoint.lines(previous.as_ref()).into_bytes());
            }
            if self.rest.is_empty() {
                self.is_whole = true;
                return Ok(());
            }
            let mut slices = [IoSlice::new(&[]); WRITE_PIECES_MAX];
            slices.iter_mut().zip(&self.rest).for_each(|(to, piece)| *to = IoSlice::new(piece));
            match (&*self.file).write_vectored(&slices[..self.rest.len().min(WRITE_PIECES_MAX)]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(bytes) => self.advance(bytes),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Whether too little disk space is preallocated. That lasts until [`Self::add_room`] succeeds.
    pub fn needs_room(&self) -> bool {
        self.reserved_bytes <= self.file_bytes + self.room_bytes
    }

    /// Extends the disk space preallocated for the AOF. Fails if the disk is full.
    pub fn add_room(&mut self) -> io::Result<()> {
        self.room_bytes = self.room_bytes.max(affordable_room(&self.file));
        self.reserved_bytes = reserve(&self.file, self.file_bytes, self.room_bytes)?;
        Ok(())
    }

    /// Closes the incremental AOF file and releases its preallocated disk space.
    pub fn end(self) {
        // If this fails, the space is released when the file is deleted.
        let _ = self.file.metadata().and_then(|metadata| self.file.set_len(metadata.len()));
    }

    fn read(&mut self, log: &Log, substitutes: &Substitutes, end: u64, now_s: Option<i64>) {
        while self.rest.len() < WRITE_PIECES_MAX && self.reader.offset() < end {
            let Some(piece) = self.next_piece(log, substitutes, end) else { return };
            let mut keep = |data| {
                if std::mem::take(&mut self.is_whole) && self.stamped_s != now_s {
                    self.stamped_s = now_s;
                    self.rest.extend(now_s.map(|now_s| scan::stamp(now_s).into()));
                }
                self.rest.push_back(data);
            };
            if self.is_filtered { self.filter.sift(piece, &mut keep) } else { keep(piece) }
        }
    }

    fn next_piece(&mut self, log: &Log, substitutes: &Substitutes, end: u64) -> Option<Bytes> {
        let offset = self.reader.offset();
        // The filter parses every command, which is needless where the log has only writes. Turning
        // it on or off inside a command would confuse it, so that is decided only between parts.
        if offset >= self.part_end {
            self.part_end = end;
            self.is_filtered = offset < log.only_writes_from();
            if self.is_filtered {
                if let Some(substitute) = substitutes.take_before(offset + 1) {
                    self.part_end = substitute.range.end;
                    // The filter would take an annotation for an inline command.
                    if substitute.range.is_empty() {
                        self.add(substitute.bytes);
                        return Some(Bytes::new());
                    }
                    // Skip the bytes of the log that the substitute replaces.
                    while self.reader.read(self.reader.available(self.part_end) as usize).is_some()
                    {
                    }
                    return Some(substitute.bytes.into());
                }
                self.part_end = substitutes.next_offset().map_or(end, |next| next.min(end));
            }
        }
        self.reader.read(self.reader.available(self.part_end.min(end)) as usize)
    }

    fn advance(&mut self, mut bytes: usize) {
        self.file_bytes += bytes as u64;
        self.written_bytes += bytes as u64;
        while bytes > 0 {
            let piece = self.rest.front_mut().expect("written bytes come from the queue");
            let taken = bytes.min(piece.len());
            self.written_crc = crc64::checksum(self.written_crc, &piece[..taken]);
            piece.advance(taken);
            bytes -= taken;
            if piece.is_empty() {
                self.rest.pop_front();
            }
        }
    }
}

/// Returns how many bytes to preallocate for an incremental AOF file, leaving most of the free disk
/// space to the base and to other files.
pub fn affordable_room(file: &File) -> u64 {
    // Some file systems report no size.
    let disk = fstatvfs(file).ok().filter(|disk| disk.f_blocks > 0);
    let free_bytes = disk.map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
    (free_bytes / FREE_SPACE_DIVISOR).clamp(ROOM_BYTES_MIN, ROOM_BYTES)
}

/// Preallocates twice `room_bytes` after `end` without changing the file's size, and returns the
/// end of the reserve. Fails only if the disk or quota is full.
pub fn reserve(file: &File, end: u64, room_bytes: u64) -> io::Result<u64> {
    match fallocate(file, FallocateFlags::KEEP_SIZE, end, 2 * room_bytes) {
        Err(error @ (Errno::NOSPC | Errno::DQUOT)) => Err(error.into()),
        // Not every file system supports preallocation. Other errors will show up in the writes.
        _ => Ok(end + 2 * room_bytes),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use proptest::prelude::*;
    use ringfort_resp::encode::write_command;
    use rustix::fs::{MemfdFlags, memfd_create};

    use super::*;

    fn command(words: &[&[u8]]) -> Vec<u8> {
        let mut bytes = Vec::new();
        write_command(&mut bytes, words.iter().copied());
        bytes
    }

    proptest! {
        #[test]
        fn the_file_has_only_the_writes_however_they_are_batched(
            steps in prop::collection::vec((0..7, 0..200_000usize, any::<bool>()), 1..12),
        ) {
            let log = Log::default();
            log.start(0);
            log.set_database(0);
            let file = File::from(memfd_create("aof", MemfdFlags::CLOEXEC).unwrap());
            let mut writer = IncrementWriter::new(file, 0, log.reader_at(0).unwrap());
            let mut expected = Vec::new();
            let substitutes = log.record_substitutes();
            for (kind, bytes, writes_now) in steps {
                let before = log.end();
                let value = vec![b'v'; bytes];
                let set = command(&[b"SET", b"k", &value]);
                let publish = command(&[b"PUBLISH", b"k", &value]);
                match kind {
                    0 => _ = log.append_keyless(&publish),
                    1 => _ = log.append_transaction(1, [(0, &publish[..])].into_iter()),
                    2 => log.append_split(&[(0, &set)], &[]),
                    3 => {
                        log.append_split(&[], &[(0, &set)]);
                        expected.extend([command(&[b"SELECT", b"0"]), set].concat());
                    }
                    4 => {
                        log.annotate_aof(b"#NOTE\r\n".to_vec());
                        log.append_raw(&set);
                        expected.extend([&b"#NOTE\r\n"[..], &set].concat());
                    }
                    _ => {
                        log.append_propagated([(0, &set[..])].into_iter());
                        expected.extend(set);
                    }
                }
                log.set_database(0);
                if writes_now {
                    writer.write(&log, &substitutes, before, None, None).unwrap();
                }
            }
            writer.write(&log, &substitutes, log.end(), None, None).unwrap();
            let mut written = vec![0; writer.file_bytes as usize];
            writer.file.read_exact_at(&mut written, 0).unwrap();
            prop_assert!(written == expected);
        }
    }
}

//! The checksum that binds a `#PLACE:` annotation to the content of all AOF files before it.
//!
//! It is a CRC-64 over the commands and annotations of the files in manifest order. An RDB
//! contributes the checksum that it stores, which loading verifies. That saves reading a new base
//! again, and it is necessary: the CRC of an RDB including its stored checksum is always zero.
//!
//! Startup computes the checksum from the files. After that the appender extends it with the bytes
//! it writes, so shutdown reads nothing and does not vouch for edits made while the node ran.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use ringfort_replication::rdb::envelope;
use ringfort_store::rdb::crc64;

/// The length of the CRC-64 at the end of an RDB.
const CHECKSUM_BYTES: usize = 8;

/// Reads the checksum stored in the RDB that ends at offset `end`. Returns `None` if it was saved
/// with `rdbchecksum no`, or is compressed.
pub fn stored_in_rdb(file: &File, end: u64) -> io::Result<Option<u64>> {
    let mut head = [0; 8];
    file.read_exact_at(&mut head, 0)?;
    if envelope::is_compressed(&head) {
        return Ok(None);
    }
    let mut stored = [0; CHECKSUM_BYTES];
    file.read_exact_at(&mut stored, end.saturating_sub(CHECKSUM_BYTES as u64))?;
    Ok(Some(u64::from_le_bytes(stored)).filter(|stored| *stored != 0))
}

/// Returns the checksum of the RDB that ends at offset `end`: the stored one, or else the CRC of
/// its bytes.
pub fn of_rdb(file: &File, end: u64) -> io::Result<u64> {
    stored_in_rdb(file, end)?.map_or_else(|| extend(0, file, 0..end), Ok)
}

/// Extends `checksum` over the bytes `range` of `file`.
pub fn extend(mut checksum: u64, file: &File, mut range: Range<u64>) -> io::Result<u64> {
    const PIECE_BYTES: u64 = 256 << 10;
    let mut buffer = vec![0; PIECE_BYTES as usize];
    while !range.is_empty() {
        let piece = &mut buffer[..(range.end - range.start).min(PIECE_BYTES) as usize];
        file.read_exact_at(piece, range.start)?;
        checksum = crc64::checksum(checksum, piece);
        range.start += piece.len() as u64;
    }
    Ok(checksum)
}

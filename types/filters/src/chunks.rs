//! The chunks of SCANDUMP and LOADCHUNK.
//!
//! A filter's arrays count as one sequence of bytes, and no chunk spans two arrays. The iterator
//! that comes with a chunk is one more than the offset of its end. That of the header is 1.

use ringfort_core::command::cost;
use ringfort_resp::Reply;
use ringfort_resp::error::Error;

use crate::paged::Paged;

pub const HEADER_ITERATOR: i64 = 1;
const CHUNK_BYTES_MAX: usize = 16 << 20;

pub struct Chunk {
    pub iterator: i64,
    pub bytes: Vec<u8>,
}

pub enum ChunkError {
    /// The iterator is less than the chunk's length.
    Iterator,
    /// The chunk starts outside the filter.
    Offset,
    /// The chunk ends outside its array.
    Length,
}

impl Chunk {
    pub fn header(bytes: Vec<u8>) -> Chunk {
        Chunk { iterator: HEADER_ITERATOR, bytes }
    }

    /// Returns the chunk that follows the one with `iterator`, or `None` at the end.
    pub fn after<'a>(
        iterator: i64,
        arrays: impl Iterator<Item = &'a Paged<u8>>,
    ) -> Result<Option<Chunk>, Error> {
        let Some((array, start)) = locate(iterator, arrays) else { return Ok(None) };
        let len = (array.len() - start).min(CHUNK_BYTES_MAX);
        cost::check_bytes(2 * len)?;
        let mut bytes = Vec::with_capacity(len);
        array.encode(start..start + len, &mut bytes);
        Ok(Some(Chunk { iterator: iterator + len as i64, bytes }))
    }

    pub fn write(&self, reply: &mut Reply) {
        reply.array(2);
        reply.int(self.iterator);
        reply.bulk(&self.bytes);
    }
}

pub fn load<'a>(
    iterator: i64,
    bytes: &[u8],
    arrays: impl Iterator<Item = &'a mut Paged<u8>>,
) -> Result<(), ChunkError> {
    if iterator <= 0 || iterator < bytes.len() as i64 {
        return Err(ChunkError::Iterator);
    }
    let (array, start) = locate(iterator - bytes.len() as i64, arrays).ok_or(ChunkError::Offset)?;
    if bytes.len() > array.len() - start {
        return Err(ChunkError::Length);
    }
    array.overwrite(start, bytes);
    Ok(())
}

/// Returns the array and the offset in it at which the chunk after `iterator` starts.
fn locate<A: std::ops::Deref<Target = Paged<u8>>>(
    iterator: i64,
    arrays: impl Iterator<Item = A>,
) -> Option<(A, usize)> {
    let mut offset = usize::try_from(iterator).ok()?.checked_sub(1)?;
    for array in arrays {
        if offset < array.len() {
            return Some((array, offset));
        }
        offset -= array.len();
    }
    None
}

/// Removes the next field from a header, which is a packed C structure.
pub fn take<const N: usize>(header: &mut &[u8]) -> Option<[u8; N]> {
    let (field, rest) = header.split_first_chunk()?;
    *header = rest;
    Some(*field)
}

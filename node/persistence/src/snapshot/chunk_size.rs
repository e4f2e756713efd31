//! Chooses how much of a snapshot a worker serializes at once. Its clients wait for each chunk and
//! for its send, so chunks are small unless the worker has no load.

/// The size of a chunk under load, which takes about 10 µs.
pub(super) const CHUNK_BYTES: usize = 8 << 10;

/// The most entries that are examined for a chunk under load.
pub(super) const CHUNK_ENTRIES: usize = 1024;

/// A worker whose keys no client has used for `IDLE_MS` produces chunks of `IDLE_SCALE` times the
/// size. That keeps their buffers below 64 KiB, where the allocator is fastest.
const IDLE_MS: u64 = 10;
const IDLE_SCALE: usize = 6;

pub(super) struct ChunkSize {
    /// The worker's count of key reads and writes at the last chunk.
    accesses: u64,
    /// When that count last changed, in monotonic milliseconds.
    accessed_ms: u64,
}

impl ChunkSize {
    pub(super) fn new(now_ms: u64) -> ChunkSize {
        ChunkSize { accesses: 0, accessed_ms: now_ms }
    }

    /// Returns the factor for the size of the next chunk, given the count of key reads and writes.
    pub(super) fn scale(&mut self, accesses: u64, now_ms: u64) -> usize {
        if accesses != self.accesses {
            self.accesses = accesses;
            self.accessed_ms = now_ms;
        }
        if now_ms - self.accessed_ms >= IDLE_MS { IDLE_SCALE } else { 1 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_large_only_while_no_key_is_accessed() {
        let mut size = ChunkSize::new(0);
        assert_eq!(size.scale(5, 100), 1);
        assert_eq!(size.scale(5, 100 + IDLE_MS - 1), 1);
        assert_eq!(size.scale(5, 100 + IDLE_MS), IDLE_SCALE);
        assert_eq!(size.scale(6, 200), 1);
    }
}

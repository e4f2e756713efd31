//! A worker's spare input and output buffers. An idle connection holds none: it takes one from the
//! pool when it has something to keep or send, and returns it afterwards.

#[derive(Debug)]
pub(crate) struct BufferPool {
    spare: Vec<Vec<u8>>,
    /// The total capacity in bytes of the spare input and output buffers in the pool.
    spare_bytes: usize,
    limit_bytes: usize,
}

impl Default for BufferPool {
    fn default() -> Self {
        BufferPool { spare: Vec::new(), spare_bytes: 0, limit_bytes: Self::TOTAL_BYTES_MAX }
    }
}

impl BufferPool {
    /// The capacity of a new buffer: enough for the replies to a typical pipeline.
    pub const BYTES: usize = 1 << 12;
    /// Input and output buffers with a larger capacity than this are freed, not kept in the pool
    /// for reuse.
    const BYTES_MAX: usize = 1 << 16;
    const TOTAL_BYTES_MAX: usize = 1 << 20;

    #[inline]
    pub fn take(&mut self) -> Vec<u8> {
        let Some(buffer) = self.spare.pop() else {
            return Vec::with_capacity(Self::BYTES);
        };
        self.spare_bytes -= buffer.capacity();
        buffer
    }

    #[inline]
    pub fn reuse(&mut self, mut buffer: Vec<u8>) {
        let bytes = buffer.capacity();
        if (Self::BYTES..=Self::BYTES_MAX).contains(&bytes)
            && self.spare_bytes + bytes <= self.limit_bytes
        {
            buffer.clear();
            self.spare_bytes += bytes;
            self.spare.push(buffer);
        }
    }

    pub fn spare_bytes(&self) -> usize {
        self.spare_bytes
    }

    /// Limits the total capacity of spare buffers to `bytes`, or to 1 MiB if that is less. Buffers
    /// already in the pool are not freed.
    pub fn set_limit(&mut self, bytes: usize) {
        self.limit_bytes = bytes.min(Self::TOTAL_BYTES_MAX);
    }

    /// Frees all spare buffers. Keeping the recently used ones would let small replies keep large
    /// buffers alive, and a busy worker refills the pool within one event loop iteration.
    pub fn clear(&mut self) {
        self.spare = Vec::new();
        self.spare_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn use_at_once(pool: &mut BufferPool, count: usize) {
        let buffers: Vec<_> = (0..count).map(|_| pool.take()).collect();
        buffers.into_iter().for_each(|buffer| pool.reuse(buffer));
    }

    #[test]
    fn buffers_beyond_the_limit_are_not_kept() {
        let mut pool = BufferPool::default();
        pool.set_limit(10 * BufferPool::BYTES);
        use_at_once(&mut pool, 50);
        assert_eq!(pool.spare.len(), 10);
        pool.clear();
        use_at_once(&mut pool, 50);
        assert_eq!(pool.spare.len(), 10);
    }
}

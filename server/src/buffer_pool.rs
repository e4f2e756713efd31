//! A worker's spare input and output buffers. An idle connection holds none: it takes one from the
//! pool when it has something to keep or send, and returns it afterwards.

#[derive(Debug)]
pub(crate) struct BufferPool {
    /// A stack, so that the buffers at the bottom stay unused when there are too many.
    spare: Vec<Vec<u8>>,
    /// The sum of their capacities.
    spare_bytes: usize,
    limit_bytes: usize,
    /// The lowest `spare.len()` since the last [`BufferPool::trim`].
    unused: usize,
}

impl Default for BufferPool {
    fn default() -> Self {
        BufferPool {
            spare: Vec::new(),
            spare_bytes: 0,
            limit_bytes: Self::TOTAL_BYTES_MAX,
            unused: 0,
        }
    }
}

impl BufferPool {
    /// The capacity of a new buffer: enough for the replies to a typical pipeline.
    const BYTES: usize = 1 << 12;
    /// Larger buffers are not kept.
    const BYTES_MAX: usize = 1 << 16;
    const TOTAL_BYTES_MAX: usize = 1 << 20;

    pub fn take(&mut self) -> Vec<u8> {
        let Some(buffer) = self.spare.pop() else {
            return Vec::with_capacity(Self::BYTES);
        };
        self.spare_bytes -= buffer.capacity();
        self.unused = self.unused.min(self.spare.len());
        buffer
    }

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

    /// Keeps at most `bytes` of spare buffers from now on.
    pub fn set_limit(&mut self, bytes: usize) {
        self.limit_bytes = bytes.min(Self::TOTAL_BYTES_MAX);
    }

    /// Frees the buffers that were not taken since the last call.
    pub fn trim(&mut self) {
        let freed: usize = self.spare.drain(..self.unused).map(|buffer| buffer.capacity()).sum();
        self.spare_bytes -= freed;
        self.unused = self.spare.len();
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
    fn trimming_keeps_only_the_buffers_that_were_needed() {
        let mut pool = BufferPool::default();
        for needed in [50, 3, 3, 0, 7] {
            use_at_once(&mut pool, needed);
            use_at_once(&mut pool, needed / 2);
            pool.trim();
            assert_eq!((pool.spare.len(), pool.spare_bytes), (needed, needed * BufferPool::BYTES));
        }
    }

    #[test]
    fn buffers_beyond_the_limit_are_not_kept() {
        let mut pool = BufferPool::default();
        pool.set_limit(10 * BufferPool::BYTES);
        use_at_once(&mut pool, 50);
        assert_eq!(pool.spare.len(), 10);
    }
}

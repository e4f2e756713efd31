//! One worker's queue of reads. It bounds how many are in flight, and hides how they are made.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::file::ScratchFile;
use super::ring::Ring;
use super::threads::Threads;
use crate::driver::Drivers;
use crate::park::Waker;

/// The reads in flight on a ring. That saturates an NVMe disk.
const RING_DEPTH: usize = 128;

/// The reads in flight without one, each of which occupies a thread.
const THREAD_DEPTH: usize = 16;

/// Reads ranges of a file. Each read has a token of type `T`, which comes back with its result.
///
/// A completion ends the worker's sleep, or else its next one.
pub struct DiskReader<T> {
    file: Arc<ScratchFile>,
    method: Method,
    waiting: VecDeque<(Range<u64>, T)>,
    /// The tokens of the reads in flight, by their tags.
    tokens: Vec<Option<T>>,
    free_tags: Vec<usize>,
}

enum Method {
    Ring(Box<Ring>),
    Threads(Threads),
}

impl<T> DiskReader<T> {
    /// Creates the reader of the worker that owns `waker`.
    pub fn new(file: Arc<ScratchFile>, drivers: &Drivers, waker: &Waker) -> DiskReader<T> {
        let ring = if drivers.uses_io_uring() { Ring::new(RING_DEPTH, waker).ok() } else { None };
        let (method, depth) = match ring {
            Some(ring) => (Method::Ring(Box::new(ring)), RING_DEPTH),
            None => (Method::Threads(Threads::new(waker)), THREAD_DEPTH),
        };
        DiskReader {
            file,
            method,
            waiting: VecDeque::new(),
            tokens: (0..depth).map(|_| None).collect(),
            free_tags: (0..depth).collect(),
        }
    }

    /// Queues a read for the next [`DiskReader::submit`].
    pub fn push(&mut self, range: Range<u64>, token: T) {
        self.waiting.push_back((range, token));
    }

    /// Whether [`DiskReader::submit`] would start a read, or one has ended. A worker that polls before
    /// it sleeps may have used up the wake-up for that.
    pub fn has_work(&mut self) -> bool {
        let has_method_work = match &mut self.method {
            Method::Ring(ring) => ring.has_unsubmitted() || ring.has_completions(),
            Method::Threads(threads) => threads.has_completions(),
        };
        has_method_work || !self.waiting.is_empty() && !self.free_tags.is_empty()
    }

    /// Starts as many of the queued reads as may be in flight.
    pub fn submit(&mut self) {
        while let Some(&tag) = self.free_tags.last()
            && let Some((range, token)) = self.waiting.pop_front()
        {
            self.free_tags.pop();
            self.tokens[tag] = Some(token);
            match &mut self.method {
                Method::Ring(ring) => ring.start(&self.file, tag, self.file.buffer_for(range)),
                Method::Threads(threads) => threads.start(&self.file, tag, range),
            }
        }
        if let Method::Ring(ring) = &mut self.method {
            ring.submit();
        }
    }

    /// Returns a read that has ended, without a system call.
    pub fn next_completion(&mut self) -> Option<(T, io::Result<Bytes>)> {
        let (tag, result) = match &mut self.method {
            Method::Ring(ring) => ring.next_completion()?,
            Method::Threads(threads) => threads.next_completion()?,
        };
        self.free_tags.push(tag);
        Some((self.tokens[tag].take().expect("the read is in flight"), result))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Backend;

    const FILE_BYTES: usize = 64 << 10;

    fn byte_at(offset: u64) -> u8 {
        (offset % 251) as u8
    }

    /// Reads `ranges` of a file whose bytes are [`byte_at`], and returns the results in that order.
    fn read_all(backend: Backend, ranges: &[Range<u64>]) -> Vec<io::Result<Bytes>> {
        // `/tmp` is often a tmpfs, which accepts any alignment.
        let binary = std::env::current_exe().unwrap();
        let file = ScratchFile::create(binary.parent().unwrap(), FILE_BYTES as u64).unwrap();
        let mut memory = vec![0; FILE_BYTES + 4096];
        let padding = memory.as_ptr().addr().wrapping_neg() % 4096;
        let content = &mut memory[padding..][..FILE_BYTES];
        content.iter_mut().zip(0..).for_each(|(byte, offset)| *byte = byte_at(offset));
        file.write(0, content).unwrap();
        let waker = Waker::new().unwrap();
        let drivers = Drivers::select(backend, 0).unwrap();
        let mut reader = DiskReader::new(Arc::new(file), &drivers, &waker);
        ranges.iter().enumerate().for_each(|(number, range)| reader.push(range.clone(), number));
        let mut results = Vec::new();
        while results.len() < ranges.len() {
            reader.submit();
            rustix::io::retry_on_intr(|| rustix::io::read(waker.eventfd(), &mut [0; 8])).unwrap();
            results.extend(std::iter::from_fn(|| reader.next_completion()));
        }
        results.sort_by_key(|(number, _)| *number);
        results.into_iter().map(|(_, result)| result).collect()
    }

    #[test]
    fn more_reads_than_may_be_in_flight_return_their_ranges() {
        let ranges: Vec<_> = (0..500).map(|n| n * 101..n * 101 + 1 + n * 17 % 9000).collect();
        for backend in [Backend::IoUring, Backend::Epoll] {
            for (range, result) in ranges.iter().zip(read_all(backend, &ranges)) {
                assert!(result.unwrap().into_iter().eq(range.clone().map(byte_at)), "{range:?}");
            }
        }
    }

    #[test]
    fn a_read_beyond_the_end_fails() {
        let end = FILE_BYTES as u64;
        for backend in [Backend::IoUring, Backend::Epoll] {
            let results = read_all(backend, &[end - 10..end + 10, end - 10..end]);
            assert_eq!(results[0].as_ref().unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
            assert!(results[1].is_ok());
        }
    }
}

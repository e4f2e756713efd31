//! Buffers the part of the primary's log that arrives during a full sync, until the snapshot has
//! been loaded.
//!
//! The newest bytes are in memory. Beyond a limit, the oldest move to a temporary file without a
//! name. A chunk leaves memory only after it has been written, so a full disk loses nothing. One
//! task may read while the link keeps appending.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use ringfort_process::temporary_files;
use ringfort_server::Handle;
use ringfort_server::tasks::blocking;

use crate::Context;

/// The unit in which bytes are written and read.
const CHUNK_BYTES: usize = 1 << 20;

/// The link pauses while this many bytes wait for the disk.
const WRITE_QUEUE_BYTES_MAX: usize = 8 << 20;

/// The limits on the memory of a [`StreamBuffer`].
#[derive(Clone, Copy, Default)]
pub struct BufferLimits {
    /// The limit beyond which the oldest bytes move to the file.
    pub memory_bytes: usize,
    /// The limit if the file cannot be written.
    pub memory_bytes_without_file: usize,
}

/// A queue of log bytes, in memory and in a temporary file. Clones refer to the same queue.
#[derive(Clone)]
pub struct StreamBuffer(Rc<RefCell<Queue>>);

/// The buffered bytes: those in the file, then the full chunks, then the open one.
#[derive(Default)]
struct Queue {
    limits: BufferLimits,
    file: Option<Arc<File>>,
    stored: std::ops::Range<u64>,
    chunks: VecDeque<Bytes>,
    /// The number of chunks that have left `chunks`.
    departed: u64,
    open: Vec<u8>,
    is_writing: bool,
    write_error: Option<String>,
    /// The most bytes to buffer, once reading has begun. It falls by half of what is read, so the
    /// buffer empties even if the primary writes faster than this node applies.
    allowance_bytes: Option<u64>,
}

impl Queue {
    fn memory_bytes(&self) -> usize {
        self.chunks.len() * CHUNK_BYTES + self.open.len()
    }

    fn len(&self) -> u64 {
        self.stored.end - self.stored.start + self.memory_bytes() as u64
    }

    fn excess_chunks(&self) -> usize {
        (self.memory_bytes().saturating_sub(self.limits.memory_bytes) / CHUNK_BYTES)
            .min(self.chunks.len())
    }

    fn push(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (fitting, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - self.open.len()));
            self.open.extend_from_slice(fitting);
            bytes = rest;
            if self.open.len() == CHUNK_BYTES {
                let full = std::mem::replace(&mut self.open, Vec::with_capacity(CHUNK_BYTES));
                self.chunks.push_back(full.into());
            }
        }
    }

    fn pop_memory(&mut self) -> Bytes {
        match self.chunks.pop_front() {
            Some(full) => {
                self.departed += 1;
                full
            }
            None => std::mem::take(&mut self.open).into(),
        }
    }

    /// Records that `count` chunks, from number `first`, are now at the end of the file. The reader
    /// may have emptied the file meanwhile, and taken some of them from memory.
    fn note_written(&mut self, first: u64, count: usize) {
        let taken = ((self.departed - first) as usize).min(count);
        self.stored.start += (taken * CHUNK_BYTES) as u64;
        self.stored.end += (count * CHUNK_BYTES) as u64;
        self.chunks.drain(..count - taken);
        self.departed += (count - taken) as u64;
    }
}

impl StreamBuffer {
    /// Creates an empty buffer. The file is created when it is first needed.
    pub fn new(limits: BufferLimits) -> StreamBuffer {
        let mut queue = Queue::default();
        queue.limits = limits;
        StreamBuffer(Rc::new(RefCell::new(queue)))
    }

    /// Appends `bytes`. Calls `written` whenever a write to the file has ended.
    pub fn push<C: Context>(&self, cx: &mut C, bytes: &[u8], written: fn(&mut C)) {
        let mut queue = self.0.borrow_mut();
        queue.push(bytes);
        if queue.excess_chunks() > 0 && !queue.is_writing && queue.write_error.is_none() {
            queue.is_writing = true;
            let task = self.clone().write_excess(cx.task_handle(), written);
            cx.spawn(task);
        }
    }

    async fn write_excess<C: Context>(self, cx: Handle<C>, written: fn(&mut C)) {
        while self.0.borrow().excess_chunks() > 0 && self.0.borrow().write_error.is_none() {
            let (file, at, first, chunks) = {
                let queue = self.0.borrow();
                let chunks: Vec<_> = queue.chunks.range(..queue.excess_chunks()).cloned().collect();
                (queue.file.clone(), queue.stored.end, queue.departed, chunks)
            };
            let count = chunks.len();
            let result = blocking(&cx, move || write_chunks(file, at, &chunks)).await;
            let mut queue = self.0.borrow_mut();
            match result.and_then(|result| result) {
                Ok(file) => {
                    queue.file = Some(file);
                    queue.note_written(first, count);
                }
                Err(error) => {
                    let error = ringfort_server::os_error_text(&error);
                    ringfort_server::warning!(
                        "Cannot buffer the replication stream on disk: {error}"
                    );
                    queue.write_error = Some(error);
                }
            }
            drop(queue);
            written(&mut *cx.borrow_mut());
        }
        self.0.borrow_mut().is_writing = false;
    }

    /// Removes and returns the oldest bytes. The buffer must not be empty.
    pub async fn pop(&self, cx: &Handle<impl Context>) -> io::Result<Bytes> {
        let (file, at) = {
            let mut queue = self.0.borrow_mut();
            let bytes = queue.len().min(CHUNK_BYTES as u64);
            let allowance = queue.allowance_bytes.unwrap_or(queue.len() + CHUNK_BYTES as u64);
            queue.allowance_bytes = Some(allowance.saturating_sub(bytes.div_ceil(2)));
            match queue.file.clone() {
                Some(file) if !queue.stored.is_empty() => (file, queue.stored.start),
                _ => return Ok(queue.pop_memory()),
            }
        };
        let read = move || {
            let mut chunk = vec![0; CHUNK_BYTES];
            file.read_exact_at(&mut chunk, at).map(|()| chunk)
        };
        let chunk = blocking(cx, read).await??;
        self.0.borrow_mut().stored.start += CHUNK_BYTES as u64;
        Ok(chunk.into())
    }

    /// Returns the number of buffered bytes, in memory and in the file.
    pub fn len(&self) -> u64 {
        self.0.borrow().len()
    }

    /// Returns whether no bytes are buffered.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether the link should stop receiving for now.
    pub fn is_full(&self) -> bool {
        let queue = self.0.borrow();
        let memory_bytes_max = match queue.write_error {
            Some(_) => queue.limits.memory_bytes_without_file,
            None => queue.limits.memory_bytes.saturating_add(WRITE_QUEUE_BYTES_MAX),
        };
        queue.memory_bytes() > memory_bytes_max
            || queue.allowance_bytes.is_some_and(|bytes| queue.len() >= bytes)
    }

    /// Returns the disk's error if the buffer is full, and will stay so until it is read.
    pub fn overflow(&self) -> Option<String> {
        let error = self.0.borrow().write_error.clone()?;
        if self.is_full() { Some(error) } else { None }
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        // Closing a large file without a name frees its blocks, which can take seconds.
        if let Some(file) = self.file.take() {
            let _ = ringfort_net::blocking::spawn("ringfort-close", move || drop(file));
        }
    }
}

fn write_chunks(file: Option<Arc<File>>, mut at: u64, chunks: &[Bytes]) -> io::Result<Arc<File>> {
    let file = match file {
        Some(file) => file,
        None => {
            let path = temporary_files::name_for_sync();
            let file = File::create_new(&path)?;
            std::fs::remove_file(&path)?;
            Arc::new(file)
        }
    };
    for chunk in chunks {
        file.write_all_at(chunk, at)?;
        at += chunk.len() as u64;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_read_during_their_write_are_not_read_again() {
        for (taken, stored, in_memory) in [(0, 0..2, 2), (1, 1..2, 2), (3, 2..2, 1)] {
            let limits =
                BufferLimits { memory_bytes: 2 * CHUNK_BYTES, memory_bytes_without_file: 0 };
            let buffer = StreamBuffer::new(limits);
            let mut queue = buffer.0.borrow_mut();
            queue.push(&vec![0; 4 * CHUNK_BYTES]);
            assert_eq!(queue.excess_chunks(), 2);
            (0..taken).for_each(|_| drop(queue.pop_memory()));
            queue.note_written(0, 2);
            let chunk = CHUNK_BYTES as u64;
            assert_eq!(queue.stored, stored.start * chunk..stored.end * chunk);
            assert_eq!((queue.chunks.len(), queue.len()), (in_memory, (4 - taken) * chunk));
        }
    }
}

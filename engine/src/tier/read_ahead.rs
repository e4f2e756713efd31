//! Reads a series of cold values in order, some way ahead of their use.
//!
//! This serves whatever passes values on without installing them: snapshots, slot exports, MIGRATE
//! and digests.

use std::collections::VecDeque;

use ringfort_resp::error::Error;
use ringfort_store::OwnedEntry;
use ringfort_store::cold::restore;
use ringfort_store::rdb::DecodeContext;
use ringfort_tier::Extent;

use super::read_set::is_window_full;
use super::reads::{Read, Reads};
use crate::key_access::KeyAccess;

/// A queue of items of type `T`, each of which needs a record.
pub struct ReadAhead<T> {
    reads: Reads,
    unread: VecDeque<(T, Extent)>,
    reading: VecDeque<(T, Read)>,
    reading_bytes: usize,
}

impl<T> ReadAhead<T> {
    pub fn new(reads: &Reads) -> ReadAhead<T> {
        ReadAhead {
            reads: reads.clone(),
            unread: VecDeque::new(),
            reading: VecDeque::new(),
            reading_bytes: 0,
        }
    }

    pub fn push(&mut self, item: T, extent: Extent) {
        self.unread.push_back((item, extent));
        self.start_reads();
    }

    /// Returns the number of items whose reads have yet to start.
    pub fn unread_len(&self) -> usize {
        self.unread.len()
    }

    /// Returns the read of the first item, or `None` if the queue is empty.
    pub fn first(&self) -> Option<&Read> {
        self.reading.front().map(|(_, read)| read)
    }

    /// Takes the first item, if its read is done.
    pub fn pop_done(&mut self) -> Option<(T, Read)> {
        if !self.first()?.is_done() {
            return None;
        }
        let (item, read) = self.reading.pop_front()?;
        self.reading_bytes -= read.id().bytes();
        self.start_reads();
        Some((item, read))
    }

    /// Waits for the first item's read, and takes it.
    pub async fn pop(&mut self) -> Option<(T, Read)> {
        self.first()?.done().await;
        self.pop_done()
    }

    fn start_reads(&mut self) {
        while !is_window_full(self.reading.len(), self.reading_bytes)
            && let Some((item, extent)) = self.unread.pop_front()
        {
            self.reading_bytes += extent.id().bytes();
            self.reading.push_back((item, self.reads.start(&extent)));
        }
    }
}

/// Yields entries that are in no database, in order and with their values in memory. Each comes with
/// a `T` of the caller's.
pub struct ResidentEntries<T> {
    entries: std::vec::IntoIter<(T, OwnedEntry)>,
    /// The reads of the cold ones. `None` without a tier.
    ahead: Option<ReadAhead<()>>,
    context: DecodeContext,
}

impl<T> ResidentEntries<T> {
    pub fn new(worker: &impl KeyAccess, entries: Vec<(T, OwnedEntry)>) -> ResidentEntries<T> {
        let mut ahead = worker.cold_reads().map(ReadAhead::new);
        for extent in entries.iter().filter_map(|(_, entry)| entry.get().extent()) {
            ahead.as_mut().expect("a value is cold").push((), extent);
        }
        let context = worker.keyspace().builder();
        ResidentEntries { entries: entries.into_iter(), ahead, context }
    }

    pub async fn next(&mut self) -> Result<Option<(T, OwnedEntry)>, Error> {
        let Some((item, mut entry)) = self.entries.next() else { return Ok(None) };
        if let Some(ahead) = &mut self.ahead
            && entry.get().is_cold()
        {
            let ((), read) = ahead.pop().await.expect("each cold entry has a read");
            read.with_record(|content| restore(&mut entry, content, &self.context))?;
        }
        Ok(Some((item, entry)))
    }
}

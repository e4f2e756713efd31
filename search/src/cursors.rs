//! The results of FT.AGGREGATE that clients read in parts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use ringfort_resp::error::Error;
use ringfort_resp::{Protocol, Reply};
use ringfort_sort::ColdSort;

use crate::budget::Budget;
use crate::lock;
use crate::pipeline::run::Running;
use crate::schema::Definition;

/// Each cursor keeps a snapshot of its index, or its remaining rows.
const PER_INDEX_MAX: usize = 128;

/// A shard has cursors for the clients of all coordinators. Each must outlast its client's.
const FOR_COORDINATORS_MAX: usize = 4096;
const FOR_COORDINATOR_GRACE_MS: u64 = 30_000;

pub(crate) const IDLE_MS_MAX: u64 = 300_000;

#[derive(Clone, Copy)]
pub(crate) struct CursorOptions {
    /// The rows in each part.
    pub count: usize,
    pub idle_ms: u64,
}

/// A paused FT.AGGREGATE.
pub struct Cursor {
    pub definition: Arc<Definition>,
    pub(crate) rows: Running,
    pub(crate) options: CursorOptions,
    /// For each part.
    pub timeout_ms: u64,
    /// The cursors that have its remaining rows.
    pub on_shards: Vec<ShardCursor>,
    /// Whether it is one of those.
    pub(crate) is_for_coordinator: bool,
}

/// A cursor on another node.
#[derive(Clone)]
pub struct ShardCursor {
    /// As `host:port`.
    pub address: String,
    pub id: u64,
}

/// The cursors of a process, by their numbers. A cursor that is being read is not here.
#[derive(Default)]
pub struct Cursors(Mutex<BTreeMap<u64, IdleCursor>>);

struct IdleCursor {
    cursor: Cursor,
    expires_ms: u64,
}

/// A reply that lacks only its cursor's number, with the cursor unless it has ended.
pub struct Page {
    reply: Vec<u8>,
    cursor: Option<Box<Cursor>>,
}

impl Page {
    pub(crate) fn new(reply: Vec<u8>, cursor: Option<Cursor>) -> Page {
        Page { reply, cursor: cursor.map(Box::new) }
    }
}

impl Cursor {
    /// Changes the number of rows in each part.
    pub fn set_page_len(&mut self, count: usize) {
        self.options.count = count;
    }

    /// Returns how many rows must be fetched from [`Cursor::on_shards`] for the next part.
    pub fn missing_rows(&self) -> usize {
        self.options.count.saturating_sub(self.rows.input_len())
    }

    /// Reads the next part.
    pub fn read(mut self, protocol: Protocol, budget: &mut Budget) -> Result<Page, Error> {
        let mut reply = Vec::new();
        let writer = &mut Reply::new(&mut reply, protocol);
        writer.array(2);
        let written = self.rows.write(self.options.count, writer, budget)?;
        Ok(Page::new(reply, if written == self.options.count { Some(self) } else { None }))
    }

    /// Estimates the memory that closing it would free: its rows, and the documents of its snapshot
    /// that the index no longer has.
    pub fn memory_bytes(&self) -> usize {
        self.rows.memory_bytes()
    }
}

impl Cursors {
    /// Keeps a page's cursor under the number `id`, and returns the complete reply.
    pub fn keep(&self, page: Page, id: u64, now_ms: u64) -> Result<Vec<u8>, Error> {
        let Page { mut reply, cursor } = page;
        let Some(cursor) = cursor else {
            reply.extend(b":0\r\n");
            return Ok(reply);
        };
        let mut all = lock(&self.0);
        let is_alike = |idle: &&IdleCursor| {
            idle.cursor.is_for_coordinator == cursor.is_for_coordinator
                && idle.cursor.definition.name == cursor.definition.name
        };
        let limit = if cursor.is_for_coordinator { FOR_COORDINATORS_MAX } else { PER_INDEX_MAX };
        if all.values().filter(is_alike).count() >= limit {
            return Err(Error::text(format!("ERR an index is limited to {limit} cursors")));
        }
        all.insert(id, IdleCursor::new(*cursor, now_ms));
        reply.extend(format!(":{id}\r\n").as_bytes());
        Ok(reply)
    }

    /// Takes a cursor if `check` allows the use of its index.
    pub fn take(
        &self,
        id: u64,
        check: impl FnOnce(&Definition) -> Result<(), Error>,
    ) -> Result<Option<Cursor>, Error> {
        let mut all = lock(&self.0);
        let Some(idle) = all.get(&id) else { return Ok(None) };
        check(&idle.cursor.definition)?;
        Ok(all.remove(&id).map(|idle| idle.cursor))
    }

    /// Undoes [`Cursors::take`].
    pub fn put_back(&self, id: u64, cursor: Cursor, now_ms: u64) {
        lock(&self.0).insert(id, IdleCursor::new(cursor, now_ms));
    }

    /// Takes the cursors that have been idle for too long, or whose index is not `is_defined`. Those
    /// that keep a dropped index are obsolete even if another one has taken its name.
    pub fn take_obsolete(
        &self,
        now_ms: u64,
        is_defined: impl Fn(&Definition) -> bool,
    ) -> Vec<Cursor> {
        let mut all = lock(&self.0);
        let obsolete = all.iter().filter(|(_, IdleCursor { cursor, expires_ms })| {
            now_ms > *expires_ms
                || !is_defined(&cursor.definition)
                || cursor.rows.keeps_dropped_index()
        });
        let ids: Vec<_> = obsolete.map(|(id, _)| *id).collect();
        ids.iter().filter_map(|id| all.remove(id)).map(|idle| idle.cursor).collect()
    }

    /// Estimates the memory that all cursors keep. Those with one snapshot each count it.
    pub fn memory_bytes(&self) -> usize {
        lock(&self.0).values().map(|idle| idle.cursor.memory_bytes()).sum()
    }

    /// Takes the largest cursors, until the others keep at most `bytes_max` together.
    pub fn take_largest(&self, bytes_max: usize) -> Vec<Cursor> {
        let mut all = lock(&self.0);
        let mut by_size: Vec<_> =
            all.iter().map(|(id, idle)| (idle.cursor.memory_bytes(), *id)).collect();
        by_size.cold_sort();
        let mut kept_bytes = 0;
        let mut taken = Vec::new();
        for (bytes, id) in by_size {
            kept_bytes += bytes;
            if kept_bytes > bytes_max {
                taken.extend(all.remove(&id).map(|idle| idle.cursor));
            }
        }
        taken
    }

    /// Returns the number of idle cursors.
    pub fn count(&self) -> usize {
        lock(&self.0).len()
    }
}

impl IdleCursor {
    fn new(cursor: Cursor, now_ms: u64) -> IdleCursor {
        let grace_ms = if cursor.is_for_coordinator { FOR_COORDINATOR_GRACE_MS } else { 0 };
        IdleCursor { expires_ms: now_ms + cursor.options.idle_ms + grace_ms, cursor }
    }
}

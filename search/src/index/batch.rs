//! Changes that are applied to an index together. A batch holds whole transactions.

use std::collections::HashMap;
use std::sync::Arc;

use ringfort_store::Hasher;

use super::pace::SMALL_WORK_MAX;
use crate::contents::Change;
use crate::schema::Definition;

/// The work for any change, in bytes of text that take as long.
const CHANGE_WORK: usize = 200;

/// A very large value is shared with its key, and mostly not indexed.
const VALUE_WORK_MAX: usize = 1 << 20;

/// For a longer value, it pays to find out which parts are indexed and which are new.
const EXAMINED_BYTES_MIN: usize = 32 << 10;

/// The least work for such a value. A worker must not apply it, because the earlier version may take
/// long to free.
const EXAMINED_WORK_MIN: usize = SMALL_WORK_MAX;

/// This many bytes are freed in the time that one is indexed.
const FREED_BYTES_PER_WORK: usize = 8;

#[derive(Default)]
pub struct Batch {
    /// In the order of their first changes, which becomes that of equal results.
    pub changes: Vec<Change>,
    /// By the hashes of the keys. Only a key's last value is indexed, so a batch never outgrows the
    /// data.
    keys: HashMap<u64, QueuedKey>,
    /// The work to apply it, in bytes of text that take as long.
    pub work: usize,
    /// The greatest part of `work` that one key has had.
    pub largest_work: usize,
    /// Whether the contents are emptied first.
    pub is_reset: bool,
    /// Whether a compaction of the vector fields is due or finished.
    pub compacts: bool,
    /// The definition after FT.ALTER, which the contents get first.
    pub extension: Option<Arc<Definition>>,
    /// If the batch has the last keys of a scan, the number of fields that it was for.
    pub scanned_fields_len: Option<usize>,
    /// The number of keys that have been removed.
    pub removals: u64,
    /// An estimate of the index's own memory that those will free.
    pub freed_bytes: usize,
}

#[derive(Clone, Copy)]
struct QueuedKey {
    /// In [`Batch::changes`].
    position: usize,
    /// Its part of [`Batch::work`].
    work: usize,
    /// The bytes that the key's changes wrote. The index keeps about as much of the earlier version.
    written_bytes: usize,
}

impl QueuedKey {
    /// Estimates the work for the key's latest `change`. If a long document counted as a whole, each
    /// append to it would fill the queue, and the next one would wait for a thread.
    fn note(
        &mut self,
        Change { key, source, .. }: &Change,
        definition: &Definition,
        hasher: &Hasher,
    ) {
        self.work = CHANGE_WORK + key.len();
        let Some(source) = source else { return };
        let mut value_work = source.value_bytes().min(VALUE_WORK_MAX);
        if value_work > EXAMINED_BYTES_MIN {
            // Any part of a hash may be new, and the index then has to free its earlier version.
            self.written_bytes = match source.written_bytes(value_work) {
                Some(bytes) => self.written_bytes + bytes,
                None => source.value_bytes() / FREED_BYTES_PER_WORK,
            };
            if self.written_bytes < value_work {
                let used_bytes = self.written_bytes + source.indexed_bytes(definition, hasher);
                value_work = used_bytes.clamp(EXAMINED_WORK_MIN, value_work);
            }
        }
        self.work += value_work;
    }
}

impl Batch {
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && !self.compacts && self.has_only_documents()
    }

    /// Whether it neither empties the contents, nor adds or completes a field.
    pub fn has_only_documents(&self) -> bool {
        !self.is_reset && self.extension.is_none() && self.scanned_fields_len.is_none()
    }

    /// Returns whether it is the key's first change.
    pub fn push(&mut self, change: Change, definition: &Definition, hasher: &Hasher) -> bool {
        let hash = hasher.hash(&change.key);
        let is_same_key = |queued: &QueuedKey| self.changes[queued.position].key == change.key;
        let earlier = self.keys.get(&hash).copied().filter(is_same_key);
        let first = QueuedKey { position: self.changes.len(), work: 0, written_bytes: 0 };
        let mut queued = earlier.unwrap_or(first);
        self.work -= queued.work;
        queued.note(&change, definition, hasher);
        self.work += queued.work;
        self.largest_work = self.largest_work.max(queued.work);
        self.keys.insert(hash, queued);
        match earlier {
            Some(_) => {
                let is_move = change.is_move && self.changes[queued.position].is_move;
                self.changes[queued.position] = Change { is_move, ..change };
            }
            None => self.changes.push(change),
        }
        earlier.is_none()
    }

    /// Adds the work of freeing removed values of this size.
    pub fn add_freeing(&mut self, released_bytes: usize) {
        self.work += released_bytes / FREED_BYTES_PER_WORK;
    }
}

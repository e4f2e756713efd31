//! Changes that are applied to an index together. A batch holds whole transactions.

use std::collections::HashMap;
use std::sync::Arc;

use ringfort_store::{Hasher, ReleasedBytes};

use crate::contents::Change;

#[derive(Default)]
pub struct Batch {
    /// In the order of their first changes, which becomes that of equal results.
    pub changes: Vec<Change>,
    /// The positions in `changes`, by the hashes of the keys. Only a key's last value is indexed,
    /// so a batch never outgrows the data.
    positions: HashMap<u64, usize>,
    /// The size of the values to index and to free.
    pub bytes: usize,
    /// Whether the contents are emptied first.
    pub is_reset: bool,
    /// Whether the batch has the last keys of a scan.
    pub ends_scan: bool,
    /// An estimate of the index's own memory that the batch will free.
    pub freed: ReleasedBytes,
    released: Vec<Arc<ReleasedBytes>>,
}

/// Estimates the work for a change. A very large value is shared with its key, and mostly not
/// indexed, so it must not fill the queue alone.
fn bytes_of(Change { key, source }: &Change) -> usize {
    key.len() + source.as_ref().map_or(0, |source| source.value_bytes().min(1 << 20))
}

impl Batch {
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && !self.is_reset && !self.ends_scan
    }

    /// Returns whether it is the key's first change.
    pub fn push(&mut self, change: Change, hasher: &Hasher) -> bool {
        let len = self.changes.len();
        self.bytes += bytes_of(&change);
        let position = self.positions.entry(hasher.hash(&change.key)).or_insert(usize::MAX);
        match self.changes.get_mut(*position).filter(|earlier| earlier.key == change.key) {
            Some(earlier) => self.bytes -= bytes_of(&std::mem::replace(earlier, change)),
            None => {
                *position = self.changes.len();
                self.changes.push(change);
            }
        }
        self.changes.len() > len
    }

    /// Keeps `released` until the batch has been applied.
    pub fn release(&mut self, released: &Arc<ReleasedBytes>) {
        self.bytes += released.get();
        self.released.push(Arc::clone(released));
    }
}

//! Compacts the vector fields of a large index on a copy, while its queries and batches continue.
//!
//! Doing that in a batch would make all queries and writers wait for a time that grows with the
//! index. The copy misses the batches that are applied meanwhile, so their changes are recorded and
//! applied to it too. A later batch then replaces the contents by the copy.
//!
//! No graph work is handed out until then, because the copy would not get its results.

use std::sync::Arc;

use ringfort_store::Hasher;

use super::batch::Batch;
use crate::contents::{Change, Contents};
use crate::schema::Definition;

/// An index with at most this many documents is compacted in a batch, within milliseconds.
pub const IN_PLACE_DOCUMENTS_MAX: usize = 16 << 10;

/// The copy may never catch up with a saturated index, so a batch applies what remains after this.
pub const CATCH_UP_ROUNDS_MAX: usize = 8;

pub struct Compaction {
    /// The number of the batch that has started it.
    pub id: u64,
    stage: Stage,
    /// The changes that the copy lacks.
    missed: Batch,
}

enum Stage {
    /// It waits for a thread.
    Due(Arc<Contents>),
    Running,
    Finished(Box<Contents>),
}

impl Compaction {
    pub fn new(id: u64, contents: Arc<Contents>) -> Compaction {
        Compaction { id, stage: Stage::Due(contents), missed: Batch::default() }
    }

    pub fn is_due(&self) -> bool {
        matches!(self.stage, Stage::Due(_))
    }

    /// Returns the contents to copy, unless a thread has taken them.
    pub fn begin(&mut self) -> Option<Arc<Contents>> {
        let Stage::Due(contents) = &self.stage else { return None };
        let contents = Arc::clone(contents);
        self.stage = Stage::Running;
        Some(contents)
    }

    /// Records the changes of a batch that is applied to the original.
    pub fn record(&mut self, changes: &[Change], definition: &Definition, hasher: &Hasher) {
        for change in changes {
            self.missed.push(change.clone(), definition, hasher);
        }
    }

    pub fn take_missed(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.missed).changes
    }

    pub fn finish(&mut self, copy: Contents) {
        self.stage = Stage::Finished(Box::new(copy));
    }

    pub fn is_finished(&self) -> bool {
        matches!(self.stage, Stage::Finished(_))
    }

    /// Replaces `contents` by the copy, if that is finished.
    pub fn install(self, contents: &mut Arc<Contents>, threads: usize) {
        if let Stage::Finished(mut copy) = self.stage {
            copy.apply(self.missed.changes, threads);
            copy.take_counts_of(contents);
            *contents = Arc::from(copy);
        }
    }
}

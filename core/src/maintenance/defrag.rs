//! Active defragmentation: moves keys and values out of sparsely used memory, so that it can be
//! released.
//!
//! A [`DefragPass`] walks the stripes that a worker owns, in bounded steps. The data heap decides
//! which allocations are worth moving. The node decides when a pass runs and how fast. This module
//! has no clock.
//!
//! Allocations shared with a snapshot or a copy are not moved. Neither are the indexes of
//! consumer groups, because the standard library hides their nodes. A value that a search index
//! shares is copied, and the change feed gives the index the copy.

use ringfort_collections::defrag::Mover;
use ringfort_heap::Scope;
use ringfort_store::{Cursor, epoch};

use crate::keyspace::guards::StripeGuard;
use crate::keyspace::view::Keyspace;

/// The active defragmentation counters for INFO. A hit is an allocation or key that was moved; a
/// miss is one that was not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DefragStats {
    pub hits: u64,
    pub misses: u64,
    pub key_hits: u64,
    pub key_misses: u64,
    pub cpu_us: u64,
}

impl DefragStats {
    pub fn add(&mut self, other: &DefragStats) {
        self.hits += other.hits;
        self.misses += other.misses;
        self.key_hits += other.key_hits;
        self.key_misses += other.key_misses;
        self.cpu_us += other.cpu_us;
    }
}

/// The progress of one worker's active defragmentation pass over its stripes of all databases. The
/// pass runs in steps.
#[derive(Default)]
pub struct DefragPass {
    database: usize,
    cursor: Cursor,
    /// Keys that the defragmentation pass has found and not yet processed. The last one is next.
    pending: Vec<Box<[u8]>>,
    /// The number of parts (pages, nodes, chunks) of the next key's value that earlier
    /// defragmentation steps have processed.
    parts_done: usize,
}

impl DefragPass {
    /// Runs one step of active defragmentation, of about `work` units (see [`Mover`]), and unlocks
    /// the stripes that it used. Call it inside [`Scope::compacting`]. Returns whether the pass has
    /// more to do.
    pub fn step(&mut self, keyspace: &mut Keyspace, work: usize) -> bool {
        let (keyspace, mut mover) = (&mut *StripeGuard::new(keyspace), Mover::new(work));
        while !mover.is_exhausted() && self.database < keyspace.databases.len() {
            match self.pending.pop() {
                Some(key) => self.process_key(keyspace, key, &mut mover),
                None => self.find_keys(keyspace, &mut mover),
            }
        }
        // While the cache of free blocks is bypassed, so that the vacated ones reach their slabs.
        epoch::collect();
        keyspace.stats.defrag.hits += mover.hits();
        keyspace.stats.defrag.misses += mover.misses();
        self.database < keyspace.databases.len()
    }

    fn find_keys(&mut self, keyspace: &mut Keyspace, mover: &mut Mover) {
        if self.cursor == Cursor::END {
            (self.database, self.cursor) = (self.database + 1, Cursor::START);
            return;
        }
        let pending = &mut self.pending;
        let report = |key: &[u8]| {
            let _scope = Scope::general();
            pending.push(key.into());
        };
        mover.count_visit();
        self.cursor =
            keyspace.databases[self.database].defragment_table(self.cursor, mover, report);
    }

    fn process_key(&mut self, keyspace: &mut Keyspace, key: Box<[u8]>, mover: &mut Mover) {
        let hits = mover.hits();
        mover.begin_value(self.parts_done);
        keyspace.databases[self.database].defragment_entry(&keyspace.hasher.key(&key), mover);
        self.parts_done = mover.unfinished_at().unwrap_or(0);
        if mover.unfinished_at().is_some() {
            self.pending.push(key);
        } else if mover.hits() > hits {
            keyspace.stats.defrag.key_hits += 1;
        } else {
            keyspace.stats.defrag.key_misses += 1;
        }
    }
}

//! The eviction pool: the best candidates that sampling has found, kept from one eviction to the
//! next, so that a few samples each time come close to the best of all keys.
//!
//! A candidate is a key's fingerprint, because a key may be long.

use ringfort_store::{Fingerprint, Hasher};

/// The number of candidates that the eviction pool holds, the same as in Redis.
const POOL_ENTRIES: usize = 16;

#[derive(Debug, Default)]
pub(super) struct EvictionPool {
    /// The candidate keys for eviction, sorted by ascending score, so the best one is last.
    candidates: Vec<Candidate>,
}

#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) score: u64,
    pub(super) database: usize,
    pub(super) key: Fingerprint,
}

impl EvictionPool {
    pub(super) fn offer(&mut self, hasher: &Hasher, score: u64, database: usize, key: &[u8]) {
        let is_full = self.candidates.len() == POOL_ENTRIES;
        if is_full && score <= self.candidates[0].score {
            return;
        }
        let key = hasher.key(key).fingerprint();
        // A later sample of a key replaces an earlier one.
        let is_same = |known: &Candidate| known.key == key && known.database == database;
        if let Some(index) = self.candidates.iter().position(is_same).or(is_full.then_some(0)) {
            self.candidates.remove(index);
        }
        let at = self.candidates.partition_point(|candidate| candidate.score < score);
        self.candidates.insert(at, Candidate { score, database, key });
    }

    /// Removes and returns the best candidate for eviction, or `None` if the pool is empty.
    pub(super) fn pop(&mut self) -> Option<Candidate> {
        self.candidates.pop()
    }
}

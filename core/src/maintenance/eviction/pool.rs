//! The eviction pool: the best candidates that sampling has found. It persists between evictions,
//! so that a few samples per eviction approximate the best choice among all keys.

use crate::store::same_bytes;

/// The capacity of the pool, the same as in Redis.
const POOL_ENTRIES: usize = 16;

/// Key buffers larger than this many bytes are freed instead of reused.
const KEPT_KEY_BYTES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Pool {
    /// Sorted by ascending score.
    candidates: Vec<Candidate>,
    /// Key buffers of former candidates, so that a new one needs no allocation.
    spare_keys: Vec<Vec<u8>>,
}

#[derive(Debug)]
struct Candidate {
    score: u64,
    database: usize,
    key: Vec<u8>,
}

impl Pool {
    pub(super) fn offer(&mut self, score: u64, database: usize, key: &[u8]) {
        let is_full = self.candidates.len() == POOL_ENTRIES;
        if is_full && score <= self.candidates[0].score {
            return;
        }
        // A later sample of a key replaces an earlier one.
        let is_same = |known: &Candidate| known.database == database && same_bytes(&known.key, key);
        let replaced = self.candidates.iter().position(is_same).or(is_full.then_some(0));
        let mut buffer = match replaced {
            Some(index) => self.candidates.remove(index).key,
            None => self.spare_keys.pop().unwrap_or_default(),
        };
        trim(&mut buffer);
        key.clone_into(&mut buffer);
        let at = self.candidates.partition_point(|candidate| candidate.score < score);
        self.candidates.insert(at, Candidate { score, database, key: buffer });
    }

    /// Removes the best candidate. Returns its score and database, and puts its key in `key`.
    pub(super) fn pop(&mut self, key: &mut Vec<u8>) -> Option<(u64, usize)> {
        let best = self.candidates.pop()?;
        let mut spare = std::mem::replace(key, best.key);
        trim(&mut spare);
        self.spare_keys.push(spare);
        Some((best.score, best.database))
    }
}

/// Frees a key buffer that is too large to keep.
pub(super) fn trim(buffer: &mut Vec<u8>) {
    if buffer.capacity() > KEPT_KEY_BYTES_MAX {
        *buffer = Vec::new();
    }
}

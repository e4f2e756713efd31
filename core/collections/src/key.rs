//! A key with its slot and hash, which are computed only once per lookup.

use std::hash::{BuildHasher, Hasher as _};

use ringfort_resp::slot::{Slot, slot_of};

/// A key's bytes, its slot, and its hash under this process's seed.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    pub bytes: &'a [u8],
    pub slot: Slot,
    /// The key's hash. Hash tables use the upper 32 bits: see [`Key::position`].
    pub hash: u64,
}

/// Identifies a key by its slot and 64-bit hash instead of its bytes. Two keys share a fingerprint
/// only if their hashes collide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    pub hash: u64,
    pub slot: Slot,
}

impl Key<'_> {
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint { hash: self.hash, slot: self.slot }
    }

    /// Returns the upper 32 bits of the key's hash: its position in its slot's hash table, as a
    /// fraction of 2³². Tables of any size keep entries in this order, so scan cursors stay valid
    /// across resizes.
    #[inline]
    pub fn position(&self) -> u32 {
        (self.hash >> 32) as u32
    }
}

/// Hashes keys. All workers of a process share the seed, so they compute the same hash for a key.
#[derive(Clone, Debug)]
pub struct Hasher {
    state: ahash::RandomState,
}

#[cfg(debug_assertions)]
thread_local! {
    /// If a test sets this to `Some`, it records the name of every [`Key`] created. Every table
    /// lookup needs a `Key`, so this shows which keys were accessed.
    pub static LOOKED_UP: std::cell::RefCell<Option<Vec<Vec<u8>>>> = const { std::cell::RefCell::new(None) };
}

impl Hasher {
    /// Creates a hasher. The seed must be random per process: a client that knew it could choose
    /// colliding keys.
    pub fn new(seed: [u64; 4]) -> Hasher {
        Hasher { state: ahash::RandomState::with_seeds(seed[0], seed[1], seed[2], seed[3]) }
    }

    // Inlined into an unoptimised crate, hashing would dominate the time of the tests.
    #[cfg_attr(not(debug_assertions), inline)]
    pub fn key<'a>(&self, bytes: &'a [u8]) -> Key<'a> {
        self.key_inlined(bytes)
    }

    /// Like [`Hasher::key`], for the loop over a pipeline, where a call is a tenth of the cost.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn key_inlined<'a>(&self, bytes: &'a [u8]) -> Key<'a> {
        #[cfg(debug_assertions)]
        LOOKED_UP.with_borrow_mut(|all| all.iter_mut().for_each(|all| all.push(bytes.to_vec())));
        Key { bytes, slot: slot_of(bytes), hash: self.hash(bytes) }
    }

    /// Hashes arbitrary bytes. The result is the same on all workers, so tables built with it can
    /// move between them.
    #[cfg_attr(not(debug_assertions), inline)]
    pub fn hash(&self, bytes: &[u8]) -> u64 {
        let mut hasher = self.state.build_hasher();
        hasher.write(bytes);
        hasher.finish()
    }

    #[inline]
    pub fn position(&self, bytes: &[u8]) -> u32 {
        (self.hash(bytes) >> 32) as u32
    }
}

/// Returns whether two byte slices are equal. Most keys are short, and for them two loads are
/// cheaper than a call to `memcmp`.
#[inline]
pub fn same_bytes(left: &[u8], right: &[u8]) -> bool {
    if left.len() != right.len() || left.len() > 16 {
        return left == right;
    }
    if let (Some(left_first), Some(left_last)) = (left.first_chunk::<8>(), left.last_chunk::<8>()) {
        return right.first_chunk() == Some(left_first) && right.last_chunk() == Some(left_last);
    }
    if let (Some(left_first), Some(left_last)) = (left.first_chunk::<4>(), left.last_chunk::<4>()) {
        return right.first_chunk() == Some(left_first) && right.last_chunk() == Some(left_last);
    }
    left.iter().eq(right)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_bytes_detects_any_difference() {
        for length in 0..40 {
            let bytes: Vec<u8> = (0..length).collect();
            assert!(same_bytes(&bytes, &bytes.clone()));
            assert!(!same_bytes(&bytes, &[&bytes[..], b"x"].concat()));
            for index in 0..bytes.len() {
                let mut other = bytes.clone();
                other[index] ^= 0x80;
                assert!(!same_bytes(&bytes, &other), "byte {index} of {length}");
            }
        }
    }
}

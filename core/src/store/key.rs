//! A key with its slot and hash, each computed once on the key's way to a table.

use crate::slot::{BLOCK_SLOTS, Slot, slot_of};
use std::hash::{BuildHasher, Hasher as _};

/// A key's bytes, its slot, and its hash under this process's seed.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    pub bytes: &'a [u8],
    pub slot: Slot,
    /// Tables use the upper 32 bits: see [`Key::position`].
    pub hash: u64,
}

/// Identifies a key without its bytes. Two keys share one only if their 64-bit hashes collide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    pub hash: u64,
    pub slot: Slot,
}

impl Key<'_> {
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint { hash: self.hash, slot: self.slot }
    }

    /// Where in its slot's table the key belongs, as a fraction of 2³². Tables keep entries in this order, whatever
    /// their size, which is what keeps a scan's cursor valid.
    #[inline]
    pub(crate) fn position(&self) -> u32 {
        (self.hash >> 32) as u32
    }

    /// The key's position in the table of a compact block.
    #[inline]
    pub(super) fn compact_position(&self) -> u32 {
        compact_position(self.slot.place_in_block(), self.position())
    }
}

const PLACE_BITS: u32 = BLOCK_SLOTS.ilog2();

/// The position in a compact block's table for a position in the slot at `place` of the block.
#[inline]
pub(super) fn compact_position(place: usize, position: u32) -> u32 {
    (place as u32) << (u32::BITS - PLACE_BITS) | position >> PLACE_BITS
}

/// The place of the slot, and the least position in it, that [`compact_position`] maps to this.
pub(super) fn split_compact_position(compact: u32) -> (usize, u32) {
    ((compact >> (u32::BITS - PLACE_BITS)) as usize, compact << PLACE_BITS)
}

/// Computes the positions of keys in the tables of one block.
#[derive(Clone, Copy)]
pub(super) struct Positions<'a> {
    pub(super) hasher: &'a Hasher,
    pub(super) is_compact: bool,
}

impl Positions<'_> {
    #[inline]
    pub(super) fn of(self, key: &[u8]) -> u32 {
        let position = self.hasher.position(key);
        if !self.is_compact {
            return position;
        }
        compact_position(slot_of(key).place_in_block(), position)
    }

    #[inline]
    pub(super) fn of_key(self, key: &Key<'_>) -> u32 {
        if self.is_compact { key.compact_position() } else { key.position() }
    }
}

/// Hashes keys. All cores of a process share the seed, so that a key hashed on one is found on another.
#[derive(Clone, Debug)]
pub struct Hasher {
    state: ahash::RandomState,
}

#[cfg(test)]
thread_local! {
    /// While a test wants to know: every [`Key`] that was made, without which no table is asked.
    pub(crate) static LOOKED_UP: std::cell::RefCell<Option<Vec<Vec<u8>>>> = const { std::cell::RefCell::new(None) };
}

impl Hasher {
    /// The seed must be random per process: a client that knew it could choose keys that collide.
    pub fn new(seed: [u64; 4]) -> Hasher {
        Hasher { state: ahash::RandomState::with_seeds(seed[0], seed[1], seed[2], seed[3]) }
    }

    #[inline]
    pub fn key<'a>(&self, bytes: &'a [u8]) -> Key<'a> {
        #[cfg(test)]
        LOOKED_UP.with_borrow_mut(|all| all.iter_mut().for_each(|all| all.push(bytes.to_vec())));
        Key { bytes, slot: slot_of(bytes), hash: self.hash(bytes) }
    }

    /// The hash of any bytes. What is kept by it can be moved between all cores of the process.
    #[inline]
    pub fn hash(&self, bytes: &[u8]) -> u64 {
        let mut hasher = self.state.build_hasher();
        hasher.write(bytes);
        hasher.finish()
    }

    #[inline]
    pub(super) fn position(&self, bytes: &[u8]) -> u32 {
        (self.hash(bytes) >> 32) as u32
    }
}

/// Whether the bytes are the same. Most keys are short: two loads cost less than the call of a general comparison.
#[inline]
pub(crate) fn same_bytes(left: &[u8], right: &[u8]) -> bool {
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
    fn bytes_are_the_same_only_if_all_are() {
        for length in 0..40 {
            let bytes: Vec<u8> = (0..length).collect();
            assert!(same_bytes(&bytes, &bytes.clone()));
            assert!(!same_bytes(&bytes, &[&bytes[..], b"x"].concat()));
            for index in 0..bytes.len() {
                let mut other = bytes.clone();
                other[index] ^= 0x80;
                assert!(!same_bytes(&bytes, &other), "{index} of {length}");
            }
        }
    }
}

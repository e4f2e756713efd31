//! A key's position in the hash tables of a stripe.

use ringfort_resp::slot::{STRIPE_SLOTS, slot_of};

use crate::{Hasher, Key};

const PLACE_BITS: u32 = STRIPE_SLOTS.ilog2();

/// Maps a key's hash position within its slot to the position in a compact stripe's hash table,
/// which all slots of the stripe share. `place` is the slot's index within the stripe.
#[inline]
pub(super) fn compact_position(place: usize, position: u32) -> u32 {
    (place as u32) << (u32::BITS - PLACE_BITS) | position >> PLACE_BITS
}

/// Returns the key's hash position for a compact stripe, which stores all of its 64 slots in a
/// single hash table.
#[inline]
pub(crate) fn compact_position_of(key: &Key<'_>) -> u32 {
    compact_position(key.slot.place_in_stripe(), key.position())
}

/// Splits a position in the hash table that all slots of a compact stripe share. Returns the slot's
/// index within the stripe, and the smallest hash position in that slot that [`compact_position`]
/// maps to `compact`.
pub(super) fn split_compact_position(compact: u32) -> (usize, u32) {
    ((compact >> (u32::BITS - PLACE_BITS)) as usize, compact << PLACE_BITS)
}

/// Computes the positions (32-bit hashes that order a table) of keys in the hash tables of one
/// stripe.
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
        compact_position(slot_of(key).place_in_stripe(), position)
    }

    #[inline]
    pub(super) fn of_key(self, key: &Key<'_>) -> u32 {
        if self.is_compact { compact_position_of(key) } else { key.position() }
    }
}

//! A stripe's hashes that have fields with a TTL, ordered by their earliest field's time.
//!
//! Every write keeps the index exact, so active expiry finds expired fields without scanning. Each
//! hash tracks its individual fields itself. Cold hashes are ordered separately, because they must be
//! loaded before a field can be removed.
//!
//! A copy of each key would be larger than a small hash. So an item has only a [`KeyId`], which leads
//! to the entry in the stripe's tables.

use ringfort_collections::defrag::Mover;
use ringfort_collections::sorted_chunks::SortedChunks;
use ringfort_resp::slot::{STRIPE_SLOTS, Slot};

/// The typical memory of an item, in chunks that are not full.
pub(super) const ITEM_BYTES: usize = 24;

/// The earliest expiry time of a hash's fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Deadline {
    pub(super) at: i64,
    /// Whether the value is in the tier, and must be loaded before its fields can expire.
    pub(super) is_cold: bool,
}

/// A key's hash, with the index of its slot within the stripe in place of the lowest bits. The other
/// 58 bits depend on a secret seed, so two keys of a stripe do not have the same ID in practice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyId(u64);

impl KeyId {
    pub(super) const FIRST: KeyId = KeyId(0);
    const PLACE_MASK: u64 = STRIPE_SLOTS as u64 - 1;

    pub(super) fn new(hash: u64, slot: Slot) -> KeyId {
        KeyId(hash & !KeyId::PLACE_MASK | slot.place_in_stripe() as u64)
    }

    pub(super) fn next(self) -> Option<KeyId> {
        self.0.checked_add(1).map(KeyId)
    }

    pub(super) fn place_in_stripe(self) -> usize {
        (self.0 & KeyId::PLACE_MASK) as usize
    }

    /// See [`Key::position`](crate::Key::position).
    pub(super) fn position(self) -> u32 {
        (self.0 >> u32::BITS) as u32
    }

    pub(super) fn has_hash(self, hash: u64) -> bool {
        (self.0 ^ hash) & !KeyId::PLACE_MASK == 0
    }
}

type Order = SortedChunks<(i64, KeyId), (), 32>;

#[derive(Default)]
pub(super) struct FieldExpiries {
    hot: Order,
    cold: Order,
}

impl FieldExpiries {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.hot.len() + self.cold.len()
    }

    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        self.hot.memory_bytes() + self.cold.memory_bytes()
    }

    /// Records that a hash's deadline has changed from `before` to `after`.
    pub(super) fn change(&mut self, id: KeyId, before: Option<Deadline>, after: Option<Deadline>) {
        if let Some(Deadline { at, is_cold }) = before {
            self.order_mut(is_cold).remove((at, id));
        }
        if let Some(Deadline { at, is_cold }) = after {
            self.order_mut(is_cold).insert((at, id), ());
        }
    }

    fn order_mut(&mut self, is_cold: bool) -> &mut Order {
        if is_cold { &mut self.cold } else { &mut self.hot }
    }

    /// Returns the hot or the cold hashes with a field that expired before `now`, the earliest first.
    pub(super) fn due(&self, now: i64, is_cold: bool) -> impl Iterator<Item = KeyId> {
        let order = if is_cold { &self.cold } else { &self.hot };
        order.range(..(now, KeyId::FIRST)).map(|((_, id), ())| id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (KeyId, Deadline)> {
        [(&self.hot, false), (&self.cold, true)].into_iter().flat_map(|(order, is_cold)| {
            order.range(..).map(move |((at, id), ())| (id, Deadline { at, is_cold }))
        })
    }

    /// Moves all chunks at once. There is one for about twenty hashes of the stripe.
    pub(super) fn defragment(&mut self) {
        let mover = &mut Mover::new(usize::MAX);
        self.hot.defragment(mover, &mut |_, ()| {});
        self.cold.defragment(mover, &mut |_, ()| {});
    }

    /// Frees about `items` of an index that is being discarded. Returns whether any are left.
    pub(super) fn drop_some(&mut self, mut items: usize) -> bool {
        self.hot.drop_some(&mut items) || self.cold.drop_some(&mut items)
    }
}

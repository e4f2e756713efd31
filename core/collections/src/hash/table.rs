//! The form of a hash with many fields or much data.
//!
//! Each field is one record in [`Records`]: name, value, and eight more bytes if it has an expiry
//! time. Such fields are also in an expiry index, so expired fields are found without a scan.
//! Setting or clearing an expiry time costs O(log n) in the number of expiring fields. A hash
//! without them has no overhead.
//!
//! The caller supplies the current time. An expired field stays until the caller removes it.

use super::{FieldExpiry, FieldRef};
use crate::cow::SharedSlice;
use crate::defrag::{Defragment, Mover};
use crate::key::Hasher;
use crate::records::{Field, RecordId, Records, RecordsSnapshot};
use crate::sorted_chunks::SortedChunks;

/// The fields that have an expiry time, ordered by it.
type Expiries = SortedChunks<(i64, RecordId), (), 64>;

#[derive(Clone, Default)]
pub(super) struct FieldTable {
    fields: Records<Field>,
    /// The expiry index: the expiry time and record ID of each expiring field.
    expiries: Expiries,
}

impl FieldTable {
    pub fn with_capacity(len: usize) -> FieldTable {
        FieldTable { fields: Records::with_capacity(len), expiries: Expiries::default() }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.fields.len()
    }

    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.fields.memory_bytes() + self.expiries.memory_bytes()
    }

    #[inline]
    pub fn arena_bytes(&self) -> usize {
        self.fields.arena_bytes()
    }

    pub fn has_room(&self) -> bool {
        self.fields.has_room()
    }

    #[inline]
    pub fn get(&self, hash: u64, name: &[u8]) -> Option<FieldRef<'_>> {
        let id = self.fields.find(hash, name)?;
        Some(FieldRef::of(self.fields.record(id)))
    }

    pub fn share(&self, hash: u64, name: &[u8]) -> Option<SharedSlice> {
        let id = self.fields.find(hash, name)?;
        Some(SharedSlice::new(self.fields.allocation(id), self.fields.value(id)))
    }

    #[inline]
    pub fn set(
        &mut self,
        hasher: &Hasher,
        hash: u64,
        name: &[u8],
        value: &[u8],
        expiry: FieldExpiry,
    ) -> bool {
        let Some(id) = self.fields.find(hash, name) else {
            self.insert(hasher, hash, name, value, expiry.applied_to(None));
            return true;
        };
        let before = self.fields.expire_at(id);
        let after = expiry.applied_to(before);
        if before == after
            && self.fields.value(id).len() == value.len()
            && !self.fields.is_frozen(id)
        {
            self.fields.value_mut(id).copy_from_slice(value);
        } else {
            self.replace(hasher, hash, id, (name, value), before, after);
        }
        false
    }

    pub fn set_expiry(
        &mut self,
        hasher: &Hasher,
        hash: u64,
        name: &[u8],
        expire_at: Option<i64>,
    ) -> bool {
        let Some(id) = self.fields.find(hash, name) else { return false };
        let before = self.fields.expire_at(id);
        if let (Some(old), Some(new)) = (before, expire_at)
            && !self.fields.is_frozen(id)
        {
            self.fields.set_expire_at(id, new);
            self.expiries.remove((old, id));
            self.expiries.insert((new, id), ());
        } else if before != expire_at {
            let value = self.fields.value(id).to_vec();
            self.replace(hasher, hash, id, (name, &value), before, expire_at);
        }
        true
    }

    #[inline]
    pub fn remove(&mut self, hasher: &Hasher, hash: u64, name: &[u8]) -> bool {
        let Some(id) = self.fields.find(hash, name) else { return false };
        self.take_out(hasher, hash, id);
        true
    }

    #[inline]
    pub fn next_expiry(&self) -> Option<i64> {
        self.expiries.first_key().map(|(at, _)| at)
    }

    pub fn expiring_len(&self) -> usize {
        self.expiries.len()
    }

    #[inline]
    pub fn due_len(&self, time: i64) -> usize {
        match self.next_expiry() {
            Some(first) if first < time => {
                self.expiries.range(..(time, RecordId::from_bits(0))).count()
            }
            _ => 0,
        }
    }

    pub fn take_due(&mut self, hasher: &Hasher, time: i64) -> Option<Vec<u8>> {
        let (at, id) = self.expiries.first_key()?;
        if at >= time {
            return None;
        }
        let name = self.fields.key(id).to_vec();
        self.take_out(hasher, hasher.hash(&name), id);
        Some(name)
    }

    #[inline]
    pub fn random(&self, random: u64) -> Option<FieldRef<'_>> {
        self.fields.random(random).map(|id| FieldRef::of(self.fields.record(id)))
    }

    pub fn iter(&self) -> impl Iterator<Item = FieldRef<'_>> {
        self.records().map(FieldRef::of)
    }

    pub fn records(&self) -> impl Iterator<Item = &[u8]> {
        self.fields.iter().map(|(_, record)| record)
    }

    pub fn scan(&self, cursor: u64, limit: usize, mut f: impl FnMut(FieldRef<'_>)) -> u64 {
        self.fields.scan(cursor, limit, |_, record| f(FieldRef::of(record)))
    }

    pub fn hold(&self) -> RecordsSnapshot<Field> {
        self.fields.hold()
    }

    pub fn drop_some(&mut self, budget: usize) -> bool {
        self.fields.drop_some(budget) | self.expiries.drop_some(&mut { budget })
    }

    fn insert(
        &mut self,
        hasher: &Hasher,
        hash: u64,
        name: &[u8],
        value: &[u8],
        expire_at: Option<i64>,
    ) {
        let FieldTable { fields, expiries } = self;
        let parts = Field::parts(name, value, expire_at);
        let id = fields.insert(hasher, hash, &parts.slices(), |record, old, new| {
            follow(expiries, record, old, new);
        });
        if let Some(at) = expire_at {
            expiries.insert((at, id), ());
        }
    }

    /// Rewrites the hash field in record `id` with `name`, `value` and the expiry time `after`, and
    /// updates the expiry index. `before` is its previous expiry time.
    fn replace(
        &mut self,
        hasher: &Hasher,
        hash: u64,
        id: RecordId,
        (name, value): (&[u8], &[u8]),
        before: Option<i64>,
        after: Option<i64>,
    ) {
        let FieldTable { fields, expiries } = self;
        // Remove the index entry first, because another record may take over this ID.
        if let Some(at) = before {
            expiries.remove((at, id));
        }
        let parts = Field::parts(name, value, after);
        let id = fields.replace(hasher, hash, id, &parts.slices(), |record, old, new| {
            follow(expiries, record, old, new);
        });
        if let Some(at) = after {
            expiries.insert((at, id), ());
        }
    }

    fn take_out(&mut self, hasher: &Hasher, hash: u64, id: RecordId) {
        let FieldTable { fields, expiries } = self;
        if let Some(at) = fields.expire_at(id) {
            expiries.remove((at, id));
        }
        fields.remove(hasher, hash, id, |record, old, new| follow(expiries, record, old, new));
    }

    #[cfg(test)]
    pub fn check_invariants(&self, hasher: &Hasher) {
        self.fields.check_invariants(hasher);
        let expiring = |(id, record)| Some((Field::expire_at(record)?, id));
        let mut wanted: Vec<_> = self.fields.iter().filter_map(expiring).collect();
        wanted.sort();
        assert_eq!(self.expiries.range(..).map(|(key, ())| key).collect::<Vec<_>>(), wanted);
    }
}

/// Updates a hash's index of field expiry times after garbage collection moved the field `record`
/// from ID `old` to `new`. Does nothing if the field has no expiry time.
#[inline]
fn follow(expiries: &mut Expiries, record: &[u8], old: RecordId, new: RecordId) {
    if let Some(at) = Field::expire_at(record) {
        expiries.remove((at, old));
        expiries.insert((at, new), ());
    }
}

impl Defragment for FieldTable {
    fn defragment(&mut self, mover: &mut Mover) {
        self.fields.defragment(mover);
        self.expiries.defragment(mover, &mut |_, ()| {});
    }
}

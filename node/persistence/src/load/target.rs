//! The databases that a load fills on one worker, and the batches in which their keys arrive.

use std::borrow::Cow;

use ringfort_heap::Scope;
use ringfort_store::rdb::value::StoredValue;
use ringfort_store::{Collection, Database, Key, OwnedEntry};

/// One worker's part of the databases that a load is filling. They are not served yet.
pub struct LoadTarget {
    /// The ID of the load (from a file or a full sync) that is filling these databases.
    pub(super) number: u64,
    pub(super) databases: Vec<Database>,
    /// The number of duplicate keys that this worker has found in the RDB being loaded. A valid RDB
    /// has none.
    pub(super) duplicates: u64,
}

/// A batch of keys parsed from an RDB, sent to the worker that owns them.
#[derive(Default)]
pub(super) struct LoadBatch {
    pub(super) bytes: Vec<u8>,
    pub(super) entries: Vec<BatchEntry>,
    /// The total size of the large strings and collections in a batch of loaded keys. They have
    /// their own allocations, outside the batch's buffer.
    pub(super) owned_bytes: usize,
}

impl LoadBatch {
    /// Returns the allocated bytes, which can be several times those of the keys and values.
    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.entries.capacity() * size_of::<BatchEntry>() + self.owned_bytes
    }
}

pub(super) struct BatchEntry {
    pub(super) database: u32,
    pub(super) key_bytes: u32,
    pub(super) value: BatchValue,
    pub(super) expire_at: Option<i64>,
    pub(super) access: u32,
}

pub(super) enum BatchValue {
    /// A string value from an RDB with this length in bytes, stored after its key in the batch's
    /// buffer.
    String(u32),
    /// A string value from an RDB that is too long to be worth copying into the batch's buffer.
    LongString(Vec<u8>),
    Integer(i64),
    Collection(Collection),
}

impl LoadTarget {
    pub(crate) fn databases_mut(&mut self) -> &mut [Database] {
        &mut self.databases
    }

    pub(super) fn insert(
        &mut self,
        database: usize,
        hashed: &Key,
        value: StoredValue,
        expire_at: Option<i64>,
        access: u32,
    ) {
        let database = &mut self.databases[database];
        let key = hashed.bytes;
        let entry = match value {
            StoredValue::String(Cow::Borrowed(bytes)) => {
                OwnedEntry::string(key, bytes, expire_at, access)
            }
            StoredValue::String(Cow::Owned(bytes)) => {
                OwnedEntry::from_vec(key, bytes, expire_at, access)
            }
            StoredValue::Integer(number) => OwnedEntry::integer(key, number, expire_at, access),
            StoredValue::Collection(collection) => {
                OwnedEntry::collection(key, collection, expire_at, access)
            }
        };
        if database.insert_loaded(hashed, entry).is_some() {
            self.duplicates += 1;
        }
    }

    pub(super) fn insert_all(&mut self, batch: LoadBatch) {
        /// The entries between the prefetch of a table, that of its bucket, and the insertion.
        const APART: usize = 8;
        let hasher = self.databases[0].hasher();
        let mut rest = &batch.bytes[..];
        let hash = |entry: &BatchEntry| {
            let value_bytes = if let BatchValue::String(bytes) = entry.value { bytes } else { 0 };
            let (key, after_key) = rest.split_at(entry.key_bytes as usize);
            let (value, after_value) = after_key.split_at(value_bytes as usize);
            rest = after_value;
            (entry.database as usize, hasher.key(key), value)
        };
        let keys: Vec<_> = batch.entries.iter().map(hash).collect();
        let _scope = Scope::data();
        let guard = self.databases[0].epoch_guard();
        for (at, entry) in batch.entries.into_iter().enumerate() {
            if let Some((database, key, _)) = keys.get(at + 2 * APART) {
                self.databases[*database].prefetch_table(key, false);
            }
            if let Some((database, key, _)) = keys.get(at + APART) {
                self.databases[*database].prefetch_bucket(key, &guard);
            }
            let (database, key, string) = &keys[at];
            let value = match entry.value {
                BatchValue::String(_) => StoredValue::String((*string).into()),
                BatchValue::LongString(bytes) => StoredValue::String(bytes.into()),
                BatchValue::Integer(number) => StoredValue::Integer(number),
                BatchValue::Collection(collection) => StoredValue::Collection(collection),
            };
            self.insert(*database, key, value, entry.expire_at, entry.access);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: only the keys and values counted, so a load that waited for a worker held
    /// several times its limit.
    #[test]
    fn a_batch_counts_its_entries_and_spare_capacity() {
        let entry = |number| BatchEntry {
            database: 0,
            key_bytes: 1,
            value: BatchValue::Integer(number),
            expire_at: None,
            access: 0,
        };
        let mut batch = LoadBatch { bytes: vec![b'k'; 1000], ..LoadBatch::default() };
        batch.entries.extend((0..1000).map(entry));
        let filled_bytes = batch.memory_bytes();
        assert!(filled_bytes >= 1000 * (1 + size_of::<BatchEntry>()));
        batch.bytes.reserve(5000);
        assert!(batch.memory_bytes() >= filled_bytes + 5000);
    }
}

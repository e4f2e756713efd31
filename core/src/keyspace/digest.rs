//! DEBUG DIGEST and DEBUG DIGEST-VALUE: digests that are equal on two servers with the same data.
//!
//! The algorithm matches Redis (src/debug.c, version 7.2), so a node can be compared with a Redis
//! server. An entry's digest chains its key, type and value with [`mix`]. The digests of a
//! database's entries are XORed, so neither their order nor their owner matters. Each database
//! number, however, is mixed into the result of all earlier databases. Each worker therefore
//! returns one XOR per database ([`PartialDigest`]), and the node chains the combined values
//! ([`PartialDigest::finish`]).
//!
//! Expired entries that are still stored are included, as in Redis.

mod sorted_set;

use ringfort_collections::stream::{Stream, StreamId};
use ringfort_store::values::hash::HashView;
use ringfort_store::values::list::ListRef;
use ringfort_store::values::set::SetView;
use ringfort_store::{EntryRef, OwnedEntry, Packing, Type, Value};
use sha1::{Digest as _, Sha1};

use crate::keyspace::view::Keyspace;
use crate::propagation::recreate;

/// A SHA-1 hash, or the XOR of several.
pub type Digest = [u8; 20];

/// One worker's part of DEBUG DIGEST: the XOR of the digests of its keys, for each non-empty
/// database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartialDigest {
    databases: Vec<Option<Digest>>,
}

impl PartialDigest {
    pub fn add(&mut self, database: usize, entry: EntryRef) {
        let mut digest = Digest::default();
        mix(&mut digest, entry.key());
        mix_value(&mut digest, &entry);
        if self.databases.len() <= database {
            self.databases.resize(database + 1, None);
        }
        xor(self.databases[database].get_or_insert_default(), &sha1(&digest));
    }

    /// Merges another worker's partial digest into this one.
    pub fn combine(&mut self, other: &PartialDigest) {
        if self.databases.len() < other.databases.len() {
            self.databases.resize(other.databases.len(), None);
        }
        for (sum, part) in self.databases.iter_mut().zip(&other.databases) {
            if let Some(part) = part {
                xor(sum.get_or_insert_default(), part);
            }
        }
    }

    /// Returns the digest of the whole dataset. Call it after combining the parts of all workers.
    pub fn finish(&self) -> Digest {
        let mut whole = Digest::default();
        for (number, entries) in self.databases.iter().enumerate() {
            if let Some(entries) = entries {
                mix(&mut whole, &(number as u32).to_be_bytes());
                xor(&mut whole, entries);
            }
        }
        whole
    }
}

/// Computes one worker's part of DEBUG DIGEST, over the keys that `counts` accepts. Costs a few
/// SHA-1 hashes per entry, and does not yield. Also returns copies of the cold entries with their
/// databases, which the caller must load and [add](PartialDigest::add).
pub fn partial(
    keyspace: &Keyspace,
    counts: impl Fn(&[u8]) -> bool,
) -> (PartialDigest, Vec<(usize, OwnedEntry)>) {
    let mut digest = PartialDigest::default();
    let mut cold = Vec::new();
    for (number, database) in keyspace.databases.iter().enumerate() {
        database.for_each(|entry| match (counts(entry.key()), entry.is_cold()) {
            (true, true) => cold.push((number, entry.copy_as(entry.key()))),
            (true, false) => digest.add(number, entry),
            (false, _) => {}
        });
    }
    (digest, cold)
}

/// Computes DEBUG DIGEST-VALUE of one key. It covers the type, the value and whether there is a
/// TTL, but not the key name. Returns all zeros if there is no entry.
pub fn of_value(entry: Option<EntryRef>) -> Digest {
    let mut digest = Digest::default();
    if let Some(entry) = entry {
        mix_value(&mut digest, &entry);
    }
    digest
}

/// Returns the number that Redis uses for the value type (its `OBJ_*` constant), which DEBUG DIGEST
/// mixes in.
fn type_number(value_type: Type) -> u32 {
    match value_type {
        Type::String => 0,
        Type::List => 1,
        Type::Set => 2,
        Type::SortedSet => 3,
        Type::Hash => 4,
        Type::Extension => 5,
        Type::Stream => 6,
    }
}

fn mix_value(digest: &mut Digest, entry: &EntryRef) {
    let value = entry.value();
    mix(digest, &type_number(value.value_type()).to_be_bytes());
    match value {
        Value::String(string) => string.with_bytes(|bytes| mix(digest, bytes)),
        Value::Packed(Packing::List, _) | Value::List(_) => mix_list(digest, value),
        Value::Packed(Packing::Intset | Packing::Set, _) | Value::Set(_) => mix_set(digest, value),
        Value::Packed(Packing::Hash, _) | Value::Hash(_) => mix_hash(digest, value),
        Value::Packed(Packing::SortedSet, _) | Value::SortedSet(_) => {
            sorted_set::mix_members(digest, value)
        }
        Value::Stream(stream) => mix_stream(digest, stream),
        // Redis's modules contribute nothing here, so this differs from its digest.
        Value::Extension(_) => {
            let mut fields = Vec::new();
            ringfort_store::rdb::value::write(&mut fields, &value, recreate::FORMAT);
            mix(digest, &fields);
        }
    }
    if entry.expire_at().is_some() {
        xor(digest, &sha1(b"!!expire!!"));
    }
}

/// Mixes a list's elements into the digest, in order.
fn mix_list(digest: &mut Digest, value: Value) {
    ListRef::of(value).for_each(|element| element.with_bytes(|text| mix(digest, text)));
}

/// XORs the hashes of a set's members into the digest, so their order does not matter.
fn mix_set(digest: &mut Digest, value: Value) {
    SetView::of(value).for_each(|member| member.with_bytes(|member| xor(digest, &sha1(member))));
}

/// XORs the digests of a hash's fields into the digest, so their order does not matter. As in Redis
/// 7.4 and later, the digest reflects whether a field has a TTL.
fn mix_hash(digest: &mut Digest, value: Value) {
    let Some(hash) = HashView::whole(value) else { return };
    hash.for_each(|name, found| {
        let mut field = Digest::default();
        name.with_bytes(|name| mix(&mut field, name));
        found.value.with_bytes(|value| mix(&mut field, value));
        if found.expire_at.is_some() {
            xor(&mut field, &sha1(b"!!hexpire!!"));
        }
        xor(digest, &sha1(&field));
    });
}

/// Mixes the IDs, fields and values of a stream's entries into the digest, in order. Consumer
/// groups are ignored, as in Redis.
fn mix_stream(digest: &mut Digest, stream: &Stream) {
    for entry in stream.log.range(StreamId::MIN..=StreamId::MAX) {
        let StreamId { ms, seq } = entry.id;
        mix(digest, format!("{ms}.{seq}").as_bytes());
        for (field, value) in entry.fields() {
            field.with_bytes(|bytes| mix(digest, bytes));
            value.with_bytes(|bytes| mix(digest, bytes));
        }
    }
}

/// Mixes `data` into a DEBUG DIGEST value: XORs in its SHA-1, then hashes the result. The result
/// depends on the order of the calls.
fn mix(digest: &mut Digest, data: &[u8]) {
    xor(digest, &sha1(data));
    *digest = sha1(digest);
}

fn xor(digest: &mut Digest, other: &Digest) {
    for (byte, other) in digest.iter_mut().zip(other) {
        *byte ^= other;
    }
}

fn sha1(data: &[u8]) -> Digest {
    Sha1::digest(data).into()
}

#[cfg(test)]
mod tests {
    use ringfort_resp::text::number::hex;
    use ringfort_store::{Expiry, Hasher};

    use super::*;

    fn keyspaces(count: usize) -> Vec<Keyspace> {
        (0..count).map(|_| Keyspace::new(Hasher::new([1, 2, 3, 4]), 16, 7)).collect()
    }

    fn set(keyspaces: &mut [Keyspace], database: usize, key: &str, value: &str, expiry: Expiry) {
        let count = keyspaces.len();
        let key = keyspaces[0].hasher.key(key.as_bytes());
        let owner = &mut keyspaces[key.slot.worker(count)];
        owner.databases[database].set_string(&key, value.as_bytes(), expiry, 0);
    }

    fn whole(keyspaces: &[Keyspace]) -> String {
        let mut sum = PartialDigest::default();
        keyspaces.iter().for_each(|keyspace| sum.combine(&partial(keyspace, |_| true).0));
        hex(&sum.finish())
    }

    fn value_digest(keyspaces: &[Keyspace], key: &str) -> String {
        let key = keyspaces[0].hasher.key(key.as_bytes());
        hex(&of_value(keyspaces[key.slot.worker(keyspaces.len())].databases[0].get(&key)))
    }

    /// DEBUG DIGEST and DEBUG DIGEST-VALUE of string keys, spread over one to four workers, equal
    /// those of redis-server 7.0.15 with the same data.
    #[test]
    fn digests_match_redis_for_any_number_of_workers() {
        for count in 1..5 {
            let mut keyspaces = keyspaces(count);
            assert_eq!(whole(&keyspaces), "0".repeat(40));
            set(&mut keyspaces, 0, "a", "1", Expiry::Clear);
            assert_eq!(whole(&keyspaces), "943d800368fb9c0e951138f1bc0e313ac769d91f");
            set(&mut keyspaces, 0, "b", "hello", Expiry::Clear);
            set(&mut keyspaces, 0, "t", "x", Expiry::At(99_999_999_999_999));
            assert_eq!(whole(&keyspaces), "059cac8999d84fbc1fc1cdb8de246fc8d9a4c770");
            assert_eq!(value_digest(&keyspaces, "a"), "b4fc66738120fba0b5aa500ab5c2bf89cea1c5da");
            assert_eq!(value_digest(&keyspaces, "b"), "36b23a1456b2dce2c3ed252c456761301dba8060");
            assert_eq!(value_digest(&keyspaces, "t"), "0745672cb1bf060476eedeb8a28f5ffe1ff5a2be");
            assert_eq!(value_digest(&keyspaces, "absent"), "0".repeat(40));
            set(&mut keyspaces, 3, "c", "", Expiry::Clear);
            set(&mut keyspaces, 3, "c2", "12345678901234567890", Expiry::Clear);
            assert_eq!(whole(&keyspaces), "d724af294acb5d55dda324bd8ee5c39cc1756bc3");
            set(&mut keyspaces, 15, "z", "1", Expiry::Clear);
            assert_eq!(whole(&keyspaces), "587d8f057ed250ead917f8db694f194807117104");
        }
    }

    #[test]
    fn digest_of_many_keys_matches_redis() {
        let mut keyspaces = keyspaces(3);
        for (number, keyspace) in keyspaces.iter_mut().enumerate() {
            let owns = |slot: ringfort_resp::slot::Slot| slot.worker(3) == number;
            crate::keyspace::debug::populate(keyspace, 15, 0, 0..5000, b"key", 0, owns);
        }
        assert_eq!(whole(&keyspaces), "d8da89842a4361f0340037f215cf1c6ba29e3f6e");
    }
}

//! One worker's part of DEBUG OBJECT and DEBUG POPULATE.

use std::ops::Range;

use ringfort_resp::slot::Slot;
use ringfort_store::StringValue;
use ringfort_store::access_clock::idle_seconds;
use ringfort_store::rdb::{Format, dump, value};
use ringfort_store::{EntryRef, Expiry};

use crate::keyspace::keys::Keys;
use crate::keyspace::view::Keyspace;

/// Returns the reply to DEBUG OBJECT, or `None` if the key does not exist. Includes expired keys
/// that are still stored, and does not update the access time.
pub fn object_line(keyspace: &Keyspace, database: usize, now: i64, key: &[u8]) -> Option<String> {
    let entry = keyspace.databases[database].get(&keyspace.hasher.key(key))?;
    Some(format!(
        "Value at:{:p} refcount:{} encoding:{} serializedlength:{} lru:{} lru_seconds_idle:{}",
        entry.key().as_ptr(),
        reference_count(&entry),
        entry.encoding().name(),
        serialized_bytes(&entry),
        entry.access(),
        idle_seconds(entry.access(), now),
    ))
}

/// Returns the size of the value in RDB encoding, in bytes, without compression.
fn serialized_bytes(entry: &EntryRef) -> usize {
    let mut written = Vec::new();
    let format = Format { version: dump::VERSION, compress: false };
    value::write(&mut written, &entry.value(), format);
    written.len()
}

/// DEBUG POPULATE: creates the key `prefix:n` for each `n` in `numbers`, unless the key exists or
/// `owns` rejects its slot. The value is `value:n`, truncated or zero-padded to `value_bytes`
/// unless that is 0. Nothing is propagated.
pub fn populate(
    keyspace: &mut Keyspace,
    database: usize,
    now: i64,
    numbers: Range<u64>,
    prefix: &[u8],
    value_bytes: usize,
    owns: impl Fn(Slot) -> bool,
) {
    let mut keys = Keys::internal(keyspace, database, now);
    let mut name = Vec::new();
    for number in numbers {
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(number).as_bytes();
        name.clear();
        name.extend_from_slice(prefix);
        name.push(b':');
        name.extend_from_slice(digits);
        let key = keys.key(&name);
        if !owns(key.slot) || keys.write(&key).is_some() {
            continue;
        }
        let mut value = [b"value:", digits].concat();
        if value_bytes > 0 {
            value.resize(value_bytes, 0);
        }
        keys.set(&key, &value, Expiry::Clear);
        keys.touch(&key);
    }
}

/// The reference count that Redis reports for shared objects.
const SHARED_REFCOUNT: i64 = i32::MAX as i64;

/// Redis shares the integers from 0 up to, but not including, this value.
const SHARED_INTEGERS: i64 = 10_000;

/// Returns the OBJECT REFCOUNT that Redis would report for the value: `i32::MAX` for the integers
/// that Redis shares (0 to 9,999), otherwise 1. This server does not share values between keys.
pub fn reference_count(entry: &EntryRef) -> i64 {
    match entry.string() {
        Some(StringValue::Integer(number)) if (0..SHARED_INTEGERS).contains(&number) => {
            SHARED_REFCOUNT
        }
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use ringfort_store::Hasher;

    use super::*;

    fn keyspace() -> Keyspace {
        Keyspace::new(Hasher::new([1, 2, 3, 4]), 2, 7)
    }

    fn value(keyspace: &Keyspace, key: &str) -> Option<Vec<u8>> {
        let entry = keyspace.databases[1].get(&keyspace.hasher.key(key.as_bytes()))?;
        Some(entry.string().unwrap().to_vec())
    }

    #[test]
    fn populate_creates_only_missing_keys_in_owned_slots() {
        let mut keyspace = keyspace();
        populate(&mut keyspace, 1, 0, 0..3, b"p", 0, |_| true);
        assert_eq!(value(&keyspace, "p:2").unwrap(), b"value:2");
        populate(&mut keyspace, 1, 0, 0..5, b"p", 3, |_| true);
        assert_eq!(value(&keyspace, "p:2").unwrap(), b"value:2");
        assert_eq!(value(&keyspace, "p:4").unwrap(), b"val");
        populate(&mut keyspace, 1, 0, 5..6, b"p", 9, |_| true);
        assert_eq!(value(&keyspace, "p:5").unwrap(), b"value:5\0\0");
        let before = keyspace.databases[1].len();
        populate(&mut keyspace, 1, 0, 0..100, b"q", 0, |slot| slot.number() % 2 == 0);
        let created = keyspace.databases[1].len() - before;
        assert!((1..100).contains(&created), "{created}");
    }

    #[test]
    fn debug_object_fields_match_redis() {
        let mut keyspace = keyspace();
        for (key, text) in [
            ("7", "refcount:2147483647 encoding:int serializedlength:2 lru:0 lru_seconds_idle:10"),
            ("-40000", "refcount:1 encoding:int serializedlength:5 lru:0 lru_seconds_idle:10"),
            ("hello", "refcount:1 encoding:embstr serializedlength:6 lru:0 lru_seconds_idle:10"),
        ] {
            let hashed = keyspace.hasher.key(key.as_bytes());
            keyspace.databases[0].set_string(&hashed, key.as_bytes(), Expiry::Clear, 0);
            let line = object_line(&keyspace, 0, 10_000, key.as_bytes()).unwrap();
            assert!(line.starts_with("Value at:0x") && line.ends_with(text), "{line}");
        }
        assert_eq!(object_line(&keyspace, 0, 0, b"absent"), None);
    }
}

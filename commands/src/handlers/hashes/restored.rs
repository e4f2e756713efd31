//! Propagates the field TTLs of a restored hash.
//!
//! Redis and Valkey reject each other's payload for such a hash, and older releases reject both. A
//! primary does not know every replica that will read its log. So it propagates a payload without
//! the TTLs, and then the commands that set them.

use std::collections::BTreeMap;

use ringfort_core::keyspace::keys::Keys;
use ringfort_core::propagation::recreate::has_field_times;
use ringfort_store::values::hash::HashView;
use ringfort_store::{Key, Value};

/// The approximate size of a propagated HPEXPIREAT, without its key and fields.
const COMMAND_BYTES: usize = 64;

/// Each expiry time needs a command that repeats the key, so a small payload could grow without
/// bound. Above this many added bytes, the TTLs stay in the payload.
const ADDED_BYTES_MAX: usize = 16 << 20;

/// The names of a hash's fields that have a TTL, by their expiry time in Unix milliseconds.
pub struct FieldTtls(BTreeMap<i64, Vec<Vec<u8>>>);

impl FieldTtls {
    /// Returns the field TTLs of `value`, or `None` if it has none or they must stay in its payload.
    pub fn of(key: &[u8], value: Value) -> Option<FieldTtls> {
        if !has_field_times(&value) {
            return None;
        }
        let mut by_time: BTreeMap<i64, Vec<Vec<u8>>> = BTreeMap::new();
        HashView::whole(value)?.for_each(|name, field| {
            if let Some(at) = field.expire_at {
                by_time.entry(at).or_default().push(name.to_vec());
            }
        });
        let added_bytes = by_time.len().saturating_mul(COMMAND_BYTES + key.len());
        // HPEXPIREAT rejects a negative time.
        let is_valid = by_time.keys().all(|at| *at >= 0);
        (is_valid && added_bytes <= ADDED_BYTES_MAX).then_some(FieldTtls(by_time))
    }

    /// Propagates the commands that give the hash at `key` these TTLs.
    pub fn propagate(&self, keys: &mut Keys, key: &Key) {
        for (at, names) in &self.0 {
            let at = at.to_string();
            let names: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
            super::propagate_ttls(keys, &[b"HPEXPIREAT", key.bytes, at.as_bytes()], &names);
        }
    }
}

//! The hash commands and their shared helpers.
//!
//! Replies, keyspace events and propagated commands follow the redis.io command reference. They
//! were checked against redis-server 7.0.15, and field expiry against valkey-server 9.1. Redis 8
//! differs in field expiry: it has other error texts, hides fields one millisecond earlier, and
//! emits `hdel` where Valkey emits `hexpired`.
//!
//! **Expired fields** are hidden from all reads but HLEN. They remain stored until they are deleted by
//! a command that is about to modify them ([`delete_expired`]) or by
//! `ringfort_core::maintenance::active_expiry`. On a replica, only the replication stream deletes
//! them. Commands from the primary see expired fields, just as they see expired keys.

pub mod counters;
pub mod expiry;
pub mod get_and_set;
pub mod random;
pub mod read;
pub(super) mod restored;
pub mod scan;
pub mod write;

use ringfort_collections::Growth;
use ringfort_collections::hash::FieldExpiry;
use ringfort_core::keyspace::keys::{EditOutcome, Keys, NewCollection};
use ringfort_core::maintenance::active_expiry::fields_expired;
use ringfort_resp::error::Error;
use ringfort_store::rdb::NewerVersions;
use ringfort_store::values::hash::{self, HashView};
use ringfort_store::{Key, Packing, Type, Value};

/// Returns the hash at `key`, hiding the expired fields that the caller must not see. Fails if the
/// key holds another type.
#[inline]
fn view<'k>(keys: &'k mut Keys<'_>, key: &Key) -> Result<Option<HashView<'k>>, Error> {
    let seen_from = seen_from(keys);
    let value = keys.read_collection(key, Type::Hash)?;
    Ok(value.and_then(|value| HashView::new(value, seen_from)))
}

/// Returns the cutoff for hash field expiry, in Unix milliseconds: fields that expire earlier are
/// hidden from the calling client.
#[inline]
pub(super) fn seen_from(keys: &Keys) -> i64 {
    if keys.caller.sees_expired() { i64::MIN } else { keys.now }
}

/// Checks that the hash at `key` stays within the collection size limit if the expiry of `count`
/// fields changes. Each field is rewritten before its old copy is reclaimed.
fn check_room_to_rewrite(keys: &mut Keys, key: &Key, count: usize) -> Result<(), Error> {
    let used_bytes = keys.peek(key).map_or(0, |entry| entry.value().arena_bytes());
    keys.keyspace.settings.limits.check_room(used_bytes, Growth::of(count, used_bytes))
}

/// The latest field expiry that Redis's commands accept, in the year 4199.
const REDIS_EXPIRY_MS_MAX: i64 = (1 << 46) - 1;

/// The initial encoding of a new hash: a listpack.
const NEW: NewCollection = NewCollection::Packed(Packing::Hash);

/// Deletes the expired fields among `names` from the hash at `key`, unless the caller is the
/// primary or an import source. Called before a write, so that the write sees the same fields as a
/// read would.
#[inline]
fn delete_expired<'f>(keys: &mut Keys, key: &Key, names: impl Iterator<Item = &'f [u8]>) {
    let may_be_due = keys.keyspace.databases[keys.database].may_expire_fields(key);
    if may_be_due && !keys.caller.sees_expired() {
        delete_expired_fields(keys, key, names);
    }
}

#[cold]
fn delete_expired_fields<'f>(keys: &mut Keys, key: &Key, names: impl Iterator<Item = &'f [u8]>) {
    let (now, hasher) = (keys.now, keys.keyspace.hasher.clone());
    let Some(Value::Hash(hash)) = keys.peek(key).map(|entry| entry.value()) else { return };
    if hash.next_expiry().is_none_or(|at| at >= now) {
        return;
    }
    let is_due = |name: &&[u8]| {
        let field = hash.get(hasher.hash(name), name);
        field.and_then(|field| field.expire_at).is_some_and(|at| at < now)
    };
    let mut due: Vec<&[u8]> = names.filter(is_due).collect();
    if due.is_empty() {
        return;
    }
    let edited = keys.edit(key, Type::Hash, |entry, hasher| {
        // The same field may be listed twice.
        due.retain(|name| hash::remove(entry, hasher, name));
    });
    if let Ok(Some(EditOutcome { removed, .. })) = edited {
        fields_expired(keys, key, &due, removed);
    }
}

/// Propagates the fields and values `pairs` that were just set: as HSETEX with an absolute PXAT
/// time or KEEPTTL, or without an expiry option as HSET, which older servers understand.
fn propagate_fields<'p>(
    keys: &mut Keys,
    key: &Key,
    expiry: FieldExpiry,
    pairs: impl Iterator<Item = &'p [u8]>,
) {
    if !keys.keyspace.propagated.enabled {
        return;
    }
    let pairs: Vec<&[u8]> = pairs.collect();
    // With `rdb-compat 12`, a replica may be Redis 7.4, which has field TTLs but no HSETEX.
    let lacks_hsetex = keys.keyspace.settings.dump_newer_versions == NewerVersions::REDIS_12
        || keys.keyspace.settings.has_replica_without_field_ttls;
    // Redis rejects a later time. It must then lose only the TTL, and not the values too.
    let is_too_late = matches!(expiry, FieldExpiry::At(at) if at > REDIS_EXPIRY_MS_MAX);
    if lacks_hsetex || is_too_late {
        return propagate_without_hsetex(keys, key, &pairs);
    }
    let (mut at_digits, mut count_digits) = (itoa::Buffer::new(), itoa::Buffer::new());
    let count = count_digits.format(pairs.len() / 2).as_bytes();
    let front: &[&[u8]] = match expiry {
        FieldExpiry::Clear => &[b"HSET", key.bytes],
        FieldExpiry::Keep => &[b"HSETEX", key.bytes, b"KEEPTTL", b"FIELDS", count],
        FieldExpiry::At(at) => {
            &[b"HSETEX", key.bytes, b"PXAT", at_digits.format(at).as_bytes(), b"FIELDS", count]
        }
    };
    keys.propagate_list(front, pairs.into_iter());
}

/// Propagates the fields and values `pairs` that were just set as HSET, and each field's TTL as
/// HPEXPIREAT.
fn propagate_without_hsetex(keys: &mut Keys, key: &Key, pairs: &[&[u8]]) {
    let hasher = keys.keyspace.hasher.clone();
    keys.propagate_list(&[b"HSET", key.bytes], pairs.iter().copied());
    let mut expiring = Vec::new();
    for name in pairs.iter().step_by(2) {
        let hash = keys.peek(key).and_then(|entry| HashView::whole(entry.value()));
        if let Some(at) = hash.and_then(|hash| hash.get(&hasher, name)?.expire_at) {
            expiring.push((at, *name));
        }
    }
    for run in expiring.chunk_by(|one, next| one.0 == next.0) {
        let at = run[0].0.to_string();
        let names: Vec<&[u8]> = run.iter().map(|(_, name)| *name).collect();
        propagate_ttls(keys, &[b"HPEXPIREAT", key.bytes, at.as_bytes()], &names);
    }
}

/// Propagates the command that starts with `front` and changes the TTLs of the fields `names`. A
/// replica that does not know it would discard the whole transaction, so it is then optional.
fn propagate_ttls(keys: &mut Keys, front: &[&[u8]], names: &[&[u8]]) {
    /// The script that guards an optional command cannot pass more than 8,000 arguments.
    const OPTIONAL_NAMES_MAX: usize = 1000;
    if !keys.keyspace.propagated.enabled {
        return;
    }
    let is_optional = keys.keyspace.settings.has_replica_without_field_ttls;
    let names_max = if is_optional { OPTIONAL_NAMES_MAX } else { usize::MAX };
    for names in names.chunks(names_max) {
        let mut digits = itoa::Buffer::new();
        let count: &[&[u8]] = &[b"FIELDS", digits.format(names.len()).as_bytes()];
        let words = [front, count, names].concat();
        if is_optional {
            keys.keyspace.propagated.joined_optional(keys.database, &words);
        } else {
            keys.propagate(&words);
        }
    }
}

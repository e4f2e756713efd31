//! The hash commands, a family a file, and what they share.
//!
//! Source of replies, events and effects: redis.io, command reference; checked against redis-server 7.0.15, and of field expiry
//! against valkey-server 9.1 (Redis 8 has other error texts there, hides fields one millisecond earlier, and says `hdel` where
//! Valkey says `hexpired`).
//!
//! **Expired fields** are hidden from reads, and stay until they are removed: by a command that is about to change them
//! ([`drop_due`]), by `crate::maintenance::active_expiry`, or on a replica by the stream of its primary, whose commands see them, as they see
//! expired keys.

pub mod counters;
pub mod expiry;
pub mod get_and_set;
pub mod random;
pub mod read;
pub mod scan;
pub mod write;

use crate::collections::Growth;
use crate::error::Error;
use crate::keyspace::keys::{Edited, Keys, New};
use crate::keyspace::notify::Classes;
use crate::store::{Key, Packing, Type, Value};
use crate::values::hash::{self, HashView};

/// The hash at `key` as the caller sees it. Error: the key holds another type.
#[inline]
fn view<'k>(keys: &'k mut Keys<'_>, key: &Key) -> Result<Option<HashView<'k>>, Error> {
    let seen_from = seen_from(keys);
    let value = keys.read_collection(key, Type::Hash)?;
    Ok(value.and_then(|value| HashView::new(value, seen_from)))
}

/// Fields whose time is earlier are hidden from the caller.
#[inline]
pub(super) fn seen_from(keys: &Keys) -> i64 {
    if keys.caller.sees_expired() { i64::MIN } else { keys.now }
}

/// Checks that the hash at `key` has room to change the expiry times of `count` fields, each of
/// which is written anew before its old copy is collected.
fn check_room_to_rewrite(keys: &mut Keys, key: &Key, count: usize) -> Result<(), Error> {
    let used_bytes = keys.peek(key).map_or(0, |entry| entry.value().arena_bytes());
    keys.shard.settings.limits.check_room(used_bytes, Growth::of(count, used_bytes))
}

/// How a hash begins.
const NEW: New = New::Packed(Packing::Hash);

/// Before a command changes fields: removes those of them that are due, so that it finds what its client sees.
#[inline]
fn drop_due<'f>(keys: &mut Keys, key: &Key, names: impl Iterator<Item = &'f [u8]>) {
    let may_be_due = keys.shard.databases[keys.database].may_expire_fields(key);
    if may_be_due && !keys.caller.sees_expired() {
        drop_due_fields(keys, key, names);
    }
}

#[cold]
fn drop_due_fields<'f>(keys: &mut Keys, key: &Key, names: impl Iterator<Item = &'f [u8]>) {
    let (now, hasher) = (keys.now, keys.shard.hasher.clone());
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
        // A name may be there twice.
        due.retain(|name| hash::remove(entry, hasher, name));
    });
    if let Ok(Some(Edited { removed, .. })) = edited {
        fields_expired(keys, key, &due, removed);
    }
}

/// Says that fields which were due were removed, and perhaps the hash with them.
pub fn fields_expired(keys: &mut Keys, key: &Key, names: &[&[u8]], hash_removed: bool) {
    keys.shard.stats.expired_fields += names.len() as u64;
    keys.touch_expired(key);
    keys.notify(key, Classes::HASH, "hexpired");
    effect_on_fields(keys, &[b"HDEL", key.bytes], names);
    if hash_removed {
        keys.notify(key, Classes::GENERIC, "del");
    }
}

/// The effect made of `front` and the names of fields.
fn effect_on_fields(keys: &mut Keys, front: &[&[u8]], names: &[&[u8]]) {
    if keys.shard.effects.enabled {
        keys.effect(&[front, names].concat());
    }
}

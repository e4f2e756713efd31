//! The types of values in RDB, each with its byte, and which file of this folder reads and writes them.
//!
//! Source: `src/rdb.h` of Redis 8.8 and Valkey 9.1 and of Valkey's main branch; for the types of Redis 8.10 and 8.12,
//! which were not at hand, its tests and what RedisShake reads.

use super::decoder::ValueDecoder;
use super::hash::Templates;
use super::input::{DecodeError, Input};
use super::{hash, list, set, sorted_set, stream, string};
use crate::collections::Limits;
use crate::store::{Collection, Hasher, Packing, StringValue, Value};
use std::borrow::Cow;

/// The bytes that say what type and encoding a value has.
pub mod type_byte {
    pub const STRING: u8 = 0;
    pub const LIST: u8 = 1;
    pub const SET: u8 = 2;
    /// Scores in decimal.
    pub const ZSET: u8 = 3;
    pub const HASH: u8 = 4;
    /// Scores as eight bytes.
    pub const ZSET_2: u8 = 5;
    pub const HASH_ZIPMAP: u8 = 9;
    pub const LIST_ZIPLIST: u8 = 10;
    pub const SET_INTSET: u8 = 11;
    pub const ZSET_ZIPLIST: u8 = 12;
    pub const HASH_ZIPLIST: u8 = 13;
    /// Of ziplists.
    pub const LIST_QUICKLIST: u8 = 14;
    pub const STREAM: u8 = 15;
    /// From here on since RDB 10 (Redis 7.0).
    pub const HASH_LISTPACK: u8 = 16;
    pub const ZSET_LISTPACK: u8 = 17;
    /// Of listpacks and plain nodes.
    pub const LIST_QUICKLIST_2: u8 = 18;
    pub const STREAM_2: u8 = 19;
    /// From here on since RDB 11 (Redis 7.2).
    pub const SET_LISTPACK: u8 = 20;
    pub const STREAM_3: u8 = 21;
    /// Valkey 9 (RDB 80): with an expiry for each field.
    pub const HASH_2: u8 = 22;
    /// Redis 7.4 (RDB 12): fields with expiries.
    pub const HASH_METADATA: u8 = 24;
    pub const HASH_LISTPACK_EX: u8 = 25;
    /// Redis 8.6 (RDB 13): with what producers said, so that nothing is added twice.
    pub const STREAM_4: u8 = 26;
    /// Redis 8.8 (RDB 14): with entries that were given back.
    pub const STREAM_5: u8 = 27;
    /// Redis 8.10 (RDB 15): values of fields whose names stand elsewhere. In payloads the names come first; in files,
    /// where hashes refer to them, they are in front of all keys.
    pub const HASH_TEMPLATE_LISTPACK: u8 = 29;
    pub const HASH_TEMPLATE_LISTPACK_REF: u8 = 30;
    pub const HASH_TEMPLATE_ARRAY: u8 = 31;
    pub const HASH_TEMPLATE_ARRAY_REF: u8 = 32;
}

/// The server that wrote a file or a payload. From type 22 and opcode 242 on, Redis and Valkey use the same numbers for different
/// things. In a file the word at the front says which of the two it is, in a payload the version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Family {
    #[default]
    Redis,
    Valkey,
}

impl Family {
    /// The family whose versions have such numbers.
    pub fn of_version(version: u16) -> Family {
        if version >= 80 { Family::Valkey } else { Family::Redis }
    }
}

pub use type_byte::STRING;

/// How values are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Format {
    /// The RDB version of the readers: no type is written that is newer.
    pub version: u16,
    /// Whether long strings and packed collections are compressed.
    pub compress: bool,
}

impl Format {
    /// Whether listpacks may be written; before, it was ziplists, which are not written any more.
    pub fn has_listpacks(self) -> bool {
        self.version >= 10
    }
}

/// What values are built with.
#[derive(Clone, Debug)]
pub struct Builder {
    /// The process's.
    pub hasher: Hasher,
    pub limits: Limits,
}

/// A value as it was read, a string borrowed where it lay there as it is.
#[derive(Clone, Debug)]
pub enum StoredValue<'a> {
    String(Cow<'a, [u8]>),
    /// A string that is the decimal form of this number.
    Integer(i64),
    Collection(Collection),
}

/// Collections are equal if they are written as the same bytes.
impl PartialEq for StoredValue<'_> {
    fn eq(&self, other: &Self) -> bool {
        let format = Format { version: u16::MAX, compress: false };
        let written = |collection: &Collection| {
            let value = collection.get();
            let mut out = vec![type_byte_of(&value, format)];
            write(&mut out, &value, format);
            out
        };
        match (self, other) {
            (StoredValue::String(one), StoredValue::String(other)) => one == other,
            (StoredValue::Integer(one), StoredValue::Integer(other)) => one == other,
            (StoredValue::Collection(one), StoredValue::Collection(other)) => {
                written(one) == written(other)
            }
            _ => false,
        }
    }
}

impl Eq for StoredValue<'_> {}

impl StoredValue<'_> {
    /// The value as others see it.
    pub fn get(&self) -> Value<'_> {
        match self {
            StoredValue::String(bytes) => Value::String(StringValue::Bytes(bytes)),
            StoredValue::Integer(number) => Value::String(StringValue::Integer(*number)),
            StoredValue::Collection(collection) => collection.get(),
        }
    }

    /// The string it stands for; `None` for a collection.
    pub fn to_vec(&self) -> Option<Vec<u8>> {
        match self {
            StoredValue::String(bytes) => Some(bytes.to_vec()),
            StoredValue::Integer(number) => Some(itoa::Buffer::new().format(*number).into()),
            StoredValue::Collection(_) => None,
        }
    }
}

/// What a type byte stands for; `None` where it is no type.
pub fn type_name(family: Family, type_byte: u8) -> Option<&'static str> {
    Some(match (type_byte, family) {
        (STRING, _) => "string",
        (1, _) => "list",
        (2, _) => "set",
        (3, _) => "sorted set with scores in decimal",
        (4, _) => "hash",
        (5, _) => "sorted set",
        (6, _) => "module value of a release candidate",
        (7, _) => "module value",
        (9, _) => "hash as a zipmap",
        (10, _) => "list as a ziplist",
        (11, _) => "set as an intset",
        (12, _) => "sorted set as a ziplist",
        (13, _) => "hash as a ziplist",
        (14, _) => "list as a quicklist of ziplists",
        (15, _) => "stream",
        (16, _) => "hash as a listpack",
        (17, _) => "sorted set as a listpack",
        (18, _) => "list as a quicklist of listpacks",
        (19, _) => "stream of version 2",
        (20, _) => "set as a listpack",
        (21, _) => "stream of version 3",
        (22, Family::Valkey) => "hash with field TTLs",
        (23, Family::Valkey) => "path hash",
        (24, Family::Valkey) => "set with member TTLs",
        (22 | 23, Family::Redis) => "hash with field TTLs of a release candidate",
        (24, Family::Redis) => "hash with field TTLs",
        (25, Family::Redis) => "hash with field TTLs as a listpack",
        (26, Family::Redis) => "stream of version 4",
        (27, Family::Redis) => "stream of version 5",
        (28, Family::Redis) => "array",
        (29..=32, Family::Redis) => "hash with shared field names",
        // Redis 8.10 had rate limits here, if it was built with them.
        (33, Family::Redis) => "bitmap, or GCRA rate limit",
        (34 | 35, Family::Redis) => "set with member TTLs",
        (36, Family::Redis) => "GCRA rate limit",
        _ => return None,
    })
}

/// Refuses, by name, a type that this node does not have. `at`: where its byte stands.
pub fn check_type(family: Family, type_byte: u8, at: usize) -> Result<(), DecodeError> {
    let is_held = match type_byte {
        // A module's value says itself what it is.
        0..=5 | 7 | 9..=21 => true,
        type_byte::HASH_2 => family == Family::Valkey,
        24..=27 | 29..=32 => family == Family::Redis,
        _ => false,
    };
    match type_name(family, type_byte) {
        Some(_) if is_held => Ok(()),
        Some(name) => Err(DecodeError::NotSupported { at, type_byte, name }),
        None => Err(Input::malformed(at, "no type of value has this byte")),
    }
}

/// The type byte under which [`write`] writes a value.
#[inline]
pub fn type_byte_of(value: &Value, format: Format) -> u8 {
    match value {
        Value::String(_) => STRING,
        Value::Packed(Packing::List, _) | Value::List(_) => list::type_byte(value, format),
        Value::Packed(Packing::Intset | Packing::Set, _) | Value::Set(_) => {
            set::type_byte(value, format)
        }
        Value::Packed(Packing::Hash, _) | Value::Hash(_) => hash::type_byte(value, format),
        Value::Packed(Packing::SortedSet, _) | Value::SortedSet(_) => {
            sorted_set::type_byte(value, format)
        }
        Value::Stream(_) => stream::type_byte(format),
    }
}

/// Appends a value without its type byte.
#[inline]
pub fn write(out: &mut Vec<u8>, value: &Value, format: Format) {
    match value {
        Value::String(StringValue::Bytes(bytes)) => string::write(out, bytes, format.compress),
        Value::String(StringValue::Integer(number)) => string::write_integer(out, *number),
        Value::Packed(Packing::List, _) | Value::List(_) => list::write(out, value, format),
        Value::Packed(Packing::Intset | Packing::Set, _) | Value::Set(_) => {
            set::write(out, value, format)
        }
        Value::Packed(Packing::Hash, _) | Value::Hash(_) => hash::write(out, value, format),
        Value::Packed(Packing::SortedSet, _) | Value::SortedSet(_) => {
            sorted_set::write(out, value, format)
        }
        Value::Stream(stream) => stream::write(out, stream, format),
    }
}

/// The value that comes next, whose type has passed [`check_type`]. `templates`: those of the file that it stands in.
#[inline]
pub fn parse<'a>(
    type_byte: u8,
    input: &mut Input<'a>,
    builder: &Builder,
    templates: &Templates,
) -> Result<StoredValue<'a>, DecodeError> {
    if type_byte == STRING {
        return string::parse(input);
    }
    ValueDecoder::of_collection(type_byte, input)?.resume(input, builder, templates)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_type_that_is_not_there_is_refused_by_name() {
        use Family::{Redis, Valkey};
        for (type_byte, family, refusal) in [
            (8, Redis, "no type of value has this byte"),
            (
                22,
                Redis,
                "hash with field TTLs of a release candidate (RDB type 22) is not supported yet",
            ),
            (22, Valkey, ""),
            (23, Valkey, "path hash (RDB type 23) is not supported yet"),
            (24, Redis, ""),
            (24, Valkey, "set with member TTLs (RDB type 24) is not supported yet"),
            (26, Redis, ""),
            (26, Valkey, "no type of value has this byte"),
            (28, Redis, "array (RDB type 28) is not supported yet"),
            (33, Redis, "bitmap, or GCRA rate limit (RDB type 33) is not supported yet"),
            (34, Redis, "set with member TTLs (RDB type 34) is not supported yet"),
            (35, Redis, "set with member TTLs (RDB type 35) is not supported yet"),
            (36, Redis, "GCRA rate limit (RDB type 36) is not supported yet"),
            (37, Redis, "no type of value has this byte"),
        ] {
            let found = check_type(family, type_byte, 0).err().map(|error| error.to_string());
            assert_eq!(found.unwrap_or_default(), refusal, "{type_byte} {family:?}");
        }
    }

    /// The number that redis-server 8.0 writes with a vector set.
    #[test]
    fn a_module_s_value_is_refused_by_the_name_of_its_type() {
        let builder = Builder { hasher: Hasher::new([1, 2, 3, 4]), limits: Limits::default() };
        let id = b"\x81\xbd\xe7\x2d\xa2\xbb\x1e\xb4\x00";
        let refused = parse(7, &mut Input::new(id), &builder, &Templates::default());
        assert_eq!(
            refused.unwrap_err().to_string(),
            "value of the module type 'vectorset' (RDB type 7) is not supported yet"
        );
    }
}

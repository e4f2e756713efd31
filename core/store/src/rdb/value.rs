//! RDB value types: their type bytes, and dispatch to the modules that read and write them.
//!
//! Source: `src/rdb.h` of Redis 8.8, Valkey 9.1 and Valkey's main branch. The types of Redis 8.10
//! and 8.12 come from Redis's tests and RedisShake's reader, not from running servers.

use std::borrow::Cow;

use ringfort_collections::Limits;

use super::decoder::ValueDecoder;
use super::hash::Templates;
use super::input::{DecodeError, Input};
use super::version::VALKEY_80;
use super::{extension, hash, list, set, sorted_set, stream, string};
use crate::{Collection, Hasher, Packing, StringValue, Value};

/// The RDB type bytes, which identify a value's type and encoding.
pub mod type_byte {
    pub const STRING: u8 = 0;
    pub const LIST: u8 = 1;
    pub const SET: u8 = 2;
    /// The RDB type of a sorted set with scores as decimal text.
    pub const ZSET: u8 = 3;
    pub const HASH: u8 = 4;
    /// The RDB type of a sorted set with scores as eight-byte doubles.
    pub const ZSET_2: u8 = 5;
    /// The RDB type of a module's value, and so of an extension's.
    pub const MODULE: u8 = 7;
    pub const HASH_ZIPMAP: u8 = 9;
    pub const LIST_ZIPLIST: u8 = 10;
    pub const SET_INTSET: u8 = 11;
    pub const ZSET_ZIPLIST: u8 = 12;
    pub const HASH_ZIPLIST: u8 = 13;
    /// The RDB type of a list stored as a quicklist of ziplists.
    pub const LIST_QUICKLIST: u8 = 14;
    pub const STREAM: u8 = 15;
    /// The RDB type of a hash stored as a listpack. Types 16 to 19 were added in RDB 10 (Redis
    /// 7.0).
    pub const HASH_LISTPACK: u8 = 16;
    pub const ZSET_LISTPACK: u8 = 17;
    /// The RDB type of a list stored as a quicklist of listpacks and plain nodes.
    pub const LIST_QUICKLIST_2: u8 = 18;
    pub const STREAM_2: u8 = 19;
    /// The RDB type of a set stored as a listpack. Types 20 and 21 were added in RDB 11 (Redis
    /// 7.2).
    pub const SET_LISTPACK: u8 = 20;
    pub const STREAM_3: u8 = 21;
    /// The RDB type of a hash with field expiry times in Valkey 9 (RDB 80).
    pub const HASH_2: u8 = 22;
    /// The RDB type of a hash with field expiry times in Redis 7.4 (RDB 12).
    pub const HASH_METADATA: u8 = 24;
    pub const HASH_LISTPACK_EX: u8 = 25;
    /// The RDB type of a stream with deduplication state for idempotent producers, since Redis 8.6
    /// (RDB 13).
    pub const STREAM_4: u8 = 26;
    /// The RDB type of a stream with pending entries released by XNACK, since Redis 8.8 (RDB 14).
    pub const STREAM_5: u8 = 27;
    /// The RDB type of a hash stored as its field names followed by a listpack of values, since
    /// Redis 8.10 (RDB 15). Types 29 to 32 all store the names separately: a DUMP payload has them
    /// before the values, and a file before all keys, in templates that hashes refer to.
    pub const HASH_TEMPLATE_LISTPACK: u8 = 29;
    pub const HASH_TEMPLATE_LISTPACK_REF: u8 = 30;
    pub const HASH_TEMPLATE_ARRAY: u8 = 31;
    pub const HASH_TEMPLATE_ARRAY_REF: u8 = 32;
}

/// Whether Redis or Valkey wrote an RDB file or DUMP payload. From type 22 and opcode 242 onwards,
/// they give the same numbers different meanings. A file's magic string identifies the server, and
/// a payload's version does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RdbFlavor {
    #[default]
    Redis,
    Valkey,
}

impl RdbFlavor {
    /// Returns Valkey for RDB versions from 80 onwards, and Redis for lower ones.
    pub fn of_version(version: u16) -> RdbFlavor {
        if version >= VALKEY_80 { RdbFlavor::Valkey } else { RdbFlavor::Redis }
    }
}

pub use type_byte::STRING;

/// The options for serializing values in RDB format: the target version and compression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Format {
    /// The RDB version to write, which the receiving server must support. No newer type is written.
    pub version: u16,
    /// Whether long strings and packed collections are LZF-compressed when written to an RDB.
    pub compress: bool,
}

impl Format {
    /// Whether this version supports listpacks. Older versions use ziplists, which Ringfort does
    /// not write.
    pub fn has_listpacks(self) -> bool {
        self.version >= 10
    }
}

/// The hasher and encoding limits needed to build decoded values.
#[derive(Clone, Debug)]
pub struct DecodeContext {
    /// The process-wide hasher for the members and fields of decoded collections.
    pub hasher: Hasher,
    pub limits: Limits,
}

/// A value decoded from an RDB or DUMP payload. A string that was stored plain is borrowed from the
/// input.
#[derive(Clone, Debug)]
pub enum StoredValue<'a> {
    String(Cow<'a, [u8]>),
    /// A string that was stored in an integer encoding.
    Integer(i64),
    Collection(Collection),
}

/// Equality of decoded RDB values. Strings and integers compare directly; collections are equal if
/// they serialize to the same bytes.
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
    /// Borrows the value as the store's `Value` type.
    pub fn get(&self) -> Value<'_> {
        match self {
            StoredValue::String(bytes) => Value::String(StringValue::Bytes(bytes)),
            StoredValue::Integer(number) => Value::String(StringValue::Integer(*number)),
            StoredValue::Collection(collection) => collection.get(),
        }
    }

    /// Copies a string value into a `Vec`, formatting an integer as decimal text. Returns `None`
    /// for a collection.
    pub fn to_vec(&self) -> Option<Vec<u8>> {
        match self {
            StoredValue::String(bytes) => Some(bytes.to_vec()),
            StoredValue::Integer(number) => Some(itoa::Buffer::new().format(*number).into()),
            StoredValue::Collection(_) => None,
        }
    }
}

/// Returns a human-readable name for an RDB type byte as Redis or Valkey (`flavor`) defines it, or
/// `None` if the type is unknown.
pub fn type_name(flavor: RdbFlavor, type_byte: u8) -> Option<&'static str> {
    Some(match (type_byte, flavor) {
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
        (22, RdbFlavor::Valkey) => "hash with field TTLs",
        (23, RdbFlavor::Valkey) => "path hash",
        (24, RdbFlavor::Valkey) => "set with member TTLs",
        (22 | 23, RdbFlavor::Redis) => "hash with field TTLs of a release candidate",
        (24, RdbFlavor::Redis) => "hash with field TTLs",
        (25, RdbFlavor::Redis) => "hash with field TTLs as a listpack",
        (26, RdbFlavor::Redis) => "stream of version 4",
        (27, RdbFlavor::Redis) => "stream of version 5",
        (28, RdbFlavor::Redis) => "array",
        (29..=32, RdbFlavor::Redis) => "hash with shared field names",
        // Redis 8.10 used this type for rate limits, if built with them.
        (33, RdbFlavor::Redis) => "bitmap, or GCRA rate limit",
        (34 | 35, RdbFlavor::Redis) => "set with member TTLs",
        (36, RdbFlavor::Redis) => "GCRA rate limit",
        _ => return None,
    })
}

/// Checks that Ringfort can load an RDB type as Redis or Valkey (`flavor`) defines it. The error
/// names an unsupported type, or reports an unknown one as malformed. `at` is the position of the
/// type byte.
pub fn check_type(flavor: RdbFlavor, type_byte: u8, at: usize) -> Result<(), DecodeError> {
    let is_supported = match type_byte {
        // A module value (7) of an unknown type is rejected later, by its name.
        0..=5 | 7 | 9..=21 => true,
        type_byte::HASH_2 => flavor == RdbFlavor::Valkey,
        24..=27 | 29..=32 => flavor == RdbFlavor::Redis,
        _ => false,
    };
    match type_name(flavor, type_byte) {
        Some(_) if is_supported => Ok(()),
        Some(name) => Err(DecodeError::NotSupported { at, type_byte, name }),
        None => Err(Input::malformed(at, "unknown value type")),
    }
}

/// Returns the RDB type that [`write()`] uses for a value.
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
        Value::Stream(stream) => stream::type_byte(stream, format),
        Value::Extension(_) => type_byte::MODULE,
    }
}

/// Appends the RDB encoding of a value of any type to `out`, without the type byte.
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
        Value::Extension(value) => extension::write(out, *value, format),
    }
}

/// Decodes the next RDB value in one call. Its type must have passed [`check_type`]. `templates`
/// are the same file's lists of field names that hashes share.
#[inline]
pub fn parse<'a>(
    type_byte: u8,
    input: &mut Input<'a>,
    context: &DecodeContext,
    templates: &Templates,
) -> Result<StoredValue<'a>, DecodeError> {
    if type_byte == STRING {
        return string::parse(input);
    }
    ValueDecoder::of_collection(type_byte, input)?.resume(input, context, templates)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_type_is_rejected_by_name() {
        use RdbFlavor::{Redis, Valkey};
        for (type_byte, flavor, refusal) in [
            (8, Redis, "unknown value type"),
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
            (26, Valkey, "unknown value type"),
            (28, Redis, "array (RDB type 28) is not supported yet"),
            (33, Redis, "bitmap, or GCRA rate limit (RDB type 33) is not supported yet"),
            (34, Redis, "set with member TTLs (RDB type 34) is not supported yet"),
            (35, Redis, "set with member TTLs (RDB type 35) is not supported yet"),
            (36, Redis, "GCRA rate limit (RDB type 36) is not supported yet"),
            (37, Redis, "unknown value type"),
        ] {
            let found = check_type(flavor, type_byte, 0).err().map(|error| error.to_string());
            assert_eq!(found.unwrap_or_default(), refusal, "{type_byte} {flavor:?}");
        }
    }

    /// Checks that loading a module value fails with an error that names its type. The module type
    /// ID is the one that redis-server 8.0 writes for a vector set.
    #[test]
    fn module_value_is_rejected_with_its_type_name() {
        let context =
            DecodeContext { hasher: Hasher::new([1, 2, 3, 4]), limits: Limits::default() };
        let id = b"\x81\xbd\xe7\x2d\xa2\xbb\x1e\xb4\x00";
        let refused = parse(7, &mut Input::new(id), &context, &Templates::default());
        assert_eq!(
            refused.unwrap_err().to_string(),
            "value of the module type 'vectorset' (RDB type 7) is not supported yet"
        );
    }

    #[test]
    fn huge_declared_count_is_not_allocated() {
        let hasher = crate::Hasher::new([1, 2, 3, 4]);
        let context = DecodeContext { hasher, limits: Default::default() };
        let mut bytes = Vec::new();
        crate::rdb::length::write(&mut bytes, 1 << 60);
        bytes.extend_from_slice(b"\x01a\x07example");
        for type_byte in [type_byte::SET, type_byte::ZSET_2, type_byte::HASH] {
            let mut input = Input::new(&bytes);
            let result = crate::rdb::decoder::testing::parse(type_byte, &mut input, &context);
            assert!(matches!(result, Err(DecodeError::CutShort { .. })), "{result:?}");
        }
    }
}

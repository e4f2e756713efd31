//! RDB opcodes: special bytes that appear in place of an entry's type byte.
//!
//! Redis and Valkey give some of them different meanings: see [`RdbFlavor`](super::RdbFlavor).
//!
//! Source: `src/rdb.h` of Redis 8.8 and Valkey 9.1. For newer opcodes: `src/bless.c` of Redis's
//! main branch, the tests of Redis 8.10, and `src/replication.c` of Valkey's main branch.

/// The RDB opcode (Redis 8.12) that marks the next key as exempt from eviction.
pub const KEY_NO_EVICT: u8 = 241;
/// The RDB opcode (Redis 8.10) for a template of field names that hashes share. Followed by its ID,
/// a count, and that many strings.
pub const HASH_TEMPLATE: u8 = 242;
/// The RDB opcode (Valkey 9.2) for a command that ran while the RDB was generated. Sent only to
/// replicas that announce support for it.
pub const COMMAND: u8 = 242;
/// The RDB opcode (Redis 8.6) for module data of the next key. Followed by a count and, per module,
/// a four-byte ID and type-prefixed parts.
pub const KEY_MODULE_DATA: u8 = 243;
/// The RDB opcode (Valkey 9) for a slot migration in progress. Followed by its 40-byte name as a
/// string, a count, and that many pairs of first and last slot, as lengths.
pub const SLOT_IMPORT: u8 = 243;
/// The RDB opcode (Redis 7.4 and later) for a cluster slot's size. Followed by the slot, its key
/// count and its expiring key count, as lengths.
pub const SLOT_INFO: u8 = 244;
/// The RDB opcode for a function library. Followed by its source code as a string.
pub const FUNCTION: u8 = 245;
/// The RDB opcode for a function library in the format of the Redis 7.0 release candidates.
pub const FUNCTION_PRE_GA: u8 = 246;
/// The RDB opcode for a module's auxiliary data. Followed by the module ID as a length, then
/// type-prefixed parts.
pub const MODULE_AUX: u8 = 247;
/// The RDB opcode for the next key's LRU idle time. Followed by the seconds, as a length.
pub const IDLE: u8 = 248;
/// The RDB opcode for the next key's LFU access frequency. Followed by one byte.
pub const FREQUENCY: u8 = 249;
/// The RDB opcode for a metadata field of the file. Followed by its name and value as strings.
pub const AUX: u8 = 250;
/// The RDB opcode for a database's size hint. Followed by its numbers of keys and of expiring keys,
/// as lengths.
pub const RESIZE_DATABASE: u8 = 251;
/// The RDB opcode for the next key's expiry. Followed by milliseconds since the Unix epoch, 8
/// bytes, little-endian.
pub const EXPIRE_AT_MS: u8 = 252;
/// The RDB opcode for the next key's expiry. Followed by seconds since the Unix epoch, 4 bytes,
/// little-endian.
pub const EXPIRE_AT_SECONDS: u8 = 253;
/// The RDB opcode that selects the database for the following keys. Followed by its number as a
/// length.
pub const SELECT_DATABASE: u8 = 254;
/// The RDB opcode for the end of the file. Since version 5, followed by the checksum of all
/// preceding bytes.
pub const END: u8 = 255;

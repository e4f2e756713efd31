//! Writes the framing of an RDB. `ringfort_store::rdb` writes the entries.
//!
//! All functions append to the caller's buffer. The caller computes the checksum over the bytes
//! that it sends, in order.

use ringfort_store::rdb::version::VALKEY_80;
use ringfort_store::rdb::{crc64, length, opcode, string};

/// The default RDB version. See [`ringfort_store::rdb`] for each version's features and the servers
/// that read it.
pub const VERSION: u16 = 10;

/// The RDB version written with `rdb-compat 9`.
pub const COMPATIBLE_VERSION: u16 = 9;

/// Returns the RDB version for a file or an unknown peer. `rdb_compat_9` says whether
/// `rdb-compat 9` is set.
pub fn version(rdb_compat_9: bool) -> u16 {
    if rdb_compat_9 { COMPATIBLE_VERSION } else { VERSION }
}

/// The auxiliary field of an RDB whose data has changes that its replication offset does not
/// describe, such as the writes of a replica's own clients.
pub const DIVERGED_AUX_FIELD: &str = "ringfort-diverged";

/// The metadata in an RDB's auxiliary fields.
#[derive(Clone, Copy, Debug)]
pub struct AuxFields<'a> {
    /// The Redis version that the writer reports, such as `7.0.15`.
    pub redis_version: &'a str,
    /// When the RDB was created, in seconds since the Unix epoch.
    pub created_at_seconds: i64,
    pub used_memory_bytes: u64,
    pub replication: Option<ReplicationAuxFields<'a>>,
}

/// The position in the replication stream that the RDB's data corresponds to.
#[derive(Clone, Copy, Debug)]
pub struct ReplicationAuxFields<'a> {
    /// The database that the replication stream has selected at the RDB's replication offset.
    pub stream_database: u32,
    pub replid: &'a str,
    pub repl_offset: u64,
}

/// Appends the magic and version that start an RDB.
pub fn write_header(out: &mut Vec<u8>, version: u16) {
    let header = match version {
        VALKEY_80.. => format!("VALKEY{version:03}"),
        _ => format!("REDIS{version:04}"),
    };
    out.extend_from_slice(header.as_bytes());
}

/// Appends one RDB auxiliary field (opcode, name and value) to `out`.
pub fn write_aux(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    out.push(opcode::AUX);
    string::write_plain(out, name.as_bytes());
    string::write(out, value, false);
}

/// Appends the RDB auxiliary fields that Redis writes, such as `redis-ver`, `ctime` and the
/// replication position, in the same order.
pub fn write_aux_fields(out: &mut Vec<u8>, facts: &AuxFields) {
    let mut number = itoa::Buffer::new();
    write_aux(out, "redis-ver", facts.redis_version.as_bytes());
    write_aux(out, "redis-bits", b"64");
    write_aux(out, "ctime", number.format(facts.created_at_seconds).as_bytes());
    write_aux(out, "used-mem", number.format(facts.used_memory_bytes).as_bytes());
    if let Some(replication) = &facts.replication {
        let database = number.format(replication.stream_database).as_bytes();
        write_aux(out, "repl-stream-db", database);
        write_aux(out, "repl-id", replication.replid.as_bytes());
        write_aux(out, "repl-offset", number.format(replication.repl_offset).as_bytes());
    }
    write_aux(out, "aof-base", b"0");
}

/// Appends the opcode that selects the database for the following entries.
pub fn write_select(out: &mut Vec<u8>, database: u32) {
    out.push(opcode::SELECT_DATABASE);
    length::write(out, u64::from(database));
}

/// Appends the RDB resize hint: the number of keys in the database, and how many of them have a
/// TTL. Readers use this to preallocate.
pub fn write_resize(out: &mut Vec<u8>, keys: u64, expiring: u64) {
    out.push(opcode::RESIZE_DATABASE);
    length::write(out, keys);
    length::write(out, expiring);
}

/// Appends the RDB end opcode and the final CRC64. `checksum` is the CRC64 of all bytes before the
/// opcode, and is extended over it. `None` writes 0, which tells readers to skip the check.
pub fn write_end(out: &mut Vec<u8>, checksum: Option<u64>) {
    let end = [opcode::END];
    let checksum = checksum.map_or(0, |before| crc64::checksum(before, &end));
    out.extend_from_slice(&end);
    out.extend_from_slice(&checksum.to_le_bytes());
}

//! RDB files and streams: the framing around the entries that `ringfort_store::rdb` encodes.
//!
//! An RDB consists of the magic and version, auxiliary fields, each database's number, size and
//! entries, an end marker and a checksum. This module has no IO, and does not iterate over the key
//! space.
//!
//! Source: files that redis-server 7.0 and Valkey 9.1 write, and their `src/rdb.c`.

pub mod envelope;
pub mod error;
mod frame;
pub mod item;
pub mod reader;
#[cfg(test)]
mod tests;
pub mod writer;

pub use error::RdbError;
pub use item::{Entry, ModuleData, RdbItem};
pub use reader::Reader;

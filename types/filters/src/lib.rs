//! Bloom and cuckoo filters, count-min sketches, Top-K and t-digest, and their commands.
//!
//! Hashing, replies and stored formats are those of RedisBloom 8.8, so values can move in both
//! directions. Writes are propagated verbatim. Each is therefore a function of its arguments, of
//! the stream's filter defaults and of the fields that a value saves, and no read changes a value.

#![forbid(unsafe_code)]

pub mod bloom;
mod chunks;
pub mod cms;
mod command;
pub mod cuckoo;
mod limits;
mod paged;
pub mod tdigest;
pub mod topk;

use ringfort_store::extension::ExtensionType;

pub const TYPES: &[&ExtensionType] =
    &[&bloom::TYPE, &cuckoo::TYPE, &cms::TYPE, &topk::TYPE, &tdigest::TYPE];

//! The size limits of filters and sketches.
//!
//! Growth is subject only to the constants. A setting could differ on a replica, which would then
//! accept items that its primary rejected.

use ringfort_core::keyspace::keys::Keys;
use ringfort_resp::error::{CommandResult, Error, ErrorKind};

/// Redis cannot address a larger part of a cuckoo filter.
pub const ARRAY_BYTES_MAX: u64 = 4 << 30;
/// The limit for all arrays of a value, which is that of a collection.
pub const VALUE_BYTES_MAX: u64 = 16 << 30;

/// Whether a value whose arrays have `present` bytes may get another array of `more` bytes.
pub fn has_room(present: u64, more: u64) -> bool {
    more <= ARRAY_BYTES_MAX && present + more <= VALUE_BYTES_MAX
}

/// Fails with `error` if the caller may not create a value of `bytes`. Like a string, it is limited
/// by `proto-max-bulk-len` unless it comes from a primary or an AOF.
pub fn check_new(keys: &Keys, bytes: u64, error: &'static str) -> CommandResult {
    if bytes > keys.string_bytes_max() as u64 {
        let text = format!("{error} (larger than proto-max-bulk-len)");
        return Err(Error::text(text).with_kind(ErrorKind::State));
    }
    Ok(())
}

/// Like [`check_new`], for a value with a single array.
pub fn check_new_array(keys: &Keys, bytes: u64, error: &'static str) -> CommandResult {
    if bytes > ARRAY_BYTES_MAX {
        return Err(Error::new(error).with_kind(ErrorKind::CollectionFull));
    }
    check_new(keys, bytes, error)
}

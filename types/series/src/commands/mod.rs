//! The `TS.*` commands that name their keys.

pub mod add;
mod arguments;
pub mod define;
pub mod follow;
pub mod links;
pub mod read;

use ringfort_core::keyspace::keys::Keys;
use ringfort_resp::error::Error;
use ringfort_store::Key;

use crate::series::Series;

const NO_KEY: Error = Error::state("ERR TSDB: the key does not exist");

/// Unlike other commands' error, this one has the prefix ERR.
const WRONG_TYPE: Error =
    Error::state("ERR WRONGTYPE Operation against a key holding the wrong kind of value");

/// Looks up a series that must exist, for reading.
fn read<'k>(keys: &'k mut Keys, key: &Key) -> Result<&'k Series, Error> {
    keys.read_extension(key).map_err(|_| WRONG_TYPE)?.ok_or(NO_KEY)
}

/// Looks up a series that must exist, and is about to be modified.
fn write<'k>(keys: &'k mut Keys, key: &Key) -> Result<&'k Series, Error> {
    keys.write_extension(key).map_err(|_| WRONG_TYPE)?.ok_or(NO_KEY)
}

/// Returns the series at `key` without counting an access, unless it is missing or cold.
pub(crate) fn visible<'k>(keys: &'k Keys, key: &Key) -> Option<&'k Series> {
    match keys.visible(key).filter(|entry| !entry.is_cold())?.value() {
        ringfort_store::Value::Extension(value) => value.downcast_ref(),
        _ => None,
    }
}

/// Returns the series that [`read()`] or [`write()`] has just found, for use with other keys.
fn found<'k>(keys: &'k Keys, key: &Key) -> &'k Series {
    visible(keys, key).expect("the series has been looked up")
}

//! The record in the log which says that the preceding change has been made on all shards.
//!
//! It has the form of a command that removes an alias if that exists. An earlier release or Redis,
//! as a replica, would fail at a new command, but ignores this one.

use ringfort_resp::args::OwnedArgs;

const NAME: &[u8] = b"FT._ALIASDELIFX";
const ALIAS_PREFIX: &str = "ringfort-shared-";

/// Returns the record for [`share_last_change`](super::Catalog::share_last_change) with `seed`.
pub fn command(seed: u64) -> OwnedArgs {
    let alias = format!("{ALIAS_PREFIX}{seed}");
    OwnedArgs::new([NAME, alias.as_bytes()])
}

/// The inverse of [`command`].
pub(super) fn seed_of(command: &[&[u8]]) -> Option<u64> {
    let [NAME, alias] = command else { return None };
    let seed = str::from_utf8(alias).ok()?.strip_prefix(ALIAS_PREFIX)?;
    seed.parse().ok()
}

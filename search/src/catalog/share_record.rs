//! The records in the log which say that the preceding change has been made on all shards.
//!
//! They have the form of a command that removes an alias if that exists. An earlier release or
//! Redis, as a replica, would fail at a new command, but ignores this one.

use ringfort_resp::args::OwnedArgs;

use super::recipients::Recipients;

const NAME: &[u8] = b"FT._ALIASDELIFX";
const SEED_PREFIX: &str = "ringfort-shared-";
const RECIPIENTS_PREFIX: &str = "ringfort-recipients-";

pub(super) enum Record {
    Seed(u64),
    Recipients(Recipients),
}

/// Returns the record for [`share_last_change`](super::Catalog::share_last_change) with `seed`.
pub fn command(seed: u64) -> OwnedArgs {
    let alias = format!("{SEED_PREFIX}{seed}");
    OwnedArgs::new([NAME, alias.as_bytes()])
}

/// Returns the record that follows that of [`command`].
pub fn recipients_command(recipients: &Recipients) -> OwnedArgs {
    let alias = format!("{RECIPIENTS_PREFIX}{recipients}");
    OwnedArgs::new([NAME, alias.as_bytes()])
}

/// The inverse of [`command`] and [`recipients_command`].
pub(super) fn parse(command: &[&[u8]]) -> Option<Record> {
    let [NAME, alias] = command else { return None };
    if let Some(recipients) = alias.strip_prefix(RECIPIENTS_PREFIX.as_bytes()) {
        return Some(Record::Recipients(Recipients::parse(recipients)));
    }
    let seed = str::from_utf8(alias).ok()?.strip_prefix(SEED_PREFIX)?;
    seed.parse().ok().map(Record::Seed)
}

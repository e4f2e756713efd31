//! Remembers the keys that an import has written, to check in the end that the target has them.
//!
//! The check needs none of the target's counters, so it also sees what happened behind a proxy. If
//! the names exceed a limit, those with the lowest hashes remain, which are a uniform sample.

use std::collections::BTreeMap;

use ringfort_client::error_text;
use ringfort_client::terminal::{counted, quoted};
use ringfort_net::clock;
use ringfort_resp::Value;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::parts::{self, Part};
use super::quirks::Quirks;
use crate::deployment::{Batch, Deployment};
use crate::error::{Error, Result};
use crate::progress::note;
use crate::replies::Words;
use crate::server::integer;

/// About 250,000 keys with short names, which take less than a second to check.
const BYTES_MAX: usize = 32 << 20;
const ENTRY_BYTES: usize = 112;

/// A key that expires this soon is not checked, because the target's clock may be ahead.
const CLOCK_MARGIN_MS: i64 = 60_000;

const BATCH_KEYS: usize = 1000;

pub struct Ledger {
    /// By the hash of the database and the name.
    entries: BTreeMap<u64, Entry>,
    /// Keys with higher hashes are not in the sample.
    hash_max: u64,
    bytes: usize,
}

struct Entry {
    /// The key's database at the source.
    database: u32,
    key: Box<[u8]>,
    expire_at: Option<i64>,
}

impl Default for Ledger {
    fn default() -> Ledger {
        Ledger { entries: BTreeMap::new(), hash_max: u64::MAX, bytes: 0 }
    }
}

impl Ledger {
    pub fn record(&mut self, database: u32, key: &[u8], expire_at: Option<i64>) {
        let hash = xxh3_64_with_seed(key, database.into());
        if hash > self.hash_max {
            return;
        }
        self.bytes += ENTRY_BYTES + key.len();
        let replaced = self.entries.insert(hash, Entry { database, key: key.into(), expire_at });
        self.release(replaced);
        while self.bytes > BYTES_MAX
            && let Some((hash, entry)) = self.entries.pop_last()
        {
            self.hash_max = hash.saturating_sub(1);
            self.release(Some(entry));
        }
    }

    pub fn forget(&mut self, database: u32, key: &[u8]) {
        let removed = self.entries.remove(&xxh3_64_with_seed(key, database.into()));
        self.release(removed);
    }

    fn release(&mut self, entry: Option<Entry>) {
        self.bytes -= entry.map_or(0, |it| ENTRY_BYTES + it.key.len());
    }

    /// Returns an error that describes the keys that the target has lost, if there are any.
    pub fn find_loss(
        &self,
        source: &mut Deployment,
        quirks: &Quirks,
        target: &mut Deployment,
    ) -> Result<Option<Error>> {
        let mut lost = Vec::new();
        for (database, keys) in self.lasting_keys() {
            for keys in keys.chunks(BATCH_KEYS) {
                let Some(mut missing) = missing_from(target, database, keys)? else {
                    return Ok(None);
                };
                // One lost key is proof enough, so the source need not be read for the others.
                if lost.is_empty() {
                    missing = lasting_at(source, quirks, database, missing)?;
                }
                lost.extend(missing);
            }
        }
        let Some(example) = lost.first() else { return Ok(None) };
        let at_least = if self.hash_max == u64::MAX { "" } else { "at least " };
        Ok(Some(Error::new(format!(
            "the target has lost {at_least}{} that it had accepted, such as {}",
            counted(lost.len() as u64, "key"),
            quoted(example)
        ))))
    }

    /// Returns the keys that cannot have expired, by database.
    fn lasting_keys(&self) -> BTreeMap<u32, Vec<&[u8]>> {
        let horizon_ms = clock::wall_clock_ms() + CLOCK_MARGIN_MS;
        let mut keys: BTreeMap<u32, Vec<&[u8]>> = BTreeMap::new();
        for entry in self.entries.values() {
            if entry.expire_at.is_none_or(|at| at > horizon_ms) {
                keys.entry(entry.database).or_default().push(&entry.key);
            }
        }
        keys
    }
}

/// Returns those of `keys`, from the source's `database`, that the target lacks. Returns `None`
/// after a warning if the target refuses to say.
pub fn missing_from(
    target: &mut Deployment,
    database: u32,
    keys: &[&[u8]],
) -> Result<Option<Words>> {
    let mut batch = Batch::new(target.endpoint().database.unwrap_or(database));
    keys.iter().for_each(|key| batch.push(key, &[b"EXISTS", key]));
    let replies = target.run(batch)?;
    if let Some(Value::Error(error)) = replies.iter().find(|it| it.is_error()) {
        note(format!("Warning: the target's keys cannot be checked: {}", error_text(error)));
        return Ok(None);
    }
    let missing = keys.iter().zip(&replies).filter(|(_, reply)| integer(reply) == Some(0));
    Ok(Some(missing.map(|(key, _)| key.to_vec()).collect()))
}

/// Returns those of `keys` that the source still has, except for hashes with field TTLs, which
/// vanish with their last field.
fn lasting_at(
    source: &mut Deployment,
    quirks: &Quirks,
    database: u32,
    keys: Words,
) -> Result<Words> {
    let mut exists = vec![false; keys.len()];
    let mut has_field_ttls = vec![false; keys.len()];
    parts::read(source, quirks, database, &keys, &mut |parts| {
        for (at, part) in parts {
            match part {
                Part::End(_) => exists[at] = true,
                Part::FieldExpiry { .. } => has_field_ttls[at] = true,
                // A field that has expired since it was read is deleted.
                Part::Command { words, .. } => has_field_ttls[at] |= words[0] == b"HDEL",
                _ => {}
            }
        }
        Ok(())
    })?;
    let lasting =
        keys.into_iter().enumerate().filter(|(at, _)| exists[*at] && !has_field_ttls[*at]);
    Ok(lasting.map(|(_, key)| key).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_checked_by_its_last_write() {
        let mut ledger = Ledger::default();
        for key in ["kept", "deleted", "expiring"] {
            ledger.record(0, key.as_bytes(), None);
        }
        ledger.record(1, b"deleted", Some(i64::MAX));
        ledger.forget(0, b"deleted");
        ledger.record(0, b"expiring", Some(clock::wall_clock_ms()));
        let expected = [(0, vec![&b"kept"[..]]), (1, vec![&b"deleted"[..]])];
        assert_eq!(ledger.lasting_keys(), BTreeMap::from(expected));
    }

    #[test]
    fn the_sample_is_bounded_and_covers_early_and_late_keys() {
        let mut ledger = Ledger::default();
        let mut key = vec![0; BYTES_MAX / 100];
        for number in 0..=255 {
            key[0] = number;
            ledger.record(0, &key, None);
        }
        let sample = &ledger.lasting_keys()[&0];
        assert!(ledger.bytes <= BYTES_MAX);
        assert_eq!(sample.len(), 99);
        let early = sample.iter().filter(|key| key[0] < 128).count();
        assert!((30..70).contains(&early), "{early}");
    }
}

//! Summaries of values, by which two servers' keys are compared.
//!
//! Values are read with ordinary commands, and not with DUMP as the copy reads them, so a fault in
//! either server's serialization shows as a difference.

use std::collections::BTreeMap;
use std::ops::Range;

use ringfort_core::propagation::recreate;
use ringfort_sort::ColdSort;
use ringfort_store::rdb::{StoredValue, dump, value};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64, xxh3_64_with_seed};

use super::parts::{self, Expiring, Part};
use super::quirks::Quirks;
use super::throttle::Throttle;
use crate::backup::decode_context;
use crate::deployment::Deployment;
use crate::error::Result;

/// A source before Redis 7 reports only the time that is left, so its copies are not exact.
const EXPIRY_TOLERANCE_MS: u64 = 1000;

/// A TTL in whole seconds can be off by one when it is copied, and again when it is compared.
const FIELD_EXPIRY_TOLERANCE_MS: u64 = 2000;

/// A HyperLogLog is a string with this prefix. PFCOUNT caches its result in the header, without an
/// event, so those bytes differ between equal values.
const HYPERLOGLOG_MAGIC: &[u8] = b"HYLL";
const HYPERLOGLOG_CACHE: Range<usize> = 8..16;

/// A summary of a value that does not depend on its encoding or on how it was divided into parts.
#[derive(Default)]
pub struct Digest {
    type_name: String,
    /// The hash of a string's bytes or a list's elements so far, and its result at their end.
    hasher: Option<Box<Xxh3Default>>,
    ordered: Option<u64>,
    /// The hashes of other elements, which are sorted at their end.
    unordered: Vec<u64>,
    /// The expiry times of hash fields, by the hashes of their names.
    field_times: BTreeMap<u64, i64>,
    has_inexact_field_times: bool,
    expire_at: Option<i64>,
    failure: Option<String>,
}

impl Digest {
    fn of_string((mut bytes, expire_at): Expiring) -> Digest {
        clear_cached_count(&mut bytes);
        let ordered = Some(xxh3_64(&bytes));
        Digest { type_name: "string".to_owned(), ordered, expire_at, ..Digest::default() }
    }

    fn add(&mut self, part: Part) {
        let hash =
            |words: &[Vec<u8>]| words.iter().fold(0, |seed, word| xxh3_64_with_seed(word, seed));
        match part {
            Part::Begin(type_name) => *self = Digest { type_name, ..Digest::default() },
            Part::Bytes(mut bytes) => {
                if self.hasher.is_none() {
                    clear_cached_count(&mut bytes);
                }
                self.hasher.get_or_insert_default().update(&bytes);
            }
            Part::Elements { verb: "RPUSH", words, .. } => {
                let hasher = self.hasher.get_or_insert_default();
                words.iter().for_each(|word| hasher.update(&xxh3_64(word).to_le_bytes()));
            }
            Part::Elements { verb, width, mut words } => {
                for element in words.chunks_mut(width) {
                    // Servers print the same score with different digits.
                    if verb == "ZADD"
                        && let Ok(score) = String::from_utf8_lossy(&element[0]).parse::<f64>()
                    {
                        element[0] = (score + 0.0).to_le_bytes().to_vec();
                    }
                    self.unordered.push(hash(element));
                }
            }
            Part::Command { words, compared } => {
                self.unordered.push(hash(&words[..compared.min(words.len())]));
            }
            Part::FieldExpiry { field, at, is_exact } => {
                self.field_times.insert(xxh3_64(&field), at);
                self.has_inexact_field_times |= !is_exact;
            }
            Part::Payload(payload) => self.unordered.push(payload_hash(&payload)),
            Part::Link(_) | Part::UnreadableIds => {}
            Part::End(expire_at) => {
                self.ordered = self.hasher.take().map(|it| it.digest());
                self.expire_at = expire_at;
                self.unordered.cold_sort();
                // A scan may return an element twice.
                self.unordered.dedup();
            }
            Part::Failed(reason) => self.failure = Some(reason),
        }
    }

    pub fn difference(&self, target: &Digest) -> Option<String> {
        let expires_alike = match (self.expire_at, target.expire_at) {
            (Some(one), Some(other)) => one.abs_diff(other) <= EXPIRY_TOLERANCE_MS,
            (one, other) => one == other,
        };
        if let Some(reason) = self.failure.as_ref().or(target.failure.as_ref()) {
            return Some(format!("cannot be read: {reason}"));
        }
        let difference = match (&*self.type_name, &*target.type_name) {
            ("none", "none") => return None,
            (_, "none") => "missing from the target",
            ("none", _) => "only in the target",
            (one, other) if one != other => {
                return Some(format!("a {one} in the source, but a {other} in the target"));
            }
            _ if self.ordered != target.ordered || self.unordered != target.unordered => {
                "the values differ"
            }
            _ if !self.has_field_times_of(target) => "the values differ",
            _ if !expires_alike => "the expiry times differ",
            _ => return None,
        };
        Some(difference.to_owned())
    }

    fn has_field_times_of(&self, target: &Digest) -> bool {
        let tolerance_ms = if self.has_inexact_field_times { FIELD_EXPIRY_TOLERANCE_MS } else { 0 };
        let mut times = self.field_times.values().zip(target.field_times.values());
        self.field_times.keys().eq(target.field_times.keys())
            && times.all(|(own, other)| own.abs_diff(*other) <= tolerance_ms)
    }
}

fn clear_cached_count(string: &mut [u8]) {
    if string.starts_with(HYPERLOGLOG_MAGIC)
        && let Some(cache) = string.get_mut(HYPERLOGLOG_CACHE)
    {
        cache.fill(0);
    }
}

/// Servers encode the same JSON document or filter differently, so it is hashed as Ringfort saves it.
fn payload_hash(payload: &[u8]) -> u64 {
    let Ok(StoredValue::Collection(value)) =
        dump::load(payload, &decode_context()).map(|it| it.value)
    else {
        // The last ten bytes are the server's RDB version and a checksum.
        return xxh3_64(&payload[..payload.len().saturating_sub(10)]);
    };
    let mut saved = Vec::new();
    value::write(&mut saved, &value.get(), recreate::FORMAT);
    xxh3_64(&saved)
}

/// Reads the digests of one side.
pub struct DigestReader {
    quirks: Quirks,
    /// Whether the last batch had only strings. Asking for the types then is a waste.
    expects_strings: bool,
}

impl DigestReader {
    pub fn new(quirks: Quirks) -> DigestReader {
        DigestReader { quirks, expects_strings: false }
    }

    pub fn read(
        &mut self,
        deployment: &mut Deployment,
        database: u32,
        keys: &[Vec<u8>],
        throttle: &mut Throttle,
    ) -> Result<Vec<Digest>> {
        let strings = match self.expects_strings {
            true => parts::read_short_strings(deployment, &self.quirks, database, keys)?,
            false => vec![None; keys.len()],
        };
        throttle.spend(0, strings.iter().flatten().map(|(bytes, _)| bytes.len()).sum());
        let unread: Vec<usize> = (0..keys.len()).filter(|at| strings[*at].is_none()).collect();
        let mut digests: Vec<Digest> =
            strings.into_iter().map(|it| it.map(Digest::of_string).unwrap_or_default()).collect();
        let names: Vec<Vec<u8>> = unread.iter().map(|at| keys[*at].clone()).collect();
        parts::read(deployment, &self.quirks, database, &names, &mut |parts| {
            throttle.spend(0, parts.iter().map(|(_, part)| part.bytes()).sum());
            parts.into_iter().for_each(|(at, part)| digests[unread[at]].add(part));
            Ok(())
        })?;
        self.expects_strings = digests.iter().all(|it| it.type_name == "string");
        Ok(digests)
    }
}

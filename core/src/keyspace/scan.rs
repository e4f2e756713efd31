//! One worker's part of SCAN, KEYS, RANDOMKEY, DBSIZE, and listing the keys of a slot.
//!
//! For SCAN, the node locks one stripe after another and collects its keys ([`scan_part`]) until
//! the budget is spent. [`Database::scan_cells`](ringfort_store::Database::scan_cells) defines the
//! cursor and its guarantees.
//!
//! SCAN and KEYS never return expired keys. SCAN and RANDOMKEY delete those they find, except on a
//! replica.

use std::ops::Range;

use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::slot::{STRIPE_SLOTS, Slot};
use ringfort_resp::text::glob::{self, Case};
use ringfort_resp::text::number;
use ringfort_store::number_set::NumberSet;
use ringfort_store::{Cursor, Database, EntryRef};

use crate::clients::watch::Presence;
use crate::keyspace::keys::{Keys, presence};
use crate::keyspace::view::Keyspace;

/// The default COUNT of SCAN: the number of keys to examine.
pub const COUNT_DEFAULT: usize = 10;

/// The arguments of `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanOptions {
    pub cursor: u64,
    /// The COUNT of SCAN: the approximate number of keys to examine. At least 1.
    pub count: usize,
    pub filter: ScanFilter,
}

/// Selects the keys that SCAN returns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanFilter {
    /// The glob pattern of SCAN's MATCH option. `None` matches all keys.
    pub pattern: Option<Vec<u8>>,
    /// The type name of SCAN's TYPE option in lowercase, or `None` for all types. An unknown type
    /// matches nothing.
    pub type_name: Option<String>,
}

impl ScanOptions {
    /// Parses a SCAN command. `args` includes the command name.
    pub fn parse(args: &Args) -> Result<ScanOptions, Error> {
        Ok(Self::parse_with(args, None, true)?.0)
    }

    /// Parses a SCAN-style command like [`Self::parse`], but also accepts `lone`, a flag without a
    /// value such as NOVALUES. The returned bool says whether the flag was present.
    /// TYPE is a syntax error unless `takes_type` is set.
    pub fn parse_with(
        args: &Args,
        lone: Option<&str>,
        takes_type: bool,
    ) -> Result<(Self, bool), Error> {
        let mut has_lone = false;
        let cursor = parse_cursor(args.at(1))?;
        let mut options =
            ScanOptions { cursor, count: COUNT_DEFAULT, filter: ScanFilter::default() };
        let mut at = 2;
        while at < args.len() {
            if lone.is_some_and(|word| args.is(at, word)) {
                has_lone = true;
                at += 1;
                continue;
            }
            let Some(value) = args.get(at + 1) else { return Err(Error::SYNTAX) };
            if args.is(at, "count") {
                options.count = match number::integer(value)? {
                    count @ 1.. => count as usize,
                    _ => return Err(Error::SYNTAX),
                };
            } else if args.is(at, "match") {
                options.filter.pattern = (value != b"*").then(|| value.to_vec());
            } else if takes_type && args.is(at, "type") {
                let name = String::from_utf8_lossy(value).to_ascii_lowercase();
                options.filter.type_name = Some(name);
            } else {
                return Err(Error::SYNTAX);
            }
            at += 2;
        }
        Ok((options, has_lone))
    }
}

/// Parses a SCAN cursor like `strtoul`: a sign is allowed, and an empty string is 0. Rejects spaces
/// and numbers that do not fit in 64 bits.
pub fn parse_cursor(text: &[u8]) -> Result<u64, Error> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        [] => return Ok(0),
        digits => (false, digits),
    };
    if !digits.iter().all(u8::is_ascii_digit) {
        return Err(Error::INVALID_CURSOR);
    }
    let number = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse::<u64>().ok());
    let number = number.ok_or(Error::INVALID_CURSOR)?;
    Ok(if negative { number.wrapping_neg() } else { number })
}

impl ScanFilter {
    /// Whether `name` matches the MATCH pattern.
    pub fn matches(&self, name: &[u8]) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, name, Case::Sensitive))
    }

    pub fn shows(&self, entry: &EntryRef) -> bool {
        self.type_name.as_ref().is_none_or(|name| name.eq_ignore_ascii_case(entry.type_name()))
            && self.matches(entry.key())
    }
}

/// The state of one SCAN call as it moves from stripe to stripe: its cursor, its remaining budget
/// and the keys found so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanProgress {
    /// The position at which the scan continues.
    pub cursor: Cursor,
    /// The approximate number of keys that the current SCAN call may still examine.
    pub budget: usize,
    pub found: KeyNames,
}

impl ScanProgress {
    /// Starts at `cursor`, with room for the keys of a typical scan of this `budget`.
    pub fn new(cursor: Cursor, budget: usize) -> ScanProgress {
        // A scan visits whole buckets, so it may exceed its budget.
        let keys = budget.min(240) + 16;
        let bytes = Vec::with_capacity(32 * keys);
        let found = KeyNames { bytes, ranges: Vec::with_capacity(keys) };
        ScanProgress { cursor, budget, found }
    }

    /// Returns the stripe in which the scan continues, or `None` if it is over. Moves past the
    /// stripes that it `may_skip`.
    pub fn next_stripe(&mut self, may_skip: impl Fn(usize) -> bool) -> Option<usize> {
        while self.budget > 0 {
            let stripe = self.cursor.slot()?.stripe();
            if !may_skip(stripe) {
                return Some(stripe);
            }
            self.cursor = Cursor::at_slot(slots_of_stripe(stripe).end);
        }
        None
    }

    /// Examines the keys of `slots` from the cursor on, and adds the live ones that match `filter`.
    /// Stops when the budget is spent, or with the cursor at the end of `slots`. Returns the expired
    /// keys that match.
    pub fn advance(
        &mut self,
        keys: &Database,
        now: i64,
        slots: Range<usize>,
        filter: &ScanFilter,
    ) -> KeyNames {
        let mut examined = 0;
        let mut expired = KeyNames::default();
        self.cursor = keys.scan_cells(slots, self.cursor, self.budget, |entry| {
            examined += 1;
            if filter.shows(&entry) {
                let is_expired = entry.expire_at().is_some_and(|at| now > at);
                if is_expired { &mut expired } else { &mut self.found }.push(entry.key());
            }
        });
        self.budget = self.budget.saturating_sub(examined);
        expired
    }
}

pub fn slots_of_stripe(stripe: usize) -> Range<usize> {
    stripe * STRIPE_SLOTS..(stripe + 1) * STRIPE_SLOTS
}

/// A list of key names in a single buffer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyNames {
    bytes: Vec<u8>,
    ranges: Vec<Range<usize>>,
}

impl KeyNames {
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns the total length of the names.
    pub fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub fn push(&mut self, name: &[u8]) {
        self.ranges.push(self.bytes.len()..self.bytes.len() + name.len());
        self.bytes.extend_from_slice(name);
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &[u8]> + Clone {
        self.ranges.iter().map(|range| &self.bytes[range.clone()])
    }
}

/// Like [`ScanProgress::advance`], but deletes the expired keys.
pub fn scan_part(
    keyspace: &mut Keyspace,
    database: usize,
    now: i64,
    slots: Range<usize>,
    filter: &ScanFilter,
    progress: &mut ScanProgress,
) {
    let expired = progress.advance(&keyspace.databases[database], now, slots, filter);
    // Delete expired keys only after the scan, because the tables must not change during it.
    let mut keys = Keys::internal(keyspace, database, now);
    for name in expired.iter() {
        let key = keys.key(name);
        keys.peek(&key);
    }
}

/// KEYS: calls `found` for each live key in `stripes` that matches `pattern`. Costs one pattern
/// match per key, and does not yield.
pub fn keys_part(
    keyspace: &Keyspace,
    database: usize,
    stripes: &NumberSet,
    now: i64,
    pattern: &[u8],
    mut found: impl FnMut(&[u8]),
) {
    let all = pattern == b"*";
    keyspace.databases[database].for_each_in(stripes, |entry| {
        let shown = all || glob::matches(pattern, entry.key(), Case::Sensitive);
        if shown && entry.expire_at().is_none_or(|at| now <= at) {
            found(entry.key());
        }
    });
}

/// Returns a uniformly random live key of this worker's part of `database`, for RANDOMKEY, or
/// `None` if there is none. Deletes the expired keys that it draws. If it may not delete them, as
/// on a replica, it may return one. The node first picks a worker, weighted by its number of keys,
/// and retries if that worker had only expired keys.
pub fn random_key_part(keyspace: &mut Keyspace, database: usize, now: i64) -> Option<Vec<u8>> {
    /// If expired keys cannot be deleted (on a replica) and all keys have a TTL, RANDOMKEY returns
    /// an expired key after this many attempts.
    const TRIES_MAX: usize = 100;
    let mut tries = 0;
    loop {
        let random = keyspace.next_random();
        let keys = &keyspace.databases[database];
        let key = keys.random(random)?.key().to_vec();
        let hashed = keyspace.hasher.key(&key);
        if presence(keys, &hashed, now) != Presence::Expired {
            return Some(key);
        }
        if keyspace.settings.keeps_expired() {
            tries += 1;
            if keys.expiring_len() == keys.len() && tries == TRIES_MAX {
                return Some(key);
            }
        } else {
            Keys::internal(keyspace, database, now).expire(&hashed);
        }
    }
}

/// Returns a uniformly random key of a locked `stripe`. Returns `None` if the stripe is empty or
/// that key has expired.
pub fn random_key_in(
    keyspace: &mut Keyspace,
    database: usize,
    stripe: usize,
    now: i64,
) -> Option<Vec<u8>> {
    let (random, mut found) = (keyspace.next_random(), None);
    keyspace.databases[database].sample_stripe(stripe, random, 1, false, |entry| {
        found = entry.expire_at().is_none_or(|at| now <= at).then(|| entry.key().to_vec());
    });
    found
}

/// Returns up to `count` keys of a slot, including expired keys that are still stored.
pub fn keys_in_slot(
    keyspace: &Keyspace,
    database: usize,
    slot: Slot,
    count: usize,
) -> Vec<Box<[u8]>> {
    let number = usize::from(slot.number());
    let mut found = Vec::with_capacity(count.min(keyspace.databases[database].slot_len(slot)));
    // A scan visits whole buckets, so it may exceed the limit.
    let (slots, cursor) = (number..number + 1, Cursor::at_slot(number));
    keyspace.databases[database].scan_slots(slots, cursor, count, |entry| {
        if found.len() < count {
            found.push(entry.key().into());
        }
    });
    found
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use proptest::prelude::*;
    use ringfort_resp::args::OwnedArgs;
    use ringfort_resp::slot::SLOTS;
    use ringfort_store::{Expiry, Hasher};

    use super::*;

    fn parse(line: &str) -> Result<ScanOptions, Error> {
        ScanOptions::parse(&OwnedArgs::new(line.split(' ').map(str::as_bytes)).args())
    }

    fn keyspace_with(keys: usize, expiry: impl Fn(usize) -> Expiry) -> Keyspace {
        let mut keyspace = Keyspace::new(Hasher::new([1, 2, 3, 4]), 1, 7);
        keyspace.propagated.enabled = true;
        for number in 0..keys {
            let name = format!("key:{number}");
            let key = keyspace.hasher.key(name.as_bytes());
            keyspace.databases[0].set_string(&key, b"v", expiry(number), 0);
        }
        keyspace
    }

    fn from_start() -> ScanProgress {
        ScanProgress { cursor: Cursor::START, budget: 0, found: KeyNames::default() }
    }

    fn scan_all(
        keyspace: &mut Keyspace,
        now: i64,
        count: usize,
        filter: &ScanFilter,
    ) -> Vec<Box<[u8]>> {
        let mut progress = from_start();
        while progress.cursor != Cursor::END {
            progress.budget = count;
            scan_part(keyspace, 0, now, 0..SLOTS, filter, &mut progress);
        }
        progress.found.iter().map(Into::into).collect()
    }

    #[test]
    fn options_are_parsed_like_redis() {
        let options = parse("SCAN 17 COUNT 5 match a* TYPE String").unwrap();
        assert_eq!((options.cursor, options.count), (17, 5));
        assert_eq!(options.filter.pattern.as_deref(), Some(&b"a*"[..]));
        assert_eq!(options.filter.type_name.as_deref(), Some("string"));
        assert_eq!(parse("SCAN 0 MATCH *").unwrap().filter, ScanFilter::default());
        for line in
            ["SCAN 1 2", "SCAN 0 COUNT 0", "SCAN 0 COUNT -3", "SCAN 0 COUNT", "SCAN 0 nonsense 3"]
        {
            assert_eq!(parse(line), Err(Error::SYNTAX), "{line}");
        }
        assert_eq!(parse("SCAN 0 COUNT abc"), Err(Error::NOT_AN_INTEGER));
    }

    #[test]
    fn cursors_are_parsed_like_strtoul() {
        for (text, number) in [
            ("0", Some(0)),
            ("01", Some(1)),
            ("+1", Some(1)),
            ("", Some(0)),
            ("-1", Some(u64::MAX)),
            ("18446744073709551615", Some(u64::MAX)),
            ("18446744073709551616", None),
            ("abc", None),
            ("1a", None),
            ("-", None),
            (" 1", None),
        ] {
            assert_eq!(parse_cursor(text.as_bytes()).ok(), number, "{text:?}");
        }
    }

    #[test]
    fn a_scan_filters_by_pattern_and_type() {
        let mut keyspace = keyspace_with(100, |_| Expiry::Clear);
        let filter = |pattern: Option<&str>, type_name: Option<&str>| ScanFilter {
            pattern: pattern.map(|pattern| pattern.as_bytes().to_vec()),
            type_name: type_name.map(str::to_owned),
        };
        assert_eq!(scan_all(&mut keyspace, 0, 7, &filter(None, Some("string"))).len(), 100);
        assert_eq!(scan_all(&mut keyspace, 0, 7, &filter(None, Some("unheard-of"))).len(), 0);
        assert_eq!(scan_all(&mut keyspace, 0, 7, &filter(Some("key:1?"), None)).len(), 10);
    }

    #[test]
    fn a_scan_hides_expired_keys_and_removes_them_on_a_primary() {
        let expiry = |number| if number % 2 == 0 { Expiry::At(5) } else { Expiry::At(5000) };
        let mut replica = keyspace_with(100, expiry);
        replica.settings.is_replica = true;
        assert_eq!(scan_all(&mut replica, 1000, 10, &ScanFilter::default()).len(), 50);
        assert_eq!(replica.len(), 100);
        let mut primary = keyspace_with(100, expiry);
        assert_eq!(scan_all(&mut primary, 1000, 10, &ScanFilter::default()).len(), 50);
        assert_eq!(primary.len(), 50);
        assert_eq!(primary.propagated.iter().count(), 50);
    }

    #[test]
    fn a_scan_stays_within_its_slots_and_budget() {
        let mut keyspace = keyspace_with(1000, |_| Expiry::Clear);
        let slots = 1000..5000;
        let mut progress = from_start();
        while progress.cursor != Cursor::at_slot(slots.end) {
            let before = progress.found.iter().len();
            progress.budget = 20;
            scan_part(&mut keyspace, 0, 0, slots.clone(), &ScanFilter::default(), &mut progress);
            assert!(progress.found.iter().len() - before < 40);
            assert!(progress.budget == 0 || progress.cursor == Cursor::at_slot(slots.end));
        }
        let found: Vec<_> = progress.found.iter().collect();
        let inside =
            |key: &[u8]| slots.contains(&usize::from(ringfort_resp::slot::slot_of(key).number()));
        assert!(found.iter().all(|key| inside(key)));
        let expected =
            (0..1000).filter(|number| inside(format!("key:{number}").as_bytes())).count();
        assert_eq!(found.len(), expected);
    }

    #[test]
    fn keys_returns_live_matching_keys() {
        let keyspace =
            keyspace_with(20, |number| if number < 5 { Expiry::At(1) } else { Expiry::Clear });
        let count = |pattern: &[u8]| {
            let mut count = 0;
            keys_part(&keyspace, 0, &NumberSet::FULL, 10, pattern, |_| count += 1);
            count
        };
        assert_eq!(count(b"*"), 15);
        assert_eq!(count(b"key:1?"), 10);
        assert_eq!(count(b"key:2"), 0);
    }

    #[test]
    fn randomkey_skips_expired_keys() {
        let mut keyspace =
            keyspace_with(50, |number| if number == 7 { Expiry::Clear } else { Expiry::At(1) });
        assert_eq!(random_key_part(&mut keyspace, 0, 10).as_deref(), Some(&b"key:7"[..]));
        let mut all_expired = keyspace_with(50, |_| Expiry::At(1));
        assert_eq!(random_key_part(&mut all_expired, 0, 10), None);
        assert!(all_expired.is_empty());
        let mut replica = keyspace_with(50, |_| Expiry::At(1));
        replica.settings.is_replica = true;
        assert!(random_key_part(&mut replica, 0, 10).is_some());
    }

    #[test]
    fn the_keys_of_a_slot_are_found() {
        let mut keyspace = keyspace_with(0, |_| Expiry::Clear);
        for number in 0..30 {
            let name = format!("{{tag}}{number}");
            let key = keyspace.hasher.key(name.as_bytes());
            keyspace.databases[0].set_string(&key, b"v", Expiry::Clear, 0);
        }
        let slot = ringfort_resp::slot::slot_of(b"tag");
        assert_eq!(keys_in_slot(&keyspace, 0, slot, 100).len(), 30);
        assert_eq!(keys_in_slot(&keyspace, 0, slot, 7).len(), 7);
        assert!(keys_in_slot(&keyspace, 0, ringfort_resp::slot::slot_of(b"other"), 7).is_empty());
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

        #[test]
        fn scan_returns_all_stable_keys_despite_concurrent_writes(
            stay in 1..300usize,
            count in 1..40usize,
            churn in prop::collection::vec((any::<bool>(), 0..2000usize), 0..300),
            one_slot: bool,
        ) {
            let name = |kind: &str, number: usize| {
                if one_slot { format!("{{t}}{kind}{number}") } else { format!("{kind}{number}") }
            };
            let mut keyspace = keyspace_with(0, |_| Expiry::Clear);
            for number in 0..stay {
                let name = name("stay", number);
                let key = keyspace.hasher.key(name.as_bytes());
                keyspace.databases[0].set_string(&key, b"v", Expiry::Clear, 0);
            }
            let mut progress = from_start();
            let mut churn = churn.into_iter();
            while progress.cursor != Cursor::END {
                progress.budget = count;
                scan_part(&mut keyspace, 0, 0, 0..SLOTS, &ScanFilter::default(), &mut progress);
                for (add, number) in churn.by_ref().take(20) {
                    let name = name("churn", number);
                    let key = keyspace.hasher.key(name.as_bytes());
                    if add {
                        keyspace.databases[0].set_string(&key, b"v", Expiry::Clear, 0);
                    } else {
                        keyspace.databases[0].remove(&key);
                    }
                }
            }
            let seen: HashSet<&[u8]> = progress.found.iter().collect();
            for number in 0..stay {
                prop_assert!(seen.contains(name("stay", number).as_bytes()));
            }
        }
    }
}

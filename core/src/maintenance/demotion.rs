//! Decides which values belong in memory, and moves the others to the tier.
//!
//! Sampling, as for eviction, would mostly find keys that are cold already, and could never tell
//! that none is left. So a worker sweeps over all keys, and collects movable values as candidates. A
//! **pass** is one pass over all databases.
//!
//! The coldest quarter of each batch of candidates is demoted. The access clock at which that
//! quarter ends is the node's **threshold**: a cold value returns when a read finds it warmer.

mod sweep;

use ringfort_store::access_clock::{CLOCK_MASK, idle_seconds};
use ringfort_store::cold::ValueSizes;
use ringfort_store::{Database, EntryRef, Fingerprint};
use ringfort_tier::Tier;
use sweep::Sweep;

use crate::keyspace::view::KeyspaceSettings;
use crate::maintenance::eviction::frequency;

/// A batch has this many candidates, so that they come from several stripes.
const CANDIDATES: usize = 256;

/// This fraction of a batch's bytes is demoted. A smaller one would spare more warm values, but the
/// sweep's cost per demotion grows by the same factor.
const DEMOTED_SHARE: usize = 4;

/// The most candidates that one step demotes or discards.
const STEP_CANDIDATES: usize = 16;

/// An estimate, because the tables cannot be split by kind of entry.
const TABLE_BYTES_PER_KEY: usize = 10;

/// A larger buffer for encoding values is not kept.
const SCRATCH_BYTES_MAX: usize = 16 << 10;

/// The inputs of [`Demoter::step`].
pub struct Demotion<'a> {
    pub tier: &'a Tier,
    pub sizes: ValueSizes,
    /// Whether every candidate is demoted, however recently it was used.
    pub is_eager: bool,
    pub settings: &'a KeyspaceSettings,
    pub now: i64,
}

/// One worker's sweep.
#[derive(Debug, Default)]
pub struct Demoter {
    sweep: Sweep,
    /// While they are being demoted, the coldest is last.
    candidates: Vec<Candidate>,
    /// The bytes of `candidates` that have yet to be demoted, or 0 while they are being collected.
    quota_bytes: usize,
    pass: DemotionPass,
    /// Whether `candidates` are the last of `pass`, which has yet to be reported.
    is_pass_ending: bool,
    scratch: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
struct Candidate {
    access: u32,
    bytes: usize,
    database: usize,
    key: Fingerprint,
}

/// The totals of a pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DemotionPass {
    pub visited_keys: usize,
    pub movable_bytes: usize,
    pub unmovable: Unmovable,
    pub demoted_keys: usize,
    /// Whether the counts lack a stripe, because it was locked.
    pub is_partial: bool,
}

/// The memory of the entries that have nothing to move, with their share of the tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unmovable {
    /// The entries whose values are cold.
    pub key_bytes: usize,
    pub small_bytes: usize,
    pub large_bytes: usize,
    /// The entries that a search index covers.
    pub document_bytes: usize,
}

impl Unmovable {
    pub fn total_bytes(&self) -> usize {
        self.key_bytes + self.small_bytes + self.large_bytes + self.document_bytes
    }

    fn add(&mut self, entry: EntryRef, database: &Database, sizes: &ValueSizes) {
        let total = if entry.is_cold() {
            &mut self.key_bytes
        } else if database.is_document(entry) {
            &mut self.document_bytes
        } else if entry.value_bytes() < *sizes.start() {
            &mut self.small_bytes
        } else {
            &mut self.large_bytes
        };
        *total += bytes_with_table(entry) + database.label_bytes(entry);
    }
}

/// The result of a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Demoted {
    pub keys: usize,
    pub bytes: usize,
    /// The new threshold, if the step has ranked a batch.
    pub threshold: Option<u32>,
    pub ended_pass: Option<DemotionPass>,
}

impl Demoter {
    /// Examines some entries of `databases`, and demotes values until about `bytes_max` are freed. It
    /// locks stripes, so call it under a guard.
    pub fn step(
        &mut self,
        databases: &mut [&mut Database],
        demotion: &Demotion,
        bytes_max: usize,
    ) -> Demoted {
        let mut demoted = Demoted::default();
        if self.quota_bytes == 0 {
            self.collect(databases, demotion);
            self.is_pass_ending = self.sweep.is_between_passes();
            if self.candidates.len() >= CANDIDATES || self.is_pass_ending || demotion.is_eager {
                demoted.threshold = self.rank(demotion);
            }
        }
        for _ in 0..STEP_CANDIDATES {
            if self.quota_bytes == 0 || demoted.bytes >= bytes_max {
                break;
            }
            self.demote_coldest(databases, demotion, &mut demoted);
        }
        if self.scratch.capacity() > SCRATCH_BYTES_MAX {
            self.scratch = Vec::new();
        }
        self.pass.demoted_keys += demoted.keys;
        if self.is_pass_ending && self.quota_bytes == 0 {
            demoted.ended_pass = Some(std::mem::take(&mut self.pass));
        }
        demoted
    }

    fn collect(&mut self, databases: &[&mut Database], demotion: &Demotion) {
        let is_complete = self.sweep.step(databases, |index, entry| {
            let database = &*databases[index];
            self.pass.visited_keys += 1;
            let Some(bytes) = database.movable_bytes(entry, &demotion.sizes) else {
                return self.pass.unmovable.add(entry, database, &demotion.sizes);
            };
            self.pass.movable_bytes += bytes;
            self.candidates.push(Candidate {
                access: entry.access(),
                bytes: bytes.max(1),
                database: index,
                key: database.hasher().key(entry.key()).fingerprint(),
            });
        });
        self.pass.is_partial |= !is_complete;
    }

    /// Sorts the candidates, and sets their quota. Returns the threshold, if there are any.
    fn rank(&mut self, demotion: &Demotion) -> Option<u32> {
        let Demotion { settings, now, .. } = *demotion;
        self.candidates.sort_unstable_by_key(|candidate| coldness(candidate.access, settings, now));
        let bytes: usize = self.candidates.iter().map(|candidate| candidate.bytes).sum();
        self.quota_bytes = if demotion.is_eager { bytes } else { bytes.div_ceil(DEMOTED_SHARE) };
        let mut colder_bytes = 0;
        for candidate in self.candidates.iter().rev() {
            colder_bytes += candidate.bytes;
            if colder_bytes >= self.quota_bytes {
                return Some(candidate.access);
            }
        }
        None
    }

    fn demote_coldest(
        &mut self,
        databases: &mut [&mut Database],
        demotion: &Demotion,
        demoted: &mut Demoted,
    ) {
        let candidate = self.candidates.pop().expect("the quota ends with the last candidate");
        let outcome = match databases.get_mut(candidate.database) {
            Some(database) => demote(database, candidate, demotion, &mut self.scratch),
            None => Outcome::Skipped,
        };
        match outcome {
            Outcome::Demoted { bytes } => {
                demoted.keys += 1;
                demoted.bytes += bytes;
                self.quota_bytes = self.quota_bytes.saturating_sub(candidate.bytes);
            }
            Outcome::Skipped => self.quota_bytes = self.quota_bytes.saturating_sub(candidate.bytes),
            // The next candidate takes its turn, or such entries would hide the movable ones.
            Outcome::TooLarge { entry_bytes } => {
                self.pass.movable_bytes = self.pass.movable_bytes.saturating_sub(candidate.bytes);
                self.pass.unmovable.large_bytes += entry_bytes;
            }
        }
        if self.quota_bytes == 0 || self.candidates.is_empty() {
            self.quota_bytes = 0;
            self.candidates.clear();
        }
    }
}

enum Outcome {
    Demoted {
        bytes: usize,
    },
    /// The key is locked, or has been changed or used since the sweep saw it.
    Skipped,
    /// Only encoding shows that an entry does not fit in a record.
    TooLarge {
        entry_bytes: usize,
    },
}

fn demote(
    database: &mut Database,
    candidate: Candidate,
    demotion: &Demotion,
    scratch: &mut Vec<u8>,
) -> Outcome {
    if !database.try_lock_unless_reserved(candidate.key.slot.stripe()) {
        return Outcome::Skipped;
    }
    let Some(entry) = database.find_by_fingerprint(candidate.key) else { return Outcome::Skipped };
    let coldness_of = |access| coldness(access, demotion.settings, demotion.now);
    if coldness_of(entry.access()) < coldness_of(candidate.access) {
        return Outcome::Skipped;
    }
    let Some(bytes) = database.movable_bytes(entry, &demotion.sizes) else {
        return Outcome::Skipped;
    };
    let entry_bytes = bytes_with_table(entry);
    match database.demote(candidate.key, demotion.tier, scratch) {
        true => Outcome::Demoted { bytes },
        false => Outcome::TooLarge { entry_bytes },
    }
}

fn bytes_with_table(entry: EntryRef) -> usize {
    Database::indexed_bytes(entry) + TABLE_BYTES_PER_KEY
}

/// The use of a cold value before the read that has just loaded it.
#[derive(Clone, Copy)]
pub struct EarlierUse {
    pub access: u32,
    /// Whether it has been read since its demotion.
    pub was_read: bool,
}

impl EarlierUse {
    /// Whether the value is warmer than those that are being demoted. The current read does not
    /// count, so a scan of all keys displaces nothing.
    pub fn is_hot(self, threshold: u32, settings: &KeyspaceSettings, now: i64) -> bool {
        let own = coldness(self.access, settings, now);
        let limit = coldness(threshold, settings, now);
        // The clock counts seconds, and heavy writes can replace the memory's contents in one.
        let wins_ties = self.was_read && !settings.maxmemory_policy.is_lfu();
        own < limit || own == limit && wins_ties
    }
}

/// Returns a number that is higher for a value that is less likely to be used soon.
fn coldness(access: u32, settings: &KeyspaceSettings, now: i64) -> u32 {
    if settings.maxmemory_policy.is_lfu() {
        return 255 - frequency(access, settings, now);
    }
    match idle_seconds(access, now) as u32 {
        // Another worker's clock is already in the next second.
        CLOCK_MASK => 0,
        seconds => seconds,
    }
}

#[cfg(test)]
mod tests {
    use ringfort_store::access_clock::lru_clock;
    use ringfort_store::{Expiry, Hasher};
    use ringfort_tier::KEY_BYTES_MAX;

    use super::*;

    const NOW: i64 = 1_000_000;

    struct Fixture {
        database: Database,
        tier: Tier,
        demoter: Demoter,
        threshold: u32,
        settings: KeyspaceSettings,
    }

    impl Fixture {
        fn new() -> Fixture {
            Fixture {
                database: Database::new(Hasher::new([1, 2, 3, 4])),
                tier: Tier::new(1 << 30, 1 << 20),
                demoter: Demoter::default(),
                threshold: 0,
                settings: KeyspaceSettings::default(),
            }
        }

        fn set(&mut self, name: &str, bytes: usize, idle_seconds: i64) {
            let key = self.database.hasher().key(name.as_bytes());
            let access = lru_clock(NOW - idle_seconds * 1000);
            self.database.set_string(&key, &vec![b'x'; bytes], Expiry::Clear, access);
        }

        fn is_cold(&self, name: &str) -> bool {
            self.database.get(&self.database.hasher().key(name.as_bytes())).unwrap().is_cold()
        }

        fn run_pass(&mut self) -> DemotionPass {
            let demotion = Demotion {
                tier: &self.tier,
                sizes: 64..=1000,
                is_eager: false,
                settings: &self.settings,
                now: NOW,
            };
            loop {
                let demoted = self.demoter.step(&mut [&mut self.database], &demotion, usize::MAX);
                self.threshold = demoted.threshold.unwrap_or(self.threshold);
                if let Some(pass) = demoted.ended_pass {
                    return pass;
                }
            }
        }
    }

    #[test]
    fn idle_values_go_first() {
        let mut fixture = Fixture::new();
        for number in 0..4000 {
            fixture.set(&number.to_string(), 100, if number % 10 == 0 { 0 } else { 640 });
        }
        let demoted: usize = (0..4).map(|_| fixture.run_pass().demoted_keys).sum();
        assert!(demoted > 2000, "{demoted} values");
        assert!((0..4000).step_by(10).all(|number| !fixture.is_cold(&number.to_string())));
        let is_kept = |idle_seconds: i64| {
            let access = lru_clock(NOW - idle_seconds * 1000);
            EarlierUse { access, was_read: false }.is_hot(fixture.threshold, &fixture.settings, NOW)
        };
        assert_eq!([0, 639, 640].map(is_kept), [true, true, false]);
    }

    /// Regression: neighbours were compared only with each other, so a quarter of them went per pass.
    #[test]
    fn hot_values_with_one_hash_tag_stay() {
        let mut fixture = Fixture::new();
        (0..5000).for_each(|number| fixture.set(&format!("{{hot}}{number}"), 100, 0));
        (0..10_000).for_each(|number| fixture.set(&number.to_string(), 100, 640));
        let demoted: usize = (0..2).map(|_| fixture.run_pass().demoted_keys).sum();
        assert!(demoted > 6000, "{demoted} values");
        let is_cold = |number: &usize| fixture.is_cold(&format!("{{hot}}{number}"));
        assert!((0..5000).filter(is_cold).count() < 50);
    }

    #[test]
    fn a_few_large_idle_values_go_before_many_small_hot_ones() {
        let mut fixture = Fixture::new();
        (0..200).for_each(|number| fixture.set(&format!("small{number}"), 64, 0));
        (0..20).for_each(|number| fixture.set(&format!("large{number}"), 1000, 640));
        assert_eq!(fixture.run_pass().demoted_keys, 9);
        assert!((0..200).all(|number| !fixture.is_cold(&format!("small{number}"))));
    }

    #[test]
    fn one_pass_finds_a_single_movable_value() {
        let mut fixture = Fixture::new();
        (0..10_000).for_each(|number| fixture.set(&number.to_string(), 63, 9));
        fixture.set("too large", 1001, 9);
        fixture.set("movable", 1000, 0);
        let pass = fixture.run_pass();
        assert_eq!((pass.visited_keys, pass.movable_bytes, pass.demoted_keys), (10_002, 1000, 1));
        assert!(fixture.is_cold("movable"));
        let pass = fixture.run_pass();
        assert_eq!((pass.movable_bytes, pass.demoted_keys), (0, 0));
        let Unmovable { key_bytes, small_bytes, large_bytes, .. } = pass.unmovable;
        assert!(0 < key_bytes && key_bytes < large_bytes && large_bytes < small_bytes);
        let percent = pass.unmovable.total_bytes() * 100 / fixture.database.memory_bytes();
        assert!((90..110).contains(&percent), "{percent} %");
    }

    #[test]
    fn entries_that_fit_in_no_record_count_as_fixed_and_delay_no_others() {
        let mut fixture = Fixture { tier: Tier::new(1 << 30, 16 << 10), ..Fixture::new() };
        let padding = "k".repeat(20_000);
        (0..100).for_each(|number| fixture.set(&format!("{number}{padding}"), 100, 640));
        fixture.set("movable", 1000, 0);
        let pass = fixture.run_pass();
        assert_eq!((pass.movable_bytes, pass.demoted_keys), (1000, 1));
        assert!(pass.unmovable.large_bytes > 100 * padding.len(), "{pass:?}");
    }

    /// Regression: each pass hashed and encoded all such entries.
    #[test]
    fn a_key_that_is_too_long_for_a_record_is_no_candidate() {
        for (key_bytes, is_candidate) in [(KEY_BYTES_MAX, true), (KEY_BYTES_MAX + 1, false)] {
            let mut fixture = Fixture::new();
            let name = "k".repeat(key_bytes);
            fixture.set(&name, 100, 640);
            let database = &fixture.database;
            let entry = database.get(&database.hasher().key(name.as_bytes())).unwrap();
            assert_eq!(database.movable_bytes(entry, &(64..=1000)).is_some(), is_candidate);
            fixture.run_pass();
            assert_eq!(fixture.is_cold(&name), is_candidate);
        }
    }

    /// Regression: when all clocks were in the same second, every read displaced a value.
    #[test]
    fn a_value_from_the_second_of_the_threshold_returns_at_its_second_read() {
        let mut fixture = Fixture::new();
        fixture.set("value", 100, 0);
        fixture.run_pass();
        let is_hot = |now, was_read| {
            let earlier = EarlierUse { access: lru_clock(now), was_read };
            earlier.is_hot(fixture.threshold, &fixture.settings, now)
        };
        assert!(!is_hot(NOW, false));
        assert!(is_hot(NOW, true));
        assert!(is_hot(NOW + 1000, false));
    }
}

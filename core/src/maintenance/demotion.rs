//! Chooses the values that move to the tier, and moves them.
//!
//! Sampling, as for eviction, would mostly find keys that are cold already, and could never tell
//! that none is left. So a worker sweeps over all keys, collects movable values as candidates, and
//! demotes the coldest of every few. A **lap** is one pass over all databases.

use ringfort_resp::slot::{SLOTS, STRIPE_SLOTS};
use ringfort_store::access_clock::{CLOCK_MASK, idle_seconds};
use ringfort_store::cold::ValueSizes;
use ringfort_store::{Cursor, Database, EntryRef, Fingerprint};
use ringfort_tier::Tier;

use crate::keyspace::view::KeyspaceSettings;
use crate::maintenance::eviction::frequency;

/// The entries that a step examines, in some microseconds.
const STEP_ENTRIES: usize = 64;

/// The coldest quarter of this many candidates is demoted. A smaller share would spare more warm
/// values, but the sweep's cost per demotion grows by the same factor.
const CANDIDATES: usize = 32;
const DEMOTED_SHARE: usize = 4;

/// A value that is read stays in memory if it was idle for this fraction of the time at which values
/// are demoted. Under uniform reads, that promotes a few percent, and each costs a write.
const KEPT_IDLE_SHARE: u32 = 32;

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
    database: usize,
    cursor: Cursor,
    candidates: Vec<Candidate>,
    lap: Lap,
    /// The access clock of the value that was last demoted. Values as cold as that would follow.
    last_access: Option<u32>,
    scratch: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
struct Candidate {
    coldness: u32,
    database: usize,
    key: Fingerprint,
}

/// The totals of a lap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lap {
    pub visited_keys: usize,
    pub movable_bytes: usize,
    /// The memory of the entries that have nothing to move, with their share of the tables.
    pub fixed_bytes: usize,
    pub demoted_keys: usize,
    /// Whether the counts lack a stripe, because it was locked.
    pub is_partial: bool,
}

/// The result of a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Demoted {
    pub keys: usize,
    pub bytes: usize,
    pub ended_lap: Option<Lap>,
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
        let has_lap_ended = self.sweep(databases, demotion);
        let mut demoted = Demoted::default();
        if self.candidates.len() >= CANDIDATES || has_lap_ended || demotion.is_eager {
            demoted = self.demote_coldest(databases, demotion, bytes_max);
        }
        self.lap.demoted_keys += demoted.keys;
        if has_lap_ended {
            demoted.ended_lap = Some(std::mem::take(&mut self.lap));
        }
        demoted
    }

    /// Returns whether a cold value with the clock `access` should stay in memory after a read, at
    /// the expense of another one. A scan of all keys thus displaces nothing.
    pub fn is_worth_keeping(&self, access: u32, settings: &KeyspaceSettings, now: i64) -> bool {
        let own = coldness(access, settings, now);
        let threshold = self.last_access.map(|access| coldness(access, settings, now));
        if settings.maxmemory_policy.is_lfu() {
            threshold.is_none_or(|threshold| own < threshold)
        } else {
            own * KEPT_IDLE_SHARE < threshold.unwrap_or(1)
        }
    }

    /// Collects candidates from the next stripe that has keys. Returns whether the lap has ended.
    fn sweep(&mut self, databases: &[&mut Database], demotion: &Demotion) -> bool {
        while let Some(database) = databases.get(self.database) {
            let first_stripe = self.cursor.slot().map_or(SLOTS, |slot| slot.stripe());
            let mut stripes = database.stripe_lens(false);
            let Some((stripe, _)) = stripes.find(|(stripe, _)| *stripe >= first_stripe) else {
                self.database += 1;
                self.cursor = Cursor::START;
                continue;
            };
            let slots = stripe * STRIPE_SLOTS..(stripe + 1) * STRIPE_SLOTS;
            if !database.try_lock_unless_reserved(stripe) {
                self.lap.is_partial = true;
                self.cursor = Cursor::at_slot(slots.end);
                continue;
            }
            self.cursor = database.scan_slots(slots, self.cursor, STEP_ENTRIES, |entry| {
                self.lap.visited_keys += 1;
                let Some(bytes) = database.movable_bytes(entry, &demotion.sizes) else {
                    self.lap.fixed_bytes += fixed_bytes(entry);
                    return;
                };
                self.lap.movable_bytes += bytes;
                self.candidates.push(Candidate {
                    coldness: coldness(entry.access(), demotion.settings, demotion.now),
                    database: self.database,
                    key: database.hasher().key(entry.key()).fingerprint(),
                });
            });
            return false;
        }
        self.database = 0;
        true
    }

    fn demote_coldest(
        &mut self,
        databases: &mut [&mut Database],
        demotion: &Demotion,
        bytes_max: usize,
    ) -> Demoted {
        let mut count = self.candidates.len();
        if !demotion.is_eager {
            count = count.div_ceil(DEMOTED_SHARE);
        }
        self.candidates.sort_unstable_by_key(|candidate| std::cmp::Reverse(candidate.coldness));
        let mut demoted = Demoted::default();
        for Candidate { coldness: swept_coldness, database, key } in self.candidates.drain(..) {
            if count == 0 || demoted.bytes >= bytes_max {
                break;
            }
            count -= 1;
            let Some(database) = databases.get_mut(database) else { continue };
            if !database.try_lock_unless_reserved(key.slot.stripe()) {
                continue;
            }
            // The key may have been changed or used since the sweep saw it.
            let Some(entry) = database.find_by_fingerprint(key) else { continue };
            let access = entry.access();
            if coldness(access, demotion.settings, demotion.now) < swept_coldness {
                continue;
            }
            let Some(bytes) = database.movable_bytes(entry, &demotion.sizes) else { continue };
            let entry_bytes = fixed_bytes(entry);
            if database.demote(key, demotion.tier, &mut self.scratch) {
                demoted.keys += 1;
                demoted.bytes += bytes;
                self.last_access = Some(access);
            } else {
                // Only encoding shows that an entry does not fit in a record. The next candidate
                // takes its turn, or such entries would hide the movable ones.
                count += 1;
                self.lap.movable_bytes = self.lap.movable_bytes.saturating_sub(bytes);
                self.lap.fixed_bytes += entry_bytes;
            }
        }
        if self.scratch.capacity() > SCRATCH_BYTES_MAX {
            self.scratch = Vec::new();
        }
        demoted
    }
}

/// Returns the memory of an entry whose value cannot move.
fn fixed_bytes(entry: EntryRef) -> usize {
    Database::indexed_bytes(entry) + TABLE_BYTES_PER_KEY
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
        settings: KeyspaceSettings,
    }

    impl Fixture {
        fn new() -> Fixture {
            Fixture {
                database: Database::new(Hasher::new([1, 2, 3, 4])),
                tier: Tier::new(1 << 30, 1 << 20),
                demoter: Demoter::default(),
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

        fn run_lap(&mut self) -> Lap {
            let demotion = Demotion {
                tier: &self.tier,
                sizes: 64..=1000,
                is_eager: false,
                settings: &self.settings,
                now: NOW,
            };
            loop {
                let demoted = self.demoter.step(&mut [&mut self.database], &demotion, usize::MAX);
                if let Some(lap) = demoted.ended_lap {
                    return lap;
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
        let demoted: usize = (0..4).map(|_| fixture.run_lap().demoted_keys).sum();
        assert!(demoted > 2000, "{demoted} values");
        assert!((0..4000).step_by(10).all(|number| !fixture.is_cold(&number.to_string())));
        let is_kept = |idle_seconds: i64| {
            let access = lru_clock(NOW - idle_seconds * 1000);
            fixture.demoter.is_worth_keeping(access, &fixture.settings, NOW)
        };
        assert_eq!([0, 19, 20].map(is_kept), [true, true, false]);
    }

    #[test]
    fn one_lap_finds_a_single_movable_value() {
        let mut fixture = Fixture::new();
        (0..10_000).for_each(|number| fixture.set(&number.to_string(), 63, 9));
        fixture.set("too large", 1001, 9);
        fixture.set("movable", 1000, 0);
        let lap = fixture.run_lap();
        assert_eq!((lap.visited_keys, lap.movable_bytes, lap.demoted_keys), (10_002, 1000, 1));
        assert!(fixture.is_cold("movable"));
        let lap = fixture.run_lap();
        assert_eq!((lap.movable_bytes, lap.demoted_keys), (0, 0));
        let percent = lap.fixed_bytes * 100 / fixture.database.memory_bytes();
        assert!((90..110).contains(&percent), "{percent} %");
    }

    #[test]
    fn entries_that_fit_in_no_record_count_as_fixed_and_delay_no_others() {
        let mut fixture = Fixture { tier: Tier::new(1 << 30, 16 << 10), ..Fixture::new() };
        let padding = "k".repeat(20_000);
        (0..100).for_each(|number| fixture.set(&format!("{number}{padding}"), 100, 640));
        fixture.set("movable", 1000, 0);
        let lap = fixture.run_lap();
        assert_eq!((lap.movable_bytes, lap.demoted_keys), (1000, 1));
        assert!(lap.fixed_bytes > 100 * padding.len(), "{} bytes", lap.fixed_bytes);
    }

    /// Regression: each lap hashed and encoded all such entries.
    #[test]
    fn a_key_that_is_too_long_for_a_record_is_no_candidate() {
        for (key_bytes, is_candidate) in [(KEY_BYTES_MAX, true), (KEY_BYTES_MAX + 1, false)] {
            let mut fixture = Fixture::new();
            let name = "k".repeat(key_bytes);
            fixture.set(&name, 100, 640);
            let database = &fixture.database;
            let entry = database.get(&database.hasher().key(name.as_bytes())).unwrap();
            assert_eq!(database.movable_bytes(entry, &(64..=1000)).is_some(), is_candidate);
            fixture.run_lap();
            assert_eq!(fixture.is_cold(&name), is_candidate);
        }
    }

    /// Regression: when all clocks were in the same second, every read displaced a value.
    #[test]
    fn a_value_is_kept_only_if_it_is_warmer_than_the_last_one_demoted() {
        let mut fixture = Fixture::new();
        fixture.set("value", 100, 0);
        fixture.run_lap();
        let is_kept =
            |now| fixture.demoter.is_worth_keeping(lru_clock(now), &fixture.settings, now);
        assert_eq!([NOW, NOW + 1000].map(is_kept), [false, true]);
    }
}

//! Tests of active expiry: its cost in entries examined, and that it misses no key over time.

use std::collections::HashMap;

use ringfort_resp::slot::slot_of;

use super::{Cursor, Database, Expiry, Hasher};
use crate::random::{below, next_random};

const LIMIT: usize = 400;

/// A database with a simulated clock and the expected expiry time of each key.
struct Timed {
    database: Database,
    times: HashMap<String, i64>,
    now: i64,
    random: u64,
    looked_at: usize,
    expired: usize,
}

impl Timed {
    fn new() -> Timed {
        Timed {
            database: Database::new(Hasher::new([1, 2, 3, 4])),
            times: HashMap::new(),
            now: 1_700_000_000_000,
            random: 7,
            looked_at: 0,
            expired: 0,
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        below(next_random(&mut self.random), bound)
    }

    fn set(&mut self, key: String, ttl_ms: i64) {
        let hashed = self.database.hasher().key(key.as_bytes());
        let at = self.now + ttl_ms;
        self.database.set_string(&hashed, b"v", Expiry::At(at), 0);
        self.times.insert(key, at);
    }

    /// Advances the test's clock by `ms`, runs a full pass of active expiry, and asserts that it
    /// removes exactly the expired keys, in bounded steps.
    fn advance(&mut self, ms: i64) {
        self.now += ms;
        let mut cursor = Cursor::START;
        while cursor != Cursor::END {
            let looked_at =
                self.database.expire_step(&mut cursor, self.now, LIMIT, false, |entry| {
                    let key = std::str::from_utf8(entry.get().key()).unwrap();
                    assert!(self.times.remove(key).unwrap() < self.now);
                    self.expired += 1;
                });
            assert!(looked_at < LIMIT + 4_000, "a step examined {looked_at} entries");
            self.looked_at += looked_at;
        }
        assert!(self.times.values().all(|at| *at >= self.now));
    }
}

fn tagged(number: usize) -> String {
    format!("{{tag}}{number}")
}

/// Regression: the number of entries that active expiry examines per expired key does not grow with
/// the number of keys in a stripe.
#[test]
fn the_cost_per_expired_key_is_constant() {
    let tags = (0..).map(|tag: u32| tag.to_string());
    let tags: Vec<String> =
        tags.filter(|tag| slot_of(tag.as_bytes()).stripe() == 0).take(64).collect();
    for (keys, tags) in [(400, &tags[..]), (40_000, &tags[..]), (40_000, &tags[..1])] {
        let mut timed = Timed::new();
        for number in 0..keys {
            let ttl_ms = timed.below(300_000) as i64;
            timed.set(format!("{{{}}}{number}", tags[number % tags.len()]), ttl_ms);
        }
        let table_bytes = timed.database.table_bytes();
        timed.advance(1_000);
        let queue_bytes = timed.database.table_bytes().saturating_sub(table_bytes);
        assert!(queue_bytes < 3 * keys, "{queue_bytes} bytes for {keys} keys");
        (0..150).for_each(|_| timed.advance(1_000));
        timed.database.check_invariants();
        let Timed { looked_at, expired, .. } = timed;
        assert!(
            expired > keys / 3 && looked_at < 16 * expired,
            "examined {looked_at}, expired {expired}"
        );
    }
}

#[test]
fn short_lived_keys_cause_no_scans_of_long_lived_ones() {
    let mut timed = Timed::new();
    (0..10_000).for_each(|number| timed.set(tagged(number), 3_600_000 + number as i64));
    for number in 10_000..10_300 {
        timed.set(tagged(number), 50);
        timed.advance(100);
    }
    assert_eq!(timed.expired, 300);
    assert!(timed.looked_at < 11_000, "{}", timed.looked_at);
}

#[test]
fn renewed_keys_cost_a_constant_per_write() {
    const KEYS: usize = 5_000;
    for jitter_ms in [1, 10_000] {
        let mut timed = Timed::new();
        let mut writes = 0;
        let mut bytes_max = 0;
        for tick in 0..300 {
            for _ in 0..if tick == 0 { KEYS } else { 300 } {
                // Half of the writes renew a few hot keys.
                let number = timed.below(if writes % 2 == 0 { KEYS } else { 10 });
                let ttl_ms = 2_000 + timed.below(jitter_ms) as i64;
                timed.set(tagged(number), ttl_ms);
                writes += 1;
            }
            timed.advance(100);
            bytes_max = bytes_max.max(timed.database.table_bytes());
            if tick % 50 == 0 {
                timed.database.check_invariants();
            }
        }
        assert!(timed.expired > 1_000 && timed.looked_at < 8 * writes, "{}", timed.looked_at);
        assert!(bytes_max < 20 * KEYS, "{bytes_max}");
    }
}

#[test]
fn keys_that_expire_together_are_left_alone_until_then() {
    let mut timed = Timed::new();
    (0..10_000).for_each(|number| timed.set(tagged(number), if number == 77 { 50 } else { 5_000 }));
    timed.advance(50);
    assert_eq!(timed.looked_at, 0);
    timed.advance(1);
    assert_eq!(timed.expired, 1);
    timed.looked_at = 0;
    timed.advance(4_949);
    assert_eq!(timed.looked_at, 0);
    timed.advance(1);
    assert_eq!((timed.expired, timed.database.memory_bytes()), (10_000, 0));
}

#[test]
fn writes_between_the_steps_of_a_scan_are_not_missed() {
    let mut timed = Timed::new();
    for step in 0..60 {
        for _ in 0..if step == 0 { 20_000 } else { 100 } {
            let number = timed.below(30_000);
            let ttl_ms = timed.below(10_000);
            timed.set(tagged(number), ttl_ms as i64);
        }
        timed.now += 50;
        timed.database.expire_step(&mut { Cursor::START }, timed.now, LIMIT, false, |entry| {
            timed.times.remove(std::str::from_utf8(entry.get().key()).unwrap());
        });
        if step % 10 == 3 {
            timed.database.check_invariants();
        }
    }
    (0..50).for_each(|_| timed.advance(200));
    assert!(timed.database.is_empty());
}

#[test]
fn times_beyond_the_span_of_a_queue_and_jumps_of_the_clock_are_handled() {
    const DAY_MS: i64 = 86_400_000;
    let mut timed = Timed::new();
    for (number, ttl_ms) in [0, DAY_MS, 3 * DAY_MS, i64::MAX - timed.now].into_iter().enumerate() {
        timed.set(tagged(number), ttl_ms);
    }
    timed.advance(1);
    timed.set(tagged(4), -10 * DAY_MS);
    timed.advance(-2 * DAY_MS);
    timed.set(tagged(5), 10);
    timed.advance(10);
    timed.advance(1);
    (0..24).for_each(|_| timed.advance(DAY_MS / 4));
    assert_eq!(timed.database.len(), 1);
}

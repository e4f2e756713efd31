//! Seeded statistical tests: samples are uniform over keys, wherever the keys are stored.

use std::collections::HashMap;

use ringfort_resp::slot::slot_of;
use ringfort_store::number_set::NumberSet;
use ringfort_store::random::{below, next_random};
use ringfort_store::{Expiry, Hasher, OwnedStripes};

use super::sampler::Sampler;
use super::{evict_some, first_access, has_victims};
use crate::keyspace::guards::StripeGuard;
use crate::keyspace::keys::{Caller, Keys};
use crate::keyspace::view::SharedKeyspace;
use crate::keyspace::view::{Keyspace, MaxmemoryPolicy};

fn hasher() -> Hasher {
    Hasher::new([1, 2, 3, 4])
}

fn keyspace(policy: MaxmemoryPolicy) -> Keyspace {
    let mut keyspace = Keyspace::new(hasher(), 4, 7);
    keyspace.settings.maxmemory_policy = policy;
    keyspace
}

fn set(keyspace: &mut Keyspace, database: usize, key: &str, expiry: Expiry, access: u32) {
    let key = keyspace.hasher.key(key.as_bytes());
    let mut keyspace = StripeGuard::try_lock(keyspace, &NumberSet::of(key.slot.stripe())).unwrap();
    keyspace.databases[database].set_string(&key, b"v", expiry, access);
}

/// The groups of test keys for eviction sampling: database, key prefix, number of keys, and `n` if
/// every `n`th key has a TTL. They cover split tables, tables per slot, compact stripes, and
/// stripes with one key.
const GROUPS: [(usize, &str, usize, usize); 5] = [
    (0, "{huge}", 20_000, 10),
    (0, "plain", 3_000, 2),
    (0, "{small}", 300, 1),
    (1, "sparse", 200, 1),
    (3, "{huge}other", 1_000, 4),
];

fn skewed_keyspace(policy: MaxmemoryPolicy) -> Keyspace {
    let mut keyspace = keyspace(policy);
    for (database, prefix, keys, every) in GROUPS {
        for number in 0..keys {
            let expiry = if number % every == 0 { Expiry::At(5_000) } else { Expiry::Clear };
            set(&mut keyspace, database, &format!("{prefix}:{number}"), expiry, 0);
        }
    }
    keyspace
}

/// Asserts that a random sampling of keys, as for eviction, was uniform: each group of keys got its
/// share of the samples, and the counts per key have at most Poisson variance. `visits` counts how
/// often each key was sampled. `groups` lists each key prefix with its number of eligible keys.
/// `window` is the number of consecutive keys per draw.
fn check_uniform(visits: &HashMap<Vec<u8>, usize>, groups: &[(&str, usize)], window: usize) {
    let keys: usize = groups.iter().map(|(_, keys)| keys).sum();
    let mean = visits.values().sum::<usize>() as f64 / keys as f64;
    for &(prefix, keys) in groups {
        let prefix = format!("{prefix}:");
        let counts = visits.iter().filter(|(key, _)| key.starts_with(prefix.as_bytes()));
        let mut counts: Vec<f64> = counts.map(|(_, count)| *count as f64).collect();
        assert!(counts.len() <= keys, "{prefix} has keys that are not eligible");
        counts.resize(keys, 0.0);
        let (sum, expected) = (counts.iter().sum::<f64>(), mean * keys as f64);
        let deviation = (expected * window as f64).sqrt();
        assert!(
            (sum - expected).abs() < 4.0 * deviation,
            "{prefix}: {sum} visits, expected {expected}"
        );
        let dispersion = counts.iter().map(|count| (count - mean).powi(2)).sum::<f64>() / expected;
        let deviation = (2.0 * window as f64 / keys as f64).sqrt();
        assert!(dispersion < 1.0 + 4.0 * deviation, "{prefix} dispersion {dispersion}");
    }
}

/// Regression: eviction samples every eligible key about equally often, even if most keys share one
/// hash tag and the databases differ in size.
#[test]
fn samples_are_uniform_over_eligible_keys() {
    for policy in [MaxmemoryPolicy::AllKeysLru, MaxmemoryPolicy::VolatileLru] {
        let mut keyspace = skewed_keyspace(policy);
        let groups = GROUPS.map(|(_, prefix, keys, every)| {
            (prefix, if policy.is_volatile() { keys / every } else { keys })
        });
        for window in [1, 5] {
            let (mut sampler, mut visits) = (Sampler::default(), HashMap::new());
            for _ in 0..8_000 {
                let sampled = sampler.sample(&mut keyspace, 0, 10, window, |_, _, entry| {
                    *visits.entry(entry.key().to_vec()).or_default() += 1;
                });
                assert!(sampled.is_some());
            }
            check_uniform(&visits, &groups, window);
        }
    }
}

#[test]
fn randomkey_is_uniform() {
    let mut keyspace = skewed_keyspace(MaxmemoryPolicy::NoEviction);
    let mut visits = HashMap::new();
    for _ in 0..10_000 {
        let key = crate::keyspace::scan::random_key_part(&mut keyspace, 0, 0).unwrap();
        *visits.entry(key).or_default() += 1;
    }
    let groups = GROUPS.map(|(_, prefix, keys, _)| (prefix, keys));
    check_uniform(&visits, &groups[..3], 1);
}

#[test]
fn random_eviction_takes_the_same_share_of_each_database() {
    let mut keyspace = skewed_keyspace(MaxmemoryPolicy::AllKeysRandom);
    let before: Vec<usize> = keyspace.databases.iter().map(|database| database.len()).collect();
    let half = keyspace.len() / 2;
    assert_eq!(evict_some(&mut keyspace, 0, half, usize::MAX).unwrap().keys, half);
    for (database, before) in keyspace.databases.iter().zip(before) {
        let (left, deviation) = (database.len(), before.isqrt() / 2);
        assert!(left.abs_diff(before / 2) <= 4 * deviation, "{left} of {before}");
    }
}

/// Creates two workers on shared databases, with 5,000 cold keys under one hash tag and 200 hot
/// keys spread over the stripes. The second worker evicts by LRU. Also returns the index of the
/// cold keys' stripe.
fn workers_with_a_cold_tag() -> ([Keyspace; 2], usize) {
    let databases = SharedKeyspace::new(2);
    let mut workers = [0, 1]
        .map(|id| Keyspace::of_worker(hasher(), &databases, OwnedStripes::of_worker(id, 2), 7));
    workers[1].settings.maxmemory_policy = MaxmemoryPolicy::AllKeysLru;
    for number in 0..5_000 {
        set(&mut workers[0], 0, &format!("{{cold}}{number}"), Expiry::Clear, 0);
    }
    (0..200).for_each(|number| set(&mut workers[0], 1, &format!("{number}"), Expiry::Clear, 100));
    (workers, slot_of(b"cold").stripe())
}

fn hot_keys(keyspace: &Keyspace) -> usize {
    keyspace.databases[1].stripe_lens(false).map(|(_, len)| len).sum()
}

#[test]
fn busy_stripe_does_not_cause_eviction_of_hot_keys() {
    let ([mut writer, mut evictor], cold) = workers_with_a_cold_tag();
    let writer = StripeGuard::try_lock(&mut writer, &NumberSet::of(cold)).unwrap();
    let mut evictor = StripeGuard::new(&mut evictor);
    (0..100).for_each(|_| assert_eq!(evict_some(&mut evictor, 100_000, 1, 1), None));
    assert!(has_victims(&evictor));
    drop(writer);
    assert_eq!(evict_some(&mut evictor, 100_000, 3_000, usize::MAX).unwrap().keys, 3_000);
    assert_eq!(hot_keys(&evictor), 200);
}

#[test]
fn eviction_continues_while_the_largest_stripe_is_parked() {
    let ([mut writer, mut evictor], cold) = workers_with_a_cold_tag();
    assert!(evict_some(&mut StripeGuard::new(&mut evictor), 100_000, 1, 1).is_some());
    let cold = NumberSet::of(cold);
    let _parked = StripeGuard::try_lock(&mut writer, &cold).unwrap().park(cold);
    let mut evictor = StripeGuard::new(&mut evictor);
    assert_eq!(evict_some(&mut evictor, 100_000, 50, usize::MAX).unwrap().keys, 50);
    assert_eq!(hot_keys(&evictor), 150);
}

/// Under Zipf traffic, a cache with LFU eviction gets more than 93% of the hits of the best
/// possible cache, which holds the most popular keys.
#[test]
fn lfu_comes_close_to_the_best_hit_rate() {
    const KEYS: usize = 20_000;
    const CAPACITY: usize = 1_000;
    const REQUESTS: usize = 60_000;
    let weight_sums = (1..=KEYS).scan(0, |sum, rank| {
        *sum += (1 << 30) / rank;
        Some(*sum)
    });
    let weight_sums: Vec<usize> = weight_sums.collect();
    let mut keyspace = keyspace(MaxmemoryPolicy::AllKeysLfu);
    let (mut random, mut len, mut hits, mut best_hits) = (3, 0, 0, 0);
    for request in 0..REQUESTS {
        let drawn = below(next_random(&mut random), weight_sums[KEYS - 1]);
        let rank = weight_sums.partition_point(|sum| *sum <= drawn);
        let name = rank.to_string();
        keyspace.counted_uses = Default::default();
        let caller = Caller::default();
        let mut keys = Keys { keyspace: &mut keyspace, database: 0, now: 0, caller, first: None };
        let is_hit = keys.read(&keys.key(name.as_bytes())).is_some();
        if !is_hit {
            if len == CAPACITY {
                len -= evict_some(&mut keyspace, 0, 1, 1).unwrap().keys;
            }
            let access = first_access(&keyspace.settings, 0);
            set(&mut keyspace, 0, &name, Expiry::Clear, access);
            len += 1;
        }
        if request >= REQUESTS / 2 {
            hits += usize::from(is_hit);
            best_hits += usize::from(rank < CAPACITY);
        }
    }
    assert!(hits * 100 > best_hits * 93, "{hits} hits of {best_hits}");
}

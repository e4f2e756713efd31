//! Samples keys for eviction, uniformly over all stripes of all databases.
//!
//! A draw picks a stripe of a database by weight, and visits a **window** of consecutive keys that
//! starts at a uniformly random key. A stripe's weight is its number of eligible keys, or the
//! window's length if that is more, so every key has the same chance to be in the window.
//!
//! Other workers write the counters that the weights come from, so reading them for each eviction
//! would be slow. Each worker caches the weights, and refreshes them before much can have changed.

use std::cell::LazyCell;

use ringfort_store::number_set::NumberSet;
use ringfort_store::random::below;
use ringfort_store::{EntryRef, Fingerprint, Refusal};

use crate::keyspace::view::{Keyspace, KeyspaceSettings};

/// The maximum age, in milliseconds, of the cached per-stripe key counts that weight the sampling
/// for eviction.
const AGE_MS_MAX: u64 = 100;

/// An eviction gives up after this many stripes that other workers had locked. Evicting from the
/// free stripes instead would spare a busy stripe, however cold its keys are.
const BUSY_STRIPES_MAX: usize = 8;

/// After this many windows with only locked keys, an eviction makes do with the samples that it has.
const LOCKED_WINDOWS: usize = 8;
/// It gives up after this many, which take about a millisecond. The unlocked keys are then so few that
/// they cannot exceed `maxmemory` by much.
const LOCKED_WINDOWS_MAX: usize = 2048;

/// The number of eviction samples between refreshes of the cached per-stripe key counts, while a
/// suspended task keeps non-empty stripes locked. It is low because the task may release them at
/// any time.
const DRAWS_WHILE_PARKED: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Sampler {
    /// The stripes that eviction samples from: those that have evictable keys and are not locked as
    /// a whole by a suspended task.
    stripes: Vec<WeightedStripe>,
    /// The cached number of keys that `maxmemory-policy` may evict, summed over the stripes that
    /// eviction samples from.
    keys: usize,
    window: usize,
    /// When the eviction sampler last refreshed its cached per-stripe key counts, in milliseconds
    /// since the Unix epoch.
    refreshed_at: i64,
    draws_left: usize,
    /// The number of times that the current eviction failed to lock a stripe because another worker
    /// was using it.
    busy_stripes: usize,
    /// The number of windows in which the current eviction has found only locked keys.
    locked_windows: usize,
}

#[derive(Clone, Copy, Debug)]
struct WeightedStripe {
    /// The sum of the eviction sampling weights of all stripes up to and including this one, for a
    /// weighted random choice.
    weight_sum: usize,
    database: u32,
    stripe: u32,
}

/// Whether a suspended unit has locked `key`, whose stripe this worker holds.
pub(super) fn is_locked(keyspace: &Keyspace, key: Fingerprint) -> bool {
    let locks = keyspace.lock_set();
    locks.holds_latch()
        && locks.is_any_locked(&NumberSet::of(key.slot.stripe()), std::iter::once(key.hash))
}

impl Sampler {
    pub(super) fn begin_eviction(&mut self) {
        self.busy_stripes = 0;
        self.locked_windows = 0;
    }

    /// Tries to lock a stripe for eviction sampling, and returns `Some` of whether that succeeded.
    /// Returns `None` if too many stripes were busy and the eviction must give up.
    pub(super) fn lock(&mut self, keyspace: &Keyspace, stripe: usize) -> Option<bool> {
        let locks = keyspace.lock_set();
        if locks.try_lock(stripe) {
            return Some(true);
        }
        // An outer guard's code would not check for locked keys.
        if locks.is_parked(stripe) && locks.has_one_guard() {
            match locks.try_lock_keys(&NumberSet::of(stripe), std::iter::empty()) {
                Ok(()) => return Some(true),
                Err(Refusal::Busy) => self.busy_stripes += 1,
                Err(Refusal::Parked | Refusal::Locked) => self.draws_left = 0,
            }
        } else if locks.is_parked(stripe) {
            self.draws_left = 0;
        } else {
            self.busy_stripes += 1;
        }
        (self.busy_stripes < BUSY_STRIPES_MAX).then_some(false)
    }

    /// Samples about `count` keys that the eviction policy may evict, in runs of `window`
    /// consecutive keys, or all such keys if there are no more than `count`. Calls `f` with the
    /// settings, the database index and the entry of each. Their stripes stay locked. Returns
    /// `None` if there are no eligible keys or their stripes are busy.
    pub(super) fn sample(
        &mut self,
        keyspace: &mut Keyspace,
        now: i64,
        count: usize,
        window: usize,
        mut f: impl FnMut(&KeyspaceSettings, usize, EntryRef<'_>),
    ) -> Option<()> {
        let mut visited = 0;
        while visited == 0 || visited < count && self.locked_windows < LOCKED_WINDOWS {
            let is_old = now.abs_diff(self.refreshed_at) >= AGE_MS_MAX;
            if self.draws_left == 0 || is_old || window != self.window {
                self.refresh(keyspace, now, window);
            }
            let total = self.stripes.last()?.weight_sum;
            if self.keys <= count {
                self.draws_left = 0;
                for index in 0..self.stripes.len() {
                    visited += self.visit(keyspace, index, count, &mut f)?;
                }
                if visited > 0 {
                    break;
                }
                continue;
            }
            self.draws_left -= 1;
            let drawn = below(keyspace.next_random(), total);
            let index = self.stripes.partition_point(|stripe| stripe.weight_sum <= drawn);
            visited += self.visit(keyspace, index, window, &mut f)?;
        }
        Some(())
    }

    /// Passes up to `limit` keys of the stripe `self.stripes[index]` to `f` as eviction samples,
    /// and returns how many. Returns `None` if the eviction must give up because too many stripes
    /// were busy.
    fn visit(
        &mut self,
        keyspace: &mut Keyspace,
        index: usize,
        limit: usize,
        f: &mut impl FnMut(&KeyspaceSettings, usize, EntryRef<'_>),
    ) -> Option<usize> {
        let WeightedStripe { database, stripe, .. } = self.stripes[index];
        let (database, stripe) = (database as usize, stripe as usize);
        if !self.lock(keyspace, stripe)? {
            return Some(0);
        }
        let random = keyspace.next_random();
        let volatile = keyspace.settings.maxmemory_policy.is_volatile();
        let mut locked = 0;
        let visit = |entry: EntryRef<'_>| {
            let key = || keyspace.hasher.key(entry.key()).fingerprint();
            match keyspace.lock_set().holds_latch() && is_locked(keyspace, key()) {
                true => locked += 1,
                false => f(&keyspace.settings, database, entry),
            }
        };
        let visited =
            keyspace.databases[database].sample_stripe(stripe, random, limit, volatile, visit);
        if visited == 0 {
            self.draws_left = 0;
        } else if visited == locked {
            self.locked_windows += 1;
        }
        (self.locked_windows < LOCKED_WINDOWS_MAX).then_some(visited - locked)
    }

    fn refresh(&mut self, keyspace: &Keyspace, now: i64, window: usize) {
        let volatile = keyspace.settings.maxmemory_policy.is_volatile();
        self.stripes.clear();
        (self.keys, self.window, self.refreshed_at) = (0, window, now);
        let (mut weight_sum, mut has_parked) = (0, false);
        let shared = LazyCell::new(|| keyspace.lock_set().shared());
        for (number, database) in keyspace.databases.iter().enumerate() {
            for (stripe, len) in database.stripe_lens(volatile) {
                if keyspace.lock_set().is_parked(stripe) && !shared.contains(stripe) {
                    has_parked = true;
                    continue;
                }
                self.keys += len;
                weight_sum += len.max(window);
                let (database, stripe) = (number as u32, stripe as u32);
                self.stripes.push(WeightedStripe { weight_sum, database, stripe });
            }
        }
        // Enough draws to pay for the refresh, but too few to evict a large part of the keys.
        let cost = self.stripes.len() + keyspace.databases.len();
        let draws = if has_parked { DRAWS_WHILE_PARKED } else { 4 * cost };
        self.draws_left = draws.min(self.keys.div_ceil(16));
    }
}

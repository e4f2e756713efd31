//! A shard: one core's view of the key space, with its settings, counters, effects and events.
//!
//! It reaches the blocks of slots that the core has claimed, and knows which ones the core looks after: those that it expires,
//! sweeps for snapshots and frees. Owned by one thread. Commands reach it through [`crate::keyspace::keys::Keys`], which adds expiry,
//! access times, statistics, WATCH and keyspace events to the bare databases.

use std::rc::Rc;
use std::sync::Arc;

use crate::clients::followers::Followers;
use crate::clients::waiters::WaitedKey;
use crate::collections::Limits;
use crate::keyspace::notify::{self, KeyEvents};
use crate::maintenance::defrag::DefragStats;
use crate::maintenance::eviction::{CountedUses, Evictor};
use crate::propagation::commands::Effects;
use crate::rdb::{Builder, Format, dump};
use crate::slot::Slot;
use crate::store::number_set::NumberSet;
use crate::store::{Before, Cursor, Database, Databases, Hasher, Hold, Own};
use crate::tracking::{self, Tracking};

/// What a shard needs to know of the node's configuration and role.
#[derive(Clone, Debug)]
pub struct ShardSettings {
    pub maxmemory_policy: Policy,
    /// Entries looked at per eviction.
    pub maxmemory_samples: usize,
    pub lfu_log_factor: u32,
    /// Minutes until an idle counter loses one.
    pub lfu_decay_minutes: u32,
    /// Which keyspace events are published; see [`notify`].
    pub notify: notify::Classes,
    /// The longest string value, in bytes.
    pub string_bytes_max: usize,
    /// The longest reply of one command, in bytes: see [`crate::resp::Reply::limited`].
    pub reply_bytes_max: usize,
    /// How large packed collections may get.
    pub limits: Limits,
    /// The RDB version that DUMP writes (`rdb-compat`).
    pub dump_version: u16,
    /// Whether DUMP compresses what gets smaller by it (`rdbcompression`).
    pub dump_compress: bool,
    /// On a replica expired keys are hidden, not deleted: the primary deletes them.
    pub is_replica: bool,
    /// While writes are paused (CLIENT PAUSE) they are not deleted either.
    pub writes_held: bool,
    /// `import-mode`: nor while a tool imports data, and nothing is evicted.
    pub import_mode: bool,
    pub active_expire: bool,
    pub lazyfree_lazy_expire: bool,
    pub lazyfree_lazy_eviction: bool,
    pub lazyfree_lazy_user_del: bool,
}

impl ShardSettings {
    /// How DUMP writes.
    pub fn dump_format(&self) -> Format {
        Format { version: self.dump_version, compress: self.dump_compress }
    }

    /// Expired keys are hidden, not deleted.
    #[inline]
    pub fn keeps_expired(&self) -> bool {
        self.is_replica || self.writes_held || self.import_mode
    }
}

impl Default for ShardSettings {
    fn default() -> Self {
        ShardSettings {
            maxmemory_policy: Policy::NoEviction,
            maxmemory_samples: 5,
            lfu_log_factor: 10,
            lfu_decay_minutes: 1,
            notify: notify::Classes::NONE,
            string_bytes_max: 512 << 20,
            reply_bytes_max: usize::MAX,
            limits: Limits::default(),
            dump_version: dump::VERSION,
            dump_compress: true,
            is_replica: false,
            writes_held: false,
            import_mode: false,
            active_expire: true,
            lazyfree_lazy_expire: false,
            lazyfree_lazy_eviction: false,
            lazyfree_lazy_user_del: false,
        }
    }
}

/// `maxmemory-policy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    NoEviction,
    AllKeysLru,
    AllKeysLfu,
    AllKeysRandom,
    VolatileLru,
    VolatileLfu,
    VolatileRandom,
    VolatileTtl,
}

impl Policy {
    pub fn is_lfu(self) -> bool {
        matches!(self, Policy::AllKeysLfu | Policy::VolatileLfu)
    }

    /// Whether only entries with an expiry may go.
    pub fn is_volatile(self) -> bool {
        matches!(
            self,
            Policy::VolatileLru
                | Policy::VolatileLfu
                | Policy::VolatileRandom
                | Policy::VolatileTtl
        )
    }
}

/// Counters of one shard, as INFO names them.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShardStats {
    pub expired_keys: u64,
    /// Fields of hashes.
    pub expired_fields: u64,
    pub evicted_keys: u64,
    pub keyspace_hits: u64,
    pub keyspace_misses: u64,
    /// Changes since the node started (rdb_changes_since_last_save counts from a save).
    pub dirty: u64,
    pub active_expired_keys: u64,
    pub expire_cycle_cpu_us: u64,
    pub expired_time_cap_reached: u64,
    pub defrag: DefragStats,
}

impl ShardStats {
    /// Adds what was counted elsewhere.
    pub fn add(&mut self, other: &ShardStats) {
        // Taken apart, so that a new counter cannot be forgotten here.
        let ShardStats {
            expired_keys,
            expired_fields,
            evicted_keys,
            keyspace_hits,
            keyspace_misses,
            dirty,
            active_expired_keys,
            expire_cycle_cpu_us,
            expired_time_cap_reached,
            defrag,
        } = other;
        self.expired_keys += expired_keys;
        self.expired_fields += expired_fields;
        self.evicted_keys += evicted_keys;
        self.keyspace_hits += keyspace_hits;
        self.keyspace_misses += keyspace_misses;
        self.dirty += dirty;
        self.active_expired_keys += active_expired_keys;
        self.expire_cycle_cpu_us += expire_cycle_cpu_us;
        self.expired_time_cap_reached += expired_time_cap_reached;
        self.defrag.add(defrag);
    }
}

/// The next number of a generator with this state, which must not be zero (xorshift64*, Vigna 2016).
pub fn next_random(state: &mut u64) -> u64 {
    *state ^= *state >> 12;
    *state ^= *state << 25;
    *state ^= *state >> 27;
    state.wrapping_mul(0x2545_f491_4f6c_dd1d)
}

/// Maps a uniform random number to one below `bound`.
#[inline]
pub(crate) fn below(random: u64, bound: usize) -> usize {
    ((u128::from(random) * bound as u128) >> u64::BITS) as usize
}

/// The slots and keys that one core looks after, and its way to those of all others.
pub struct Shard {
    /// The blocks of slots that it has claimed. First, so that they are given back after all that leads to them has gone.
    hold: Rc<Hold>,
    /// The blocks that it looks after.
    pub own: Own,
    pub hasher: Hasher,
    pub databases: Vec<Database>,
    pub settings: ShardSettings,
    pub effects: Effects,
    pub events: KeyEvents,
    pub stats: ShardStats,
    pub followers: Arc<Followers>,
    pub tracking: Tracking,
    /// Keys that somebody waits for and that were changed, in order, each once.
    touched: Vec<WaitedKey>,
    /// State of a xorshift generator: sampling, random keys, LFU.
    pub random: u64,
    /// Where active expiry goes on.
    pub expire_cursor: (usize, Cursor),
    pub evictor: Evictor,
    /// Cleared at the start of each command.
    pub counted_uses: CountedUses,
}

impl Shard {
    /// `databases`: how many SELECT can reach. `seed` must not be zero.
    pub fn new(hasher: Hasher, databases: usize, seed: u64) -> Self {
        let hold = Rc::new(Hold::of_all());
        let databases = (0..databases)
            .map(|_| Database::of_only_core(hasher.clone(), Rc::clone(&hold)))
            .collect();
        Shard::with(hasher, hold, databases, Arc::default(), Arc::default(), Own::ALL, seed)
    }

    /// One core's of several that share databases. To be made on its thread.
    pub fn of_core(hasher: Hasher, shared: &Databases, own: Own, seed: u64) -> Self {
        let (hold, databases) = shared.reach(&hasher, own);
        let (followers, tracking) = (Arc::clone(&shared.followers), Arc::clone(&shared.tracking));
        Shard::with(hasher, hold, databases, followers, tracking, own, seed)
    }

    fn with(
        hasher: Hasher,
        hold: Rc<Hold>,
        databases: Vec<Database>,
        followers: Arc<Followers>,
        tracking: Arc<tracking::Shared>,
        own: Own,
        seed: u64,
    ) -> Self {
        assert!(seed != 0, "a xorshift generator at zero stays there");
        Shard {
            hold,
            own,
            databases,
            hasher,
            settings: ShardSettings::default(),
            effects: Effects::default(),
            events: KeyEvents::default(),
            stats: ShardStats::default(),
            followers,
            tracking: Tracking::new(tracking, own.at(0)),
            touched: Vec::new(),
            random: seed,
            expire_cursor: (0, Cursor::START),
            evictor: Evictor::default(),
            counted_uses: CountedUses::default(),
        }
    }

    /// The blocks that it has claimed.
    #[inline]
    pub fn hold(&self) -> &Hold {
        &self.hold
    }

    /// Gives back all blocks that it has claimed: others may use them.
    #[inline]
    pub fn let_go(&mut self) {
        self.hold.give_back();
    }

    /// Keeps blocks that it has claimed for a task, which uses them in its turns ([`Shard::enter`]).
    pub fn park(&mut self, blocks: &NumberSet) {
        self.hold.park(blocks);
    }

    /// Blocks that a task has, here or on a core that waits for this one, may be used until [`Shard::leave`].
    pub fn enter(&mut self, blocks: &NumberSet) -> Before {
        self.hold.enter(blocks)
    }

    pub fn leave(&mut self, before: &Before) {
        self.hold.leave(before);
    }

    /// The task that had these blocks has no more use for them.
    pub fn free(&mut self, blocks: &NumberSet) -> bool {
        self.hold.free(blocks)
    }

    /// Somebody waits for a key that was changed.
    pub fn note_touched(&mut self, database: usize, key: &[u8]) {
        let is_known = |(of, touched): &WaitedKey| *of == database && **touched == *key;
        if !self.touched.iter().any(is_known) {
            self.touched.push((database, key.into()));
        }
    }

    #[inline]
    pub fn has_touched(&self) -> bool {
        !self.touched.is_empty()
    }

    /// Takes the keys that somebody waits for and that were changed, the first first.
    pub fn take_touched(&mut self) -> Vec<WaitedKey> {
        std::mem::take(&mut self.touched)
    }

    /// The next number of the shard's generator.
    pub fn next_random(&mut self) -> u64 {
        next_random(&mut self.random)
    }

    /// What values from outside are built with.
    pub fn builder(&self) -> Builder {
        Builder { hasher: self.hasher.clone(), limits: self.settings.limits }
    }

    /// Keys in all databases.
    pub fn len(&self) -> usize {
        self.databases.iter().map(Database::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Keys of a slot in all databases.
    pub fn slot_len(&self, slot: Slot) -> usize {
        self.databases.iter().map(|database| database.slot_len(slot)).sum()
    }
}

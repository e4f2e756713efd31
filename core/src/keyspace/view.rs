//! One worker's view of the key space, with its settings, counters, propagated commands and events.
//!
//! The view gives access to the stripes that the worker has locked. It also knows which stripes the
//! worker owns, that is, expires, sweeps for snapshots and frees. It belongs to one thread.
//! Commands use it through [`crate::keyspace::keys::Keys`], which adds expiry, access times,
//! statistics, WATCH and keyspace events to the raw databases.

use std::rc::Rc;
use std::sync::Arc;

use ringfort_collections::Limits;
use ringfort_collections::stream::ProducerLimits;
use ringfort_resp::Insertions;
use ringfort_resp::slot::Slot;
use ringfort_store::access_clock::AccessClock;
use ringfort_store::random::next_random;
use ringfort_store::rdb::{DecodeContext, Format, NewerVersions, dump};
use ringfort_store::{Cursor, Database, Databases, EntryRef, Hasher, LockSet, OwnedStripes};

use crate::clients::observers::KeyObservers;
use crate::clients::waiters::WaitedKey;
use crate::keyspace::extensions::ExtensionSettings;
use crate::keyspace::guards::AbandonedStripes;
use crate::keyspace::loaded_keys::LoadedKeys;
use crate::keyspace::notify::{self, KeyEvents};
use crate::maintenance::defrag::DefragStats;
use crate::maintenance::eviction::{CountedUses, Evictor};
use crate::propagation::commands::PropagatedCommands;
use crate::propagation::dialect::Dialect;
use crate::propagation::doubts::Doubts;
use crate::propagation::filter_defaults::FilterDefaults;
use crate::tracking::{self, Tracking};

/// The parts of the node's configuration and role that affect the key space.
#[derive(Clone, Debug)]
pub struct KeyspaceSettings {
    pub maxmemory_policy: MaxmemoryPolicy,
    /// `maxmemory-samples`: the sample size for each eviction.
    pub maxmemory_samples: usize,
    pub lfu_log_factor: u32,
    /// Minutes of idle time after which an LFU counter is decremented by one.
    pub lfu_decay_minutes: u32,
    /// Which keyspace events are published; see [`notify`].
    pub notify: notify::EventClasses,
    /// The maximum length of a string value, in bytes.
    pub string_bytes_max: usize,
    /// The maximum size of one command's reply, in bytes. See [`ringfort_resp::Reply::limited`].
    pub reply_bytes_max: usize,
    /// The same for a client with subscriptions.
    pub subscriber_reply_bytes_max: usize,
    /// The size limits of collections: mainly those up to which they keep a compact encoding
    /// (listpack or intset), but also their maximum size and that of stream nodes.
    pub limits: Limits,
    /// The limits of idempotent XADD for a stream that has none of its own yet.
    pub producer_limits: ProducerLimits,
    /// `reported-redis-version`, as major, minor and patch number. Replies gain the fields of that
    /// version which older clients reject.
    pub reported_version: [u8; 3],
    /// The RDB version that DUMP writes (`rdb-compat`).
    pub dump_version: u16,
    /// The versions that DUMP may use for a value that `dump_version` cannot store.
    pub dump_newer_versions: NewerVersions,
    /// Whether DUMP compresses strings when that saves space (`rdbcompression`).
    pub dump_compress: bool,
    /// Whether this node is a replica. A replica hides expired keys instead of deleting them: the
    /// primary deletes them.
    pub is_replica: bool,
    /// The dialect of the commands from the primary or an AOF.
    pub dialect: Dialect,
    /// Whether those commands are from an AOF.
    pub is_dialect_of_file: bool,
    /// How the writer of those commands may differ from the dialect.
    pub doubts: Doubts,
    /// The values with which those commands create filters, and so do this node's replicas and AOF.
    pub filter_defaults: FilterDefaults,
    /// Whether a replica may not know the commands for the TTLs of hash fields.
    pub has_replica_without_field_ttls: bool,
    /// Writes are paused (CLIENT PAUSE), so expired keys are hidden but not deleted.
    pub writes_held: bool,
    /// The running command only reads, and a suspended script may still need the expired keys.
    pub spares_expired: bool,
    /// `import-mode`: a tool is importing data, so keys are neither evicted nor deleted on expiry.
    pub import_mode: bool,
    pub active_expire: bool,
    pub lazyfree_lazy_expire: bool,
    pub lazyfree_lazy_eviction: bool,
    /// Whether the node is in cluster mode, where a value cannot link to a key in another slot.
    pub is_clustered: bool,
    pub extensions: ExtensionSettings,
}

impl KeyspaceSettings {
    /// Returns the RDB version and compression setting for DUMP payloads.
    pub fn dump_format(&self) -> Format {
        Format { version: self.dump_version, compress: self.dump_compress }
    }

    /// Serializes an entry's value as DUMP and MIGRATE do.
    pub fn dump(&self, entry: &EntryRef) -> Vec<u8> {
        dump::dump_for(entry, self.dump_format(), self.dump_newer_versions)
    }

    /// Returns what the access clocks hold under the eviction policy.
    pub fn access_clock(&self) -> AccessClock {
        use MaxmemoryPolicy::*;
        match self.maxmemory_policy {
            AllKeysLru | VolatileLru | AllKeysLrm | VolatileLrm => AccessClock::Time,
            AllKeysLfu | VolatileLfu => {
                AccessClock::Counter { decay_minutes: self.lfu_decay_minutes }
            }
            NoEviction | AllKeysRandom | VolatileRandom | VolatileTtl => AccessClock::Unused,
        }
    }

    /// Whether reads only hide expired keys instead of deleting them: on a replica, while writes
    /// are paused, for a suspended script, and in import mode.
    #[inline]
    pub fn keeps_expired(&self) -> bool {
        self.is_replica || self.writes_held || self.spares_expired || self.import_mode
    }

    /// Returns the size at which a reply to a client of this class is truncated.
    #[inline]
    pub fn reply_limit(&self, is_subscriber: bool) -> usize {
        if is_subscriber { self.subscriber_reply_bytes_max } else { self.reply_bytes_max }
    }
}

impl Default for KeyspaceSettings {
    fn default() -> Self {
        KeyspaceSettings {
            maxmemory_policy: MaxmemoryPolicy::NoEviction,
            maxmemory_samples: 5,
            lfu_log_factor: 10,
            lfu_decay_minutes: 1,
            notify: notify::EventClasses::empty(),
            string_bytes_max: 512 << 20,
            reply_bytes_max: usize::MAX,
            subscriber_reply_bytes_max: usize::MAX,
            limits: Limits::default(),
            producer_limits: ProducerLimits::DEFAULT,
            reported_version: [7, 4, 0],
            dump_version: dump::VERSION,
            dump_newer_versions: NewerVersions::all(),
            dump_compress: true,
            is_replica: false,
            dialect: Dialect::Redis,
            is_dialect_of_file: false,
            doubts: Doubts::empty(),
            filter_defaults: FilterDefaults::STANDARD,
            is_clustered: false,
            extensions: ExtensionSettings::default(),
            has_replica_without_field_ttls: false,
            writes_held: false,
            spares_expired: false,
            import_mode: false,
            active_expire: true,
            lazyfree_lazy_expire: false,
            lazyfree_lazy_eviction: false,
        }
    }
}

/// The eviction policy (`maxmemory-policy`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MaxmemoryPolicy {
    NoEviction,
    AllKeysLru,
    AllKeysRandom,
    VolatileLru,
    VolatileRandom,
    VolatileTtl,
    // These four are adjacent, so that a read excludes them with one comparison.
    AllKeysLfu,
    VolatileLfu,
    AllKeysLrm,
    VolatileLrm,
}

impl MaxmemoryPolicy {
    pub fn is_lfu(self) -> bool {
        matches!(self, MaxmemoryPolicy::AllKeysLfu | MaxmemoryPolicy::VolatileLfu)
    }

    /// Whether the policy evicts the least recently modified keys, so that reads do not count.
    pub fn is_lrm(self) -> bool {
        matches!(self, MaxmemoryPolicy::AllKeysLrm | MaxmemoryPolicy::VolatileLrm)
    }

    /// Whether the policy evicts only keys with a TTL.
    pub fn is_volatile(self) -> bool {
        use MaxmemoryPolicy::*;
        matches!(self, VolatileLru | VolatileLfu | VolatileLrm | VolatileRandom | VolatileTtl)
    }

    /// Whether keys without a TTL can be evicted too.
    pub fn may_evict_any_key(self) -> bool {
        self != MaxmemoryPolicy::NoEviction && !self.is_volatile()
    }
}

/// One worker's key space counters, named after the INFO fields.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyspaceStats {
    pub expired_keys: u64,
    /// The number of hash fields that were deleted because their TTL expired.
    pub expired_fields: u64,
    /// Those of `expired_keys` and `expired_fields` that active expiry deleted.
    pub expired_keys_active: u64,
    pub expired_fields_active: u64,
    pub evicted_keys: u64,
    pub keyspace_hits: u64,
    pub keyspace_misses: u64,
    /// Those of `keyspace_hits` whose values were in the tier.
    pub cold_hits: u64,
    /// Number of changes since startup. `rdb_changes_since_last_save` is the increase since the
    /// last save.
    pub dirty: u64,
    pub expire_cycle_cpu_us: u64,
    pub expired_time_cap_reached: u64,
    pub defrag: DefragStats,
    /// The stream writes whose propagated commands only Ringfort applies exactly. This is not an
    /// INFO field: replication resets it when it checks for replicas of other products.
    pub inexact_stream_writes: u64,
}

impl KeyspaceStats {
    /// Adds the counters of `other` to these.
    pub fn add(&mut self, other: &KeyspaceStats) {
        // Destructure, so that forgetting a new counter is a compile error.
        let KeyspaceStats {
            expired_keys,
            expired_fields,
            expired_keys_active,
            expired_fields_active,
            evicted_keys,
            keyspace_hits,
            keyspace_misses,
            cold_hits,
            dirty,
            expire_cycle_cpu_us,
            expired_time_cap_reached,
            defrag,
            inexact_stream_writes,
        } = other;
        self.expired_keys += expired_keys;
        self.expired_fields += expired_fields;
        self.expired_keys_active += expired_keys_active;
        self.expired_fields_active += expired_fields_active;
        self.evicted_keys += evicted_keys;
        self.keyspace_hits += keyspace_hits;
        self.cold_hits += cold_hits;
        self.keyspace_misses += keyspace_misses;
        self.dirty += dirty;
        self.expire_cycle_cpu_us += expire_cycle_cpu_us;
        self.expired_time_cap_reached += expired_time_cap_reached;
        self.defrag.add(defrag);
        self.inexact_stream_writes += inexact_stream_writes;
    }
}

/// The key space that all workers of a node share. Each worker creates its [`Keyspace`] from this.
pub struct SharedKeyspace {
    databases: Databases,
    pub followers: Arc<KeyObservers>,
    pub tracking: Arc<tracking::SharedTracking>,
}

impl SharedKeyspace {
    pub fn new(databases: usize) -> SharedKeyspace {
        SharedKeyspace {
            databases: Databases::new(databases),
            followers: Arc::default(),
            tracking: Arc::default(),
        }
    }
}

/// One worker's view of the key space: the stripes it owns, and locked access to all others.
pub struct Keyspace {
    /// The stripes (groups of hash slots) that this worker has locked. The databases share this
    /// handle, so the locks outlive everything that can reach the keys.
    lock_set: Rc<LockSet>,
    pub(super) abandoned: Arc<AbandonedStripes>,
    /// The stripes that this worker owns.
    pub own: OwnedStripes,
    pub hasher: Hasher,
    pub databases: Vec<Database>,
    pub settings: KeyspaceSettings,
    pub propagated: PropagatedCommands,
    pub events: KeyEvents,
    pub stats: KeyspaceStats,
    pub followers: Arc<KeyObservers>,
    pub tracking: Tracking,
    /// Modified keys that have blocked clients, in order of modification and without duplicates.
    pub(super) touched: Vec<WaitedKey>,
    /// Set while a unit runs that has waited for a cold value.
    pub loaded_keys: Option<Box<LoadedKeys>>,
    /// The state of the xorshift generator used for sampling, random keys and LFU.
    pub random: u64,
    /// The database and cursor at which active expiry continues.
    pub expire_cursor: (usize, Cursor),
    pub evictor: Evictor,
    /// The keys whose access the running command has already counted for LFU. Cleared at the start
    /// of each command.
    pub counted_uses: CountedUses,
    /// The running snapshot may omit keys that the log overwrites (`ringfort_commands::omission`).
    /// It must be set on all workers from the snapshot point until all have finished their scans.
    pub snapshot_omits: bool,
    /// Whether the running command's reply goes straight to a connection's output, so that it may
    /// leave long strings in `insertions` instead of copying them.
    pub allows_insertions: bool,
    /// Whether a JSON write from the primary or the AOF has computed a float that Redis may have
    /// rounded. Handlers do no I/O, and no client reads that write's reply. So the handler sets
    /// this flag, and the worker's maintenance clears it and logs the warning.
    pub has_uncertain_float: bool,
    pub insertions: Insertions,
    /// Whether this is the private key space of a long command, whose handler runs a second time.
    pub is_private: bool,
}

impl Keyspace {
    /// Creates a key space with `databases` empty databases, not shared with other workers. The
    /// random `seed` must not be zero.
    pub fn new(hasher: Hasher, databases: usize, seed: u64) -> Self {
        let lock_set = Rc::new(LockSet::of_all());
        let databases = (0..databases)
            .map(|_| Database::of_only_worker(hasher.clone(), Rc::clone(&lock_set)))
            .collect();
        let (followers, tracking) = (Arc::default(), Arc::default());
        Keyspace::with(hasher, lock_set, databases, followers, tracking, OwnedStripes::ALL, seed)
    }

    /// Creates one worker's view of the databases that several workers share. `own` is the stripes
    /// that it owns. Call it on that worker's thread.
    pub fn of_worker(
        hasher: Hasher,
        shared: &SharedKeyspace,
        own: OwnedStripes,
        seed: u64,
    ) -> Self {
        let (lock_set, databases) = shared.databases.reach(&hasher, own);
        let (followers, tracking) = (Arc::clone(&shared.followers), Arc::clone(&shared.tracking));
        Keyspace::with(hasher, lock_set, databases, followers, tracking, own, seed)
    }

    fn with(
        hasher: Hasher,
        lock_set: Rc<LockSet>,
        databases: Vec<Database>,
        followers: Arc<KeyObservers>,
        tracking: Arc<tracking::SharedTracking>,
        own: OwnedStripes,
        seed: u64,
    ) -> Self {
        assert!(seed != 0, "the xorshift seed must not be zero");
        Keyspace {
            lock_set,
            abandoned: Arc::default(),
            own,
            databases,
            hasher,
            settings: KeyspaceSettings::default(),
            propagated: PropagatedCommands::default(),
            events: KeyEvents::default(),
            snapshot_omits: false,
            allows_insertions: false,
            has_uncertain_float: false,
            insertions: Insertions::default(),
            is_private: false,
            stats: KeyspaceStats::default(),
            followers,
            tracking: Tracking::new(tracking, own.at(0)),
            touched: Vec::new(),
            loaded_keys: None,
            random: seed,
            expire_cursor: (0, Cursor::START),
            evictor: Evictor::default(),
            counted_uses: CountedUses::default(),
        }
    }

    /// Returns the set of stripes that this worker has locked.
    #[inline]
    pub fn lock_set(&self) -> &LockSet {
        &self.lock_set
    }

    /// Queues a modified key that has blocked clients, so that they are served after the command.
    /// Does nothing if the key is already queued.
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

    /// Takes the modified keys that have blocked clients, oldest first.
    pub fn take_touched(&mut self) -> Vec<WaitedKey> {
        std::mem::take(&mut self.touched)
    }

    /// Returns the database that the change feed covers.
    #[inline]
    pub fn observed(&mut self) -> &mut Database {
        &mut self.databases[0]
    }

    /// Returns whether the running snapshot may omit a key that this worker removes and logs now.
    pub fn may_omit(&self) -> bool {
        self.snapshot_omits && self.propagated.enabled
    }

    /// Returns the next number from this worker's random generator.
    pub fn next_random(&mut self) -> u64 {
        next_random(&mut self.random)
    }

    /// Returns the context for decoding RDB values: this worker's hasher and encoding limits.
    pub fn builder(&self) -> DecodeContext {
        DecodeContext { hasher: self.hasher.clone(), limits: self.settings.limits }
    }

    /// Returns the number of keys in this worker's stripes, over all databases.
    pub fn len(&self) -> usize {
        self.databases.iter().map(Database::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of keys in a slot, over all databases.
    pub fn slot_len(&self, slot: Slot) -> usize {
        self.databases.iter().map(|database| database.slot_len(slot)).sum()
    }
}

//! Applies the configuration to the data role's workers.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_config::{Config, Directive, EvictionPolicy, RdbCompat, SetError};
use ringfort_core::keyspace::extensions::ExtensionSettings;
use ringfort_core::keyspace::view::{KeyspaceSettings, MaxmemoryPolicy};
use ringfort_engine::tier::TierSettings;
use ringfort_engine::{DefragSettings, Settings};
use ringfort_links::role::update_restrictions;
use ringfort_links::synchronous::driver::step;
use ringfort_persistence::{append_only, configure_appender};
use ringfort_process::reconfigure::{Reconfigure, could_not_apply};
use ringfort_replication::rdb::writer;
use ringfort_server::facts::{Change, Fact, Version};
use ringfort_server::tasks::blocking_io;
use ringfort_server::{Client, OUTPUT_UNLIMITED_BYTES};
use ringfort_store::rdb::NewerVersions;

use crate::cluster::configure_cluster;
use crate::maxmemory_warnings;
use crate::usage::update_measuring;
use crate::worker::Worker;

pub fn engine_settings(config: &Config) -> Settings {
    let (memory, debug) = (&config.memory, config.access.enable_debug_command);
    Settings {
        databases: config.databases(),
        maxmemory: memory.maxmemory.bytes(),
        eviction_slice_us: eviction_slice_us(memory.maxmemory_eviction_tenacity),
        keyspace: keyspace_settings(config),
        defrag: DefragSettings {
            is_enabled: memory.activedefrag,
            threshold_lower: memory.active_defrag_threshold_lower,
            threshold_upper: memory.active_defrag_threshold_upper,
            cycle_min: memory.active_defrag_cycle_min,
            cycle_max: memory.active_defrag_cycle_max,
            ignore_bytes: memory.active_defrag_ignore_bytes,
            slice_us: config.valkey.active_defrag_cycle_us,
        },
        tier: TierSettings {
            value_sizes: config.tier.value_bytes_min as usize
                ..=config.tier.value_bytes_max as usize,
            is_eager: config.tier.is_eager,
        },
        tracked_keys_max: config.clients.tracking_table_max_keys as usize,
        backlog_bytes: config.replication.repl_backlog_size_bytes as u64,
        replica_ignores_maxmemory: config.replication.replica_ignore_maxmemory,
        busy_threshold_ms: config.clients.busy_reply_threshold_ms as u64,
        conflict_timeout_ms: config.clients.read_conflict_timeout_ms as u64,
        allows_debug_locally: debug.allows(true),
        allows_debug_remotely: debug.allows(false),
    }
}

/// Applies a changed configuration to one worker.
pub fn configure(worker: &mut Worker, config: Arc<Version<Config>>) {
    worker.apply_settings(config.server_settings(), engine_settings(&config));
    worker.node_mut().config = config;
    ringfort_links::barrier::configure(worker);
    configure_cluster(worker);
    update_measuring(worker);
}

impl Reconfigure<super::worker::DataNode> for Worker {
    fn config(&self) -> Arc<Fact<Config>> {
        Arc::clone(&self.node().shared.config)
    }

    fn configure(&mut self, config: Arc<Version<Config>>) {
        configure(self, config);
    }

    fn reset_statistics(&mut self) {
        Worker::reset_statistics(self);
        if let Some(slots) = &mut self.node_mut().usage.slots {
            slots.reset_where(|_| true);
        }
        // These counters are process-wide, so only one worker resets them.
        if self.server().id() == 0 {
            self.node().shared.replication.counters().reset();
            self.node().shared.replication.synchronous().uncommitted_replies.store(0, Relaxed);
            self.node().shared.stream.unexpected_errors.store(0, Relaxed);
            self.node().shared.stream.parallel_commands.store(0, Relaxed);
            self.shared().scripts.reset_statistics();
        }
    }

    fn is_loading(&self) -> bool {
        self.node().shared.persistence.loading_mode().is_some()
    }

    async fn validate(
        client: &Client<Worker>,
        change: &ringfort_config::ConfigChange,
    ) -> Result<(), SetError> {
        if change.touches("maxmemory") {
            note_low_memory(&client.worker.borrow(), change.config.memory.maxmemory.bytes());
        }
        let is_member = client.worker.borrow().node().shared.replication.synchronous().is_member();
        if change.touches("dir") && is_member {
            // A restart might not find the AOF, so the member could no longer promise durability.
            let reason = "A member of a synchronous shard must be restarted in its new directory";
            return Err(could_not_apply(change, "dir", reason.to_owned()));
        }
        let persistence = &change.config.persistence;
        if !(persistence.appendonly && (change.touches("appendonly") || change.touches("dir"))) {
            return Ok(());
        }
        let dir = if change.touches("dir") { persistence.dir.as_path() } else { Path::new(".") };
        let (directory, dir) =
            (append_only::AofDirectory::of(&*client.worker.borrow()), dir.to_owned());
        if !change.touches("appendonly") {
            let locked = blocking_io(&client.worker, move || directory.lock_in(&dir)).await;
            return locked.map_err(|error| {
                could_not_apply(change, "dir", format!("Can't use the AOF there: {error}"))
            });
        }
        blocking_io(&client.worker, move || directory.probe(&dir)).await.map_err(|error| {
            ringfort_server::warning!(
                "Can't turn on the AOF in {}: {error}",
                persistence.dir.as_path().display()
            );
            let reason = "Unable to turn on AOF. Check server logs.";
            could_not_apply(change, "appendonly", reason.to_owned())
        })
    }

    async fn reconfigured(
        client: &Client<Worker>,
        change: &[&'static Directive],
        turn: Change<Config>,
    ) {
        let worker = &client.worker;
        update_restrictions(&*worker.borrow());
        configure_appender(&*worker.borrow());
        let has_changed = |name| change.iter().any(|directive| directive.name == name);
        if has_changed("maxmemory") {
            maxmemory_warnings::warn_about_setting(&worker.borrow());
        }
        if has_changed("appendonly") {
            append_only::reconfigure(worker, client.inside, turn).await;
        } else {
            drop(turn);
        }
        if has_changed("dir") {
            let shared = Arc::clone(&worker.borrow().node().shared);
            shared.replication.synchronous().has_changed_directory.store(true, Relaxed);
        }
        // A step may need the configuration's lock and all stripes, so a transaction leaves the
        // change to the next periodic one.
        if (has_changed("min-sync-replicas") || has_changed("dir")) && !client.inside {
            step(worker, |_, _| ()).await;
        }
        // In another task, because a transaction's locks are still held in this one.
        let handle = worker.clone();
        let evict = async move { handle.borrow_mut().enforce_maxmemory() };
        worker.borrow_mut().server_mut().spawn(evict);
    }
}

/// Logs a warning if a new `maxmemory` is below the current usage. Call it before the workers
/// get the limit, because their next write evicts.
fn note_low_memory(worker: &Worker, limit: u64) {
    if limit > 0 && worker.counted_memory_bytes() > limit {
        let used = worker.memory_bytes();
        ringfort_server::warning!(
            "The new maxmemory ({limit}) is less than the current usage ({used}): keys will be \
             evicted or writes refused, according to maxmemory-policy."
        );
    }
}

/// Returns the size at which a reply is truncated under the hard output limit `hard_bytes`.
fn reply_bytes_max(hard_bytes: u64) -> usize {
    /// The maximum size of a reply when no output buffer limit is configured. Redis would continue
    /// until it runs out of memory.
    const UNLIMITED_BYTES: u64 = 4 << 30;
    (if hard_bytes == 0 { UNLIMITED_BYTES } else { hard_bytes }) as usize + OUTPUT_UNLIMITED_BYTES
}

/// Converts `maxmemory-eviction-tenacity` to a time slice in microseconds, as Redis does: linear up
/// to 500 at 10, then 15 percent more per step, and unlimited at 100.
fn eviction_slice_us(tenacity: u32) -> u64 {
    match tenacity {
        ..=10 => 50 * u64::from(tenacity),
        11..100 => (500.0 * 1.15f64.powi(tenacity as i32 - 10)) as u64,
        _ => u64::MAX,
    }
}

fn keyspace_settings(config: &Config) -> KeyspaceSettings {
    let (memory, persistence) = (&config.memory, &config.persistence);
    KeyspaceSettings {
        maxmemory_policy: match memory.maxmemory_policy {
            EvictionPolicy::NoEviction => MaxmemoryPolicy::NoEviction,
            EvictionPolicy::AllkeysLru => MaxmemoryPolicy::AllKeysLru,
            EvictionPolicy::AllkeysLrm => MaxmemoryPolicy::AllKeysLrm,
            EvictionPolicy::VolatileLrm => MaxmemoryPolicy::VolatileLrm,
            EvictionPolicy::AllkeysLfu => MaxmemoryPolicy::AllKeysLfu,
            EvictionPolicy::AllkeysRandom => MaxmemoryPolicy::AllKeysRandom,
            EvictionPolicy::VolatileLru => MaxmemoryPolicy::VolatileLru,
            EvictionPolicy::VolatileLfu => MaxmemoryPolicy::VolatileLfu,
            EvictionPolicy::VolatileRandom => MaxmemoryPolicy::VolatileRandom,
            EvictionPolicy::VolatileTtl => MaxmemoryPolicy::VolatileTtl,
        },
        maxmemory_samples: memory.maxmemory_samples as usize,
        lfu_log_factor: memory.lfu_log_factor,
        lfu_decay_minutes: memory.lfu_decay_time_minutes,
        notify: config.monitoring.notify_keyspace_events,
        string_bytes_max: config.clients.proto_max_bulk_len_bytes as usize,
        reply_bytes_max: reply_bytes_max(
            config.clients.client_output_buffer_limit.normal.hard_bytes,
        ),
        subscriber_reply_bytes_max: reply_bytes_max(
            config.clients.client_output_buffer_limit.pubsub.hard_bytes,
        ),
        limits: collection_limits(config),
        producer_limits: ringfort_collections::stream::ProducerLimits {
            duration_seconds: config.redis.stream_idmp_duration_seconds.into(),
            records_max: config.redis.stream_idmp_maxsize.into(),
        },
        reported_version: config.clients.reported_redis_version.0,
        dump_version: writer::version(config.own_rdb_compat() == RdbCompat::Nine),
        dump_newer_versions: match config.own_rdb_compat() {
            // An old server then rejects the payload, instead of losing a part of it.
            RdbCompat::Nine => NewerVersions::all(),
            other => other.newer_versions(),
        },
        dump_compress: persistence.rdbcompression,
        import_mode: config.valkey.import_mode,
        lazyfree_lazy_expire: memory.lazyfree_lazy_expire,
        lazyfree_lazy_eviction: memory.lazyfree_lazy_eviction,
        is_clustered: config.cluster.cluster_enabled,
        extensions: ExtensionSettings::new(vec![Box::new(config.series.defaults())]),
        ..KeyspaceSettings::default()
    }
}

fn collection_limits(config: &Config) -> ringfort_collections::Limits {
    let encoding = &config.encoding;
    ringfort_collections::Limits {
        collection_bytes_max: ringfort_collections::Limits::default().collection_bytes_max,
        list_max_listpack_size: encoding.list_max_listpack_size,
        list_compress_depth: encoding.list_compress_depth as u32,
        hash_max_listpack_entries: encoding.hash_max_listpack_entries as usize,
        hash_max_listpack_value: encoding.hash_max_listpack_value_bytes as usize,
        set_max_intset_entries: encoding.set_max_intset_entries as usize,
        set_max_listpack_entries: encoding.set_max_listpack_entries as usize,
        set_max_listpack_value: encoding.set_max_listpack_value_bytes as usize,
        zset_max_listpack_entries: encoding.zset_max_listpack_entries as usize,
        zset_max_listpack_value: encoding.zset_max_listpack_value_bytes as usize,
        hll_sparse_max_bytes: encoding.hll_sparse_max_bytes as usize,
        stream_node_max_bytes: encoding.stream_node_max_bytes as usize,
        stream_node_max_entries: encoding.stream_node_max_entries as usize,
    }
}

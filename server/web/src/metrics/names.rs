//! Maps INFO fields to metric names, types and units.

use super::MetricKind::{self, Counter, Gauge};

/// The divisors that convert milliseconds and microseconds to seconds.
const MILLIS: f64 = 1e3;
const MICROS: f64 = 1e6;

pub struct MetricName {
    pub metric: String,
    pub kind: MetricKind,
    pub divisor: f64,
}

/// The INFO fields that are exported to Prometheus under a regular name. Each row has a name
/// pattern, in which `*` is the field name, the metric type, and the fields.
#[rustfmt::skip]
const REGULAR: &[(&str, MetricKind, &[&str])] = &[
    ("redis_*", Gauge, &[
        "active_defrag_running", "allocator_frag_bytes", "allocator_frag_ratio", "allocator_rss_bytes", "allocator_rss_ratio",
        "aof_buffer_length", "aof_delayed_fsync", "aof_enabled", "aof_last_bgrewrite_status", "aof_last_write_status",
        "aof_pending_bio_fsync", "aof_pending_rewrite", "aof_rewrite_in_progress", "aof_rewrite_scheduled", "async_loading",
        "blocked_clients", "clients_in_timeout_table", "configured_hz", "connected_clients", "connected_slaves", "hz",
        "instantaneous_eventloop_cycles_per_sec", "instantaneous_eventloop_duration_usec", "io_threads_active",
        "lazyfree_pending_objects", "lazyfreed_objects", "master_last_io_seconds_ago", "master_repl_offset",
        "master_sync_in_progress", "mem_clients_normal", "mem_clients_slaves", "mem_fragmentation_bytes", "mem_fragmentation_ratio",
        "module_fork_in_progress", "module_fork_last_cow_size", "number_of_cached_scripts", "number_of_functions",
        "number_of_libraries", "process_id", "pubsub_channels", "pubsub_clients", "pubsub_patterns", "pubsubshard_channels",
        "rdb_bgsave_in_progress", "rdb_changes_since_last_save", "rdb_last_bgsave_status", "repl_backlog_first_byte_offset",
        "search_errors_indexing_failures", "search_global_total", "search_number_of_active_indexes_indexing",
        "search_number_of_indexes", "search_total_num_docs_in_indexes",
        "second_repl_offset", "sentinel_masters", "sentinel_running_scripts", "sentinel_scripts_queue_length",
        "sentinel_simulate_failure_flags", "sentinel_tilt", "slave_expires_tracked_keys", "slave_priority", "slave_repl_offset",
        "total_blocking_keys", "total_blocking_keys_on_nokey", "total_watched_keys", "tracking_clients", "tracking_total_items",
        "tracking_total_keys", "tracking_total_prefixes", "uptime_in_seconds", "watching_clients",
    ]),
    ("redis_*", Counter, &[
        "dump_payload_sanitizations", "io_threaded_reads_processed", "io_threaded_writes_processed", "total_error_replies",
        "total_reads_processed", "total_writes_processed", "unexpected_error_replies",
    ]),
    ("redis_*_bytes", Gauge, &[
        "allocator_active", "allocator_allocated", "allocator_resident", "aof_base_size", "aof_current_size", "aof_last_cow_size",
        "client_recent_max_input_buffer", "client_recent_max_output_buffer", "mem_aof_buffer", "mem_cluster_links",
        "mem_replication_backlog", "mem_total_replication_buffers", "rdb_last_cow_size", "total_system_memory",
        "search_used_memory_indexes", "search_used_memory_queries", "search_used_memory_vector_index",
    ]),
    ("redis_*_total", Counter, &[
        "acl_access_denied_auth", "acl_access_denied_channel", "acl_access_denied_cmd", "acl_access_denied_key",
        "client_output_buffer_limit_disconnections", "client_query_buffer_limit_disconnections", "eventloop_cycles",
        "evicted_clients", "evicted_keys", "evicted_scripts", "expired_keys", "keyspace_hits", "keyspace_misses",
        "rejected_connections", "reply_buffer_expands", "reply_buffer_shrinks",
    ]),
    ("redis_*_total", Gauge, &["migrate_cached_sockets", "rdb_saves"]),
    ("redis_*_usec_total", Counter, &["eventloop_duration_cmd_sum", "eventloop_duration_sum"]),
    ("ringfort_*", Gauge, &[
        "full_sync_buffered_bytes", "full_sync_bytes_per_second", "full_sync_percent", "full_syncs_in_progress",
        "full_syncs_suspended", "quorum_connected_members", "quorum_log_complete", "quorum_log_durable",
        "quorum_log_term", "quorum_members",
        "quorum_sync_replicas", "quorum_term",
        "replication_log_bytes", "search_restoring_indexes", "search_unlinked_vectors", "shards", "snapshot_handed_over_bytes",
        "tier_enabled", "tier_keys", "tier_live_bytes", "tier_size_bytes", "tier_used_bytes",
        "tier_unmovable_document_bytes", "tier_unmovable_key_bytes", "tier_unmovable_large_bytes", "tier_unmovable_small_bytes",
        "tls_ca_cert_expires_in_seconds", "tls_client_cert_expires_in_seconds", "tls_server_cert_expires_in_seconds",
    ]),
    ("ringfort_*_total", Counter, &[
        "acl_access_denied_db", "acl_access_denied_tls_cert", "aof_rewrites", "proxy_commands_sent_again", "proxy_failed_commands",
        "proxy_forwarded_commands", "snapshot_cuts", "full_sync_resumes", "replication_parallel_commands",
        "replication_throttled_writes", "quorum_uncommitted_replies",
        "tier_collected_segments", "tier_demotions", "tier_promotions", "tier_read_bytes", "tier_read_errors", "tier_reads",
        "tier_cold_hits", "tier_write_errors", "tier_written_bytes",
    ]),
];

/// Rules for INFO fields by prefix: the prefix, the pattern of the metric name, in which `*` is the
/// rest of the field name, and the metric type.
const BY_PREFIX: &[(&str, &str, MetricKind)] = &[
    ("active_defrag_", "redis_defrag_*", Gauge),
    ("cluster_", "redis_cluster_*", Gauge),
    ("total_net_", "redis_net_*_total", Counter),
    ("used_cpu_", "redis_cpu_*_seconds_total", Counter),
    ("used_memory", "redis_memory_used*_bytes", Gauge),
];

pub fn of_field(field: &str) -> Option<MetricName> {
    let filled = |pattern: &str, kind, with| MetricName {
        metric: pattern.replace('*', with),
        kind,
        divisor: 1.0,
    };
    if let Some((metric, kind, divisor)) = irregular(field) {
        return Some(MetricName { metric: metric.to_owned(), kind, divisor });
    }
    if let Some((pattern, kind, _)) = REGULAR.iter().find(|row| row.2.contains(&field)) {
        return Some(filled(pattern, *kind, field));
    }
    // Cluster bus message types contain hyphens, which metric names cannot.
    let field = field.replace('-', "_");
    BY_PREFIX.iter().find_map(|(prefix, pattern, kind)| {
        Some(filled(pattern, *kind, field.strip_prefix(prefix)?))
    })
}

fn irregular(field: &str) -> Option<(&'static str, MetricKind, f64)> {
    let gauge = |name| (name, Gauge, 1.0);
    let counter = |name| (name, Counter, 1.0);
    Some(match field {
        "aof_current_rewrite_time_sec" => gauge("redis_aof_current_rewrite_duration_sec"),
        "aof_last_rewrite_time_sec" => gauge("redis_aof_last_rewrite_duration_sec"),
        "cluster_stats_messages_received" => gauge("redis_cluster_messages_received_total"),
        "cluster_stats_messages_sent" => gauge("redis_cluster_messages_sent_total"),
        "container_memory_limit" => gauge("ringfort_container_memory_limit_bytes"),
        "current_eviction_exceeded_time" => gauge("redis_current_eviction_exceeded_time_ms"),
        "current_save_keys_total" => gauge("ringfort_snapshot_keys_to_write"),
        "expire_cycle_cpu_milliseconds" => counter("redis_expire_cycle_cpu_time_ms_total"),
        "expired_fields" => counter("redis_expired_subkeys_total"),
        "expired_stale_perc" => gauge("redis_expired_stale_percentage"),
        "expired_time_cap_reached_count" => counter("redis_expired_time_cap_reached_total"),
        "latest_fork_usec" => ("redis_latest_fork_seconds", Gauge, MICROS),
        "loading" => gauge("redis_loading_dump_file"),
        "master_link_status" => gauge("redis_master_link_up"),
        "maxclients" => gauge("redis_max_clients"),
        "maxmemory" => gauge("redis_memory_max_bytes"),
        "mem_counted_for_evict" => gauge("ringfort_memory_counted_bytes"),
        "mem_not_counted_for_evict" => gauge("redis_mem_not_counted_for_eviction_bytes"),
        "quorum_commit_offset" => gauge("ringfort_quorum_commit_offset_bytes"),
        "rdb_current_bgsave_time_sec" => gauge("redis_rdb_current_bgsave_duration_sec"),
        "rdb_last_bgsave_time_sec" => gauge("redis_rdb_last_bgsave_duration_sec"),
        "rdb_last_load_keys_expired" => gauge("redis_rdb_last_load_expired_keys"),
        "rdb_last_load_keys_loaded" => gauge("redis_rdb_last_load_loaded_keys"),
        "rdb_last_save_time" => gauge("redis_rdb_last_save_timestamp_seconds"),
        "repl_backlog_active" => gauge("redis_repl_backlog_is_active"),
        "repl_backlog_histlen" => gauge("redis_repl_backlog_history_bytes"),
        "repl_backlog_size" => gauge("redis_replication_backlog_bytes"),
        "search_total_queries_processed" => counter("redis_search_queries_processed_total"),
        "snapshot_last_cut_usec" => ("ringfort_snapshot_cut_seconds", Gauge, MICROS),
        "snapshot_last_offset" => gauge("ringfort_snapshot_log_offset_bytes"),
        "snapshot_last_usec" => ("ringfort_snapshot_duration_seconds", Gauge, MICROS),
        "sync_full" => gauge("redis_replica_resyncs_full"),
        "sync_partial_err" => gauge("redis_replica_partial_resync_denied"),
        "sync_partial_ok" => gauge("redis_replica_partial_resync_accepted"),
        "total_commands_processed" => counter("redis_commands_processed_total"),
        "total_connections_received" => counter("redis_connections_received_total"),
        "total_eviction_exceeded_time" => counter("redis_eviction_exceeded_time_ms_total"),
        "used_memory_vm_total" => gauge("redis_memory_used_vm_total"),
        "used_memory_peak_time" => gauge("ringfort_memory_peak_time_seconds"),
        _ => return None,
    })
}

/// The metric mapping for numbered INFO fields with several values, such as `db0:keys=1,expires=0`.
pub struct Record {
    /// The name of a numbered INFO field without its number, such as `db` for `db0`.
    pub field: &'static str,
    pub labels: &'static [(&'static str, Label)],
    /// For each value in a multi-value INFO field: its name there, the Prometheus metric's name and
    /// type, and the divisor that converts its unit.
    pub values: &'static [(&'static str, &'static str, MetricKind, f64)],
}

/// The source of a Prometheus label's value for a numbered INFO field such as `db0`: the field
/// name, its number, or one of its values.
pub enum Label {
    Field,
    Number,
    Value(&'static str),
}

const PRIMARY_NAME: (&str, Label) = ("master_name", Label::Value("name"));
const PRIMARY_ADDRESS: (&str, Label) = ("master_address", Label::Value("address"));

#[rustfmt::skip]
pub const RECORDS: &[Record] = &[
    Record { field: "db", labels: &[("db", Label::Field)], values: &[
        ("keys", "redis_db_keys", Gauge, 1.0),
        ("expires", "redis_db_keys_expiring", Gauge, 1.0),
        ("avg_ttl", "redis_db_avg_ttl_seconds", Gauge, MILLIS),
    ] },
    Record {
        field: "slave",
        labels: &[("slave_ip", Label::Value("ip")), ("slave_port", Label::Value("port")), ("slave_state", Label::Value("state"))],
        values: &[
            ("offset", "redis_connected_slave_offset_bytes", Gauge, 1.0),
            ("lag", "redis_connected_slave_lag_seconds", Gauge, 1.0),
        ],
    },
    Record { field: "core", labels: &[("core", Label::Number)], values: &[
        ("claim_waits", "ringfort_core_claim_waits_total", Counter, 1.0),
        ("keys", "ringfort_core_keys", Gauge, 1.0),
        ("log_offset", "ringfort_core_log_offset_bytes", Gauge, 1.0),
    ] },
    Record { field: "whole_node_lock", labels: &[("cmd", Label::Value("command"))], values: &[
        ("count", "ringfort_whole_node_locks_total", Counter, 1.0),
    ] },
    Record { field: "mem_account", labels: &[("account", Label::Value("name")), ("counted", Label::Value("counted"))], values: &[
        ("bytes", "ringfort_memory_account_bytes", Gauge, 1.0),
    ] },
    Record { field: "snapshot_core", labels: &[("core", Label::Number)], values: &[
        ("keys", "ringfort_core_snapshot_keys", Gauge, 1.0),
        ("bytes", "ringfort_core_snapshot_bytes", Gauge, 1.0),
    ] },
    Record { field: "master", labels: &[PRIMARY_ADDRESS, PRIMARY_NAME], values: &[
        ("slaves", "redis_sentinel_master_slaves", Gauge, 1.0),
        ("sentinels", "redis_sentinel_master_sentinels", Gauge, 1.0),
    ] },
    Record { field: "master", labels: &[PRIMARY_ADDRESS, PRIMARY_NAME, ("master_status", Label::Value("status"))], values: &[
        ("status", "redis_sentinel_master_status", Gauge, 1.0),
    ] },
    Record { field: "watch", labels: &[PRIMARY_ADDRESS, PRIMARY_NAME], values: &[
        ("ok_slaves", "redis_sentinel_master_ok_slaves", Gauge, 1.0),
        ("ok_sentinels", "redis_sentinel_master_ok_sentinels", Gauge, 1.0),
        ("config_epoch", "redis_sentinel_master_config_epoch", Gauge, 1.0),
        ("quorum", "redis_sentinel_master_setting_ckquorum", Gauge, 1.0),
        ("down_after", "redis_sentinel_master_setting_down_after_milliseconds", Gauge, 1.0),
        ("failover_timeout", "redis_sentinel_master_setting_failover_timeout", Gauge, 1.0),
        ("parallel_syncs", "redis_sentinel_master_setting_parallel_syncs", Gauge, 1.0),
    ] },
    Record { field: "watch", labels: &[PRIMARY_NAME], values: &[
        ("has_quorum", "redis_sentinel_master_ckquorum_status", Gauge, 1.0),
    ] },
    Record { field: "proxy_node_", labels: &[("node", Label::Value("address"))], values: &[
        ("state", "ringfort_proxy_node_up", Gauge, 1.0),
        ("connections", "ringfort_proxy_node_connections", Gauge, 1.0),
        ("waiting", "ringfort_proxy_node_waiting_commands", Gauge, 1.0),
    ] },
];

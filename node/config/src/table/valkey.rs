//! Valkey-specific directives, so that Valkey configuration files load. A Valkey name for a Redis
//! directive is an alias in that directive's row instead.

use crate::directive::*;
use crate::setting::{SlotMetrics, Text, check};

directives! {
    /// Directives that Redis 7.2 does not have. `CONFIG GET *` omits them.
    pub struct Valkey in valkey {
        /// Use a second connection for a full sync with Valkey, which must enable this too.
        dual_channel_replication: bool = "dual-channel-replication-enabled", ValueSyntax::Own, HIDDEN, "no";
        /// Slow writers down to the rate of a lagging replica, instead of disconnecting it.
        repl_throttling_enabled: bool = "repl-throttling-enabled", ValueSyntax::Own, HIDDEN, "no";
        rdb_version_check: Text = "rdb-version-check", TEXT, HIDDEN | INERT, "strict";
        /// Disable expiry and eviction while a tool imports data; see CLIENT IMPORT-SOURCE.
        import_mode: bool = "import-mode", ValueSyntax::Own, HIDDEN, "no";
        extended_redis_compatibility: bool = "extended-redis-compatibility", ValueSyntax::Own, HIDDEN | INERT, "no";
        /// Reported by INFO, HELLO, CLUSTER SLOTS and CLUSTER SHARDS, for clients that prefer
        /// nearby replicas.
        availability_zone: Text = "availability-zone", checked_text(check::availability_zone), HIDDEN, "";
        hash_seed: Text = "hash-seed", TEXT, IMMUTABLE | HIDDEN | INERT, "";
        hide_user_data_from_log: bool = "hide-user-data-from-log", ValueSyntax::Own, HIDDEN | INERT, "yes";
        log_format: Text = "log-format", TEXT, HIDDEN | INERT, "legacy";
        log_timestamp_format: Text = "log-timestamp-format", TEXT, HIDDEN | INERT, "legacy";
        enable_debug_assert: bool = "enable-debug-assert", ValueSyntax::Own, IMMUTABLE | HIDDEN | INERT, "no";
        debug_context: Text = "debug-context", TEXT, HIDDEN | INERT, "";
        lua_enable_insecure_api: bool = "lua-enable-insecure-api" / "lua-enable-deprecated-api",
            ValueSyntax::Own, HIDDEN | INERT, "no";

        /// In bytes; -1 disables this [command log](monitoring.md#command-logs).
        commandlog_request_larger_than_bytes: i64 = "commandlog-request-larger-than", number(-1, LONG_MAX),
            HIDDEN, "1048576";
        commandlog_large_request_max_len: i64 = "commandlog-large-request-max-len", number(0, LONG_MAX),
            HIDDEN, "128";
        /// In bytes; -1 disables this command log.
        commandlog_reply_larger_than_bytes: i64 = "commandlog-reply-larger-than", number(-1, LONG_MAX),
            HIDDEN, "1048576";
        commandlog_large_reply_max_len: i64 = "commandlog-large-reply-max-len", number(0, LONG_MAX),
            HIDDEN, "128";

        io_threads_always_active: bool = "io-threads-always-active", ValueSyntax::Own, HIDDEN | INERT, "no";
        events_per_io_thread: u32 = "events-per-io-thread", number(0, INT_MAX), HIDDEN | INERT, "2";
        prefetch_batch_max_size: u32 = "prefetch-batch-max-size", number(0, 128), HIDDEN | INERT, "16";
        min_io_threads_avoid_copy_reply: u32 = "min-io-threads-avoid-copy-reply", number(0, INT_MAX),
            HIDDEN | INERT, "7";
        min_string_size_avoid_copy_reply: u32 = "min-string-size-avoid-copy-reply", number(0, INT_MAX),
            HIDDEN | INERT, "16384";
        min_string_size_avoid_copy_reply_threaded: u32 = "min-string-size-avoid-copy-reply-threaded",
            number(0, INT_MAX), HIDDEN | INERT, "65536";
        /// Shorter below 20 % CPU.
        active_defrag_cycle_us: u32 = "active-defrag-cycle-us", number(0, 100_000), HIDDEN, "500";

        /// The group of the Unix socket: a name in /etc/group, or a number.
        unixsocketgroup: Text = "unixsocketgroup", OPTIONAL_TEXT, IMMUTABLE | HIDDEN, "";
        mptcp: bool = "mptcp", ValueSyntax::Own, IMMUTABLE | HIDDEN | INERT, "no";
        repl_mptcp: bool = "repl-mptcp", ValueSyntax::Own, HIDDEN | INERT, "no";
        max_new_connections_per_cycle: u32 = "max-new-connections-per-cycle", number(1, 1000), HIDDEN | INERT, "10";
        max_new_tls_connections_per_cycle: u32 = "max-new-tls-connections-per-cycle", number(1, 1000),
            HIDDEN | INERT, "1";
        rdma_bind: Text = "rdma-bind", OPTIONAL_TEXT, HIDDEN | INERT, "";
        rdma_port: u16 = "rdma-port", number(0, 65535), HIDDEN | INERT, "0";
        rdma_rx_size_bytes: u32 = "rdma-rx-size", number(64 << 10, 16 << 20), IMMUTABLE | HIDDEN | INERT, "1048576";
        rdma_completion_vector: i32 = "rdma-completion-vector", number(-1, 1024), IMMUTABLE | HIDDEN | INERT, "-1";

        cluster_databases: u32 = "cluster-databases", number(1, INT_MAX), IMMUTABLE | HIDDEN, "1";
        cluster_blacklist_ttl_seconds: u32 = "cluster-blacklist-ttl", number(0, INT_MAX), HIDDEN | INERT, "60";
        cluster_config_save_behavior: Text = "cluster-config-save-behavior", TEXT, HIDDEN | INERT, "sync";
        cluster_manual_failover_timeout_ms: u32 = "cluster-manual-failover-timeout", number(1, INT_MAX),
            HIDDEN, "5000";
        cluster_message_gossip_perc: u32 = "cluster-message-gossip-perc", number(1, 100), HIDDEN | INERT, "10";
        /// `yes`, or any of `cpu` and `net`: collect [slot statistics](cluster.md#slot-statistics).
        /// Redis's `mem` has no effect.
        cluster_slot_stats_enabled: SlotMetrics = "cluster-slot-stats-enabled", ValueSyntax::Own,
            HIDDEN | MULTI, "no";
        cluster_slot_migration_log_max_len: i64 = "cluster-slot-migration-log-max-len", number(0, LONG_MAX),
            HIDDEN, "1000";
        slot_migration_max_failover_repl_bytes: i64 = "slot-migration-max-failover-repl-bytes",
            number(-1, LONG_MAX), HIDDEN | INERT, "0";
        cluster_announce_client_ipv4: Text = "cluster-announce-client-ipv4", checked_optional_text(check::ipv4),
            HIDDEN, "";
        cluster_announce_client_ipv6: Text = "cluster-announce-client-ipv6", checked_optional_text(check::ipv6),
            HIDDEN, "";
        cluster_announce_client_port: u16 = "cluster-announce-client-port", number(0, 65535), HIDDEN, "0";
        cluster_announce_client_tls_port: u16 = "cluster-announce-client-tls-port", number(0, 65535),
            HIDDEN, "0";
    }
}

//! Replication directives.

use crate::directive::*;
use crate::setting::{DisklessLoad, PropagationError, ProtectData, ReplicaOf, Secret, Text};

directives! {
    /// The directives for the primary to replicate from, the backlog, and replica behaviour.
    pub struct Replication in replication {
        replicaof: ReplicaOf = "replicaof" / "slaveof", ValueSyntax::Own, IMMUTABLE | MULTI, "";
        masterauth: Secret = "masterauth" / "primaryauth", OPTIONAL_TEXT, SENSITIVE, "";
        masteruser: Text = "masteruser" / "primaryuser", OPTIONAL_TEXT, SENSITIVE, "";
        replica_serve_stale_data: bool = "replica-serve-stale-data" / "slave-serve-stale-data", ValueSyntax::Own, 0,
            "yes";
        replica_read_only: bool = "replica-read-only" / "slave-read-only", ValueSyntax::Own, 0, "yes";
        replica_ignore_maxmemory: bool = "replica-ignore-maxmemory" / "slave-ignore-maxmemory", ValueSyntax::Own, 0,
            "yes";
        replica_lazy_flush: bool = "replica-lazy-flush" / "slave-lazy-flush", ValueSyntax::Own, INERT, "no";
        replica_ignore_disk_write_errors: bool = "replica-ignore-disk-write-errors", ValueSyntax::Own, 0, "no";
        replica_priority: u32 = "replica-priority" / "slave-priority", number(0, INT_MAX), 0, "100";
        replica_announced: bool = "replica-announced", ValueSyntax::Own, 0, "yes";
        replica_announce_ip: Text = "replica-announce-ip" / "slave-announce-ip", OPTIONAL_TEXT, 0, "";
        replica_announce_port: u16 = "replica-announce-port" / "slave-announce-port", number(0, 65535), 0, "0";
        min_replicas_to_write: u32 = "min-replicas-to-write" / "min-slaves-to-write", number(0, INT_MAX), 0,
            "0";
        min_replicas_max_lag_seconds: u32 = "min-replicas-max-lag" / "min-slaves-max-lag", number(0, INT_MAX),
            0, "10";
        /// Ringfort only. The number of Ringfort replicas that must have a write before it is
        /// acknowledged; see [Durability](durability.md). 0 replicates asynchronously.
        min_sync_replicas: u32 = "min-sync-replicas", number(0, 16), 0, "0";
        /// Ringfort only. The milliseconds that a reply waits for those replicas before it becomes
        /// an UNCOMMITTED error.
        min_sync_replicas_timeout_ms: u32 = "min-sync-replicas-timeout", number(100, INT_MAX), 0, "5000";
        /// Ringfort only. Whether a synchronous primary that may have been replaced still serves
        /// reads, which can be stale.
        quorum_allow_stale_reads: bool = "quorum-allow-stale-reads", ValueSyntax::Own, 0, "no";
        /// Ringfort only. Whether a synchronous primary without data and without a state file
        /// begins a new shard.
        quorum_allow_new_shard: bool = "quorum-allow-new-shard", ValueSyntax::Own, 0, "yes";
        /// Ringfort only. The file with the term and the members of synchronous replication.
        quorum_state_file: Text = "quorum-state-file", TEXT, IMMUTABLE, "quorum.conf";
        repl_backlog_size_bytes: i64 = "repl-backlog-size", memory(1, LONG_MAX), 0, "1mb";
        /// Seconds without replicas after which the backlog is freed; 0 keeps it forever.
        repl_backlog_ttl_seconds: i64 = "repl-backlog-ttl", number(0, LONG_MAX), 0, "3600";
        repl_timeout_seconds: u32 = "repl-timeout", number(1, INT_MAX), 0, "60";
        repl_ping_replica_period_seconds: u32 = "repl-ping-replica-period" / "repl-ping-slave-period",
            number(1, INT_MAX), 0, "10";
        repl_disable_tcp_nodelay: bool = "repl-disable-tcp-nodelay", ValueSyntax::Own, 0, "no";
        repl_diskless_sync: bool = "repl-diskless-sync", ValueSyntax::Own, 0, "yes";
        repl_diskless_sync_delay_seconds: u32 = "repl-diskless-sync-delay", number(0, INT_MAX), 0, "5";
        repl_diskless_sync_max_replicas: u32 = "repl-diskless-sync-max-replicas", number(0, INT_MAX), 0, "0";
        /// `flushdb` and `flush-before-load` are read as `on-empty-db`.
        repl_diskless_load: DisklessLoad = "repl-diskless-load", ValueSyntax::Own, DENY_LOADING, "disabled";
        /// Ringfort only. Between Ringfort nodes, send the log together with the snapshot, and
        /// resume a full sync after a disconnect.
        repl_interleaved_sync: bool = "repl-interleaved-sync", ValueSyntax::Own, 0, "yes";
        /// Ringfort only. Whether hash field TTLs are sent inside EVAL while a replica may
        /// [lack them](commands.md#newer-commands-on-older-replicas). All replicas then need EVAL.
        repl_guard_field_ttls: bool = "repl-guard-field-ttls", ValueSyntax::Own, 0, "yes";
        /// Ringfort only. Whether a replica refuses the full sync of a primary that has
        /// [restarted with less data](replication.md#a-primary-that-restarts-without-its-data).
        repl_protect_data: ProtectData = "repl-protect-data", ValueSyntax::Own, 0, "auto";
        /// Use a second connection for a full sync with Redis 8.
        repl_rdb_channel: bool = "repl-rdb-channel", ValueSyntax::Own, HIDDEN, "yes";
        /// The memory in which a replica buffers the log during a full sync; the rest goes to a
        /// temporary file. It also bounds what a [stalled replica](replication.md#lagging-replicas)
        /// receives. 0 selects 32 MiB.
        replica_full_sync_buffer_limit_bytes: i64 = "replica-full-sync-buffer-limit", memory(0, LONG_MAX),
            HIDDEN, "0";
        /// The action to take when a command from the primary or the AOF fails; see
        /// [Replication](replication.md#replication-errors).
        propagation_error_behavior: PropagationError = "propagation-error-behavior", ValueSyntax::Own, 0, "ignore";
    }
}

impl Replication {
    /// Returns `repl-timeout` in milliseconds.
    pub fn timeout_ms(&self) -> u64 {
        u64::from(self.repl_timeout_seconds) * 1000
    }
}

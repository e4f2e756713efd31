//! Directives of Redis releases before and after 7.2, so that their configuration files load.
//!
//! A directive may be inert only if ignoring it neither loses data nor widens access. Any other
//! directive that is not implemented stays out of the table, so that it stops the startup.

use crate::directive::*;

directives! {
    /// Directives that neither Redis 7.2 nor Valkey has. `CONFIG GET *` omits them.
    pub struct Redis in redis {
        /// The number of arguments that an entry of a command log keeps.
        slowlog_entry_max_argc: u32 = "slowlog-entry-max-argc", number(2, INT_MAX), HIDDEN, "32";
        /// The bytes of each argument that an entry of a command log keeps.
        slowlog_entry_max_string_bytes: i64 = "slowlog-entry-max-string-len", memory(1, LONG_MAX),
            HIDDEN, "128";
        /// The seconds for which XADD IDMP remembers a message. A stream adopts this and the next
        /// value at its first such message, unless XCFGSET has set others.
        stream_idmp_duration_seconds: u32 = "stream-idmp-duration", number(1, 86_400), HIDDEN, "100";
        /// The messages that XADD IDMP remembers per producer.
        stream_idmp_maxsize: u32 = "stream-idmp-maxsize", number(1, 10_000), HIDDEN, "100";

        gopher_enabled: bool = "gopher-enabled", ValueSyntax::Own, HIDDEN | INERT, "no";
        lookahead: u32 = "lookahead", number(1, INT_MAX), HIDDEN | INERT, "16";
        key_memory_histograms: bool = "key-memory-histograms", ValueSyntax::Own, HIDDEN | INERT, "no";
        lazyexpire_nested_arbitrary_keys: bool = "lazyexpire-nested-arbitrary-keys", ValueSyntax::Own,
            HIDDEN | INERT, "yes";
        aof_load_broken: bool = "aof-load-broken", ValueSyntax::Own, HIDDEN | INERT, "no";
        aof_load_broken_max_bytes: i64 = "aof-load-broken-max-size", memory(0, LONG_MAX),
            HIDDEN | INERT, "4096";
        aof_load_corrupt_tail_max_bytes: i64 = "aof-load-corrupt-tail-max-size", number(0, LONG_MAX),
            HIDDEN | INERT, "0";

        array_slice_size: u32 = "array-slice-size", number(256, 65_536), HIDDEN | INERT, "4096";
        array_sparse_kmax: u32 = "array-sparse-kmax", number(0, 256), HIDDEN | INERT, "10";
        array_sparse_kmin: u32 = "array-sparse-kmin", number(0, 256), HIDDEN | INERT, "5";
        vset_force_single_threaded_execution: bool = "vset-force-single-threaded-execution",
            ValueSyntax::Own, HIDDEN | INERT, "no";

        cluster_compatibility_sample_ratio: u32 = "cluster-compatibility-sample-ratio", number(0, 100),
            HIDDEN | INERT, "0";
        cluster_slot_migration_handoff_max_lag_bytes: i64 = "cluster-slot-migration-handoff-max-lag-bytes",
            memory(0, LONG_MAX), HIDDEN | INERT, "1mb";
        cluster_slot_migration_write_pause_timeout_ms: i64 = "cluster-slot-migration-write-pause-timeout",
            number(0, LONG_MAX), HIDDEN | INERT, "10000";
        cluster_slot_migration_sync_buffer_drain_timeout_ms: i64 =
            "cluster-slot-migration-sync-buffer-drain-timeout", number(0, LONG_MAX), HIDDEN | INERT, "60000";
        cluster_slot_migration_max_archived_tasks: u32 = "cluster-slot-migration-max-archived-tasks",
            number(1, INT_MAX), HIDDEN | INERT, "32";
    }
}

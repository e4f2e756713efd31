//! Persistence directives.

use crate::directive::*;
use crate::setting::{
    AppendFsync, Directory, RdbCompat, SanitizeDumpPayload, SavePoints, Text, check,
};

directives! {
    /// The directives for RDB snapshots and the AOF.
    pub struct Persistence in persistence {
        dir: Directory = "dir", ValueSyntax::Own, PROTECTED | DENY_LOADING, ".";
        /// Lines add up, also across files.
        save: SavePoints = "save", ValueSyntax::Own, MULTI, "3600 1 300 100 60 10000";
        dbfilename: Text = "dbfilename", checked_text(check::db_filename), PROTECTED, "dump.rdb";
        /// Valkey's `lzf`, `lz4` and `zstd` are read as `yes`, which uses LZF.
        rdbcompression: bool = "rdbcompression", ValueSyntax::Own, 0, "yes";
        rdbchecksum: bool = "rdbchecksum", ValueSyntax::Own, IMMUTABLE, "yes";
        /// Ringfort only. The oldest server that must be able to read the node's RDB files, full
        /// syncs and DUMP payloads. `auto`: Redis 7.0, unless the data needs
        /// [a newer version](persistence.md#rdb-versions). `9`: Redis 5 and 6. `12`: Redis 7.4.
        /// `14`: Redis 8.8.
        rdb_compat: RdbCompat = "rdb-compat", ValueSyntax::Own, 0, "auto";
        rdb_del_sync_files: bool = "rdb-del-sync-files", ValueSyntax::Own, INERT, "no";
        rdb_save_incremental_fsync: bool = "rdb-save-incremental-fsync", ValueSyntax::Own, INERT, "yes";
        rdb_key_save_delay: i32 = "rdb-key-save-delay", number(INT_MIN, INT_MAX), HIDDEN, "0";
        key_load_delay: i32 = "key-load-delay", number(INT_MIN, INT_MAX), HIDDEN, "0";
        loading_process_events_interval_bytes: i64 = "loading-process-events-interval-bytes",
            number(1024, INT_MAX), HIDDEN | INERT, "2097152";
        stop_writes_on_bgsave_error: bool = "stop-writes-on-bgsave-error", ValueSyntax::Own, 0, "yes";
        sanitize_dump_payload: SanitizeDumpPayload = "sanitize-dump-payload", ValueSyntax::Own, INERT, "no";
        appendonly: bool = "appendonly", ValueSyntax::Own, DENY_LOADING, "no";
        appendfsync: AppendFsync = "appendfsync", ValueSyntax::Own, 0, "everysec";
        appendfilename: Text = "appendfilename", checked_text(check::append_filename), IMMUTABLE,
            "appendonly.aof";
        appenddirname: Text = "appenddirname", checked_text(check::append_dirname), IMMUTABLE,
            "appendonlydir";
        no_appendfsync_on_rewrite: bool = "no-appendfsync-on-rewrite", ValueSyntax::Own, 0, "no";
        auto_aof_rewrite_percentage: u32 = "auto-aof-rewrite-percentage", number(0, INT_MAX), 0, "100";
        auto_aof_rewrite_min_size_bytes: i64 = "auto-aof-rewrite-min-size", memory(0, LONG_MAX), 0, "64mb";
        aof_load_truncated: bool = "aof-load-truncated", ValueSyntax::Own, 0, "yes";
        aof_use_rdb_preamble: bool = "aof-use-rdb-preamble", ValueSyntax::Own, 0, "yes";
        aof_timestamp_enabled: bool = "aof-timestamp-enabled", ValueSyntax::Own, 0, "no";
        aof_rewrite_incremental_fsync: bool = "aof-rewrite-incremental-fsync", ValueSyntax::Own, INERT, "yes";
        aof_disable_auto_gc: bool = "aof-disable-auto-gc", ValueSyntax::Own, HIDDEN, "no";
    }
}

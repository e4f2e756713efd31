//! The parts of log messages that other programs match, and that therefore have the wording of
//! Redis or Valkey. Changing one breaks the program that its comment names. The `.tcl` files are
//! those of Valkey's test suite.
//!
//! Add a text only if a tool matches it. Write any other message in the project's own words, where
//! it is logged. Sentinel's events, such as `+sdown`, belong to its protocol and are not listed.

// Startup and shutdown

/// Testcontainers, embedded-redis, npm's redis-server, and Valkey's `support/server.tcl`.
pub const READY: &str = "Ready to accept connections";

/// Valkey's `support/server.tcl`, which expects a space before it and [`INITIALIZED`] later.
pub const PID: &str = "PID:";

/// Valkey's `support/server.tcl`.
pub const INITIALIZED: &str = "Server initialized";

/// Valkey's `support/server.tcl`, which then tries another port.
pub const LISTEN_FAILED: &str = "Failed listening on port";

/// npm's redis-server, which reports an invalid port.
pub const NO_LISTENERS: &str = "Configured to not listen anywhere";

/// npm's redis-server, which also matches the number and "because of OS error" after it.
pub const OPEN_FILES_REFUSED: &str = "Server can't set maximum open files to";

/// embedded-redis, which waits for it when it starts a sentinel.
pub const SENTINEL_ID: &str = "Sentinel ID is";

/// Valkey's `unit/shutdown.tcl` and `integration/shutdown.tcl`.
pub const SHUTDOWN_ABORTED: &str = "Shutdown manually aborted.";

/// Valkey's `integration/shutdown.tcl`.
pub const SHUTDOWN_FAILED: &str =
    "Errors trying to shut down the server. Check the logs for more information.";

/// Valkey's `unit/shutdown.tcl` and `integration/shutdown.tcl`.
pub const SHUTDOWN_NEEDS_AOF: &str = "Writing initial AOF, can't exit.";

/// Valkey's `unit/shutdown.tcl`.
pub const SHUTDOWN_SAVE_FAILED: &str = "Error trying to save the DB, can't exit";

/// Valkey's `integration/shutdown.tcl`.
pub const LAGGING_REPLICA: &str = "Lagging replica";

/// Valkey's `integration/shutdown.tcl`, with "N of M" before it.
pub const REPLICAS_IN_SYNC: &str = "replicas are in sync when shutting down.";

/// Valkey's `unit/shutdown.tcl` and `integration/shutdown.tcl`.
pub const EXITING: &str = "is now ready to exit, bye bye...";

/// Valkey's `support/util.tcl` and `instances.tcl`.
pub const BUG_REPORT_START: &str = "BUG REPORT START: Cut & paste starting from here";

/// Valkey's `integration/logging.tcl`.
pub const CRASHED: &str = "crashed by signal";

// Scripts

/// Valkey's `integration/aof.tcl`.
pub const SLOW_SCRIPT: &str = "Slow script detected";

// Persistence

/// Valkey's `integration/rdb.tcl`, which expects it in the last line.
pub const LOAD_FAILED: &str = "Fatal error loading the DB, check server logs. Exiting.";

/// Valkey's `integration/dual-channel-replication.tcl`.
pub const RDB_LOADED: &str = "Done loading RDB";

/// Valkey's `integration/corrupt-dump.tcl`.
pub const EMPTY_KEY: &str = "rdbLoadObject skipping empty key";

/// Valkey's `integration/corrupt-dump.tcl`.
pub const EMPTY_KEYS_SKIPPED: &str = "empty keys skipped";

/// Valkey's `integration/aof.tcl`.
pub const AOF_DAMAGED: &str = "Bad file format reading the append only file";

/// Valkey's `integration/aof.tcl`.
pub const AOF_TRUNCATED: &str = "Unexpected end of file reading the append only file";

/// Valkey's `unit/multi.tcl`.
pub const AOF_REWRITE_SCHEDULED: &str =
    "AOF was enabled. An AOF background was scheduled to start when possible.";

/// Valkey's `unit/aofrw.tcl`.
pub const AOF_REWRITE_CANCELLING: &str = "Killing running AOF rewrite child";

/// Testcontainers setups that wait for a cluster, such as Playtika's.
pub const AOF_REWRITE_FINISHED: &str = "Background AOF rewrite finished successfully";

/// Valkey's `integration/aof-multi-part.tcl`.
pub const MANIFEST_EMPTY: &str = "Found an empty AOF manifest";

/// Valkey's `integration/aof-multi-part.tcl`.
pub const MANIFEST_LONG_LINE: &str = "The AOF manifest file contains too long line";

/// Valkey's `integration/aof-multi-part.tcl`.
pub const MANIFEST_INVALID: &str = "Invalid AOF manifest file format";

/// Valkey's `integration/aof-multi-part.tcl`.
pub const MANIFEST_UNKNOWN_TYPE: &str = "Unknown AOF file type";

/// Valkey's `integration/aof-multi-part.tcl`.
pub const MANIFEST_SECOND_BASE: &str = "Found duplicate base file information";

/// Valkey's `integration/aof-multi-part.tcl`.
pub const MANIFEST_OUT_OF_ORDER: &str = "Found a non-monotonic sequence number";

// Replication

/// Valkey's `integration/replication.tcl`.
pub const FULL_SYNC_LOADING: &str = "MASTER <-> REPLICA sync: Loading DB in memory";

/// Testcontainers setups that wait for a replica, and Valkey's `integration/replication.tcl`.
pub const FULL_SYNC_FINISHED: &str = "MASTER <-> REPLICA sync: Finished with success";

/// Valkey's `integration/replication.tcl`.
pub const PARTIAL_RESYNC: &str = "Successful partial resynchronization with master.";

/// Valkey's `integration/replication.tcl`, which asserts its absence.
pub const PRIMARY_LOST: &str = "Connection with master lost.";

/// Valkey's `integration/dual-channel-replication.tcl`, with "for lack of backlog" later.
pub const PARTIAL_RESYNC_REFUSED: &str = "Unable to partial resync with replica";

/// Valkey's `integration/replication.tcl`, with "(full sync)" after it.
pub const REPLICA_TIMED_OUT: &str = "Disconnecting timedout replica";

/// Valkey's `integration/replication-4.tcl`.
pub const CRITICAL: &str = "== CRITICAL ==";

/// Valkey's `integration/failover.tcl`.
pub const FAILOVER_FORCED: &str = "time out exceeded, failing over.";

/// Valkey's `integration/failover.tcl`.
pub const FAILOVER_REJECTED: &str = "Failover target rejected psync request";

// Cluster

/// Testcontainers setups and the tests of redis-rs, with ": ok" after it.
pub const CLUSTER_STATE: &str = "Cluster state changed";

/// Valkey's `unit/cluster/failover.tcl`, which also matches the rank after it.
pub const ELECTION_DELAYED: &str = "Start of election delayed for";

/// Valkey's `unit/pause.tcl`.
pub const MANUAL_FAILOVER_REQUESTED: &str = "Manual failover requested by replica";

/// Valkey's `unit/cluster/manual-failover.tcl`.
pub const MANUAL_FAILOVER_TIMED_OUT: &str = "Manual failover timed out.";

//! Limits on clients.

use crate::directive::*;
use crate::setting::{ClientMemory, OutputLimits, RedisVersion};

directives! {
    /// Limits on the number of clients, their idle time and their memory.
    pub struct Clients in clients {
        maxclients: u32 = "maxclients", number(1, UINT_MAX), 0, "10000";
        /// Disconnect a client that is idle for this many seconds; 0 disables the timeout.
        timeout_seconds: u32 = "timeout", number(0, INT_MAX), 0, "0";
        client_query_buffer_limit_bytes: i64 = "client-query-buffer-limit", memory(1 << 20, LONG_MAX), 0, "1gb";
        client_output_buffer_limit: OutputLimits = "client-output-buffer-limit", ValueSyntax::Own, MULTI,
            "normal 0 0 0 replica 256mb 64mb 60 pubsub 32mb 8mb 60";
        proto_max_bulk_len_bytes: i64 = "proto-max-bulk-len", memory(1 << 20, LONG_MAX), 0, "512mb";
        maxmemory_clients: ClientMemory = "maxmemory-clients", ValueSyntax::Own, 0, "0";
        tracking_table_max_keys: i64 = "tracking-table-max-keys", number(0, LONG_MAX), 0, "1000000";
        busy_reply_threshold_ms: i64 = "busy-reply-threshold" / "lua-time-limit", number(0, LONG_MAX), 0, "5000";
        /// Ringfort only. The milliseconds for which a script that has not written may
        /// [delay a change of role](long-commands.md#conflicts-with-the-nodes-own-work).
        read_conflict_timeout_ms: i64 = "read-conflict-timeout", number(0, LONG_MAX), 0, "1000";
        /// Ringfort only. The Redis version that [clients are told](commands.md#the-reported-version).
        reported_redis_version: RedisVersion = "reported-redis-version", ValueSyntax::Own, IMMUTABLE, "7.4.0";
    }
}

//! Directives for the memory limit, eviction and freeing memory.

use crate::directive::*;
use crate::setting::{EvictionPolicy, MaxMemory};

directives! {
    /// The directives for eviction, expiry, lazy freeing and defragmentation.
    pub struct Memory in memory {
        /// The limit for the whole node; 0 means no limit. Either bytes or a percentage, such as
        /// `75%`, of the container's memory limit or else the machine's RAM.
        maxmemory: MaxMemory = "maxmemory", memory(0, ULONG_MAX), 0, "0";
        /// Includes Redis 8's `allkeys-lrm` and `volatile-lrm`, for which only writes count.
        maxmemory_policy: EvictionPolicy = "maxmemory-policy", ValueSyntax::Own, 0, "noeviction";
        maxmemory_samples: u32 = "maxmemory-samples", number(1, INT_MAX), 0, "5";
        maxmemory_eviction_tenacity: u32 = "maxmemory-eviction-tenacity", number(0, 100), 0, "10";
        lfu_log_factor: u32 = "lfu-log-factor", number(0, INT_MAX), 0, "10";
        /// The idle minutes after which an LFU counter is decremented by one; 0 disables decay.
        lfu_decay_time_minutes: u32 = "lfu-decay-time", number(0, INT_MAX), 0, "1";
        /// From 1 to 10.
        active_expire_effort: u32 = "active-expire-effort", number(1, 10), INERT, "1";
        lazyfree_lazy_eviction: bool = "lazyfree-lazy-eviction", ValueSyntax::Own, 0, "no";
        lazyfree_lazy_expire: bool = "lazyfree-lazy-expire", ValueSyntax::Own, 0, "no";
        lazyfree_lazy_server_del: bool = "lazyfree-lazy-server-del", ValueSyntax::Own, INERT, "no";
        /// No effect: DEL always frees a large value in steps.
        lazyfree_lazy_user_del: bool = "lazyfree-lazy-user-del", ValueSyntax::Own, 0, "no";
        lazyfree_lazy_user_flush: bool = "lazyfree-lazy-user-flush", ValueSyntax::Own, 0, "no";
        activerehashing: bool = "activerehashing", ValueSyntax::Own, INERT, "yes";
        /// Move values out of sparsely used pages. Off by default in Redis.
        activedefrag: bool = "activedefrag", ValueSyntax::Own, 0, "yes";
        /// The minimum wasted bytes at which defragmentation starts. Redis's default is 100mb.
        active_defrag_ignore_bytes: i64 = "active-defrag-ignore-bytes", memory(1, LONG_MAX), 0, "6mb";
        /// The percentage of each worker's time used for defragmentation at the lower threshold.
        active_defrag_cycle_min: u32 = "active-defrag-cycle-min", number(1, 99), 0, "1";
        /// The percentage used at the upper threshold, and while fragmentation pushes the node over
        /// `maxmemory`. [Far above it](memory.md#fragmentation), more is used.
        active_defrag_cycle_max: u32 = "active-defrag-cycle-max", number(1, 99), 0, "25";
        /// The wasted memory, as a percentage of allocated memory, at which defragmentation starts.
        active_defrag_threshold_lower: u32 = "active-defrag-threshold-lower", number(0, 1000), 0, "10";
        active_defrag_threshold_upper: u32 = "active-defrag-threshold-upper", number(0, 1000), 0, "100";
        active_defrag_max_scan_fields: i64 = "active-defrag-max-scan-fields", number(1, LONG_MAX), INERT, "1000";
        jemalloc_bg_thread: bool = "jemalloc-bg-thread", ValueSyntax::Own, INERT, "yes";
    }
}

//! Memory: how much, what goes when it is full, how it is given back.

use crate::config::directive::*;
use crate::config::setting::{EvictionPolicy, MaxMemory};

directives! {
    /// Eviction, expiry, lazy freeing, defragmentation.
    pub struct Memory in memory {
        /// For the whole node; zero is no limit. Bytes, or a percentage of the container's memory limit or
        /// else the machine's RAM, as in `75%`.
        maxmemory: MaxMemory = "maxmemory", memory(0, ULONG_MAX), 0, "0";
        maxmemory_policy: EvictionPolicy = "maxmemory-policy", Kind::Own, 0, "noeviction";
        maxmemory_samples: u32 = "maxmemory-samples", number(1, INT_MAX), 0, "5";
        maxmemory_eviction_tenacity: u32 = "maxmemory-eviction-tenacity", number(0, 100), 0, "10";
        lfu_log_factor: u32 = "lfu-log-factor", number(0, INT_MAX), 0, "10";
        /// Minutes after which a counter falls by one; zero at every look.
        lfu_decay_time_minutes: u32 = "lfu-decay-time", number(0, INT_MAX), 0, "1";
        /// From 1 to 10.
        active_expire_effort: u32 = "active-expire-effort", number(1, 10), INERT, "1";
        lazyfree_lazy_eviction: bool = "lazyfree-lazy-eviction", Kind::Own, 0, "no";
        lazyfree_lazy_expire: bool = "lazyfree-lazy-expire", Kind::Own, 0, "no";
        lazyfree_lazy_server_del: bool = "lazyfree-lazy-server-del", Kind::Own, INERT, "no";
        lazyfree_lazy_user_del: bool = "lazyfree-lazy-user-del", Kind::Own, 0, "no";
        lazyfree_lazy_user_flush: bool = "lazyfree-lazy-user-flush", Kind::Own, 0, "no";
        activerehashing: bool = "activerehashing", Kind::Own, INERT, "yes";
        /// Moves values out of sparse memory. Off by default in Redis.
        activedefrag: bool = "activedefrag", Kind::Own, 0, "yes";
        /// Less waste than this is ignored. 100mb by default in Redis.
        active_defrag_ignore_bytes: i64 = "active-defrag-ignore-bytes", memory(1, LONG_MAX), 0, "6mb";
        /// Percent of each worker's time, at the lower threshold.
        active_defrag_cycle_min: u32 = "active-defrag-cycle-min", number(1, 99), 0, "1";
        /// The same at the upper threshold, and while waste takes a node over `maxmemory`.
        active_defrag_cycle_max: u32 = "active-defrag-cycle-max", number(1, 99), 0, "25";
        /// Waste in percent of the allocated memory at which defragmentation starts.
        active_defrag_threshold_lower: u32 = "active-defrag-threshold-lower", number(0, 1000), 0, "10";
        active_defrag_threshold_upper: u32 = "active-defrag-threshold-upper", number(0, 1000), 0, "100";
        active_defrag_max_scan_fields: i64 = "active-defrag-max-scan-fields", number(1, LONG_MAX), INERT, "1000";
        jemalloc_bg_thread: bool = "jemalloc-bg-thread", Kind::Own, INERT, "yes";
    }
}

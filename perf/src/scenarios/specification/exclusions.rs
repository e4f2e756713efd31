//! The workloads of the specification that are left out by name, and why.

/// Each reason, with the parts of the names that it applies to.
const EXCLUSIONS: &[(&str, &[&str])] = &[
    ("They time snapshots, loads or full syncs, not commands", &["bgsave", "debug-reload", "rdb-"]),
    ("They need Redis 8's arrays, hash templates or HIMPORT", &["array-ar", "template", "himport"]),
    (
        "They need a memtier_benchmark that follows ZSCAN's cursor",
        &["zscan-incremental", "zscan-count-10-incremental", "zscan-count-1000-incremental"],
    ),
    (
        "They fail with this memtier_benchmark on every server",
        &["512B-values-with-expiration-pipeline-10-400_conns", "session-caching-json"],
    ),
    ("They send at a fixed rate, to measure latency", &["rate-limited"]),
    (
        "Their data cannot be scaled down by the number of keys",
        &["2keys-zset-2M", "1M-entities-300-features", "30Kx4K", "1Billion", "800M"],
    ),
];

pub fn reason_for(name: &str) -> Option<&'static str> {
    let applies = |parts: &[&str]| parts.iter().any(|part| name.contains(part));
    EXCLUSIONS.iter().find(|(_, parts)| applies(parts)).map(|(reason, _)| *reason)
}

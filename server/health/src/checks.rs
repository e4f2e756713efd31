//! The checks that need only one process's own view.

use ringfort_resp::slot::SLOTS;

use crate::info::{Info, ProcessKind, attribute};
use crate::problem::{Check, Problem, Severity};

/// The directives of a node that the checks read.
pub const DIRECTIVES: [&str; 3] = ["save", "stop-writes-on-bgsave-error", "min-replicas-to-write"];

/// A resource is nearly used up from this percentage of its limit.
const NEAR_PERCENT: u64 = 90;

/// A full node hovers just below `maxmemory`, because refused clients free their buffers.
const FULL_PERCENT: u64 = 99;

/// The replica of a full cache is a little over its limit, because it leaves eviction to its primary.
const REPLICA_PERCENT_MAX: u64 = 110;

/// A tier is full well before its file is, because it needs free segments for compaction.
const TIER_NEAR_PERCENT: u64 = 70;

/// Replicas acknowledge every second.
const SILENT_REPLICA_S: u64 = 10;

/// A replica lags if it lacks this much, and more than the primary receives in [`SILENT_REPLICA_S`].
const LAG_BYTES_MIN: u64 = 64 << 20;

const CERTIFICATE_DAYS_MIN: i64 = 14;

/// Returns the problems of a process.
///
/// Besides all sections of INFO, `info` should have a node's [`DIRECTIVES`], the fields of its
/// CLUSTER INFO, and a sentinel's `watch` records. A check whose fields are missing finds nothing.
pub fn problems(info: &Info) -> Vec<Problem> {
    let mut found = Vec::new();
    found.extend(clients(info));
    found.extend(certificates(info));
    match info.kind() {
        ProcessKind::Sentinel => found.extend(of_sentinel(info)),
        ProcessKind::Proxy => found.extend(of_proxy(info)),
        ProcessKind::Primary | ProcessKind::Replica => found.extend(of_node(info)),
    }
    found
}

fn of_node(info: &Info) -> Vec<Problem> {
    let checks = [
        loading,
        busy_script,
        maxmemory,
        system_memory,
        snapshot,
        append_only_file,
        tier,
        pause,
        restart,
        good_replicas,
        link,
        discarded_writes,
        quorum,
        cluster,
    ];
    let mut found: Vec<Problem> = checks.iter().filter_map(|check| check(info)).collect();
    found.extend(info.records("slave").filter_map(|replica| lag(info, replica)));
    found.extend(info.records("quorum_member").filter_map(missing_member));
    found
}

fn is_primary(info: &Info) -> bool {
    info.kind() == ProcessKind::Primary
}

/// The severity of a state that stops a primary's writes. On a replica, it would do so after a
/// failover.
fn severity_by_role(info: &Info) -> Severity {
    if is_primary(info) { Severity::Outage } else { Severity::Risk }
}

/// Returns 0 if there is no limit.
fn percent(used: u64, limit: u64) -> u64 {
    used.saturating_mul(100).checked_div(limit).unwrap_or(0)
}

fn text_in<'a>(record: &'a str, name: &str) -> &'a str {
    attribute(record, name).unwrap_or_default()
}

fn number_in(record: &str, name: &str) -> u64 {
    text_in(record, name).parse().unwrap_or(0)
}

fn clients(info: &Info) -> Option<Problem> {
    let limit = info.number("maxclients");
    let used = info.number("connected_clients");
    let is_near = percent(used, limit) >= NEAR_PERCENT;
    is_near.then(|| Check::TooManyClients.risk(format!("has {used} of at most {limit} clients")))
}

fn certificates(info: &Info) -> impl Iterator<Item = Problem> {
    const DAY_S: i64 = 24 * 3600;
    ["server", "client", "ca"].into_iter().filter_map(|kind| {
        if info.field(&format!("tls_{kind}_cert_serial"))? == "none" {
            return None;
        }
        let left = info.field(&format!("tls_{kind}_cert_expires_in_seconds"))?;
        let left_s: i64 = left.parse().ok()?;
        if left_s <= 0 {
            return Some(Check::Certificate.outage(format!("has an expired {kind} certificate")));
        }
        let days = left_s / DAY_S;
        let text = format!("has a {kind} certificate that expires within {} days", days + 1);
        (days < CERTIFICATE_DAYS_MIN).then(|| Check::Certificate.risk(text))
    })
}

fn loading(info: &Info) -> Option<Problem> {
    let text = "is loading its data, and answers LOADING";
    info.has("loading", "1").then(|| Check::Loading.problem(severity_by_role(info), text))
}

fn busy_script(info: &Info) -> Option<Problem> {
    let text = "runs a long script, and answers BUSY";
    info.has("script_busy", "1").then(|| Check::BusyScript.outage(text))
}

/// Whether the node has a key that its policy may evict.
fn can_evict(info: &Info) -> bool {
    /// Redis reports for how long it has been over its limit.
    const EVICTION_MS_MAX: u64 = 5000;
    let victims = match info.field("maxmemory_policy") {
        Some(policy) if policy.starts_with("allkeys") => "keys",
        Some(policy) if policy.starts_with("volatile") => "expires",
        _ => return false,
    };
    info.records("db").any(|database| number_in(database, victims) > 0)
        && info.number("current_eviction_exceeded_time") <= EVICTION_MS_MAX
}

/// Whether the node's tier makes room for writes, so that its policy does not apply.
fn can_demote(info: &Info) -> bool {
    /// The share of `maxmemory` from which the node applies its policy.
    const UNMOVABLE_PERCENT_MAX: u64 = 75;
    let has_room = info.has("tier_status", "ok") || info.has("tier_status", "busy");
    let parts = ["key", "small", "large", "document"];
    let values = parts.map(|part| info.number(&format!("tier_unmovable_{part}_bytes")));
    let indexes = info.records("mem_account").find(|account| text_in(account, "name") == "indexes");
    let index_bytes = indexes.map_or(0, |account| number_in(account, "bytes"));
    let unmovable_bytes = values.into_iter().fold(index_bytes, u64::saturating_add);
    has_room && percent(unmovable_bytes, info.number("maxmemory")) < UNMOVABLE_PERCENT_MAX
}

fn maxmemory(info: &Info) -> Option<Problem> {
    let policy = info.field("maxmemory_policy")?;
    let used = percent(info.counted_memory_bytes(), info.number("maxmemory"));
    // A tier keeps the memory full on purpose.
    if can_demote(info) {
        return None;
    }
    if !is_primary(info) {
        let text = "exceeds its maxmemory, so it would evict keys or refuse writes as a primary";
        return (used >= REPLICA_PERCENT_MAX).then(|| Check::SmallReplica.risk(text));
    }
    if can_evict(info) {
        return None;
    }
    let state = format!("uses {used} % of maxmemory, and has nothing to evict with {policy}");
    match used {
        FULL_PERCENT.. => {
            Some(Check::OutOfMemory.outage(format!("refuses writes (OOM): it {state}")))
        }
        NEAR_PERCENT.. => Some(Check::OutOfMemory.risk(state)),
        _ => None,
    }
}

fn system_memory(info: &Info) -> Option<Problem> {
    let limit = match info.number("container_memory_limit") {
        0 => info.number("total_system_memory"),
        bytes => bytes,
    };
    let used = percent(info.number("used_memory_rss"), limit);
    let text = format!("uses {used} % of the available memory, so the kernel may kill it");
    (used >= NEAR_PERCENT).then(|| Check::LowMemory.risk(text))
}

fn snapshot(info: &Info) -> Option<Problem> {
    if !info.has("rdb_last_bgsave_status", "err") {
        return None;
    }
    let continues = info.has("save", "") || info.has("stop-writes-on-bgsave-error", "no");
    Some(match is_primary(info) && !continues {
        true => Check::SaveFailed.outage("refuses writes (MISCONF): it cannot save its snapshot"),
        false => Check::SaveFailed.risk("cannot save its snapshot"),
    })
}

fn append_only_file(info: &Info) -> Option<Problem> {
    if !info.has("aof_enabled", "1") {
        return None;
    }
    if info.has("aof_last_write_status", "err") {
        let text = "refuses writes (MISCONF): it cannot write its AOF";
        return Some(Check::AofFailed.problem(severity_by_role(info), text));
    }
    let has_failed = info.has("aof_last_bgrewrite_status", "err");
    has_failed.then(|| Check::AofFailed.risk("cannot rewrite its AOF"))
}

fn tier(info: &Info) -> Option<Problem> {
    let status = info.field("tier_status")?;
    if status == "failing" {
        return Some(Check::TierFailed.problem(severity_by_role(info), "cannot write to its tier"));
    }
    let used = percent(info.number("tier_live_bytes"), info.number("tier_size_bytes"));
    let is_near = used >= TIER_NEAR_PERCENT || status == "full";
    let text = format!("has filled {used} % of its tier, and cannot evict");
    (is_near && !can_evict(info)).then(|| Check::TierFull.risk(text))
}

/// The node's own pauses, such as that at the end of a slot migration, end within moments.
fn pause(info: &Info) -> Option<Problem> {
    let is_failing_over = info.field("master_failover_state").is_some_and(|it| it != "no-failover");
    let cause = match info.field("paused_reason") {
        _ if is_failing_over => "FAILOVER",
        Some("client_pause") => "CLIENT PAUSE",
        Some("shutdown_in_progress") => "SHUTDOWN",
        _ => return None,
    };
    let delayed = if info.has("paused_actions", "all") { "all commands" } else { "writes" };
    let text = format!("delays {delayed} because of {cause}");
    Some(Check::Paused.problem(severity_by_role(info), text))
}

fn restart(info: &Info) -> Option<Problem> {
    let text = "refuses commands: it has restarted with less data than a replica";
    info.has("restart_status", "outranked").then(|| Check::Outranked.outage(text))
}

fn good_replicas(info: &Info) -> Option<Problem> {
    let good: u64 = info.field("min_slaves_good_slaves")?.parse().ok()?;
    let needed = info.number("min-replicas-to-write");
    let text = format!("refuses writes (NOREPLICAS): {good} of {needed} replicas are up to date");
    (is_primary(info) && good < needed).then(|| Check::FewReplicas.outage(text))
}

fn link(info: &Info) -> Option<Problem> {
    if info.field("master_link_status")? == "up" {
        return None;
    }
    let primary = format!("{}:{}", info.field("master_host")?, info.field("master_port")?);
    if info.has("master_sync_in_progress", "1") {
        let text = format!("is in a full sync from {primary}, so it cannot take over");
        return Some(Check::FullSync.risk(text));
    }
    Some(Check::LinkDown.risk(match info.field("primary_link_last_fault") {
        None | Some("") => format!("does not replicate from {primary}"),
        Some(fault) => format!("does not replicate from {primary} (last error: {fault})"),
    }))
}

/// An asynchronous replica still acknowledges the whole stream, so its primary cannot tell.
fn discarded_writes(info: &Info) -> Option<Problem> {
    let count = info.number("unexpected_error_replies");
    let text = format!("has failed to apply {count} of its primary's commands");
    (count > 0 && !is_primary(info)).then(|| Check::DiscardedWrites.risk(text))
}

fn lag(info: &Info, replica: &str) -> Option<Problem> {
    if text_in(replica, "state") != "online" {
        return None;
    }
    let address = format!("{}:{}", text_in(replica, "ip"), text_in(replica, "port"));
    let silent_s = number_in(replica, "lag");
    if silent_s >= SILENT_REPLICA_S {
        let text =
            format!("has had no acknowledgement from the replica {address} for {silent_s} s");
        return Some(Check::ReplicaLag.risk(text));
    }
    let bytes = info.number("master_repl_offset").saturating_sub(number_in(replica, "offset"));
    let input_kib: f64 = info.field("instantaneous_input_kbps")?.parse().ok()?;
    let recent_bytes = input_kib * (1024 * SILENT_REPLICA_S) as f64;
    let text = format!("is {} MiB ahead of the replica {address}", bytes >> 20);
    (bytes > LAG_BYTES_MIN.max(recent_bytes as u64)).then(|| Check::ReplicaLag.risk(text))
}

fn quorum(info: &Info) -> Option<Problem> {
    let reason = info.field("quorum_reason")?;
    match info.field("quorum_status")? {
        "candidate" | "waiting" => {
            Some(Check::NoQuorum.outage(format!("refuses reads and writes: {reason}")))
        }
        "no-quorum" => Some(Check::NoQuorum.outage(format!("refuses writes: {reason}"))),
        "forced" => Some(Check::Forced.risk("can lose acknowledged writes after QUORUM FORCE")),
        "replica" if !reason.is_empty() => {
            Some(Check::MemberMissing.risk(format!("does not count for the quorum: {reason}")))
        }
        _ => None,
    }
}

fn missing_member(member: &str) -> Option<Problem> {
    let address = format!("{}:{}", text_in(member, "ip"), text_in(member, "port"));
    let text = format!("has lost the member {address}, whose ID is {}", text_in(member, "id"));
    (text_in(member, "state") == "disconnected").then(|| Check::MemberMissing.risk(text))
}

fn cluster(info: &Info) -> Option<Problem> {
    let is_down = info.field("cluster_state")? != "ok";
    let unassigned = (SLOTS as u64).saturating_sub(info.number("cluster_slots_assigned"));
    let unserved = unassigned.saturating_add(info.number("cluster_slots_fail"));
    if unserved > 0 {
        let text = format!("answers CLUSTERDOWN: {unserved} slots have no working primary");
        return Some(Check::ClusterDown.outage(text));
    }
    is_down.then(|| Check::ClusterDown.outage("answers CLUSTERDOWN"))
}

fn of_sentinel(info: &Info) -> Vec<Problem> {
    let mut found = Vec::new();
    if info.has("sentinel_tilt", "1") {
        found.push(Check::Tilt.risk("is in TILT mode, so it starts no failover"));
    }
    for primary in info.records("master") {
        let name = text_in(primary, "name");
        if text_in(primary, "status") != "ok" {
            let address = text_in(primary, "address");
            let text = format!("cannot reach {address}, the primary of '{name}'");
            found.push(Check::PrimaryDown.outage(text));
        }
        if let Some(watch) = info.records("watch").find(|it| text_in(it, "name") == name) {
            found.extend(of_monitored(primary, watch));
        }
    }
    found
}

/// Compares the replicas and sentinels that a sentinel knows for `primary` with those that work.
fn of_monitored(primary: &str, watch: &str) -> Vec<Problem> {
    let name = text_in(primary, "name");
    let mut found = Vec::new();
    if text_in(watch, "has_quorum") != "1" {
        let text = format!("cannot fail '{name}' over: too few sentinels are working");
        found.push(Check::NoSentinelQuorum.risk(text));
    }
    if number_in(watch, "ok_slaves") == 0 {
        let text = format!("cannot fail '{name}' over: it knows no working replica");
        found.push(Check::NoCandidate.risk(text));
    }
    for (kind, field) in [("replicas", "slaves"), ("sentinels", "sentinels")] {
        let known = number_in(primary, field);
        let down = known.saturating_sub(number_in(watch, &format!("ok_{field}")));
        if down > 0 {
            let text = format!("cannot reach {down} of the {known} {kind} of '{name}'");
            found.push(Check::PeersDown.risk(text));
        }
    }
    found
}

fn of_proxy(info: &Info) -> Vec<Problem> {
    let backends: Vec<&str> = info.records("proxy_node_").collect();
    if backends.is_empty() {
        return vec![Check::BackendDown.outage("knows no working backend")];
    }
    let describe = |backend: &&str| {
        let address = text_in(backend, "address");
        Check::BackendDown.outage(format!(
            "has failed in its last attempt to use {address}: {}",
            text_in(backend, "state")
        ))
    };
    backends.iter().filter(|backend| text_in(backend, "state") != "ok").map(describe).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FULL: &str = "maxmemory:1000 used_memory:1095 mem_not_counted_for_evict:100";
    const SENTINEL: &str = "redis_mode:sentinel master0:name=a,status=ok,slaves=2,sentinels=3";
    const REPLICA: &str = "role:slave master_host:h master_port:1";

    /// Pairs of fields and their problems. A field hides a later one of the same name.
    const CASES: &[(&[&str], &str)] = &[
        (&["maxmemory_policy:noeviction", FULL], "outage out-of-memory"),
        (&["maxmemory_policy:noeviction used_memory:1000", FULL], "risk out-of-memory"),
        (&["maxmemory_policy:noeviction mem_counted_for_evict:899", FULL], ""),
        (&["maxmemory_policy:noeviction maxmemory:0", FULL], ""),
        (&["maxmemory_policy:noeviction tier_status:ok", FULL], ""),
        (&["maxmemory_policy:noeviction tier_status:ok tier_unmovable_key_bytes:700", FULL], ""),
        (
            &[
                "maxmemory_policy:noeviction tier_status:ok tier_unmovable_key_bytes:700",
                "mem_account1:name=indexes,bytes=50,counted=1",
                FULL,
            ],
            "outage out-of-memory",
        ),
        (
            &["maxmemory_policy:noeviction tier_status:full", FULL],
            "outage out-of-memory, risk tier-full",
        ),
        (&["tier_status:ok tier_live_bytes:75 tier_size_bytes:100"], "risk tier-full"),
        (&["maxmemory_policy:allkeys-lru db0:keys=1 tier_status:full", FULL], ""),
        (&["maxmemory_policy:allkeys-lru role:slave maxmemory:900", FULL], "risk small-replica"),
        (&["maxmemory_policy:noeviction role:slave", FULL], ""),
        (&["maxmemory_policy:allkeys-lru db0:keys=1", FULL], ""),
        (&["maxmemory_policy:allkeys-lru", FULL], "outage out-of-memory"),
        (
            &["maxmemory_policy:allkeys-lru db0:keys=1 current_eviction_exceeded_time:9000", FULL],
            "outage out-of-memory",
        ),
        (&["maxmemory_policy:volatile-lru db3:keys=2,expires=1", FULL], ""),
        (&["maxmemory_policy:volatile-lru db3:keys=2,expires=0", FULL], "outage out-of-memory"),
        (&["used_memory_rss:95 total_system_memory:100"], "risk low-memory"),
        (
            &["used_memory_rss:95 total_system_memory:999 container_memory_limit:99"],
            "risk low-memory",
        ),
        (&["rdb_last_bgsave_status:err"], "outage save-failed"),
        (&["rdb_last_bgsave_status:err save:"], "risk save-failed"),
        (&["rdb_last_bgsave_status:err stop-writes-on-bgsave-error:no"], "risk save-failed"),
        (&["aof_enabled:1 aof_last_write_status:err"], "outage aof-failed"),
        (&["aof_enabled:1 aof_last_bgrewrite_status:err"], "risk aof-failed"),
        (&["aof_enabled:0 aof_last_bgrewrite_status:err"], ""),
        (&["tier_status:failing"], "outage tier-failed"),
        (&["paused_reason:slot_migration_in_progress master_failover_state:no-failover"], ""),
        (&["master_failover_state:waiting-for-sync"], "outage paused"),
        (&["restart_status:outranked"], "outage outranked"),
        (&["tls_ca_cert_serial:none tls_ca_cert_expires_in_seconds:0"], ""),
        (&["tls_ca_cert_serial:1 tls_ca_cert_expires_in_seconds:-5"], "outage certificate"),
        (&["tls_ca_cert_serial:1 tls_ca_cert_expires_in_seconds:90000"], "risk certificate"),
        (&["tls_ca_cert_serial:1 tls_ca_cert_expires_in_seconds:9000000"], ""),
        (&["master_link_status:down", REPLICA], "risk link-down"),
        (&["master_link_status:down master_sync_in_progress:1", REPLICA], "risk full-sync"),
        (&["master_link_status:up unexpected_error_replies:1", REPLICA], "risk discarded-writes"),
        (&["unexpected_error_replies:1"], ""),
        (&["slave0:state=online,offset=0,lag=10"], "risk replica-lag"),
        (&["slave0:state=wait_bgsave,offset=0,lag=10"], ""),
        (
            &["slave0:state=online master_repl_offset:99000000 instantaneous_input_kbps:1.5"],
            "risk replica-lag",
        ),
        (&["slave0:state=online master_repl_offset:99000000 instantaneous_input_kbps:99000"], ""),
        (&["cluster_state:ok cluster_slots_assigned:16384"], ""),
        (&["cluster_state:ok cluster_slots_assigned:16383"], "outage cluster-down"),
        (&["cluster_state:fail cluster_slots_assigned:16384"], "outage cluster-down"),
        (&[SENTINEL, "watch0:name=a,ok_slaves=2,ok_sentinels=3,has_quorum=1"], ""),
        (&[SENTINEL, "watch0:name=a,ok_slaves=1,ok_sentinels=3,has_quorum=1"], "risk peers-down"),
        (
            &[SENTINEL, "watch0:name=a,ok_slaves=2,ok_sentinels=1,has_quorum=0"],
            "risk no-sentinel-quorum, risk peers-down",
        ),
        (&[SENTINEL, "sentinel_tilt:1"], "risk tilt"),
        (&["redis_mode:sentinel master0:name=a,status=odown"], "outage primary-down"),
        (&["ringfort_role:proxy"], "outage backend-down"),
        (&["ringfort_role:proxy proxy_node_0:state=ok maxmemory_policy:noeviction", FULL], ""),
    ];

    fn found_in(fields: &str) -> String {
        let found = problems(&Info::new(fields.replace(' ', "\r\n")));
        let name = |it: &Problem| format!("{} {}", it.severity.name(), it.check.name());
        found.iter().map(name).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn each_state_has_its_problems() {
        for (fields, expected) in CASES {
            assert_eq!(found_in(&fields.join(" ")), *expected, "{fields:?}");
        }
    }

    proptest! {
        #[test]
        fn extreme_values_never_panic(
            case in 0..CASES.len(),
            digit in "[0-9]",
            replacement in "18446744073709551615|9223372036854775807|-1|1e308|[ -~]{0,3}",
        ) {
            found_in(&CASES[case].0.join(" ").replace(&digit, &replacement));
        }
    }
}

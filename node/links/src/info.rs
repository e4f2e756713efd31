//! The fields of INFO about replication.

use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_replication::identity::Replid;
use ringfort_replication::synchronous::{MemberReport, Membership, Status};
use ringfort_server::{fields, lock};

use crate::{Context, ReplicaStage, progress, restart};

/// Appends the fields of the replication section to `text`. With `is_for_sentinel`, the priority
/// and the link's downtime are adjusted to guide the choice of a replica to promote.
pub fn write_section(cx: &impl Context, is_for_sentinel: bool, text: &mut String) {
    let shared = &cx.replication().shared;
    let config = &cx.config().replication;
    let now_ms = cx.now().mono_ms();
    let log = &shared.history.log;
    let follows = shared.history.restrictions.shows_replica();
    fields!(text, "role": if follows { "slave" } else { "master" });
    if follows {
        let follower = shared.follower();
        let link = follower.report().clone();
        let is_up = follower.is_live();
        drop(follower);
        let sync = *lock(&shared.incoming);
        let seconds_since = |ms: u64| (now_ms.saturating_sub(ms) / 1000) as i64;
        let silent = seconds_since(shared.link_io_ms.load(Relaxed));
        fields!(text,
            "master_host": link.host,
            "master_port": link.port,
            "master_link_status": if is_up { "up" } else { "down" },
            "master_last_io_seconds_ago": if is_up { silent } else { -1 },
            "master_sync_in_progress": u8::from(sync.is_some()),
            "slave_read_repl_offset": log.end(),
            "slave_repl_offset": log.end(),
        );
        if let Some(sync) = sync {
            let total = sync.total_bytes as i64;
            let read = sync.read_bytes as i64;
            let percent = sync.progress.percent();
            fields!(text,
                "master_sync_total_bytes": if total > 0 { total } else { -1 },
                "master_sync_read_bytes": read,
                "master_sync_left_bytes": if total > 0 { total - read } else { -1 },
                "master_sync_perc": format!("{percent:.2}"),
                "master_sync_last_io_seconds_ago": silent,
            );
        }
        if !is_up {
            // Sentinels treat this time as the age of the data, and would not promote an outdated
            // replica. A member fetches the missing writes in its election, so it reports 0.
            let is_current = is_for_sentinel && shared.synchronous.is_member();
            let seconds = if is_current { 0 } else { seconds_since(link.down_since_ms) };
            fields!(text, "master_link_down_since_seconds": seconds);
        }
        let is_unfit = shared.history.is_inconsistent()
            || shared.synchronous.machine().store_error().is_some();
        // Sentinels never promote a replica with priority 0, and prefer low numbers otherwise.
        let priority = match config.replica_priority {
            _ if is_unfit => 0,
            1.. if is_for_sentinel && shared.is_stalled(now_ms) => i32::MAX as _,
            priority => priority,
        };
        fields!(text,
            "slave_priority": priority,
            "slave_read_only": u8::from(config.replica_read_only),
            "replica_announced": u8::from(config.replica_announced),
        );
    }
    let replicas: Vec<_> = shared
        .replicas()
        .iter()
        .filter(|replica| replica.stage() != ReplicaStage::Announced)
        .cloned()
        .collect();
    fields!(text, "connected_slaves": replicas.len());
    if config.min_replicas_to_write > 0 && config.min_replicas_max_lag_seconds > 0 {
        fields!(text, "min_slaves_good_slaves": shared.good_replicas.load(Relaxed));
    }
    for (number, replica) in replicas.iter().enumerate() {
        let stage = replica.stage();
        let lag = match stage {
            ReplicaStage::Online => now_ms.saturating_sub(replica.ack_ms.load(Relaxed)) / 1000,
            _ => 0,
        };
        let _ = write!(
            text,
            "slave{number}:ip={},port={},state={},offset={},lag={lag}\r\n",
            lock(&replica.address),
            replica.port.load(Relaxed),
            stage.word(config.repl_diskless_sync),
            replica.ack.load(Relaxed),
        );
    }
    for (number, (host, port)) in (replicas.len()..).zip(restart::successors(shared, now_ms)) {
        let _ = write!(
            text,
            "slave{number}:ip={host},port={port},state=wait_bgsave,offset=0,lag=0\r\n"
        );
    }
    let identity = shared.history.identity().clone();
    let (replid2, second_offset) = match identity.replid2() {
        Some((replid2, offset)) => (replid2, offset as i64),
        None => (Replid::NONE, -1),
    };
    let active = log.is_active();
    fields!(text,
        "master_failover_state": crate::failover::failover_word(cx),
        "master_replid": identity.replid().to_string(),
        "master_replid2": replid2.to_string(),
        "master_repl_offset": log.end(),
        "second_repl_offset": second_offset,
        "repl_backlog_active": u8::from(active),
        "repl_backlog_size": config.repl_backlog_size_bytes,
        "repl_backlog_first_byte_offset": if active { log.first() + 1 } else { 0 },
        "repl_backlog_histlen": if active { log.backlog_bytes() } else { 0 },
    );
    if !follows {
        restart::write_info(shared, now_ms, text);
    }
    write_quorum(cx, text);
}

/// Writes the fields of synchronous replication, unless it is off.
fn write_quorum(cx: &impl Context, text: &mut String) {
    let shared = &cx.replication().shared;
    let has_aof = shared.persistence.aof().synced().is_some();
    let machine = shared.synchronous.machine();
    let state = machine.state();
    let members = machine.members();
    if machine.status() == Status::Off {
        return;
    }
    fields!(text,
        "quorum_status": machine.status().name(),
        "quorum_reason": machine.reason(),
        "quorum_sync_replicas": state.membership.as_ref().map_or(0, Membership::k),
        "quorum_member_id": state.id.to_string(),
        "quorum_term": state.term.counter,
        "quorum_log_term": state.log_term.counter,
        "quorum_log_complete": u8::from(machine.is_complete()),
        "quorum_log_durable": u8::from(machine.survives_crash() && has_aof),
        "quorum_uncommitted_replies": shared.synchronous.uncommitted_replies.load(Relaxed),
        "quorum_members": members.len(),
    );
    if let Some(offset) = machine.commit_offset() {
        fields!(text,
            "quorum_connected_members":
                members.iter().filter(|report| report.is_connected == Some(true)).count(),
            "quorum_commit_offset": offset.min(shared.history.log.end()),
        );
    }
    for (number, MemberReport { member, is_connected }) in members.iter().enumerate() {
        let state = match is_connected {
            _ if member.id == state.id => "myself",
            Some(true) => "connected",
            Some(false) => "disconnected",
            None => "unknown",
        };
        let id = member.id;
        let ip = member.address.host();
        let port = member.address.port();
        let _ = write!(text, "quorum_member{number}:id={id},ip={ip},port={port},state={state}\r\n");
    }
}

/// Writes Ringfort's own fields about full syncs, snapshots and the link to the primary.
pub fn write_own_fields(cx: &impl Context, handed_over_bytes: usize, text: &mut String) {
    let shared = &cx.replication().shared;
    progress::write_info(cx, text);
    ringfort_persistence::info::write_snapshot_points(cx, text);
    fields!(text,
        "snapshot_handed_over_bytes": handed_over_bytes,
        "replication_log_bytes": shared.history.log.memory_bytes(),
        "primary_link_broken_by_unknown_command": shared.counters.unknown_commands.load(Relaxed),
        "primary_link_last_fault": shared.follower().report().last_fault.replace(['\r', '\n'], " "),
    );
    ringfort_persistence::info::write_timeline(cx, text);
}

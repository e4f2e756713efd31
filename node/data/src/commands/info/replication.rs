//! The replication and persistence sections of INFO.

use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_replication::identity::Replid;
use ringfort_replication::synchronous::{MemberReport, Membership, Status};
use ringfort_server::{fields, lock};

use crate::commands::info::Info;
use crate::persistence::Loading;
use crate::replication::{ReplicaStage, progress};

impl Info<'_> {
    pub(super) fn replication(&self, text: &mut String) {
        let shared = &self.worker.node().shared;
        let config = &self.config.replication;
        let now_ms = self.worker.server().now().mono_ms();
        let log = &shared.history.log;
        let follows = shared.history.restrictions.shows_replica();
        fields!(text, "role": if follows { "slave" } else { "master" });
        if follows {
            let follower = shared.replication.follower();
            let (link, is_up) = (follower.report().clone(), follower.is_up());
            drop(follower);
            let sync = *lock(&shared.replication.incoming);
            let seconds_since = |ms: u64| (now_ms.saturating_sub(ms) / 1000) as i64;
            let silent = seconds_since(shared.replication.link_io_ms.load(Relaxed));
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
                let (total, read) = (sync.total_bytes as i64, sync.read_bytes as i64);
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
                fields!(text, "master_link_down_since_seconds": seconds_since(link.down_since_ms));
            }
            fields!(text,
                // Sentinels never promote a replica with priority 0.
                "slave_priority": if shared.history.is_inconsistent() { 0 } else { config.replica_priority },
                "slave_read_only": u8::from(config.replica_read_only),
                "replica_announced": u8::from(config.replica_announced),
            );
        }
        let replicas: Vec<_> = shared
            .replication
            .replicas()
            .iter()
            .filter(|replica| replica.stage() != ReplicaStage::Announced)
            .cloned()
            .collect();
        fields!(text, "connected_slaves": replicas.len());
        if config.min_replicas_to_write > 0 && config.min_replicas_max_lag_seconds > 0 {
            fields!(text, "min_slaves_good_slaves": shared.replication.good_replicas.load(Relaxed));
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
        let identity = shared.history.identity().clone();
        let (replid2, second_offset) = match identity.replid2() {
            Some((replid2, offset)) => (replid2, offset as i64),
            None => (Replid::NONE, -1),
        };
        let active = log.is_active();
        fields!(text,
            "master_failover_state": crate::replication::failover_word(self.worker),
            "master_replid": identity.replid(),
            "master_replid2": replid2,
            "master_repl_offset": log.end(),
            "second_repl_offset": second_offset,
            "repl_backlog_active": u8::from(active),
            "repl_backlog_size": config.repl_backlog_size_bytes,
            "repl_backlog_first_byte_offset": if active { log.first() + 1 } else { 0 },
            "repl_backlog_histlen": if active { log.backlog_bytes() } else { 0 },
        );
        self.quorum(text);
    }

    /// Writes the fields of synchronous replication, unless it is off.
    fn quorum(&self, text: &mut String) {
        let shared = &self.worker.node().shared;
        let machine = shared.synchronous.machine();
        let (state, members) = (machine.state(), machine.members());
        if machine.status() == Status::Off {
            return;
        }
        fields!(text,
            "quorum_status": machine.status().name(),
            "quorum_reason": machine.reason(),
            "quorum_sync_replicas": state.membership.as_ref().map_or(0, Membership::k),
            "quorum_member_id": state.id,
            "quorum_term": state.term.counter,
            "quorum_log_term": state.log_term.counter,
            "quorum_log_complete": u8::from(machine.is_complete()),
            "quorum_uncommitted_replies": shared.synchronous.uncommitted_replies.load(Relaxed),
            "quorum_members": members.len(),
        );
        if let Some(offset) = machine.commit_offset() {
            fields!(text,
                "quorum_connected_members":
                    members.iter().filter(|it| it.is_connected == Some(true)).count(),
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
            let (id, ip, port) = (member.id, member.address.host(), member.address.port());
            let _ =
                write!(text, "quorum_member{number}:id={id},ip={ip},port={port},state={state}\r\n");
        }
    }

    pub(super) fn persistence(&self, text: &mut String) {
        let persistence = &self.worker.node().shared.persistence;
        let loading = &persistence.loading;
        let mode = loading.mode.load(Relaxed);
        let rewrite = persistence.append_only.rewrite_report();
        let report = lock(&persistence.snapshot);
        let now_ms = self.worker.server().now().mono_ms();
        let (save, is_busy) = (report.saves.report(), report.schedule.is_busy());
        let seconds = |seconds: Option<u64>| seconds.map_or(-1, |seconds| seconds as i64);
        let saving_s = save.since_ms.map(|since| now_ms.saturating_sub(since) / 1000);
        let file = &persistence.append_only;
        let is_kept = self.config.persistence.appendonly;
        let appender = file.appender();
        let figures = appender.as_ref().map(|appender| &appender.figures);
        let is_rewriting = rewrite.since_ms.is_some();
        let rewriting_s = rewrite.since_ms.map(|since| now_ms.saturating_sub(since) / 1000);
        fields!(text,
            "loading": u8::from(mode == Loading::REFUSING),
            "async_loading": u8::from(mode == Loading::SERVING),
            "current_cow_peak": 0,
            "current_cow_size": 0,
            "current_cow_size_age": 0,
            "current_fork_perc": "0.00",
            "current_save_keys_processed": if is_busy { report.keys_done } else { 0 },
            "current_save_keys_total": if is_busy { report.keys_total } else { 0 },
            "rdb_changes_since_last_save": self.summary.keyspace.dirty.saturating_sub(save.saved_changes),
            // Redis also counts a snapshot for replicas here.
            "rdb_bgsave_in_progress": u8::from(save.since_ms.is_some() || is_busy && !is_rewriting),
            "rdb_last_save_time": save.last_save_s,
            "rdb_last_bgsave_status": if save.has_failed { "err" } else { "ok" },
            "rdb_last_bgsave_time_sec": seconds(save.last_took_s),
            "rdb_current_bgsave_time_sec": seconds(saving_s),
            "rdb_saves": save.saves,
            "rdb_last_cow_size": 0,
            "rdb_last_load_keys_expired": loading.keys_expired.load(Relaxed),
            "rdb_last_load_keys_loaded": loading.keys_loaded.load(Relaxed),
            "aof_enabled": u8::from(is_kept),
            "aof_rewrite_in_progress": u8::from(rewrite.since_ms.is_some()),
            "aof_rewrite_scheduled": u8::from(rewrite.is_scheduled),
            "aof_last_rewrite_time_sec": seconds(rewrite.last_took_s),
            "aof_current_rewrite_time_sec": seconds(rewriting_s),
            "aof_last_bgrewrite_status": if rewrite.failures_in_a_row > 0 { "err" } else { "ok" },
            "aof_rewrites": rewrite.rewrites,
            "aof_rewrites_consecutive_failures": rewrite.failures_in_a_row,
            "aof_last_write_status": if appender.as_ref().is_some_and(|it| it.is_failing()) { "err" } else { "ok" },
            "aof_last_cow_size": 0,
            "module_fork_in_progress": 0,
            "module_fork_last_cow_size": 0,
        );
        if is_kept {
            fields!(text,
                "aof_current_size": appender.as_ref().map_or(0, |appender| appender.bytes()),
                "aof_base_size": rewrite.base_bytes,
                "aof_pending_rewrite": u8::from(rewrite.is_scheduled),
                "aof_buffer_length": file.unwritten_bytes(),
                "aof_pending_bio_fsync": u8::from(appender.as_ref().is_some_and(|it| it.is_syncing())),
                "aof_delayed_fsync": figures.map_or(0, |figures| figures.delayed_syncs.load(Relaxed)),
            );
        }
        if mode != Loading::NO {
            let (total, read) =
                (loading.total_bytes.load(Relaxed), loading.loaded_bytes.load(Relaxed));
            let started_s = loading.started_s.load(Relaxed);
            let elapsed_s = (self.worker.server().now().wall_ms / 1000 - started_s).max(0) as u64;
            let left_s = (total.saturating_sub(read) * elapsed_s).checked_div(read).unwrap_or(1);
            fields!(text,
                "loading_start_time": started_s,
                "loading_total_bytes": total,
                "loading_rdb_used_mem": 0,
                "loading_loaded_bytes": read,
                "loading_loaded_perc":
                    format!("{:.2}", read as f64 * 100.0 / total.max(1) as f64),
                "loading_eta_seconds": left_s,
            );
        }
    }

    /// Writes Ringfort's own replication fields: snapshot statistics and the last error on the link
    /// to the primary.
    pub(super) fn replication_of_our_own(&self, text: &mut String) {
        let shared = &self.worker.node().shared;
        progress::write_info(self.worker, text);
        let report = lock(&shared.persistence.snapshot);
        fields!(text,
            "snapshot_cuts": report.cuts,
            "snapshot_last_cut_usec": report.cut_us,
            "snapshot_handed_over_bytes": self.summary.handed_over_bytes,
            "replication_log_bytes": shared.history.log.memory_bytes(),
            "primary_link_broken_by_unknown_command":
                shared.replication.counters.unknown_commands.load(Relaxed),
            "primary_link_last_fault": shared.replication.follower().report().last_fault.replace(['\r', '\n'], " "),
        );
        report.timeline.iter().for_each(|timeline| timeline.write_info(text));
    }
}

//! The fields of INFO about snapshots, the AOF and loading.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_server::holds::Cause;
use ringfort_server::{fields, lock};

use crate::Context;

/// Writes the persistence section. `changes` counts the changes to the dataset since startup.
pub fn write_section(cx: &impl Context, changes: u64, text: &mut String) {
    let persistence = &cx.persistence().shared;
    let loading = &persistence.loading;
    let mode = persistence.loading_mode();
    let rewrite = persistence.append_only.rewrite_report();
    let report = lock(&persistence.snapshot);
    let now_ms = cx.now().mono_ms();
    let save = report.saves.report();
    let is_busy = report.schedule.is_busy();
    let seconds = |seconds: Option<u64>| seconds.map_or(-1, |seconds| seconds as i64);
    let saving_s = save.since_ms.map(|since| now_ms.saturating_sub(since) / 1000);
    let file = &persistence.append_only;
    let is_kept = cx.config().persistence.appendonly;
    let appender = file.appender();
    let stats = appender.as_ref().map(|appender| &appender.stats);
    let is_rewriting = rewrite.since_ms.is_some();
    let is_failing = || appender.as_ref().is_some_and(|appender| appender.is_failing());
    let is_syncing = || appender.as_ref().is_some_and(|appender| appender.is_syncing());
    let rewriting_s = rewrite.since_ms.map(|since| now_ms.saturating_sub(since) / 1000);
    fields!(text,
        "loading": u8::from(mode == Some(Cause::Loading)),
        "async_loading": u8::from(mode == Some(Cause::AsyncLoading)),
        "current_cow_peak": 0,
        "current_cow_size": 0,
        "current_cow_size_age": 0,
        "current_fork_perc": "0.00",
        "current_save_keys_processed": if is_busy { report.keys_done } else { 0 },
        "current_save_keys_total": if is_busy { report.keys_total } else { 0 },
        "rdb_changes_since_last_save": changes.saturating_sub(save.saved_changes),
        // Redis also counts a snapshot for replicas here.
        "rdb_bgsave_in_progress": u8::from(save.since_ms.is_some() || is_busy && !is_rewriting),
        "rdb_last_save_time": save.last_save_s,
        "rdb_last_bgsave_status": if save.has_failed { "err" } else { "ok" },
        "rdb_last_bgsave_time_sec": seconds(save.last_took_s),
        "rdb_current_bgsave_time_sec": seconds(saving_s),
        "rdb_saves": save.saves,
        "rdb_saves_consecutive_failures": save.failures_in_a_row,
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
        "aof_last_write_status": if is_failing() { "err" } else { "ok" },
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
            "aof_pending_bio_fsync": u8::from(is_syncing()),
            "aof_delayed_fsync": stats.map_or(0, |stats| stats.delayed_syncs.load(Relaxed)),
        );
    }
    if mode.is_some() {
        let total = loading.total_bytes.load(Relaxed);
        let read = loading.loaded_bytes.load(Relaxed);
        let started_s = loading.started_s.load(Relaxed);
        let elapsed_s = (cx.now().wall_ms / 1000 - started_s).max(0) as u64;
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

/// Writes how many snapshots have started, and how long the last one paused commands.
pub fn write_snapshot_points(cx: &impl Context, text: &mut String) {
    let state = lock(&cx.persistence().shared.snapshot);
    fields!(text, "snapshot_cuts": state.snapshots, "snapshot_last_cut_usec": state.pause_us);
}

/// Writes the progress and timing of the latest snapshot, if there has been one.
pub fn write_timeline(cx: &impl Context, text: &mut String) {
    let state = lock(&cx.persistence().shared.snapshot);
    if let Some(timeline) = &state.timeline {
        timeline.write_info(text);
    }
}

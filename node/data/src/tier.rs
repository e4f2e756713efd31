//! Creates the tier at startup, keeps snapshots from blocking it, and reports on it in INFO.

use std::sync::Arc;

use ringfort_config::Config;
use ringfort_engine::tier::{SharedTier, TierCounters};
use ringfort_persistence::snapshot;
use ringfort_server::{fields, os_error_text};
use ringfort_tier::Room;

use crate::worker::Worker;

/// Returns the tier that `config` asks for, if any, or a message for the log.
pub fn create(config: &Config) -> Result<Option<Arc<SharedTier>>, String> {
    let settings = &config.tier;
    settings.check()?;
    if !settings.is_on() {
        return Ok(None);
    }
    let directory = settings.dir.as_path();
    let created =
        SharedTier::create(directory, settings.size_bytes as u64, settings.segment_bytes());
    let tier = created.map_err(|error| {
        format!("Cannot create the tier in {}: {}", directory.display(), os_error_text(&error))
    })?;
    if !tier.file().is_direct() {
        ringfort_server::warning!(
            "The file system of tier-dir has no direct I/O, so the tier will use the page cache"
        );
    }
    if config.memory.maxmemory.bytes() == 0 && !settings.is_eager {
        ringfort_server::warning!("The tier stays empty until maxmemory is set");
    }
    Ok(Some(Arc::new(tier)))
}

/// Aborts the running snapshot if the records that it has yet to send leave the tier no room.
pub fn abort_snapshot_if_blocked(worker: &mut Worker) {
    let is_blocked = worker.tier().is_some_and(|it| it.shared().tier().room() == Room::Blocked);
    if is_blocked && snapshot::abort(worker) {
        ringfort_server::warning!(
            "Aborting the snapshot: the tier has no room for both its values and the newer ones. \
             Raise tier-size."
        );
    }
}

/// Writes the fields of INFO's `tier` section. `counters` are the sums over all workers.
pub fn write_info(worker: &Worker, counters: &TierCounters, text: &mut String) {
    fields!(text, "tier_enabled": u8::from(worker.tier().is_some()));
    let Some(shared) = worker.tier().map(|tier| tier.shared()) else { return };
    let usage = shared.tier().usage();
    let status = match shared.tier().room() {
        Room::Free => "ok",
        Room::Busy => "busy",
        Room::Full => "full",
        Room::Blocked => "blocked",
        Room::Failing => "failing",
    };
    fields!(text,
        "tier_status": status,
        "tier_keys": usage.live_records,
        "tier_live_bytes": usage.live_bytes,
        "tier_used_bytes": usage.used_bytes,
        "tier_size_bytes": shared.tier().file_bytes(),
        "tier_demotions": counters.demotions,
        "tier_promotions": counters.promotions,
        "tier_reads": counters.reads,
        "tier_read_bytes": counters.read_bytes,
        "tier_read_errors": counters.read_errors,
        "tier_written_bytes": usage.written_bytes,
        "tier_write_errors": shared.write_errors(),
        "tier_collected_segments": counters.collected_segments,
    );
}

//! Creates the tier at startup, keeps transfers from blocking it, and reports on it in INFO.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ringfort_config::Config;
use ringfort_core::keyspace::view::KeyspaceStats;
use ringfort_engine::tier::{SharedTier, TierCounters};
use ringfort_migration::backlog::fail_stalled_exports;
use ringfort_net::disk::ScratchFile;
use ringfort_persistence::snapshot;
use ringfort_server::{fields, os_error_text};
use ringfort_tier::Room;

use crate::worker::Worker;

/// A tier that does not fit its disk takes this percentage of the free space.
const FREE_SPACE_PERCENT: u64 = 90;

/// The result of examining the tier's directory.
pub struct Disk {
    /// The size that the tier gets.
    size_bytes: u64,
    pub warnings: Vec<String>,
}

/// Finds out how the tier of `config` would work in `directory`. The error is a message for the user.
pub fn examine_tier(config: &Config, directory: &Path) -> Result<Disk, String> {
    let settings = &config.tier;
    let probe = ScratchFile::create(directory, 0).map_err(|error| failure(directory, &error))?;
    let free_bytes = probe.free_bytes().map_err(|error| failure(directory, &error))?;
    let mut disk = Disk { size_bytes: settings.size_bytes as u64, warnings: Vec::new() };
    if disk.size_bytes > free_bytes {
        // A tier that fills its disk would refuse writes instead of evicting, and make saves fail.
        disk.size_bytes = free_bytes / 100 * FREE_SPACE_PERCENT;
        let problem = format!(
            "tier-size exceeds the {free_bytes} bytes that are free in {}",
            directory.display()
        );
        if disk.size_bytes < settings.size_bytes_min() {
            return Err(format!("{problem}. Free some space, or choose another tier-dir"));
        }
        disk.warnings.push(format!("{problem}. The tier is limited to {} bytes.", disk.size_bytes));
    }
    if probe.is_in_memory() {
        disk.warnings
            .push("The file system of tier-dir is in memory, so the tier saves none.".to_owned());
    } else if !probe.is_direct() {
        disk.warnings.push(
            "The file system of tier-dir has no direct I/O, so the tier will use the page cache."
                .to_owned(),
        );
    }
    if config.memory.maxmemory.bytes() == 0 && !settings.is_eager {
        disk.warnings.push("The tier stays empty until maxmemory is set.".to_owned());
    }
    Ok(disk)
}

fn failure(directory: &Path, error: &io::Error) -> String {
    format!("Cannot create the tier in {}: {}", directory.display(), os_error_text(error))
}

/// Returns the tier that `config` asks for, if any, or a message for the log.
pub fn create(config: &Config) -> Result<Option<Arc<SharedTier>>, String> {
    let settings = &config.tier;
    settings.check()?;
    if !settings.is_on() {
        return Ok(None);
    }
    let directory = settings.dir.as_path();
    let disk = examine_tier(config, directory)?;
    for warning in &disk.warnings {
        ringfort_server::warning!("{warning}");
    }
    let created = SharedTier::create(directory, disk.size_bytes, settings.segment_bytes());
    let tier = created.map_err(|error| failure(directory, &error))?;
    Ok(Some(Arc::new(tier)))
}

/// Aborts the transfers whose records leave the tier no room, if they depend on a peer that has
/// stalled. Clients can wait for any other snapshot, but a replica would lose its link.
pub fn abort_transfers_if_blocked(worker: &mut Worker) {
    if worker.tier().is_none_or(|tier| tier.shared().tier().room() != Room::Blocked) {
        return;
    }
    fail_stalled_exports(worker);
    let is_sync = worker.node().shared.persistence.snapshot_replicas().is_some();
    let is_stalled = is_sync && !ringfort_links::is_sync_advancing(worker);
    let is_replica = worker.keyspace().settings.is_replica;
    if (is_stalled || is_replica) && snapshot::abort_without_stopping_writes(worker) {
        ringfort_server::warning!(
            "Aborting the snapshot: the tier has no room for both its values and the newer ones. \
             Raise tier-size."
        );
    }
}

/// Writes the fields of INFO's `tier` section. `counters` and `stats` are the sums over all workers.
pub fn write_info(
    worker: &Worker,
    counters: &TierCounters,
    stats: &KeyspaceStats,
    text: &mut String,
) {
    fields!(text, "tier_enabled": u8::from(worker.tier().is_some()));
    let (Some(tier), Some(room)) = (worker.tier(), worker.tier_status()) else { return };
    let shared = tier.shared();
    let unmovable = shared.unmovable();
    let cold_share = stats.cold_hits as f64 / stats.keyspace_hits.max(1) as f64;
    let usage = shared.tier().usage();
    let status = match room {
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
        "tier_cold_hits": stats.cold_hits,
        "tier_cold_hit_perc": format_args!("{:.2}%", 100.0 * cold_share),
        "tier_unmovable_key_bytes": unmovable.key_bytes,
        "tier_unmovable_small_bytes": unmovable.small_bytes,
        "tier_unmovable_large_bytes": unmovable.large_bytes,
        "tier_unmovable_document_bytes": unmovable.document_bytes,
    );
}

//! The progress of full syncs, for INFO and thus for metrics and the dashboard.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_replication::interleaved::Progress;
use ringfort_server::{fields, lock};

use crate::{Context, ReplicaStage, transfers};

/// The shortest interval over which the rate is measured.
const SAMPLE_MS_MIN: u64 = 500;

/// A slower sync counts as stalled, because clients that wait for it would hardly be served.
const ADVANCING_BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// Measures the bytes per second that full syncs send and receive.
#[derive(Debug, Default)]
pub struct RateMeter {
    sampled_ms: u64,
    sampled_bytes: u64,
    bytes_per_second: u64,
    /// When the rate was last at least [`ADVANCING_BYTES_PER_SECOND_MIN`].
    advanced_ms: Option<u64>,
}

impl RateMeter {
    fn sample(&mut self, bytes: u64, now_ms: u64) {
        let elapsed_ms = now_ms - self.sampled_ms;
        if elapsed_ms >= SAMPLE_MS_MIN {
            let bytes_per_second = (bytes - self.sampled_bytes) * 1000 / elapsed_ms;
            let has_advanced = bytes_per_second >= ADVANCING_BYTES_PER_SECOND_MIN;
            let advanced_ms = if has_advanced { Some(now_ms) } else { self.advanced_ms };
            *self = RateMeter {
                sampled_ms: now_ms,
                sampled_bytes: bytes,
                bytes_per_second,
                advanced_ms,
            };
        }
    }
}

/// Samples the rate of full syncs. Runs periodically on worker 0.
pub fn measure_rate(cx: &impl Context) {
    let replication = &cx.replication().shared;
    let bytes = replication.counters.sync_bytes.load(Relaxed);
    lock(&replication.sync_rate).sample(bytes, cx.now().mono_ms());
}

/// Returns whether a full sync has been fast enough lately for clients to wait for it.
pub fn is_sync_advancing(cx: &impl Context) -> bool {
    const PAUSE_MS_MAX: u64 = 3000;
    let advanced_ms = lock(&cx.replication().shared.sync_rate).advanced_ms;
    advanced_ms.is_some_and(|ms| cx.now().mono_ms() < ms + PAUSE_MS_MAX)
}

/// Returns the progress of each full sync that this node sends.
fn outgoing(cx: &impl Context) -> Vec<Progress> {
    let shared = &cx.replication().shared;
    let transfers = transfers::all(cx);
    let scanned = shared.persistence.snapshot_progress();
    let scanned = scanned.map_or(Progress::COMPLETE, |(done, total)| Progress::of(done, total));
    let replicas = shared.replicas().clone();
    let others = replicas.iter().filter(|replica| {
        replica.stage() == ReplicaStage::Receiving
            && transfers.iter().all(|transfer| transfer.replica.id != replica.id)
    });
    others.map(|_| scanned).chain(transfers.iter().map(|transfer| transfer.progress())).collect()
}

/// Appends the fields about full syncs in both directions. The percentage is that of the slowest.
pub fn write_info(cx: &impl Context, text: &mut String) {
    let replication = &cx.replication().shared;
    let incoming = *lock(&replication.incoming);
    let mut all = outgoing(cx);
    all.extend(incoming.map(|sync| sync.progress));
    let suspended = transfers::suspended(cx).len();
    let slowest = all.iter().min().copied().unwrap_or_default();
    fields!(text,
        "full_syncs_in_progress": all.len(),
        "full_syncs_suspended": suspended + usize::from(replication.follower().is_sync_suspended()),
        "full_sync_percent": format!("{:.2}", slowest.percent()),
        "full_sync_bytes_per_second": lock(&replication.sync_rate).bytes_per_second,
        "full_sync_buffered_bytes": incoming.map_or(0, |sync| sync.buffered_bytes),
        "full_sync_resumes": replication.counters.sync_resumed.load(Relaxed),
        "replication_throttled_writes": replication.counters.throttled_writes.load(Relaxed),
        "replication_parallel_commands": cx.stream().shared.parallel_commands.load(Relaxed),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_covers_the_last_interval() {
        let mut meter = RateMeter::default();
        let rates =
            [(1000, 500), (5000, 600), (4000 + 1000, 1500), (5000, 2000)].map(|(bytes, ms)| {
                meter.sample(bytes, ms);
                meter.bytes_per_second
            });
        assert_eq!(rates, [2000, 2000, 4000, 0]);
    }
}

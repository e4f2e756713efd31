//! One worker's MONITOR clients, and the lines that it has queued for those of all workers.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::connection::id::ConnectionId;
use crate::state::shared::ServerShared;
use crate::support::mutex::lock;

/// A worker is behind if more than this many bytes of lines are queued for it. The lines count
/// against `maxmemory`, so the threshold is 1/32 of that if it is less.
///
/// One long command can put a worker behind for a moment, so its monitors are disconnected only
/// once another worker has added [`EXCESS_BYTES_MAX`] more.
const LINES_BYTES_MAX: usize = 64 << 20;
const MAXMEMORY_DIVISOR: usize = 32;
const EXCESS_BYTES_MAX: usize = 1 << 20;

pub(crate) struct Monitors {
    shared: Arc<ServerShared>,
    worker: usize,
    connections: Vec<ConnectionId>,
    /// For each worker, whether it has yet to be notified of queued lines.
    unnotified: Vec<bool>,
    unnotified_count: usize,
    /// For each receiving worker, the bytes that this worker has queued since the receiver fell
    /// behind.
    excess_bytes: Vec<usize>,
}

impl Monitors {
    pub(crate) fn new(shared: Arc<ServerShared>, worker: usize) -> Self {
        let unnotified = vec![false; shared.workers.len()];
        let excess_bytes = vec![0; shared.workers.len()];
        Monitors {
            excess_bytes,
            shared,
            worker,
            connections: Vec::new(),
            unnotified,
            unnotified_count: 0,
        }
    }

    pub(crate) fn connections(&self) -> Vec<ConnectionId> {
        self.connections.clone()
    }

    pub(crate) fn add(&mut self, index: ConnectionId) {
        self.connections.push(index);
        self.shared.workers[self.worker].monitors.fetch_add(1, Relaxed);
        self.shared.monitors.fetch_add(1, Relaxed);
    }

    pub(crate) fn remove(&mut self, index: ConnectionId) {
        self.connections.retain(|other| *other != index);
        self.shared.workers[self.worker].monitors.fetch_sub(1, Relaxed);
        self.shared.monitors.fetch_sub(1, Relaxed);
    }

    /// Queues formatted lines for every worker that has MONITOR clients.
    pub(crate) fn queue(&mut self, lines: &[u8], maxmemory_bytes: u64) {
        let bytes_max = match maxmemory_bytes {
            0 => LINES_BYTES_MAX,
            bytes => LINES_BYTES_MAX.min(bytes as usize / MAXMEMORY_DIVISOR),
        };
        for (to, is_unnotified) in self.unnotified.iter_mut().enumerate() {
            if !lines.is_empty() && self.shared.workers[to].monitors.load(Relaxed) > 0 {
                let mut queued = lock(&self.shared.monitor_lines[to]);
                let excess = &mut self.excess_bytes[to];
                *excess = if queued.len() > bytes_max { *excess + lines.len() } else { 0 };
                queued.extend_from_slice(lines);
                self.unnotified_count += usize::from(!std::mem::replace(is_unnotified, true));
            }
        }
    }

    /// Returns whether some worker has yet to be notified of queued lines.
    #[inline]
    pub(crate) fn has_lines(&self) -> bool {
        self.unnotified_count > 0
    }

    /// Returns whether worker `to` has yet to be notified. The caller must then do so.
    pub(crate) fn take_notification(&mut self, to: usize) -> bool {
        let is_due = std::mem::take(&mut self.unnotified[to]);
        self.unnotified_count -= usize::from(is_due);
        is_due
    }

    /// Returns whether worker `to` cannot keep up. The caller must then drop its lines.
    pub(crate) fn take_overflow(&mut self, to: usize) -> bool {
        let has_overflowed = self.excess_bytes[to] > EXCESS_BYTES_MAX;
        if has_overflowed {
            self.excess_bytes[to] = 0;
        }
        has_overflowed
    }
}

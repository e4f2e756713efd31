//! One worker's MONITOR clients, and the lines that it has queued for those of all workers.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::connection::id::ConnectionId;
use crate::state::shared::Shared;
use crate::support::mutex::lock;

pub(crate) struct Monitors {
    shared: Arc<Shared>,
    worker: usize,
    connections: Vec<ConnectionId>,
    /// For each worker, whether it has yet to be notified of queued lines.
    unnotified: Vec<bool>,
    unnotified_count: usize,
}

impl Monitors {
    pub(crate) fn new(shared: Arc<Shared>, worker: usize) -> Self {
        let unnotified = vec![false; shared.workers.len()];
        Monitors { shared, worker, connections: Vec::new(), unnotified, unnotified_count: 0 }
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
    pub(crate) fn queue(&mut self, lines: &[u8]) {
        for (to, is_unnotified) in self.unnotified.iter_mut().enumerate() {
            if !lines.is_empty() && self.shared.workers[to].monitors.load(Relaxed) > 0 {
                lock(&self.shared.monitor_lines[to]).extend_from_slice(lines);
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
}

//! Coordinates the users of snapshots, of which only one runs at a time.

use ringfort_server::lock;

use super::Dependents;
use super::append_only::maintenance::configure_appender;
use super::append_only::rewrite::rewrite_if_due;
use super::snapshot::save::start_scheduled_save;
use crate::worker::{DataNode, Worker};

/// Called when a snapshot has started or ended, which changes how the AOF is written.
pub fn snapshot_changed(worker: &Worker) {
    configure_appender(worker);
}

/// Starts a pending full sync, BGSAVE or AOF rewrite, in this order of priority. Runs on worker 0.
pub fn start_pending(worker: &mut Worker) {
    DataNode::on_snapshot_released(worker);
    start_scheduled_save(worker);
    // Do not start a rewrite after a cancellation, or it would starve the task that cancelled.
    if !lock(&worker.node().shared.persistence.snapshot).schedule.is_cancelled() {
        rewrite_if_due(worker);
    }
}

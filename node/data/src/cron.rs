//! Periodic work, ten times per second. Worker 0 also does that of the whole node.

use ringfort_persistence::append_only::maintenance::watch_append_only;
use ringfort_persistence::append_only::rewrite::rewrite_if_due;
use ringfort_persistence::snapshot::save::{save_if_due, start_scheduled_save};
use ringfort_persistence::snapshot::{keep_pace, publish_handed_over_bytes};

use crate::cluster::report_drained_slots;
use crate::usage::watch_measuring;
use crate::worker::Worker;

pub fn run_periodic_work(worker: &mut Worker) {
    ringfort_links::maintenance::run_periodic_work(worker, worker.node().migrations.has_exports());
    keep_pace(worker);
    watch_measuring(worker);
    crate::search::run_periodic_work(worker);
    if worker.server().id() == 0 {
        report_drained_slots(worker);
        crate::tier::abort_transfers_if_blocked(worker);
        start_scheduled_save(worker);
        save_if_due(worker);
        watch_append_only(worker);
        rewrite_if_due(worker);
    }
    publish_handed_over_bytes(worker);
}

//! Periodic replication and persistence work, ten times per second. Each worker checks its own
//! replicas; worker 0 also does the node-wide work.

use ringfort_server::lock;

use crate::barrier::fail_uncommitted;
use crate::cluster::report_drained_slots;
use crate::persistence::append_only::maintenance::watch_append_only;
use crate::persistence::append_only::rewrite::rewrite_if_due;
use crate::persistence::pace::run_pace_cron;
use crate::persistence::snapshot::save::{save_if_due, start_scheduled_save};
use crate::persistence::snapshot::sinks::drop_stalled_replicas;
use crate::replication::channels::watch_channels;
use crate::replication::full_sync::start_sync_if_due;
use crate::replication::link::incoming::throttle_link_load;
use crate::replication::link::watch_link;
use crate::replication::progress::measure_rate;
use crate::replication::role::update_restrictions;
use crate::replication::serve::watch_replicas;
use crate::replication::synchronous::{driver, gate};
use crate::replication::transfers::expire_transfers;
use crate::replication::upkeep::{ping_replicas, trim_log};
use crate::slot_moves::has_exports;
use crate::usage::watch_measuring;
use crate::worker::Worker;

pub fn run_periodic_work(worker: &mut Worker) {
    watch_replicas(worker);
    fail_uncommitted(worker, worker.server().now().mono_ms(), gate::Failure::TimedOut);
    let has_waiting_replicas = !lock(&worker.node().shared.replication.waiting).is_empty();
    drop_stalled_replicas(worker, has_waiting_replicas);
    run_pace_cron(worker);
    watch_measuring(worker);
    throttle_link_load(worker, worker.node().config.persistence.key_load_delay);
    if worker.server().id() == 0 {
        watch_link(worker);
        report_drained_slots(worker);
        driver::tick_if_enabled(worker);
        expire_transfers(worker);
        watch_channels(worker);
        measure_rate(worker);
        start_sync_if_due(worker);
        update_restrictions(worker);
        ping_replicas(worker);
        trim_log(worker, has_exports(worker));
        start_scheduled_save(worker);
        save_if_due(worker);
        watch_append_only(worker);
        rewrite_if_due(worker);
    }
}

//! What becomes of the append-only file when the configuration changes, by the clock, and when the node ends.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_net::clock::monotonic_us;
use ringfort_replication::append_only::Place;
use ringfort_server::facts::Change;
use ringfort_server::tasks::{blocking_io, on_core, sleep_ms};

use super::super::{link, lock, snapshot};
use crate::config::{AppendFsync, Config};
use crate::data::core::{Core, CoreHandle};

/// A replica whose file is so many bytes behind takes no more from its primary.
const UNWRITTEN_BYTES_MAX: u64 = 64 << 20;

impl Core {
    /// To be called when the configuration has changed, and when a snapshot begins or ends.
    pub fn configure_appender(&self) {
        let replication = &self.shared.replication;
        let Some(appender) = replication.append_only.appender() else { return };
        // Under the lock, so that of two cores the later one has the last word.
        let snapshot = lock(&replication.snapshot);
        let persistence = &self.shared.config.current().persistence;
        let rests = snapshot.busy && persistence.no_appendfsync_on_rewrite;
        let policy = if rests { AppendFsync::No } else { persistence.appendfsync };
        appender.configure(policy, persistence.aof_timestamp_enabled, snapshot.busy);
    }

    /// By the clock, on core 0.
    pub fn watch_append_only(&mut self) {
        let appender = self.shared.replication.append_only.appender();
        if let Some(figures) = appender.as_ref().map(|appender| &appender.figures) {
            self.server.note_latency("aof-write", figures.slowest_write_us.swap(0, Relaxed));
            self.server.note_latency("aof-fsync-always", figures.slowest_sync_us.swap(0, Relaxed));
        }
        // What the primary sends would only gather in memory.
        let holds = appender.is_some_and(|appender| match appender.is_failing() {
            true => !self.config.replication.replica_ignore_disk_write_errors,
            false => appender.unwritten_bytes() > UNWRITTEN_BYTES_MAX,
        });
        match (std::mem::replace(&mut self.replication.is_held_for_file, holds), holds) {
            (false, true) => self.replication.link_holds += 1,
            (true, false) => self.end_hold(),
            _ => {}
        }
    }
}

/// `appendonly` has changed. `inside`: of a transaction, for whose end a rewrite waits.
pub async fn reconfigure(core: &CoreHandle, inside: bool, turn: Change<Config>) {
    let replication = Arc::clone(&core.borrow().shared.replication);
    let file = &replication.append_only;
    let is_wanted = core.borrow().config.persistence.appendonly;
    lock(&file.report).schedule(is_wanted && file.appender().is_none());
    if is_wanted {
        core.borrow_mut().rewrite_if_due();
        if inside || lock(&file.report).is_scheduled {
            crate::notice!(
                "AOF was enabled. An AOF background was scheduled to start when possible."
            );
        }
        return;
    }
    let closed = file.close(&replication);
    core.borrow_mut().wake_ack_waiters();
    let under_way = {
        let report = lock(&file.report);
        report.since_ms.inspect(|_| {
            crate::notice!("Killing running AOF rewrite child: it is a snapshot, and is given up");
            snapshot::give_up(&mut core.borrow_mut());
        })
    };
    if inside {
        return;
    }
    // The rewrite needs blocks to end, and a transaction that has them all may be waiting for its turn to change the configuration.
    drop(turn);
    // Who is answered may copy the files. A failure is in the log.
    if let Some(closed) = closed {
        let _ = blocking_io(core, move || closed.flush()).await;
    }
    while under_way.is_some() && lock(&file.report).since_ms == under_way {
        sleep_ms(core, 1).await;
    }
}

/// Gets all that the log has onto the disk, if there is a file. Error: why not.
pub async fn sync(core: &CoreHandle) -> Result<(), String> {
    let appender = core.borrow().shared.replication.append_only.appender();
    let Some(appender) = appender else { return Ok(()) };
    blocking_io(core, move || appender.flush()).await
}

/// Whether the next start would not take older files for the data. They are older until the first rewrite is over, for which this
/// waits a moment.
pub async fn has_all_data(core: &CoreHandle) -> bool {
    const PATIENCE_US: u64 = 2_000_000;
    let deadline_us = monotonic_us() + PATIENCE_US;
    while lacks_base(&core.borrow()) && monotonic_us() < deadline_us {
        sleep_ms(core, 5).await;
    }
    !lacks_base(&core.borrow())
}

/// Before a promotion: a write that was answered while the files are still those of older data would be lost in a crash. A disk that
/// fails holds up no failover.
pub async fn wait_for_base(core: &CoreHandle) {
    let is_coming = |core: &Core| {
        lacks_base(core) && lock(&core.shared.replication.append_only.report).failures_in_a_row == 0
    };
    if is_coming(&core.borrow()) {
        crate::notice!("The promotion waits until the append-only file has the data");
    }
    while is_coming(&core.borrow()) {
        sleep_ms(core, 1).await;
    }
}

fn lacks_base(core: &Core) -> bool {
    core.config.persistence.appendonly
        && !core.is_data_partial()
        && core.shared.replication.append_only.synced().is_none()
}

/// The node ends, and clients write nothing more: the file gets what is left, and says where it stands in the replication stream.
pub async fn end(core: &CoreHandle) {
    link::hold(core).await;
    let replication = Arc::clone(&core.borrow().shared.replication);
    // On the link's core, where no full sync changes one of these without the others.
    let last = on_core(core, 0, move |core| {
        let (replid, offset) = (replication.identity().replid(), replication.log.end());
        let database = core.replication.stream_database as u32;
        Some((replication.append_only.appender()?, Place { replid, offset, database }))
    });
    let Some((appender, place)) = last.await else { return };
    crate::notice!("Calling fsync() on the AOF file.");
    if let Err(error) = blocking_io(core, move || appender.flush_with(place.line())).await {
        crate::warning!("Fail to fsync the AOF file: {error}.");
    }
}

//! Slows writes to the slots of an export down to the rate at which the target takes them.
//!
//! Without this an export never catches up with clients that write faster than the target applies
//! the writes. A delayed command has not started and holds no locks. Reads and writes to other
//! slots are not delayed, except behind a delayed command on the same connection. A stalled target
//! delays no client: its export fails at a limit instead ([`export`](super::export)).

use ringfort_commands::migration::SlotExporter;
use ringfort_commands::table::{Command, Handler};
use ringfort_resp::slot::{Slot, slot_of};
use ringfort_server::conditions::wake_all;
use ringfort_server::tasks::sleep_ms;
use ringfort_server::{ConnectionId, Flow, Service, Wait, lock};

use crate::worker::{Connection, Worker};

/// The unsent bytes of a slot migration, over all workers, at which client writes are delayed. This
/// absorbs bursts.
const BACKLOG_BYTES_MAX: usize = 4 << 20;

/// The unsent bytes of a slot migration on one worker at which client writes are delayed once that
/// worker has scanned all its keys. This much may be left to send when all writes are paused for
/// the handover.
const SWEPT_BACKLOG_BYTES_MAX: usize = 256 << 10;

/// Delayed writes are retried when an export has caught up or ended. This timer covers a target
/// that has stalled, which sends nothing.
const STALL_CHECK_MS: u64 = 100;

/// Makes the connection wait if its command writes to a slot whose outgoing migration has too
/// much unsent data. Returns `None` if it may proceed.
#[cold]
pub fn throttle_for_export(
    worker: &mut Worker,
    index: ConnectionId,
    connection: &Connection,
    command: &Command,
) -> Option<Flow> {
    // With one worker, writes would otherwise reach the queues only once per iteration.
    worker.publish_propagated();
    let must_wait = connection.session().runs_any(command, |it| must_wait(worker, it));
    if !must_wait || connection.session().caller.is_primary {
        return None;
    }
    let moves = &mut worker.node_mut().cluster.as_mut()?.moves;
    moves.throttled.push(index);
    let is_first = moves.throttled.len() == 1;
    if !std::mem::replace(&mut moves.has_stall_timer, true) {
        let handle = worker.server().handle();
        worker.server_mut().spawn(async move {
            sleep_ms(&handle, STALL_CHECK_MS).await;
            let mut worker = handle.borrow_mut();
            worker.node_mut().cluster.iter_mut().for_each(|it| it.moves.has_stall_timer = false);
            retry_throttled(&mut worker);
        });
    }
    if is_first {
        // The worker that sends the full queue may be idle.
        wake_all(worker);
    }
    Some(Flow::Wait(Wait::Backlog))
}

/// Returns whether one worker's unsent slot migration data (`departure`) is large enough to
/// delay writers. The caller checks whether the target is stalled.
pub(super) fn is_export_behind(worker: &Worker, departure: &SlotExporter) -> bool {
    // Writers must slow down well before the export fails.
    let limit = worker.server().settings().output_replica;
    let limits = [limit.hard_bytes, limit.soft_bytes].into_iter().filter(|bytes| *bytes > 0);
    let total_bytes = limits.map(|bytes| bytes / 4).fold(BACKLOG_BYTES_MAX, usize::min);
    let mut bytes_max = total_bytes / worker.server().workers();
    if departure.is_swept() {
        bytes_max = bytes_max.min(SWEPT_BACKLOG_BYTES_MAX);
    }
    departure.backlog_bytes() > bytes_max
}

fn must_wait(worker: &Worker, command: &Command) -> bool {
    if !worker.may_write(command) {
        return false;
    }
    // In a cluster all keys of a command are in one slot.
    let slot = command.keys().next().map(slot_of);
    // A script that declares no keys may write to any slot.
    if slot.is_none() && !matches!(command.spec.handler, Handler::Script(_)) {
        return false;
    }
    let exports = worker.node().cluster.iter().flat_map(|cluster| &cluster.moves.leaving);
    let now_ms = worker.server().now().mono_ms();
    let is_behind = |departure: &SlotExporter, slot: Option<Slot>| {
        slot.is_none_or(|slot| departure.has_slot(slot)) && is_export_behind(worker, departure)
    };
    exports
        .filter(|leaving| !leaving.export.is_stalled(now_ms))
        .flat_map(|leaving| &leaving.export.departures)
        .any(|departure| is_behind(&lock(departure), slot))
}

/// Resumes this worker's delayed writers, which wait again if their export is still behind.
pub(super) fn retry_throttled(worker: &mut Worker) {
    let Some(cluster) = &mut worker.node_mut().cluster else { return };
    for index in std::mem::take(&mut cluster.moves.throttled) {
        worker.server_mut().end_wait(index, Wait::Backlog);
    }
}

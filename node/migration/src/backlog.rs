//! Decides which writes the node delays for an export.
//!
//! Without this an export never catches up with clients that write faster than the target applies
//! the writes. Reads and writes to other slots are not delayed, except behind a delayed command on
//! the same connection. A stalled target delays no client: its export fails at a limit instead
//! ([`export`](super::export)).

use ringfort_commands::migration::SlotExporter;
use ringfort_commands::table::{Command, Handler};
use ringfort_resp::slot::{Slot, slot_of};
use ringfort_server::lock;

use crate::Context;
use crate::export::ExportError;

/// The unsent bytes of a slot migration, over all workers, at which client writes are delayed. This
/// absorbs bursts.
const BACKLOG_BYTES_MAX: usize = 4 << 20;

/// The unsent bytes of a slot migration on one worker at which client writes are delayed once that
/// worker has scanned all its keys. This much may be left to send when all writes are paused for
/// the handover.
const SWEPT_BACKLOG_BYTES_MAX: usize = 256 << 10;

/// An export fails when its backlog reaches the output buffer limit. So writers are delayed long
/// before that, at the limit divided by this number.
const OUTPUT_LIMIT_DIVISOR: usize = 4;

/// Returns whether one worker's unsent slot migration data is large enough to
/// delay writers. The caller checks whether the target is stalled.
pub(super) fn is_export_behind(cx: &impl Context, exporter: &SlotExporter) -> bool {
    let limit_bytes = cx.output_limit().lowest_bytes().map_or(usize::MAX, |bytes| bytes as usize);
    let total_bytes = BACKLOG_BYTES_MAX.min(limit_bytes / OUTPUT_LIMIT_DIVISOR);
    let mut bytes_max = total_bytes / cx.workers();
    if exporter.is_swept() {
        bytes_max = bytes_max.min(SWEPT_BACKLOG_BYTES_MAX);
    }
    exporter.backlog_cost() > bytes_max
}

/// Returns whether the write `command` must wait.
pub fn delays(cx: &impl Context, command: &Command) -> bool {
    if !cx.migrations().has_exports() {
        return false;
    }
    // In a cluster all keys of a command are in one slot.
    let slot = command.keys().next().map(slot_of);
    // A script that declares no keys may write to any slot.
    if slot.is_none() && !matches!(command.spec.handler, Handler::Script(_)) {
        return false;
    }
    let exports = cx.migrations().leaving.iter();
    let now_ms = cx.now().mono_ms();
    let is_behind = |exporter: &SlotExporter, slot: Option<Slot>| {
        slot.is_none_or(|slot| exporter.has_slot(slot)) && is_export_behind(cx, exporter)
    };
    exports
        .filter(|leaving| !leaving.export.is_stalled(now_ms))
        .flat_map(|leaving| &leaving.export.exporters)
        .any(|exporter| is_behind(&lock(exporter), slot))
}

/// Fails the exports whose targets have stalled, which releases the cold values in their queues.
pub fn fail_stalled_exports(cx: &impl Context) {
    let now_ms = cx.now().mono_ms();
    for leaving in &cx.migrations().leaving {
        if leaving.export.is_stalled(now_ms) {
            leaving.export.fail(ExportError::BlocksTier);
        }
    }
}

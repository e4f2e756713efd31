//! Slot migration (CLUSTER MIGRATESLOTS): copies all keys of some slots to another node while
//! clients use them. The cluster's state machine decides when that happens and who owns the slots.
//!
//! - `source`, the source: every worker sends the keys that it owns, and then the changes to them.
//! - `export`, `backlog`: how the source bounds the changes that wait to be sent.
//! - `target`, the target: imported keys are stored separately until a slot map assigns the slots
//!   to this node, so no client sees half a slot.
//!
//! The source sends these `CLUSTER SYNCSLOTS` subcommands to the target's client port:
//!
//! - `ESTABLISH SOURCE id NAME name SLOTSRANGE first last …`. The reply is the target's number of
//!   workers.
//! - `RUN name worker commands`, repeatedly.
//! - `SNAPSHOT-EOF name`: all keys have been sent once. Earlier versions neither send nor accept
//!   it.
//! - `READY name`: everything has been sent, and writes are paused.
//!
//! The target's replicas get the imported keys through its replication stream. So that no key is
//! counted on two nodes, primaries also announce the start and end of a migration in that stream:
//!
//! | | Starts with | Ends with |
//! | --- | --- | --- |
//! | at the target, as Valkey does | `ESTABLISH …` | `FINISH NAME name` |
//! | at the source; Valkey's replicas ignore it | `LEAVE NAME name SLOTSRANGE …` | `LEFT NAME name` |
//!
//! A replica that is promoted in between deletes the keys of those slots that it does not own by
//! then.

pub mod backlog;
pub mod export;
mod imports;
pub mod source;
pub mod target;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use export::Export;
use ringfort_cluster::handover::{Halts, Signals};
use ringfort_cluster::id::NodeId;
use ringfort_cluster::slots::SlotSet;
use ringfort_commands::migration::SlotExporter;
use ringfort_core::keyspace::view::Keyspace;
pub use target::sync_slots;

use crate::worker::Worker;

/// A slot migration sends values of at least this many bytes in parts.
const HELD_BYTES_MIN: usize = 64 << 10;

/// One worker's state of an outgoing slot migration.
struct OutgoingMigration {
    name: NodeId,
    export: Arc<Export>,
    /// Whether client writes are paused for this slot migration.
    holds_writes: bool,
}

/// One worker's slot migration state.
#[derive(Default)]
pub struct SlotMoves {
    /// The steps before which DEBUG SLOTMIGRATION halts outgoing slot migrations. Used only on
    /// worker 0.
    pub halts: Halts,
    /// Worker 0 only: see [`Signals::ended_copies`].
    ended_copies: u64,
    leaving: Vec<OutgoingMigration>,
    imports: imports::Imports,
    /// Worker 0 only: the slots of the outgoing migrations whose end has not been announced to the
    /// replicas, by migration name.
    announced: BTreeMap<NodeId, SlotSet>,
    /// Worker 0 of a replica only: the slots of the migrations to and from its primary that were
    /// announced and have not ended, by migration name.
    at_primary: BTreeMap<NodeId, SlotSet>,
}

impl SlotMoves {
    fn signals(&self) -> Signals {
        Signals { halts: self.halts, ended_copies: self.ended_copies }
    }

    /// Returns the outgoing migration `name` unless it has ended on this worker. Its end undoes its
    /// effects, so nothing may be done for it afterwards.
    fn outgoing(&mut self, name: NodeId) -> Option<&mut OutgoingMigration> {
        self.leaving.iter_mut().find(|outgoing| outgoing.name == name)
    }

    fn begin_outgoing(&mut self, name: NodeId, export: Arc<Export>) {
        self.leaving.push(OutgoingMigration { name, export, holds_writes: false });
    }

    /// Stops the outgoing migration `name` if it is running. Returns whether its pause of writes must
    /// end. The next migration may have begun its own before the order to stop arrives.
    fn end_outgoing(&mut self, name: NodeId) -> Option<bool> {
        let ended = self.leaving.extract_if(.., |outgoing| outgoing.name == name).last()?;
        // A sender that waits for a stalled target keeps the export alive, so free its queues now.
        ended.export.fail(export::ExportError::Cancelled);
        Some(ended.holds_writes && !self.leaving.iter().any(|other| other.holds_writes))
    }

    /// Returns the slots that migration `name` imports, or an empty set if it is not running.
    pub fn imported_slots(&self, name: NodeId) -> SlotSet {
        self.imports.slots(name).cloned().unwrap_or_default()
    }

    /// Records on a replica the start (`Some`) or end (`None`) of one of its primary's slot
    /// migrations. Returns the slots previously recorded for it.
    fn note_at_primary(&mut self, name: NodeId, slots: Option<SlotSet>) -> Option<SlotSet> {
        match slots {
            Some(slots) => self.at_primary.insert(name, slots),
            None => self.at_primary.remove(&name),
        }
    }
}

/// Panics outside cluster mode, where neither CLUSTER SYNCSLOTS nor a control thread runs.
pub fn moves(worker: &mut Worker) -> &mut SlotMoves {
    &mut worker.node_mut().cluster.as_mut().expect("slots migrate only in cluster mode").moves
}

/// Reports the pending propagated commands to the outgoing slot migrations. Call this before
/// the commands are moved elsewhere and before their stripes are unlocked.
#[inline]
pub fn follow_propagated(worker: &mut Worker) {
    record_change(worker, |exporter, keyspace| exporter.follow(keyspace, &keyspace.propagated));
}

fn record_change(worker: &Worker, change: impl Fn(&mut SlotExporter, &Keyspace)) {
    let leaving = worker.node().cluster.iter().flat_map(|cluster| &cluster.moves.leaving);
    for OutgoingMigration { export, .. } in leaving {
        let limit_bytes = worker.server().settings().output_replica.hard_bytes;
        export.record(limit_bytes, |exporter| change(exporter, worker.keyspace()));
    }
}

/// Tells the outgoing slot migrations that a script's writes to this key, which were already
/// reported to them, have been rolled back.
pub fn follow_undone(worker: &mut Worker, database: usize, key: &[u8]) {
    record_change(worker, |exporter, keyspace| exporter.take_back(keyspace, database, key));
}

#[inline]
pub fn has_exports(worker: &Worker) -> bool {
    worker.node().cluster.as_ref().is_some_and(|cluster| !cluster.moves.leaving.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: the late end of one migration does not resume writes during another's handover.
    #[test]
    fn writes_stay_paused_while_any_migration_needs_that() {
        let (mut moves, names) =
            (SlotMoves::default(), [1, 2].map(|it| NodeId::from_random([it; 20])));
        for name in names {
            moves.begin_outgoing(name, Export::new(1));
            moves.outgoing(name).unwrap().holds_writes = true;
        }
        assert_eq!(names.map(|name| moves.end_outgoing(name)), [Some(false), Some(true)]);
    }
}

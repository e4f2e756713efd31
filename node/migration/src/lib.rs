//! The driver of slot migration (CLUSTER MIGRATESLOTS): copies all keys of some slots to another
//! node while clients use them. The cluster's state machine decides when that happens and who owns
//! the slots.
//!
//! - `source`, the source: every worker sends the keys that it owns, and then the changes to them.
//! - `export`, `backlog`: how the source bounds the changes that wait to be sent.
//! - `target`, the target: imported keys are stored separately until a slot map assigns the slots
//!   to this node, so no client sees half a slot.
//! - `notices`: how a primary announces its migrations to its replicas.
//!
//! The source sends these `CLUSTER SYNCSLOTS` subcommands to the target's client port:
//!
//! - `ESTABLISH SOURCE id NAME name SLOTSRANGE first last …`. The reply is the target's number of
//!   workers.
//! - `RUN name worker commands`, repeatedly. The reply is OK, or the size of the cold values that
//!   the commands have made the target read.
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

#![forbid(unsafe_code)]

pub mod backlog;
mod export;
mod imports;
mod notices;
pub mod source;
pub mod target;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use export::Export;
use notices::MigrationNotice;
use ringfort_cluster::handover::{Halts, Signals};
use ringfort_cluster::id::NodeId;
use ringfort_cluster::slots::SlotSet;
use ringfort_control::Control;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_core::propagation::commands::PropagatedCommands;
use ringfort_engine::KeyAccess;
use ringfort_resp::Value;
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::slot::Slot;
use ringfort_server::outgoing::OutgoingError;
use ringfort_server::{Handle, Message, OutputLimit, WorkerId};
pub use target::sync_slots;

/// A slot migration sends values of at least this many bytes in parts.
const HELD_BYTES_MIN: usize = 64 << 10;

/// All that this crate can reach of a worker.
pub trait Context: KeyAccess + Host<<Self as KeyAccess>::Node> {}

impl<C: KeyAccess + Host<C::Node>> Context for C {}

/// What the node `N` provides on its workers, which must be in cluster mode.
pub trait Host<N>: Sized {
    /// The interface through which the cluster's control thread reaches the workers.
    type Data: ringfort_control::Data;

    /// Returns this worker's slot migrations.
    fn migrations(&self) -> &Migrations;

    /// Like [`Self::migrations`], but mutable.
    fn migrations_mut(&mut self) -> &mut Migrations;

    /// Returns the address of the cluster's control thread.
    fn control(&self) -> WorkerId<Control<Self::Data>>;

    /// Returns whether this node owns all of `slots`, and no other node may have claimed any.
    fn keeps(&self, slots: &SlotSet) -> bool;

    /// Excludes the keys of `slots` from counts and scans, or includes them again.
    fn set_hidden(&mut self, slots: &SlotSet, is_hidden: bool);

    /// Deletes the keys of `slots`, and propagates that.
    fn drop_slots(cx: &Handle<Self>, slots: &SlotSet) -> impl Future<Output = ()>;

    /// Evicts keys if necessary. Fails if the node remains over `maxmemory`.
    fn make_room_for_import(&mut self) -> Result<(), Error>;

    /// Gives the running snapshot the rest of the imported keys, before an import ends.
    fn capture_imports(&mut self);

    /// Returns `client-output-buffer-limit replica`.
    fn output_limit(&self) -> OutputLimit;

    /// Returns whether this node is a synchronous primary, whose reads are never stale.
    fn has_linearizable_reads(&self) -> bool;

    /// Resumes the writers that an export has delayed. They wait again if it is still behind.
    fn retry_throttled(&mut self);

    /// Sends a command to the node at `host` and `port`, with the replication credentials.
    fn ask(
        cx: &Handle<Self>,
        host: &str,
        port: u16,
        words: &[&[u8]],
    ) -> impl Future<Output = Result<Value, OutgoingError>>;

    /// Gives the target of an export what it needs besides the keys to serve their slots. It is
    /// called first, and again once writes are paused.
    fn prepare_target(
        cx: &Handle<Self>,
        host: &str,
        port: u16,
    ) -> impl Future<Output = Result<(), String>>;

    /// Starts the replication log, if it is not active.
    fn begin_log(cx: &Handle<Self>) -> impl Future<Output = ()>;

    /// Appends a command without keys to the log.
    fn log_notice(&mut self, args: &Args);

    /// Appends writes to imported keys to the log.
    fn log_writes(&mut self, propagated: &PropagatedCommands);

    /// Identifies a time during which this node has led one synchronous term, or has not led.
    fn period(&self) -> u64;

    /// Waits until the log so far is committed. Fails if that takes too long, or `period` has
    /// ended.
    fn confirm(cx: &Handle<Self>, period: u64) -> impl Future<Output = Result<(), Error>>;

    /// Waits until the AOF has synced the log so far, and up to `replicas_ms` for the replicas.
    fn store_log(cx: &Handle<Self>, replicas_ms: u64) -> impl Future<Output = Result<(), Error>>;
}

/// One worker's state of an outgoing slot migration.
struct OutgoingMigration {
    name: NodeId,
    slots: SlotSet,
    export: Arc<Export>,
    /// Whether client writes are paused for this slot migration.
    holds_writes: bool,
}

/// One worker's slot migration state.
#[derive(Default)]
pub struct Migrations {
    /// The steps before which DEBUG SLOTMIGRATION halts outgoing slot migrations. Used only on
    /// worker 0.
    halts: Halts,
    /// Worker 0 only: see [`Signals::ended_copies`].
    ended_copies: u64,
    leaving: Vec<OutgoingMigration>,
    imports: imports::Imports,
    /// Worker 0 only: the slots of the outgoing migrations whose end has not been announced to the
    /// replicas, by migration name.
    announced: BTreeMap<NodeId, SlotSet>,
    /// Worker 0 of a replica only: the migrations to and from its primary that were announced and
    /// have not ended, by name.
    at_primary: BTreeMap<NodeId, MigrationNotice>,
}

impl Migrations {
    /// Returns the steps before which DEBUG SLOTMIGRATION halts an export. Use it on worker 0.
    pub fn halts_mut(&mut self) -> &mut Halts {
        &mut self.halts
    }

    /// Returns whether any outgoing migration is running.
    #[inline]
    pub fn has_exports(&self) -> bool {
        !self.leaving.is_empty()
    }

    /// Returns whether writes are paused in order to hand `slot` over.
    pub fn is_handing_over(&self, slot: Slot) -> bool {
        self.leaving.iter().any(|outgoing| outgoing.holds_writes && outgoing.slots.contains(slot))
    }

    /// Returns the separate key spaces that hold the keys imported so far, one per migration.
    pub fn imported_keys(&mut self) -> impl Iterator<Item = &mut Keyspace> {
        self.imports.keyspaces()
    }

    /// Forgets the migrations that the former primary announced, after this node is promoted.
    /// Returns the slots whose import had not ended.
    pub fn forget_those_at_primary(&mut self) -> SlotSet {
        let notices = std::mem::take(&mut self.at_primary).into_values();
        let imports = notices.filter(|notice| notice.arrives);
        imports.fold(SlotSet::default(), |slots, import| slots.with(&import.slots))
    }

    fn signals(&self) -> Signals {
        Signals { halts: self.halts, ended_copies: self.ended_copies }
    }

    /// Returns the outgoing migration `name` unless it has ended on this worker. Its end undoes its
    /// effects, such as a pause of writes. Nothing would undo a later one, so callers check this
    /// first.
    fn outgoing(&mut self, name: NodeId) -> Option<&mut OutgoingMigration> {
        self.leaving.iter_mut().find(|outgoing| outgoing.name == name)
    }

    fn begin_outgoing(&mut self, name: NodeId, slots: SlotSet, export: Arc<Export>) {
        self.leaving.push(OutgoingMigration { name, slots, export, holds_writes: false });
    }

    /// Stops the outgoing migration `name` if it is running. Returns whether writes must resume.
    /// The next migration may have paused them too before this order arrives, and they then stay
    /// paused.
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

    /// Records on a replica the start or end of one of its primary's slot migrations. Returns the
    /// slots previously recorded for it.
    fn note_at_primary(&mut self, notice: MigrationNotice) -> Option<SlotSet> {
        let before = match notice.arrives || notice.leaves {
            true => self.at_primary.insert(notice.name, notice),
            false => self.at_primary.remove(&notice.name),
        };
        before.map(|notice| notice.slots)
    }
}

fn tell_control<C: Context>(cx: &mut C, job: impl FnOnce(&mut Control<C::Data>) + Send + 'static) {
    cx.send(cx.control().worker, Message::post(job));
}

/// Reports the pending propagated commands to the outgoing slot migrations. Call this before
/// the commands are moved elsewhere and before their stripes are unlocked.
#[inline]
pub fn follow_propagated(cx: &mut impl Context) {
    let keyspace = cx.keyspace();
    for OutgoingMigration { export, .. } in &cx.migrations().leaving {
        let limit_bytes = cx.output_limit().hard_bytes;
        export.record(limit_bytes, |exporter| exporter.follow(keyspace, &keyspace.propagated));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: the late end of one migration does not resume writes during another's handover.
    #[test]
    fn writes_stay_paused_while_any_migration_needs_that() {
        let mut moves = Migrations::default();
        let names = [1, 2].map(|byte| NodeId::from_random([byte; 20]));
        for name in names {
            moves.begin_outgoing(name, SlotSet::default(), Export::new(1));
            moves.outgoing(name).unwrap().holds_writes = true;
        }
        assert_eq!(names.map(|name| moves.end_outgoing(name)), [Some(false), Some(true)]);
    }
}

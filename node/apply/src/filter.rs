//! Decides what happens to each command of the primary's stream or an AOF.
//!
//! | command | action |
//! | --- | --- |
//! | data commands, and SELECT, MULTI and EXEC | run |
//! | SCRIPT LOAD and FLUSH, FUNCTION, PUBLISH | run |
//! | TRIMSLOTS | delete the keys of the slots that have moved away |
//! | CLUSTER SETSLOT, FAILOVER | pass to the cluster's state machine (`machine/streamed`) |
//! | CLUSTER SYNCSLOTS | record which slots are being imported or exported |
//! | any other command that changes no data | skip |
//! | a write that cannot run as it did on the primary, or SELECT of a missing database | break the link |
//! | an unknown command or invalid RESP | break the link |
//!
//! Commands are **skipped** rather than rejected because their bytes count in the offset, and the
//! node could never get past them otherwise. They must not run either. SAVE and REPLICAOF would
//! deadlock, because they wait for the link to finish its commands, including themselves.
//! SUBSCRIBE, MONITOR and RESET would change how later commands run.
//!
//! **Breaking** the link leaves the data and the offset unchanged. Continuing would make the data
//! diverge from the primary's.
//!
//! For commands that run and fail, see [`errors`](super::errors).

use ringfort_cluster::slots::{SlotSet, parse_slot};
use ringfort_commands::table::{
    self, Command, Flags, Handler, NodeCommand, ProcessRole, SessionCommand, Spec,
};
use ringfort_resp::args::Args;
use ringfort_resp::slot::Slot;

use crate::Context;

/// Commands of other servers that are skipped, because they set metadata that this node does
/// not store: eviction exemptions, and the indexes of a Valkey cluster.
const IGNORED_COMMANDS: [&str; 2] = ["bless", VALKEY_INDEX_UPDATE];

/// The command with which a Valkey cluster creates or drops an index, in a format of its own.
const VALKEY_INDEX_UPDATE: &str = "ft.internal_update";

/// What to do with one command of the stream.
pub enum Action {
    /// Run the command. An unknown command gets this too, because it may have been renamed.
    Run,
    /// Skip the named command, which changes no data.
    Skip(&'static str),
    /// Delete the keys of these slots, which have moved to another shard.
    DropSlots(SlotSet),
}

/// Decides about a command whose table row is `spec`. The error says why the stream must end.
#[inline]
pub fn classify(
    cx: &mut impl Context,
    args: &Args,
    spec: Option<&'static Spec>,
    is_file: bool,
    in_transaction: bool,
) -> Result<Action, String> {
    let Some(spec) = spec else {
        if let Some(loss) = lost_index(args) {
            ringfort_server::warning!("{loss}");
        }
        return Ok(classify_unknown(args, in_transaction));
    };
    if is_file && is_for_replicas_only(spec) {
        return Ok(Action::Skip(spec.name));
    }
    if in_transaction {
        cx.stream_mut().errors.validate_queued(&Command { spec, args: *args })?;
    }
    // If an invalid SELECT were skipped, later writes would go to the wrong database.
    if let Handler::Session(SessionCommand::Select) = spec.handler
        && let Err(error) = cx.database_named(args.at(1))
    {
        let name = String::from_utf8_lossy(args.at(1));
        let databases = cx.settings().databases;
        return Err(format!(
            "it sent 'SELECT {name}', but this node has {databases} databases: {}",
            error.0
        ));
    }
    classify_known(spec)
}

/// If the command defines an index that a node leaves out, returns a message for the operator.
pub fn lost_index(args: &Args) -> Option<String> {
    if !args.is(0, VALKEY_INDEX_UPDATE) {
        return None;
    }
    Some(format!(
        "Ignoring a change of the index \"{}\", because a Valkey cluster's format is not \
         supported. If the index is needed, create it with FT.CREATE",
        args.get(1)?.escape_ascii()
    ))
}

/// Returns why a stream ends at a command that is unknown or has the wrong number of arguments.
pub fn unknown_command(args: &Args) -> String {
    let error = table::resolve_for(ProcessRole::OfData, args).err();
    let error = error.unwrap_or_else(|| table::lookup::unknown_command(args));
    format!("it sent '{}': {}", String::from_utf8_lossy(args.at(0)), error.0)
}

/// Checks a command from an AOF independently of the configuration; the caller must check SELECT.
/// Returns its table entry, or `None` for a known command of newer servers that has none. The error
/// says why the load would stop.
pub fn validate_stored(args: &Args, in_transaction: bool) -> Result<Option<&'static Spec>, String> {
    match table::resolve(args) {
        Ok(spec) if is_for_replicas_only(spec) => Ok(Some(spec)),
        Ok(spec) => classify_known(spec).map(|_| Some(spec)),
        Err(error) => match classify_unknown(args, in_transaction) {
            Action::Run => Err(error.0.into_owned()),
            _ => Ok(None),
        },
    }
}

fn classify_unknown(args: &Args, in_transaction: bool) -> Action {
    if let Some(name) = IGNORED_COMMANDS.into_iter().find(|name| args.is(0, name)) {
        return Action::Skip(name);
    }
    match trimmed_slots(args) {
        Some(slots) if !in_transaction => Action::DropSlots(slots),
        _ => Action::Run,
    }
}

#[inline]
fn classify_known(spec: &'static Spec) -> Result<Action, String> {
    use NodeCommand::*;
    let runs = match spec.handler {
        Handler::Session(which) => {
            use SessionCommand::{Quit, Reset, Watch};
            // A transaction that succeeded on the primary must not fail here because of a watched
            // key.
            !matches!(which, Quit | Reset | Watch)
        }
        Handler::Node(Flushdb | Flushall | Swapdb | Publish | Spublish | Function) => true,
        // For example SCRIPT LOAD, which Redis replicated up to 6.2 so that EVALSHA finds its
        // script.
        Handler::Node(_) => spec.flags.contains(Flags::STREAMED),
        Handler::Keys(_) | Handler::Script(_) | Handler::Container => true,
    };
    if runs {
        Ok(Action::Run)
    } else if spec.flags.contains(Flags::WRITE) {
        Err(format!("it sent '{}', which is not allowed in a replication stream", spec.name))
    } else {
        Ok(Action::Skip(spec.name))
    }
}

/// Returns whether a command in an AOF was meant only for the replicas at the time (PUBLISH,
/// CLUSTER) and is skipped on load.
fn is_for_replicas_only(spec: &Spec) -> bool {
    let is_published =
        matches!(spec.handler, Handler::Node(NodeCommand::Publish | NodeCommand::Spublish));
    is_published || matches!(spec.handler, Handler::Node(NodeCommand::Cluster))
}

/// Parses `TRIMSLOTS RANGES count first last …`, with which Redis 8.4 and later tells replicas to
/// delete the keys of migrated slots. Returns `None` for any other command. Clients cannot use this
/// command here.
fn trimmed_slots(args: &Args) -> Option<SlotSet> {
    /// The index of the first range's first slot.
    const RANGES_AT: usize = 3;
    if !args.is(0, "trimslots") || !args.is(1, "ranges") {
        return None;
    }
    let bounds = args.len().saturating_sub(RANGES_AT);
    if bounds == 0 || !bounds.is_multiple_of(2) {
        return None;
    }
    let mut slots = SlotSet::default();
    for at in (RANGES_AT..args.len()).step_by(2) {
        let first = parse_slot(args.at(at)).ok()?;
        let last = parse_slot(args.at(at + 1)).ok()?;
        (first.number()..=last.number()).filter_map(Slot::new).for_each(|slot| slots.insert(slot));
    }
    Some(slots)
}

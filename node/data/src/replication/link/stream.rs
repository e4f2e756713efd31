//! Decides what the link does with each command in its primary's stream.
//!
//! | command | action |
//! | --- | --- |
//! | data commands, and SELECT, MULTI and EXEC | run |
//! | SCRIPT LOAD and FLUSH, FUNCTION, PUBLISH | run |
//! | TRIMSLOTS | delete the keys of the slots that have moved away |
//! | CLUSTER SETSLOT, FAILOVER | pass to the cluster's state machine (`machine/streamed`) |
//! | CLUSTER SYNCSLOTS | record which slots are being imported or exported (`slot_moves`) |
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

use ringfort_cluster::slots::SlotSet;
use ringfort_commands::table::{self, Command, Flags, Handler, NodeCommand, SessionCommand, Spec};
use ringfort_engine::Prepared;
use ringfort_resp::args::Args;
use ringfort_resp::slot::Slot;
use ringfort_server::{ConnectionId, Flow, Wait};

use crate::cluster::{drop_keys, parse_slot};
use crate::replication::link::errors::break_link_after_error;
use crate::replication::link::{PrimaryLink, break_link};
use crate::worker::{Connection, Worker};

/// Commands of newer Redis versions that are skipped, because they set metadata that this node does
/// not store: eviction exemptions.
const IGNORED_COMMANDS: [&str; 1] = ["bless"];

enum StreamAction {
    Data,
    /// The replicated command changes no data and is skipped.
    Beside,
    /// The replicated command cannot be applied and ends the replication link, for this reason.
    Fault(String),
}

/// Filters a command from the primary or the AOF. Returns `None` if it should run normally.
/// Otherwise it was skipped, was handled here (TRIMSLOTS) or broke the link, and the result
/// says how the input continues.
pub fn refuse_streamed(
    worker: &mut Worker,
    index: ConnectionId,
    connection: &mut Connection,
    args: &Args,
    prepared: &Prepared,
) -> Option<Flow> {
    // Replies to the primary are discarded.
    connection.output_mut().clear();
    if break_link_after_error(worker, connection) {
        return Some(Flow::Wait(Wait::None));
    }
    let Some(spec) = prepared.spec else {
        if let Some(name) = IGNORED_COMMANDS.into_iter().find(|name| args.is(0, name)) {
            return Some(pass_over(connection, name));
        }
        let slots = trimmed_slots(args).filter(|_| !connection.session().in_transaction())?;
        return Some(worker.start_task(index, connection, |client| async move {
            drop_keys(&client.worker, &slots).await;
            Vec::new()
        }));
    };
    let is_file = connection.kind().link().is_some_and(PrimaryLink::is_file);
    if is_file && is_for_replicas_only(spec) {
        return Some(Flow::Next);
    }
    let command = Command { spec, args: *args };
    if connection.session().in_transaction()
        && let Err(fault) = worker.node_mut().replication.errors.validate_queued(&command)
    {
        break_link(worker, index, connection, &fault);
        return Some(Flow::Wait(Wait::None));
    }
    match place_in_stream(worker, &command) {
        StreamAction::Data => None,
        StreamAction::Beside => Some(pass_over(connection, spec.name)),
        StreamAction::Fault(fault) => {
            break_link(worker, index, connection, &fault);
            Some(Flow::Wait(Wait::None))
        }
    }
}

fn place_in_stream(worker: &Worker, command: &Command) -> StreamAction {
    let Handler::Session(SessionCommand::Select) = command.spec.handler else {
        return place_on_any_node(command);
    };
    // If an invalid SELECT were skipped, later writes would go to the wrong database.
    let Err(error) = worker.database_named(command.args.at(1)) else { return StreamAction::Data };
    let name = String::from_utf8_lossy(command.args.at(1));
    let databases = worker.settings().databases;
    StreamAction::Fault(format!(
        "it sent 'SELECT {name}', but this node has {databases} databases: {}",
        error.0
    ))
}

/// Checks a command from an AOF independently of the configuration; the caller must check SELECT.
/// Returns its table entry, or `None` for a known command of newer servers that has none. The error
/// says why the load would stop.
pub fn validate_stored(args: &Args, in_transaction: bool) -> Result<Option<&'static Spec>, String> {
    let spec = match table::resolve(args) {
        Ok(spec) => spec,
        Err(_) if IGNORED_COMMANDS.iter().any(|name| args.is(0, name)) => return Ok(None),
        Err(_) if !in_transaction && trimmed_slots(args).is_some() => return Ok(None),
        Err(error) => return Err(error.0.into_owned()),
    };
    match place_on_any_node(&Command { spec, args: *args }) {
        StreamAction::Fault(fault) if !is_for_replicas_only(spec) => Err(fault),
        _ => Ok(Some(spec)),
    }
}

fn place_on_any_node(command: &Command) -> StreamAction {
    use NodeCommand::*;
    let spec = command.spec;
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
        StreamAction::Data
    } else if spec.flags.contains(Flags::WRITE) {
        StreamAction::Fault(format!(
            "it sent '{}', which is not allowed in a replication stream",
            spec.name
        ))
    } else {
        StreamAction::Beside
    }
}

/// Returns whether a command in an AOF was meant only for the replicas at the time (PUBLISH,
/// CLUSTER) and is skipped on load.
fn is_for_replicas_only(spec: &Spec) -> bool {
    let is_published =
        matches!(spec.handler, Handler::Node(NodeCommand::Publish | NodeCommand::Spublish));
    is_published || matches!(spec.handler, Handler::Node(NodeCommand::Cluster))
}

fn pass_over(connection: &mut Connection, name: &str) -> Flow {
    let link = connection.kind_mut().link_mut().filter(|link| !link.is_file());
    if link.is_some_and(|link| !std::mem::replace(&mut link.has_skipped, true)) {
        ringfort_server::notice!(
            "Skipping '{name}' in the primary's stream because it changes no data. Further skipped \
             commands are not logged"
        );
    }
    Flow::Next
}

/// Parses `TRIMSLOTS RANGES count first last …`, with which Redis 8.4 and later tells replicas to
/// delete the keys of migrated slots. Returns `None` for any other command. Clients cannot use this
/// command here.
fn trimmed_slots(args: &Args) -> Option<SlotSet> {
    if !args.is(0, "trimslots")
        || !args.is(1, "ranges")
        || args.len() < 5
        || args.len().is_multiple_of(2)
    {
        return None;
    }
    let mut slots = SlotSet::default();
    for at in (3..args.len()).step_by(2) {
        let (first, last) = (parse_slot(args.at(at)).ok()?, parse_slot(args.at(at + 1)).ok()?);
        (first.number()..=last.number()).filter_map(Slot::new).for_each(|slot| slots.insert(slot));
    }
    Some(slots)
}

//! Decides what the link does with each command in its primary's stream.
//!
//! | command | what happens |
//! | --- | --- |
//! | on data, with what stands around it (SELECT, MULTI, EXEC) | runs |
//! | SCRIPT LOAD and FLUSH, FUNCTION, PUBLISH | runs |
//! | TRIMSLOTS | the keys of slots that have left are removed |
//! | CLUSTER SETSLOT, FAILOVER | goes to the cluster's state machine (`machine/streamed`) |
//! | CLUSTER SYNCSLOTS | tells which slots arrive or leave (`data/slot_moves`) |
//! | any other that changes no data | is passed over |
//! | a write that cannot be run here as on the primary, SELECT of a database that is not here | breaks the link |
//! | an unknown command, bytes that are no command | breaks the link |
//!
//! Commands are **passed over**, not refused, because their bytes count in the offset: without what comes behind them this node
//! would stay behind for ever. They must not run either. SAVE and REPLICAOF would be a deadlock, as they wait until the link has
//! done all that it began, themselves included. SUBSCRIBE, MONITOR and RESET would change how what follows is run.
//!
//! A **broken** link leaves data and offset as they are. To go on would make the data differ from the primary's.
//!
//! For commands that run and fail, see [`errors`](super::errors).

use ringfort_cluster::slots::SlotSet;
use ringfort_core::command_table::{
    self, Command, Flags, Handler, NodeCommand, SessionCommand, Spec,
};
use ringfort_core::resp::args::Args;
use ringfort_core::slot::Slot;
use ringfort_server::{Flow, Wait};

use super::PrimaryLink;
use crate::data::cluster::{drop_keys, parse_slot};
use crate::data::core::{Connection, Core};
use crate::data::route::Prepared;

/// Commands of newer versions of Redis on what this node does not keep with its data: which keys are not to be evicted, and what
/// streams remember of producers.
const SAYS_NOTHING_HERE: [&str; 3] = ["bless", "xcfgset", "xidmprecord"];

enum Place {
    Data,
    /// It changes none, and is not to be run here.
    Beside,
    /// Why the stream cannot be followed past it.
    Fault(String),
}

impl Core {
    /// How the link goes on without a command of the primary. `None`: the command runs.
    pub fn refuse_streamed(
        &mut self,
        index: u32,
        connection: &mut Connection,
        args: &Args,
        prepared: &Prepared,
    ) -> Option<Flow> {
        // Replies to a primary go nowhere.
        connection.output.clear();
        if self.break_link_after_error(connection) {
            return Some(Flow::Wait(Wait::None));
        }
        let Some(spec) = prepared.spec else {
            if let Some(name) = SAYS_NOTHING_HERE.into_iter().find(|name| args.is(0, name)) {
                return Some(pass_over(connection, name));
            }
            let slots = trimmed_slots(args).filter(|_| !connection.session.in_transaction())?;
            return Some(self.start_task(index, connection, |client| async move {
                drop_keys(&client.core, &slots).await;
                Vec::new()
            }));
        };
        let is_file = connection.purpose.link().is_some_and(PrimaryLink::is_file);
        if is_file && is_for_others(spec) {
            return Some(Flow::Next);
        }
        let command = Command { spec, args: *args };
        if connection.session.in_transaction()
            && let Err(fault) = self.replication.errors.validate_queued(&command)
        {
            self.break_link(index, connection, &fault);
            return Some(Flow::Wait(Wait::None));
        }
        match self.place_in_stream(&command) {
            Place::Data => None,
            Place::Beside => Some(pass_over(connection, spec.name)),
            Place::Fault(fault) => {
                self.break_link(index, connection, &fault);
                Some(Flow::Wait(Wait::None))
            }
        }
    }

    fn place_in_stream(&self, command: &Command) -> Place {
        let Handler::Session(SessionCommand::Select) = command.spec.handler else {
            return place_on_any_node(command);
        };
        // What comes behind it would be written to the database before.
        let Err(error) = self.database_named(command.args.at(1)) else { return Place::Data };
        let name = String::from_utf8_lossy(command.args.at(1));
        let databases = self.settings.databases;
        Place::Fault(format!(
            "it sent 'SELECT {name}', and there are {databases} databases here: {}",
            error.0
        ))
    }
}

/// What a node makes of a command in an append-only file, as far as its configuration has no say: SELECT is the caller's.
/// `None`: a command of newer servers that is not in the table. Error: why the file is not run past it.
pub fn judge_stored(args: &Args, in_transaction: bool) -> Result<Option<&'static Spec>, String> {
    let spec = match command_table::resolve(args) {
        Ok(spec) => spec,
        Err(_) if SAYS_NOTHING_HERE.iter().any(|name| args.is(0, name)) => return Ok(None),
        Err(_) if !in_transaction && trimmed_slots(args).is_some() => return Ok(None),
        Err(error) => return Err(error.0.into_owned()),
    };
    match place_on_any_node(&Command { spec, args: *args }) {
        Place::Fault(fault) if !is_for_others(spec) => Err(fault),
        _ => Ok(Some(spec)),
    }
}

fn place_on_any_node(command: &Command) -> Place {
    use NodeCommand::*;
    let spec = command.spec;
    let runs = match spec.handler {
        Handler::Session(which) => {
            use SessionCommand::{Quit, Reset, Watch};
            // A transaction that was one for the primary must not fail here over a key that was watched.
            !matches!(which, Quit | Reset | Watch)
        }
        Handler::Node(Flushdb | Flushall | Swapdb | Publish | Spublish | Function) => true,
        // SCRIPT LOAD, for one: Redis sent it up to 6.2, so that EVALSHA finds its script.
        Handler::Node(_) => spec.flags.has(Flags::STREAMED),
        Handler::Keys(_) | Handler::Script(_) | Handler::Container => true,
    };
    if runs {
        Place::Data
    } else if spec.flags.has(Flags::WRITE) {
        Place::Fault(format!("it sent '{}', which does not belong into a stream", spec.name))
    } else {
        Place::Beside
    }
}

/// In a file: what was meant for replicas of that time, not for the data.
fn is_for_others(spec: &Spec) -> bool {
    let is_published =
        matches!(spec.handler, Handler::Node(NodeCommand::Publish | NodeCommand::Spublish));
    is_published || matches!(spec.handler, Handler::Node(NodeCommand::Cluster))
}

fn pass_over(connection: &mut Connection, name: &str) -> Flow {
    let link = connection.purpose.link_mut().filter(|link| !link.is_file());
    if link.is_some_and(|link| !std::mem::replace(&mut link.has_passed_over, true)) {
        crate::notice!(
            "The primary's stream has '{name}', which changes no data: it and its like are passed over"
        );
    }
    Flow::Next
}

/// The slots of TRIMSLOTS RANGES count first last …, by which Redis from 8.4 on has its replicas remove the keys of slots that
/// have left. Clients have no such command here.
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

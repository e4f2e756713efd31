//! The target side of a slot migration. Imported keys are staged in a separate key space that
//! behaves like a replica's: keys do not expire, whatever the two nodes' clocks say, and there is
//! no eviction and no keyspace events.

use ringfort_core::keyspace::keys::{Caller, Keys};
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_core::propagation::commands::PropagatedCommands;
use ringfort_resp::error::Error;
use ringfort_resp::text::number;
use ringfort_resp::{Batch, Limits, Parser, Protocol, Reply};
use ringfort_store::Cursor;

use crate::cold::{self, ColdValue};
use crate::handlers::context::Cx;
use crate::table::{Command, Handler, SessionCommand};

/// The maximum number of commands that a slot migration's target parses from its input in one
/// batch.
const PARSED_MAX: usize = 64;

/// The commands for which cold values are read ahead.
const AHEAD_COMMANDS_MAX: usize = 256;

pub struct SlotImporter {
    keyspace: Keyspace,
    parsed: Batch,
}

/// The next command to run of those that the source has sent together.
#[derive(Default)]
pub struct ImportPosition {
    /// Where the commands that are parsed together start, and its index among them.
    batch_offset: usize,
    command: usize,
    database: usize,
}

impl SlotImporter {
    /// Creates an empty staging area for the keys of an incoming slot migration. They may later be
    /// merged into `home`, the current worker's key space.
    pub fn new(home: &mut Keyspace) -> SlotImporter {
        let seed = home.next_random() | 1;
        let mut keyspace = Keyspace::new(home.hasher.clone(), home.databases.len(), seed);
        keyspace.settings = home.settings.clone();
        keyspace.settings.notify = EventClasses::empty();
        keyspace.settings.is_replica = true;
        keyspace.propagated.enabled = home.propagated.enabled;
        for (own, others) in keyspace.databases.iter_mut().zip(&home.databases) {
            own.begin_in_phase_of(others);
        }
        SlotImporter { keyspace, parsed: Batch::default() }
    }

    /// Runs the RESP-encoded `commands` that a slot migration's source
    /// ([`SlotExporter`](super::SlotExporter)) sent, against the staging key space. `now` is in
    /// milliseconds since the Unix epoch. Fails if a command is invalid or returns an error; the
    /// staged keys must then be discarded.
    ///
    /// `load` precedes each command. If it fails, a later call resumes at `position`.
    pub fn run<E: From<Error>>(
        &mut self,
        commands: &[u8],
        position: &mut ImportPosition,
        now: i64,
        mut load: impl FnMut(&mut Keys, &Command) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut out = Vec::new();
        let caller = Caller { is_primary: true, ..Caller::default() };
        while position.batch_offset < commands.len() {
            let rest = &commands[position.batch_offset..];
            self.parsed.clear();
            let (parsed, result) =
                Parser::default().parse(rest, &Limits::NONE, PARSED_MAX, &mut self.parsed);
            if result.is_err() || parsed == 0 {
                return Err(Error::new("ERR Invalid command in the slot migration stream").into());
            }
            for number in position.command..self.parsed.len() {
                position.command = number;
                let command = Command::of(self.parsed.args(number, rest))?;
                let handler = match command.spec.handler {
                    Handler::Keys(handler) => handler,
                    Handler::Session(SessionCommand::Select) => {
                        let told = usize::try_from(number::integer(command.args.at(1))?).ok();
                        let told = told.filter(|told| *told < self.keyspace.databases.len());
                        position.database = told.ok_or(Error::DB_OUT_OF_RANGE)?;
                        continue;
                    }
                    _ => {
                        let name = command.spec.name;
                        let text = format!("ERR '{name}' is not allowed in a slot migration");
                        return Err(Error::text(text).into());
                    }
                };
                out.clear();
                let database = position.database;
                let mut keys =
                    Keys { keyspace: &mut self.keyspace, database, now, caller, first: None };
                load(&mut keys, &command)?;
                let mut cx = Cx::new(keys, Reply::new(&mut out, Protocol::Resp2));
                let _scope = ringfort_heap::Scope::data();
                crate::cost::unlimited(|| handler(&mut cx, &command.args))?;
            }
            position.batch_offset += parsed;
            position.command = 0;
        }
        Ok(())
    }

    /// Returns the cold values that the `commands` after `position` will need, up to the next SELECT.
    pub fn values_ahead(
        &mut self,
        commands: &[u8],
        position: &ImportPosition,
        now: i64,
    ) -> Vec<ColdValue> {
        let rest = &commands[position.batch_offset..];
        self.parsed.clear();
        // An error is reported when its command's turn comes.
        let _ = Parser::default().parse(rest, &Limits::NONE, AHEAD_COMMANDS_MAX, &mut self.parsed);
        let caller = Caller { is_primary: true, ..Caller::default() };
        let database = position.database;
        let keys = Keys { keyspace: &mut self.keyspace, database, now, caller, first: None };
        let mut values = Vec::new();
        for number in position.command + 1..self.parsed.len() {
            let Ok(command) = Command::of(self.parsed.args(number, rest)) else { break };
            if !matches!(command.spec.handler, Handler::Keys(_)) {
                break;
            }
            values.extend(cold::values_used_by(&keys, &command));
        }
        values
    }

    /// Returns the buffer of the writes that an incoming slot migration has staged, to be
    /// propagated to this node's replicas.
    pub fn propagated(&mut self) -> &mut PropagatedCommands {
        &mut self.keyspace.propagated
    }

    /// Returns the separate key space in which an incoming slot migration stages its keys.
    pub fn keyspace(&mut self) -> &mut Keyspace {
        &mut self.keyspace
    }

    /// Deletes about `keys_max` of the keys staged by an incoming slot migration, and propagates
    /// the deletions. Returns `false` if no keys were left.
    pub fn drop_some(&mut self, keys_max: usize) -> bool {
        let Keyspace { databases, hasher, propagated, .. } = &mut self.keyspace;
        let filled = databases.iter_mut().enumerate().find(|(_, database)| !database.is_empty());
        let Some((number, database)) = filled else { return false };
        let mut keys: Vec<Box<[u8]>> = Vec::new();
        database.scan(Cursor::START, keys_max, |entry| keys.push(entry.key().into()));
        for key in &keys {
            database.remove(&hasher.key(key));
            propagated.command(number, &[b"DEL", key]);
        }
        true
    }

    /// Merges the keys staged by an incoming slot migration into the live key space `home`, which
    /// must have no keys in their slots.
    pub fn settle(self, home: &mut Keyspace) {
        home.stats.dirty += self.keyspace.stats.dirty;
        for (own, arrived) in home.databases.iter_mut().zip(self.keyspace.databases) {
            own.absorb(arrived);
        }
    }
}

//! Admission: whether a command may run now.
//!
//! | asked | when | refuses |
//! | --- | --- | --- |
//! | [`Core::refuse_restricted`] | before anything else | what the role, a load, a long script or too few replicas forbid |
//! | [`Core::check_memory`], [`Core::check_protected`] | before the blocks are claimed, as eviction claims some | writes without memory, DEBUG |
//! | [`Core::admit`], [`Core::admit_all`] | with the blocks of the keys claimed | keys of other cluster nodes |
//!
//! The result is an [`Admitted`] command, and [`Core::attempt`] runs nothing else. A command that had to wait for any of this is asked
//! again from the start, because the answers may have changed.

mod restrictions;
mod slots;

use ringfort_core::command_table::spec::KeysHandler;
use ringfort_core::command_table::{
    Command, Flags, Handler, NodeCommand, OwnedCommand, SessionCommand, Spec,
};
use ringfort_core::error::Error;
use ringfort_core::keyspace::keys::Caller;
use ringfort_core::store::Key;
use ringfort_server::{Flow, Role, abort_exec};

use super::core::{Connection, Core};
use super::execute::Context;

pub use restrictions::restriction;

/// A command on keys that may run now. The blocks of its keys are claimed.
pub struct Admitted<'a> {
    pub command: Command<'a>,
    pub handler: KeysHandler,
    pub context: Context,
    /// Its first key, if that was hashed before.
    pub first: Option<Key<'a>>,
    /// So that only this module makes one.
    permit: Permit,
}

impl Admitted<'_> {
    /// For the same command later.
    pub fn permit(&self) -> Permit {
        self.permit
    }
}

/// The admission of something that runs several commands, or runs one later: a transaction, a script, a blocked client. Its commands
/// are not asked again, so that a transaction is not refused in its middle.
#[derive(Clone, Copy, Debug)]
pub struct Permit(());

impl Permit {
    /// For what the node does by itself.
    pub const OF_NODE: Permit = Permit(());

    #[inline]
    pub fn admit<'a>(
        self,
        command: Command<'a>,
        handler: KeysHandler,
        context: Context,
    ) -> Admitted<'a> {
        Admitted { command, handler, context, first: None, permit: self }
    }
}

impl Core {
    /// Admits one command of a client. `first`: its first key, if that is hashed.
    #[inline]
    pub fn admit<'a>(
        &self,
        command: Command<'a>,
        handler: KeysHandler,
        context: Context,
        first: Option<Key<'a>>,
    ) -> Result<Admitted<'a>, Error> {
        if !self.serves_only_key(&command, first.map(|key| key.slot)) {
            self.check_keys(std::iter::once(command), context.database, context.caller)?;
        }
        Ok(Admitted { command, handler, context, first, permit: Permit(()) })
    }

    /// Admits commands that run as one. The first of them runs in `database`.
    #[inline]
    pub fn admit_all<'a>(
        &self,
        commands: impl Iterator<Item = Command<'a>> + Clone,
        database: usize,
        caller: Caller,
    ) -> Result<Permit, Error> {
        if self.cluster.is_some() {
            self.check_keys(commands, database, caller)?;
        }
        Ok(Permit(()))
    }

    /// DEBUG and the like run only where `enable-debug-command` lets them.
    pub fn check_protected(&self, connection: &Connection, spec: &Spec) -> Result<(), Error> {
        if !matches!(spec.handler, Handler::Node(NodeCommand::Debug))
            || self.config.access.enable_debug_command.allows(connection.is_local())
        {
            return Ok(());
        }
        let option = format!("enable-{}-command", spec.name);
        Err(Error::text(format!(
            "ERR {} command not allowed. If the {option} option is set to \"local\", you can run it from a local \
             connection, otherwise you need to set this option in the configuration file, and then restart the \
             server.",
            spec.name.to_uppercase()
        )))
    }

    /// Whether the node has memory for a command that may need some.
    #[inline]
    pub fn check_memory(&mut self, spec: &Spec) -> Result<(), Error> {
        if self.settings.maxmemory == 0 || !spec.flags.has(Flags::DENYOOM) {
            return Ok(());
        }
        // What this command takes is made up for at the end of the round, also if only reads follow.
        self.cron.eviction_is_due = true;
        self.make_room()
    }

    /// Answers a command that the node's state keeps from running.
    #[cold]
    pub fn refuse_restricted(
        &mut self,
        connection: &mut Connection,
        command: &Command,
    ) -> Option<Flow> {
        let spec = command.spec;
        if connection.purpose.is_replica() && !is_for_replicas(spec) {
            crate::warning!("Replica {} sent '{}': closing the link.", connection.peer, spec.name);
            return Some(Flow::Close);
        }
        let caller = connection.session.caller;
        let is_exec = matches!(spec.handler, Handler::Session(SessionCommand::Exec));
        let queued = connection.session.transaction.iter().flat_map(|it| &it.queued);
        let queued = queued.filter(|_| is_exec).map(OwnedCommand::get);
        let busy = self.busy_with_script(command).filter(|_| !caller.is_primary);
        let refused = || {
            self.check_restrictions(caller, spec, queued.clone().map(|it| it.spec))?;
            self.check_restrictions_of_scripts(queued.clone(), caller)
        };
        let error = busy.or_else(|| refused().err())?;
        if error == Error::LOADING && self.server.pause.holds(self, command, connection) {
            // It waits with those that are held back: the data may be here in a moment.
            return None;
        }
        // Where the keys are matters more than what may be done here.
        let elsewhere = self.check_slots(std::iter::once(*command).chain(queued), caller).err();
        if is_exec && elsewhere.is_none() {
            return Some(abort_exec(self, connection, &error));
        }
        if is_exec {
            self.discard(connection);
        }
        Some(self.reject(connection, spec, elsewhere.unwrap_or(error)))
    }
}

/// What a linked replica may send: how far it is, and a farewell. Replies to anything else would come into the stream,
/// so it is disconnected over it, as by Redis.
fn is_for_replicas(spec: &Spec) -> bool {
    use SessionCommand::{Ping, Psync, Quit, Replconf, Sync};
    matches!(spec.handler, Handler::Session(Ping | Psync | Quit | Replconf | Sync))
}

//! Admission: decides whether a command may run now.
//!
//! | check | when | rejects |
//! | --- | --- | --- |
//! | [`Worker::redirect_to_primary`] | first | commands on a replica's data, from clients that follow redirections |
//! | [`Worker::refuse_restricted`] | next | commands forbidden by the node's role, a load, a long script or too few replicas |
//! | [`Worker::check_memory`], [`Worker::check_protected`] | before locking, because eviction locks stripes itself | writes when out of memory, DEBUG |
//! | [`Worker::admit`], [`Worker::admit_all`] | with the keys' stripes locked | keys served by other cluster nodes |
//!
//! The result is an [`Admitted`] command, the only kind that [`Worker::attempt`] runs. A command
//! that had to wait repeats all checks, because their results may have changed.
//!
//! A transaction or script must not fail halfway because the node's state changes while it is
//! suspended. It keeps its user and the result of the memory check, and its key commands have a
//! [`Permit`]. Scripts and commands that concern the node are checked against an [`Admission`].

mod redirect;
mod restrictions;
mod slots;

use std::rc::Rc;

pub use restrictions::Restrictions;
use ringfort_commands::table::spec::KeysHandler;
use ringfort_commands::table::{Command, Flags, Handler, NodeCommand, SessionCommand, Spec};
use ringfort_core::keyspace::keys::Caller;
use ringfort_resp::error::{Error, ErrorKind};
use ringfort_script::FunctionFlags;
use ringfort_server::holds::{self, Actions};
use ringfort_server::{Flow, Role, abort_exec, discard_transaction};
use ringfort_store::Key;

use super::execute::CommandContext;
use super::worker::{Connection, Worker};
use crate::key_access::KeyAccess;
use crate::node::{Node, SlotMap};

/// A key command that has passed the checks before execution, such as those for cluster
/// redirection. The stripes of its keys are locked, unless it is a point read.
pub struct Admitted<'a> {
    pub command: Command<'a>,
    pub handler: KeysHandler,
    pub context: CommandContext,
    /// The command's first key, if it has already been hashed.
    pub first: Option<Key<'a>>,
    /// Proof that the command has passed the checks before execution (admission). Private, so that
    /// only this module can construct the struct.
    permit: Permit,
}

impl Admitted<'_> {
    /// Returns a permit to run the same command later without repeating admission.
    pub fn permit(&self) -> Permit {
        self.permit
    }
}

/// Proof that a transaction, a script or a blocked client has passed the checks before execution
/// (admission). Its commands are not checked again, so a transaction cannot be rejected halfway
/// through.
#[derive(Clone, Copy, Debug)]
pub struct Permit(());

impl Permit {
    /// Lets commands that the node issues itself skip the checks before execution (admission).
    pub const OF_NODE: Permit = Permit(());

    /// Admits a point read, which runs only if its slot is not being migrated.
    pub const OF_POINT_READ: Permit = Permit(());

    #[inline]
    pub fn admit<'a>(
        self,
        command: Command<'a>,
        handler: KeysHandler,
        context: CommandContext,
    ) -> Admitted<'a> {
        Admitted { command, handler, context, first: None, permit: self }
    }
}

/// The node's state when a transaction began, or a script first wrote. Later commands of that unit
/// are checked against it, because a change of role or slots would otherwise fail the unit halfway.
pub struct Admission {
    /// Whether the unit may write.
    pub(crate) writes: Result<(), Error>,
    slot_map: Option<Box<dyn SlotMap>>,
}

impl<N: Node> Worker<N> {
    /// Records the node's state for a unit of `caller`, which has been `admitted_to_write` or not.
    pub(crate) fn admission(&self, caller: Caller, admitted_to_write: bool) -> Rc<Admission> {
        let writes = match admitted_to_write {
            true => Ok(()),
            false => N::check_restrictions_of_script(self, FunctionFlags::empty(), caller),
        };
        let slot_map = self.slot_map().map(|map| Box::new(map.clone()) as _);
        Rc::new(Admission { writes, slot_map })
    }

    /// Admits a single client command, or returns the cluster error or redirection for its keys.
    /// `first` is its first key, if already hashed.
    #[inline]
    pub fn admit<'a>(
        &self,
        command: Command<'a>,
        handler: KeysHandler,
        context: CommandContext,
        first: Option<Key<'a>>,
    ) -> Result<Admitted<'a>, Error> {
        if !self.serves_only_key(&command, first.map(|key| key.slot)) {
            self.admit_all(std::iter::once(command), context.database, context.caller)?;
        }
        Ok(Admitted { command, handler, context, first, permit: Permit(()) })
    }

    /// Returns a permit for a group of commands that run atomically, or the cluster error or
    /// redirection for their keys. Always succeeds outside cluster mode. The first command runs in
    /// `database`.
    #[inline]
    pub(crate) fn admit_all<'a>(
        &self,
        commands: impl Iterator<Item = Command<'a>> + Clone,
        database: usize,
        caller: Caller,
    ) -> Result<Permit, Error> {
        if let Some(map) = self.slot_map() {
            self.check_keys(map, commands, database, caller)?;
        }
        Ok(Permit(()))
    }

    /// Like [`Worker::admit_all`], for a script or one of its commands.
    #[inline]
    pub(crate) fn admit_under(
        &self,
        admission: Option<&Admission>,
        command: Command,
        database: usize,
        caller: Caller,
    ) -> Result<Permit, Error> {
        let commands = std::iter::once(command);
        match admission.and_then(|admission| admission.slot_map.as_deref()) {
            Some(map) => self.check_keys(map, commands, database, caller).map(|()| Permit(())),
            None => self.admit_all(commands, database, caller),
        }
    }

    /// Rejects DEBUG unless `enable-debug-command` allows it for this connection.
    pub(crate) fn check_protected(
        &self,
        connection: &Connection<N>,
        spec: &Spec,
    ) -> Result<(), Error> {
        if !matches!(spec.handler, Handler::Node(NodeCommand::Debug))
            || self.settings().allows_debug_remotely
            || self.settings().allows_debug_locally && connection.is_local()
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

    /// Evicts keys if the node is over `maxmemory` and the command may allocate (DENYOOM). Fails
    /// with OOM if the node is over the limit and nothing can be evicted.
    #[inline]
    pub fn check_memory(&mut self, spec: &Spec) -> Result<(), Error> {
        if self.settings().maxmemory == 0 || !spec.flags.contains(Flags::DENYOOM) {
            return Ok(());
        }
        // Evict for this command's allocations at the end of the iteration, even if only reads
        // follow.
        self.cron_mut().request_eviction();
        self.make_room()
    }

    /// Replies with an error if the node's state (loading, read-only, a busy script) forbids the
    /// command, which also aborts an EXEC. Closes a replica's connection if replicas may not send
    /// it. Returns `None` if the command may proceed.
    #[cold]
    pub(crate) fn refuse_restricted(
        &mut self,
        connection: &mut Connection<N>,
        command: &Command,
    ) -> Option<Flow> {
        let spec = command.spec;
        if connection.kind().is_replica() && !is_for_replicas(spec) {
            ringfort_server::warning!(
                "Replica {} sent '{}': closing the link.",
                connection.peer(),
                spec.name
            );
            return Some(Flow::Close);
        }
        let caller = connection.session().caller;
        let queued = connection.session().queued_for(spec);
        let mut busy = self.busy_with_script(command);
        if caller.is_primary {
            busy = None;
        }
        if busy.is_some() && connection.session().is_sentinel() {
            self.note_busy_for_sentinels();
        }
        let refused = || {
            if matches!(spec.handler, Handler::Session(SessionCommand::Ping))
                && self
                    .shared()
                    .restrictions
                    .looks_failed_to(connection.session(), connection.created_ms())
            {
                return Err(Error::new("NOREPLICAS This node is not a primary with a quorum"));
            }
            N::check_restrictions(self, caller, spec, queued.clone().map(|command| command.spec))?;
            // A transaction's scripts are judged by their flags, so that it cannot fail halfway.
            let mut declared = queued.clone().filter_map(|command| self.declared_flags(&command));
            declared.try_for_each(|flags| N::check_restrictions_of_script(self, flags, caller))
        };
        let error = busy.or_else(|| refused().err())?;
        let is_temporary =
            error.kind() == ErrorKind::Loading || self.holds().forbid(Actions::REFUSAL);
        if is_temporary && holds::delays(self, command, connection) {
            // Let the command wait with the paused clients: a load or an election may finish in a
            // moment.
            return None;
        }
        // A cluster redirection takes precedence over a local restriction.
        let elsewhere = self.check_slots(std::iter::once(*command).chain(queued), caller).err();
        let closes = error.kind() == ErrorKind::Unavailable;
        let flow = if spec.is_exec() && elsewhere.is_none() {
            abort_exec(self, connection, &error)
        } else {
            if spec.is_exec() {
                discard_transaction(self, connection);
            }
            self.reject(connection, spec, elsewhere.unwrap_or(error))
        };
        Some(if closes { Flow::Close } else { flow })
    }
}

/// Returns whether a connected replica may send this command, such as REPLCONF ACK or QUIT. Replies
/// to other commands would corrupt the replication stream, so they close the link, as in Redis.
fn is_for_replicas(spec: &Spec) -> bool {
    use SessionCommand::{Ping, Psync, Quit, Replconf, Sync};
    matches!(spec.handler, Handler::Session(Ping | Psync | Quit | Replconf | Sync))
}

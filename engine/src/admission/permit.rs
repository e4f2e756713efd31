//! The last check of a key command, and the types which prove that it has passed.

use std::rc::Rc;

use ringfort_commands::table::Command;
use ringfort_commands::table::spec::KeysHandler;
use ringfort_core::keyspace::keys::Caller;
use ringfort_resp::error::Error;
use ringfort_script::FunctionFlags;
use ringfort_store::Key;

use crate::execute::CommandContext;
use crate::node::{Node, SlotMap};
use crate::worker::Worker;

/// A key command that may run. The stripes of its keys are locked, unless it is a point read.
pub struct Admitted<'a> {
    pub command: Command<'a>,
    pub handler: KeysHandler,
    pub context: CommandContext,
    /// The command's first key, if it has already been hashed.
    pub first: Option<Key<'a>>,
    /// Private, so that no other module can construct an admitted command without a permit.
    permit: Permit,
}

impl Admitted<'_> {
    /// Returns a permit to run the same command later without repeating the checks.
    pub fn permit(&self) -> Permit {
        self.permit
    }
}

/// Proof that a transaction, a script or a blocked client has passed the checks. It admits their key
/// commands without further ones.
#[derive(Clone, Copy, Debug)]
pub struct Permit(());

impl Permit {
    /// For the commands that the node issues itself, or gets from its primary.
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

/// The node's role and slots when a transaction began, or a script first wrote.
///
/// A permit covers only the commands that are known in advance. Those that a script calls must still
/// be checked, but a failover since its first write must not fail them. So they are checked against
/// this copy.
pub struct PinnedState {
    /// Whether the unit may write.
    pub(crate) writes: Result<(), Error>,
    slot_map: Option<Box<dyn SlotMap>>,
}

impl<N: Node> Worker<N> {
    /// Records the node's state for a unit of `caller`. If the unit has been `admitted_to_write`, it
    /// keeps that right.
    pub(crate) fn pin_state(&self, caller: Caller, admitted_to_write: bool) -> Rc<PinnedState> {
        let writes = match admitted_to_write {
            true => Ok(()),
            false => N::check_restrictions_of_script(self, FunctionFlags::empty(), caller),
        };
        let slot_map = self.slot_map().map(|map| Box::new(map.clone()) as _);
        Rc::new(PinnedState { writes, slot_map })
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

    /// Like [`Worker::admit_all`], for a script or one of its commands. It uses the `pinned` slots,
    /// if there are any.
    #[inline]
    pub(crate) fn admit_under(
        &self,
        pinned: Option<&PinnedState>,
        command: Command,
        database: usize,
        caller: Caller,
    ) -> Result<Permit, Error> {
        let commands = std::iter::once(command);
        let Some(map) = pinned.and_then(|state| state.slot_map.as_deref()) else {
            return self.admit_all(commands, database, caller);
        };
        self.check_keys(map, commands, database, caller)?;
        Ok(Permit(()))
    }
}

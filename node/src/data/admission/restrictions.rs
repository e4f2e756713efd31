//! What the state of the node refuses: writes on a replica, most commands while data is loaded, and the like.
//!
//! Each reason is a bit of [`Replication::restrictions`](crate::data::replication::Replication), so the usual case is one comparison
//! with zero.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::command_table::{Command, Flags, Handler, SessionCommand, Spec};
use ringfort_core::error::Error;
use ringfort_core::keyspace::keys::Caller;
use ringfort_script::FunctionFlags;

use crate::data::core::Core;

/// The reasons.
pub mod restriction {
    /// Data is being loaded.
    pub const LOADING: u32 = 1;
    /// A replica takes writes from its primary only.
    pub const READ_ONLY: u32 = 2;
    /// A replica without a link, which shall not serve what may be old.
    pub const STALE: u32 = 4;
    /// Too few replicas are in step (`min-replicas-to-write`).
    pub const FEW_REPLICAS: u32 = 8;
    /// The last snapshot could not be saved (`stop-writes-on-bgsave-error`).
    pub const UNSAVED: u32 = 16;

    /// A script has run for so long that others are told.
    pub const BUSY: u32 = 32;
    /// The append-only file cannot be written or synced.
    pub const UNWRITTEN: u32 = 64;
    /// The node is a replica. This refuses nothing, but lets it notice its clients' writes.
    pub const REPLICA: u32 = 128;

    /// Those that refuse nothing but writes.
    pub const OF_WRITES: u32 = READ_ONLY | FEW_REPLICAS | REPLICA;
}

impl Core {
    /// Why a command may not run now, in the order in which Redis asks. `others`: those that it runs.
    pub fn check_restrictions<'s>(
        &self,
        caller: Caller,
        spec: &'s Spec,
        others: impl Iterator<Item = &'s Spec> + Clone,
    ) -> Result<(), Error> {
        let restrictions = self.shared.replication.restrictions.load(Relaxed);
        if restrictions == 0 || caller.is_primary {
            return Ok(());
        }
        let has = |bit| restrictions & bit != 0;
        let all = || std::iter::once(spec).chain(others.clone());
        let writes = all().any(|spec| spec.flags.has(Flags::WRITE));
        let is_ping = matches!(spec.handler, Handler::Session(SessionCommand::Ping));
        let follows = self.shared.replication.is_replica();
        if has(restriction::UNSAVED) && !follows && (writes || is_ping) {
            return Err(Error::UNSAVED);
        }
        if has(restriction::UNWRITTEN) && !follows && (writes || is_ping) {
            return Err(self.shared.replication.append_only.error());
        }
        if has(restriction::FEW_REPLICAS) && writes {
            return Err(Error::NO_REPLICAS);
        }
        if has(restriction::READ_ONLY) && writes {
            return Err(Error::READ_ONLY);
        }
        if has(restriction::STALE) && !all().all(|spec| spec.flags.has(Flags::STALE)) {
            return Err(Error::PRIMARY_DOWN);
        }
        if has(restriction::LOADING) {
            all().try_for_each(|spec| self.check_loading(spec))?;
        }
        if follows && writes {
            self.shared.replication.has_local_writes.store(true, Relaxed);
        }
        Ok(())
    }

    /// The same for the scripts among the commands of a transaction, which runs as a whole or not at all.
    pub fn check_restrictions_of_scripts<'c>(
        &self,
        commands: impl Iterator<Item = Command<'c>>,
        caller: Caller,
    ) -> Result<(), Error> {
        if self.shared.replication.restrictions.load(Relaxed) == 0 {
            return Ok(());
        }
        let mut declared = commands.filter_map(|command| self.declared_flags(&command));
        declared.try_for_each(|flags| self.check_restrictions_of_script(flags, caller))
    }

    /// Why a script may not run now, if it says what it does.
    pub fn check_restrictions_of_script(
        &self,
        flags: FunctionFlags,
        caller: Caller,
    ) -> Result<(), Error> {
        let restrictions = self.shared.replication.restrictions.load(Relaxed);
        if restrictions == 0 || caller.is_primary {
            return Ok(());
        }
        let has = |bit| restrictions & bit != 0;
        let writes = !flags.has(FunctionFlags::NO_WRITES);
        if has(restriction::STALE) && !flags.has(FunctionFlags::ALLOW_STALE) {
            return Err(Error::PRIMARY_DOWN);
        }
        if has(restriction::READ_ONLY) && writes {
            return Err(Error::READ_ONLY);
        }
        if has(restriction::UNSAVED) && writes {
            return Err(Error::UNSAVED);
        }
        if has(restriction::UNWRITTEN) && writes {
            return Err(self.shared.replication.append_only.error());
        }
        if has(restriction::FEW_REPLICAS) && writes {
            return Err(Error::NO_REPLICAS);
        }
        Ok(())
    }

    /// Whether a command may write here. For tasks, once they have claimed their blocks: the node may have become a replica while
    /// the command waited, and what it writes would be in no log.
    pub fn check_role(&self, caller: Caller, writes: bool) -> Result<(), Error> {
        if writes && !caller.is_primary && self.shared.replication.is_replica() {
            if self.config.replication.replica_read_only {
                return Err(Error::READ_ONLY);
            }
            self.shared.replication.has_local_writes.store(true, Relaxed);
        }
        Ok(())
    }
}

//! Node states that reject commands: writes on a replica, most commands during a load, and so on.
//!
//! Each state is a bit in [`Replication::restrictions`](crate::data::replication::Replication), so
//! the common case costs one comparison with zero.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::command_table::{Command, Flags, Handler, SessionCommand, Spec};
use ringfort_core::error::Error;
use ringfort_core::keyspace::keys::Caller;
use ringfort_script::FunctionFlags;

use crate::data::worker::Worker;

/// Bit flags for the node states in which some commands are rejected, such as loading or read-only.
pub mod restriction {
    /// The dataset is being loaded.
    pub const LOADING: u32 = 1;
    /// The node is a read-only replica and accepts writes only from its primary.
    pub const READ_ONLY: u32 = 2;
    /// The node is a replica that has lost its link to the primary and is configured not to serve
    /// stale data.
    pub const STALE: u32 = 4;
    /// Too few replicas are up to date (`min-replicas-to-write`).
    pub const FEW_REPLICAS: u32 = 8;
    /// The last snapshot could not be saved (`stop-writes-on-bgsave-error`).
    pub const UNSAVED: u32 = 16;

    /// A script has run for so long that other clients get a BUSY error.
    pub const BUSY: u32 = 32;
    /// The AOF cannot be written or synced.
    pub const UNWRITTEN: u32 = 64;
    /// The node is a replica. This bit rejects nothing, but lets the node detect local client
    /// writes.
    pub const REPLICA: u32 = 128;

    /// The mask of the node's restriction flags that affect only write commands.
    pub const OF_WRITES: u32 = READ_ONLY | FEW_REPLICAS | REPLICA;
}

impl Worker {
    /// Fails if the node's state, such as loading or read-only, forbids the command. The checks run
    /// in the same order as in Redis, and commands from the primary always pass. `others` are the
    /// commands that it would run (the queue of an EXEC). Also records that a writable replica has
    /// accepted a write.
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
        let writes = all().any(|spec| spec.flags.contains(Flags::WRITE));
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
        if has(restriction::STALE) && !all().all(|spec| spec.flags.contains(Flags::STALE)) {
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

    /// Fails if the node's state, such as read-only or stale, forbids any script among a
    /// transaction's `commands`, judged by its declared flags. So the transaction runs completely
    /// or not at all.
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

    /// Fails if the node's state, such as read-only or stale, forbids a script with these declared
    /// flags. Scripts from the primary always pass.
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
        let writes = !flags.contains(FunctionFlags::NO_WRITES);
        if has(restriction::STALE) && !flags.contains(FunctionFlags::ALLOW_STALE) {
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

    /// Rejects a client write if the node is a read-only replica; a writable replica records that
    /// it has local writes. Tasks call this after locking their stripes: the node may have become a
    /// replica while the command waited, and the write would not be logged.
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

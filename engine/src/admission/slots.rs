//! Cluster checks: whether this node serves the slot of a command's keys and still has the keys.

use ringfort_commands::handlers::sort;
use ringfort_commands::table::{
    Command, Flags, Handler, NodeCommand, OtherDatabase, SessionCommand,
};
use ringfort_core::clients::watch::Presence;
use ringfort_core::keyspace::keys::{Caller, presence};
use ringfort_resp::error::Error;
use ringfort_resp::slot::{Slot, slot_of};
use ringfort_store::Key;

use crate::node::{Node, SlotMap};
use crate::worker::Worker;

/// Returns the slot of a command's keys, or `None` if it has no keys. Fails with CROSSSLOT if they
/// are in different slots.
fn slot_of_keys(command: &Command) -> Result<Option<Slot>, Error> {
    let mut slots = command.keys().map(slot_of);
    let Some(first) = slots.next() else { return Ok(None) };
    if slots.all(|slot| slot == first) { Ok(Some(first)) } else { Err(Error::CROSS_SLOT) }
}

/// Returns an error for commands that are forbidden in cluster mode, because they access other
/// slots or interfere with the cluster's decisions. With several databases (a Valkey feature), keys
/// may be moved or copied between them.
fn refused_in_clusters(command: &Command, databases: usize) -> Option<Error> {
    use NodeCommand::{Failover, Replicaof, Swapdb};
    let args = &command.args;
    let text = match command.spec.handler {
        Handler::Node(Swapdb) => "ERR SWAPDB is not allowed in cluster mode",
        Handler::Node(Replicaof) => "ERR REPLICAOF not allowed in cluster mode.",
        Handler::Node(Failover) => {
            "ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead."
        }
        _ if command.has_pattern_keys() => return sort::cross_slot_error(args),
        _ if databases > 1 => return None,
        _ => match command.spec.other_database {
            OtherDatabase::OfKey => "ERR MOVE is not allowed in cluster mode",
            OtherDatabase::OfSecondKey
                if command.other_database().is_some_and(|other| other != 0) =>
            {
                "ERR Copying to another database is not allowed in cluster mode"
            }
            _ => return None,
        },
    };
    Some(Error::new(text))
}

impl<N: Node> Worker<N> {
    #[inline]
    pub(crate) fn slot_map(&self) -> Option<&N::SlotMap> {
        N::slot_map(self)
    }

    #[inline]
    pub(crate) fn is_clustered(&self) -> bool {
        self.slot_map().is_some()
    }

    /// Returns true if the slot checks can be skipped: cluster mode is off, or the command has a
    /// single key in a slot that this node serves. `slot` is that of the first key, if known.
    #[inline]
    pub(crate) fn serves_only_key(&self, command: &Command, slot: Option<Slot>) -> bool {
        let Some(map) = self.slot_map() else { return true };
        command.spec.only_key().is_some() && slot.is_some_and(|slot| map.serves(slot))
    }

    /// Runs the cluster checks for a command being queued in MULTI; EXEC repeats them. With several
    /// databases only EXEC checks whether the keys are present, as in Valkey, because the database
    /// is unknown until then.
    #[cold]
    pub(crate) fn check_queued(&mut self, command: &Command, caller: Caller) -> Result<(), Error> {
        self.check_slots(std::iter::once(*command), caller)?;
        let is_open = |slot| self.slot_map().is_some_and(|map| map.is_open(slot));
        if self.settings().databases > 1 || !command.keys().next().map(slot_of).is_some_and(is_open)
        {
            return Ok(());
        }
        // If another worker holds the stripe's lock, the check is left to EXEC.
        let worker = self.lock_keys(&self.stripes_of(command), || command.keys());
        worker.map_or(Ok(()), |worker| {
            worker.admit_all(std::iter::once(*command), 0, caller).map(drop)
        })
    }

    /// Checks that all keys of `commands`, which run atomically, are in one slot that this node
    /// serves, and that cluster mode allows the commands. Fails with a redirection or cluster
    /// error. Always passes outside cluster mode and for commands from the primary.
    #[cold]
    pub fn check_slots<'a>(
        &self,
        commands: impl Iterator<Item = Command<'a>>,
        caller: Caller,
    ) -> Result<(), Error> {
        self.slot_map().map_or(Ok(()), |map| self.check_slots_in(map, commands, caller))
    }

    fn check_slots_in<'a>(
        &self,
        map: &(impl SlotMap + ?Sized),
        commands: impl Iterator<Item = Command<'a>>,
        caller: Caller,
    ) -> Result<(), Error> {
        if caller.is_primary {
            return Ok(());
        }
        let mut slot = None;
        for command in commands {
            if let Some(error) = refused_in_clusters(&command, self.settings().databases) {
                return Err(error);
            }
            let spec = command.spec;
            // A replica serves the channels of its primary.
            let is_published = matches!(spec.handler, Handler::Node(NodeCommand::Spublish));
            let channel = is_published.then(|| slot_of(command.args.at(1)));
            let caller =
                Caller { reads_replicas: caller.reads_replicas || channel.is_some(), ..caller };
            let Some(own) = slot_of_keys(&command)?.or(channel) else { continue };
            if *slot.get_or_insert(own) != own {
                return Err(Error::CROSS_SLOT);
            }
            let writes = spec.flags.contains(Flags::WRITE);
            let asking = caller.asking || spec.flags.contains(Flags::ASKING);
            if let Some(error) = map.refusal(own, writes, Caller { asking, ..caller }) {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Like [`Worker::check_slots`]. In a slot that is being migrated key by key (SETSLOT and
    /// MIGRATE), it also fails with ASK or TRYAGAIN if some keys are on the other node.
    ///
    /// The first command runs in `database`. The keys are not examined if their stripe is not
    /// locked: the code that runs the commands locks it and checks again.
    #[cold]
    pub(super) fn check_keys<'a>(
        &self,
        map: &(impl SlotMap + ?Sized),
        commands: impl Iterator<Item = Command<'a>> + Clone,
        mut database: usize,
        caller: Caller,
    ) -> Result<(), Error> {
        self.check_slots_in(map, commands.clone(), caller)?;
        if caller.is_primary {
            return Ok(());
        }
        let now = self.server().now().wall_ms;
        let mut first: Option<&[u8]> = None;
        let mut here = false;
        let mut missing = None;
        let mut several = false;
        let mut lacks_linked_key = false;
        for command in commands {
            if matches!(command.spec.handler, Handler::Session(SessionCommand::Select)) {
                database = self.database_named(command.args.at(1)).unwrap_or(database);
            }
            for name in command.keys() {
                let key = self.keyspace().hasher.key(name);
                if !map.is_open(key.slot) || !self.keyspace().lock_set().has(key.slot.stripe()) {
                    return Ok(());
                }
                if command.other_database().is_some_and(|other| other != database) {
                    // The command would create a key in the other database that may already exist
                    // on the other node.
                    return Err(Error::TRY_AGAIN);
                }
                several |= *first.get_or_insert(key.bytes) != key.bytes;
                match presence(&self.keyspace().databases[database], &key, now) {
                    Presence::Live => here = true,
                    Presence::Absent | Presence::Expired => missing = Some(key.slot),
                }
                // This refuses a script before its first write, instead of halfway.
                lacks_linked_key |=
                    command.may_follow_links() && self.lacks_linked_key(database, &key, now);
            }
        }
        let redirected = missing.and_then(|slot| map.redirection(slot, here, several, caller));
        redirected.or(lacks_linked_key.then_some(Error::TRY_AGAIN)).map_or(Ok(()), Err)
    }

    /// Whether `key` links to a key of its slot that may be on the other node of a migration.
    fn lacks_linked_key(&self, database: usize, key: &Key, now: i64) -> bool {
        let keyspace = self.keyspace();
        let mut linked = keyspace.links(database, *key).map(|name| keyspace.hasher.key(name));
        linked.any(|other| presence(&keyspace.databases[database], &other, now) == Presence::Absent)
    }

    /// Checks that all sharded pub/sub `channels` are in one slot that this node or its primary
    /// serves. Always passes outside cluster mode.
    pub fn check_channels<'a>(
        &self,
        mut channels: impl Iterator<Item = &'a [u8]>,
        caller: Caller,
    ) -> Result<(), Error> {
        let Some(map) = self.slot_map() else { return Ok(()) };
        let Some(slot) = channels.next().map(slot_of) else { return Ok(()) };
        if channels.any(|channel| slot_of(channel) != slot) {
            return Err(Error::CROSS_SLOT);
        }
        // A replica serves the channels of its primary.
        let caller = Caller {
            reads_replicas: true,
            is_tls: caller.is_tls,
            is_ipv6: caller.is_ipv6,
            ..Caller::default()
        };
        map.refusal(slot, false, caller).map_or(Ok(()), Err)
    }
}

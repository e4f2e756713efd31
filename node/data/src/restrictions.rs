//! The errors for the node states that reject commands ([`restriction`]).

use ringfort_commands::table::{Flags, Handler, SessionCommand, Spec};
use ringfort_core::keyspace::keys::Caller;
use ringfort_engine::restriction;
use ringfort_links::commands::INCONSISTENT;
use ringfort_links::synchronous::service::refusal;
use ringfort_persistence::load::check_loading;
use ringfort_resp::error::Error;
use ringfort_script::FunctionFlags;

use crate::worker::Worker;

/// The subcommands of CLUSTER that change a shard's slots, which a synchronous shard logs.
pub const SLOT_CHANGES: [&str; 6] =
    ["setslot", "addslots", "addslotsrange", "delslots", "delslotsrange", "flushslots"];

/// Fails if the node's state, such as loading or read-only, forbids the command. The checks run
/// in the same order as in Redis, and commands from the primary always pass. `others` are the
/// commands that it would run (the queue of an EXEC). Also records that a writable replica has
/// accepted a write.
pub fn check_restrictions<'s>(
    worker: &Worker,
    caller: Caller,
    spec: &'s Spec,
    others: impl Iterator<Item = &'s Spec> + Clone,
) -> Result<(), Error> {
    let restrictions = worker.node().shared.history.restrictions.bits();
    if restrictions == 0 || caller.is_primary {
        return Ok(());
    }
    let has = |bit| restrictions & bit != 0;
    let all = || std::iter::once(spec).chain(others.clone());
    let writes = all().any(|spec| spec.flags.contains(Flags::WRITE));
    let is_ping = matches!(spec.handler, Handler::Session(SessionCommand::Ping));
    let follows = worker.node().shared.history.is_replica();
    if has(restriction::UNELECTED) {
        if has(restriction::LOADING) {
            all().try_for_each(|spec| check_loading(worker, spec))?;
        }
        // SETSLOT gives a slot away only if it is empty, which an unelected node cannot know. The
        // cluster learns of an election before the node logs its writes, such as imported keys.
        let moves_slots = ["cluster|setslot", "cluster|migrateslots", "cluster|syncslots"];
        let needs_data = |spec: &Spec| spec.uses_data() || moves_slots.contains(&spec.name);
        // The election restores the logged slots. A new node, which is alone, has none.
        let changes_slots = |spec: &Spec| {
            spec.name.strip_prefix("cluster|").is_some_and(|name| SLOT_CHANGES.contains(&name))
                && worker.node().shared.replication.synchronous().machine().members().len() > 1
        };
        let is_refused = all().any(|spec| needs_data(spec) || changes_slots(spec));
        return if is_refused { Err(refusal(worker)) } else { Ok(()) };
    }
    if has(restriction::UNSAVED) && !follows && (writes || is_ping) {
        return Err(Error::UNSAVED);
    }
    if has(restriction::UNWRITTEN) && !follows && (writes || is_ping) {
        return Err(worker.node().shared.persistence.aof().error());
    }
    if has(restriction::FEW_REPLICAS) && writes {
        return Err(Error::NO_REPLICAS);
    }
    if has(restriction::NO_QUORUM) && writes {
        return Err(refusal(worker));
    }
    if has(restriction::READ_ONLY) && writes {
        return Err(Error::READ_ONLY);
    }
    if has(restriction::INCONSISTENT) && !all().all(|spec| spec.flags.contains(Flags::STALE)) {
        return Err(INCONSISTENT);
    }
    // A candidate fetches the log from a member whose link is down. PSYNC checks its ticket.
    let may_be_fetch = has(restriction::MEMBER) && spec.name == "psync";
    if has(restriction::STALE)
        && !may_be_fetch
        && !all().all(|spec| spec.flags.contains(Flags::STALE))
    {
        return Err(Error::PRIMARY_DOWN);
    }
    if has(restriction::LOADING) {
        all().try_for_each(|spec| check_loading(worker, spec))?;
    }
    // A node that is being demoted is a replica shortly before it has the READ_ONLY flag.
    check_role(worker, caller, writes)
}

/// Fails if the node's state, such as read-only or stale, forbids a script with these declared
/// flags. Scripts from the primary always pass.
pub fn check_restrictions_of_script(
    worker: &Worker,
    flags: FunctionFlags,
    caller: Caller,
) -> Result<(), Error> {
    let restrictions = worker.node().shared.history.restrictions.bits();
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
        return Err(worker.node().shared.persistence.aof().error());
    }
    if has(restriction::FEW_REPLICAS) && writes {
        return Err(Error::NO_REPLICAS);
    }
    if has(restriction::NO_QUORUM) && writes {
        return Err(refusal(worker));
    }
    Ok(())
}

/// Rejects a client write if the node is a read-only replica; a writable replica records that
/// it has local writes. Tasks call this after locking their stripes: the node may have become a
/// replica while the command waited, and the write would not be logged.
pub fn check_role(worker: &Worker, caller: Caller, writes: bool) -> Result<(), Error> {
    if writes && !caller.is_primary && is_replica(worker) {
        if worker.node().config.replication.replica_read_only
            || worker.node().shared.replication.synchronous().is_member()
        {
            return Err(Error::READ_ONLY);
        }
        worker.node().shared.history.note_local_write();
    }
    Ok(())
}

/// Returns whether new commands must treat this node as a replica.
fn is_replica(worker: &Worker) -> bool {
    let is_replaced = worker.node().cluster.as_ref().is_some_and(|it| !it.routing.is_primary());
    is_replaced || worker.node().shared.history.is_replica()
}

/// Returns whether this asynchronous primary is becoming a replica, which waits for the running
/// commands. A synchronous one knows by its commit offset which of their writes will last.
pub fn is_deposed(worker: &Worker) -> bool {
    is_replica(worker)
        && !worker.keyspace().settings.is_replica
        && !worker.node().shared.replication.synchronous().is_member()
}

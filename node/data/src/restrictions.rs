//! The errors for the node states that reject commands ([`Cause`]).

use ringfort_commands::table::Spec;
use ringfort_core::keyspace::keys::Caller;
use ringfort_links::commands::INCONSISTENT;
use ringfort_links::restart::OUTRANKED;
use ringfort_links::synchronous::service::refusal;
use ringfort_resp::error::Error;
use ringfort_script::FunctionFlags;
use ringfort_server::holds::{Actions, Cause, Causes};

use crate::worker::Worker;

/// The subcommands of CLUSTER that change a shard's slots, which a synchronous shard logs.
pub const SLOT_CHANGES: [&str; 6] =
    ["setslot", "addslots", "addslotsrange", "delslots", "delslotsrange", "flushslots"];

/// Fails if the node's state, such as loading or read-only, forbids the command. Commands from the
/// primary always pass. `others` are the commands that it would run (the queue of an EXEC). Also
/// records that a writable replica has accepted a write.
pub fn check_restrictions<'s>(
    worker: &Worker,
    caller: Caller,
    spec: &'s Spec,
    others: impl Iterator<Item = &'s Spec>,
) -> Result<(), Error> {
    let mut causes = causes_for(worker, caller);
    if causes.0 == 0 {
        return Ok(());
    }
    let actions_of = |spec: &Spec| {
        let mut actions = Actions::of(spec, spec.may_write());
        actions
            .set(Actions::SLOT_CHANGE, causes.has(Cause::Unelected) && changes_slots(worker, spec));
        actions
    };
    let queued: Actions = others.map(actions_of).collect();
    let actions = actions_of(spec) | queued.difference(Actions::PING);
    // A candidate fetches the log from a member whose link is down. PSYNC checks its ticket.
    if causes.has(Cause::Member) && spec.name == "psync" {
        causes.set(Cause::Stale, false);
    }
    check(worker, causes, actions)?;
    // A node that is being demoted is a replica shortly before it is read-only.
    check_role(worker, caller, actions.contains(Actions::WRITE))
}

/// Fails if the node's state forbids a script with these declared flags.
pub fn check_restrictions_of_script(
    worker: &Worker,
    flags: FunctionFlags,
    caller: Caller,
) -> Result<(), Error> {
    let causes = causes_for(worker, caller);
    if !flags.contains(FunctionFlags::ALLOW_STALE) {
        check(worker, causes, Actions::FRESH_DATA)?;
    }
    if !flags.contains(FunctionFlags::NO_WRITES) {
        check(worker, causes, Actions::WRITE)?;
    }
    Ok(())
}

/// Returns the node's holds that apply to `caller`.
fn causes_for(worker: &Worker, caller: Caller) -> Causes {
    let all = worker.shared().restrictions.causes();
    if caller.is_primary {
        return Causes::default();
    }
    let mut causes = all;
    if all.has(Cause::Unelected) {
        // The node presents itself as a primary, whatever it is internally.
        causes = Causes::default();
        for cause in [Cause::Loading, Cause::AsyncLoading, Cause::Unelected] {
            causes.set(cause, all.has(cause));
        }
    } else if all.has(Cause::Replica) {
        causes.set(Cause::Unsaved, false);
        causes.set(Cause::Unwritten, false);
    }
    causes
}

fn check(worker: &Worker, causes: Causes, actions: Actions) -> Result<(), Error> {
    let Some(cause) = causes.forbidding(actions) else { return Ok(()) };
    Err(match cause {
        Cause::Unsaved => Error::UNSAVED,
        Cause::Unwritten => worker.node().shared.persistence.aof().error(),
        Cause::FewReplicas => Error::NO_REPLICAS,
        Cause::NoQuorum | Cause::Unelected => refusal(worker),
        Cause::ReadOnly => Error::READ_ONLY,
        Cause::Inconsistent => INCONSISTENT,
        Cause::Outranked => OUTRANKED,
        Cause::Stale => Error::PRIMARY_DOWN,
        Cause::Loading | Cause::AsyncLoading => Error::LOADING,
        _ => unreachable!("{cause:?} refuses no command"),
    })
}

/// Whether a command assigns slots in a way that needs an elected primary.
fn changes_slots(worker: &Worker, spec: &Spec) -> bool {
    let Some(name) = spec.name.strip_prefix("cluster|") else { return false };
    // SETSLOT gives a slot away only if it is empty, which an unelected node cannot know. For the
    // others, the election restores the logged slots. A new node, which is alone, has none.
    ["setslot", "migrateslots"].contains(&name)
        || SLOT_CHANGES.contains(&name)
            && worker.node().shared.replication.synchronous().machine().members().len() > 1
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

//! What the engine needs from the node that it runs in.

use std::io;

use ringfort_commands::table::{Command, NodeCommand, SessionCommand, Spec};
use ringfort_core::clients::pubsub::SubscriptionKind;
use ringfort_core::keyspace::keys::Caller;
use ringfort_net::Token;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_resp::slot::Slot;
use ringfort_script::FunctionFlags;
use ringfort_server::http::{Description, Observer};
use ringfort_server::tasks::Tasks;
use ringfort_server::{ConnectionId, Flow, PeerHandler, ServiceEvent};
use ringfort_store::{Database, KeyChanges};

use crate::client::Client;
use crate::execute::CommandContext;
use crate::ledger::Ledger;
use crate::prepare::Prepared;
use crate::worker::{Connection, Worker};

/// One worker's state outside the engine: configuration, replication, persistence and the cluster.
/// The worker owns it ([`Worker::node`]).
pub trait Node: Sized + 'static {
    /// See [`Peers`](ringfort_server::Peers).
    type Link: 'static;
    type Replica: Default + 'static;
    type PeerHandler: PeerHandler<Worker<Self>>;
    type SlotMap: SlotMap + Clone + 'static;

    /// Runs a command that concerns the whole node, such as INFO or FLUSHALL, and returns its
    /// reply.
    fn run_command(
        client: Client<Self>,
        which: NodeCommand,
        args: &OwnedArgs,
    ) -> impl Future<Output = Result<Vec<u8>, Error>>;

    /// Replies to such a command without a task, if it is cheap, changes nothing and need not wait.
    /// Returns `false`, and writes nothing, if [`Node::run_command`] must run it.
    fn answer_at_once(
        worker: &mut Worker<Self>,
        connection: &mut Connection<Self>,
        which: NodeCommand,
        args: &Args,
    ) -> bool;

    /// Passes the message of a PUBLISH or SPUBLISH outside a unit on to other nodes.
    fn forward_published(worker: &mut Worker<Self>, kind: SubscriptionKind, args: &Args);

    /// Passes a message on to the other nodes of the cluster.
    fn publish_on_bus(
        worker: &mut Worker<Self>,
        kind: SubscriptionKind,
        channel: &[u8],
        message: &[u8],
    );

    /// Acts on an event, after the engine has.
    fn handle(worker: &mut Worker<Self>, event: ServiceEvent<Worker<Self>>);

    /// See [`Service::keep_output`](ringfort_server::Service::keep_output).
    fn keep_output(
        worker: &mut Worker<Self>,
        connection: &mut Connection<Self>,
        output: Vec<u8>,
        acknowledges_writes: bool,
    ) -> Option<Vec<u8>>;

    /// Returns whether the node has work for another iteration, so that the worker must not sleep.
    fn has_work(worker: &Worker<Self>) -> bool;

    /// See [`Service::sleep`](ringfort_server::Service::sleep).
    fn sleep(worker: &mut Worker<Self>, until_us: u64, tasks: &Tasks) -> io::Result<()>;

    /// Returns the node's status for metrics and the dashboard.
    fn describe(observer: &impl Observer<Worker<Self>>) -> impl Future<Output = Description>;

    /// See [`Service::unready_reason`](ringfort_server::Service::unready_reason).
    fn unready_reason(worker: &Worker<Self>) -> Option<&'static str>;

    /// Runs REPLCONF, PSYNC or SYNC.
    fn run_replica_command(
        worker: &mut Worker<Self>,
        index: ConnectionId,
        connection: &mut Connection<Self>,
        which: SessionCommand,
        args: &Args,
    ) -> Result<Flow, Error>;

    /// Fails if a [restriction](crate::Restrictions) forbids the command, or one of the `others`
    /// that it would run.
    fn check_restrictions<'s>(
        worker: &Worker<Self>,
        caller: Caller,
        spec: &'s Spec,
        others: impl Iterator<Item = &'s Spec> + Clone,
    ) -> Result<(), Error>;

    /// Fails if a restriction forbids a script with these declared flags.
    fn check_restrictions_of_script(
        worker: &Worker<Self>,
        flags: FunctionFlags,
        caller: Caller,
    ) -> Result<(), Error>;

    /// Fails if a task that `writes` has locked its stripes only after the node became read-only.
    fn check_role(worker: &Worker<Self>, caller: Caller, writes: bool) -> Result<(), Error>;

    /// Returns whether the node has been replaced as a primary while commands that it admitted as one
    /// may still be running. Their writes will be lost.
    fn is_deposed(worker: &Worker<Self>) -> bool;

    /// Returns whether a change of the node's role, of its primary or of its slots is in progress.
    fn is_changing_role(worker: &Worker<Self>) -> bool;

    /// Returns the host and port of this node's primary, or `None` if it has none.
    fn primary_address(worker: &Worker<Self>) -> Option<(String, u16)>;

    /// Returns whether a load has filled only a part of the databases so far.
    fn is_data_partial(worker: &Worker<Self>) -> bool;

    /// Returns the databases that this worker is filling for a load or a slot import.
    fn staged_databases(&mut self) -> impl Iterator<Item = &mut Database>;

    /// Returns the memory of the node's search indexes.
    fn index_bytes(worker: &Worker<Self>) -> i64;

    /// Returns the memory of the definitions of search. It takes a step for each index and alias.
    fn catalog_bytes(worker: &Worker<Self>) -> usize;

    /// Returns whether this worker takes part in a snapshot, or has yet to write the end of one.
    fn holds_snapshot_data(worker: &Worker<Self>) -> bool;

    /// Whether the node runs a snapshot or a slot export, which keep the records that they have yet to
    /// send.
    fn is_transferring(worker: &Worker<Self>) -> bool;

    /// Called before a command is routed. Makes the connection wait if the command writes while a
    /// replica, the AOF or a slot export is too far behind.
    fn before_command(
        worker: &mut Worker<Self>,
        index: ConnectionId,
        connection: &mut Connection<Self>,
        command: &Command,
        prepared: &Prepared,
    ) -> Option<Flow>;

    /// Returns whether this worker holds back output until replicas have the writes that it reveals.
    fn is_synchronous_primary(worker: &Worker<Self>) -> bool;

    /// Returns whether a message that announces a write must wait for an fsync or for the quorum.
    fn holds_messages(worker: &Worker<Self>) -> bool;

    /// Makes the output of a `subscriber` wait, because it has got such a message.
    fn hold_message(worker: &mut Worker<Self>, subscriber: Token);

    /// Called for a subscriber that may have got such messages while it runs a command.
    fn on_messages_appended(worker: &Worker<Self>, subscriber: &mut Connection<Self>);

    /// Returns whether this node is a replica that may evict keys now.
    fn may_evict_as_replica(worker: &Worker<Self>) -> bool;

    /// Called when a replica has evicted keys, before their stripes are unlocked.
    fn on_replica_eviction(worker: &Worker<Self>);

    /// Called when a key command from the primary or the AOF has failed, with its stripes locked.
    fn on_primary_key_error(
        worker: &mut Worker<Self>,
        command: &Command,
        context: &CommandContext,
        error: &Error,
    );

    /// Called after this worker has appended to the replication log, at the latest before its
    /// replies leave.
    fn on_log_grown(worker: &mut Worker<Self>);

    /// Called with the node's memory, whenever background eviction has compared it to `maxmemory`.
    fn on_memory_accounted(worker: &mut Worker<Self>, ledger: Ledger);

    /// Returns this worker's slot map, or `None` if cluster mode is off.
    fn slot_map(worker: &Worker<Self>) -> Option<&Self::SlotMap>;

    /// Returns whether this node has given `slot` to another shard, or is in the last step of that.
    fn has_handed_over(worker: &Worker<Self>, slot: Slot) -> bool;

    /// Called before the worker's pending propagated commands are taken, with their stripes locked.
    fn on_propagated(worker: &mut Worker<Self>);

    /// Observes the change feed. It is called once for each atomic unit that has changed observed
    /// keys, while their stripes are still locked.
    fn on_keys_changed(worker: &mut Worker<Self>, changes: KeyChanges);

    /// Called on one worker when a defragmentation pass starts, for data outside the key space.
    fn on_defragmentation(worker: &mut Worker<Self>);
}

/// Which slots a cluster node serves.
pub trait SlotMap {
    /// Returns whether commands on keys in this slot run here without further checks.
    fn serves(&self, slot: Slot) -> bool;

    /// Returns whether the slot is migrating or importing, so that some of its keys may be
    /// elsewhere.
    fn is_open(&self, slot: Slot) -> bool;

    /// Returns the error, such as MOVED or CLUSTERDOWN, for a command on `slot`, if it may not run.
    fn refusal(&self, slot: Slot, writes: bool, caller: Caller) -> Option<Error>;

    /// Returns the ASK or TRYAGAIN error for a command on an open slot that lacks some of its keys,
    /// if it may not run. `here` says whether any of them are present, and `several` whether it has
    /// more than one.
    fn redirection(&self, slot: Slot, here: bool, several: bool, caller: Caller) -> Option<Error>;
}

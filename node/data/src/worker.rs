//! The data role's worker: the engine, with this node's configuration, replication, persistence and
//! cluster state.

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use ringfort_apply::errors::{note_primary_error, note_primary_key_error};
use ringfort_apply::{Stream, eviction};
use ringfort_commands::table::{Command, NodeCommand, SessionCommand, Spec};
use ringfort_config::Config;
use ringfort_core::clients::pubsub::SubscriptionKind;
use ringfort_core::keyspace::keys::Caller;
use ringfort_engine::KeyAccess;

use ringfort_engine::{CommandContext, Ledger, Prepared, SlotMap};
use ringfort_links::synchronous::gate;
use ringfort_links::{
    PrimaryLink, ReplicaSession, Replication, barrier, buffer_limits, link, publish, requests,
    role, serve,
};
use ringfort_migration::{Migrations, follow_propagated};
use ringfort_net::Token;
use ringfort_persistence::{Persistence, load, snapshot};
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_resp::slot::Slot;
use ringfort_script::FunctionFlags;
use ringfort_server::facts::Version;
use ringfort_server::http::{Description, Observer};
use ringfort_server::tasks::AsyncMutex;
use ringfort_server::tasks::Tasks;
use ringfort_server::{ConnectionId, Flow, ServiceEvent};
use ringfort_store::{Database, KeyChanges};

use crate::cluster::{WorkerCluster, publish_on_bus, take_announced_map};
use crate::cron::run_periodic_work;
use crate::routing::Routing;
use crate::search::{WorkerSearch, feed};
use crate::shared::DataShared;
use crate::shutdown::signalled;
use crate::throttle::{WriteThrottle, delay_write};
use crate::usage::{WorkerUsage, count_propagated, count_usage};
use crate::{commands, restrictions};

pub type Worker = ringfort_engine::Worker<DataNode>;

/// A handle to the worker that a task runs on.
pub type WorkerHandle = ringfort_engine::WorkerHandle<DataNode>;

pub type Connection = ringfort_engine::Connection<DataNode>;

pub type Client = ringfort_engine::Client<DataNode>;

/// One worker's state outside the engine.
pub struct DataNode {
    pub shared: Arc<DataShared>,
    pub config: Arc<Version<Config>>,
    pub stream: Stream,
    pub persistence: Persistence<Worker>,
    pub replication: Replication,
    pub migrations: Migrations,
    pub throttle: WriteThrottle,
    /// `None` if cluster mode is off.
    pub cluster: Option<WorkerCluster>,
    pub usage: WorkerUsage,
    pub search: WorkerSearch,
    /// Held by the one client of this worker that may wait for the stripes to change a library.
    pub library_changes: Rc<AsyncMutex>,
    /// The last connection of a MIGRATE whose target did not understand the request for a ticket.
    pub connection_without_tickets: Option<ringfort_net::Token>,
}

impl ringfort_engine::Node for DataNode {
    type Link = PrimaryLink;
    type Replica = ReplicaSession;
    type PeerHandler = ringfort_links::Peers;
    type SlotMap = Routing;

    async fn run_command(
        client: Client,
        which: NodeCommand,
        args: &OwnedArgs,
    ) -> Result<Vec<u8>, Error> {
        commands::answer(client, which, args).await
    }

    fn answer_at_once(
        worker: &mut Worker,
        connection: &mut Connection,
        which: NodeCommand,
        args: &Args,
    ) -> bool {
        match which {
            NodeCommand::Cluster => commands::repeat_slots(worker, connection, args),
            _ => commands::answer_at_once(worker, connection, which, args),
        }
    }

    fn forward_published(worker: &mut Worker, kind: SubscriptionKind, args: &Args) {
        match worker.node().cluster {
            // The cluster bus also delivers the message to replicas.
            Some(_) => publish_on_bus(worker, kind, &args[1], &args[2]),
            None => {
                ringfort_links::monitoring::note_published(worker, &args[1], &args[2]);
                publish::replicate_keyless(worker, args);
            }
        }
    }

    fn publish_on_bus(worker: &mut Worker, kind: SubscriptionKind, channel: &[u8], message: &[u8]) {
        publish_on_bus(worker, kind, channel, message);
    }

    #[inline(always)]
    fn handle(worker: &mut Worker, event: ServiceEvent<Worker>) {
        match event {
            ServiceEvent::Frozen { ms } => crate::freeze::resume(worker, ms),
            ServiceEvent::InputCollected => take_announced_map(worker),
            ServiceEvent::PeriodicWork => run_periodic_work(worker),
            ServiceEvent::Work => {
                if worker.server().id() == 0
                    && let Some(signal) = worker.node().shared.signals.take()
                {
                    signalled(worker, signal);
                }
            }
            ServiceEvent::BeforeFlush => {
                serve::list_readers(worker);
                barrier::advance(worker);
            }
            ServiceEvent::AfterFlush if worker.node().persistence.snapshot().has_work() => {
                // Submit the replies now, so that they do not wait for the next snapshot chunk.
                // If the driver is broken, the next iteration reports that.
                let _ = worker.server_mut().sockets_mut().iterate();
                snapshot::produce_chunk(worker);
            }
            ServiceEvent::CommandMeasured { command, cost } => count_usage(worker, command, cost),
            ServiceEvent::HoldsChanged => {
                publish::append_held(worker);
                ringfort_links::link::resume_link(worker);
            }
            ServiceEvent::PrimaryCommandFailed { spec, error } => {
                note_primary_error(worker, spec, error)
            }
            ServiceEvent::ConnectionClosed(index, connection) => {
                link::forget_link(worker, connection);
                serve::forget_replica(worker, index, connection);
            }
            _ => {}
        }
    }

    #[inline(always)]
    fn keep_output(
        worker: &mut Worker,
        connection: &mut Connection,
        output: Vec<u8>,
        acknowledges_writes: bool,
    ) -> Option<Vec<u8>> {
        barrier::keep_output(worker, connection, output, acknowledges_writes)
    }

    #[inline]
    fn has_work(worker: &Worker) -> bool {
        worker.node().persistence.snapshot().has_work() || barrier::has_work(worker)
    }

    fn sleep(worker: &mut Worker, until_us: u64, tasks: &Tasks) -> io::Result<()> {
        let (node, server, keyspace) = worker.parts();
        let (replication, aof, id) = (&node.replication, node.persistence.aof(), server.id());
        let waiter = keyspace.lock_set().waiter();
        server.sleep(until_us, tasks, || {
            waiter.is_woken() || barrier::has_work_or_waits(replication, aof, id)
        })
    }

    fn unready_reason(worker: &Worker) -> Option<&'static str> {
        if Self::is_data_partial(worker) {
            return Some("The node is loading its data.");
        }
        if crate::search::restoring_indexes(worker) > 0 {
            return Some("The node is building its indexes.");
        }
        None
    }

    async fn describe(observer: &impl Observer<Worker>) -> Description {
        commands::info::describe(observer).await
    }

    fn run_replica_command(
        worker: &mut Worker,
        index: ConnectionId,
        connection: &mut Connection,
        which: SessionCommand,
        args: &Args,
    ) -> Result<Flow, Error> {
        match which {
            SessionCommand::Replconf => requests::replconf(worker, index, connection, args),
            _ => requests::psync(worker, index, connection, args),
        }
    }

    fn check_restrictions<'s>(
        worker: &Worker,
        caller: Caller,
        spec: &'s Spec,
        others: impl Iterator<Item = &'s Spec> + Clone,
    ) -> Result<(), Error> {
        restrictions::check_restrictions(worker, caller, spec, others)
    }

    fn check_restrictions_of_script(
        worker: &Worker,
        flags: FunctionFlags,
        caller: Caller,
    ) -> Result<(), Error> {
        restrictions::check_restrictions_of_script(worker, flags, caller)
    }

    fn check_role(worker: &Worker, caller: Caller, writes: bool) -> Result<(), Error> {
        restrictions::check_role(worker, caller, writes)
    }

    fn is_deposed(worker: &Worker) -> bool {
        restrictions::is_deposed(worker)
    }

    fn is_changing_role(worker: &Worker) -> bool {
        let cluster = worker.node().cluster.as_ref();
        worker.node().shared.replication.is_changing_role()
            || cluster.is_some_and(|cluster| cluster.routing.is_installing())
    }

    fn primary_address(worker: &Worker) -> Option<(String, u16)> {
        let (host, port) = worker.node().config.replication.replicaof.0.as_ref()?;
        Some((host.to_string(), *port))
    }

    fn is_data_partial(worker: &Worker) -> bool {
        load::is_data_partial(worker)
    }

    fn staged_databases(&mut self) -> impl Iterator<Item = &mut Database> {
        let imported = self.migrations.imported_keys().flat_map(|keyspace| &mut keyspace.databases);
        self.persistence.loaded_databases().chain(imported)
    }

    #[inline]
    fn index_bytes(worker: &Worker) -> i64 {
        worker.node().search.indexes.memory_bytes()
    }

    fn catalog_bytes(worker: &Worker) -> usize {
        worker.node().search.indexes.catalog.memory_bytes()
    }

    #[inline]
    fn holds_snapshot_data(worker: &Worker) -> bool {
        worker.node().persistence.snapshot().holds_data()
    }

    fn is_transferring(worker: &Worker) -> bool {
        worker.node().shared.persistence.is_snapshot_running()
            || worker.node().migrations.has_exports()
    }

    #[inline]
    fn before_command(
        worker: &mut Worker,
        index: ConnectionId,
        connection: &mut Connection,
        command: &Command,
        prepared: &Prepared,
    ) -> Option<Flow> {
        let node = worker.node();
        if (node.replication.is_pressured()
            || node.migrations.has_exports()
            || node.search.is_behind
            || worker.is_short_of_room())
            && let Some(flow) = delay_write(worker, index, connection, command)
        {
            return Some(flow);
        }
        if worker.node().replication.may_hold_reads() {
            if worker.node().replication.is_synchronous_primary() {
                gate::note_command(worker, index, connection, command, prepared);
            } else if !connection.acknowledges_writes() {
                barrier::note_read(worker, connection, command);
            }
        }
        None
    }

    #[inline]
    fn is_synchronous_primary(worker: &Worker) -> bool {
        worker.node().replication.is_synchronous_primary()
    }

    #[inline]
    fn holds_messages(worker: &Worker) -> bool {
        worker.node().replication.may_hold_reads()
    }

    fn hold_message(worker: &mut Worker, subscriber: Token) {
        barrier::note_message(worker, subscriber);
    }

    fn on_messages_appended(worker: &Worker, subscriber: &mut Connection) {
        subscriber.note_writes(false, barrier::awaits_fsync(worker));
    }

    fn may_evict_as_replica(worker: &Worker) -> bool {
        role::may_evict_as_replica(worker)
    }

    fn on_replica_eviction(worker: &Worker) {
        eviction::note_replica_eviction(&worker.node().shared.history);
    }

    fn on_primary_key_error(
        worker: &mut Worker,
        command: &Command,
        context: &CommandContext,
        error: &Error,
    ) {
        note_primary_key_error(worker, command, context, error);
    }

    fn on_log_grown(worker: &mut Worker) {
        publish::log_grew(worker);
    }

    fn on_memory_accounted(worker: &mut Worker, ledger: Ledger) {
        buffer_limits::limit_buffers_to_container(worker, &ledger);
    }

    #[inline]
    fn slot_map(worker: &Worker) -> Option<&Routing> {
        worker.node().cluster.as_ref().map(|cluster| &cluster.routing)
    }

    fn has_handed_over(worker: &Worker, slot: Slot) -> bool {
        let has_left = |cluster: &WorkerCluster| {
            cluster.map().has_left(slot) && !cluster.routing.is_open(slot)
        };
        worker.node().migrations.is_handing_over(slot)
            || worker.node().cluster.as_ref().is_some_and(has_left)
    }

    #[inline]
    fn on_propagated(worker: &mut Worker) {
        if worker.node().migrations.has_exports() || worker.node().usage.slots.is_some() {
            worker.keyspace_mut().propagated.copy_reference();
        }
        follow_propagated(worker);
        count_propagated(worker);
    }

    fn on_keys_changed(worker: &mut Worker, changes: KeyChanges) {
        feed::observe(worker, changes);
    }

    fn on_defragmentation(worker: &mut Worker) {
        worker.node().search.indexes.iter().for_each(|index| index.request_defragmentation());
        feed::start_indexer(worker);
    }
}

#[cfg(test)]
mod tests {
    /// One more byte would make each idle client take 64 more.
    #[test]
    fn a_connection_stays_in_its_size_class() {
        assert!(size_of::<super::Connection>() <= 448);
    }
}

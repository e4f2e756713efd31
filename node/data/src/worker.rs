//! The data role's worker: the engine, with this node's configuration, replication, persistence and
//! cluster state.

use std::io;
use std::sync::Arc;

use ringfort_commands::table::NodeCommand;
use ringfort_config::Config;
use ringfort_core::clients::pubsub::SubscriptionKind;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_server::ServiceEvent;
use ringfort_server::facts::Version;
use ringfort_server::http::{Description, Observer};
use ringfort_server::tasks::Tasks;

use crate::cluster::{WorkerCluster, distrust_map_after_freeze, publish_on_bus};
use crate::commands;
use crate::cron::run_periodic_work;
use crate::peers::Peers;
use crate::persistence::WorkerPersistence;
use crate::persistence::append_only::replies::{keep_replies, serve_append_only};
use crate::persistence::snapshot::{produce_chunk, publish_handed_over_bytes};
use crate::replication::WorkerReplication;
use crate::replication::link::errors::note_primary_error;
use crate::replication::link::forget_link;
use crate::replication::publish::{append_held, replicate_keyless};
use crate::replication::serve::{forget_replica, has_log_to_send, list_readers};
use crate::replication::synchronous::gate;
use crate::shared::Shared;
use crate::shutdown::signalled;
use crate::usage::{WorkerUsage, count_usage};

pub type Worker = ringfort_engine::Worker<DataNode>;

/// A handle to the worker that a task runs on.
pub type WorkerHandle = ringfort_engine::WorkerHandle<DataNode>;

pub type Connection = ringfort_engine::Connection<DataNode>;

pub type Client = ringfort_engine::Client<DataNode>;

/// One worker's state outside the engine.
pub struct DataNode {
    pub shared: Arc<Shared>,
    pub config: Arc<Version<Config>>,
    pub replication: WorkerReplication,
    pub persistence: WorkerPersistence,
    /// The database currently selected in the primary's stream. Used only on worker 0.
    pub stream_database: usize,
    /// `None` if cluster mode is off.
    pub cluster: Option<WorkerCluster>,
    pub usage: WorkerUsage,
}

impl ringfort_engine::Node for DataNode {
    type Replication = WorkerReplication;
    type Cluster = WorkerCluster;
    type Peers = Peers;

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
    ) -> bool {
        commands::answer_at_once(worker, connection, which)
    }

    fn forward_published(worker: &mut Worker, kind: SubscriptionKind, args: &Args) {
        match worker.node().cluster {
            // The cluster bus also delivers the message to replicas.
            Some(_) => publish_on_bus(worker, kind, &args[1], &args[2]),
            None => replicate_keyless(worker, args),
        }
    }

    #[inline(always)]
    fn handle(worker: &mut Worker, event: ServiceEvent<Worker>) {
        match event {
            ServiceEvent::Frozen { ms } => distrust_map_after_freeze(worker, ms),
            ServiceEvent::PeriodicWork => {
                run_periodic_work(worker);
                publish_handed_over_bytes(worker);
            }
            ServiceEvent::Work { .. } => {
                if worker.server().id() == 0
                    && let Some(signal) = worker.node().shared.signals.take()
                {
                    signalled(worker, signal);
                }
            }
            ServiceEvent::BeforeFlush => {
                list_readers(worker);
                gate::release_committed(worker);
                serve_append_only(worker);
            }
            ServiceEvent::AfterFlush if worker.node().persistence.snapshot().has_work() => {
                // Submit the replies now, so that they do not wait for the next snapshot chunk.
                // If the driver is broken, the next iteration reports that.
                let _ = worker.server_mut().sockets_mut().iterate();
                produce_chunk(worker);
            }
            ServiceEvent::CommandMeasured { command, cost } => count_usage(worker, command, cost),
            ServiceEvent::PauseChanged { .. } => append_held(worker),
            ServiceEvent::PrimaryCommandFailed { spec, error } => {
                note_primary_error(worker, spec, error)
            }
            ServiceEvent::ConnectionClosed(index, connection) => {
                forget_link(worker, connection);
                forget_replica(worker, index, connection);
            }
            _ => {}
        }
    }

    #[inline]
    fn may_keep_output(
        worker: &mut Worker,
        connection: &Connection,
        acknowledges_writes: bool,
    ) -> bool {
        gate::may_keep(worker, connection, acknowledges_writes) || acknowledges_writes
    }

    #[inline]
    fn keep_output(
        worker: &mut Worker,
        connection: &mut Connection,
        output: Vec<u8>,
    ) -> Option<Vec<u8>> {
        let output = gate::keep(worker, connection, output)?;
        keep_replies(worker, connection, output)
    }

    #[inline]
    fn has_work(worker: &Worker) -> bool {
        let DataNode { shared, persistence, .. } = worker.node();
        persistence.snapshot().has_work()
            || has_log_to_send(worker)
            || gate::has_work(worker)
            || persistence.held_replies().has_news(&shared.persistence.append_only)
    }

    fn sleep(worker: &mut Worker, until_us: u64, tasks: &Tasks) -> io::Result<()> {
        let is_committed = gate::wakes(worker);
        let (node, server, _) = worker.parts();
        let (shared, replication) = (&node.shared, &node.replication);
        let (reads, seen) = (!replication.readers.is_empty(), replication.log_end_seen);
        let (kept, id) = (node.persistence.held_replies(), server.id());
        let is_woken = || {
            reads && shared.history.log.end() != seen
                || is_committed(&shared.synchronous)
                || kept.has_news_or_waits(&shared.persistence.append_only, id)
        };
        server.sleep(until_us, tasks, is_woken)
    }

    async fn describe(observer: &impl Observer<Worker>) -> Description {
        commands::info::describe(observer).await
    }
}

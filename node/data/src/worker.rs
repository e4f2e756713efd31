//! The data role's worker: the engine, with this node's configuration, replication, persistence and
//! cluster state.

use std::io;
use std::sync::Arc;

use ringfort_commands::table::NodeCommand;
use ringfort_config::Config;
use ringfort_core::clients::pubsub::SubscriptionKind;
use ringfort_replication::barrier::OutputBarrier;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_server::ServiceEvent;
use ringfort_server::facts::Version;
use ringfort_server::http::{Description, Observer};
use ringfort_server::tasks::Tasks;

use crate::barrier::{self, HeldOutput};
use crate::cluster::{WorkerCluster, distrust_map_after_freeze, publish_on_bus};
use crate::commands;
use crate::cron::run_periodic_work;
use crate::peers::Peers;
use crate::persistence::WorkerPersistence;
use crate::persistence::snapshot::{produce_chunk, publish_handed_over_bytes};
use crate::replication::WorkerReplication;
use crate::replication::link::errors::note_primary_error;
use crate::replication::link::forget_link;
use crate::replication::publish::{append_held, replicate_keyless};
use crate::replication::serve::{forget_replica, has_log_to_send, list_readers};
use crate::shared::Shared;
use crate::shutdown::signalled;
use crate::throttle::WriteThrottle;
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
    pub throttle: WriteThrottle,
    pub barrier: OutputBarrier<HeldOutput>,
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
                barrier::advance(worker);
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
        worker.node().persistence.snapshot().has_work()
            || has_log_to_send(worker)
            || barrier::has_committed(worker.node())
            || barrier::has_aof_news(worker.node())
    }

    fn sleep(worker: &mut Worker, until_us: u64, tasks: &Tasks) -> io::Result<()> {
        let (node, server, _) = worker.parts();
        let (shared, replication) = (&node.shared, &node.replication);
        let (reads, seen) = (!replication.readers.is_empty(), replication.log_end_seen);
        let (awaited, aof, id) = (node.barrier.awaited(), &node.persistence.aof, server.id());
        let is_woken = || {
            reads && shared.history.log.end() != seen
                || awaited
                    .committed
                    .is_some_and(|it| shared.synchronous.commit.await_offset(id, it))
                || aof.has_news_or_waits(&shared.persistence.append_only, awaited.written, id)
        };
        server.sleep(until_us, tasks, is_woken)
    }

    async fn describe(observer: &impl Observer<Worker>) -> Description {
        commands::info::describe(observer).await
    }
}

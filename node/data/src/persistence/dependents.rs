//! What persistence needs from the code that is built on it: replication and slot migration.

use ringfort_core::keyspace::view::Keyspace;
use ringfort_replication::snapshot::SnapshotOutput;
use ringfort_replication::synchronous::LogSummary;
use ringfort_server::{ConnectionId, Role};

use crate::worker::{Worker, WorkerHandle};

/// The connection of a replica that receives a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaAddress {
    pub worker: usize,
    pub index: ConnectionId,
    pub generation: u32,
}

impl ReplicaAddress {
    /// Closes the connection on its worker, if it is still open.
    pub fn close(self, worker: &mut Worker) {
        worker.post(self.worker, move |worker| {
            if worker.server_mut().connection_of(self.index, self.generation).is_some() {
                worker.close_connection(self.index);
            }
        });
    }
}

pub trait Dependents {
    type Replay: CommandReplay;

    /// Stops applying the primary's stream, and waits for its started commands. Holds are counted.
    async fn hold_link(worker: &WorkerHandle);

    /// Like [`Dependents::hold_link`], but on worker 0 and without waiting.
    fn begin_link_hold(worker: &mut Worker);

    /// Ends one hold, on worker 0.
    fn end_link_hold(worker: &mut Worker);

    /// Returns the offset of the log's end, and the summary of the log up to there if this node is
    /// in a synchronous shard.
    fn log_end(worker: &Worker) -> (u64, Option<LogSummary>);

    /// Queues the next part of a snapshot on the worker of `replica`. Worker `streamer` assembles
    /// the snapshot, and is told when the part has been sent.
    fn send_snapshot(
        worker: &mut Worker,
        replica: ReplicaAddress,
        output: SnapshotOutput,
        streamer: usize,
    );

    /// Disconnects `replica`, on its worker, because its snapshot was cancelled.
    fn fail_snapshot(worker: &mut Worker, replica: ReplicaAddress);

    /// Called on worker 0 when the next snapshot may start.
    fn on_snapshot_released(worker: &mut Worker);

    fn on_aof_disabled(worker: &mut Worker);

    /// Called when another worker has inserted `bytes` of load `number`, which is not of a file.
    fn on_streamed_batch_inserted(worker: &mut Worker, number: u64, bytes: usize);

    /// Returns this worker's keys of the slots that are being imported, one key space per
    /// migration.
    fn imported_keys(worker: &mut Worker) -> impl Iterator<Item = &mut Keyspace>;
}

/// Runs the commands of an AOF as if a primary had sent them.
pub trait CommandReplay: Sized {
    fn begin(worker: &WorkerHandle) -> std::io::Result<Self>;

    /// Replays the commands in the next bytes of the AOF. An incomplete command waits for more.
    async fn run(&mut self, bytes: &[u8]) -> Result<(), ReplayError>;

    fn end(self);
}

/// An error that stops the replay of an AOF.
#[derive(Debug)]
pub struct ReplayError {
    pub reason: String,
    /// The number of AOF bytes replayed before the rejected command, or before its transaction.
    pub run_bytes: u64,
}

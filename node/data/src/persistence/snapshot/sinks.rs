//! The streamer's side of a snapshot: feeds the [`Merger`], and passes its output to the workers of
//! the replicas and to the file.

use ringfort_core::keyspace::snapshot;
use ringfort_replication::snapshot::{Merger, MergerAction, SinkKind, SnapshotOutput};
use ringfort_server::Role;

use crate::persistence::file_sink::FileSink;
use crate::persistence::{Dependents, ReplicaAddress};
use crate::worker::{DataNode, Worker};

/// A recipient of a snapshot.
pub enum Sink {
    Replica(ReplicaAddress),
    /// `None` once the file is complete or discarded.
    File(Option<FileSink>),
}

impl Sink {
    pub(super) fn kind(&self) -> SinkKind {
        match self {
            Sink::Replica(_) => SinkKind::Replica,
            Sink::File(_) => SinkKind::File,
        }
    }

    /// Returns the replica's connection, or `None` for the file.
    fn address(&self) -> Option<ReplicaAddress> {
        match self {
            Sink::Replica(address) => Some(*address),
            Sink::File(_) => None,
        }
    }
}

/// The state of the worker that assembles the running snapshot.
pub(super) struct Streamer {
    pub merger: Merger,
    pub sinks: Vec<Sink>,
    /// The ID of the one-shot wait to complete when all workers have delivered their part.
    pub done: u64,
}

fn streamer(worker: &mut Worker) -> Option<&mut Streamer> {
    worker.node_mut().persistence.snapshot.streamer.as_mut()
}

/// Passes an input to the merger, if this worker has one, and performs its actions. They may call
/// this function again.
pub(super) fn update_merger(worker: &mut Worker, input: impl FnOnce(&mut Merger)) {
    let Some(own) = streamer(worker) else { return };
    input(&mut own.merger);
    while let Some(action) = streamer(worker).and_then(|it| it.merger.poll_action()) {
        perform(worker, action);
    }
}

fn perform(worker: &mut Worker, action: MergerAction) {
    let Some(Streamer { sinks, done, .. }) = streamer(worker) else { return };
    match action {
        MergerAction::Send { sink, output } => match &mut sinks[sink] {
            &mut Sink::Replica(replica) => {
                let streamer = worker.server().id();
                worker.post(replica.worker, move |worker| {
                    DataNode::send_snapshot(worker, replica, output, streamer);
                });
            }
            Sink::File(file) => write_file(file, output),
        },
        MergerAction::Credit { worker: to, bytes } => worker.post(to, move |worker| {
            if let Some(producer) = &mut worker.node_mut().persistence.snapshot.producer {
                producer.credit += bytes as i64;
            }
        }),
        MergerAction::Drop { sink, is_stalled } => match &mut sinks[sink] {
            &mut Sink::Replica(replica) => {
                if is_stalled {
                    ringfort_server::warning!(
                        "Disconnecting a stalled replica, because it delays other replicas"
                    );
                }
                worker.post(replica.worker, move |it| DataNode::fail_snapshot(it, replica));
            }
            Sink::File(file) => *file = None,
        },
        MergerAction::StopOutput => worker.post_all(|worker| {
            snapshot::give_up(worker.keyspace_mut());
            worker.node_mut().persistence.snapshot.hurry();
        }),
        MergerAction::Done => {
            let done = *done;
            worker.server_mut().calls_mut().finish(done, ());
        }
    }
}

fn write_file(file: &mut Option<FileSink>, output: SnapshotOutput) {
    if let Some(file) = file {
        file.write(output.pieces);
    }
    if let Some(file) = file.take_if(|_| output.consistent_at.is_some()) {
        file.finish();
    }
}

fn find(worker: &mut Worker, address: Option<ReplicaAddress>) -> Option<usize> {
    streamer(worker)?.sinks.iter().position(|sink| sink.address() == address)
}

/// Records that `bytes` more of the snapshot were sent to `replica`, or without one to the file.
/// Call it on the streamer.
pub fn sink_sent(worker: &mut Worker, replica: Option<ReplicaAddress>, bytes: usize) {
    let Some(sink) = find(worker, replica) else { return };
    let now_ms = worker.server().now().mono_ms();
    update_merger(worker, |merger| merger.handle_sent(sink, bytes, now_ms));
}

/// Removes `replica`, or without one the file, from the snapshot. Call it on the streamer.
pub fn sink_failed(worker: &mut Worker, replica: Option<ReplicaAddress>) {
    let Some(sink) = find(worker, replica) else { return };
    update_merger(worker, |merger| merger.handle_failed(sink));
}

/// Disconnects stalled replicas that delay others, if this worker assembles a snapshot. Call it
/// periodically.
pub fn drop_stalled_replicas(worker: &mut Worker, has_waiting_replicas: bool) {
    let now_ms = worker.server().now().mono_ms();
    update_merger(worker, |merger| merger.tick(has_waiting_replicas, now_ms));
}

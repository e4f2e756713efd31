//! The streamer's side of a snapshot: feeds the [`Merger`], and passes its output to the workers of
//! the replicas and to the file.

use ringfort_core::keyspace::snapshot;
use ringfort_replication::snapshot::{Merger, MergerAction, SinkKind, SnapshotOutput};
use ringfort_server::ConnectionId;

use crate::Context;
use crate::file_sink::FileSink;

/// The connection of a replica that receives a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaAddress {
    /// The worker that has the connection.
    pub worker: usize,
    /// The connection's index on that worker.
    pub index: ConnectionId,
    /// Tells the connection from a later one with the same index.
    pub generation: u32,
}

/// What a replica gets from its snapshot.
pub enum Delivery {
    /// The next part. Worker `streamer` must be told when it has been sent ([`sink_sent`]).
    Output { output: SnapshotOutput, streamer: usize },
    /// The snapshot has dropped this replica, which gets no more of it.
    Cancelled,
}

/// A recipient of a snapshot.
pub enum Sink<C> {
    /// The function is called on the replica's worker.
    Replica(ReplicaAddress, fn(&mut C, ReplicaAddress, Delivery)),
    /// `None` once the file is complete or discarded.
    File(Option<FileSink>),
}

impl<C> Sink<C> {
    pub(super) fn kind(&self) -> SinkKind {
        match self {
            Sink::Replica(..) => SinkKind::Replica,
            Sink::File(_) => SinkKind::File,
        }
    }

    /// Returns the replica's connection, or `None` for the file.
    fn address(&self) -> Option<ReplicaAddress> {
        match self {
            Sink::Replica(address, _) => Some(*address),
            Sink::File(_) => None,
        }
    }
}

/// The state of the worker that assembles the running snapshot.
pub(super) struct Streamer<C> {
    pub merger: Merger,
    pub sinks: Vec<Sink<C>>,
    /// The ID of the one-shot wait to complete when all workers have delivered their part.
    pub done: u64,
}

fn streamer<C: Context>(cx: &mut C) -> Option<&mut Streamer<C>> {
    cx.persistence_mut().snapshot.streamer.as_mut()
}

/// Passes an input to the merger, if this worker has one, and performs its actions. They may call
/// this function again.
pub(super) fn update_merger(cx: &mut impl Context, input: impl FnOnce(&mut Merger)) {
    let Some(own) = streamer(cx) else { return };
    input(&mut own.merger);
    while let Some(action) = streamer(cx).and_then(|own| own.merger.poll_action()) {
        perform(cx, action);
    }
}

fn perform<C: Context>(cx: &mut C, action: MergerAction) {
    let Some(Streamer { sinks, done, .. }) = streamer(cx) else { return };
    match action {
        MergerAction::Send { sink, output } => match &mut sinks[sink] {
            &mut Sink::Replica(replica, deliver) => {
                let streamer = cx.id();
                cx.post(replica.worker, move |cx| {
                    deliver(cx, replica, Delivery::Output { output, streamer })
                });
            }
            Sink::File(file) => write_file(file, output),
        },
        MergerAction::Credit { worker: to, bytes } => cx.post(to, move |cx| {
            if let Some(producer) = &mut cx.persistence_mut().snapshot.producer {
                producer.progress.add_credit(bytes);
            }
        }),
        MergerAction::Drop { sink, is_stalled } => match &mut sinks[sink] {
            &mut Sink::Replica(replica, deliver) => {
                if is_stalled {
                    ringfort_server::warning!(
                        "Disconnecting a stalled replica, because it delays other replicas"
                    );
                }
                cx.post(replica.worker, move |cx| deliver(cx, replica, Delivery::Cancelled));
            }
            Sink::File(file) => *file = None,
        },
        MergerAction::StopOutput => cx.post_all(|cx| {
            snapshot::abandon(cx.keyspace_mut());
            cx.persistence_mut().snapshot.hurry();
        }),
        MergerAction::Done => {
            let done = *done;
            cx.calls().finish(done, ());
        }
    }
}

fn write_file(file: &mut Option<FileSink>, output: SnapshotOutput) {
    if let Some(file) = file {
        file.write(output.pieces);
    }
    let is_last = output.consistent_at.is_some();
    if is_last && let Some(file) = file.take() {
        file.finish();
    }
}

fn find(cx: &mut impl Context, address: Option<ReplicaAddress>) -> Option<usize> {
    streamer(cx)?.sinks.iter().position(|sink| sink.address() == address)
}

/// Records that `bytes` more of the snapshot were sent to `replica`, or without one to the file.
/// Call it on the streamer.
pub fn sink_sent(cx: &mut impl Context, replica: Option<ReplicaAddress>, bytes: usize) {
    let Some(sink) = find(cx, replica) else { return };
    let now_ms = cx.now().mono_ms();
    update_merger(cx, |merger| merger.handle_sent(sink, bytes, now_ms));
}

/// Removes `replica`, or without one the file, from the snapshot. Call it on the streamer.
pub fn sink_failed(cx: &mut impl Context, replica: Option<ReplicaAddress>) {
    let Some(sink) = find(cx, replica) else { return };
    update_merger(cx, |merger| merger.handle_failed(sink));
}

/// Disconnects stalled replicas that delay others, if this worker assembles a snapshot. Call it
/// periodically.
pub fn drop_stalled_replicas(cx: &mut impl Context, has_waiting_replicas: bool) {
    let now_ms = cx.now().mono_ms();
    update_merger(cx, |merger| merger.tick(has_waiting_replicas, now_ms));
}

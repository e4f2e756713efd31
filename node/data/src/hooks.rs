//! The calls from the engine and from persistence into the code that is built on them.

use ringfort_commands::table::{Command, SessionCommand, Spec};
use ringfort_control::SlotMap;
use ringfort_core::keyspace::keys::Caller;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_engine::{AccountedMemory, ClusterHooks, Context, Prepared, ReplicationHooks};
use ringfort_net::Token;
use ringfort_replication::snapshot::SnapshotOutput;
use ringfort_replication::synchronous::LogSummary;
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_script::FunctionFlags;
use ringfort_server::{ConnectionId, Flow};

use crate::cluster::WorkerCluster;
use crate::persistence::load::is_data_partial;
use crate::persistence::{Dependents, ReplicaAddress};
use crate::replication::ack::wake_ack_waiters;
use crate::replication::buffer_limits::limit_buffers_to_container;
use crate::replication::eviction::{may_evict_as_replica, note_replica_eviction};
use crate::replication::full_sync::start_sync_if_due;
use crate::replication::link::errors::note_primary_key_error;
use crate::replication::link::incoming::load_settled;
use crate::replication::payload::{add_payload, fail_payload};
use crate::replication::publish::log_grew;
use crate::replication::requests::{psync, replconf};
use crate::replication::synchronous::{commit, gate};
use crate::replication::{WorkerReplication, link};
use crate::restrictions::{check_restrictions, check_restrictions_of_script, check_role};
use crate::slot_moves::target::arriving_keyspaces;
use crate::slot_moves::{follow_propagated, follow_undone, has_exports};
use crate::throttle::delay_write;
use crate::usage::count_propagated;
use crate::worker::{Connection, DataNode, Worker, WorkerHandle};

impl ReplicationHooks<DataNode> for WorkerReplication {
    fn run_command(
        worker: &mut Worker,
        index: ConnectionId,
        connection: &mut Connection,
        which: SessionCommand,
        args: &Args,
    ) -> Result<Flow, Error> {
        match which {
            SessionCommand::Replconf => replconf(worker, index, connection, args),
            _ => psync(worker, index, connection, args),
        }
    }

    fn check_restrictions<'s>(
        worker: &Worker,
        caller: Caller,
        spec: &'s Spec,
        others: impl Iterator<Item = &'s Spec> + Clone,
    ) -> Result<(), Error> {
        check_restrictions(worker, caller, spec, others)
    }

    fn check_restrictions_of_script(
        worker: &Worker,
        flags: FunctionFlags,
        caller: Caller,
    ) -> Result<(), Error> {
        check_restrictions_of_script(worker, flags, caller)
    }

    fn check_role(worker: &Worker, caller: Caller, writes: bool) -> Result<(), Error> {
        check_role(worker, caller, writes)
    }

    fn primary_address(worker: &Worker) -> Option<(String, u16)> {
        let (host, port) = worker.node().config.replication.replicaof.0.as_ref()?;
        Some((host.to_string(), *port))
    }

    fn is_data_partial(worker: &Worker) -> bool {
        is_data_partial(worker)
    }

    #[inline]
    fn holds_snapshot_data(worker: &Worker) -> bool {
        worker.node().persistence.snapshot().holds_data()
            || worker.node().replication.holds_payload()
    }

    #[inline]
    fn before_command(
        worker: &mut Worker,
        index: ConnectionId,
        connection: &Connection,
        command: &Command,
        prepared: &Prepared,
    ) -> Option<Flow> {
        if (worker.node().throttle.must_check() || has_exports(worker))
            && let Some(flow) = delay_write(worker, index, connection, command)
        {
            return Some(flow);
        }
        if worker.node().replication.gate.is_open() {
            gate::note_command(worker, index, connection, command, prepared);
        }
        None
    }

    #[inline]
    fn is_synchronous_primary(worker: &Worker) -> bool {
        worker.node().replication.gate.is_open()
    }

    fn on_key_event(worker: &mut Worker, subscriber: Token) {
        gate::note_event(worker, subscriber);
    }

    fn may_evict_as_replica(worker: &Worker) -> bool {
        may_evict_as_replica(worker)
    }

    fn on_replica_eviction(worker: &Worker) {
        note_replica_eviction(&worker.node().shared.history);
    }

    fn on_primary_key_error(
        worker: &mut Worker,
        command: &Command,
        context: &Context,
        error: &Error,
    ) {
        note_primary_key_error(worker, command, context, error);
    }

    fn on_log_grown(worker: &mut Worker) {
        log_grew(worker);
    }

    fn on_memory_accounted(worker: &mut Worker, memory: AccountedMemory) {
        limit_buffers_to_container(worker, memory);
    }
}

impl ClusterHooks<DataNode> for WorkerCluster {
    type SlotMap = SlotMap;

    #[inline]
    fn slot_map(worker: &Worker) -> Option<&SlotMap> {
        worker.node().cluster.as_ref().map(|cluster| &*cluster.map)
    }

    #[inline]
    fn is_exporting(worker: &Worker) -> bool {
        has_exports(worker)
    }

    #[inline]
    fn on_propagated(worker: &mut Worker) {
        if has_exports(worker) || worker.node().usage.slots.is_some() {
            worker.keyspace_mut().propagated.copy_reference();
        }
        follow_propagated(worker);
        count_propagated(worker);
    }

    fn on_rolled_back(worker: &mut Worker, database: usize, key: &[u8]) {
        follow_undone(worker, database, key);
    }
}

impl Dependents for DataNode {
    type Replay = link::Replay;

    async fn hold_link(worker: &WorkerHandle) {
        link::hold(worker).await;
    }

    fn begin_link_hold(worker: &mut Worker) {
        link::begin_hold(worker);
    }

    fn end_link_hold(worker: &mut Worker) {
        link::end_hold(worker);
    }

    fn log_end(worker: &Worker) -> (u64, Option<LogSummary>) {
        commit::log_end(worker)
    }

    fn send_snapshot(
        worker: &mut Worker,
        replica: ReplicaAddress,
        output: SnapshotOutput,
        streamer: usize,
    ) {
        add_payload(worker, replica, output, streamer);
    }

    fn fail_snapshot(worker: &mut Worker, replica: ReplicaAddress) {
        fail_payload(worker, replica);
    }

    fn on_snapshot_released(worker: &mut Worker) {
        start_sync_if_due(worker);
    }

    fn on_aof_disabled(worker: &mut Worker) {
        wake_ack_waiters(worker);
    }

    fn on_streamed_batch_inserted(worker: &mut Worker, number: u64, bytes: usize) {
        load_settled(worker, number, bytes);
    }

    fn imported_keys(worker: &mut Worker) -> impl Iterator<Item = &mut Keyspace> {
        arriving_keyspaces(worker)
    }
}

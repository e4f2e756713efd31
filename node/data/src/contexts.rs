//! What each driver gets from a worker, besides its scheduler and its keys.

use std::sync::Arc;

use ringfort_apply::Stream;
use ringfort_apply::history::History;
use ringfort_cluster::id::NodeId;
use ringfort_cluster::slots::SlotSet;
use ringfort_commands::table::{self, Command, OwnedCommand, RenameOutcome};
use ringfort_config::Config;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_core::propagation::commands::PropagatedCommands;
use ringfort_engine::locks::TaskGuard;
use ringfort_engine::scripts::Functions;
use ringfort_engine::{CommandContext, Prepared};
use ringfort_links::synchronous::commit;
use ringfort_links::{Replication, ack, full_sync, link, publish};
use ringfort_migration::Migrations;
use ringfort_migration::target::merge_all_imports;
use ringfort_persistence::{Persistence, append_only, snapshot};
use ringfort_replication::synchronous::Slots;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_resp::{Batch, Value};
use ringfort_search::indexes::{Blueprint, Indexes};
use ringfort_server::command_stats::CommandStats;
use ringfort_server::facts::{self, Fact, Version};
use ringfort_server::holds;
use ringfort_server::outgoing::{self, OutgoingError};
use ringfort_server::tasks::call_on;
use ringfort_server::{OutputLimit, Server, WorkerId};
use ringfort_store::DetachedTables;

use crate::cluster::{self, Control, NodeData};
use crate::search::define;
use crate::worker::{DataNode, Worker, WorkerHandle};
use crate::{settings, throttle};

impl ringfort_apply::Host<DataNode> for Worker {
    #[inline]
    fn config(&self) -> &Arc<Version<Config>> {
        &self.node().config
    }

    #[inline]
    fn history(&self) -> &Arc<History> {
        &self.node().shared.history
    }

    #[inline]
    fn stream(&self) -> &Stream {
        &self.node().stream
    }

    #[inline]
    fn stream_mut(&mut self) -> &mut Stream {
        &mut self.node_mut().stream
    }

    fn is_member(&self) -> bool {
        self.node().shared.replication.synchronous().is_member()
    }

    fn is_inside(&self) -> bool {
        Worker::is_inside(self)
    }

    fn has_monitors(&self) -> bool {
        self.server().has_monitors()
    }

    fn database_named(&self, name: &[u8]) -> Result<usize, Error> {
        Worker::database_named(self, name)
    }

    fn original_name(&self, args: &Args) -> Option<OwnedArgs> {
        match self.server().settings().resolve_rename(args) {
            RenameOutcome::Other(original) => Some(original),
            RenameOutcome::Nothing | RenameOutcome::Itself => None,
        }
    }

    fn look_up(
        &mut self,
        database: usize,
        batch: &Batch,
        bytes: &[u8],
        prepared: &mut Vec<Prepared>,
    ) {
        prepared.clear();
        self.prepare_pipeline(database, batch, bytes, prepared, |_| {});
        self.server_mut().clock_mut().start_timing();
    }

    #[inline]
    fn apply_command(
        &mut self,
        context: CommandContext,
        command: Command,
        prepared: &Prepared,
        reply: &mut Vec<u8>,
    ) {
        Worker::apply_command(self, context, command, prepared, reply);
    }

    fn try_load(&mut self, context: CommandContext, command: &Command) -> bool {
        self.load_for(command, context).is_ok()
    }

    fn read_ahead(
        &mut self,
        input: &[u8],
        context: CommandContext,
    ) -> ringfort_engine::cold::ReadSet {
        Worker::read_ahead(self, input, context)
    }

    async fn apply_unit(
        worker: &WorkerHandle,
        context: CommandContext,
        commands: Vec<OwnedCommand>,
    ) {
        // Boxed, because DEBUG LOADAOF is among the commands that it can run.
        Box::pin(ringfort_engine::apply_unit(worker, context, commands)).await;
    }

    async fn drop_keys(worker: &WorkerHandle, slots: &SlotSet) {
        cluster::drop_keys(worker, slots).await;
    }
}

impl ringfort_persistence::Host<DataNode> for Worker {
    #[inline]
    fn persistence(&self) -> &Persistence<Worker> {
        &self.node().persistence
    }

    #[inline]
    fn persistence_mut(&mut self) -> &mut Persistence<Worker> {
        &mut self.node_mut().persistence
    }

    fn functions(&self) -> &Arc<Fact<Functions>> {
        &self.shared().functions
    }

    fn indexes(&self) -> &Arc<Indexes> {
        &self.node().search.indexes
    }

    async fn load_indexes(worker: &WorkerHandle, locked: &TaskGuard, blueprint: Blueprint) {
        define::install(worker, locked, blueprint).await;
    }

    fn imported_keys(&mut self) -> impl Iterator<Item = &mut Keyspace> {
        self.node_mut().migrations.imported_keys()
    }

    fn free_later(&mut self, tables: impl IntoIterator<Item = DetachedTables>) {
        Worker::free_later(self, tables);
    }

    fn memory_bytes(&self) -> u64 {
        Worker::memory_bytes(self)
    }

    fn note_snapshot_point(&self) {
        Worker::note_snapshot_point(self);
    }

    fn note_latency(&mut self, event: &'static str, us: u64) {
        self.server_mut().note_latency(event, us);
    }

    fn command_counters(&self) -> &CommandStats {
        self.server().command_stats()
    }

    fn reset_statistics(&mut self) {
        Worker::reset_statistics(self);
    }

    fn start_next_snapshot(&mut self) {
        full_sync::start_sync_if_due(self);
        snapshot::save::start_scheduled_save(self);
        // Do not start a rewrite after a cancellation, or it would starve the task that cancelled.
        if !self.node().shared.persistence.is_snapshot_cancelled() {
            append_only::rewrite::rewrite_if_due(self);
        }
    }
}

impl ringfort_links::Host<DataNode> for Worker {
    #[inline]
    fn replication(&self) -> &Replication {
        &self.node().replication
    }

    #[inline]
    fn replication_mut(&mut self) -> &mut Replication {
        &mut self.node_mut().replication
    }

    #[inline]
    fn replication_and_server(&mut self) -> (&mut Replication, &mut Server<Worker>) {
        let (node, server, _) = self.parts();
        (&mut node.replication, server)
    }

    fn counted_memory_bytes(&self) -> u64 {
        Worker::counted_memory_bytes(self)
    }

    fn snapshot_bytes(&self, ledger: &ringfort_engine::Ledger) -> u64 {
        Worker::snapshot_bytes(self, ledger)
    }

    fn note_deposed(&mut self) {
        self.unblock_key_waits();
        // Outside a cluster, FAILOVER may still be aborted, and the paused writes may then run.
        if self.node().cluster.is_some() {
            holds::retry_waiters(self);
        }
    }

    fn note_demoted(&mut self) {
        self.unblock_key_waits();
        merge_all_imports(self);
    }

    async fn reconfigure(worker: &WorkerHandle, change: impl FnOnce(&mut Config)) {
        let fact = Arc::clone(&worker.borrow().node().shared.config);
        let guard = facts::begin(&fact).await;
        let mut config = Config::clone(&guard.current());
        change(&mut config);
        guard.put(worker, config, settings::configure).await;
    }

    fn feeds_replicas(&self) -> bool {
        self.node().cluster.as_ref().is_none_or(|cluster| cluster.map().feeds_replicas)
    }

    fn is_confirmed_primary(&self) -> bool {
        self.feeds_replicas() && self.node().cluster.as_ref().is_none_or(|it| it.map().is_primary)
    }

    fn is_alone_in_cluster_shard(&self) -> bool {
        self.node().cluster.as_ref().is_some_and(|cluster| !cluster.map().has_shard_peers)
    }

    async fn cluster_node_id(worker: &WorkerHandle) -> Option<NodeId> {
        let control = worker.borrow().node().cluster.as_ref()?.control;
        Some(call_on(worker, control, |control| control.my_id()).await)
    }

    fn on_replica_online(&mut self) {
        cluster::repeat_open_slots(self);
    }

    fn adopt_slots(&mut self, slots: Option<Slots>) {
        let (period, slots) = (commit::period(self), slots.map(|it| it.0));
        cluster::tell_control(self, move |control| control.elected(period, slots.as_deref()));
    }

    async fn on_promoted(worker: &WorkerHandle) {
        cluster::after_promotion(worker).await;
    }
}

impl ringfort_migration::Host<DataNode> for Worker {
    type Data = NodeData;

    #[inline]
    fn migrations(&self) -> &Migrations {
        &self.node().migrations
    }

    fn migrations_mut(&mut self) -> &mut Migrations {
        &mut self.node_mut().migrations
    }

    fn control(&self) -> WorkerId<Control> {
        self.node().cluster.as_ref().expect("slots migrate only in cluster mode").control
    }

    fn keeps(&self, slots: &SlotSet) -> bool {
        self.node().cluster.as_ref().is_some_and(|cluster| cluster.map().keeps(slots))
    }

    fn set_hidden(&mut self, slots: &SlotSet, is_hidden: bool) {
        cluster::set_hidden(self, slots, is_hidden);
    }

    async fn drop_slots(worker: &WorkerHandle, slots: &SlotSet) {
        cluster::drop_keys(worker, slots).await;
    }

    fn make_room_for_import(&mut self) -> Result<(), Error> {
        self.check_memory(table::lookup(b"set").expect("SET is in the command table"))
    }

    fn capture_imports(&mut self) {
        snapshot::capture_imports(self);
    }

    fn output_limit(&self) -> OutputLimit {
        self.server().settings().output_replica
    }

    fn has_linearizable_reads(&self) -> bool {
        self.node().replication.is_synchronous_primary()
    }

    fn retry_throttled(&mut self) {
        throttle::retry_throttled(self);
    }

    async fn ask(
        worker: &WorkerHandle,
        host: &str,
        port: u16,
        words: &[&[u8]],
    ) -> Result<Value, OutgoingError> {
        let target = link::target_of(&*worker.borrow(), host.to_owned(), port);
        let timeout_ms = worker.borrow().node().config.cluster.cluster_node_timeout_ms.max(1_000);
        outgoing::ask(worker, &target, words.iter().copied(), timeout_ms as u64).await
    }

    async fn prepare_target(worker: &WorkerHandle, host: &str, port: u16) -> Result<(), String> {
        crate::search::cluster::give_catalog(worker, host, port).await
    }

    async fn begin_log(worker: &WorkerHandle) {
        snapshot::begin_log(worker).await;
    }

    fn log_notice(&mut self, args: &Args) {
        publish::replicate_keyless(self, args);
    }

    fn log_writes(&mut self, propagated: &PropagatedCommands) {
        publish::publish_apart(self, propagated);
    }

    fn period(&self) -> u64 {
        commit::period(self)
    }

    async fn confirm(worker: &WorkerHandle, period: u64) -> Result<(), Error> {
        commit::confirm(worker, period).await
    }

    async fn store_log(worker: &WorkerHandle, replicas_ms: u64) -> Result<(), Error> {
        ack::wait_for_all(worker, replicas_ms).await;
        let synced = append_only::sync(worker).await;
        synced.map_err(|error| Error::text(format!("ERR Errors writing to the AOF file: {error}")))
    }
}

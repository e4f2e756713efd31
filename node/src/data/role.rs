//! The data role's implementation of [`Role`], the interface that the event loop calls.

use std::io;

use ringfort_core::clients::pubsub::Subscribers;
use ringfort_core::clients::session::Session;
use ringfort_core::command_table::{Command, Spec};
use ringfort_core::resp::Batch;
use ringfort_core::resp::args::Args;
use ringfort_core::store::{epoch, garbage};
use ringfort_core::tracking::Tracking;
use ringfort_net::{Stream, Token};
use ringfort_script::FunctionFlags;
use ringfort_server::http::{Description, HttpClient};
use ringfort_server::tasks::Tasks;
use ringfort_server::{Flow, Role, Server, deal};

use super::prepare::Prepared;
use super::replication::{PrimaryLink, ReplicaSession, take_link_output};
use super::start::OWN_PORT;
use super::worker::{Connection, Worker};

impl Role for Worker {
    type Prepared = Prepared;
    type Replica = ReplicaSession;
    type Link = PrimaryLink;

    #[inline]
    fn server(&self) -> &Server<Self> {
        &self.server
    }

    #[inline]
    fn server_mut(&mut self) -> &mut Server<Self> {
        &mut self.server
    }

    #[inline]
    fn prepare(
        &self,
        session: &Session,
        batch: &Batch,
        buffer: &[u8],
        prepared: &mut Vec<Prepared>,
    ) {
        self.prepare_batch(session, batch, buffer, prepared);
    }

    #[inline]
    fn spec_of(prepared: &Prepared) -> Option<&'static Spec> {
        prepared.spec
    }

    #[inline]
    fn route(
        &mut self,
        index: u32,
        connection: &mut Connection,
        command: &Command,
        prepared: &Prepared,
    ) -> Flow {
        self.run_or_wait(index, connection, command, prepared)
    }

    #[inline]
    fn may_refuse(&self, spec: &'static Spec) -> bool {
        self.shared.replication.may_refuse(spec)
    }

    fn refuse(&mut self, connection: &mut Connection, command: &Command) -> Option<Flow> {
        self.refuse_restricted(connection, command)
    }

    fn may_write(&self, command: &Command) -> bool {
        let is_read_only = |flags: FunctionFlags| flags.contains(FunctionFlags::NO_WRITES);
        command.spec.may_write() && !self.declared_flags(command).is_some_and(is_read_only)
    }

    fn accepted(&mut self, listener: usize, socket: Stream) {
        match listener {
            OWN_PORT => self.server.keep_connection(socket),
            _ => deal(self, socket),
        }
    }

    fn queue(&mut self, connection: &mut Connection, command: &Command) -> Flow {
        self.queue_command(connection, command)
    }

    fn discard(&mut self, connection: &mut Connection) {
        connection.session.transaction = None;
        self.unwatch(connection);
    }

    fn failed_for_primary(&mut self, spec: &Spec, text: &[u8]) {
        self.note_primary_error(spec, text);
    }

    fn mode(&self) -> (&'static str, Option<&'static str>) {
        let mode = if self.cluster.is_some() { "cluster" } else { "standalone" };
        let is_replica = self.shared.replication.is_replica();
        (mode, Some(if is_replica { "replica" } else { "master" }))
    }

    async fn describe(http_client: &HttpClient<Self>) -> Description {
        super::commands::info::describe(http_client).await
    }

    #[inline]
    fn input_ran(&mut self) {
        self.unlock_kept();
    }

    fn work(&mut self, drained: bool) {
        /// The maximum number of allocations of deleted large values that are freed per event loop
        /// iteration. This takes well under a millisecond.
        const FREED_PER_ITERATION: usize = 2000;
        if self.pubsub.has_events() {
            self.publish_stamped_events(drained);
        }
        self.run_cron();
        self.retry_locks_if_due();
        garbage::free_some(FREED_PER_ITERATION);
    }

    fn run_periodic_work(&mut self) {
        self.run_periodic_cron();
        epoch::collect();
    }

    fn trim_buffers(&mut self) {
        epoch::collect();
        self.keyspace.propagated.shrink_to_fit();
        self.keyspace.events.list.shrink_to_fit();
        self.pubsub.trim_buffers();
    }

    #[inline]
    fn before_leaving(&mut self) {
        self.publish_propagated();
    }

    fn before_flush(&mut self) {
        self.publish_propagated();
        self.notify_log_readers();
        self.list_readers();
        self.serve_append_only();
    }

    #[inline]
    fn keep_output(&mut self, connection: &mut Connection, output: Vec<u8>) -> Option<Vec<u8>> {
        self.keep_replies(connection, output)
    }

    /// Moves replicas to the end of the connections to be flushed, because their sends are large
    /// and the kernel performs sends sequentially.
    fn order_output(&self, dirty: &mut [u32]) {
        let readers = &self.replication.readers;
        if !readers.is_empty() {
            dirty.sort_by_key(|index| readers.contains(index));
        }
    }

    fn after_flush(&mut self) -> io::Result<()> {
        if !self.backlogged.is_empty() {
            self.end_backlog_waits();
        }
        if self.replication.snapshot.has_work() {
            // Submit the replies now, so that they do not wait for the next snapshot chunk.
            self.server.sockets.iterate()?;
            self.produce_chunk();
        }
        self.publish_memory_use();
        Ok(())
    }

    fn has_work(&self) -> bool {
        self.cron.has_work()
            || self.has_locks_to_retry()
            || garbage::pending() > 0
            || self.pubsub.has_events()
            || self.replication.snapshot.has_work()
            || self.has_log_to_send()
            || self.replication.kept.has_news(&self.shared.replication.append_only)
    }

    fn sleep(&mut self, until_us: u64, tasks: &Tasks) -> io::Result<()> {
        let (shared, replication) = (&self.shared.replication, &self.replication);
        let (reads, seen) = (!replication.readers.is_empty(), replication.log_end_seen);
        let (kept, id) = (&replication.kept, self.server.id);
        let is_woken =
            || reads && shared.log.end() != seen || kept.has_news_or_waits(&shared.append_only, id);
        self.server.sleep(until_us, tasks, is_woken)
    }

    fn on_freeze(&mut self, ms: u64) {
        self.distrust_map_after_freeze(ms);
    }

    fn paused(&mut self, is_active: bool) {
        self.keyspace.settings.writes_held = is_active;
        self.append_held();
    }

    fn may_close(&mut self, index: u32, connection: &mut Connection) -> bool {
        self.may_close_link(index, connection)
    }

    fn forget_connection(&mut self, index: u32, connection: &mut Connection) {
        if connection.wait == ringfort_server::Wait::Stripes {
            self.stop_waiting_for_stripes(index);
        }
        self.forget_link(connection);
        self.forget_replica(index, connection);
    }

    fn forget_session(&mut self, connection: &mut Connection) {
        if !connection.session.watched.is_empty() {
            self.unwatch(connection);
        }
        self.forget_subscriptions(connection);
    }

    fn subscribers(&self) -> Option<&Subscribers> {
        Some(&self.pubsub.subscribers)
    }

    #[inline]
    fn tracking(&mut self) -> Option<&mut Tracking> {
        Some(&mut self.keyspace.tracking)
    }

    fn end_forbidden_waits(&mut self) {
        self.refuse_forbidden_waiters();
    }

    fn on_link_input(&mut self, connection: &mut Connection, bytes: usize) {
        self.note_link_input(connection, bytes);
    }

    fn link_received(&mut self, index: u32, connection: &mut Connection, data: &[u8]) -> usize {
        self.receive_from_primary(index, connection, data)
    }

    fn link_refuses(
        &mut self,
        index: u32,
        connection: &mut Connection,
        args: &Args,
        prepared: &Prepared,
    ) -> Option<Flow> {
        self.refuse_streamed(index, connection, args, prepared)
    }

    fn is_listed(link: &PrimaryLink) -> bool {
        !link.is_file()
    }

    fn is_link_held(&self, connection: &Connection) -> bool {
        let holds = self.replication.link_holds > 0;
        connection.purpose.link().is_some_and(|link| holds && !link.is_file() || link.is_held())
    }

    fn is_link_ahead(&self, connection: &Connection) -> bool {
        connection.purpose.link().is_some_and(|link| link.is_ahead())
    }

    fn link_ran(&mut self, connection: &mut Connection, end: usize) {
        self.note_ran(connection, end);
    }

    fn link_begun(&mut self, connection: &mut Connection, bytes: &[u8]) {
        self.note_begun(connection, bytes);
    }

    fn on_link_error(&mut self, index: u32, connection: &mut Connection, reason: &str) {
        self.break_link(index, connection, reason);
    }

    fn flush_stream(&mut self, connection: &mut Connection) -> bool {
        if connection.purpose.is_link() {
            let stays = self.settle_link(connection);
            self.store_log();
            if stays {
                take_link_output(connection);
            }
            return stays;
        }
        self.send_to_replica(connection);
        true
    }

    fn pieces_sent(&mut self, token: Token, result: io::Result<()>) {
        self.replica_send_completed(token, result);
    }

    fn replica_bytes(&self, connection: &Connection) -> usize {
        let end = self.shared.replication.log.end();
        let Some(replica) = connection.purpose.replica() else { return 0 };
        let log_bytes = replica.limited_bytes(end) as usize;
        log_bytes + self.snapshot_bytes_for(replica.stage(), log_bytes)
    }
}

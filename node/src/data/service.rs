//! The data role's implementation of [`Service`], through which the event loop calls it.

use std::io;

use ringfort_core::clients::pubsub::Subscribers;
use ringfort_core::clients::session::Session;
use ringfort_core::command_table::{Command, Spec};
use ringfort_core::resp::Batch;
use ringfort_core::store::{epoch, garbage};
use ringfort_core::tracking::Tracking;
use ringfort_script::FunctionFlags;
use ringfort_server::http::{Description, Observer};
use ringfort_server::tasks::Tasks;
use ringfort_server::{ConnectionId, Flow, Server, Service, ServiceEvent, Wait};

use super::prepare::Prepared;
use super::worker::{Connection, Worker};

impl Service for Worker {
    type Prepared = Prepared;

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
    fn route(
        &mut self,
        index: ConnectionId,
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

    fn queue(&mut self, connection: &mut Connection, command: &Command) -> Flow {
        self.queue_command(connection, command)
    }

    #[inline(always)]
    fn handle(&mut self, event: ServiceEvent<Self>) {
        match event {
            ServiceEvent::Frozen { ms } => self.distrust_map_after_freeze(ms),
            ServiceEvent::InputRan => self.unlock_kept(),
            ServiceEvent::PeriodicWork => self.run_periodic_cron(),
            ServiceEvent::Work { is_mailbox_empty } => self.work(is_mailbox_empty),
            ServiceEvent::BeforeFlush => self.before_flush(),
            ServiceEvent::AfterFlush => self.after_flush(),
            ServiceEvent::Sending => self.publish_propagated(),
            ServiceEvent::TrimBuffers => self.trim_buffers(),
            ServiceEvent::PauseChanged { is_active } => {
                self.keyspace.settings.writes_held = is_active;
                self.append_held();
            }
            ServiceEvent::UsersChanged => self.refuse_forbidden_waiters(),
            ServiceEvent::PrimaryCommandFailed { spec, error } => {
                self.note_primary_error(spec, error)
            }
            ServiceEvent::TransactionDiscarded(connection) => self.unwatch(connection),
            ServiceEvent::ConnectionClosed(index, it) => self.forget_connection(index, it),
            ServiceEvent::SessionEnded(connection) => self.forget_session(connection),
        }
    }

    #[inline]
    fn keep_output(&mut self, connection: &mut Connection, output: Vec<u8>) -> Option<Vec<u8>> {
        self.keep_replies(connection, output)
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
        let (kept, id) = (&replication.kept, self.server.id());
        let is_woken =
            || reads && shared.log.end() != seen || kept.has_news_or_waits(&shared.append_only, id);
        self.server.sleep(until_us, tasks, is_woken)
    }

    fn mode(&self) -> (&'static str, Option<&'static str>) {
        let mode = if self.cluster.is_some() { "cluster" } else { "standalone" };
        let is_replica = self.shared.replication.is_replica();
        (mode, Some(if is_replica { "replica" } else { "master" }))
    }

    async fn describe(observer: &impl Observer<Self>) -> Description {
        super::commands::info::describe(observer).await
    }

    fn subscribers(&self) -> Option<&Subscribers> {
        Some(&self.pubsub.subscribers)
    }

    #[inline]
    fn tracking(&mut self) -> Option<&mut Tracking> {
        Some(&mut self.keyspace.tracking)
    }
}

impl Worker {
    fn work(&mut self, is_mailbox_empty: bool) {
        /// The maximum number of allocations of deleted large values that are freed per event loop
        /// iteration. This takes well under a millisecond.
        const FREED_PER_ITERATION: usize = 2000;
        if self.pubsub.has_events() {
            self.publish_stamped_events(is_mailbox_empty);
        }
        self.run_cron();
        self.retry_locks_if_due();
        garbage::free_some(FREED_PER_ITERATION);
    }

    fn trim_buffers(&mut self) {
        epoch::collect();
        self.keyspace.propagated.shrink_to_fit();
        self.keyspace.events.list.shrink_to_fit();
        self.pubsub.trim_buffers();
    }

    fn before_flush(&mut self) {
        self.publish_propagated();
        self.notify_log_readers();
        self.list_readers();
        self.serve_append_only();
    }

    fn after_flush(&mut self) {
        if !self.backlogged.is_empty() {
            self.end_backlog_waits();
        }
        if self.replication.snapshot.has_work() {
            // Submit the replies now, so that they do not wait for the next snapshot chunk.
            // If the driver is broken, the next iteration reports that.
            let _ = self.server.sockets_mut().iterate();
            self.produce_chunk();
        }
        self.publish_memory_use();
    }

    fn forget_connection(&mut self, index: ConnectionId, connection: &mut Connection) {
        if connection.wait() == Wait::Stripes {
            self.stop_waiting_for_stripes(index);
        }
        self.forget_link(connection);
        self.forget_replica(index, connection);
    }

    fn forget_session(&mut self, connection: &mut Connection) {
        if !connection.session().watched.is_empty() {
            self.unwatch(connection);
        }
        self.forget_subscriptions(connection);
    }
}

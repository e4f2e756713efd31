//! The engine's implementation of [`Service`], through which the event loop calls it.

use std::io;

use ringfort_commands::table::{Command, Handler, SessionCommand, Spec};
use ringfort_core::clients::pubsub::Subscribers;
use ringfort_core::tracking::Tracking;
use ringfort_resp::Batch;
use ringfort_resp::error::Error;
use ringfort_script::FunctionFlags;
use ringfort_server::holds::{Actions, Causes};
use ringfort_server::http::{Description, Observer};
use ringfort_server::session::Session;
use ringfort_server::tasks::Tasks;
use ringfort_server::{ConnectionId, Flow, Peers, Server, Service, ServiceEvent, Wait};
use ringfort_store::{epoch, garbage};

use crate::frozen_clock;
use crate::key_access::KeyAccess;
use crate::node::Node;
use crate::prepare::Prepared;
use crate::tier::WorkerTier;
use crate::worker::{Connection, Worker};

impl<N: Node> Peers for Worker<N> {
    type Link = N::Link;
    type Replica = N::Replica;
    type PendingReplies = ();

    const LISTS_LINKS: bool = true;
}

impl<N: Node> Service for Worker<N> {
    type Prepared = Prepared;
    type PeerHandler = N::PeerHandler;

    const MOVES_CLIENTS: bool = true;

    #[inline]
    fn server(&self) -> &Server<Self> {
        Worker::server(self)
    }

    #[inline]
    fn server_mut(&mut self) -> &mut Server<Self> {
        Worker::server_mut(self)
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
        connection: &mut Connection<N>,
        command: &Command,
        prepared: &Prepared,
    ) -> Flow {
        self.run_or_wait(index, connection, command, prepared)
    }

    fn route_checked(
        &mut self,
        index: ConnectionId,
        connection: &mut Connection<N>,
        command: &Command,
        prepared: &Prepared,
    ) -> Flow {
        let only_reads = frozen_clock::only_reads(command.spec);
        // A second copy of `run_or_wait` would keep the compiler from inlining its callees.
        self.sparing_expired(only_reads, |worker| {
            worker.route(index, connection, command, prepared)
        })
    }

    #[inline]
    fn may_refuse(&self, spec: &'static Spec, session: &Session) -> bool {
        self.shared().restrictions.may_refuse(spec, session)
    }

    fn refuse(&mut self, connection: &mut Connection<N>, command: &Command) -> Option<Flow> {
        if self.shared().restrictions.causes().0 == 0 && !connection.kind().is_replica() {
            return None;
        }
        self.redirect_to_primary(connection, command)
            .or_else(|| self.refuse_restricted(connection, command))
    }

    fn catch_up_subscriber(
        &mut self,
        index: ConnectionId,
        connection: &mut Connection<N>,
        command: &Command,
    ) -> Option<Flow> {
        if let Handler::Session(SessionCommand::Quit | SessionCommand::Reset) = command.spec.handler
            && let Some(wait) = self.wait_for_last_messages(index, connection)
        {
            return Some(wait);
        }
        // Otherwise it could read a unit's writes before it has the unit's messages.
        self.deliver_to_subscriber(index, connection);
        None
    }

    fn may_write(&self, command: &Command) -> bool {
        let is_read_only = |flags: FunctionFlags| flags.contains(FunctionFlags::NO_WRITES);
        command.spec.may_write() && !self.declared_flags(command).is_some_and(is_read_only)
    }

    fn queue(&mut self, connection: &mut Connection<N>, command: &Command) -> Flow {
        self.queue_command(connection, command)
    }

    #[inline(always)]
    fn handle(&mut self, mut event: ServiceEvent<Self>) {
        match &mut event {
            ServiceEvent::InputRan => self.unlock_kept(),
            ServiceEvent::PeriodicWork => self.run_periodic_cron(),
            ServiceEvent::Work => self.work(),
            ServiceEvent::BeforeFlush => {
                self.publish_propagated();
                self.deliver_some_messages();
                self.notify_log_readers();
                self.renew_outdated_allowance();
            }
            ServiceEvent::AfterFlush => {
                self.end_backlog_waits();
                N::handle(self, event);
                return self.publish_balances();
            }
            ServiceEvent::Sending => self.publish_propagated(),
            ServiceEvent::TrimBuffers => self.trim_buffers(),
            ServiceEvent::HoldsChanged => {
                self.keyspace_mut().settings.writes_held = self.holds().forbid(Actions::EXPIRY)
            }
            ServiceEvent::UsersChanged => self.refuse_forbidden_waiters(),
            ServiceEvent::TransactionDiscarded(connection) => self.unwatch(connection),
            ServiceEvent::ConnectionClosed(index, connection) => {
                if connection.wait() == Wait::Stripes {
                    self.stop_waiting_for_stripes(*index);
                }
            }
            ServiceEvent::SessionEnded(connection) => {
                self.unwatch(connection);
                self.forget_subscriptions(connection);
            }
            ServiceEvent::InputCollected
            | ServiceEvent::Frozen { .. }
            | ServiceEvent::CommandMeasured { .. }
            | ServiceEvent::PrimaryCommandFailed { .. } => {}
        }
        N::handle(self, event);
    }

    #[inline(always)]
    fn keep_output(
        &mut self,
        connection: &mut Connection<N>,
        output: Vec<u8>,
        writes: bool,
    ) -> Option<Vec<u8>> {
        N::keep_output(self, connection, output, writes)
    }

    fn has_work(&self) -> bool {
        self.cron().has_work()
            || self.has_locks_to_retry()
            || self.pubsub().has_mail()
            || garbage::pending() > 0
            || self.tier().is_some_and(WorkerTier::has_work)
            || N::has_work(self)
    }

    fn sleep(&mut self, until_us: u64, tasks: &Tasks) -> io::Result<()> {
        N::sleep(self, until_us, tasks)
    }

    fn mode(&self) -> (&'static str, Option<&'static str>) {
        let mode = if self.is_clustered() { "cluster" } else { "standalone" };
        let is_replica = self.shared().restrictions.shows_replica();
        (mode, Some(if is_replica { "replica" } else { "master" }))
    }

    fn unready_reason(&self) -> Option<&'static str> {
        N::unready_reason(self)
    }

    fn node_holds(&self) -> Causes {
        self.shared().restrictions.causes()
    }

    fn evicted_keys(&self) -> u64 {
        self.keyspace().stats.evicted_keys
    }

    async fn describe(observer: &impl Observer<Self>) -> Description {
        N::describe(observer).await
    }

    fn subscribers(&self) -> Option<&Subscribers> {
        Some(&self.pubsub().subscribers)
    }

    #[inline]
    fn tracking(&mut self) -> Option<&mut Tracking> {
        Some(&mut self.keyspace_mut().tracking)
    }
}

impl<N: Node> Worker<N> {
    /// Tells the node that a command from its primary or its AOF has failed with `error`.
    pub(crate) fn note_primary_error(&mut self, spec: &Spec, error: &Error) {
        N::handle(self, ServiceEvent::PrimaryCommandFailed { spec, error });
    }

    fn work(&mut self) {
        /// The maximum number of allocations of deleted large values that are freed per event loop
        /// iteration. This takes well under a millisecond.
        const FREED_PER_ITERATION: usize = 2000;
        if self.tier().is_some() {
            self.run_tier();
        }
        self.run_cron();
        self.retry_locks_if_due();
        garbage::free_some(FREED_PER_ITERATION);
    }

    fn trim_buffers(&mut self) {
        epoch::collect();
        self.keyspace_mut().propagated.shrink_to_fit();
        self.keyspace_mut().events.list.shrink_to_fit();
        self.scripts_mut().trim();
    }
}

//! The interface through which the event loop has a role serve its clients.

use std::io;

use ringfort_commands::table::{Command, ProcessRole, Spec};
use ringfort_core::clients::pubsub::Subscribers;
use ringfort_core::tracking::Tracking;
use ringfort_resp::Batch;
use ringfort_resp::error::Error;

use crate::connection::id::ConnectionId;
use crate::connection::peer_handler::{PeerHandler, Peers};
use crate::connection::session::Session;
use crate::connection::state::{Connection, Wait};
use crate::role::client::Client;
use crate::role::errors::reject;
use crate::role::operations::Role;
use crate::role::server::Server;
use crate::state::holds::Causes;
use crate::stats::command_log::CommandCost;
use crate::support::executor::Tasks;

/// How a connection's input continues after a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// Continue with the next command.
    Next,
    /// Suspend the connection for the given reason, then retry this command.
    Wait(Wait),
    /// The command was accepted. Suspend the connection for the given reason, then continue with
    /// the next command.
    Taken(Wait),
    /// Close the connection once its replies have been sent.
    Close,
}

/// The result of looking up a command ahead of running it. The default is an unknown command.
pub trait PreparedCommand: Default + 'static {
    /// Returns the command's table entry, or `None` if it is unknown or has the wrong number of
    /// arguments.
    fn spec(&self) -> Option<&'static Spec>;
}

impl PreparedCommand for Option<&'static Spec> {
    #[inline]
    fn spec(&self) -> Option<&'static Spec> {
        *self
    }
}

/// Something that a role may have to act on. The first six occur in this order in an iteration.
pub enum ServiceEvent<'a, R: Peers> {
    /// The worker was frozen for this long, because the process or its machine was stopped. Input
    /// that arrived meanwhile has not run yet.
    Frozen { ms: u64 },
    /// The driver has collected this iteration's input, none of which has run yet.
    InputCollected,
    /// A connection's input has run as far as it can.
    InputRan,
    /// Periodic work is due, about ten times per second.
    PeriodicWork,
    /// Sockets and messages have been served, so background work may run.
    Work,
    /// The iteration's output is about to be sent.
    BeforeFlush,
    /// The iteration's output has been handed to the driver.
    AfterFlush,
    /// Replies or a message are about to leave the worker, so pending writes must be logged.
    Sending,
    /// Reusable buffers should give up their spare capacity, or they would keep the size of the
    /// largest command or burst. Occurs every few seconds.
    TrimBuffers,
    /// A [hold](crate::holds) of this worker has started or ended.
    HoldsChanged,
    /// ACL users have changed, so blocked clients may no longer be allowed to run their commands.
    UsersChanged,
    /// A command from the primary has failed on this node.
    PrimaryCommandFailed { spec: &'a Spec, error: &'a Error },
    /// A command has run, other than in a script, while [`Server::measure_commands`] is on.
    CommandMeasured { command: &'a Command<'a>, cost: &'a CommandCost },
    /// The connection's transaction has been discarded, which also ends its watches.
    TransactionDiscarded(&'a mut Connection<R>),
    /// A connection is closing. The end of its session follows.
    ConnectionClosed(ConnectionId, &'a mut Connection<R>),
    /// A session has ended, by a disconnect or RESET.
    SessionEnded(&'a mut Connection<R>),
}

/// The role-specific status for metrics and the dashboard.
#[derive(Debug, Default)]
pub struct Description {
    /// The node's status in INFO format, without the per-command sections, for metrics and the
    /// dashboard.
    pub info: String,
    /// The output of CLUSTER NODES, for the dashboard. `None` outside cluster mode, for metrics, or
    /// if the user may not run it.
    pub cluster_nodes: Option<String>,
    /// The results of HOTKEYS for each tracked metric, for the dashboard. `None` for metrics, or if
    /// the user may not run HOTKEYS GET.
    pub hot_keys: Option<Vec<KeyRanking>>,
    /// The search indexes that the user may query, for the dashboard. `None` for metrics, or if the
    /// user may not run FT._LIST and FT.INFO.
    pub indexes: Option<Vec<IndexSummary>>,
}

/// This node's part of a search index.
#[derive(Debug)]
pub struct IndexSummary {
    pub name: String,
    pub documents: usize,
    pub memory_bytes: usize,
    /// The fraction of the existing keys that have been indexed, while their scan is running.
    pub scanned: Option<f64>,
    /// How often a key could not be indexed.
    pub failures: u64,
}

/// The keys that have used the most of one resource.
#[derive(Debug)]
pub struct KeyRanking {
    /// `cpu` for microseconds, or `net` for bytes.
    pub metric: &'static str,
    /// Whether commands are still being counted.
    pub is_active: bool,
    /// The amount that all counted commands have used.
    pub total: u64,
    /// The names and amounts of the keys, in descending order of amounts.
    pub keys: Vec<(Box<[u8]>, u64)>,
}

/// The client of an HTTP request for a role's [`Description`].
pub trait Observer<R: Role> {
    fn client(&self) -> &Client<R>;

    /// Returns whether the client's user may currently run `command`, given as space-separated
    /// words. A renamed command counts as forbidden.
    fn may_run(&self, command: &str) -> bool;

    /// Returns whether the request is for the dashboard's data, rather than for metrics.
    fn is_page(&self) -> bool;
}

/// The commands and the background work of a [`Role`].
pub trait Service: Peers {
    type Prepared: PreparedCommand;
    type PeerHandler: PeerHandler<Self>;

    /// The kind of process, which determines the commands that clients are offered.
    const AUDIENCE: ProcessRole = ProcessRole::OfData;

    /// Whether clients may move between workers. The role must then keep no state about an idle
    /// client outside its connection, other than subscriptions and watches.
    const MOVES_CLIENTS: bool = false;

    fn server(&self) -> &Server<Self>;
    fn server_mut(&mut self) -> &mut Server<Self>;

    /// Looks up the commands of a batch in `buffer`, and appends one result for each to `prepared`.
    fn prepare(
        &self,
        session: &Session,
        batch: &Batch,
        buffer: &[u8],
        prepared: &mut Vec<Self::Prepared>,
    );

    /// Runs a command that has passed the server's checks, and returns how the connection's input
    /// continues.
    fn route(
        &mut self,
        index: ConnectionId,
        connection: &mut Connection<Self>,
        command: &Command,
        prepared: &Self::Prepared,
    ) -> Flow;

    /// Like [`Service::route`], for a command that has taken the slow path of the checks. That
    /// includes every command for which [`Service::may_refuse`] is true.
    fn route_checked(
        &mut self,
        index: ConnectionId,
        connection: &mut Connection<Self>,
        command: &Command,
        prepared: &Self::Prepared,
    ) -> Flow {
        self.route(index, connection, command, prepared)
    }

    /// Returns whether the role's state, such as loading or read-only, may forbid the command, so
    /// that [`Service::refuse`] must be called. This runs for every command, so it must be cheap.
    #[inline]
    fn may_refuse(&self, _spec: &'static Spec, _session: &Session) -> bool {
        false
    }

    /// Replies with an error if the role does not allow the command now. Returns `None` if it may
    /// proceed.
    fn refuse(&mut self, _connection: &mut Connection<Self>, _command: &Command) -> Option<Flow> {
        None
    }

    /// Gives a subscriber the messages that must precede the reply to `command`. If some are not
    /// ready yet, returns the flow with which the connection waits for them.
    fn catch_up_subscriber(
        &mut self,
        _index: ConnectionId,
        _connection: &mut Connection<Self>,
        _command: &Command,
    ) -> Option<Flow> {
        None
    }

    /// Whether a command may change data or append to the replication log, so that a pause of
    /// writes delays it.
    fn may_write(&self, command: &Command) -> bool {
        command.spec.may_write()
    }

    /// Queues a command for EXEC. By default rejects it, for roles without transactions.
    fn queue(&mut self, connection: &mut Connection<Self>, command: &Command) -> Flow {
        reject(self, connection, command.spec, Error::NESTED_MULTI)
    }

    /// Acts on an event. Each caller passes one variant, so an inlined `match` costs nothing.
    #[inline]
    fn handle(&mut self, _event: ServiceEvent<Self>) {}

    /// Lets the role delay output. Returns the output to send now, or `None` if the role keeps it
    /// and later calls [`Server::send_kept`]. To keep or change it, the role must first complete
    /// it with [`Connection::take_sent_insertions`].
    #[inline]
    fn keep_output(
        &mut self,
        _connection: &mut Connection<Self>,
        output: Vec<u8>,
        _acknowledges_writes: bool,
    ) -> Option<Vec<u8>> {
        Some(output)
    }

    /// Returns whether the role has work for another iteration, so that the worker must not sleep.
    #[inline]
    fn has_work(&self) -> bool {
        false
    }

    /// Sleeps until an event arrives or until `until_us` on the monotonic clock. A role with its
    /// own wake-up conditions must recheck them after the worker has announced that it will sleep.
    fn sleep(&mut self, until_us: u64, tasks: &Tasks) -> io::Result<()> {
        self.server_mut().sleep(until_us, tasks, || false)
    }

    /// Returns the `mode` and `role` fields of the reply to HELLO.
    fn mode(&self) -> (&'static str, Option<&'static str>) {
        ("standalone", Some("master"))
    }

    /// Returns why clients should not be sent here yet, as a sentence.
    fn unready_reason(&self) -> Option<&'static str> {
        None
    }

    /// Returns the holds of the whole node, which make commands fail.
    fn node_holds(&self) -> Causes {
        Causes::default()
    }

    /// Returns how many keys this worker has evicted.
    fn evicted_keys(&self) -> u64 {
        0
    }

    /// Returns the role's status for metrics and the dashboard. It must not block a worker for
    /// long; see [`Steps`](crate::tasks::Steps).
    fn describe(_observer: &impl Observer<Self>) -> impl Future<Output = Description> {
        std::future::ready(Description::default())
    }

    /// Returns the subscriptions of this worker's clients, if the role supports pub/sub.
    fn subscribers(&self) -> Option<&Subscribers> {
        None
    }

    /// Returns the client tracking state, or `None` if the role does not support CLIENT TRACKING.
    #[inline]
    fn tracking(&mut self) -> Option<&mut Tracking> {
        None
    }
}

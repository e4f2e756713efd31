//! The driver of a data node's replication: the I/O around the state machines in the `replication`
//! crate. Its state is private, and it reaches a worker through [`Context`].
//!
//! | module | purpose |
//! | --- | --- |
//! | `publish`, `maintenance` | the node's own commands in the replication log, and trimming it |
//! | `requests`, `psync` | REPLCONF and PSYNC from this node's replicas |
//! | `serve`, `session` | their connections: sending, timeouts, closing |
//! | `full_sync`, `payload` | taking a snapshot for replicas, and sending it to each |
//! | `transfers`, `channels` | interleaved syncs, and syncs over two connections |
//! | `buffer_limits` | bounds on what this node holds for its replicas |
//! | `older_replicas` | whether writes need the forms that old servers accept |
//! | `missed_ttls` | whether such a server would lose writes in a partial resync |
//! | `progress` | INFO fields about full syncs |
//! | `link` | this node as a replica |
//! | `role` | REPLICAOF, promotion, and the resulting restrictions |
//! | `monitoring`, `restart` | a primary under Sentinel that restarts with less data than a replica |
//! | `failover`, `successor` | FAILOVER, SHUTDOWN FAILOVER |
//! | `shutdown` | ending the link before the data is stored |
//! | `synchronous` | `min-sync-replicas`: elections, and replies that wait for a commit |
//! | `join` | a synchronous replica's request before its handshake |
//! | `ack` | waits for acknowledgements from replicas |
//! | `barrier`, `pressure` | replies and writes that wait for the AOF or for replicas |
//! | `peers`, `commands`, `info` | the calls from the event loop and from clients |

#![forbid(unsafe_code)]

pub mod ack;
pub mod barrier;
pub mod buffer_limits;
mod channels;
pub mod commands;
pub mod failover;
pub mod full_sync;
pub mod info;
mod join;
pub mod link;
pub mod maintenance;
mod missed_ttls;
pub mod monitoring;
mod older_replicas;
mod payload;
mod peers;
pub mod pressure;
mod progress;
mod psync;
pub mod publish;
pub mod requests;
pub mod restart;
pub mod role;
pub mod serve;
mod session;
mod shutdown;
mod successor;
pub mod synchronous;
pub mod transfers;

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard};

pub use ack::{NextAck, next_ack};
pub use link::PrimaryLink;
use monitoring::Monitoring;
pub use peers::Peers;
pub use progress::is_sync_advancing;
use ringfort_apply::history::History;
use ringfort_cluster::id::NodeId;
use ringfort_config::Config;
use ringfort_core::propagation::dialect::Release as RedisRelease;
use ringfort_engine::{KeyAccess, Prepared};
use ringfort_replication::append_only::checkpoints::Checkpoint;
use ringfort_replication::barrier::OutputBarrier;
use ringfort_replication::failover::Failover;
use ringfort_replication::handshake::PrimaryFacts;
use ringfort_replication::identity::Replid;
pub use ringfort_replication::primary::ReplicaStage;
use ringfort_replication::primary::Restart;
use ringfort_replication::replica::Follower;
use ringfort_replication::synchronous::{Record, Slots, Ticket};
use ringfort_replication::throttle::Throttle;
use ringfort_server::conditions::Signal;
use ringfort_server::facts::Fact;
use ringfort_server::tasks::AsyncMutex;
use ringfort_server::{ConnectionId, Handle, Role, Server, Service, WarningLimiter, lock};
use ringfort_store::number_set::NUMBERS_MAX;
pub use role::{Follow, become_primary, become_primary_if_consistent, follow, forget_data};
pub use session::ReplicaSession;
pub use shutdown::ClosedLink;
pub use successor::name_successor;
use synchronous::Synchronous;

/// The parts of a worker that this crate can use. They include the server, because the link to the
/// primary and the replicas are connections.
pub trait Context:
    ringfort_persistence::Context
    + Role<Link = PrimaryLink, Replica = ReplicaSession, Prepared = Prepared>
    + Host<<Self as KeyAccess>::Node>
{
}

impl<C> Context for C where
    C: ringfort_persistence::Context
        + Role<Link = PrimaryLink, Replica = ReplicaSession, Prepared = Prepared>
        + Host<C::Node>
{
}

/// The state and callbacks that the node `N` provides to this crate on each worker.
pub trait Host<N>: Service {
    /// Returns this worker's replication state.
    fn replication(&self) -> &Replication;

    /// Like [`Host::replication`], for changing the state.
    fn replication_mut(&mut self) -> &mut Replication;

    /// Borrows the replication state and the server at the same time.
    fn replication_and_server(&mut self) -> (&mut Replication, &mut Server<Self>);

    /// Returns the memory that counts against `maxmemory`.
    fn counted_memory_bytes(&self) -> u64;

    /// See [`ringfort_engine::Worker::snapshot_bytes`].
    fn snapshot_bytes(&self, ledger: &ringfort_engine::Ledger) -> u64;

    /// Answers the waiting clients, because the node has stopped accepting writes. Commands that
    /// had begun may still be running.
    fn note_deposed(&mut self);

    /// Fails the commands that are blocked on keys and ends the imports of slots, because the node
    /// has become a replica. All stripes are locked.
    fn note_demoted(&mut self);

    /// Changes the configuration on all workers.
    fn reconfigure(cx: &Handle<Self>, change: impl FnOnce(&mut Config))
    -> impl Future<Output = ()>;

    /// Returns whether replicas may sync from this node. Always true outside cluster mode.
    fn feeds_replicas(&self) -> bool;

    /// Returns whether the cluster has this node as a primary that cannot have been replaced during
    /// a restart. Always true outside cluster mode.
    fn is_confirmed_primary(&self) -> bool;

    /// Returns whether this node is in cluster mode, and its cluster knows no other node of its
    /// shard.
    fn is_alone_in_cluster_shard(&self) -> bool;

    /// Returns this node's ID in its cluster, or `None` outside cluster mode.
    fn cluster_node_id(cx: &Handle<Self>) -> impl Future<Output = Option<NodeId>>;

    /// Called when a replica has finished a full sync.
    fn on_replica_online(&mut self);

    /// Makes the cluster adopt the `slots` of the log with which this node has won an election.
    fn adopt_slots(&mut self, slots: Option<Slots>);

    /// Called when such an election has made this replica a primary.
    fn on_promoted(cx: &Handle<Self>) -> impl Future<Output = ()>;
}

/// The state that all workers share. It changes rarely, and its locks are held briefly.
pub struct LinksShared {
    history: Arc<History>,
    config: Arc<Fact<Config>>,
    persistence: Arc<ringfort_persistence::PersistenceShared>,
    synchronous: Arc<Synchronous>,
    /// A lock that serializes changes between the primary and replica roles.
    role_changes: AsyncMutex,
    /// A lock that serializes the actions of the FAILOVER command across workers.
    failover_steps: AsyncMutex,
    /// This node's replicas, whether waiting for a full sync, receiving one or online.
    replicas: Mutex<Vec<Arc<Replica>>>,
    /// The log's end when a replica that may lack field TTLs last disconnected, or `u64::MAX`.
    older_replica_left_at: AtomicU64,
    /// Whether such a replica follows this node, directly or through other replicas, or may
    /// reconnect. Acknowledgements report this to the primary.
    has_older_replica: AtomicBool,
    /// How often the log has continued under a new replication ID.
    histories: AtomicU64,
    /// The workers that send the log to replicas, as the words of a `NumberSet`.
    readers: [AtomicU64; NUMBERS_MAX / 64],
    /// The replication log's end offset when a worker last trimmed the backlog after an append.
    log_trimmed_at: AtomicU64,
    /// The number of replicas whose last acknowledgement is within `min-replicas-max-lag`.
    good_replicas: AtomicUsize,
    /// Raised whenever a replica acknowledges, connects or disconnects.
    acks: Signal,
    /// Any worker may read it. Inputs go through [`link::update_follower`].
    follower: Mutex<Follower>,
    /// The full sync from the primary, which may outlast a link.
    incoming: Mutex<Option<link::SyncReport>>,
    /// Whether `incoming` is set, for readers that must not lock.
    is_syncing: AtomicBool,
    /// When the primary last sent anything, in monotonic milliseconds.
    link_io_ms: AtomicU64,
    /// When the primary last sent data on the live stream, in monotonic milliseconds. 0 if the
    /// current primary has sent none.
    in_step_ms: AtomicU64,
    /// When the primary's stream last advanced, or had nothing to apply, in monotonic milliseconds.
    progress_ms: AtomicU64,
    /// The value of `replica-serve-stale-data`.
    serves_stale: AtomicBool,
    /// Replicas that wait for a full sync, in the order of their requests.
    waiting: Mutex<Vec<payload::WaitingReplica>>,
    /// The interleaved syncs that this node sends, whether running or suspended.
    transfers: Mutex<Vec<Arc<transfers::Transfer>>>,
    channels: Mutex<channels::Channels>,
    /// Whether any replica may have a throttle with limits.
    may_throttle: AtomicBool,
    /// The number of workers that are delaying writes.
    throttled_workers: AtomicUsize,
    sync_rate: Mutex<progress::RateMeter>,
    counters: Counters,
    /// Since when the replication backlog has been unneeded, in monotonic milliseconds, for
    /// `repl-backlog-ttl`. 0 while it is needed.
    idle_since_ms: AtomicU64,
    /// Whether it has ever been needed. Otherwise only the AOF has used the log.
    was_backlog_needed: AtomicBool,
    /// When replicas were last sent a PING, in monotonic milliseconds.
    pinged_ms: AtomicU64,
    failover: Mutex<Failover>,
    monitoring: Arc<Monitoring>,
    /// Set from the load of a standalone primary until it is told a role.
    restart: Mutex<Option<Restart>>,
    /// Limits the warnings that a full sync would repeat at every attempt.
    sync_warnings: Mutex<WarningLimiter>,
}

/// One worker's state.
pub struct Replication {
    shared: Arc<LinksShared>,
    barrier: OutputBarrier<barrier::HeldOutput>,
    /// Whether a reader of the log was behind after this worker's last append.
    is_pressured: bool,
    /// The indexes of this worker's replica connections that receive the replication log.
    /// `log_end_seen` is the log's end when they were last served.
    readers: Vec<ConnectionId>,
    log_end_seen: u64,
    /// The replication log's end offset after this worker last appended to it.
    log_written_to: u64,
    /// At its last periodic check, the link had unread input and was waiting for locks. Such a link
    /// falls behind although it applies some commands, so they do not count as progress until the
    /// next check.
    is_link_starved: bool,
    /// When this worker last found the snapshot and replica buffers too large for the container's
    /// memory limit, in monotonic milliseconds.
    buffers_limited_ms: u64,
    /// Encoded keyless commands, such as PING, that are appended to the replication log once its
    /// pause ends; see [`publish::append_keyless`].
    held: Vec<u8>,
    gate: synchronous::gate::Gate,
    /// The connection to the primary. This and the fields below are used only on worker 0.
    link_index: Option<ConnectionId>,
    /// The second connection to the primary, which receives only a snapshot.
    channel_index: Option<ConnectionId>,
    incoming: Option<Box<link::IncomingSync>>,
    /// The facts about the primary from the last handshake.
    primary: PrimaryFacts,
    /// The release that the last full sync's snapshot has named, and its primary's replication ID.
    snapshot_writer: Option<(Replid, RedisRelease)>,
    /// How many connections to the primary have ended at CONFIG GET since the link was last up.
    settings_failures: u32,
    /// The records of synchronous replication from commands that have been applied, but are not in
    /// the log yet.
    records: Vec<Record>,
}

impl Replication {
    /// Creates the state of a worker without replicas or a link to a primary.
    pub fn new(shared: Arc<LinksShared>) -> Replication {
        Replication {
            shared,
            barrier: OutputBarrier::default(),
            is_pressured: false,
            readers: Vec::new(),
            log_end_seen: 0,
            log_written_to: 0,
            is_link_starved: false,
            buffers_limited_ms: 0,
            held: Vec::new(),
            gate: Default::default(),
            link_index: None,
            channel_index: None,
            incoming: None,
            primary: PrimaryFacts::default(),
            snapshot_writer: None,
            settings_failures: 0,
            records: Vec::new(),
        }
    }

    /// Returns whether handshakes leave out CONFIG GET. One lost connection may be an accident, and
    /// the next link would then create filters with the wrong defaults for as long as it lasts.
    fn skips_settings(&self) -> bool {
        self.settings_failures > 1
    }

    /// Returns whether writes must [check the pressure](pressure::update).
    #[inline]
    pub fn is_pressured(&self) -> bool {
        self.is_pressured
    }

    /// Returns whether this worker holds back output until it is committed.
    #[inline]
    pub fn is_synchronous_primary(&self) -> bool {
        self.gate.is_open()
    }

    /// Returns whether the reply to a read may have to wait for the quorum or for an fsync.
    #[inline]
    pub fn may_hold_reads(&self) -> bool {
        self.gate.may_hold_reads()
    }

    /// Returns the log's end after this worker's last append.
    pub fn log_written_to(&self) -> u64 {
        self.log_written_to
    }
}

/// Replication counters for INFO.
#[derive(Debug, Default)]
pub struct Counters {
    /// The number of full syncs that this node has started for replicas.
    pub sync_full: AtomicU64,
    /// The number of partial resynchronizations that this node has accepted.
    pub sync_partial_ok: AtomicU64,
    /// The number of partial resynchronizations that this node has refused.
    pub sync_partial_err: AtomicU64,
    /// The number of interleaved syncs that were resumed, as primary or as replica.
    pub sync_resumed: AtomicU64,
    /// The bytes sent and received in full syncs.
    pub sync_bytes: AtomicU64,
    /// How often a write had to wait for a replica.
    pub throttled_writes: AtomicU64,
    /// The bytes received from the primary.
    pub input_bytes: AtomicU64,
    /// The bytes of snapshots and of the log that were sent to replicas.
    pub output_bytes: AtomicU64,
    /// The number of links broken because the primary sent an unsupported command.
    pub unknown_commands: AtomicU64,
}

impl Counters {
    /// Performs CONFIG RESETSTAT, which keeps `unknown_commands` and `sync_bytes`.
    pub fn reset(&self) {
        let syncs = [&self.sync_full, &self.sync_partial_ok, &self.sync_partial_err];
        let others =
            [&self.sync_resumed, &self.throttled_writes, &self.input_bytes, &self.output_bytes];
        syncs.into_iter().chain(others).for_each(|counter| counter.store(0, Relaxed));
    }
}

/// The state of one of this node's replicas that all workers share. The worker of its connection
/// updates it.
#[derive(Debug)]
pub struct Replica {
    /// The client ID of the connection on which the replica asked for the sync.
    pub id: u64,
    /// The value of [`LinksShared::histories`] before its PSYNC was answered.
    history: u64,
    /// The host that the replica has announced, or else the IP address of its connection.
    pub address: Mutex<String>,
    /// The port on which the replica listens, or 0 if it has announced none.
    pub port: AtomicU16,
    /// A [`ReplicaStage`] as a number.
    pub stage: AtomicU8,
    /// The highest offset that the replica has acknowledged.
    pub ack: AtomicU64,
    /// The highest offset that the replica has reported as synced to its AOF, or 0.
    pub synced: AtomicU64,
    /// When the replica last acknowledged, in monotonic milliseconds.
    pub ack_ms: AtomicU64,
    /// The replica's read position in the log, or `u64::MAX` if it has none yet.
    pub position: AtomicU64,
    /// The replica accepts CLUSTER SETSLOT in the replication stream.
    pub reads_open_slots: bool,
    /// The replica accepts CLUSTER FAILOVER … REPLICAID in the replication stream.
    pub takes_successors: bool,
    /// The replica is not known to accept the commands for the TTLs of hash fields.
    may_lack_field_ttls: bool,
    /// The replica is not Ringfort, and the log has yet to say that its streams differ.
    awaits_stream_warning: AtomicBool,
    /// The replica's last acknowledgement has reported such a replica among its sub-replicas.
    has_older_replica: AtomicBool,
    /// The replica's cluster node ID, if it announced one.
    pub member: Option<NodeId>,
    /// Set if the replica takes part in synchronous replication.
    pub ticket: Option<Ticket>,
    /// Decides whether writes must wait for this replica.
    pub throttle: Mutex<Throttle>,
}

impl Replica {
    /// Returns the replica's `host:port`, for log messages.
    pub fn name(&self) -> String {
        format!("{}:{}", lock(&self.address), self.port.load(Relaxed))
    }

    /// Returns how far the replica's sync has come.
    pub fn stage(&self) -> ReplicaStage {
        ReplicaStage::from_number(self.stage.load(Relaxed))
    }
}

impl LinksShared {
    /// Creates the state at startup. Fails, with a message for the log, if the state of synchronous
    /// replication cannot be loaded.
    pub fn open(
        history: Arc<History>,
        config: Arc<Fact<Config>>,
        persistence: Arc<ringfort_persistence::PersistenceShared>,
        workers: usize,
        seed: u64,
    ) -> Result<LinksShared, String> {
        let synchronous = Arc::new(Synchronous::open(&config.current(), workers, seed)?);
        let member = Arc::clone(&synchronous);
        let own_history = Arc::clone(&history);
        let monitoring = Arc::new(Monitoring::open(&config.current()));
        let own_monitoring = Arc::clone(&monitoring);
        persistence.aof().set_checkpoint_source(Arc::new(move || {
            if member.is_member() {
                let (offset, summary) = member.log_end(&own_history);
                return Some(Checkpoint { offset, summary: Some(summary?) });
            }
            // After a crash, the offset shows whether a replica has more than the AOF.
            let needs_offset = own_monitoring.is_monitored() && !own_history.is_replica();
            needs_offset.then(|| Checkpoint { offset: own_history.log.end(), summary: None })
        }));
        Ok(LinksShared {
            synchronous,
            history,
            config,
            persistence,
            role_changes: AsyncMutex::default(),
            failover_steps: AsyncMutex::default(),
            replicas: Mutex::default(),
            older_replica_left_at: AtomicU64::new(u64::MAX),
            has_older_replica: AtomicBool::new(false),
            histories: AtomicU64::new(0),
            readers: Default::default(),
            log_trimmed_at: AtomicU64::new(0),
            good_replicas: AtomicUsize::new(0),
            acks: Signal::default(),
            follower: Mutex::default(),
            incoming: Mutex::default(),
            is_syncing: AtomicBool::new(false),
            link_io_ms: AtomicU64::new(0),
            in_step_ms: AtomicU64::new(0),
            progress_ms: AtomicU64::new(ringfort_net::clock::monotonic_us() / 1000),
            serves_stale: AtomicBool::new(true),
            waiting: Mutex::default(),
            transfers: Mutex::default(),
            channels: Mutex::default(),
            may_throttle: AtomicBool::new(false),
            throttled_workers: AtomicUsize::new(0),
            sync_rate: Mutex::default(),
            counters: Counters::default(),
            idle_since_ms: AtomicU64::new(0),
            was_backlog_needed: AtomicBool::new(false),
            // Start the PING period now, so that the first replica does not find a PING right after
            // the offset it requests.
            pinged_ms: AtomicU64::new(ringfort_net::clock::monotonic_us() / 1000),
            failover: Mutex::default(),
            monitoring,
            restart: Mutex::default(),
            sync_warnings: Mutex::default(),
        })
    }

    /// Returns the state of synchronous replication.
    #[inline]
    pub fn synchronous(&self) -> &Synchronous {
        &self.synchronous
    }

    /// Returns the counters for INFO.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Returns whether a full sync from the primary is running or suspended.
    pub fn is_syncing(&self) -> bool {
        self.is_syncing.load(Relaxed)
    }

    /// Returns when the current primary last sent data on the live stream, in monotonic
    /// milliseconds.
    pub fn in_step_ms(&self) -> Option<u64> {
        match self.in_step_ms.load(Relaxed) {
            0 => None,
            ms => Some(ms),
        }
    }

    /// Returns whether this replica has commands of its primary, but has applied none for a second.
    pub fn is_stalled(&self, now_ms: u64) -> bool {
        const STALL_MS: u64 = 1000;
        now_ms.saturating_sub(self.progress_ms.load(Relaxed)) >= STALL_MS
    }

    /// Returns whether a task is changing the node's role or its primary, or is ending its link for
    /// a shutdown.
    pub fn is_changing_role(&self) -> bool {
        self.role_changes.try_lock().is_err()
    }

    /// Ends the stream of the current replicas at once. Closing their connections on other workers
    /// takes time, and meanwhile they would store new bytes under the old replication ID. So call
    /// this after the ID has changed and before the next append.
    fn note_new_history(&self) {
        self.histories.fetch_add(1, Release);
    }

    /// Returns whether the log that was read so far belongs to the history that `replica` knows.
    fn has_history_of(&self, replica: &Replica) -> bool {
        self.histories.load(Acquire) == replica.history
    }

    /// Locks the list of this node's replicas.
    pub fn replicas(&self) -> MutexGuard<'_, Vec<Arc<Replica>>> {
        lock(&self.replicas)
    }

    /// Locks the state machine of the link to the primary. Inputs go through
    /// [`link::update_follower`], which performs the resulting actions.
    pub fn follower(&self) -> MutexGuard<'_, Follower> {
        lock(&self.follower)
    }

    /// Returns the replicas that receive the live stream.
    pub fn online(&self) -> Vec<Arc<Replica>> {
        let online = |replica: &&Arc<Replica>| replica.stage() == ReplicaStage::Online;
        self.replicas().iter().filter(online).cloned().collect()
    }
}

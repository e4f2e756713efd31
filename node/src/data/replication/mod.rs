//! Replication in a node that holds data: what all cores know of it, and the IO around the crate `replication`, which has the
//! rules.
//!
//! | module | what it does |
//! | --- | --- |
//! | `publish` | appends the effects of commands to the replication log |
//! | `serve`, `session` | replicas of this node, from PSYNC to the live stream |
//! | `snapshot` | full syncs, SAVE and BGSAVE |
//! | `link` | this node as a replica |
//! | `load` | RDB into the databases |
//! | `stored` | which files the start loads |
//! | `append_only` | the append-only file |
//! | `role` | REPLICAOF, promotion, and which commands are refused |
//! | `failover`, `successor` | FAILOVER, SHUTDOWN FAILOVER |
//! | `ack` | waits for acknowledgements of replicas |
//! | `cron`, `pace` | what happens by the clock |

mod ack;
pub mod append_only;
mod buffer_limits;
mod cron;
mod eviction;
mod failover;
mod link;
mod load;
mod pace;
mod publish;
mod role;
mod serve;
mod session;
mod snapshot;
mod stored;
mod successor;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{
    AtomicBool, AtomicI64, AtomicU8, AtomicU16, AtomicU32, AtomicU64, AtomicUsize,
};
use std::sync::{Arc, Mutex, MutexGuard};

use ringfort_cluster::id::NodeId;
use ringfort_replication::failover::Failover;
use ringfort_replication::identity::{Identity, Replid};
use ringfort_replication::log::Log;
use ringfort_server::tasks::Turn;

use crate::data::scripts::Library;
use append_only::{AppendOnly, Kept};

pub use ack::{AckWaiters, NextAck, next_ack};
pub use failover::{command as failover, failover_word, writes_settled};
pub use link::{
    Following, LinkReport, LinkState, PrimaryLink, judge_stored, take_output as take_link_output,
};
pub use load::{LoadTarget, Loader};
pub use ringfort_server::lock;
pub use role::{become_primary, follow, forget_data};
pub use session::{ReplicaSession, Stage};
pub use snapshot::{
    SnapshotCore, SnapshotReport, begin_log, give_up_background_save, save, save_before_all,
};
pub use stored::{load_at_start, reload};
pub use successor::name_successor;

/// What all cores share: the log, and facts that change seldom, behind locks that are held for a few lines only.
pub struct Replication {
    pub log: Arc<Log>,
    identity: Mutex<Identity>,
    /// This node follows a primary.
    pub is_replica: AtomicBool,
    /// That is being changed.
    role_changes: Turn,
    /// The steps of a failover are being taken.
    failover_steps: Turn,
    /// Replicas that this node serves, whatever their stage.
    replicas: Mutex<Vec<Arc<Replica>>>,
    /// Per core, how many of its connections are sent the log.
    pub readers: Vec<AtomicUsize>,
    /// Replicas whose last acknowledgement is younger than `min-replicas-max-lag`.
    pub good_replicas: AtomicUsize,
    pub acks: AckWaiters,
    pub append_only: AppendOnly,
    pub link: Mutex<LinkReport>,
    /// When the primary last sent something, in milliseconds of the monotonic clock.
    pub link_io_ms: AtomicU64,
    /// The same of its live stream; 0: nothing since this node follows it.
    pub in_step_ms: AtomicU64,
    /// The data are a whole copy of what a primary had at some time: from a sync that is over, from a file that knows its place, or
    /// of the time when this node was one. Not while they make way for others.
    pub is_whole: AtomicBool,
    /// A client has written to this node since it became a replica (`replica-read-only no`). Such
    /// writes are in neither the log nor the AOF. Only a promotion clears this.
    pub has_local_writes: AtomicBool,
    /// This replica has evicted keys since its last full sync; see [`eviction`].
    pub has_evicted: AtomicBool,
    /// See [`role::restriction`].
    pub restrictions: AtomicU32,
    /// `replica-serve-stale-data`.
    serves_stale: AtomicBool,
    pub snapshot: Mutex<SnapshotReport>,
    /// Replicas that wait for a full sync, in the order in which they asked.
    pub waiting: Mutex<Vec<serve::Waiting>>,
    pub loading: Loading,
    pub counters: Counters,
    /// Monotonic milliseconds since when the backlog is not needed; 0: it is.
    pub idle_since_ms: AtomicU64,
    /// When replicas were last sent a PING.
    pub pinged_ms: AtomicU64,
    pub failover: Mutex<Failover>,
}

/// One core's part in replication.
#[derive(Default)]
pub struct ReplicationCore {
    pub snapshot: SnapshotCore,
    /// Connections of replicas that are sent the log, and its end when that was last looked at.
    pub readers: Vec<u32>,
    pub log_end_seen: u64,
    /// Its end when this core had last made it longer.
    pub log_written_to: u64,
    /// Its end when this core last trimmed it.
    log_trimmed_at: u64,
    /// When this worker last found buffers too large for the container, by the monotonic clock.
    buffers_limited_ms: u64,
    /// Replies that wait for the append-only file.
    pub kept: Kept,
    /// Commands have made it longer in this round.
    has_appended: bool,
    /// Commands without keys that wait for the stream to go on; see [`Core::append_keyless`](crate::data::core::Core).
    held: Vec<u8>,
    /// Databases that are being loaded.
    load: Option<LoadTarget>,
    file_loader: Option<Loader>,
    /// On core 0: the primary that this node follows, how often that changed, and the connection to it.
    following: Option<Following>,
    next_attempt: u64,
    link_index: Option<u32>,
    /// How many tasks need the link to begin nothing for now, and whether a snapshot is being put into place.
    pub link_holds: u32,
    /// One of them, because the append-only file fails or is far behind.
    is_held_for_file: bool,
    finishing_sync: bool,
    /// The database that the primary's stream stands in.
    stream_database: usize,
    errors: link::StreamErrors,
}

/// INFO's counters.
#[derive(Debug, Default)]
pub struct Counters {
    pub sync_full: AtomicU64,
    pub sync_partial_ok: AtomicU64,
    pub sync_partial_err: AtomicU64,
    pub input_bytes: AtomicU64,
    pub output_bytes: AtomicU64,
    /// Commands of the primary that failed here.
    pub unexpected_errors: AtomicU64,
    /// Links that were broken because the primary sent what we do not know.
    pub unknown_commands: AtomicU64,
}

impl Counters {
    /// CONFIG RESETSTAT.
    pub fn reset(&self) {
        let Counters {
            sync_full,
            sync_partial_ok,
            sync_partial_err,
            input_bytes,
            output_bytes,
            unexpected_errors,
            unknown_commands: _,
        } = self;
        let counters = [sync_full, sync_partial_ok, sync_partial_err, input_bytes, output_bytes];
        counters.into_iter().for_each(|counter| counter.store(0, Relaxed));
        unexpected_errors.store(0, Relaxed);
    }
}

/// Whether data is being loaded, and how far that is.
#[derive(Debug, Default)]
pub struct Loading {
    /// A load is under way; see [`load::Claim`].
    claimed: AtomicBool,
    /// Loads so far: the number of the last one.
    loads: AtomicU64,
    /// 0: no; 1: clients are refused; 2: the old data is still served.
    pub mode: AtomicU8,
    pub started_s: AtomicI64,
    pub total_bytes: AtomicU64,
    pub loaded_bytes: AtomicU64,
    /// Of the last load.
    pub keys_loaded: AtomicU64,
    pub keys_expired: AtomicU64,
    /// Collections without members, which were passed over.
    pub keys_empty: AtomicU64,
    /// Functions that have come with the data so far.
    pub libraries: Mutex<Vec<Library>>,
}

impl Loading {
    pub const NO: u8 = 0;
    pub const REFUSING: u8 = 1;
    pub const SERVING: u8 = 2;

    pub fn begin(&self, mode: u8, total_bytes: u64, now_s: i64) {
        self.started_s.store(now_s, Relaxed);
        self.total_bytes.store(total_bytes, Relaxed);
        self.loaded_bytes.store(0, Relaxed);
        self.keys_loaded.store(0, Relaxed);
        self.keys_expired.store(0, Relaxed);
        self.keys_empty.store(0, Relaxed);
        self.mode.store(mode, Relaxed);
    }

    pub fn end(&self) {
        self.mode.store(Self::NO, Relaxed);
    }
}

/// A replica of this node, as every core sees it; its connection's core keeps it up to date.
#[derive(Debug)]
pub struct Replica {
    /// CLIENT ID.
    pub id: u64,
    pub address: Mutex<String>,
    pub port: AtomicU16,
    pub stage: AtomicU8,
    /// The largest offset it acknowledged.
    pub ack: AtomicU64,
    /// The largest offset that it has on its disk, as far as it said so; 0: nothing.
    pub synced: AtomicU64,
    /// When it acknowledged, in milliseconds of the monotonic clock.
    pub ack_ms: AtomicU64,
    /// Bytes that it is behind in the log or the snapshot, which this node keeps for it.
    pub pending_bytes: AtomicU64,
    /// Its position in the log; the largest number while it has none.
    pub position: AtomicU64,
    /// It takes CLUSTER SETSLOT from its primary's stream.
    pub reads_open_slots: bool,
    /// And CLUSTER FAILOVER … REPLICAID.
    pub takes_successors: bool,
    /// Which node of the cluster it is.
    pub member: Option<NodeId>,
}

impl Replica {
    /// As the log names it: where it can be reached.
    pub fn name(&self) -> String {
        format!("{}:{}", lock(&self.address), self.port.load(Relaxed))
    }
}

impl Replication {
    pub fn new(replid: &str, cores: usize) -> Replication {
        let replid = Replid::parse(replid.as_bytes()).expect("forty hexadecimal digits");
        Replication {
            log: Arc::new(Log::new()),
            identity: Mutex::new(Identity::new(replid)),
            is_replica: AtomicBool::new(false),
            role_changes: Turn::default(),
            failover_steps: Turn::default(),
            replicas: Mutex::default(),
            readers: (0..cores).map(|_| AtomicUsize::new(0)).collect(),
            good_replicas: AtomicUsize::new(0),
            acks: AckWaiters::default(),
            append_only: AppendOnly::default(),
            link: Mutex::default(),
            link_io_ms: AtomicU64::new(0),
            in_step_ms: AtomicU64::new(0),
            is_whole: AtomicBool::new(false),
            has_local_writes: AtomicBool::new(false),
            has_evicted: AtomicBool::new(false),
            restrictions: AtomicU32::new(0),
            serves_stale: AtomicBool::new(true),
            snapshot: Mutex::default(),
            waiting: Mutex::default(),
            loading: Loading::default(),
            counters: Counters::default(),
            idle_since_ms: AtomicU64::new(0),
            // As if just now: the first replica must not find a PING behind the offset that it asks for.
            pinged_ms: AtomicU64::new(ringfort_net::clock::monotonic_us() / 1000),
            failover: Mutex::new(Failover::new()),
        }
    }

    pub fn identity(&self) -> MutexGuard<'_, Identity> {
        lock(&self.identity)
    }

    pub fn replicas(&self) -> MutexGuard<'_, Vec<Arc<Replica>>> {
        lock(&self.replicas)
    }

    pub fn link(&self) -> MutexGuard<'_, LinkReport> {
        lock(&self.link)
    }

    pub fn is_replica(&self) -> bool {
        self.is_replica.load(Relaxed)
    }

    /// Replicas that are sent the live stream.
    pub fn online(&self) -> Vec<Arc<Replica>> {
        let online = |replica: &&Arc<Replica>| replica.stage() == Stage::Online;
        self.replicas().iter().filter(online).cloned().collect()
    }
}

impl Replica {
    pub fn stage(&self) -> Stage {
        Stage::from_number(self.stage.load(Relaxed))
    }
}

//! Synchronous replication in the data role: the I/O around
//! [`ringfort_replication::synchronous::Machine`], and holding back replies until they are
//! committed.
//!
//! A candidate is a replica as far as the rest of the node is concerned, because it must not change
//! its data and may have to fetch a log. The hold `Unelected` makes it look like a primary.
//!
//! | module | purpose |
//! | --- | --- |
//! | `driver` | passing inputs to the machine, and performing its actions |
//! | `commit` | acknowledgements, and the commit offset |
//! | `gate` | the commit offset that a connection's output waits for |
//! | `service` | pausing or refusing commands without a quorum |
//! | `commands` | QUORUM |
//! | `members` | requests between members, and following an elected primary |
//! | `slots` | logging the cluster slots of the shard |
//! | `state_file` | the file with the term and the membership |

pub mod commands;
pub mod commit;
pub mod driver;
pub mod gate;
pub(crate) mod members;
pub mod service;
pub mod slots;
mod state_file;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard};

use commit::Commit;
use ringfort_apply::history::History;
use ringfort_config::Config;

use ringfort_replication::synchronous::{Address, LogSummary, Machine};
use ringfort_server::lock;
use service::Announced;
use state_file::QuorumFile;

/// The state of synchronous replication that all workers share.
pub struct Synchronous {
    /// Inputs that may cause actions go through [`driver::step`].
    machine: Mutex<Machine>,
    file: Arc<QuorumFile>,
    pub(crate) commit: Commit,
    /// Whether `dir` was ever changed, so that a restart may not find the latest AOF.
    pub has_changed_directory: AtomicBool,
    announced: Mutex<Announced>,
    /// Whether the machine has a shard, for readers that must not lock.
    is_member: AtomicBool,
    /// A copy of [`Machine::needs_primary`].
    needs_primary: AtomicBool,
    /// The primary has asked this replica to join its shard.
    pub(super) is_invited: AtomicBool,
    is_tick_queued: AtomicBool,
    /// When the latest timer for the machine fires, in monotonic milliseconds.
    timer_ms: AtomicU64,
    /// The number of replies that were replaced with UNCOMMITTED.
    pub uncommitted_replies: AtomicU64,
}

impl Synchronous {
    /// Loads the state file, if there is one. The error is a message for the log.
    pub fn open(config: &Config, workers: usize, seed: u64) -> Result<Synchronous, String> {
        let replication = &config.replication;
        let (file, state) = QuorumFile::open(config)?;
        let primary = replication.replicaof.0.as_ref();
        let primary = primary.map(|(host, port)| Address::new(&host.to_string(), *port));
        let machine = Machine::new(state, primary, replication.min_sync_replicas as usize, seed);
        Ok(Synchronous {
            is_member: AtomicBool::new(machine.has_shard()),
            machine: Mutex::new(machine),
            file: Arc::new(file),
            commit: Commit::new(workers),
            has_changed_directory: AtomicBool::new(false),
            needs_primary: AtomicBool::new(false),
            announced: Mutex::default(),
            is_invited: AtomicBool::new(false),
            is_tick_queued: AtomicBool::new(false),
            timer_ms: AtomicU64::new(0),
            uncommitted_replies: AtomicU64::new(0),
        })
    }

    /// Locks the state machine. Inputs that may cause actions go through [`driver::step`].
    pub fn machine(&self) -> MutexGuard<'_, Machine> {
        lock(&self.machine)
    }

    /// Returns whether this node belongs to a synchronous shard, in any role.
    #[inline]
    pub fn is_member(&self) -> bool {
        self.is_member.load(Relaxed)
    }

    /// Returns whether the cluster should promote this replica, although its primary has not
    /// failed.
    pub fn needs_primary(&self) -> bool {
        self.needs_primary.load(Relaxed)
    }

    /// Returns a number that changes whenever this node starts or stops leading a term.
    pub fn period(&self) -> u64 {
        self.commit.period()
    }

    /// Returns the log's end and its summary. A record that was logged between the two reads would
    /// make them disagree, so both are read under the machine's lock, which logging a record needs
    /// too.
    pub fn log_end(&self, history: &History) -> (u64, Option<LogSummary>) {
        let is_exact = history.data_matches_log();
        let machine = self.machine();
        let end = history.log.end();
        let summary = if is_exact { machine.log_summary() } else { None };
        (end, summary)
    }
}

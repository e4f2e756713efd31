//! Runs the [tier](ringfort_tier): moves cold values to disk, and brings them back for commands.
//!
//! | module | purpose |
//! | --- | --- |
//! | `reads` | a worker's reads from the file |
//! | `read_set` | those that one command needs |
//! | `read_ahead` | those of snapshots, exports and digests |
//! | `loading` | loads the values that a command needs, as the last step of its admission |
//! | `waiting` | lets a connection wait for them, without a lock |
//! | `units` | lets a transaction or script wait for them, and bounds what it keeps |
//! | `budget` | bounds what all connections read at once |
//! | `field_expiry` | loads the hashes whose fields have expired |
//! | `demotion` | moves values out as memory runs short |
//! | `promotion` | decides whether a value that was read stays in memory |
//! | `cache` | evicts cold keys before the tier is full |
//! | `eager` | makes it move every value at once, for tests |
//! | `backpressure` | says when writes must wait |
//! | `collector` | frees the segments that are mostly garbage |
//! | `damage` | names the keys whose values cannot be read |
//! | `status` | says why the tier takes no more values |
//! | `shared` | the file, and the thread that writes it |
//! | `blocks` | the file's space in its file system |

mod backpressure;
mod blocks;
mod budget;
mod cache;
mod collector;
mod damage;
mod demotion;
mod eager;
mod field_expiry;
mod loading;
mod promotion;
mod read_ahead;
mod read_pace;
mod read_set;
mod reads;
mod shared;
mod status;
mod units;
mod waiting;

use std::sync::Arc;

use backpressure::Backpressure;
use cache::CacheEviction;
use demotion::DemotionState;
use field_expiry::FieldExpiry;
pub(crate) use loading::LoadedValues;
pub use loading::{NotLoaded, load_for};
pub use read_ahead::{ReadAhead, ResidentEntries};
use read_pace::ReadPace;
pub use read_set::ReadSet;
pub use reads::{Read, Reads};
use ringfort_net::disk::DiskReader;
use ringfort_resp::error::Error;
use ringfort_server::{Scheduler, Server};
pub use shared::{SharedTier, TierCounters, TierSettings};
use status::StatusLog;
pub(crate) use units::attempt_when_read;
pub(crate) use waiting::ReadsFor;

use crate::node::Node;
use crate::worker::Worker;

/// One worker's state of the tier.
pub struct WorkerTier {
    shared: Arc<SharedTier>,
    reads: Reads,
    read_pace: ReadPace,
    /// The reads for blocked clients whose keys are ready.
    waiter_reads: Vec<ReadSet>,
    demotion: DemotionState,
    backpressure: Backpressure,
    field_expiry: FieldExpiry,
    cache: CacheEviction,
    /// The worker's count of changes after the last iteration, including the tier's own evictions.
    seen_changes: u64,
    status_log: StatusLog,
}

impl WorkerTier {
    pub(crate) fn new<N: Node>(shared: Arc<SharedTier>, server: &Server<Worker<N>>) -> WorkerTier {
        let file = Arc::clone(shared.file());
        let reader = DiskReader::new(
            file,
            &server.shared().drivers,
            server.workers(),
            shared.tier().segment_bytes(),
            server.mailbox().waker(),
        );
        WorkerTier {
            shared,
            reads: Reads::new(reader),
            read_pace: ReadPace::default(),
            waiter_reads: Vec::new(),
            demotion: DemotionState::default(),
            backpressure: Backpressure::default(),
            field_expiry: FieldExpiry::default(),
            cache: CacheEviction::default(),
            seen_changes: 0,
            status_log: StatusLog::default(),
        }
    }

    pub fn shared(&self) -> &Arc<SharedTier> {
        &self.shared
    }

    pub fn reads(&self) -> &Reads {
        &self.reads
    }

    /// Whether the event loop must not sleep.
    pub(crate) fn has_work(&self) -> bool {
        self.reads.has_work() || self.cache.is_evicting()
    }

    /// Whether whatever adds data must wait, because the node is over `maxmemory` and the tier is
    /// about to make room.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.backpressure.is_behind()
    }

    /// Fails if a client must not add to the memory, because the disk takes nothing from it.
    pub fn check_disk(&self) -> Result<(), Error> {
        self.backpressure.check_disk(self.shared.tier())
    }
}

impl<N: Node> Worker<N> {
    /// # Panics
    /// If the node has no tier.
    fn own_tier(&mut self) -> &mut WorkerTier {
        self.tier_mut().expect("the node has a tier")
    }

    /// Like [`WorkerTier::check_disk`], and succeeds without a tier.
    pub(crate) fn check_tier_disk(&self) -> Result<(), Error> {
        self.tier().map_or(Ok(()), WorkerTier::check_disk)
    }

    /// Runs in every iteration of a node that has a tier.
    #[inline(never)]
    pub(crate) fn run_tier(&mut self) {
        let now_us = self.now().mono_us;
        let tier = self.own_tier();
        let count_max = tier.read_pace.reads_to_end(now_us);
        tier.reads.advance(count_max);
        let changes = self.keyspace().stats.dirty;
        let has_written = changes != self.own_tier().seen_changes;
        self.demote_if_grown(has_written);
        self.evict_cold_if_due(has_written);
        self.own_tier().seen_changes = self.keyspace().stats.dirty;
    }

    /// Retries what has failed. Runs periodically.
    pub(crate) fn maintain_tier(&mut self) {
        let Some(tier) = self.tier() else { return };
        if self.id() == 0 {
            tier.shared.start_writing(true);
            tier.shared.start_releasing();
            // A snapshot or a deletion may have released segments, which raises no signal.
            tier.shared.progress.raise();
            self.collect_if_due(true);
            self.log_tier_status();
        }
        if N::is_transferring(self) {
            self.own_tier().backpressure.extend_wait();
        }
        self.search_for_damage();
        self.demote_if_due();
    }
}

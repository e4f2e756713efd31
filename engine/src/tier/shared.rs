//! The tier's shared state: its file, the thread that writes it, and its counters.

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};

use ringfort_core::maintenance::demotion::Unmovable;
use ringfort_net::blocking::BackgroundThread;
use ringfort_net::disk::ScratchFile;
use ringfort_server::conditions::Signal;
use ringfort_server::{lock, os_error_text};
use ringfort_store::cold::ValueSizes;
use ringfort_tier::{SegmentWrite, Tier};

use super::blocks::Blocks;
use super::budget::ReadBudget;
use super::damage::DamageSearch;

/// The directives of the tier that may change while it runs.
#[derive(Clone, Debug)]
pub struct TierSettings {
    pub value_sizes: ValueSizes,
    /// Whether every value moves to the tier at once, whatever the memory. For tests.
    pub is_eager: bool,
}

/// One worker's counters for INFO.
#[derive(Clone, Copy, Debug, Default)]
pub struct TierCounters {
    pub reads: u64,
    pub read_bytes: u64,
    /// Reads that failed, or returned a damaged record.
    pub read_errors: u64,
    pub demotions: u64,
    /// Values that stayed in memory after they were read.
    pub promotions: u64,
    pub collected_segments: u64,
}

impl TierCounters {
    pub fn add(&mut self, other: &TierCounters) {
        // Destructured, so that a new counter cannot be forgotten here.
        let TierCounters {
            reads,
            read_bytes,
            read_errors,
            demotions,
            promotions,
            collected_segments,
        } = other;
        self.reads += reads;
        self.read_bytes += read_bytes;
        self.read_errors += read_errors;
        self.demotions += demotions;
        self.promotions += promotions;
        self.collected_segments += collected_segments;
    }
}

pub struct SharedTier {
    tier: Tier,
    file: Arc<ScratchFile>,
    writer: BackgroundThread,
    blocks: Mutex<Blocks>,
    /// Whether the writing thread has yet to look for blocks to release.
    is_releasing: AtomicBool,
    write_errors: AtomicU64,
    /// Whether a worker runs the collector.
    is_collecting: AtomicBool,
    /// The workers that fill databases for a load or an import, and may have values to demote there.
    staging_workers: AtomicUsize,
    read_budget: ReadBudget,
    /// See [`ringfort_core::maintenance::demotion`].
    threshold: AtomicU32,
    /// As of the last pass of any worker.
    unmovable: Mutex<Unmovable>,
    /// The bytes that a cache should evict for its demotions.
    pub(super) owed_eviction_bytes: AtomicU64,
    /// The values that reads have brought back although the running snapshot still needed them.
    pub(crate) kept_for_snapshot_bytes: AtomicU64,
    pub(super) damage_search: Mutex<DamageSearch>,
    /// Raised when the tier may have more room, or the node less to demote.
    pub(super) progress: Signal,
}

impl SharedTier {
    /// Creates an empty tier of at most `file_bytes` in `directory`. See [`Tier::new`].
    pub fn create(directory: &Path, file_bytes: u64, segment_bytes: usize) -> io::Result<Self> {
        let tier = Tier::new(file_bytes, segment_bytes);
        Ok(SharedTier {
            file: Arc::new(ScratchFile::create(directory, tier.file_bytes())?),
            tier,
            writer: BackgroundThread::start("ringfort-tier")?,
            blocks: Mutex::default(),
            is_releasing: AtomicBool::new(false),
            write_errors: AtomicU64::new(0),
            is_collecting: AtomicBool::new(false),
            staging_workers: AtomicUsize::new(0),
            progress: Signal::default(),
            read_budget: ReadBudget::default(),
            threshold: AtomicU32::new(0),
            unmovable: Mutex::default(),
            owed_eviction_bytes: AtomicU64::new(0),
            kept_for_snapshot_bytes: AtomicU64::new(0),
            damage_search: Mutex::default(),
        })
    }

    pub fn tier(&self) -> &Tier {
        &self.tier
    }

    pub fn file(&self) -> &Arc<ScratchFile> {
        &self.file
    }

    pub fn write_errors(&self) -> u64 {
        self.write_errors.load(Relaxed)
    }

    pub(super) fn staging_workers(&self) -> &AtomicUsize {
        &self.staging_workers
    }

    pub(super) fn read_budget(&self) -> &ReadBudget {
        &self.read_budget
    }

    pub(super) fn threshold(&self) -> u32 {
        self.threshold.load(Relaxed)
    }

    pub(super) fn set_threshold(&self, access: u32) {
        self.threshold.store(access, Relaxed);
    }

    pub fn unmovable(&self) -> Unmovable {
        *lock(&self.unmovable)
    }

    pub(super) fn set_unmovable(&self, unmovable: Unmovable) {
        *lock(&self.unmovable) = unmovable;
    }

    /// Has surplus free places returned to the file system.
    pub(super) fn start_releasing(self: &Arc<Self>) {
        // The writing thread holds the mutex while it waits for the disk.
        let Ok(blocks) = self.blocks.try_lock() else { return };
        if blocks.surplus_places(&self.tier) == 0 || self.is_releasing.swap(true, Relaxed) {
            return;
        }
        drop(blocks);
        let shared = Arc::clone(self);
        self.writer.post(move || {
            lock(&shared.blocks).release_surplus(&shared.file, &shared.tier);
            shared.is_releasing.store(false, Relaxed);
        });
    }

    /// Has the full segments written, unless that is under way. See [`Tier::begin_write`].
    pub(super) fn start_writing(self: &Arc<Self>, is_retry: bool) {
        let Some(first) = self.tier.begin_write(is_retry) else { return };
        let shared = Arc::clone(self);
        self.writer.post(move || {
            shared.write(first);
            while let Some(next) = shared.tier.begin_write(false) {
                shared.write(next);
            }
        });
    }

    fn write(&self, write: SegmentWrite) {
        let was_failing = self.tier.usage().has_write_failed;
        let allocated = lock(&self.blocks).allocate(write.offset, &self.file, &self.tier);
        let result = allocated.and_then(|()| self.file.write(write.offset, &write.bytes));
        self.tier.end_write(write, result.is_ok());
        self.progress.raise();
        match result {
            Ok(()) if was_failing => ringfort_server::notice!("The tier can be written again"),
            Ok(()) => {}
            Err(error) => {
                self.write_errors.fetch_add(1, Relaxed);
                if !was_failing {
                    ringfort_server::warning!(
                        "Cannot write to the tier: {}. No value is lost, but writes are refused \
                         at maxmemory until the disk works again",
                        os_error_text(&error)
                    );
                }
            }
        }
    }

    /// Returns whether the caller is the one to run the collector, until [`Self::end_collecting`].
    pub(super) fn begin_collecting(&self) -> bool {
        !self.is_collecting.swap(true, Relaxed)
    }

    pub(super) fn end_collecting(&self) {
        self.is_collecting.store(false, Relaxed);
    }
}

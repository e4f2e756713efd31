//! The progress of the running load, which all workers share.

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64};

use ringfort_engine::scripts::Library;

/// The state and progress of loading a dataset.
#[derive(Debug, Default)]
pub struct Loading {
    /// Whether a load from a file or a primary is in progress; see [`super::load::LoadGuard`].
    pub(super) locked: AtomicBool,
    /// The number of dataset loads, from a file or a primary, begun so far. It is also the ID of
    /// the latest one.
    pub(super) loads: AtomicU64,
    /// 0: not loading; 1: loading, and clients are rejected; 2: loading, and the old data is still
    /// served.
    pub mode: AtomicU8,
    pub started_s: AtomicI64,
    pub total_bytes: AtomicU64,
    pub loaded_bytes: AtomicU64,
    /// The number of keys read by the last load, excluding those that `keys_expired` counts.
    pub keys_loaded: AtomicU64,
    pub keys_expired: AtomicU64,
    /// The number of keys that a load skipped because their collections were empty.
    pub keys_empty: AtomicU64,
    /// The function libraries read so far by the current load.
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

//! The progress of the running load, which all workers share.

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use ringfort_engine::scripts::Library;
use ringfort_search::indexes::Blueprint;
use ringfort_server::holds::{Actions, Cause};

use crate::PersistenceShared;

/// The state and progress of loading a dataset.
#[derive(Default)]
pub struct Loading {
    /// Whether a load from a file or a primary is in progress; see [`super::load::LoadGuard`].
    pub(super) locked: AtomicBool,
    /// The number of dataset loads, from a file or a primary, begun so far. It is also the ID of
    /// the latest one.
    pub(super) loads: AtomicU64,
    pub(super) has_started: AtomicBool,
    pub(super) started_s: AtomicI64,
    pub(super) total_bytes: AtomicU64,
    pub(super) loaded_bytes: AtomicU64,
    /// The number of keys read by the last load, excluding those that `keys_expired` counts.
    pub(super) keys_loaded: AtomicU64,
    pub(super) keys_expired: AtomicU64,
    /// The number of keys that a load skipped because their collections were empty.
    pub(super) keys_empty: AtomicU64,
    /// The function libraries read so far by the current load.
    pub(super) libraries: Mutex<Vec<Library>>,
    /// The indexes of the RDB that is being loaded.
    pub(crate) indexes: Mutex<Blueprint>,
}

impl PersistenceShared {
    /// Returns whether the load at startup has ended.
    pub fn has_started(&self) -> bool {
        self.loading.has_started.load(Relaxed)
    }

    /// Resets the progress for a new load, and enters `mode`.
    pub fn begin_loading(&self, mode: Option<Cause>, total_bytes: u64, now_s: i64) {
        let loading = &self.loading;
        loading.started_s.store(now_s, Relaxed);
        loading.total_bytes.store(total_bytes, Relaxed);
        loading.loaded_bytes.store(0, Relaxed);
        loading.keys_loaded.store(0, Relaxed);
        loading.keys_expired.store(0, Relaxed);
        loading.keys_empty.store(0, Relaxed);
        self.set_loading_mode(mode);
    }

    /// Starts the hold of a load, [`Cause::Loading`] or [`Cause::AsyncLoading`], and ends the
    /// other.
    pub fn set_loading_mode(&self, mode: Option<Cause>) {
        let restrictions = &self.history.restrictions;
        // The new hold starts first, so that no command slips in between the two.
        if let Some(cause) = mode {
            restrictions.set(cause, true);
        }
        for cause in [Cause::Loading, Cause::AsyncLoading] {
            restrictions.set(cause, mode == Some(cause));
        }
    }

    /// Returns the cause of the running load's hold, if there is one.
    #[inline]
    pub fn loading_mode(&self) -> Option<Cause> {
        self.history.restrictions.causes().forbidding(Actions::LOADED_DATA | Actions::FINAL_DATA)
    }
}

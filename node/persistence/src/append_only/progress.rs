//! One worker's view of the AOF: how much of the log is stored, and whether an fsync is awaited.

use std::sync::Arc;

use ringfort_server::lock;

use crate::append_only::Appender;
use crate::{Context, PersistenceShared};

/// One worker's view of the AOF. It caches the appender, so that an iteration needs no lock to find
/// it.
pub struct AofProgress {
    shared: Arc<PersistenceShared>,
    /// The cached appender, or `None` without an AOF, and its
    /// [generation](super::AppendOnly::generation).
    appender: Option<Arc<Appender>>,
    generation: u64,
    /// The log's end at the last `store`. It covers all writes answered in this iteration.
    log_end: u64,
    /// The offset whose fsync a WAITAOF client or the primary is waiting for, if any, and the last
    /// synced offset reported to them.
    awaited: Option<u64>,
    synced_seen: Option<u64>,
}

impl AofProgress {
    pub(crate) fn new(shared: Arc<PersistenceShared>) -> AofProgress {
        AofProgress {
            shared,
            appender: None,
            generation: 0,
            log_end: 0,
            awaited: None,
            synced_seen: None,
        }
    }

    /// Updates the cached appender. Returns whether it has changed.
    #[inline]
    pub fn refresh(&mut self) -> bool {
        let file = &self.shared.append_only;
        let has_changed = self.generation != file.generation();
        if has_changed {
            let appender = lock(&file.appender);
            self.appender = appender.clone();
            self.generation = file.generation();
            self.synced_seen = None;
        }
        has_changed
    }

    /// Writes the new part of the log to the AOF, or has the writer thread do so.
    #[inline]
    pub fn store(&mut self) {
        if let Some(appender) = &self.appender {
            self.log_end = self.shared.history.log.written_end();
            // Another worker's unfinished append may hide the end of the log. That worker stores
            // the rest once it has finished.
            appender.store(self.shared.history.log.readable_end());
        }
    }

    /// Returns the offset up to which writes may be acknowledged, which is any without an AOF.
    pub fn stored(&self) -> u64 {
        self.appender.as_ref().map_or(u64::MAX, |appender| appender.stored())
    }

    /// Returns the offset that is synced, unless there is no AOF that a restart would load.
    pub fn synced(&self) -> Option<u64> {
        let file = &self.shared.append_only;
        match self.generation == file.generation() {
            true => self.appender.as_ref()?.synced(),
            false => file.synced(),
        }
    }

    /// Returns the offset that this iteration's replies to writes must wait for, if any.
    #[inline]
    pub fn unstored_end(&self) -> Option<u64> {
        let appender = self.appender.as_ref()?;
        if appender.stored() < self.log_end { Some(self.log_end) } else { None }
    }

    /// Returns whether a failure keeps further writes from being stored.
    #[inline]
    pub fn is_stuck(&self) -> bool {
        self.appender.as_ref().is_some_and(|appender| appender.is_stuck())
    }

    /// Returns the error that keeps further writes from being stored, if any.
    pub fn failure(&self) -> Option<String> {
        let appender = self.appender.as_ref()?;
        let failure = appender.failure()?;
        if appender.is_stuck() { Some(failure) } else { None }
    }

    /// Counts a reply that waits only for the AOF towards the next group commit.
    #[inline]
    pub fn note_held(&self) {
        if let Some(appender) = &self.appender {
            appender.group_commit.note_held();
        }
    }

    /// Returns whether new writes must wait for the AOF. If that is failing, they are refused
    /// instead.
    #[inline]
    pub fn delays_writes(&self) -> bool {
        let Some(appender) = &self.appender else { return false };
        appender.is_far_behind() && !appender.is_failing()
    }

    /// Returns whether the wait of a reply for offset `held` has ended, an awaited fsync has
    /// advanced, or the appender has changed.
    #[inline]
    pub fn has_news(&self, held: Option<u64>) -> bool {
        let Some(appender) = &self.appender else { return false };
        held.is_some_and(|offset| appender.stored() >= offset || appender.is_stuck())
            || self.awaited.is_some() && appender.synced() != self.synced_seen
            || self.generation != self.shared.append_only.generation()
    }

    /// Like [`AofProgress::has_news`], for a worker that has announced that it will sleep. If it
    /// waits for the AOF, later progress wakes it.
    pub fn has_news_or_waits(&self, held: Option<u64>, worker: usize) -> bool {
        if let Some(appender) = &self.appender
            && (held.is_some() || self.awaited.is_some() || appender.is_far_behind())
        {
            appender.wait(worker);
        }
        self.has_news(held)
    }

    /// Returns whether an awaited fsync has advanced since the last call.
    pub fn poll_synced(&mut self) -> bool {
        let synced = self.appender.as_ref().and_then(|appender| appender.synced());
        let Some(awaited) = self.awaited else { return false };
        if synced == self.synced_seen {
            return false;
        }
        self.synced_seen = synced;
        if synced >= Some(awaited) {
            self.awaited = None;
        }
        true
    }
}

/// Arranges for WAITAOF clients and the primary to be notified of each AOF fsync, until the
/// current end of the replication log is synced.
pub fn await_sync(cx: &mut impl Context) {
    cx.persistence_mut().aof.awaited = Some(cx.history().log.end());
}

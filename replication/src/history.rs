//! Which replication stream a node's data belongs to, and how exactly.
//!
//! Only a [`History`] changes the node's role, replication IDs and dialect, and starts or stops its
//! log. It keeps one rule: a replication ID and an offset name one state of the data, on every node
//! that has not [diverged](Condition::has_diverged). Partial resynchronizations rely on that.
//!
//! The node uses it from one thread at a time. Each `new` argument is a fresh random ID.

use std::sync::Arc;

use ringfort_core::propagation::dialect::Dialect;
use ringfort_core::propagation::filter_defaults::FilterDefaults;

use crate::identity::{Identity, Replid};
use crate::log::Log;

/// A node's role, and how its data relates to its log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Condition {
    pub is_replica: bool,
    /// The data is a complete copy of a primary's dataset at some point: from a finished sync, from
    /// a file with a replication offset, or from this node's own time as a primary.
    pub is_whole: bool,
    /// The replica has applied some writes of its primary without earlier ones. Such data is
    /// neither served nor saved.
    pub is_inconsistent: bool,
    /// A client has written to this replica. Such writes are in neither the log nor the AOF.
    pub has_local_writes: bool,
    /// The replica has evicted keys since its last full sync.
    pub has_evicted: bool,
}

impl Condition {
    /// Whether the replica has made changes that its log does not describe.
    pub fn has_diverged(self) -> bool {
        self.has_local_writes || self.has_evicted
    }
}

/// The place of a full sync's RDB in its primary's history.
#[derive(Clone, Copy, Debug)]
pub struct SyncPoint {
    pub replid: Replid,
    pub offset: u64,
    /// The data is partial until the log has been applied up to here.
    pub consistent_at: u64,
}

impl SyncPoint {
    /// Whether the RDB omits keys that only the following log restores.
    pub fn is_partial(&self) -> bool {
        self.consistent_at > self.offset
    }
}

/// The dialect and the filter defaults of the log's commands from the offset `since` onwards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogDialect {
    pub dialect: Dialect,
    pub filter_defaults: FilterDefaults,
    pub since: u64,
}

/// What an accepted partial resynchronization has changed. This node's replicas must learn of both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamChanges {
    pub replid: Option<Replid>,
    pub dialect: Option<Dialect>,
}

/// A node's role, replication IDs and dialect, which change together with its log.
#[derive(Debug)]
pub struct History {
    log: Arc<Log>,
    identity: Identity,
    condition: Condition,
    dialect: LogDialect,
}

impl History {
    /// Creates the history of an empty primary.
    pub fn new(new: Replid, log: Arc<Log>) -> History {
        let identity = Identity::new(new);
        History { log, identity, condition: Condition::default(), dialect: LogDialect::default() }
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    pub fn condition(&self) -> Condition {
        self.condition
    }

    pub fn log_dialect(&self) -> LogDialect {
        self.dialect
    }

    /// Sets the dialect of the commands that follow the data of a file.
    pub fn load_dialect(&mut self, dialect: Dialect) {
        self.dialect = LogDialect { dialect, since: 0, ..self.dialect };
    }

    /// Sets the filter defaults of the commands that follow the data of a file or a full sync.
    pub fn load_filter_defaults(&mut self, defaults: FilterDefaults) {
        self.dialect.filter_defaults = defaults;
    }

    /// Adopts the `defaults` of a primary that continues the stream. Returns whether they are new.
    pub fn continue_with_filter_defaults(&mut self, defaults: FilterDefaults) -> bool {
        let are_new = defaults != self.dialect.filter_defaults;
        if are_new {
            self.dialect.filter_defaults = defaults;
            self.dialect.since = self.log.end();
            self.log.annotate_aof(defaults.annotation());
        }
        are_new
    }

    /// Returns to the log's dialect after a file has been loaded without a change of history.
    pub fn restore_dialect(&mut self, dialect: LogDialect) {
        self.dialect = dialect;
    }

    pub fn start_as_replica(&mut self) {
        self.condition.is_replica = true;
    }

    /// Continues from the position that was stored with the data. A primary may have sent its
    /// replicas more of that history than it has stored, so its new writes would reuse their
    /// offsets. It therefore keeps `stored` only as its previous ID.
    pub fn restore(&mut self, stored: Replid, offset: u64) {
        let own = self.identity.replid();
        self.identity.replace(stored);
        if !self.condition.is_replica {
            self.identity.shift(own, offset);
        }
        self.log.start(offset);
        self.mark_whole();
    }

    /// Starts the log. Earlier writes were not logged, so this is a new history.
    pub fn start_log(&mut self, new: Replid) {
        self.identity.replace(new);
        self.log.start(self.log.end());
    }

    /// Frees the log. Later writes do not advance the offset, so the history ends here.
    pub fn stop_log(&mut self, new: Replid) {
        self.identity.replace(new);
        self.log.stop();
    }

    /// Makes a primary a replica, which keeps its ID and log for a partial resynchronization.
    /// Panics on a replica.
    pub fn demote(&mut self, has_keys: bool) {
        assert!(!self.condition.is_replica, "only a primary is demoted");
        self.condition.is_whole |= has_keys;
        self.condition.is_replica = true;
    }

    /// Accepts the data as it is, so that it can be saved before [`History::promote`].
    pub fn begin_promotion(&mut self) {
        self.condition.is_inconsistent = false;
    }

    /// Makes a replica a primary, and returns its [previous ID](Identity::replid2). A replica that
    /// has diverged keeps none, so that other nodes get its data by a full sync. Panics on a
    /// primary.
    pub fn promote(&mut self, new: Replid) -> Option<(Replid, u64)> {
        assert!(self.condition.is_replica, "only a replica is promoted");
        match self.condition.has_diverged() {
            true => self.identity.replace(new),
            false => self.identity.shift(new, self.log.end()),
        }
        self.log.forget_database();
        self.condition.has_local_writes = false;
        self.condition.has_evicted = false;
        self.condition.is_replica = false;
        self.identity.replid2()
    }

    /// Handles `+CONTINUE`, which may name the primary's ID. `dialect` is the primary's, if known.
    pub fn continue_stream(
        &mut self,
        replid: Option<Replid>,
        dialect: Option<Dialect>,
    ) -> StreamChanges {
        let dialect = dialect.filter(|dialect| *dialect != self.dialect.dialect);
        if let Some(dialect) = dialect {
            self.dialect = LogDialect { dialect, since: self.log.end(), ..self.dialect };
            self.log.annotate_aof(dialect.annotation());
        }
        if !self.log.is_active() {
            self.log.start(self.log.end());
        }
        self.mark_whole();
        let replid = replid.filter(|replid| self.identity.adopt(*replid, self.log.end()));
        StreamChanges { replid, dialect }
    }

    /// Records that the data is about to be flushed, to make room for a full sync.
    pub fn begin_replacing(&mut self) {
        self.condition.is_whole = false;
    }

    /// Adopts the position of the RDB that has replaced the data. `is_member` says whether the node
    /// is in a synchronous shard. Only then does it accept no further local writes.
    pub fn install_sync(&mut self, point: SyncPoint, dialect: Dialect, is_member: bool) {
        self.load_dialect(dialect);
        self.identity.replace(point.replid);
        self.log.start(point.offset);
        self.condition.is_whole = !point.is_partial();
        self.condition.is_inconsistent = false;
        self.condition.has_local_writes &= !is_member;
        self.condition.has_evicted = false;
    }

    /// Records that the log has restored the keys that the RDB omitted. Panics if it ends too
    /// early.
    pub fn complete_sync(&mut self, point: SyncPoint) {
        assert!(self.log.end() >= point.consistent_at, "the data is still partial");
        self.mark_whole();
    }

    /// Drops both IDs, so that the next link makes a full sync.
    pub fn require_full_sync(&mut self, new: Replid) {
        self.identity.replace(new);
    }

    /// Records that the data is gone, or matches no offset.
    pub fn lose_data(&mut self, new: Replid) {
        self.require_full_sync(new);
        self.condition.is_whole = false;
    }

    /// Sets [`Condition::is_whole`].
    pub fn mark_whole(&mut self) {
        self.condition.is_whole = true;
    }

    /// Sets [`Condition::is_inconsistent`], so that the data is neither served nor saved.
    pub fn mark_inconsistent(&mut self) {
        self.condition.is_inconsistent = true;
    }

    /// Records a client's write to this replica, after which it has diverged from its primary.
    pub fn note_local_write(&mut self) {
        self.condition.has_local_writes = true;
    }

    /// Records that the data just loaded was saved by a replica that had diverged. A primary drops
    /// the IDs that came with it, as in [`History::promote`].
    pub fn inherit_divergence(&mut self, new: Replid) {
        if self.condition.is_replica {
            self.note_local_write();
        } else {
            self.identity.replace(new);
        }
    }

    /// Records that this replica has evicted a key. Returns whether this is the first eviction
    /// since the last full sync.
    pub fn note_eviction(&mut self) -> bool {
        !std::mem::replace(&mut self.condition.has_evicted, true)
    }
}

#[cfg(test)]
mod tests;

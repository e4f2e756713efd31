//! What an RDB's auxiliary fields say about the commands that follow it: where their stream
//! continues, and how they are evaluated.

use ringfort_core::propagation::dialect::{Dialect, Release};
use ringfort_core::propagation::doubts::Doubts;
use ringfort_core::propagation::filter_defaults::FilterDefaults;
use ringfort_replication::history::History;
use ringfort_replication::identity::Replid;
use ringfort_replication::synchronous::LogSummary;

/// The position in the replication stream that an RDB records.
#[derive(Clone, Debug, Default)]
pub struct StreamPosition {
    /// The replication ID of the stream.
    pub replid: Option<Replid>,
    /// The offset in the stream up to which the RDB has the writes.
    pub offset: Option<u64>,
    /// The database that the stream has selected at that offset.
    pub database: Option<u32>,
    /// The summary of the log up to that offset, which a synchronous member needs.
    pub log_summary: Option<LogSummary>,
    /// Whether the data has changes that the stream up to this position lacks.
    pub has_diverged: bool,
    /// The dialect of the commands that follow, if the RDB is Valkey's or names one.
    pub named_dialect: Option<Dialect>,
    /// The filter defaults of those commands, if the RDB names them.
    pub filter_defaults: Option<FilterDefaults>,
    /// The release of Redis that the RDB names as its writer.
    pub writer: Option<Release>,
    is_aof_base: bool,
}

impl StreamPosition {
    /// Tells `history` how to evaluate the commands that follow the RDB in a file.
    pub(crate) fn describe_to(&self, history: &mut History) {
        let dialect = self.named_dialect.or(self.aof_writer().map(Dialect::of_redis));
        history.load_dialect(dialect.unwrap_or_default());
        history.load_filter_defaults(self.filter_defaults.unwrap_or_default());
    }

    /// Returns the doubts about the commands that follow the RDB in a file.
    pub fn doubts(&self) -> Doubts {
        self.aof_writer().map(Doubts::of_redis_json).unwrap_or_default()
    }

    fn aof_writer(&self) -> Option<Release> {
        // Ringfort's own RDBs name a Redis release too, but are never marked as the base of an AOF.
        if self.is_aof_base { self.writer } else { None }
    }

    pub(super) fn note_writer(&mut self, name: &[u8], value: &[u8]) {
        match name {
            b"valkey-ver" => self.named_dialect = Some(Dialect::Valkey),
            b"redis-ver" => self.writer = Release::parse(value),
            // The second name is that of Redis 6.
            b"aof-base" | b"aof-preamble" => self.is_aof_base = value == b"1",
            _ => {}
        }
    }

    /// Returns whether the RDB has a replication ID and offset, from which replication may resume.
    pub(super) fn is_known(&self) -> bool {
        self.replid.is_some() && self.offset.is_some()
    }
}

//! The reasons why a snapshot, a rewrite or a load fails.

use std::io;
use std::path::{Path, PathBuf};

use ringfort_engine::scripts::SourceError;
use ringfort_replication::append_only::ManifestError;
use ringfort_replication::bulk::BulkError;
use ringfort_replication::rdb::RdbError;
use ringfort_replication::rdb::envelope::EnvelopeError;
use ringfort_resp::log_text;
use ringfort_server::OsError;

/// The reason why a snapshot, a rewrite or a load has failed.
#[derive(Debug, thiserror::Error)]
pub enum PersistenceError {
    #[error(transparent)]
    Os(#[from] OsError),
    #[error("the log that arrived with the snapshot cannot be applied: {0}")]
    BufferedLog(String),
    #[error(transparent)]
    Interleaved(#[from] ringfort_replication::interleaved::StreamError),
    #[error("the file writer thread has stopped")]
    WriterStopped,
    #[error("cancelled; the log says why")]
    Cancelled,
    #[error("the data is being loaded")]
    Loading,
    #[error("another load is in progress")]
    OtherLoad,
    #[error("another snapshot is in progress")]
    OtherSnapshot,
    #[error("the replication log has ended")]
    LogEnded,

    #[error(transparent)]
    Rdb(#[from] RdbError),
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    /// The framing of a full sync's RDB is invalid.
    #[error(transparent)]
    Payload(#[from] BulkError),
    #[error("the full sync has stalled before its announced length, which may be damaged")]
    StalledSync,
    #[error("the data uses database {database}, but this node has only {databases} databases")]
    MissingDatabase { database: u32, databases: usize },
    #[error("a later release has written it, with the dialect '{0}'. Upgrade this node")]
    UnknownDialect(String),
    #[error("the data contains a duplicate key")]
    DuplicateKey,
    #[error("cannot load a function library: {0}")]
    Library(SourceError),
    /// Two loaded libraries or functions have the same name.
    #[error(transparent)]
    LibraryConflict(SourceError),
    #[error("the indexes cannot be loaded, probably because a newer server defined them: {}", .0.0)]
    Indexes(ringfort_resp::error::Error),

    #[error("{0}")]
    Manifest(ManifestError),
    /// The AOF directory does not match its manifest, in the words of `ringfort check`.
    #[error("{0}")]
    Layout(String),
    #[error("{} at offset {offset}: {reason}. {advice}", log_text::AOF_DAMAGED)]
    DamagedAof { offset: u64, reason: String, advice: &'static str },
    #[error(
        "{} {name}: its last {bytes} bytes are an incomplete command. Set 'aof-load-truncated' \
         to yes to start without them",
        log_text::AOF_TRUNCATED
    )]
    TruncatedAof { name: String, bytes: u64 },
    #[error("cannot truncate the AOF: {0}")]
    Truncating(OsError),
    #[error("cannot move the single-file AOF {name}: {error}")]
    MovingLegacyAof { name: String, error: io::Error },
    #[error("the append-only file, which cannot be written: {0}")]
    UnwritableAof(Box<PersistenceError>),

    #[error("{}: {error}", path.display())]
    InFile { path: PathBuf, error: Box<PersistenceError> },
}

impl From<io::Error> for PersistenceError {
    fn from(error: io::Error) -> Self {
        PersistenceError::Os(error.into())
    }
}

impl PersistenceError {
    /// Wraps `error` so that its message starts with `path`.
    pub fn in_file(path: &Path, error: impl Into<PersistenceError>) -> Self {
        PersistenceError::InFile { path: path.to_owned(), error: Box::new(error.into()) }
    }

    /// Returns whether the data itself seems unsupported, so that loading it again would fail too.
    pub fn may_be_permanent(&self) -> bool {
        match self {
            PersistenceError::Rdb(error) => error.may_be_permanent(),
            PersistenceError::MissingDatabase { .. }
            | PersistenceError::UnknownDialect(_)
            | PersistenceError::Library(_)
            | PersistenceError::Indexes(_) => true,
            _ => false,
        }
    }
}

//! The state machines of snapshots: who may take one ([`Schedule`]), when the RDB file is saved
//! ([`Saves`]), and how the workers' chunks become one RDB ([`Merger`]).

mod merger;
mod saves;
mod schedule;

pub use merger::{Chunk, Merger, MergerAction, SinkKind, SnapshotOutput};
pub use saves::{SavePoint, SaveReport, Saves};
pub use schedule::{Owner, Schedule};

/// How long a stalled or disconnected replica may delay other users of snapshots.
pub const PATIENCE_MS: u64 = 5000;

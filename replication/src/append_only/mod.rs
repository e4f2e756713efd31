//! The append-only file (AOF) format, without IO: the list of files ([`manifest`]), filtering the
//! replication log for them ([`filter`]), parsing them ([`scan`]), and converting a snapshot to
//! commands ([`rdb_to_commands`]). [`damage`] diagnoses a file that cannot be parsed to its end.
//! A synchronous member adds [`checkpoints`] with its position, and a replica of Redis 6 converts
//! [`relative_ttls`].
//! [`writer`] and [`rewrites`] are the state machines that write it.

mod annotations;
pub mod checkpoints;
pub mod damage;
pub mod filter;
pub mod manifest;
pub mod rdb_to_commands;
pub mod relative_ttls;
pub mod rewrites;
pub mod scan;
pub mod writer;

pub use filter::AofFilter;
pub use manifest::{AofFileKind, Manifest, ManifestEntry, ManifestError};
pub use rdb_to_commands::RdbToCommands;
pub use scan::{AofPosition, AofSyntaxError, ScannedBytes, Scanner};

//! `ringfort backup` and `ringfort restore`.
//!
//! A backup is a directory with one RDB file per shard and a manifest, or a single RDB file.

mod loader;
mod manifest;
mod rdb;
mod restore;
mod snapshot;
mod source;
mod take;

pub use manifest::{Manifest, Shard};
pub use rdb::decode_context;
pub use restore::{RestoreArguments, restore};
pub use take::{BackupArguments, take};

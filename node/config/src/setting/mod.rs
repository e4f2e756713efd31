//! The value types of directives, each with its parsing and formatting.

mod bind;
mod choice;
mod client_memory;
mod directory;
mod host_names;
mod keyspace_events;
mod max_memory;
mod number;
mod oom_score_adj;
mod output_limits;
mod percentiles;
mod redis_version;
mod replica_of;
mod save_points;
mod series;
mod shutdown_on;
mod slot_metrics;
mod text;

pub use bind::Bind;
pub use choice::*;
pub use client_memory::ClientMemory;
pub use directory::Directory;
pub use host_names::HostNames;
pub use max_memory::MaxMemory;
pub use number::parse_memory;
pub use oom_score_adj::OomScoreAdjValues;
pub use output_limits::{OutputLimit, OutputLimits};
pub use percentiles::Percentiles;
pub use redis_version::RedisVersion;
pub use replica_of::ReplicaOf;
pub use save_points::SavePoints;
pub use series::{ChunkSize, ValueDifference};
pub use shutdown_on::{NO_SHUTDOWN, ShutdownOn};
pub use slot_metrics::SlotMetrics;
pub(super) use text::check;
pub use text::{Secret, Text};

/// Parses an integer like C's `strtoll` on a whole word: a sign and leading zeros are allowed.
fn loose_integer(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

//! Starts the nodes of the steady state, and reads their counters.

use crate::client::{Client, Reply, ask, info_field};
use crate::compare::Setup;
use crate::error::Failure;
use crate::server::Server;

pub const WORKERS: usize = 2;

/// The values of `io-backend`.
pub const BACKENDS: [&str; 2] = ["io_uring", "epoll"];

/// Starts a node with the extra `options`, which are split at whitespace.
pub fn start_node(setup: &Setup, backend: &str, options: &str) -> Result<Server, Failure> {
    let mut words = vec!["--io-backend", backend];
    words.extend(options.split_whitespace());
    setup.start_on(&setup.programs[0], &setup.both_cpus(), WORKERS, &words)
}

/// Returns the options for a tier in the node's own directory.
pub fn tier_options(memory_mib: u64, tier_mib: u64) -> String {
    format!("--maxmemory {memory_mib}mb --tier-dir . --tier-size {tier_mib}mb")
}

pub fn key_count(client: &mut Client) -> Result<u64, Failure> {
    match ask(client, &["DBSIZE"])? {
        Reply::Integer(keys) => Ok(keys as u64),
        other => Err(Failure::Setup(format!("DBSIZE returned {other:?}"))),
    }
}

/// A node's counters at one moment.
pub struct TierCounters {
    pub cold_keys: u64,
    /// The disk reads that commands have caused.
    pub value_reads: u64,
    pub collected_segments: u64,
    pub written_bytes: u64,
    pub live_bytes: u64,
    pub evicted_keys: u64,
}

impl TierCounters {
    pub fn read(client: &mut Client) -> Result<TierCounters, Failure> {
        let tier = client.info("tier")?;
        let stats = client.info("stats")?;
        let reads = number(&tier, "tier_reads")?;
        let collected_segments = number(&tier, "tier_collected_segments")?;
        Ok(TierCounters {
            cold_keys: number(&tier, "tier_keys")?,
            // `tier_reads` includes one read for each segment that the collector has emptied.
            value_reads: reads.saturating_sub(collected_segments),
            collected_segments,
            written_bytes: number(&tier, "tier_written_bytes")?,
            live_bytes: number(&tier, "tier_live_bytes")?,
            evicted_keys: number(&stats, "evicted_keys")?,
        })
    }
}

fn number(info: &str, field: &str) -> Result<u64, Failure> {
    let number = info_field(info, field).and_then(|text| text.parse().ok());
    number.ok_or_else(|| Failure::Setup(format!("INFO lacks {field}")))
}

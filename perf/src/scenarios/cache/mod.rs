//! Ringfort as a cache: its hit rate, its bytes per key, and its resident memory under `maxmemory`.
//!
//! None of these figures depends on CPU time, so the servers and the load share both CPUs.

mod bytes_per_item;
mod bytes_per_key;
mod connection;
mod hit_rate;
mod rss;
pub(super) mod zipf;

use crate::client::info_field;
use crate::compare::{Round, Scenario, Setup};
use crate::error::Failure;
use crate::server::{Program, Server};

const MB: u64 = 1 << 20;

/// Caching: hit rate, bytes per key and RSS under maxmemory.
#[derive(clap::Args)]
pub struct Cache {}

impl Scenario for Cache {
    const NAME: &str = "cache";
    const TITLE: &str = "Cache";
    const ROUNDS: (usize, usize) = (1, 1);
    /// The minimum duration in seconds of a hit rate measurement, for a full run and a `--quick`
    /// run. It must span several ticks of an LRU clock.
    const SECONDS: (f64, f64) = (15.0, 8.0);
    const PARTS: &[&str] = &["hit-rate", "bytes-per-key", "bytes-per-item", "rss"];
    const PINS_LOAD: bool = false;

    fn method(&self, setup: &Setup) -> String {
        format!(
            "Every case starts new servers. Keys have {} bytes. 1 MB is 1,048,576 bytes.\n\n\
             - {}\n- {}\n- {}\n- {}",
            connection::KEY_BYTES,
            hit_rate::method(),
            bytes_per_key::METHOD,
            bytes_per_item::METHOD,
            rss::method(setup),
        )
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        let runs = [hit_rate::run, bytes_per_key::run, bytes_per_item::run, rss::run];
        for (part, run) in Self::PARTS.iter().zip(runs) {
            if setup.includes(part) {
                run(setup, round);
            }
        }
        Ok(())
    }
}

fn start_cache(
    setup: &Setup,
    program: &Program,
    workers: usize,
    megabytes: u64,
    policy: &str,
) -> Result<Server, Failure> {
    let options = ["--maxmemory", &format!("{megabytes}mb"), "--maxmemory-policy", policy];
    setup.start_on(program, &setup.both_cpus(), workers, &options)
}

/// Fails unless the server has evicted keys: a cache that never filled up proves nothing.
fn expect_evictions(server: &Server) -> Result<(), Failure> {
    match info_field(&server.client()?.info("stats")?, "evicted_keys") {
        None | Some("0") => Err(Failure::server(&server.name, "the cache did not fill up")),
        Some(_) => Ok(()),
    }
}

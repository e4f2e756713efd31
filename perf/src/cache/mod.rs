//! Ringfort as a cache: its hit rate, its bytes per key, and its resident memory under `maxmemory`.
//!
//! None of these figures depends on CPU time, so the servers and the load share both CPUs.

mod connection;
mod hit_rate;
mod ladder;
pub mod report;
mod resident;
mod zipf;

use clap::ValueEnum;

use crate::client::info_field;
use crate::error::Failure;
use crate::figures::{Measured, OURS};
use crate::record::Record;
use crate::server::{Program, Server};

const MB: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Part {
    /// Hit rate at equal maxmemory, compared with Valkey.
    HitRate,
    /// Bytes per key by value size, compared with all peers.
    BytesPerKey,
    /// Peak RSS of a full cache, and RSS after value sizes shift.
    Rss,
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub parts: Vec<Part>,
    pub rounds: usize,
    /// Fewer cases and less data.
    pub quick: bool,
    pub cpus: [usize; 2],
    pub ringfort_arguments: Vec<String>,
}

/// A peer's figures have `workers: 1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Figure {
    /// Percent of the GETs after the warm-up.
    HitRate {
        case: hit_rate::Case,
        workers: usize,
    },
    /// Keys in the cache at the end of the case.
    CachedKeys {
        case: hit_rate::Case,
        workers: usize,
    },
    /// GETs per second that every server of the case received.
    RequestRate(hit_rate::Case),
    BytesPerKey {
        value_bytes: usize,
    },
    PeakMegabytes {
        value_bytes: usize,
        workers: usize,
    },
    /// Peak RSS divided by `maxmemory` while value sizes shift.
    ShiftPeak {
        workers: usize,
    },
    /// Seconds from the last write until RSS has recovered; infinite if it did not.
    ShiftRecovery {
        workers: usize,
    },
}

pub type Results = Record<Plan, (Figure, f64)>;

pub fn run(plan: &Plan, subject: &Program, peers: &[Program]) -> Result<Results, Failure> {
    let programs: Vec<&Program> = std::iter::once(subject).chain(peers).collect();
    let mut results = Results::new(plan);
    for program in &programs {
        results.introduce(&plan.start(program, 1, &[])?);
    }
    for round in 0..plan.rounds {
        let mut note = |server, measured: Measured<Figure>| match measured {
            Ok(values) => values.into_iter().for_each(|it| results.note(server, round, Ok(it))),
            Err(failure) => results.note(server, round, Err(failure)),
        };
        for part in &plan.parts {
            match part {
                Part::HitRate => hit_rate::run(plan, &programs, &mut note),
                Part::BytesPerKey => ladder::run(plan, &programs, &mut note),
                Part::Rss => resident::run(plan, subject, &mut |measured| note(OURS, measured)),
            }
        }
    }
    Ok(results)
}

impl Plan {
    fn start(
        &self,
        program: &Program,
        workers: usize,
        options: &[&str],
    ) -> Result<Server, Failure> {
        let workers = workers.to_string();
        let mut arguments = options.to_vec();
        if program.is_ringfort {
            arguments.extend(["--shards", &workers]);
            arguments.extend(self.ringfort_arguments.iter().map(String::as_str));
        }
        Server::start(program, &self.cpus, &arguments)
    }

    fn start_cache(
        &self,
        program: &Program,
        workers: usize,
        megabytes: u64,
        policy: &str,
    ) -> Result<Server, Failure> {
        let limit = format!("{megabytes}mb");
        self.start(program, workers, &["--maxmemory", &limit, "--maxmemory-policy", policy])
    }
}

/// Fails unless the server has evicted keys: a cache that never filled up proves nothing.
fn expect_evictions(server: &Server) -> Result<(), Failure> {
    match info_field(&server.client()?.info("stats")?, "evicted_keys") {
        None | Some("0") => Err(Failure::server(&server.name, "the cache did not fill up")),
        Some(_) => Ok(()),
    }
}

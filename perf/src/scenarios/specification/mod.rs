//! Redis's own benchmarks: the memtier_benchmark workloads of the Python package
//! `redis-benchmarks-specification`, shortened and scaled down for one machine.

mod arguments;
mod exclusions;
mod load;
mod suite;

use std::path::PathBuf;

use self::load::LoadedServer;
use self::suite::{BYTES_MAX, KEYS_MAX, Suite, Workload};
use super::ranked::{SECTION, Variants, select_by_name};
use crate::compare::{Figure, Report, Round, Scenario, Setup};
use crate::error::Failure;
use crate::machine::{self, tool_version};
use crate::server::find_on_path;
use crate::tools::Tool;

/// Enough for the workloads with the most connections.
const OPEN_FILES: u64 = 16_384;

/// Redis's benchmark specification: CPU per command in about 400 workloads of memtier_benchmark.
///
/// --only selects the workloads whose name contains one of its parts. "=NAME" selects one.
#[derive(clap::Args)]
pub struct Specification {
    /// The package's directory of YAML files.
    #[arg(long, value_name = "DIRECTORY", default_value = DEFAULT_SUITE)]
    suite: PathBuf,
    #[command(flatten)]
    variants: Variants,
}

/// Where `make compare` installs it.
const DEFAULT_SUITE: &str = "perf/out/python/redis_benchmarks_specification/test-suites";

impl Scenario for Specification {
    const NAME: &str = "specification";
    const TITLE: &str = "Redis's benchmark specification";
    const ROUNDS: (usize, usize) = (1, 1);
    const SECONDS: (f64, f64) = (0.25, 0.15);
    const PARTS: &[&str] = &[];

    fn method(&self, setup: &Setup) -> String {
        format!(
            "The workloads are those of the Python package redis-benchmarks-specification. Servers run on \
             CPU {}. {} runs on CPU {}, which Ringfort on two workers also uses, and is stopped after \
             {} s. The figure is the server's CPU time for the whole run, including the connections' \
             set-up, divided by the commands that it has counted, including those of scripts. With one \
             connection, the figure is the elapsed time instead, because Ringfort then spins. A peer \
             that replies with errors has no figure. The better peer is the one with the lower median.\n\n\
             A data set with more than {KEYS_MAX} keys or elements, or {} MB of values, is scaled down to \
             that, along with the range of the load's keys and `maxmemory`.",
            setup.server_cpu,
            tool_version(Tool::Memtier.name(), "--version"),
            setup.load_cpu,
            setup.seconds,
            BYTES_MAX / 1_000_000,
        )
    }

    fn prepare(&self, setup: &Setup) -> Result<Vec<String>, Failure> {
        if find_on_path(Tool::Memtier.name()).is_none() {
            return Err(Failure::Setup("memtier_benchmark is not on PATH".into()));
        }
        self.workloads(setup)?;
        machine::raise_open_files(OPEN_FILES);
        self.variants.labels(setup)
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        let contenders = self.variants.contenders(setup);
        let mut servers: Vec<Option<LoadedServer>> = contenders.iter().map(|_| None).collect();
        for workload in self.workloads(setup)? {
            round.interleave_columns(SECTION, contenders.len(), |column| {
                let contender = &contenders[column];
                let named = |failure| Failure::Setup(format!("{}: {failure}", workload.name));
                let kept = servers[column].take().filter(|server| server.has(&workload.data));
                let start = || LoadedServer::start(setup, contender, &workload.data);
                let measured = kept.map_or_else(start, Ok).and_then(|mut server| {
                    let us = server.measure(setup, &workload.load)?;
                    servers[column] = Some(server);
                    Ok(us)
                });
                match measured {
                    Ok(us) => Ok(vec![Figure::cost(&workload.name, 3, us)]),
                    // Each peer lacks some of the other's commands and directives.
                    Err(Failure::Server { .. }) if !contender.program.is_ringfort => Ok(Vec::new()),
                    Err(failure) => Err(named(failure)),
                }
            });
        }
        Ok(())
    }

    fn tables(&self, report: &Report) -> Option<String> {
        let ranking = self.variants.ranking(report, |_| None).markdown();
        let left_out = Suite::read(&self.suite).ok()?.left_out_markdown();
        Some(format!("{ranking}\n\n{left_out}"))
    }

    fn chart(&self, report: &Report) -> Option<String> {
        self.variants.ranking(report, |_| None).svg()
    }
}

impl Specification {
    fn workloads(&self, setup: &Setup) -> Result<Vec<Workload>, Failure> {
        select_by_name(setup, Suite::read(&self.suite)?.workloads, |workload| &workload.name)
    }
}

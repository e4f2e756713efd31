//! The comparison harness: one [`Scenario`] trait, common arguments, runner and report.
//!
//! A comparison consists of rounds. In each round the scenario takes every measurement from every
//! server, one server after the other, and the order rotates with each round. Drift in the
//! machine's speed therefore affects all servers alike, and ratios are computed within a round.
//! A failed measurement is listed in the report, and the run continues.

pub mod chart;
mod report;
mod runner;
mod setup;
mod spread;

use std::fs;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};

pub use self::report::Report;
pub use self::runner::{Figure, Measurement, Round};
pub use self::setup::{Setup, SubjectArgs};
pub use self::spread::Spread;
use crate::error::Failure;
use crate::machine::{self, Machine};
use crate::server::Program;

/// The directory with the current result of each benchmark scenario. It is under version control.
const RESULTS_DIRECTORY: &str = "perf/results";
/// The directory for intermediate files and the results of non-standard benchmark runs. Git ignores
/// it.
pub const SCRATCH_DIRECTORY: &str = "perf/out";

/// Command-line options that do not change a benchmark's workload. With any other option, a run is
/// partial and does not replace the recorded results.
const NEUTRAL_OPTIONS: &[&str] = &[
    "ringfort",
    "server_cpu",
    "load_cpu",
    "peers",
    "only_named_peers",
    "nutcracker",
    "responder",
    "rounds",
];
/// A benchmark run with fewer rounds is partial and does not replace the recorded results, unless
/// the scenario itself has fewer.
const FULL_ROUNDS_MIN: usize = 3;

/// One benchmark that `compare` can run. The implementing struct holds the scenario's own
/// command-line options, and its doc comment is the help text. Constants that are pairs hold the
/// defaults for a full run and a `--quick` run.
pub trait Scenario: Args {
    /// Names the scenario on the command line, and its result files.
    const NAME: &str;
    const TITLE: &str;
    const ROUNDS: (usize, usize);
    /// The default duration of one benchmark measurement in seconds, for a full run and a `--quick`
    /// run.
    const SECONDS: (f64, f64);
    /// The parts of this benchmark scenario that `--only` can select. If empty, the scenario
    /// validates that option itself.
    const PARTS: &[&str];
    const BASELINE: Baseline = Baseline::Peers;
    /// Whether the benchmark process, which generates the load, is pinned to the CPU reserved for
    /// load generation.
    const PINS_LOAD: bool = true;

    /// Describes the benchmark's method in Markdown, for the head of the report.
    fn method(&self, setup: &Setup) -> String;

    /// Checks a benchmark's preconditions and returns one report column label per server under
    /// comparison.
    fn prepare(&self, setup: &Setup) -> Result<Vec<String>, Failure> {
        setup.check_servers()
    }

    /// Takes the measurements of one benchmark round from every server, and records them in
    /// `round`. An error aborts the whole comparison.
    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure>;

    /// Renders the figures in Markdown, if the scenario replaces the report's default tables.
    fn tables(&self, _report: &Report) -> Option<String> {
        None
    }

    /// Draws an SVG chart for the report, if the scenario has one.
    fn chart(&self, _report: &Report) -> Option<String> {
        None
    }
}

/// What a benchmark compares Ringfort with: Redis and Valkey, another program, or its own first
/// configuration.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Baseline {
    /// Ringfort is benchmarked against the Redis and Valkey servers from `--peer`, `PEERS` and
    /// `PATH`.
    Peers,
    /// Ringfort is benchmarked against another program, which the scenario starts itself.
    OtherProgram,
    /// Ringfort is benchmarked against itself: each report column is a configuration, and the first
    /// one is the baseline.
    FirstColumn,
}

#[derive(Args)]
#[command(next_help_heading = "Common options")]
struct CommonArgs {
    #[command(flatten)]
    subject: SubjectArgs,
    /// Add a peer; --port and other options are appended to COMMAND. Can be repeated. The PEERS
    /// environment variable takes a semicolon-separated list.
    #[arg(long = "peer", value_name = "NAME=COMMAND", value_parser = Program::parse_peer)]
    peers: Vec<Program>,
    /// Ignore redis-server and valkey-server on PATH.
    #[arg(long)]
    only_named_peers: bool,
    /// Measure the peers without Ringfort.
    #[arg(long)]
    only_peers: bool,
    /// Use fewer rounds, shorter measurements and less data.
    #[arg(long)]
    quick: bool,
    /// Number of rounds.
    #[arg(long)]
    rounds: Option<usize>,
    /// Approximate duration of one measurement.
    #[arg(long)]
    seconds: Option<f64>,
    /// Measure only these parts of the scenario.
    #[arg(long, value_name = "PARTS")]
    only: Vec<String>,
    /// Output directory [default: perf/results for a full run, otherwise perf/out].
    #[arg(long, value_name = "DIRECTORY")]
    out: Option<PathBuf>,
}

/// Builds the command-line subcommand for the benchmark scenario `S`, with its own options and the
/// common ones.
pub fn command<S: Scenario>() -> Command {
    let command = CommonArgs::augment_args(Command::new(S::NAME)).next_help_heading(None);
    let parts = (!S::PARTS.is_empty()).then(|| format!("Parts: {}", S::PARTS.join(", ")));
    S::augment_args(command).after_help(parts.unwrap_or_default())
}

/// Runs all rounds of the benchmark scenario `S` with the options in `matches`, prints its report
/// and writes the report files. Fails afterwards if any measurement failed.
pub fn run<S: Scenario>(matches: &ArgMatches) -> Result<(), Failure> {
    let common = CommonArgs::from_arg_matches(matches).unwrap_or_else(|error| error.exit());
    let scenario = S::from_arg_matches(matches).unwrap_or_else(|error| error.exit());
    let setup = Setup::new::<S>(&common)?;
    // Pinning would change the CPU count in the description.
    let machine = Machine::describe();
    if S::PINS_LOAD {
        machine::pin_to(&[setup.load_cpu])?;
    }
    let mut report = Report {
        title: format!("{}, {}", S::TITLE, machine::today()),
        machine: machine.to_string(),
        rounds: setup.rounds,
        columns: scenario.prepare(&setup)?,
        method: scenario.method(&setup),
        baseline: (!common.only_peers).then_some(S::BASELINE),
        ..Report::default()
    };
    for index in 0..setup.rounds {
        scenario.run_round(&setup, &mut Round::new(index, &setup.programs, &mut report))?;
    }
    report.commands = setup.commands();
    report.tables = scenario.tables(&report);

    let is_full = has_full_workload::<S>(matches, setup.rounds)
        && report.columns.len() > 1
        && report.failures.is_empty();
    let default = if is_full { RESULTS_DIRECTORY } else { SCRATCH_DIRECTORY };
    let directory = common.out.unwrap_or_else(|| default.into());
    write_files(&report, scenario.chart(&report), &directory, S::NAME)?;
    match report.failures.len() {
        0 => Ok(()),
        count => Err(Failure::Setup(format!("{count} of the measurements failed; see the report"))),
    }
}

/// Returns whether the command line runs the benchmark scenario `S` in full: with enough `rounds`,
/// and without any option that changes the workload. Only such a run replaces the recorded results.
fn has_full_workload<S: Scenario>(matches: &ArgMatches, rounds: usize) -> bool {
    let is_given = |id: &str| matches.value_source(id) == Some(ValueSource::CommandLine);
    let command = command::<S>();
    let mut ids = command.get_arguments().map(|argument| argument.get_id().as_str());
    rounds >= S::ROUNDS.0.min(FULL_ROUNDS_MIN)
        && ids.all(|id| NEUTRAL_OPTIONS.contains(&id) || !is_given(id))
}

fn write_files(
    report: &Report,
    chart: Option<String>,
    directory: &Path,
    name: &str,
) -> Result<(), Failure> {
    let page = report.markdown(chart.as_ref().map(|_| format!("{name}.svg")).as_deref());
    println!("{page}");
    fs::create_dir_all(directory).map_err(Failure::path("creating", directory))?;
    for (extension, text) in [("md", Some(page)), ("csv", Some(report.csv())), ("svg", chart)] {
        let Some(text) = text else { continue };
        let path = directory.join(name).with_extension(extension);
        fs::write(&path, text).map_err(Failure::path("writing", &path))?;
        eprintln!("wrote {}", path.display());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenarios::Basic;

    fn parse(options: &[&str]) -> ArgMatches {
        command::<Basic>().try_get_matches_from([&["basic"], options].concat()).unwrap()
    }

    #[test]
    fn only_the_standard_workload_replaces_the_recorded_result() {
        let is_full = |options, rounds| has_full_workload::<Basic>(&parse(options), rounds);
        assert!(is_full(&[], 5));
        assert!(is_full(&["--peer", "v=x", "--only-named-peers", "--rounds", "3"], 3));
        assert!(!is_full(&["--rounds", "2"], 2));
        assert!(!is_full(&["--quick"], 5));
        assert!(!is_full(&["--only", "load"], 5));
        assert!(!is_full(&["--pipelines", "16"], 5));
        assert!(!is_full(&["--ringfort-args", "--io-spin-us 0"], 5));
    }

    #[test]
    fn server_options_may_start_with_hyphens() {
        let matches = parse(&["--ringfort-args", "--io-spin-us 0", "--peer", "v=taskset valkey"]);
        let common = CommonArgs::from_arg_matches(&matches).unwrap();
        assert_eq!(common.subject.ringfort_options(), ["--io-spin-us", "0"]);
        assert_eq!(common.peers[0].command, ["taskset", "valkey"]);
    }
}

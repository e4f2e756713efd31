//! `ringfort-perf` benchmarks whole nodes and compares them with Redis and Valkey (the "peers").
//!
//! It treats every server as a process that listens on a port. Start reading at `compare/mod.rs`;
//! the individual benchmarks are in `scenarios/`.

#![forbid(unsafe_code)]

mod background;
mod client;
mod compare;
mod error;
mod etcd;
mod flamegraph;
mod generator;
mod inlined;
mod keys;
mod latency;
mod machine;
mod plain_server;
mod probe;
mod process;
mod replication;
mod replies;
mod scenarios;
mod server;
mod tools;
mod wait;

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Command, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::error::Failure;
use crate::tools::Load;

/// Benchmark, compare and profile whole nodes.
#[derive(Parser)]
#[command(version)]
struct Cli {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Run a scenario (default: basic) against Ringfort and its peers, and write a report.
    Compare,
    /// Send a closed-loop pipelined load to a running server on this machine.
    Load(LoadArgs),
    /// Profile a node under load and draw a flame graph.
    Flamegraph(flamegraph::FlamegraphArgs),
}

#[derive(Args)]
struct LoadArgs {
    #[command(flatten)]
    load: Load,
    /// Duration of the measurement.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Port of the server.
    #[arg(long, default_value_t = 6379)]
    port: u16,
    /// Set all keys first.
    #[arg(long)]
    fill: bool,
    /// Process ID of the server, to report its CPU time per request.
    #[arg(long)]
    pid: Option<u32>,
    /// Pin the load generator to this CPU.
    #[arg(long)]
    cpu: Option<usize>,
}

fn main() -> ExitCode {
    let matches = command().get_matches_from(with_scenario(std::env::args_os().collect()));
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let result = match cli.action {
        Action::Compare => scenarios::run(matches.subcommand().expect("clap requires one").1),
        Action::Load(args) => load(&args),
        Action::Flamegraph(args) => flamegraph::run(args),
    };
    if let Err(failure) = result {
        eprintln!("ringfort-perf: {failure}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn command() -> Command {
    Cli::command().mut_subcommand("compare", |compare| {
        compare.subcommand_required(true).subcommands(scenarios::commands())
    })
}

/// Returns the command-line `args` with the benchmark scenario as its own argument: `compare-NAME`
/// becomes `compare NAME`, and a `compare` that names no scenario gets the default one.
fn with_scenario(mut args: Vec<OsString>) -> Vec<OsString> {
    let arg = |index: usize| args.get(index).and_then(|arg| arg.to_str()).unwrap_or_default();
    let is_named = !arg(2).is_empty() && !arg(2).starts_with('-');
    let scenario = match arg(1).strip_prefix("compare-") {
        Some(name) => name.to_owned(),
        None if arg(1) == "compare" && !is_named && !["-h", "--help"].contains(&arg(2)) => {
            scenarios::DEFAULT.to_owned()
        }
        None => return args,
    };
    args.splice(1..2, ["compare".into(), scenario.into()]);
    args
}

fn load(args: &LoadArgs) -> Result<(), Failure> {
    if let Some(cpu) = args.cpu {
        machine::pin_to(&[cpu])?;
    }
    let load = args.load.clamped();
    if args.fill {
        let mut client = client::Client::connect(args.port)
            .map_err(Failure::io(format!("connecting to port {}", args.port)))?;
        keys::fill(&mut client, keys::KeyShape::Benchmark, load.keys, load.value_bytes)?;
    }
    let window = Duration::from_secs_f64(args.seconds);
    let result = generator::run(&load, args.port, args.pid, window / 8, window)?;
    let cpu = result.cpu_us_per_request.map(|cpu| format!(", {cpu:.3} µs of server CPU each"));
    println!(
        "{} requests, {:.0} per second{}",
        result.requests,
        result.requests_per_second,
        cpu.unwrap_or_default()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_definition_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn scenario_is_selected_by_name_suffix_alias_or_default() {
        for (line, expected) in [
            ("compare", "basic"),
            ("compare --quick --only load,shards --pipelines 16 --no-own-load", "basic"),
            ("compare sync --only-peers --mebibytes 10", "sync"),
            ("compare-types --only ZADD --pipeline 1", "types"),
            ("compare-cluster --cluster-node-timeout 500 --seconds 1", "cluster"),
            ("compare-proxy --nutcracker x", "proxy"),
            ("compare-cores --rounds 1", "workers"),
        ] {
            let args = format!("ringfort-perf {line}").split(' ').map(OsString::from).collect();
            let matches = command().try_get_matches_from(with_scenario(args)).unwrap();
            assert_eq!(matches.subcommand().unwrap().1.subcommand_name(), Some(expected));
        }
    }
}

//! The resolved settings of a comparison, and starting servers with them.

use std::env;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use clap::Args;

use super::{Baseline, CommonArgs, Scenario};
use crate::error::Failure;
use crate::machine;
use crate::server::{Program, Server, find_peers};

/// Selects the server under test and the CPUs.
#[derive(Args)]
pub struct SubjectArgs {
    /// The server under test [default: the ringfort binary next to this program].
    #[arg(long, value_name = "PATH")]
    ringfort: Option<PathBuf>,
    /// Extra options for Ringfort, split at whitespace.
    #[arg(long, value_name = "OPTIONS", allow_hyphen_values = true)]
    ringfort_args: Option<String>,
    /// CPU for the server [default: the first allowed CPU].
    #[arg(long)]
    server_cpu: Option<usize>,
    /// CPU for the load generator [default: the second allowed CPU].
    #[arg(long)]
    load_cpu: Option<usize>,
}

impl SubjectArgs {
    pub fn program(&self) -> Result<Program, Failure> {
        let sibling = || env::current_exe().unwrap_or_default().with_file_name("ringfort");
        Program::ringfort(&self.ringfort.clone().unwrap_or_else(sibling))
    }

    pub fn ringfort_options(&self) -> Vec<String> {
        self.ringfort_args.iter().flat_map(|text| text.split_whitespace()).map(Into::into).collect()
    }

    /// Returns the numbers of the CPUs for the server and for the load generator, in that order.
    /// Fails unless they differ.
    pub fn cpus(&self) -> Result<(usize, usize), Failure> {
        let allowed = machine::allowed_cpus()?;
        let server = self.server_cpu.or(allowed.first().copied());
        let load = self.load_cpu.or_else(|| allowed.into_iter().find(|cpu| Some(*cpu) != server));
        server.zip(load).filter(|(server, load)| server != load).ok_or_else(|| {
            Failure::Setup("two CPUs are required: one for the server, one for the load".into())
        })
    }
}

/// The settings that all benchmark scenarios share. It also logs the commands that were run, for
/// the report.
pub struct Setup {
    /// The servers to benchmark: Ringfort (unless `--only-peers` is given), followed by those it is
    /// compared with.
    pub programs: Vec<Program>,
    /// Whether the first of `programs` is the server under test.
    pub has_subject: bool,
    pub rounds: usize,
    /// The duration of one benchmark measurement, in seconds.
    pub seconds: f64,
    pub server_cpu: usize,
    pub load_cpu: usize,
    /// The parts of the benchmark scenario that `--only` selects. Empty means all.
    pub only: Vec<String>,
    quick: bool,
    ringfort_options: Vec<String>,
    commands: Mutex<Vec<String>>,
}

impl Setup {
    pub(super) fn new<S: Scenario>(args: &CommonArgs) -> Result<Setup, Failure> {
        let (server_cpu, load_cpu) = args.subject.cpus()?;
        let (rounds, seconds) =
            if args.quick { (S::ROUNDS.1, S::SECONDS.1) } else { (S::ROUNDS.0, S::SECONDS.0) };
        let seconds = args.seconds.unwrap_or(seconds);
        if !(seconds > 0.0 && seconds.is_finite()) {
            return Err(Failure::Setup("--seconds must be a positive number".into()));
        }
        let mut programs = Vec::new();
        if !args.only_peers {
            programs.push(args.subject.program()?);
        }
        if S::BASELINE == Baseline::Peers {
            let mut named = args.peers.clone();
            let list = env::var("PEERS").unwrap_or_default();
            for peer in list.split(';').filter(|peer| !peer.trim().is_empty()) {
                named.push(Program::parse_peer(peer).map_err(Failure::Setup)?);
            }
            programs.extend(if args.only_named_peers { named } else { find_peers(&named) });
        }
        if programs.is_empty() {
            return Err(Failure::Setup("--only-peers leaves no server to measure".into()));
        }
        Ok(Setup {
            programs,
            has_subject: !args.only_peers,
            rounds: args.rounds.unwrap_or(rounds).max(1),
            seconds,
            server_cpu,
            load_cpu,
            only: parse_parts(&args.only, S::PARTS)?,
            quick: args.quick,
            ringfort_options: args.subject.ringfort_options(),
            commands: Mutex::default(),
        })
    }

    /// Returns `quick` if the benchmark runs with `--quick`, and otherwise `full`.
    pub fn pick<T>(&self, full: T, quick: T) -> T {
        if self.quick { quick } else { full }
    }

    /// Returns whether `part` is to be measured, according to `--only`.
    pub fn includes(&self, part: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|name| name == part)
    }

    /// Returns the configured duration of one benchmark measurement.
    pub fn window(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }

    pub fn both_cpus(&self) -> [usize; 2] {
        [self.server_cpu, self.load_cpu]
    }

    /// Starts and stops each server of the benchmark once, so that a broken one fails early.
    /// Returns each server's name and version, as a label for the report.
    pub fn check_servers(&self) -> Result<Vec<String>, Failure> {
        let label = |program| self.start(program, &[]).map(|server| server.label());
        self.programs.iter().map(label).collect()
    }

    /// Starts `program` with one worker and the extra command-line `options`, pinned to the CPU
    /// that the benchmark reserves for servers.
    pub fn start(&self, program: &Program, options: &[&str]) -> Result<Server, Failure> {
        self.start_on(program, &[self.server_cpu], 1, options)
    }

    /// Starts `program` pinned to `cpus`, with the extra command-line `options`. `workers` is
    /// Ringfort's number of worker threads; other servers ignore it.
    pub fn start_on(
        &self,
        program: &Program,
        cpus: &[usize],
        workers: usize,
        options: &[&str],
    ) -> Result<Server, Failure> {
        self.start_prepared(program, cpus, workers, options, |_| Ok(()))
    }

    /// Like [`Setup::start_on`], starts `program` pinned to `cpus`, but first lets `prepare` put
    /// files in the server's directory. Also records the command line for the benchmark report.
    pub fn start_prepared(
        &self,
        program: &Program,
        cpus: &[usize],
        workers: usize,
        options: &[&str],
        prepare: impl FnOnce(&Path) -> Result<(), Failure>,
    ) -> Result<Server, Failure> {
        let workers = workers.to_string();
        let mut options = options.to_vec();
        if program.is_ringfort {
            options.extend(["--shards", &workers]);
            options.extend(self.ringfort_options.iter().map(String::as_str));
        }
        let server = Server::start_prepared(program, cpus, &options, prepare)?;
        self.log_command(&server.command_line);
        Ok(server)
    }

    /// Adds a command line, with its port numbers masked, to the list of commands in the benchmark
    /// report, unless it is already listed.
    pub fn log_command(&self, line: &str) {
        let line = mask_ports(line);
        let mut commands = self.commands.lock().expect("no thread panics with the lock");
        if !commands.contains(&line) {
            commands.push(line);
        }
    }

    pub(super) fn commands(&self) -> Vec<String> {
        self.commands.lock().expect("no thread panics with the lock").clone()
    }
}

/// Returns the names of the benchmark parts that the `--only` values select. Splits the values at
/// commas and fails on a name that is not in `known`. If `known` is empty, returns the values
/// unchanged.
fn parse_parts(only: &[String], known: &[&str]) -> Result<Vec<String>, Failure> {
    if known.is_empty() {
        return Ok(only.to_vec());
    }
    let check = |part: &str| {
        // `shards` is an alias, as in the node's configuration.
        let part = if part == "shards" { "workers" } else { part };
        known.contains(&part).then(|| part.to_owned()).ok_or_else(|| {
            Failure::Setup(format!("unknown part '{part}'; expected one of: {}", known.join(", ")))
        })
    };
    only.iter().flat_map(|list| list.split(',')).map(check).collect()
}

/// Returns the command `line` with its port numbers, which differ with each start, replaced by
/// `PORT`.
fn mask_ports(line: &str) -> String {
    let mut previous = "";
    let words = line.split(' ').map(|word| {
        let may_be_port = previous.ends_with("-port") || previous == "127.0.0.1";
        let is_port = may_be_port && word.parse::<u16>().is_ok();
        previous = word;
        if is_port { "PORT" } else { word }
    });
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_split_and_validated() {
        let parse = |only: &str, known| parse_parts(&[only.to_owned()], known);
        assert_eq!(parse("load,shards", &["load", "workers"]).unwrap(), ["load", "workers"]);
        assert!(parse("lod", &["load"]).is_err());
        assert_eq!(parse("ZADD, 1M", &[]).unwrap(), ["ZADD, 1M"]);
    }

    #[test]
    fn ports_are_masked_in_logged_commands() {
        let masked = mask_ports("x --tls-port 4711 --replicaof 127.0.0.1 4712 --shards 2");
        assert_eq!(masked, "x --tls-port PORT --replicaof 127.0.0.1 PORT --shards 2");
        assert_eq!(mask_ports("x -s 127.0.0.1 -p PORT"), "x -s 127.0.0.1 -p PORT");
    }
}

//! The benchmarks. To add one, implement [`Scenario`] and list it in `ALL`.

mod aof;
mod balancing;
mod basic;
mod cache;
mod cluster;
mod commands;
mod durability;
mod libraries;
mod limit;
mod memtier;
mod metrics;
mod proxy;
mod ranked;
mod sentinel;
mod specification;
mod stalls;
mod sync;
mod tier;
mod tls;
mod tracking;
mod types;
mod workers;

use clap::{ArgMatches, Command};

pub use self::basic::Basic;
use crate::compare::{self, Scenario};
use crate::error::Failure;

pub const DEFAULT: &str = Basic::NAME;

struct Entry {
    name: &'static str,
    command: fn() -> Command,
    run: fn(&ArgMatches) -> Result<(), Failure>,
}

const fn entry<S: Scenario>() -> Entry {
    Entry { name: S::NAME, command: compare::command::<S>, run: compare::run::<S> }
}

const ALL: &[Entry] = &[
    entry::<Basic>(),
    entry::<limit::Limit>(),
    entry::<memtier::Memtier>(),
    entry::<workers::Workers>(),
    entry::<balancing::Balancing>(),
    entry::<cache::Cache>(),
    entry::<tier::Tier>(),
    entry::<types::DataTypes>(),
    entry::<commands::Commands>(),
    entry::<specification::Specification>(),
    entry::<libraries::Libraries>(),
    entry::<commands::json::Json>(),
    entry::<stalls::Stalls>(),
    entry::<sync::Replication>(),
    entry::<aof::Aof>(),
    entry::<cluster::Cluster>(),
    entry::<sentinel::Sentinel>(),
    entry::<durability::Durability>(),
    entry::<proxy::Proxy>(),
    entry::<tls::Tls>(),
    entry::<tracking::Tracking>(),
    entry::<metrics::Metrics>(),
];

/// Returns the command-line definitions of the subcommands of `compare`, one per benchmark
/// scenario.
pub fn commands() -> impl Iterator<Item = Command> {
    ALL.iter().map(|entry| (entry.command)())
}

/// Runs the benchmark scenario that the arguments of the `compare` subcommand select.
pub fn run(matches: &ArgMatches) -> Result<(), Failure> {
    let (name, matches) = matches.subcommand().expect("clap requires a scenario");
    (ALL.iter().find(|entry| entry.name == name).expect("clap checks the name").run)(matches)
}

fn gibibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 30)
}

fn workers_label(workers: usize) -> String {
    format!("{workers} worker{}", if workers == 1 { "" } else { "s" })
}

//! A simulation of a whole data node: real workers in one thread, with a simulated driver and clock.
//!
//! A seed picks a combination of features ([`scenario`]), the clients' commands ([`workload`]), and
//! the order in which workers and clients run ([`node`]). After the run:
//!
//! - The replication log is replayed on a sequential [`model`]. Each reply must fit a point of the
//!   log between its request and its reply, and each write must be logged exactly once ([`history`]).
//! - The final data, every snapshot and the AOF must equal the model at their points ([`stored`]).
//!
//! During the run, memory must stay within its limit, a full cache must stay full, and every command
//! must finish. Clusters, replicas of other nodes and failing disks are not simulated here.
//!
//! `make sim-node SEEDS=…` runs more seeds, and `make sim-node SEED=…` traces one.

mod client;
mod history;
mod model;
mod node;
mod random;
mod replica;
mod resp;
mod scenario;
mod stored;
mod workload;

use std::ops::Range;
use std::process::Command;

/// The number of tests that share the seeds.
const PARTS: u64 = 4;

/// The seeds of one child process, as `first..end`. Set only in that process.
const CHILD_SEEDS: &str = "RINGFORT_SIMULATION_SEEDS";

fn number_in(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().filter(|it| !it.is_empty()).map(|it| it.parse().expect("a number"))
}

/// Checks that `passes` holds for `seeds`, in child processes, which repeat the test `name`. A node needs a process
/// to itself: it uses the current directory, and counts the memory of all threads.
fn in_own_process(name: &str, seeds: Range<u64>, passes: impl Fn(u64) -> bool) {
    const SEEDS_PER_PROCESS: usize = 100;
    if let Ok(text) = std::env::var(CHILD_SEEDS) {
        let (first, end) = text.split_once("..").expect("a range");
        // The first run initialises the process's statics, which would count as the node's memory.
        scenario::warm_up();
        let seeds = first.parse().unwrap()..end.parse().unwrap();
        let failed: Vec<u64> = seeds.filter(|seed| !passes(*seed)).collect();
        return assert!(
            failed.is_empty(),
            "seeds {failed:?} fail; `make sim-node SEED=…` traces one"
        );
    }
    let module = module_path!().split_once("::").expect("a crate and a module").1;
    for first in seeds.clone().step_by(SEEDS_PER_PROCESS) {
        let end = seeds.end.min(first + SEEDS_PER_PROCESS as u64);
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args([&format!("{module}::{name}"), "--exact", "--nocapture"]);
        let output = child.env(CHILD_SEEDS, format!("{first}..{end}")).output().unwrap();
        let text = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap()).concat();
        assert!(output.status.success() && text.contains("1 passed"), "{text}");
        print!("{text}");
    }
}

fn run_part(part: u64) {
    let seeds = match (number_in("SEED"), number_in("SEEDS").unwrap_or(320)) {
        (Some(seed), _) => seed..seed + u64::from(part == 0),
        (None, count) => count * part / PARTS..count * (part + 1) / PARTS,
    };
    let is_traced = number_in("SEED").is_some();
    in_own_process(&format!("every_seed_passes_{part}"), seeds, |seed| {
        scenario::run(seed, is_traced).is_some()
    });
}

#[test]
fn every_seed_passes_0() {
    run_part(0);
}

#[test]
fn every_seed_passes_1() {
    run_part(1);
}

#[test]
fn every_seed_passes_2() {
    run_part(2);
}

#[test]
fn every_seed_passes_3() {
    run_part(3);
}

#[test]
fn a_seed_gives_the_same_run_each_time() {
    in_own_process("a_seed_gives_the_same_run_each_time", 0..12, |seed| {
        scenario::run(seed, false).is_some_and(|first| scenario::run(seed, false) == Some(first))
    });
}

//! A simulation of a whole data node: real workers in one thread, with a simulated driver and
//! clock.
//!
//! A seed picks a combination of features ([`scenario`]), the clients' commands ([`workload`]), and
//! the order in which workers and clients run ([`node`]). After the run:
//!
//! - The replication log is replayed on a sequential [`model`]. Each reply must fit a point of the
//!   log between its request and its reply, and each write must be logged exactly once
//!   ([`history`]).
//! - The final data, every snapshot and the AOF must equal the model at their points ([`stored`]).
//!
//! During the run, memory must stay within its limit, a full cache must stay full, and every
//! command must finish. Clusters, replicas of other nodes and failing disks are not simulated here.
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

use std::process::Command;

/// The number of tests that share the seeds.
const PARTS: u64 = 4;

/// The seed of a child process. Set only in that process.
const CHILD_SEED: &str = "RINGFORT_SIMULATION_SEED";

fn number_in(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().filter(|it| !it.is_empty()).map(|it| it.parse().expect("a number"))
}

/// Runs one seed in a child process, and returns its trace, as the error if it fails. A node needs
/// a process to itself: it uses the current directory, and counts the memory of all threads.
fn run_in_child(seed: u64, is_traced: bool) -> Result<String, String> {
    let module = module_path!().split_once("::").expect("a crate and a module").1;
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args([&format!("{module}::child_process"), "--exact", "--ignored", "--nocapture"]);
    // Of a fixed length, so that tracing does not change the memory at startup.
    child.env(CHILD_SEED, format!("{seed:020} {}", u8::from(is_traced)));
    let output = child.output().unwrap();
    let trace = String::from_utf8(output.stderr).unwrap();
    match output.status.success() && trace.contains(scenario::PASSED) {
        true => Ok(trace),
        false => Err(trace),
    }
}

#[test]
#[ignore = "the other tests of this module run it"]
fn child_process() {
    let text = std::env::var(CHILD_SEED).expect("the parent passes a seed");
    let (seed, is_traced) = text.split_once(' ').expect("two words");
    scenario::run(seed.parse().unwrap(), is_traced == "1");
}

fn run_part(part: u64) {
    let (traced, count) = (number_in("SEED"), number_in("SEEDS").unwrap_or(320));
    let seeds = traced.map_or(0..count, |seed| seed..seed + 1).filter(|seed| seed % PARTS == part);
    let fails = |seed: &u64| {
        let outcome = run_in_child(*seed, traced.is_some());
        if let (Ok(trace), Some(_)) | (Err(trace), _) = (&outcome, traced) {
            println!("{trace}");
        }
        outcome.is_err()
    };
    let failed: Vec<_> = seeds.filter(fails).collect();
    assert!(failed.is_empty(), "seeds {failed:?} fail; `make sim-node SEED=…` traces one");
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

/// Regression: the output of a finished snapshot counted against `maxmemory` while a slow replica
/// was still receiving it.
#[test]
fn a_slow_replica_evicts_no_keys_after_its_snapshot() {
    run_in_child(77, false).unwrap();
}

#[test]
fn a_seed_gives_the_same_run_each_time() {
    for seed in 0..12 {
        assert!(
            run_in_child(seed, true).unwrap() == run_in_child(seed, true).unwrap(),
            "seed {seed}"
        );
    }
}

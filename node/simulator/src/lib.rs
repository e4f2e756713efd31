//! A simulation of a whole data node: real workers in one thread, with a simulated driver and
//! clock.
//!
//! A seed picks a combination of features (`scenario`), the clients' commands (`workload`), and
//! the order in which workers and clients run (`node`). After the run:
//!
//! - The replication log is replayed on a sequential `model`. Each reply must fit a point of the
//!   log between its request and its reply, and each write must be logged exactly once
//!   (`history`).
//! - The final data, every snapshot and the AOF must equal the model at their points (`stored`).
//!   Each index must equal a scan of the data.
//!
//! During the run, memory must stay within its limit, a full cache must stay full, and every
//! command must finish. `replica_set` simulates several nodes with faults, `restarts` startup
//! and shutdown, and `overload` queues that fill up. `deployment` has cluster mode and Sentinel.
//! `lockstep` is not a test of behaviour, but the load of `make contention`.
//!
//! `make sim-node` and `make sim-replication` take `SEEDS=…` to run more seeds, and `SEED=…` to trace
//! one.

#![cfg(test)]

mod client;
mod deployment;
mod directory;
mod fleet;
mod freeze;
mod history;
mod host;
mod link;
mod lockstep;
mod model;
mod node;
mod overload;
mod replica;
mod replica_set;
mod resp;
mod restarts;
mod scenario;
mod stored;
mod workload;

use std::process::Command;

use ringfort_simulation::{Xorshift as Random, env_number, run_seeds_on};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The nodes count their memory with the binary's allocator.
#[global_allocator]
static ALLOCATOR: ringfort_heap::Allocator = ringfort_heap::Allocator;

/// The number of tests that share the seeds.
const PARTS: u64 = 4;

/// The seed of a child process. Set only in that process.
const CHILD_SEED: &str = "RINGFORT_SIMULATION_SEED";

/// The last line of the trace of a seed that passes.
const PASSED: &str = "all checks passed";

#[derive(Clone, Copy)]
enum Kind {
    Node,
    ReplicaSet,
    Synchronous,
    Restarts,
    Overload,
    Cluster,
    Sentinel,
    Handover,
    Races,
    TieredNode,
    TieredReplicaSet,
    TieredCluster,
    Busy,
    LostData,
}

/// Each kind in the order of declaration, with its make target and its usual number of seeds.
const KINDS: [(Kind, &str, u64); 14] = [
    (Kind::Node, "sim-node", 320),
    (Kind::ReplicaSet, "sim-replication", 240),
    (Kind::Synchronous, "sim-replication", 40),
    (Kind::Restarts, "sim-node", 100),
    (Kind::Overload, "sim-node", 48),
    (Kind::Cluster, "sim-cluster-nodes", 40),
    (Kind::Sentinel, "sim-sentinel-nodes", 40),
    (Kind::Handover, "sim-handover", deployment::handover::CASES),
    (Kind::Races, "sim-handover", 24),
    (Kind::TieredNode, "sim-tier", 80),
    (Kind::TieredReplicaSet, "sim-tier", 40),
    (Kind::TieredCluster, "sim-tier", 16),
    (Kind::Busy, "sim-busy", 4 * deployment::busy::CASES),
    (Kind::LostData, "sim-sentinel-nodes", 60),
];

/// Runs one seed in a child process, and returns its trace, as the error if it fails. A node needs
/// a process to itself: it uses the current directory, and counts the memory of all threads.
fn run_in_child(kind: Kind, seed: u64, is_traced: bool) -> Result<String, String> {
    // Of a fixed length, so that tracing does not change the memory at startup.
    let value = format!("{seed:020} {} {}", kind as u8, u8::from(is_traced));
    run_ignored_test("child_process", CHILD_SEED, &value, PASSED)
}

/// Runs a test of this crate in a child process with one more environment variable. The result is
/// its trace, which must contain `passed`.
fn run_ignored_test(
    name: &str,
    variable: &str,
    value: &str,
    passed: &str,
) -> Result<String, String> {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args([name, "--exact", "--ignored", "--nocapture"]);
    // Otherwise the harness has a second thread, whose allocations race with the node's start.
    child.args(["--test-threads", "1"]);
    let output = child.env(variable, value).output().unwrap();
    let trace = String::from_utf8(output.stderr).unwrap();
    match output.status.success() && trace.contains(passed) {
        true => Ok(trace),
        false => Err(trace),
    }
}

#[test]
#[ignore = "the other tests of this module run it"]
fn child_process() {
    let text = std::env::var(CHILD_SEED).expect("the parent passes a seed");
    let numbers: Vec<u64> = text.split(' ').map(|word| word.parse().unwrap()).collect();
    let [seed, kind, is_traced] = numbers[..] else { panic!("{text} is not three numbers") };
    let (_directory, random) = (directory::Directory::enter(), Random::new(seed));
    // Killed nodes keep their files open.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    // A full disk is a limit on the size of files.
    signal_hook::flag::register(libc::SIGXFSZ, std::sync::Arc::default()).unwrap();
    ringfort_net::simulation::begin();
    fleet::TRACES_LOGS.set(is_traced == 1);
    eprintln!("seed {seed}");
    let kind = KINDS[kind as usize].0;
    node::HAS_TIER
        .set(matches!(kind, Kind::TieredNode | Kind::TieredReplicaSet | Kind::TieredCluster));
    match kind {
        Kind::Node | Kind::TieredNode => scenario::run(seed, random, is_traced == 1),
        Kind::ReplicaSet | Kind::TieredReplicaSet => replica_set::run(random, false),
        Kind::Synchronous => replica_set::run(random, true),
        Kind::Restarts => restarts::run(random),
        Kind::Cluster | Kind::TieredCluster => deployment::cluster::run(random),
        Kind::Sentinel => deployment::sentinel::run(random),
        Kind::Handover => deployment::handover::run(seed, random),
        Kind::Races => deployment::races::run(seed, random),
        Kind::Overload => overload::run(seed, random),
        Kind::Busy => deployment::busy::run(seed, random),
        Kind::LostData => deployment::lost_data::run(seed, random),
    }
    eprintln!("{PASSED}");
}

fn run_part(kind: Kind, part: u64) {
    let (_, target, count) = KINDS[kind as usize];
    run_seeds_on(1, count, &|seed, is_traced| {
        if seed % PARTS == part {
            match run_in_child(kind, seed, is_traced) {
                Ok(trace) if is_traced => println!("{trace}"),
                Ok(_) => {}
                Err(trace) => panic!("{trace}\n`make {target} SEED={seed}` traces this seed"),
            }
        }
    });
}

/// Defines a module with one test for each of the [`PARTS`], so that they can run in parallel.
macro_rules! test_in_parts {
    ($module:ident, $kind:ident) => {
        mod $module {
            test_in_parts!($kind: part_0 = 0, part_1 = 1, part_2 = 2, part_3 = 3);
        }
    };
    ($kind:ident: $($test:ident = $part:literal),+) => {$(
        #[test]
        fn $test() {
            super::run_part(super::Kind::$kind, $part);
        }
    )+};
}

test_in_parts!(every_seed_passes, Node);
test_in_parts!(every_cluster_passes, Cluster);
test_in_parts!(every_handover_passes, Handover);
test_in_parts!(every_busy_fleet_passes, Busy);
test_in_parts!(every_watched_shard_passes, Sentinel);
test_in_parts!(every_watched_shard_passes_with_lost_data, LostData);
test_in_parts!(every_replica_set_passes, ReplicaSet);
test_in_parts!(every_replica_set_passes_synchronously, Synchronous);
test_in_parts!(with_a_tier_nodes_pass, TieredNode);
test_in_parts!(with_a_tier_replica_sets_pass, TieredReplicaSet);
test_in_parts!(with_a_tier_clusters_pass, TieredCluster);

/// Regression: a node serves no data before it has loaded its files, and acknowledges no write that
/// its shutdown does not save.
#[test]
fn every_seed_passes_with_restarts() {
    (0..PARTS).for_each(|part| run_part(Kind::Restarts, part));
}

#[test]
fn every_handover_passes_with_races() {
    (0..PARTS).for_each(|part| run_part(Kind::Races, part));
}

#[test]
fn every_seed_passes_under_overload() {
    (0..PARTS).for_each(|part| run_part(Kind::Overload, part));
}

/// Regression: the output of a finished snapshot counted against `maxmemory` while a slow replica
/// was still receiving it.
#[test]
fn a_slow_replica_evicts_no_keys_after_its_snapshot() {
    run_in_child(Kind::Node, 77, false).unwrap();
}

/// Runs a seed twice, and compares the part of each line that `compared` returns.
fn assert_same_run(kind: Kind, seed: u64, compared: fn(&str) -> Option<&str>) {
    let traces = [(); 2].map(|()| run_in_child(kind, seed, true).unwrap());
    let [first, second] = traces.each_ref().map(|trace| {
        Vec::from_iter(trace.lines().filter_map(|line| Some((compared(line)?, line))))
    });
    let target = KINDS[kind as usize].1;
    for ((part, line), (other_part, other_line)) in first.iter().zip(&second) {
        assert!(part == other_part, "seed {seed} of {target}:\n{line}\n{other_line}");
    }
    assert_eq!(first.len(), second.len(), "seed {seed} of {target}");
}

#[test]
fn a_seed_gives_the_same_run_each_time() {
    // In the last three, evictions change if Lua's garbage counts against `maxmemory`.
    for seed in (0..env_number("SEEDS").map_or(12, |seeds| seeds.div_ceil(8))).chain([25, 26, 35]) {
        assert_same_run(Kind::Node, seed, |line| Some(line));
        // The nodes' log lines have random IDs, so compare only the time of each line.
        let time: fn(&str) -> Option<&str> = |line| Some(line.split_once(" host ")?.0);
        assert_same_run(Kind::ReplicaSet, seed, time);
        if seed <= 1 {
            assert_same_run(Kind::Cluster, seed, time);
        }
    }
}

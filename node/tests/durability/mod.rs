//! Seeded fault tests of synchronous replication, with real processes.
//!
//! A run consists of *rounds*. In each, plain clients use fresh keys while overlapping faults hit a
//! shard of three nodes. The shard must then recover by itself, and the clients' history must be
//! linearizable. The seed determines the faults and the commands, but not their interleaving.
//!
//! `RINGFORT_SOAK_SECONDS` and `RINGFORT_SOAK_SEED` select a longer or another run (`make soak`).
//! A failed run leaves the servers' logs in a temporary directory, and prints its path.
//!
//! | module | purpose |
//! | --- | --- |
//! | `deployment`, `network` | the processes, and the relays between them |
//! | `health` | waiting until the shard has recovered |
//! | `schedule`, `faults` | choosing faults, and injecting them |
//! | `clients`, `keys`, `history` | the workload, its commands, and its record |
//! | `cache` | further writes, which cause evictions and full syncs |
//! | `migrator` | slot migrations of the keys under test |
//! | `checker` | the linearizability check |
//! | `run` | the rounds, and the summary |

mod cache;
mod checker;
mod clients;
mod deployment;
mod faults;
mod health;
mod history;
mod keys;
mod migrator;
mod network;
mod run;
mod schedule;

use std::time::Duration;

use crate::common::scaled;
use checker::Anomaly;
use deployment::Topology;
use run::Run;
use schedule::{FaultKind, Round, Schedule};

/// A run starts no further round after this time, unless the environment says otherwise.
const SHORT_RUN_SECONDS: usize = 15;

#[test]
fn no_acknowledged_write_is_lost_under_sentinel() {
    assert_durable(Topology::Sentinel);
}

#[test]
fn no_acknowledged_write_is_lost_in_a_cluster() {
    assert_durable(Topology::Cluster);
}

#[test]
fn asynchronous_replication_loses_a_write_under_sentinel() {
    assert_loses_a_write(Topology::Sentinel);
}

#[test]
fn asynchronous_replication_loses_a_write_in_a_cluster() {
    assert_loses_a_write(Topology::Cluster);
}

fn assert_durable(topology: Topology) {
    let seed = setting("RINGFORT_SOAK_SEED").unwrap_or(1);
    let seconds = setting("RINGFORT_SOAK_SECONDS").unwrap_or(scaled(SHORT_RUN_SECONDS) as u64);
    let mut run = Run::start(topology, 1, seed);
    for round in Schedule::new(seed) {
        if let Err(violation) = run.play(&round) {
            panic!("{violation}");
        }
        if run.elapsed() >= Duration::from_secs(seconds) {
            break;
        }
    }
    println!("{}", run.summary());
    run.assert_progress();
}

/// The control: without synchronous replication, the first round of every schedule loses a write.
fn assert_loses_a_write(topology: Topology) {
    let mut run = Run::start(topology, 0, 1);
    // On a busy machine, the primary may notice the partition before any client has written.
    let violation = (0..5).find_map(|_| run.play(&Round::failover(FaultKind::Isolation)).err());
    let violation = violation.expect("an isolated asynchronous primary loses a write");
    println!("{}\n{violation}", run.summary());
    assert_eq!(violation.anomaly, Anomaly::LostWrite);
}

fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {text}")))
}

//! Throughput and CPU per request on several workers, compared with one worker.

use std::thread;

use super::workers_label;
use crate::client::{expect_ok, info_field};
use crate::compare::{Baseline, Figure, Measurement, Round, Scenario, Setup};
use crate::error::Failure;
use crate::generator::{LoadResult, Requests};
use crate::keys::{self, KeyShape};
use crate::machine;
use crate::server::Server;
use crate::wait::wait_until;

const CONNECTIONS: usize = 50;
const VALUE: &[u8] = &[b'x'; 64];
const KEYS: u64 = 200_000;

const GET: &[&[u8]] = &[b"GET", b"key:#"];
const SET: &[&[u8]] = &[b"SET", b"key:#", VALUE];
const HOT_GET: &[&[u8]] = &[b"GET", b"key:000000000007"];
const HOT_INCR: &[&[u8]] = &[b"INCR", b"counter"];

/// Throughput and CPU per request, from one worker to half of the machine's CPUs.
#[derive(clap::Args)]
#[command(visible_alias = "cores")]
pub struct Workers {}

/// How the machine is divided between the nodes and the load.
#[derive(Debug, PartialEq)]
struct Placement {
    workers: Vec<usize>,
    server_cpus: Vec<usize>,
    /// The CPUs of each thread that generates load.
    generators: Vec<Vec<usize>>,
}

impl Placement {
    fn of_machine() -> Result<Placement, Failure> {
        Ok(Placement::on(machine::allowed_cpus()?))
    }

    /// With fewer than four CPUs, all share them. Otherwise the nodes get every second one, which
    /// usually keeps the load off their hyperthreads.
    fn on(cpus: Vec<usize>) -> Placement {
        if cpus.len() < 4 {
            let generators = vec![cpus.clone()];
            return Placement { workers: vec![1, 2, 4, 8, 16], server_cpus: cpus, generators };
        }
        let server_cpus: Vec<usize> = cpus.iter().copied().step_by(2).take(256).collect();
        let fewer = (0..).map(|power| 1 << power).take_while(|count| *count < server_cpus.len());
        Placement {
            workers: fewer.chain([server_cpus.len()]).collect(),
            generators: cpus[1..].iter().step_by(2).map(|cpu| vec![*cpu]).collect(),
            server_cpus,
        }
    }

    fn start(&self, setup: &Setup, workers: usize, options: &[&str]) -> Result<Server, Failure> {
        let options = [&["--maxclients", "20000"], options].concat();
        setup.start_on(&setup.programs[0], &self.server_cpus, workers, &options)
    }

    fn start_filled(
        &self,
        setup: &Setup,
        column: usize,
        options: &[&str],
    ) -> Result<Server, Failure> {
        let node = self.start(setup, self.workers[column], options)?;
        keys::fill(&mut node.client()?, KeyShape::Benchmark, KEYS, VALUE.len())?;
        Ok(node)
    }

    /// Sends `requests` from all generators at once.
    fn measure(
        &self,
        setup: &Setup,
        name: &str,
        requests: &Requests,
        node: &Server,
    ) -> Measurement {
        let run = |cpus: &[usize]| {
            machine::pin_to(cpus)?;
            requests.run(node, CONNECTIONS, setup.window() / 5, setup.window())
        };
        let results: Vec<LoadResult> = thread::scope(|scope| {
            let threads: Vec<_> =
                self.generators.iter().map(|cpus| scope.spawn(|| run(cpus))).collect();
            threads
                .into_iter()
                .map(|it| it.join().expect("a generator panicked"))
                .collect::<Result<_, _>>()
        })?;
        let rate: f64 = results.iter().map(|result| result.requests_per_second).sum();
        // Each generator has divided the node's whole CPU time by its own requests.
        let cpu_us = results[0].cpu_us()? * results[0].requests_per_second / rate;
        Ok(Figure::of_load(name, rate, cpu_us))
    }
}

impl Scenario for Workers {
    const NAME: &str = "workers";
    const TITLE: &str = "Multiple workers";
    const ROUNDS: (usize, usize) = (7, 2);
    const SECONDS: (f64, f64) = (0.6, 0.3);
    const PARTS: &[&str] = &["standalone", "full-cache", "replica", "aof"];
    const BASELINE: Baseline = Baseline::FirstColumn;
    const PINS_LOAD: bool = false;

    fn method(&self, _: &Setup) -> String {
        format!(
            "The nodes differ only in their number of workers, and are restarted in each round. \
             With four CPUs or more, they get every second one, and each of the others runs a load \
             generator. Otherwise they share all CPUs with one generator, and CPU per request is \
             more meaningful than throughput. A generator has {CONNECTIONS} connections, and uses \
             {KEYS} random keys with {}-byte values. The full cache holds that many of a billion \
             keys. The replica's own CPU time is not counted.",
            VALUE.len(),
        )
    }

    fn prepare(&self, _: &Setup) -> Result<Vec<String>, Failure> {
        let placement = Placement::of_machine()?;
        machine::raise_open_files((2 * CONNECTIONS * placement.generators.len()) as u64 + 1024);
        Ok(placement.workers.into_iter().map(workers_label).collect())
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        let placement = Placement::of_machine()?;
        let columns = placement.workers.len();
        let measure = |name: &str, words, pipeline, keys, node: &Server| {
            let requests = Requests::of_words(words, pipeline, keys);
            placement.measure(setup, &format!("{name}, pipeline {pipeline}"), &requests, node)
        };
        if setup.includes("standalone") {
            let nodes = (0..columns).map(|column| placement.start_filled(setup, column, &[]));
            let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
            let loads = [("GET", GET), ("SET", SET)].map(|load| [1, 16, 100].map(|it| (load, it)));
            let hot = [(("GET of one key", HOT_GET), 16), (("INCR of one key", HOT_INCR), 16)];
            for ((name, words), pipeline) in loads.into_iter().flatten().chain(hot) {
                round.interleave_columns("Standalone", columns, |column| {
                    measure(name, words, pipeline, KEYS, &nodes[column])
                });
            }
        }
        if setup.includes("full-cache") {
            round.interleave_columns("Full cache", columns, |column| {
                let node = placement.start_filled(
                    setup,
                    column,
                    &["--maxmemory-policy", "allkeys-lru"],
                )?;
                let mut client = node.client()?;
                let info = client.info("memory")?;
                let used = info_field(&info, "used_memory").unwrap_or_default();
                expect_ok(&mut client, &["CONFIG", "SET", "maxmemory", used])?;
                measure("SET", SET, 16, 1_000_000_000, &node)
            });
        }
        if setup.includes("replica") {
            round.interleave_columns("With a replica", columns, |column| {
                // Writers then wait for the replica, instead of outrunning it until it is dropped.
                let options =
                    ["--repl-diskless-sync-delay", "0", "--repl-throttling-enabled", "yes"];
                let primary = placement.start_filled(setup, column, &options)?;
                let options = ["--replicaof", "127.0.0.1", &primary.port.to_string()];
                let _replica =
                    placement.start(setup, placement.generators.len().min(4), &options)?;
                let mut client = primary.client()?;
                wait_until("the replica is online", || {
                    Ok(client.info("replication")?.contains("state=online"))
                })?;
                measure("SET", SET, 16, KEYS, &primary)
            });
        }
        if setup.includes("aof") {
            round.interleave_columns("With an AOF", columns, |column| {
                let options = ["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"];
                measure("SET", SET, 16, KEYS, &placement.start_filled(setup, column, &options)?)
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_machine_is_divided_between_the_nodes_and_the_load() {
        let placement = Placement::on((0..96).collect());
        assert_eq!(placement.workers, [1, 2, 4, 8, 16, 32, 48]);
        assert_eq!((placement.server_cpus.len(), placement.generators.len()), (48, 48));
        assert!(placement.generators.iter().all(|it| !placement.server_cpus.contains(&it[0])));
    }
}

//! The CPU cost of a request on several workers, compared with one worker.

use super::workers_label;
use crate::compare::{Baseline, Figure, Measurement, Round, Scenario, Setup};
use crate::error::Failure;
use crate::generator::Requests;
use crate::keys::{self, KeyShape};
use crate::server::Server;
use crate::wait::wait_until;

const WORKERS: [usize; 5] = [1, 2, 4, 8, 16];
/// How many of the worker counts in `WORKERS`, starting with the first, are also benchmarked with a
/// replica attached.
const WITH_REPLICA: usize = 2;
const CONNECTIONS: usize = 50;
const VALUE: &[u8] = &[b'x'; 64];
const KEYS: u64 = 200_000;

const GET: &[&[u8]] = &[b"GET", b"key:#"];
const SET: &[&[u8]] = &[b"SET", b"key:#", VALUE];
const HOT_GET: &[&[u8]] = &[b"GET", b"key:000000000007"];

/// CPU per request on 2 to 16 workers, compared with one worker.
#[derive(clap::Args)]
#[command(visible_alias = "cores")]
pub struct Workers {}

impl Scenario for Workers {
    const NAME: &str = "workers";
    const TITLE: &str = "Multiple workers";
    const ROUNDS: (usize, usize) = (7, 2);
    const SECONDS: (f64, f64) = (0.6, 0.3);
    const PARTS: &[&str] = &["standalone", "replica"];
    const BASELINE: Baseline = Baseline::FirstColumn;
    const PINS_LOAD: bool = false;

    fn method(&self, setup: &Setup) -> String {
        format!(
            "The nodes differ only in their number of workers, and are restarted in each round. \
             They share CPUs {} and {} with the load ({CONNECTIONS} connections, {KEYS} random \
             keys, {}-byte values), so CPU per request is more meaningful than throughput. The \
             replica's own CPU time is not counted.",
            setup.server_cpu,
            setup.load_cpu,
            VALUE.len(),
        )
    }

    fn prepare(&self, _: &Setup) -> Result<Vec<String>, Failure> {
        Ok(WORKERS.map(workers_label).into())
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        let start = |workers, options: &[&str]| {
            setup.start_on(&setup.programs[0], &setup.both_cpus(), workers, options)
        };
        let nodes = WORKERS.iter().map(|workers| start(*workers, &[]));
        let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
        for node in &nodes {
            keys::fill(&mut node.client()?, KeyShape::Benchmark, KEYS, VALUE.len())?;
        }
        if setup.includes("standalone") {
            let loads = [("GET", GET), ("SET", SET)].map(|load| [1, 16, 100].map(|it| (load, it)));
            let hot = (("GET of one key", HOT_GET), 16);
            for ((name, words), pipeline) in loads.into_iter().flatten().chain([hot]) {
                round.interleave_columns("Standalone", nodes.len(), |column| {
                    measure(setup, name, words, pipeline, &nodes[column])
                });
            }
        }
        if setup.includes("replica") {
            round.interleave_columns("With a replica", WITH_REPLICA, |column| {
                let primary = &nodes[column];
                let _replica = start(1, &["--replicaof", "127.0.0.1", &primary.port.to_string()])?;
                let mut client = primary.client()?;
                wait_until("the replica is online", || {
                    Ok(client.info("replication")?.contains("state=online"))
                })?;
                let set = |pipeline| measure(setup, "SET", SET, pipeline, primary);
                Ok([set(16)?, set(100)?].concat())
            });
        }
        Ok(())
    }
}

fn measure(
    setup: &Setup,
    name: &str,
    words: &[&[u8]],
    pipeline: usize,
    node: &Server,
) -> Measurement {
    let requests = Requests::of_words(words, pipeline, KEYS);
    let result = requests.run(node, CONNECTIONS, setup.window() / 5, setup.window())?;
    let name = format!("{name}, pipeline {pipeline}");
    Ok(Figure::of_load(&name, result.requests_per_second, result.cpu_us()?))
}

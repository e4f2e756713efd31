//! The cost of synchronous replication (`min-sync-replicas`): throughput, CPU and failover time.

use std::time::{Duration, Instant};

use super::{cluster, sentinel};
use crate::compare::{Figure, Measurement, Round, Scenario, Setup, Spread};
use crate::error::Failure;
use crate::generator::{LoadResult, Requests};
use crate::keys::{KeyShape, fill};
use crate::replication::{replicate, wait_for_link, wait_for_members, wait_until_caught_up};
use crate::server::{Program, Server};
use crate::tools::{Load, Operation};

const LOAD: Load = Load { keys: 100_000, ..Load::standard_set(1) };
const REPLICAS: usize = 2;
/// How many short measurements each load takes from each of the two modes.
const REPEATS: usize = 3;
/// The server options for K = 0 and K = 1.
const MODES: [&[&str]; 2] = [&["--min-sync-replicas", "0"], &["--min-sync-replicas", "1"]];
const NO_SYNC_DELAY: &[&str] = &["--repl-diskless-sync-delay", "0"];

/// Synchronous replication, compared with asynchronous replication and with WAIT.
#[derive(clap::Args)]
pub struct Durability {}

impl Scenario for Durability {
    const NAME: &str = "durability";
    const TITLE: &str = "Synchronous replication";
    const ROUNDS: (usize, usize) = (5, 2);
    const SECONDS: (f64, f64) = (1.5, 0.5);
    const PARTS: &[&str] = &["load", "wait", "cluster", "sentinel"];

    fn method(&self, setup: &Setup) -> String {
        format!(
            "K is `min-sync-replicas`. The primary runs on CPU {}. Its {REPLICAS} replicas share \
             CPU {} with the load, so they do not spin. The load has {} connections and {}-byte \
             values, over {} existing keys. CPU time is that of the primary.\n\n\
             - Cost: a shard with K = 0 and one with K = 1 take each load in alternation, {REPEATS} \
             times. The replicas catch up in between, so GETs find no uncommitted write. With \
             K = 0, they may fall behind during a measurement.\n\
             - Replicated writes: Ringfort runs SET with K = 1, and has the same figures in both \
             sets of rows. Peers run SET and `WAIT 1 0`, which count as one request. They get WAIT \
             either after the reply to SET, or together with SET.\n\
             - Failover: the time from `kill -9` of a primary to the first acknowledged write, as \
             in the `cluster` and `sentinel` scenarios, with {REPLICAS} replicas per primary. The \
             servers share both CPUs. `cluster-node-timeout` is {}, and `down-after-milliseconds` \
             is 1000.",
            setup.server_cpu,
            setup.load_cpu,
            LOAD.connections,
            LOAD.value_bytes,
            LOAD.keys,
            cluster::NODE_TIMEOUT_MS,
        )
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        let (ringfort, index) = (&setup.programs[0], round.index);
        let includes_own = |part| setup.includes(part) && ringfort.is_ringfort;
        if includes_own("load") {
            round.record("Cost", 0, cost(setup, ringfort, index));
        }
        if setup.includes("wait") {
            round.interleave("Replicated writes", |program| replicated_writes(setup, program));
        }
        if includes_own("cluster") {
            let outage = |options: &[&str]| {
                let options = [NO_SYNC_DELAY, options].concat();
                cluster::write_outage(setup, ringfort, index, REPLICAS, &options)
            };
            round.record("Failover", 0, failover("cluster", index, outage));
        }
        if includes_own("sentinel") {
            let outage = |options: &[&str]| sentinel::write_outage(setup, ringfort, index, options);
            round.record("Failover", 0, failover("Sentinel", index, outage));
        }
        Ok(())
    }
}

/// A primary and its replicas. The replicas are dropped first, because a primary waits for them at
/// shutdown.
struct Shard {
    replicas: Vec<Server>,
    primary: Server,
}

impl Shard {
    /// Starts the servers with `options`, and returns once all of them have the load's keys.
    fn start(setup: &Setup, program: &Program, options: &[&str]) -> Result<Shard, Failure> {
        let unlimited = ["--client-output-buffer-limit", "replica 0 0 0"];
        let mut options = [NO_SYNC_DELAY, &unlimited, options].concat();
        let mut shard = Shard { primary: setup.start(program, &options)?, replicas: Vec::new() };
        if program.is_ringfort {
            options.extend(["--io-spin-us", "0"]);
        }
        for _ in 0..REPLICAS {
            let replica = setup.start_on(program, &[setup.load_cpu], 1, &options)?;
            replicate(&replica, &shard.primary)?;
            wait_for_link(&replica, Instant::now())?;
            shard.replicas.push(replica);
        }
        wait_for_members(&shard.primary, REPLICAS + 1)?;
        fill(&mut shard.primary.client()?, KeyShape::Benchmark, LOAD.keys, LOAD.value_bytes)?;
        shard.wait_for_replicas()?;
        Ok(shard)
    }

    fn wait_for_replicas(&self) -> Result<(), Failure> {
        let wait = |replica| wait_until_caught_up(&self.primary, replica, Instant::now());
        self.replicas.iter().try_for_each(wait)
    }

    /// Measures `requests` for `window`, and then lets the replicas catch up.
    fn run(&self, requests: &Requests, window: Duration) -> Result<LoadResult, Failure> {
        let result = requests.run(&self.primary, LOAD.connections, window / 4, window)?;
        self.wait_for_replicas()?;
        Ok(result)
    }
}

/// Measures SET and GET with K = 0 and K = 1.
fn cost(setup: &Setup, program: &Program, round: usize) -> Measurement {
    let shards = [Shard::start(setup, program, MODES[0])?, Shard::start(setup, program, MODES[1])?];
    let median = |values: Vec<f64>| Spread::of(&values).map_or(f64::NAN, |spread| spread.median);
    let mut figures = Vec::new();
    for operation in [Operation::Set, Operation::Get] {
        for pipeline in [16, 1] {
            let requests = Requests::of_load(&Load { operation, pipeline, ..LOAD });
            let (mut rates, mut cpu_us) = ([Vec::new(), Vec::new()], [Vec::new(), Vec::new()]);
            for k in (round..round + 2 * REPEATS).map(|step| step % 2) {
                let result = shards[k].run(&requests, setup.window() / REPEATS as u32)?;
                rates[k].push(result.requests_per_second);
                cpu_us[k].push(result.cpu_us()?);
            }
            let (rates, cpu_us) = (rates.map(median), cpu_us.map(median));
            let load = format!("{}, pipeline {pipeline}", operation.name());
            for k in [0, 1] {
                figures.extend(Figure::of_load(&format!("{load}, K = {k}"), rates[k], cpu_us[k]));
            }
            figures.extend([
                Figure::rate(format!("{load}, K = 1 / K = 0: throughput"), 3, rates[1] / rates[0]),
                Figure::cost(format!("{load}, K = 1 / K = 0: CPU"), 3, cpu_us[1] / cpu_us[0]),
            ]);
        }
    }
    Ok(figures)
}

/// Measures SETs at pipeline 1 that are complete only when a replica has them.
fn replicated_writes(setup: &Setup, program: &Program) -> Measurement {
    let [separate, together] = if program.is_ringfort {
        [Shard::start(setup, program, MODES[1])?.run(&Requests::of_load(&LOAD), setup.window())?; 2]
    } else {
        let shard = Shard::start(setup, program, &[])?;
        let set: &[&[u8]] = &[b"SET", b"key:#", &[b'x'; LOAD.value_bytes]];
        let pair = Requests::of_commands(&[set, &[b"WAIT", b"1", b"0"]], LOAD.keys);
        let separate = shard.run(&pair.clone().one_at_a_time(), setup.window())?;
        [separate, shard.run(&pair, setup.window())?]
    };
    let commands = if program.is_ringfort { 1.0 } else { 2.0 };
    let figures = |name, result: LoadResult| -> Measurement {
        Ok(Figure::of_load(
            name,
            result.requests_per_second / commands,
            result.cpu_us()? * commands,
        ))
    };
    Ok([figures("SET, then WAIT", separate)?, figures("SET together with WAIT", together)?]
        .concat())
}

/// Measures a failover with K = 0 and with K = 1. `outage` takes the nodes' options, and returns
/// seconds.
fn failover(
    name: &str,
    round: usize,
    outage: impl Fn(&[&str]) -> Result<f64, Failure>,
) -> Measurement {
    let mut seconds = [0.0; 2];
    for k in [round % 2, (round + 1) % 2] {
        seconds[k] = outage(MODES[k])?;
    }
    Ok(vec![
        Figure::cost(format!("{name}, K = 0, s"), 2, seconds[0]),
        Figure::cost(format!("{name}, K = 1, s"), 2, seconds[1]),
        Figure::cost(format!("{name}, K = 1 minus K = 0, s"), 2, seconds[1] - seconds[0]),
    ])
}

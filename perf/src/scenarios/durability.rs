//! The cost of synchronous replication (`min-sync-replicas`): throughput, CPU and failover time.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use super::{cluster, sentinel};
use crate::client::Reply;
use crate::compare::{Figure, Measurement, Round, Scenario, Setup, Spread};
use crate::error::Failure;
use crate::generator::{LoadResult, Random, Requests};
use crate::keys::{KeyShape, fill};
use crate::replication::{replicate, wait_for_link, wait_for_members, wait_until_caught_up};
use crate::server::{Program, Server, find_on_path};
use crate::tools::{Load, Operation};
use crate::wait::poll_until;
use crate::{etcd, machine};

const LOAD: Load = Load { keys: 100_000, ..Load::standard_set(1) };
const REPLICAS: usize = 2;
/// How many short measurements each load takes from each of the two modes.
const REPEATS: usize = 3;
/// The server options for K = 0 and K = 1.
const MODES: [&[&str]; 2] = [&["--min-sync-replicas", "0"], &["--min-sync-replicas", "1"]];
const NO_SYNC_DELAY: &[&str] = &["--repl-diskless-sync-delay", "0"];
const ON_DISK: &[&str] =
    &["--min-sync-replicas", "1", "--appendonly", "yes", "--appendfsync", "always"];

/// How long a client waits for etcd during a failover. etcd holds a write that it has forwarded to
/// the dead leader for seven seconds.
const ETCD_ATTEMPT: Duration = Duration::from_millis(50);

/// Synchronous replication, compared with asynchronous replication, WAIT and etcd (from PATH).
#[derive(clap::Args)]
pub struct Durability {}

impl Scenario for Durability {
    const NAME: &str = "durability";
    const TITLE: &str = "Synchronous replication";
    const ROUNDS: (usize, usize) = (5, 2);
    const SECONDS: (f64, f64) = (1.5, 0.5);
    const PARTS: &[&str] = &["load", "wait", "cluster", "sentinel", "etcd"];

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
             is 1000.\n\
             - On disk: Ringfort with K = 1 and `appendfsync always`, and three etcd members with \
             default settings. The servers share both CPUs and one disk. Each connection has a \
             thread, and writes to the primary or leader. Ringfort fails over under Sentinel. \
             etcd's election timeout is one second, and its client gives up an attempt after {} ms.",
            setup.server_cpu,
            setup.load_cpu,
            LOAD.connections,
            LOAD.value_bytes,
            LOAD.keys,
            cluster::NODE_TIMEOUT_MS,
            ETCD_ATTEMPT.as_millis(),
        )
    }

    fn prepare(&self, setup: &Setup) -> Result<Vec<String>, Failure> {
        let mut labels = setup.check_servers()?;
        match find_etcd(setup) {
            Some(_) => {
                labels.push(machine::tool_version("etcd", "--version").replace(" Version:", ""))
            }
            None if setup.includes("etcd") => {
                eprintln!("skipping the part 'etcd': etcd is not on PATH")
            }
            None => {}
        }
        Ok(labels)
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
        if let Some(etcd) = find_etcd(setup).filter(|_| ringfort.is_ringfort) {
            for turn in round.order(2) {
                match turn {
                    0 => round.record("On disk", 0, ringfort_on_disk(setup, ringfort, index)),
                    _ => round.record("On disk", setup.programs.len(), etcd_on_disk(setup, &etcd)),
                }
            }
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
        let shard =
            Shard::start_on(setup, program, [&[setup.server_cpu], &[setup.load_cpu]], options)?;
        fill(&mut shard.primary.client()?, KeyShape::Benchmark, LOAD.keys, LOAD.value_bytes)?;
        shard.wait_for_replicas()?;
        Ok(shard)
    }

    /// Starts an empty shard. `cpus` are those of the primary and those of the replicas.
    fn start_on(
        setup: &Setup,
        program: &Program,
        cpus: [&[usize]; 2],
        options: &[&str],
    ) -> Result<Shard, Failure> {
        let unlimited = ["--client-output-buffer-limit", "replica 0 0 0"];
        let mut options = [NO_SYNC_DELAY, &unlimited, options].concat();
        let primary = setup.start_on(program, cpus[0], 1, &options)?;
        let mut shard = Shard { primary, replicas: Vec::new() };
        if program.is_ringfort {
            options.extend(["--io-spin-us", "0"]);
        }
        for _ in 0..REPLICAS {
            let replica = setup.start_on(program, cpus[1], 1, &options)?;
            replicate(&replica, &shard.primary)?;
            wait_for_link(&replica, Instant::now())?;
            shard.replicas.push(replica);
        }
        wait_for_members(&shard.primary, REPLICAS + 1)?;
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

fn find_etcd(setup: &Setup) -> Option<PathBuf> {
    find_on_path("etcd").filter(|_| setup.includes("etcd"))
}

fn ringfort_on_disk(setup: &Setup, program: &Program, round: usize) -> Measurement {
    let shard = Shard::start_on(setup, program, [&setup.both_cpus(); 2], ON_DISK)?;
    let rate = writes_per_second(setup, || {
        let mut client = shard.primary.client()?;
        Ok(move |key: &[u8], value: &[u8]| match client.command(&[b"SET", key, value])? {
            Reply::Simple(_) => Ok(()),
            other => Err(std::io::Error::other(format!("{other:?}"))),
        })
    })?;
    drop(shard);
    Ok(on_disk_figures(rate, sentinel::write_outage(setup, program, round, ON_DISK)?))
}

fn etcd_on_disk(setup: &Setup, program: &Path) -> Measurement {
    let mut members = etcd::start_cluster(setup, program)?;
    let rate = writes_per_second(setup, || {
        let client = etcd::Client::connect(members[0].port, Duration::from_secs(10));
        let mut client = client.map_err(Failure::io("connecting to etcd"))?;
        Ok(move |key: &[u8], value: &[u8]| client.put(key, value))
    })?;
    let killed = Instant::now();
    members.remove(0);
    poll_until("a write succeeds again", sentinel::RETRY_DELAY, || {
        let client = etcd::Client::connect(members[0].port, ETCD_ATTEMPT);
        Ok(client.and_then(|mut client| client.put(b"key", b"value")).is_ok())
    })?;
    Ok(on_disk_figures(rate, killed.elapsed().as_secs_f64()))
}

fn on_disk_figures(writes_per_second: f64, outage_s: f64) -> Vec<Figure> {
    vec![
        Figure::rate("writes per second", 0, writes_per_second),
        Figure::cost("from a kill to the next write, s", 2, outage_s),
    ]
}

/// Writes random keys through the functions that `connect` returns, each on its own thread.
fn writes_per_second<W: FnMut(&[u8], &[u8]) -> std::io::Result<()> + Send>(
    setup: &Setup,
    connect: impl Fn() -> Result<W, Failure>,
) -> Result<f64, Failure> {
    let writers = (0..LOAD.connections).map(|_| connect()).collect::<Result<Vec<_>, _>>()?;
    let start = Instant::now() + setup.window() / 4;
    let run = |seed: u64, mut write: W| {
        let (mut random, mut count) = (Random::new(seed), 0);
        loop {
            let mut key = Vec::new();
            KeyShape::Benchmark.write(random.below(LOAD.keys), &mut key);
            write(&key, &[b'x'; LOAD.value_bytes]).map_err(Failure::io("writing"))?;
            match Instant::now().checked_duration_since(start) {
                Some(elapsed) if elapsed > setup.window() => return Ok(count),
                measured => count += u64::from(measured.is_some()),
            }
        }
    };
    let count = thread::scope(|scope| {
        let threads = (1..).zip(writers).map(|(seed, write)| scope.spawn(move || run(seed, write)));
        let threads: Vec<_> = threads.collect();
        threads
            .into_iter()
            .map(|it| it.join().expect("no writer panics"))
            .sum::<Result<u64, Failure>>()
    })?;
    Ok(count as f64 / setup.seconds)
}

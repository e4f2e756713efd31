//! The cost of a full sync and of a live replica, for the primary.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::gibibytes;
use crate::client::info_field;
use crate::compare::{Figure, Measurement, Round, Scenario, Setup};
use crate::error::Failure;
use crate::generator::{self, Random};
use crate::keys::{KeyShape, fill};
use crate::probe::{Latencies, Probe};
use crate::process::{settled_pss_bytes, tree_cpu_ns, tree_pss_bytes};
use crate::replication::{
    MemorySampler, RandomValues, WRITER_PIPELINE, Writer, fill_randomly, loopback_seconds,
    replicate, set_batch, wait_for_link, wait_until_caught_up,
};
use crate::server::{Program, Server};
use crate::tools::Load;

const STREAM_LOAD: Load = Load::standard_set(16);
const BACKLOG_BYTES: u64 = 64 << 20;
const SMALL_VALUE_BYTES: u64 = 16;

fn small_keys(setup: &Setup) -> u64 {
    setup.pick(10_000_000, 1_000_000)
}

/// Full sync under load, and the CPU and memory cost of live replicas.
#[derive(clap::Args)]
pub struct Replication {
    /// MiB of values in the full sync [default: 1638, or 191 with --quick].
    #[arg(long)]
    mebibytes: Option<u64>,
    /// Size of each value.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u64).range(1..))]
    value_bytes: u64,
}

impl Scenario for Replication {
    const NAME: &str = "sync";
    const TITLE: &str = "Replication";
    const ROUNDS: (usize, usize) = (5, 2);
    const SECONDS: (f64, f64) = (3.0, 1.0);
    const PARTS: &[&str] = &["full-sync", "idle-sync", "stream", "log"];

    fn method(&self, setup: &Setup) -> String {
        format!(
            "The primary runs on CPU {}; its replicas and the clients run on CPU {}. CPU time and \
             memory (PSS) include the primary's child processes.\n\n\
             - Full sync: an empty replica syncs {:.2} GiB of random {}-byte values. One connection \
             overwrites random keys at full speed (pipeline {WRITER_PIPELINE}), and a probe sends a \
             GET every millisecond. *Before* is {} s of this load without a replica. *During* is \
             from REPLICAOF to `master_link_status:up`; then the writer stops and the replica \
             catches up. GET latency ends when the reply reaches the client's socket; *at the \
             client* adds the probe's scheduling delay. The log is `mem_total_replication_buffers`.\n\
             - Idle sync: the same without clients, with `rdbcompression no` and `rdbchecksum no`, \
             and once more with {} values of {SMALL_VALUE_BYTES} bytes. *Socket* is the time to send as \
             many bytes as the sync did through a loopback socket into fresh memory.\n\
             - Live replica: SETs of {} bytes, {} connections, pipeline {}, {} random keys.\n\
             - Replication log: four times the {} MiB backlog is written, and memory is read once \
             all replicas have caught up.",
            setup.server_cpu,
            setup.load_cpu,
            gibibytes(self.data_bytes(setup)),
            self.value_bytes,
            setup.seconds,
            small_keys(setup),
            STREAM_LOAD.value_bytes,
            STREAM_LOAD.connections,
            STREAM_LOAD.pipeline,
            STREAM_LOAD.keys,
            BACKLOG_BYTES >> 20,
        )
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        if setup.includes("full-sync") {
            round.interleave("Full sync", |program| self.full_sync(setup, program));
        }
        if setup.includes("idle-sync") {
            let large = (self.data_bytes(setup) / self.value_bytes, self.value_bytes);
            round.interleave("Idle sync", |program| {
                let sizes = [large, (small_keys(setup), SMALL_VALUE_BYTES)];
                Ok([idle_sync(setup, program, sizes[0])?, idle_sync(setup, program, sizes[1])?]
                    .concat())
            });
        }
        if setup.includes("stream") {
            round.interleave("Live replica", |program| live_replica(setup, program));
        }
        if setup.includes("log") {
            round.interleave("Replication log", |program| {
                Ok([self.log(setup, program, 1)?, self.log(setup, program, 10)?].concat())
            });
        }
        Ok(())
    }
}

// A primary waits for its replicas at shutdown. Replicas are therefore declared after the primary
// in these functions, so that they are dropped first.
impl Replication {
    fn data_bytes(&self, setup: &Setup) -> u64 {
        self.mebibytes.unwrap_or(setup.pick(1_638, 191)) << 20
    }

    fn full_sync(&self, setup: &Setup, program: &Program) -> Measurement {
        let primary = start(setup, program, setup.server_cpu, &[])?;
        let values = RandomValues::new(self.value_bytes as usize);
        let keys = self.data_bytes(setup) / self.value_bytes;
        fill_randomly(&primary, keys, &values)?;
        let replica = start(setup, program, setup.load_cpu, &[])?;

        let writer = Writer::start(&primary, keys, values)?;
        let probe = Probe::start(&primary, keys)?;
        sleep(setup.window() / 4);
        probe.take();
        let (written, began) = (writer.written(), Instant::now());
        sleep(setup.window());
        let before = probe.take();
        let rate_before = (writer.written() - written) as f64 / began.elapsed().as_secs_f64();

        let pss_before = tree_pss_bytes(primary.pid)?;
        let memory = MemorySampler::start(&primary)?;
        probe.take();
        let cpu_before = tree_cpu_ns(primary.pid)?;
        let (written, began) = (writer.written(), Instant::now());
        replicate(&replica, &primary)?;
        wait_for_link(&replica, began)?;
        let link_up = began.elapsed().as_secs_f64();
        let rate_during = (writer.written() - written) as f64 / link_up;
        let during = probe.take();
        writer.stop()?;
        probe.stop()?;
        wait_until_caught_up(&primary, &replica, began)?;
        let caught_up = began.elapsed().as_secs_f64();
        let cpu_ns = tree_cpu_ns(primary.pid)?.saturating_sub(cpu_before);
        let peak = memory.stop()?;

        let data_bytes = (keys * (self.value_bytes + 16)) as f64;
        let extra = |bytes: u64| bytes.saturating_sub(pss_before) as f64 / data_bytes;
        let mut figures = vec![
            Figure::cost("time until the link is up, s", 2, link_up),
            Figure::cost("time until the replica has caught up, s", 2, caught_up),
            Figure::cost("peak extra memory / data size", 3, extra(peak.pss_bytes)),
            Figure::cost(
                "peak extra memory without the log / data size",
                3,
                extra(peak.pss_without_log_bytes),
            ),
            Figure::cost("peak log size, MiB", 0, mebibytes(peak.log_bytes)),
            Figure::cost("CPU time of the primary, s", 2, cpu_ns as f64 / 1e9),
        ];
        for (when, times, rate) in
            [("before", before, rate_before), ("during", during, rate_during)]
        {
            let socket = Latencies::of(times.at_socket)?;
            let client = Latencies::of(times.at_client)?;
            figures.extend([
                Figure::cost(format!("GET p50 {when}, µs"), 0, socket.p50_us),
                Figure::cost(format!("GET p99 {when}, µs"), 0, socket.p99_us),
                Figure::cost(format!("GET max {when}, ms"), 1, socket.max_us / 1e3),
                Figure::cost(format!("GET p99 at the client {when}, µs"), 0, client.p99_us),
                Figure::rate(format!("SETs per second {when}, thousands"), 1, rate / 1e3),
            ]);
        }
        Ok(figures)
    }

    fn log(&self, setup: &Setup, program: &Program, replica_count: usize) -> Measurement {
        const BATCH: u64 = 500;
        let options = ["--repl-backlog-size", &BACKLOG_BYTES.to_string()];
        let primary = start(setup, program, setup.server_cpu, &options)?;
        let replicas = (0..replica_count).map(|_| attach_replica(setup, program, &primary));
        let replicas = replicas.collect::<Result<Vec<_>, _>>()?;
        let values = RandomValues::new(self.value_bytes as usize);
        let (mut client, mut random) = (primary.client()?, Random::new(3));
        for _ in 0..4 * BACKLOG_BYTES / (BATCH * self.value_bytes) {
            set_batch(&mut client, &values, &mut random, BATCH, |random| random.below(1000))?;
        }
        for replica in &replicas {
            wait_until_caught_up(&primary, replica, Instant::now())?;
        }
        let info = client.info("memory")?;
        let field = |name| info_field(&info, name).and_then(|text| text.parse().ok());
        let pss =
            settled_pss_bytes(primary.pid, Duration::from_millis(500), Duration::from_secs(5))?;
        let replicas = if replica_count == 1 { "replica" } else { "replicas" };
        let figure = |name, bytes: Option<u64>| {
            let name = format!("{name} with {replica_count} {replicas}, MiB");
            Figure::cost(name, 1, bytes.map_or(f64::NAN, mebibytes))
        };
        Ok(vec![
            figure("replication buffers", field("mem_total_replication_buffers")),
            figure("backlog", field("mem_replication_backlog")),
            figure("memory of the primary", Some(pss)),
        ])
    }
}

fn idle_sync(setup: &Setup, program: &Program, (keys, value_bytes): (u64, u64)) -> Measurement {
    let options = ["--rdbcompression", "no", "--rdbchecksum", "no"];
    let primary = start(setup, program, setup.server_cpu, &options)?;
    fill_randomly(&primary, keys, &RandomValues::new(value_bytes as usize))?;
    let replica = start(setup, program, setup.load_cpu, &options)?;
    let began = Instant::now();
    replicate(&replica, &primary)?;
    wait_for_link(&replica, began)?;
    let seconds = began.elapsed().as_secs_f64();
    drop((replica, primary));
    // A key has 16 bytes, and its entry about 4 more.
    let socket_seconds = loopback_seconds((keys * (value_bytes + 20)) as usize, setup.server_cpu)?;
    Ok(vec![
        Figure::cost(format!("{value_bytes}-byte values, s"), 2, seconds),
        Figure::cost(format!("{value_bytes}-byte values / socket"), 1, seconds / socket_seconds),
    ])
}

fn live_replica(setup: &Setup, program: &Program) -> Measurement {
    let primary = start(setup, program, setup.server_cpu, &[])?;
    fill(&mut primary.client()?, KeyShape::Benchmark, STREAM_LOAD.keys, STREAM_LOAD.value_bytes)?;
    let (pid, window) = (Some(primary.pid), setup.window());
    let cpu_us = || generator::run(&STREAM_LOAD, primary.port, pid, window / 4, window)?.cpu_us();
    let without = cpu_us()?;
    let replica = attach_replica(setup, program, &primary)?;
    wait_until_caught_up(&primary, &replica, Instant::now())?;
    let with = cpu_us()?;
    wait_until_caught_up(&primary, &replica, Instant::now())?;
    Ok(vec![
        Figure::cost("CPU per SET without a replica, µs", 3, without),
        Figure::cost("CPU per SET with a replica, µs", 3, with),
        Figure::cost("CPU per SET with / without a replica", 3, with / without),
    ])
}

/// Starts `program` as a replica of `primary`, on the load generator's CPU, and waits for its full
/// sync.
fn attach_replica(setup: &Setup, program: &Program, primary: &Server) -> Result<Server, Failure> {
    let replica = start(setup, program, setup.load_cpu, &[])?;
    replicate(&replica, primary)?;
    wait_for_link(&replica, Instant::now())?;
    Ok(replica)
}

/// Starts `program` on `cpu` for the replication benchmark, with diskless sync, the `extra` options
/// and no replica output buffer limit. At the full write rate, a limit would repeatedly disconnect
/// a replica that is still loading.
fn start(setup: &Setup, program: &Program, cpu: usize, extra: &[&str]) -> Result<Server, Failure> {
    let options = [
        &["--repl-diskless-sync", "yes", "--repl-diskless-sync-delay", "0"][..],
        &["--repl-diskless-load", "swapdb", "--client-output-buffer-limit", "replica 0 0 0"],
        extra,
    ];
    setup.start_on(program, &[cpu], 1, &options.concat())
}

fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

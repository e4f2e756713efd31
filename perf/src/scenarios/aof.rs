//! The cost of the append-only file (AOF): writes, startup and rewrites.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::Path;
use std::thread::sleep;
use std::time::Instant;

use super::gibibytes;
use crate::client::{ask, encode_command, info_field};
use crate::compare::{Figure, Measurement, Round, Scenario, Setup};
use crate::error::Failure;
use crate::generator::{self, LoadResult, Random};
use crate::keys::KeyShape;
use crate::probe::{Latencies, Probe};
use crate::process::tree_pss_bytes;
use crate::replication::{MemorySampler, RandomValues, Writer, fill_randomly};
use crate::server::{Program, Server};
use crate::tools::Load;
use crate::wait::wait_until;

const LOAD: Load = Load::standard_set(1);
const REWRITE_VALUE_BYTES: usize = 1024;
/// Server options that enable the AOF. Automatic rewrites are off, because one could start in the
/// middle of a measurement.
const AOF_ON: &[&str] = &["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"];

/// AOF: CPU per write, fsync throughput, startup time and rewrites.
#[derive(clap::Args)]
pub struct Aof {}

impl Scenario for Aof {
    const NAME: &str = "aof";
    const TITLE: &str = "Append-only file (AOF)";
    const ROUNDS: (usize, usize) = (5, 1);
    const SECONDS: (f64, f64) = (2.0, 0.5);
    const PARTS: &[&str] = &["everysec", "always", "startup", "rewrite"];

    fn method(&self, setup: &Setup) -> String {
        format!(
            "Servers run on CPU {} and the load on CPU {}; with `always`, servers may use both. The \
             load is SETs of {} bytes on {} connections. Startup is the time to load {:.2} GiB of \
             SETs and answer PING. The rewrite covers {:.2} GiB of values while one connection \
             overwrites them. GET latency ends when the reply reaches the client's socket.",
            setup.server_cpu,
            setup.load_cpu,
            LOAD.value_bytes,
            LOAD.connections,
            gibibytes(file_bytes(setup)),
            gibibytes(rewrite_bytes(setup)),
        )
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        for (part, measure) in Self::PARTS.iter().zip([everysec, always, startup, rewrite]) {
            if setup.includes(part) {
                round.interleave("Results", |program| measure(setup, program));
            }
        }
        Ok(())
    }
}

fn file_bytes(setup: &Setup) -> u64 {
    setup.pick(1_638, 200) << 20
}

fn rewrite_bytes(setup: &Setup) -> u64 {
    setup.pick(1_024, 200) << 20
}

/// Measures the CPU time per SET without an AOF and with `appendfsync everysec`, alternating the
/// load between two servers.
fn everysec(setup: &Setup, program: &Program) -> Measurement {
    let servers = [setup.start(program, &[])?, setup.start(program, AOF_ON)?];
    let mut figures = Vec::new();
    for pipeline in [1, 16] {
        let without = set(setup, &servers[0], pipeline)?.cpu_us()?;
        let with = set(setup, &servers[1], pipeline)?.cpu_us()?;
        figures.extend([
            Figure::cost(format!("CPU per SET without AOF, pipeline {pipeline}, µs"), 2, without),
            Figure::cost(format!("CPU per SET with `everysec`, pipeline {pipeline}, µs"), 2, with),
            Figure::cost(format!("`everysec` / no AOF, pipeline {pipeline}"), 2, with / without),
        ]);
    }
    Ok(figures)
}

fn always(setup: &Setup, program: &Program) -> Measurement {
    // Background threads sync and write the file, so every server may use both CPUs.
    let options = ["--appendonly", "yes", "--appendfsync", "always"];
    let server = setup.start_on(program, &setup.both_cpus(), 1, &options)?;
    let rate = set(setup, &server, 1)?.requests_per_second;
    Ok(vec![Figure::rate("SETs per second with `always`", 0, rate)])
}

fn set(setup: &Setup, server: &Server, pipeline: usize) -> Result<LoadResult, Failure> {
    let window = setup.window();
    generator::run(&Load { pipeline, ..LOAD }, server.port, Some(server.pid), window / 4, window)
}

fn startup(setup: &Setup, program: &Program) -> Measurement {
    let mut began = Instant::now();
    let prepare = |directory: &Path| {
        write_aof(directory, file_bytes(setup)).map_err(Failure::path("writing", directory))?;
        began = Instant::now();
        Ok(())
    };
    let _server = setup.start_prepared(program, &[setup.server_cpu], 1, AOF_ON, prepare)?;
    Ok(vec![Figure::cost("startup, s", 2, began.elapsed().as_secs_f64())])
}

/// Creates `appendonlydir` in `parent`, with a manifest and an AOF of about `bytes_min` bytes of
/// SETs, but no less. Every call writes the same data.
fn write_aof(parent: &Path, bytes_min: u64) -> std::io::Result<()> {
    let directory = parent.join("appendonlydir");
    fs::create_dir(&directory)?;
    let name = "appendonly.aof.1.incr.aof";
    fs::write(directory.join("appendonly.aof.manifest"), format!("file {name} seq 1 type i\n"))?;
    let mut file = BufWriter::with_capacity(1 << 20, File::create(directory.join(name))?);
    let (mut random, mut command, mut key) = (Random::new(7), Vec::new(), Vec::new());
    encode_command(&mut command, &[b"SELECT", b"0"]);
    let mut written = 0;
    while written < bytes_min {
        file.write_all(&command)?;
        written += command.len() as u64;
        command.clear();
        key.clear();
        KeyShape::Benchmark.write(random.below(LOAD.keys), &mut key);
        encode_command(&mut command, &[b"SET", &key, &[b'x'; LOAD.value_bytes]]);
    }
    // Sync now, so that writeback does not count against the server's startup.
    file.into_inner()?.sync_all()
}

fn rewrite(setup: &Setup, program: &Program) -> Measurement {
    let server = setup.start(program, AOF_ON)?;
    let keys = rewrite_bytes(setup) / REWRITE_VALUE_BYTES as u64;
    let values = RandomValues::new(REWRITE_VALUE_BYTES);
    fill_randomly(&server, keys, &values)?;
    let writer = Writer::start(&server, keys, values)?;
    let probe = Probe::start(&server, keys)?;
    let mut client = server.client()?;
    let window = setup.window();
    sleep(window / 4);
    probe.take();
    sleep(window);
    let before = probe.take();
    let memory_before = tree_pss_bytes(server.pid)?;
    let memory = MemorySampler::start(&server)?;
    probe.take();
    ask(&mut client, &["BGREWRITEAOF"])?;
    wait_until("the AOF rewrite is complete", || {
        let info = client.info("persistence")?;
        let field = |name| info_field(&info, name);
        let is_done = field("aof_rewrite_in_progress") == Some("0")
            && field("aof_rewrite_scheduled") == Some("0")
            && field("aof_last_rewrite_time_sec") != Some("-1");
        Ok(is_done)
    })?;
    let during = probe.take();
    let peak = memory.stop()?;
    writer.stop()?;
    probe.stop()?;

    let p999 = |times| Latencies::of(times).map(|latencies| latencies.p999_us);
    let growth = peak.pss_bytes as f64 / memory_before as f64;
    Ok(vec![
        Figure::cost("peak memory during / before a rewrite", 2, growth),
        Figure::cost("GET p99.9 before a rewrite, µs", 0, p999(before.at_socket)?),
        Figure::cost("GET p99.9 during a rewrite, µs", 0, p999(during.at_socket)?),
    ])
}

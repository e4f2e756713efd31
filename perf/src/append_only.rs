//! What an append-only file costs, beside the same server without one and beside the peers.
//!
//! Four parts, in each round and of every kind: CPU per SET with `everysec`; throughput with `always`; the start from a file of
//! commands, which this program writes, the same for all; and a rewrite while keys are overwritten and a probe asks for some
//! (see `sync.rs` and `probe.rs`). The kinds take turns.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::client::{ask, encode_command, info_field};
use crate::error::Failure;
use crate::generator::{self, Random};
use crate::keys::KeyShape;
use crate::probe::{Latencies, Probe};
use crate::process::tree_pss_bytes;
use crate::record::Record;
use crate::server::{Program, Server};
use crate::sync::{MemoryWatch, Values, Writer, fill_randomly};
use crate::tools::{Load, Verb};
use crate::waiting::wait_until;

#[derive(Clone, Debug)]
pub struct Plan {
    pub rounds: usize,
    /// How long one load is measured.
    pub seconds: f64,
    /// Of the file that servers start from.
    pub file_bytes: u64,
    /// Of the values in a server whose file is rewritten.
    pub data_bytes: u64,
    pub server_cpu: usize,
    pub load_cpu: usize,
    pub ringfort_arguments: Vec<String>,
}

pub const CONNECTIONS: usize = 50;
pub const VALUE_BYTES: usize = 64;
const KEYS: u64 = 1_000_000;
/// Of the values of the server whose file is rewritten.
const REWRITTEN_VALUE_BYTES: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Figure {
    /// CPU per SET in µs, at this pipeline, without a file and with one.
    Without(usize),
    EverySecond(usize),
    /// SETs a second at pipeline 1.
    Always,
    /// Seconds from the start of the process to its first PONG.
    Start,
    /// The most memory during a rewrite, to that before.
    RewriteMemory,
    /// Of a GET, in µs, before a rewrite and during it.
    LatencyBefore,
    LatencyDuring,
}

pub const PIPELINES: [usize; 2] = [1, 16];

pub type Results = Record<Plan, (Figure, f64)>;

pub fn run(plan: &Plan, subject: &Program, peers: &[Program]) -> Result<Results, Failure> {
    let shown = |plan: &Plan, program: &Program| {
        start(plan, program, &[plan.server_cpu], &["--appendonly", "yes"])
    };
    let parts = [every_second, always, begin_from_file, rewrite];
    Results::measure(plan, plan.rounds, plan.load_cpu, subject, peers, shown, &parts)
}

type Measured = crate::figures::Measured<Figure>;

fn start(
    plan: &Plan,
    program: &Program,
    cpus: &[usize],
    options: &[&str],
) -> Result<Server, Failure> {
    let mut arguments = program.one_shard(&plan.ringfort_arguments);
    arguments.extend(options);
    Server::start(program, cpus, &arguments)
}

/// Both servers live at the same time and are asked in turns.
fn every_second(plan: &Plan, program: &Program) -> Measured {
    // A rewrite in the middle would count for one and not for the other.
    let with = ["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"];
    let without = start(plan, program, &[plan.server_cpu], &[])?;
    let with = start(plan, program, &[plan.server_cpu], &with)?;
    let mut values = Vec::new();
    for pipeline in PIPELINES {
        let kinds = [(&without, Figure::Without(pipeline)), (&with, Figure::EverySecond(pipeline))];
        for (server, figure) in kinds {
            let measured = set(plan, server, pipeline)?;
            values.push((figure, measured.cpu_us_per_request.unwrap_or(f64::NAN)));
        }
    }
    Ok(values)
}

fn always(plan: &Plan, program: &Program) -> Measured {
    // The server has threads that sync, and the peers' systems threads that write: nobody is kept from the other CPU.
    let cpus = [plan.server_cpu, plan.load_cpu];
    let server = start(plan, program, &cpus, &["--appendonly", "yes", "--appendfsync", "always"])?;
    Ok(vec![(Figure::Always, set(plan, &server, 1)?.requests_per_second)])
}

fn set(plan: &Plan, server: &Server, pipeline: usize) -> Result<generator::Measured, Failure> {
    let load = Load {
        verb: Verb::Set,
        pipeline,
        connections: CONNECTIONS,
        value_bytes: VALUE_BYTES,
        keys: KEYS,
    };
    let window = Duration::from_secs_f64(plan.seconds);
    generator::run(&load, server.port, Some(server.pid), window / 4, window)
}

fn begin_from_file(plan: &Plan, program: &Program) -> Measured {
    let mut arguments = program.one_shard(&plan.ringfort_arguments);
    arguments.extend(["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"]);
    let mut began = Instant::now();
    let prepare = |folder: &Path| {
        write_file(folder, plan.file_bytes).map_err(Failure::path("writing", folder))?;
        began = Instant::now();
        Ok(())
    };
    let _server = Server::start_prepared(program, &[plan.server_cpu], &arguments, prepare)?;
    Ok(vec![(Figure::Start, began.elapsed().as_secs_f64())])
}

/// A folder of append-only files with SETs of random keys.
fn write_file(folder: &Path, bytes_min: u64) -> std::io::Result<()> {
    let folder = folder.join("appendonlydir");
    fs::create_dir(&folder)?;
    let name = "appendonly.aof.1.incr.aof";
    fs::write(folder.join("appendonly.aof.manifest"), format!("file {name} seq 1 type i\n"))?;
    let mut file = BufWriter::with_capacity(1 << 20, File::create(folder.join(name))?);
    let (mut random, mut command, mut key) = (Random::new(7), Vec::new(), Vec::new());
    encode_command(&mut command, &[b"SELECT", b"0"]);
    let mut written = 0;
    while written < bytes_min {
        file.write_all(&command)?;
        written += command.len() as u64;
        command.clear();
        key.clear();
        KeyShape::Benchmark.write(random.below(KEYS), &mut key);
        encode_command(&mut command, &[b"SET", &key, &[b'x'; VALUE_BYTES]]);
    }
    // Writing it back to the disk is not the server's affair.
    file.into_inner()?.sync_all()
}

fn rewrite(plan: &Plan, program: &Program) -> Measured {
    let options = ["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"];
    let server = start(plan, program, &[plan.server_cpu], &options)?;
    let keys = plan.data_bytes / REWRITTEN_VALUE_BYTES as u64;
    let values = Values::new(REWRITTEN_VALUE_BYTES);
    fill_randomly(&server, keys, &values)?;
    let writer = Writer::start(&server, keys, values)?;
    let probe = Probe::start(&server, keys)?;
    let mut client = server.client()?;
    let window = Duration::from_secs_f64(plan.seconds);
    sleep(window / 4);
    probe.take();
    sleep(window);
    let before = probe.take();
    let memory_before = tree_pss_bytes(server.pid)?;
    let memory = MemoryWatch::start(&server)?;
    probe.take();
    ask(&mut client, &["BGREWRITEAOF"])?;
    wait_until("the file has been rewritten", || {
        let info = client.info("persistence")?;
        let field = |name| info_field(&info, name);
        let is_over = field("aof_rewrite_in_progress") == Some("0")
            && field("aof_rewrite_scheduled") == Some("0")
            && field("aof_last_rewrite_time_sec") != Some("-1");
        Ok(is_over)
    })?;
    let during = probe.take();
    let peak = memory.stop()?;
    writer.stop()?;
    probe.stop()?;
    let never = || Failure::Setup("the probe was never answered".to_owned());
    let latency = |times: Vec<f64>| Latencies::of(times).map(|it| it.p999_us).ok_or_else(never);
    Ok(vec![
        (Figure::RewriteMemory, peak.pss_bytes as f64 / memory_before as f64),
        (Figure::LatencyBefore, latency(before.in_socket)?),
        (Figure::LatencyDuring, latency(during.in_socket)?),
    ])
}

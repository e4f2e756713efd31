//! Data larger than memory, compared with memcached's extstore and with the disk's limits.

mod cgroup;
mod fio;
mod memcached;
mod node;
mod readers;
mod spinner;
mod steady;
mod steal;

use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Instant;

use self::fio::{FIO, Fio};
use self::memcached::{MEMCACHED, Memcached, TextClient};
use self::node::Node;
use self::readers::{Connection, DEPTH, Readers};
use self::steady::SteadyState;
use self::steal::CpuTimes;
use crate::background::BackgroundTask;
use crate::compare::{Baseline, Figure, Measurement, Round, Scenario, Setup};
use crate::error::Failure;
use crate::machine::tool_version;
use crate::process::cpu_ns;
use crate::replication::loopback_seconds;
use crate::server::find_on_path;

const VALUE_BYTES: [usize; 3] = [256, 4 << 10, 64 << 10];

const RINGFORT_COLUMN: usize = 0;
const MEMCACHED_COLUMN: usize = 1;
const LIMIT_COLUMN: usize = 2;

const READS: &str = "Uniform reads";
const SYNC: &str = "Full sync";

/// Cold values on disk: reads, overwrites, memory, a full sync, and a cache's steady state.
///
/// Needs memcached, fio, and the right to create a memory cgroup. The steady state needs only fio.
#[derive(clap::Args)]
pub struct Tier {
    #[command(flatten)]
    steady_state: SteadyState,
}

impl Scenario for Tier {
    const NAME: &str = "tier";
    const TITLE: &str = "Data larger than memory";
    const ROUNDS: (usize, usize) = (3, 1);
    const SECONDS: (f64, f64) = (5.0, 2.0);
    const PARTS: &[&str] = &[
        "reads",
        "hot-key",
        "sync",
        "overwrites",
        "memory",
        steady::ALL_PART,
        steady::CACHE_PART,
        steady::MIGRATION_PART,
        steady::HOT_KEY_PART,
    ];
    const BASELINE: Baseline = Baseline::OtherProgram;

    fn method(&self, setup: &Setup) -> String {
        let mut paragraphs = Vec::new();
        if includes_uniform_parts(setup) {
            paragraphs.push(uniform_method(setup));
        }
        if steady::is_selected(setup) {
            paragraphs.push(self.steady_state.method(setup));
        }
        paragraphs.join("\n\n")
    }

    fn prepare(&self, setup: &Setup) -> Result<Vec<String>, Failure> {
        if setup.includes("reads") {
            required(MEMCACHED)?;
        }
        required(FIO)?;
        let mut labels = setup.check_servers()?;
        labels.push(tool_version(MEMCACHED, "--version"));
        labels.push(format!("limit ({})", tool_version(FIO, "--version")));
        Ok(labels)
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        if includes_uniform_parts(setup) {
            run_uniform_parts(setup, round)?;
        }
        self.steady_state.run_round(setup, round)
    }
}

/// Whether any part other than the steady state is selected. Those parts share their servers.
fn includes_uniform_parts(setup: &Setup) -> bool {
    Tier::PARTS.iter().any(|part| !part.starts_with("steady-") && setup.includes(part))
}

fn uniform_method(setup: &Setup) -> String {
    format!(
        "Each server has one worker on CPU {}, {} MiB of memory, and a cgroup that limits it and \
         its page cache to twice that. The values do not compress, and take ten times the memory. \
         Those of 256 bytes take twice the memory, because both servers keep their keys in it.\n\n\
         - Reads come from {DEPTH} connections on CPU {}, each with one GET in flight. Only \
         those of cold values count, and all CPU time is charged to them. memcached reads through the \
         page cache. fio reads whole pages at the same depth, once alone and once while the load's \
         CPU is busy, as it is for the servers.\n\
         - The hot key is also read while fio, on the CPU of the load, saturates the disk instead, \
         and a thread of idle priority keeps the server's CPU busy. That shows the delays which \
         the disk and the host cause. Steal time pauses the server, and decides the p99 if it exceeds 1 %.\n\
         - A full sync goes to a client that discards it. Its limit is the slower of fio's \
         sequential read and a loopback socket. The peak RSS includes the fill.",
        setup.server_cpu,
        memory_bytes(setup) >> 20,
        setup.load_cpu,
    )
}

fn run_uniform_parts(setup: &Setup, round: &mut Round) -> Result<(), Failure> {
    let memory_bytes = memory_bytes(setup);
    let fio = Fio::create(setup, 10 * memory_bytes)?;
    for value_bytes in VALUE_BYTES {
        let data = Data { memory_bytes, value_bytes };
        for column in round.order(3) {
            match column {
                RINGFORT_COLUMN => measure_ringfort(setup, round, data, &fio)?,
                MEMCACHED_COLUMN => measure_memcached(setup, round, data),
                _ => measure_limits(setup, round, data, &fio),
            }
        }
    }
    Ok(())
}

/// The keys and values of one measurement, and the room that a server gets for them.
#[derive(Clone, Copy)]
struct Data {
    memory_bytes: u64,
    value_bytes: usize,
}

impl Data {
    fn bytes(self) -> u64 {
        let factor = if self.value_bytes < 1024 { 2 } else { 10 };
        factor * self.memory_bytes
    }

    fn keys(self) -> u64 {
        self.bytes() / self.value_bytes as u64
    }

    fn disk_bytes(self) -> u64 {
        20 * self.memory_bytes
    }

    fn cgroup_bytes(self) -> u64 {
        2 * self.memory_bytes
    }

    fn label(self, figure: &str) -> String {
        format!("{} B: {figure}", self.value_bytes)
    }

    fn cost(self, figure: &str, digits: usize, value: f64) -> Figure {
        Figure::cost(self.label(figure), digits, value)
    }

    fn read_rate(self, reads_per_second: f64) -> Figure {
        Figure::rate(self.label("reads per second"), 0, reads_per_second)
    }
}

fn memory_bytes(setup: &Setup) -> u64 {
    setup.pick(256 << 20, 128 << 20)
}

fn required(program: &str) -> Result<PathBuf, Failure> {
    find_on_path(program).ok_or_else(|| Failure::Setup(format!("{program} is not on PATH")))
}

fn measure_ringfort(
    setup: &Setup,
    round: &mut Round,
    data: Data,
    fio: &Fio,
) -> Result<(), Failure> {
    let mut record = |section, measurement| round.record(section, RINGFORT_COLUMN, measurement);
    if setup.includes("memory") {
        record("Memory", Node::memory_per_cold_key(setup, data));
    }
    let node = Node::start_filled(setup, data)?;
    if setup.includes("reads") {
        let start = || node.start_readers(1);
        record(READS, reads(setup, data, node.server.pid, || node.cold_reads(), start));
    }
    if setup.includes("hot-key") {
        record("A hot key's GET", node.hot_key_latency(setup, fio));
    }
    if setup.includes("sync") {
        record(SYNC, node.full_sync());
    }
    if setup.includes("overwrites") {
        record("Uniform overwrites", node.overwrites());
    }
    Ok(())
}

fn measure_memcached(setup: &Setup, round: &mut Round, data: Data) {
    if setup.includes("reads") {
        round.record(READS, MEMCACHED_COLUMN, reads_of_memcached(setup, data));
    }
}

fn reads_of_memcached(setup: &Setup, data: Data) -> Measurement {
    let memcached = Memcached::start_filled(setup, &required(MEMCACHED)?, data)?;
    let connect = || TextClient::connect(memcached.server.port).map(Connection::Text);
    reads(
        setup,
        data,
        memcached.server.pid(),
        || memcached.cold_reads(),
        || Readers::start(data, 1, connect),
    )
}

fn measure_limits(setup: &Setup, round: &mut Round, data: Data, fio: &Fio) {
    if setup.includes("reads") {
        round.record(READS, LIMIT_COLUMN, read_limits(setup, data, fio));
    }
    if setup.includes("sync") {
        round.record(SYNC, LIMIT_COLUMN, sync_limit(setup, data, fio));
    }
}

fn read_limits(setup: &Setup, data: Data, fio: &Fio) -> Measurement {
    let alone = fio.random_reads_per_second(setup, data.value_bytes, DEPTH, setup.server_cpu)?;
    let spinner = BackgroundTask::start(|stop| {
        while !stop.load(Relaxed) {}
        Ok(())
    });
    let busy = fio.random_reads_per_second(setup, data.value_bytes, DEPTH, setup.server_cpu)?;
    spinner.finish()?;
    Ok(vec![
        data.read_rate(alone),
        Figure::rate(data.label("reads per second with a busy CPU"), 0, busy),
    ])
}

fn sync_limit(setup: &Setup, data: Data, fio: &Fio) -> Measurement {
    let disk = fio.sequential_bytes_per_second(setup)?;
    let bytes = data.memory_bytes as usize;
    let socket = bytes as f64 / loopback_seconds(bytes, setup.server_cpu)?;
    Ok(vec![Figure::rate(data.label("MB/s"), 0, disk.min(socket) / 1e6)])
}

fn reads(
    setup: &Setup,
    data: Data,
    pid: u32,
    cold_reads: impl Fn() -> Result<f64, Failure>,
    start: impl FnOnce() -> Result<Readers, Failure>,
) -> Measurement {
    let reads_before = cold_reads()?;
    let cpu_before_ns = cpu_ns(pid)?;
    let cpu_times = CpuTimes::now()?;
    let began = Instant::now();
    let readers = start()?;
    thread::sleep(setup.window());
    let counts = readers.stop()?;
    let seconds = began.elapsed().as_secs_f64();
    let cpu_us = (cpu_ns(pid)? - cpu_before_ns) as f64 / 1e3;
    let reads = cold_reads()? - reads_before;
    let requests = (counts.hits + counts.misses) as f64;
    Ok(vec![
        data.read_rate(reads / seconds),
        data.cost("CPU per read, µs", 1, cpu_us / reads),
        data.cost("misses, %", 1, 100.0 * counts.misses as f64 / requests),
        data.cost("steal time, %", 1, cpu_times.steal_percent_since()?),
    ])
}

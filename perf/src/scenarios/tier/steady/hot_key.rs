//! A hot key's latency while clients ask for more cold values than the disk's queue holds.
//!
//! The control has the same load on the disk and the CPUs, but none of it passes through the node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::device::queue_requests;
use super::nodes::{BACKENDS, TierCounters, start_node, tier_options};
use crate::background::BackgroundTask;
use crate::client::{Client, Reply, encode_command, expect_ok};
use crate::compare::{Figure, Measurement, Round, Setup};
use crate::error::Failure;
use crate::generator::Random;
use crate::keys::KeyShape;
use crate::probe::{Latencies, Probe};
use crate::replication::{RandomValues, fill_randomly};
use crate::scenarios::tier::RINGFORT_COLUMN;
use crate::scenarios::tier::fio::Fio;
use crate::scenarios::tier::spinner::Spinner;
use crate::scenarios::tier::steal::CpuTimes;
use crate::server::Server;

const SECTION: &str = "Steady state: a hot key beside saturating cold reads";

const P99_RATIO_GOAL: f64 = 2.0;

/// With small values, the CPUs would be saturated long before the disk.
const VALUE_BYTES: usize = 64 << 10;
const DATA_BYTES: u64 = 512 << 20;
const KEYS: u64 = DATA_BYTES / VALUE_BYTES as u64;
const MEMORY_MIB: u64 = 64;
const TIER_MIB: u64 = 1 << 10;

/// Together, the probes send a GET every millisecond. A single probe would fall ever further behind
/// when a round trip takes longer than that, and its p99 would grow with the measurement's length.
const PROBES: u32 = 20;
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// The samples of this first part of a load are dropped: fio is still starting, and the node gets
/// all MGETs at once.
const RAMP_UP_SHARE: f64 = 0.2;

const KEYS_PER_MGET: usize = 8;
/// The queue of a local NVMe disk, which is among the longest. It is assumed for an unknown disk.
const ASSUMED_QUEUE_REQUESTS: usize = 1_023;

pub fn method() -> String {
    let queue = match queue_requests() {
        Some(requests) => format!("holds {requests} requests"),
        None => format!("is assumed to hold {ASSUMED_QUEUE_REQUESTS} requests"),
    };
    format!(
        "A hot key is read once per millisecond over {PROBES} connections in turn, while clients keep \
         {} random values of {VALUE_BYTES} bytes requested, in MGETs of {KEYS_PER_MGET}. The disk's \
         queue {queue}. In the control, fio reads blocks of that size at that depth, while threads of \
         idle priority keep both CPUs busy. A host that pauses a busy machine thus affects both. \
         A GET is timed from when it was due until the client has read the reply.",
        depth(),
    )
}

/// The number of values that are requested at any time. It is twice the disk's queue, because some
/// of them are in memory or on their way to the client.
fn depth() -> usize {
    let queue = queue_requests().unwrap_or(ASSUMED_QUEUE_REQUESTS);
    (2 * queue).next_multiple_of(KEYS_PER_MGET)
}

pub fn run(setup: &Setup, round: &mut Round) -> Result<(), Failure> {
    let fio = Fio::create(setup, DATA_BYTES)?;
    for index in round.order(BACKENDS.len()) {
        round.record(SECTION, RINGFORT_COLUMN, measure(setup, BACKENDS[index], &fio));
    }
    Ok(())
}

fn measure(setup: &Setup, backend: &str, fio: &Fio) -> Measurement {
    let server = start_node(setup, backend, &tier_options(MEMORY_MIB, TIER_MIB))?;
    fill_randomly(&server, KEYS, &RandomValues::new(VALUE_BYTES))?;
    // The value is below `tier-min-value-size`, so it stays in memory.
    expect_ok(&mut server.client()?, &["SET", "hot", "value"])?;
    let loaded = probe_during(setup, &server, || read_through_node(setup, &server))?;
    let control = probe_during(setup, &server, || read_with_fio(setup, fio))?;

    let goal = format!("{backend}: p99 / the control's p99 (goal: at most {P99_RATIO_GOAL})");
    let ratio = loaded.latencies.p99_us / control.latencies.p99_us;
    let mut figures = vec![Figure::cost(goal, 2, ratio)];
    figures.extend(loaded.figures(&format!("{backend}, cold reads")));
    figures.extend(control.figures(&format!("{backend}, control")));
    Ok(figures)
}

struct ProbedLoad {
    latencies: Latencies,
    reads_per_second: f64,
    steal_percent: f64,
}

impl ProbedLoad {
    fn figures(&self, case: &str) -> Vec<Figure> {
        vec![
            Figure::cost(format!("{case}: p99, µs"), 0, self.latencies.p99_us),
            Figure::cost(format!("{case}: median, µs"), 0, self.latencies.p50_us),
            Figure::context(format!("{case}: disk reads per second"), 0, self.reads_per_second),
            Figure::context(format!("{case}: steal time, %"), 1, self.steal_percent),
        ]
    }
}

/// Measures the hot key's latency while `load` runs. That must last for at least the setup's
/// window, and return its disk reads per second.
fn probe_during(
    setup: &Setup,
    server: &Server,
    load: impl FnOnce() -> Result<f64, Failure> + Send,
) -> Result<ProbedLoad, Failure> {
    let probes = start_probes(server)?;
    let ramp_up = setup.window().mul_f64(RAMP_UP_SHARE);
    let probed = thread::scope(|scope| {
        let load = scope.spawn(load);
        thread::sleep(ramp_up);
        take_samples(&probes);
        let cpu_times = CpuTimes::now()?;
        thread::sleep(setup.window() - ramp_up);
        let samples = take_samples(&probes);
        let steal_percent = cpu_times.steal_percent_since()?;
        let reads_per_second = load.join().expect("the load does not panic")?;
        Ok(ProbedLoad { latencies: Latencies::of(samples)?, reads_per_second, steal_percent })
    });
    for probe in probes {
        probe.stop()?;
    }
    probed
}

/// A node gives a new connection to the worker with the fewest, so the probes cover all workers.
fn start_probes(server: &Server) -> Result<Vec<Probe>, Failure> {
    let mut probes = Vec::new();
    for _ in 0..PROBES {
        probes.push(Probe::start_every(server, PROBE_INTERVAL, b"", |_, request| {
            encode_command(request, &[b"GET", b"hot"]);
        })?);
        thread::sleep(PROBE_INTERVAL / PROBES);
    }
    Ok(probes)
}

/// The times at the socket leave out a pause of the whole machine unless a GET was in flight, which
/// is much rarer in the control. The times at the client include it under both loads.
fn take_samples(probes: &[Probe]) -> Vec<f64> {
    probes.iter().flat_map(|probe| probe.take().at_client).collect()
}

fn read_with_fio(setup: &Setup, fio: &Fio) -> Result<f64, Failure> {
    let spinners = setup.both_cpus().map(Spinner::start);
    let rate = fio.random_reads_per_second(setup, VALUE_BYTES, depth(), setup.load_cpu)?;
    for spinner in spinners {
        spinner.stop()?;
    }
    Ok(rate)
}

fn read_through_node(setup: &Setup, server: &Server) -> Result<f64, Failure> {
    let mut client = server.client()?;
    let mut connections = Vec::new();
    for _ in 0..depth() / KEYS_PER_MGET {
        connections.push(server.client()?);
    }
    let before = TierCounters::read(&mut client)?;
    let began = Instant::now();
    let reader = BackgroundTask::start(move |stop| read_until(stop, connections));
    thread::sleep(setup.window());
    reader.finish()?;
    let seconds = began.elapsed().as_secs_f64();
    let after = TierCounters::read(&mut client)?;
    Ok(after.value_reads.saturating_sub(before.value_reads) as f64 / seconds)
}

/// Keeps one MGET in flight on each connection. One thread serves them all, as in fio, because
/// dozens of threads would crowd out the worker that shares their CPU.
fn read_until(stop: &AtomicBool, mut connections: Vec<Client>) -> Result<(), Failure> {
    let mut random = Random::new(37);
    for connection in &mut connections {
        send_mget(connection, &mut random)?;
    }
    while !stop.load(Ordering::Relaxed) {
        for connection in &mut connections {
            receive_values(connection)?;
            send_mget(connection, &mut random)?;
        }
    }
    // The remaining reads must not run into the next measurement.
    connections.iter_mut().try_for_each(receive_values)
}

fn send_mget(connection: &mut Client, random: &mut Random) -> Result<(), Failure> {
    let mut keys = vec![Vec::new(); KEYS_PER_MGET];
    for key in &mut keys {
        KeyShape::Benchmark.write(random.below(KEYS), key);
    }
    let mut arguments: Vec<&[u8]> = vec![b"MGET"];
    arguments.extend(keys.iter().map(Vec::as_slice));
    let mut request = Vec::new();
    encode_command(&mut request, &arguments);
    connection.send(&request).map_err(Failure::io("sending MGET"))
}

fn receive_values(connection: &mut Client) -> Result<(), Failure> {
    let is_value =
        |reply: &Reply| matches!(reply, Reply::Bulk(Some(value)) if value.len() == VALUE_BYTES);
    match connection.reply().map_err(Failure::io("reading values"))? {
        Reply::Array(values) if values.iter().all(is_value) => Ok(()),
        Reply::Error(error) => Err(Failure::Setup(format!("MGET returned {error}"))),
        _ => Err(Failure::Setup("MGET did not return all values".into())),
    }
}

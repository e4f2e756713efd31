//! `ringfort-perf`: whole-node load runs beside the peers, and their recorded results.
//!
//! Nothing depends on this crate, and it depends on no other of ours: it sees servers as their users do, as
//! processes that listen on a port. `compare.rs` is the place to start reading.

#![forbid(unsafe_code)]

mod append_only;
mod append_only_report;
mod cache;
mod chart;
mod client;
mod cluster;
mod cluster_report;
mod compare;
mod cores;
mod cores_report;
mod error;
mod figures;
mod flamegraph;
mod generator;
mod goals;
mod inlined;
mod keys;
mod latency;
mod machine;
mod memory;
mod metrics;
mod metrics_report;
mod plan;
mod probe;
mod process;
mod proxy;
mod proxy_report;
mod record;
mod replies;
mod report;
mod results;
mod sentinel;
mod sentinel_report;
mod server;
mod shard_ports;
mod slot_moves;
mod spread;
mod sync;
mod sync_report;
mod tls;
mod tls_report;
mod tools;
mod tracking;
mod tracking_report;
mod types;
mod types_report;
mod waiting;
mod worker;

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::compare::Part;
use crate::error::Failure;
use crate::server::{Program, find_peers};
use crate::tools::{Load, Verb};

/// Whole-node load runs, comparisons and profiles.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    verb: What,
}

#[derive(Subcommand)]
enum What {
    /// Measure ringfort and its peers in turns; write a page, a chart and the samples.
    Compare(CompareArguments),
    /// Measure full syncs and live replicas of ringfort and its peers in turns; write a page and the samples.
    CompareSync(CompareSyncArguments),
    /// Measure commands on collections, and what these weigh, of ringfort and its peers in turns.
    CompareTypes(CompareTypesArguments),
    /// Measure how long clusters of ringfort and its peers take no writes when a primary dies, and what cluster mode
    /// costs a request.
    CompareCluster(CompareClusterArguments),
    /// Measure how long clients of sentinels of ringfort and its peers cannot write when a primary dies, and what it
    /// costs a sentinel to watch a hundred primaries.
    CompareSentinel(Common),
    /// Measure what a request costs that goes through a proxy, beside nutcracker.
    CompareProxy(CompareProxyArguments),
    /// Measure what a request costs a node on several cores, beside the same on one.
    CompareCores(CompareCoresArguments),
    /// Measure what an append-only file costs ringfort and its peers, in turns.
    CompareAof(Common),
    /// Measure GETs, new connections and a full sync over TLS, of ringfort and its peers, in turns.
    CompareTls(Common),
    /// Measure the CPU and the memory that client-side caching takes, of ringfort and its peers, in turns.
    CompareTracking(Common),
    /// Measure how long commands wait while metrics are fetched, from ringfort and its peers, in turns.
    CompareMetrics(Common),
    /// Measure a cache's hit rate, its bytes per key and its RSS under maxmemory.
    CompareCache(CompareCacheArguments),
    /// Put a closed loop of pipelined requests on a running server.
    Load(LoadArguments),
    /// Profile a node under load and draw a flame graph.
    Flamegraph(FlamegraphArguments),
}

#[derive(Args)]
struct Subject {
    /// The server under test; the one that was built beside this program if not given.
    #[arg(long, value_name = "PATH", default_value_os_t = built_beside(), hide_default_value = true)]
    ringfort: PathBuf,
    /// Appended to its command line, split at blanks.
    #[arg(long, value_name = "OPTIONS", default_value = "", allow_hyphen_values = true)]
    ringfort_args: String,
    /// CPU of the server; the first one allowed if not given.
    #[arg(long)]
    server_cpu: Option<usize>,
    /// CPU of the load; the second one allowed if not given.
    #[arg(long)]
    load_cpu: Option<usize>,
}

#[derive(Args)]
struct Peers {
    /// A peer, as NAME='command line prefix'; --port and more are appended. May be repeated. The variable
    /// PEERS takes several, separated by semicolons. redis-server and valkey-server on PATH are peers anyway.
    #[arg(long = "peer", value_name = "NAME=COMMAND", value_parser = Program::parse_peer)]
    named: Vec<Program>,
    /// Measure only against the peers named, not those on PATH.
    #[arg(long)]
    only_named_peers: bool,
}

/// What all comparisons want to know.
#[derive(Args)]
struct Common {
    #[command(flatten)]
    subject: Subject,
    #[command(flatten)]
    peers: Peers,
    /// A few minutes: fewer rounds, shorter runs, less data. The result goes to perf/out, as it is too rough to be
    /// kept.
    #[arg(long)]
    quick: bool,
    #[arg(long)]
    rounds: Option<usize>,
    /// Folder for the results.
    #[arg(long)]
    out: Option<PathBuf>,
}

#[derive(Args)]
struct CompareProxyArguments {
    #[command(flatten)]
    subject: Subject,
    /// How nutcracker's command line begins.
    #[arg(long, value_name = "COMMAND", default_value = "nutcracker")]
    nutcracker: String,
    /// A minute: fewer rounds, shorter runs. The result goes to perf/out.
    #[arg(long)]
    quick: bool,
    #[arg(long)]
    rounds: Option<usize>,
    /// Folder for the results.
    #[arg(long)]
    out: Option<PathBuf>,
}

#[derive(Args)]
struct CompareCoresArguments {
    #[command(flatten)]
    subject: Subject,
    /// Two minutes: fewer rounds, shorter runs. The result goes to perf/out.
    #[arg(long)]
    quick: bool,
    #[arg(long)]
    rounds: Option<usize>,
    /// Folder for the results.
    #[arg(long)]
    out: Option<PathBuf>,
}

#[derive(Args)]
struct CompareArguments {
    #[command(flatten)]
    common: Common,
    /// About how long one measurement takes.
    #[arg(long)]
    seconds: Option<f64>,
    /// What to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Part::Load, Part::Latency, Part::Memory, Part::Idle, Part::Shards])]
    only: Vec<Part>,
    /// Pipelines of the load.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 100])]
    pipelines: Vec<usize>,
    #[arg(long, default_value_t = 50)]
    connections: usize,
    #[arg(long, default_value_t = 64)]
    value_bytes: usize,
    #[arg(long)]
    idle_connections: Option<usize>,
    /// Leave out our own load generator.
    #[arg(long)]
    no_own_load: bool,
}

#[derive(Args)]
struct CompareSyncArguments {
    #[command(flatten)]
    common: Common,
    /// Leave ringfort out.
    #[arg(long)]
    only_peers: bool,
    /// MiB of values in the primary of a full sync.
    #[arg(long)]
    mebibytes: Option<u64>,
    #[arg(long, default_value_t = 1024)]
    value_bytes: usize,
    /// How long the load without a replica is measured, and one measurement of the stream.
    #[arg(long)]
    seconds: Option<f64>,
    /// What to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [sync::Part::FullSync, sync::Part::Stream, sync::Part::Log])]
    only: Vec<sync::Part>,
}

#[derive(Args)]
struct CompareTypesArguments {
    #[command(flatten)]
    common: Common,
    /// How long one measurement takes.
    #[arg(long)]
    seconds: Option<f64>,
    /// Measure only what has this in its name.
    #[arg(long)]
    only: Option<String>,
    #[arg(long, default_value_t = 16)]
    pipeline: usize,
    #[arg(long, default_value_t = 50)]
    connections: usize,
}

#[derive(Args)]
struct CompareClusterArguments {
    #[command(flatten)]
    common: Common,
    /// How long a load is measured.
    #[arg(long, default_value_t = 1.5)]
    seconds: f64,
    #[arg(long, default_value_t = 16)]
    pipeline: usize,
    /// The option of that name of all nodes, in milliseconds.
    #[arg(long, default_value_t = 2_000)]
    cluster_node_timeout: u64,
}

#[derive(Args)]
struct CompareCacheArguments {
    #[command(flatten)]
    common: Common,
    /// What to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [cache::Part::HitRate, cache::Part::BytesPerKey, cache::Part::Rss])]
    only: Vec<cache::Part>,
}

#[derive(Clone, Copy, ValueEnum)]
enum VerbName {
    Get,
    Set,
}

#[derive(Args)]
struct LoadShape {
    #[arg(long, value_enum, default_value = "get")]
    verb: VerbName,
    #[arg(long, default_value_t = 16)]
    pipeline: usize,
    #[arg(long, default_value_t = 50)]
    connections: usize,
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    #[arg(long, default_value_t = 64)]
    value_bytes: usize,
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
}

#[derive(Args)]
struct LoadArguments {
    #[command(flatten)]
    shape: LoadShape,
    #[arg(long, default_value_t = 6379)]
    port: u16,
    /// Set all keys first.
    #[arg(long)]
    fill: bool,
    /// Process of the server, to report its CPU time per request.
    #[arg(long)]
    pid: Option<u32>,
    /// Run on this CPU.
    #[arg(long)]
    cpu: Option<usize>,
}

#[derive(Args)]
struct FlamegraphArguments {
    #[command(flatten)]
    subject: Subject,
    #[command(flatten)]
    shape: LoadShape,
    /// The picture; perf/flamegraph-VERB-pPIPELINE.svg if not given.
    #[arg(long)]
    out: Option<PathBuf>,
}

/// Keys present during the load runs. memtier's key names depend on there being six digits of them.
const KEYS: u64 = 1_000_000;
/// Results that are not for keeping, and intermediate files.
const SCRATCH_FOLDER: &str = "perf/out";
const RESULTS_FOLDER: &str = "perf/results";

/// The node in the folder that this program runs from, which is where Cargo builds both.
fn built_beside() -> PathBuf {
    std::env::current_exe().unwrap_or_default().with_file_name("ringfort")
}

fn main() -> ExitCode {
    let done = match Arguments::parse().verb {
        What::Compare(arguments) => compare(arguments),
        What::CompareSync(arguments) => compare_sync(arguments),
        What::CompareTypes(arguments) => compare_types(arguments),
        What::CompareCluster(arguments) => compare_cluster(arguments),
        What::CompareSentinel(arguments) => compare_sentinel(arguments),
        What::CompareProxy(arguments) => compare_proxy(arguments),
        What::CompareCores(arguments) => compare_cores(arguments),
        What::CompareAof(arguments) => compare_aof(arguments),
        What::CompareTls(arguments) => compare_tls(arguments),
        What::CompareTracking(arguments) => compare_tracking(arguments),
        What::CompareMetrics(arguments) => compare_metrics(arguments),
        What::CompareCache(arguments) => compare_cache(arguments),
        What::Load(arguments) => load(&arguments),
        What::Flamegraph(arguments) => flamegraph(arguments),
    };
    match done {
        Ok(code) => code,
        Err(failure) => {
            eprintln!("ringfort-perf: {failure}");
            ExitCode::FAILURE
        }
    }
}

fn compare(arguments: CompareArguments) -> Result<ExitCode, Failure> {
    let common = arguments.common;
    let (server_cpu, load_cpu) = two_cpus(&common.subject)?;
    let subject = Program::ringfort(&common.subject.ringfort)?;
    let peers = common.peers.find()?;
    let quick = common.quick;
    let plan = compare::Plan {
        parts: arguments.only,
        rounds: common.rounds.unwrap_or(if quick { 2 } else { 5 }).max(1),
        seconds: arguments.seconds.unwrap_or(if quick { 0.3 } else { 1.5 }),
        keys: KEYS,
        connections: arguments.connections.max(1),
        value_bytes: arguments.value_bytes,
        pipelines: arguments.pipelines,
        idle_connections: arguments.idle_connections.unwrap_or(if quick { 2_000 } else { 10_000 }),
        server_cpu,
        load_cpu,
        ringfort_arguments: words(&common.subject.ringfort_args),
        own_load: !arguments.no_own_load,
    };
    let comparison = compare::run(&plan, &subject, &peers)?;

    let folder = common
        .out
        .unwrap_or_else(|| PathBuf::from(if quick { SCRATCH_FOLDER } else { RESULTS_FOLDER }));
    fs::create_dir_all(&folder).map_err(Failure::path("creating", &folder))?;
    let base = format!("compare-{}", comparison.date);
    let chart = chart::svg(&comparison);
    let chart_name = chart.is_some().then(|| format!("{base}.svg"));
    let page = report::markdown(&comparison, chart_name.as_deref());
    write(&folder.join(format!("{base}.md")), &page)?;
    write(&folder.join(format!("{base}.csv")), &report::csv(&comparison))?;
    if let (Some(chart), Some(name)) = (chart, chart_name) {
        write(&folder.join(name), &chart)?;
    }
    println!("{page}");
    eprintln!("written: {}", folder.join(format!("{base}.md")).display());
    Ok(if comparison.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn compare_sync(arguments: CompareSyncArguments) -> Result<ExitCode, Failure> {
    let common = arguments.common;
    let (server_cpu, load_cpu) = two_cpus(&common.subject)?;
    let subject =
        (!arguments.only_peers).then(|| Program::ringfort(&common.subject.ringfort)).transpose()?;
    let peers = common.peers.find()?;
    let quick = common.quick;
    let mebibytes = arguments.mebibytes.unwrap_or(if quick { 191 } else { 1_638 });
    let plan = sync::Plan {
        parts: arguments.only,
        rounds: common.rounds.unwrap_or(if quick { 2 } else { 5 }).max(1),
        data_bytes: mebibytes << 20,
        value_bytes: arguments.value_bytes.max(1),
        seconds: arguments.seconds.unwrap_or(if quick { 1.0 } else { 3.0 }),
        server_cpu,
        load_cpu,
        ringfort_arguments: words(&common.subject.ringfort_args),
    };
    let results = sync::run(&plan, subject.as_ref(), &peers)?;

    let page = sync_report::markdown(&results);
    let csv = sync_report::csv(&results);
    write_results(common.out, quick, &format!("sync-{}", results.date), &page, &csv)?;
    Ok(if results.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn compare_types(arguments: CompareTypesArguments) -> Result<ExitCode, Failure> {
    let common = arguments.common;
    let (server_cpu, load_cpu) = two_cpus(&common.subject)?;
    let subject = Program::ringfort(&common.subject.ringfort)?;
    let peers = common.peers.find()?;
    let quick = common.quick;
    let plan = types::Plan {
        rounds: common.rounds.unwrap_or(if quick { 1 } else { 5 }).max(1),
        seconds: arguments.seconds.unwrap_or(if quick { 0.3 } else { 1.0 }),
        pipeline: arguments.pipeline.max(1),
        connections: arguments.connections.max(1),
        only: arguments.only,
        server_cpu,
        load_cpu,
        ringfort_arguments: words(&common.subject.ringfort_args),
    };
    let results = types::run(&plan, &subject, &peers)?;

    let page = types_report::markdown(&results);
    let csv = types_report::csv(&results);
    write_results(common.out, quick, &format!("types-{}", results.date), &page, &csv)?;
    Ok(if results.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn compare_cluster(arguments: CompareClusterArguments) -> Result<ExitCode, Failure> {
    let common = arguments.common;
    let (server_cpu, load_cpu) = two_cpus(&common.subject)?;
    let subject = Program::ringfort(&common.subject.ringfort)?;
    let peers = common.peers.find()?;
    let quick = common.quick;
    let plan = cluster::Plan {
        rounds: common.rounds.unwrap_or(if quick { 2 } else { 10 }).max(1),
        node_timeout_ms: arguments.cluster_node_timeout,
        seconds: arguments.seconds,
        pipeline: arguments.pipeline.max(1),
        server_cpu,
        load_cpu,
        ringfort_arguments: words(&common.subject.ringfort_args),
    };
    let results = cluster::run(&plan, &subject, &peers)?;

    let page = cluster_report::markdown(&results);
    let csv = cluster_report::csv(&results);
    write_results(common.out, quick, &format!("cluster-{}", results.date), &page, &csv)?;
    Ok(if results.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn compare_sentinel(common: Common) -> Result<ExitCode, Failure> {
    let (server_cpu, load_cpu) = two_cpus(&common.subject)?;
    let subject = Program::ringfort(&common.subject.ringfort)?;
    let peers = common.peers.find()?;
    let quick = common.quick;
    let plan = sentinel::Plan {
        rounds: common.rounds.unwrap_or(if quick { 2 } else { 10 }).max(1),
        seconds: if quick { 5.0 } else { 10.0 },
        cpus: [server_cpu, load_cpu],
        ringfort_arguments: words(&common.subject.ringfort_args),
    };
    let results = sentinel::run(&plan, &subject, &peers)?;

    let page = sentinel_report::markdown(&results);
    let csv = sentinel_report::csv(&results);
    write_results(common.out, quick, &format!("sentinel-{}", results.date), &page, &csv)?;
    Ok(if results.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn compare_proxy(arguments: CompareProxyArguments) -> Result<ExitCode, Failure> {
    let (server_cpu, load_cpu) = two_cpus(&arguments.subject)?;
    let subject = Program::ringfort(&arguments.subject.ringfort)?;
    let quick = arguments.quick;
    let plan = proxy::Plan {
        rounds: arguments.rounds.unwrap_or(if quick { 1 } else { 5 }).max(1),
        seconds: if quick { 1.0 } else { 3.0 },
        server_cpu,
        load_cpu,
        nutcracker: words(&arguments.nutcracker),
    };
    let results = proxy::run(&plan, &subject)?;

    let page = proxy_report::markdown(&results);
    let csv = proxy_report::csv(&results);
    write_results(arguments.out, quick, &format!("proxy-{}", results.date), &page, &csv)?;
    Ok(if results.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn compare_cores(arguments: CompareCoresArguments) -> Result<ExitCode, Failure> {
    let (server_cpu, load_cpu) = two_cpus(&arguments.subject)?;
    let subject = Program::ringfort(&arguments.subject.ringfort)?;
    let quick = arguments.quick;
    let plan = cores::Plan {
        rounds: arguments.rounds.unwrap_or(if quick { 2 } else { 7 }).max(1),
        seconds: if quick { 0.3 } else { 0.6 },
        cpus: [server_cpu, load_cpu],
        ringfort_arguments: words(&arguments.subject.ringfort_args),
    };
    let results = cores::run(&plan, &subject)?;

    let page = cores_report::markdown(&results);
    let csv = cores_report::csv(&results);
    write_results(arguments.out, quick, &format!("cores-{}", results.date), &page, &csv)?;
    Ok(if results.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn compare_aof(common: Common) -> Result<ExitCode, Failure> {
    let (server_cpu, load_cpu) = two_cpus(&common.subject)?;
    let subject = Program::ringfort(&common.subject.ringfort)?;
    let peers = common.peers.find()?;
    let quick = common.quick;
    let plan = append_only::Plan {
        rounds: common.rounds.unwrap_or(if quick { 1 } else { 5 }).max(1),
        seconds: if quick { 0.5 } else { 2.0 },
        file_bytes: if quick { 200 << 20 } else { 1_638 << 20 },
        data_bytes: if quick { 200 << 20 } else { 1 << 30 },
        server_cpu,
        load_cpu,
        ringfort_arguments: words(&common.subject.ringfort_args),
    };
    let results = append_only::run(&plan, &subject, &peers)?;

    let page = append_only_report::markdown(&results);
    let csv = results.csv(&append_only_report::figures());
    write_results(common.out, quick, &format!("aof-{}", results.date), &page, &csv)?;
    Ok(if results.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn compare_tls(common: Common) -> Result<ExitCode, Failure> {
    let (server_cpu, load_cpu) = two_cpus(&common.subject)?;
    let (rounds, seconds, data_bytes) =
        if common.quick { (1, 1.0, 200 << 20) } else { (5, 3.0, 1 << 30) };
    let rounds = common.rounds.unwrap_or(rounds).max(1);
    let ringfort_arguments = words(&common.subject.ringfort_args);
    let plan = tls::Plan { rounds, seconds, data_bytes, server_cpu, load_cpu, ringfort_arguments };
    let results =
        tls::run(&plan, &Program::ringfort(&common.subject.ringfort)?, &common.peers.find()?)?;

    let (page, csv) = (tls_report::markdown(&results), results.csv(&tls_report::figures()));
    write_results(common.out, common.quick, &format!("tls-{}", results.date), &page, &csv)?;
    Ok(if results.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn compare_tracking(common: Common) -> Result<ExitCode, Failure> {
    let plan = common.plan(2.0)?;
    let results =
        tracking::run(&plan, &Program::ringfort(&common.subject.ringfort)?, &common.peers.find()?)?;

    let (page, csv) =
        (tracking_report::markdown(&results), results.csv(&tracking_report::figures()));
    write_results(common.out, common.quick, &format!("tracking-{}", results.date), &page, &csv)?;
    Ok(if results.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn compare_metrics(common: Common) -> Result<ExitCode, Failure> {
    let plan = common.plan(3.0)?;
    let results =
        metrics::run(&plan, &Program::ringfort(&common.subject.ringfort)?, &common.peers.find()?)?;

    let (page, csv) = (metrics_report::markdown(&results), results.csv(&metrics_report::figures()));
    write_results(common.out, common.quick, &format!("metrics-{}", results.date), &page, &csv)?;
    Ok(if results.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn compare_cache(arguments: CompareCacheArguments) -> Result<ExitCode, Failure> {
    let common = arguments.common;
    let plan = cache::Plan {
        parts: arguments.only,
        rounds: common.rounds.unwrap_or(1).max(1),
        quick: common.quick,
        cpus: two_cpus(&common.subject)?.into(),
        ringfort_arguments: words(&common.subject.ringfort_args),
    };
    let results =
        cache::run(&plan, &Program::ringfort(&common.subject.ringfort)?, &common.peers.find()?)?;

    let (page, csv) = (cache::report::markdown(&results), cache::report::csv(&results));
    write_results(common.out, common.quick, &format!("cache-{}", results.date), &page, &csv)?;
    Ok(if results.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Writes a page and its samples, and shows the page.
fn write_results(
    folder: Option<PathBuf>,
    quick: bool,
    base: &str,
    page: &str,
    csv: &str,
) -> Result<(), Failure> {
    let folder = folder
        .unwrap_or_else(|| PathBuf::from(if quick { SCRATCH_FOLDER } else { RESULTS_FOLDER }));
    fs::create_dir_all(&folder).map_err(Failure::path("creating", &folder))?;
    write(&folder.join(format!("{base}.md")), page)?;
    write(&folder.join(format!("{base}.csv")), csv)?;
    println!("{page}");
    eprintln!("written: {}", folder.join(format!("{base}.md")).display());
    Ok(())
}

impl Common {
    /// `seconds`: of a case, unless it is to be quick.
    fn plan(&self, seconds: f64) -> Result<plan::Plan, Failure> {
        let (server_cpu, load_cpu) = two_cpus(&self.subject)?;
        let (rounds, seconds) = if self.quick { (1, 1.0) } else { (5, seconds) };
        let rounds = self.rounds.unwrap_or(rounds).max(1);
        let ringfort_arguments = words(&self.subject.ringfort_args);
        Ok(plan::Plan { rounds, seconds, server_cpu, load_cpu, ringfort_arguments })
    }
}

impl Peers {
    /// Those named on the command line and in PEERS, and those on PATH.
    fn find(self) -> Result<Vec<Program>, Failure> {
        let mut named = self.named;
        if let Ok(text) = env::var("PEERS") {
            for peer in text.split(';').filter(|peer| !peer.trim().is_empty()) {
                named.push(Program::parse_peer(peer).map_err(Failure::Setup)?);
            }
        }
        Ok(if self.only_named_peers { named } else { find_peers(&named) })
    }
}

fn load(arguments: &LoadArguments) -> Result<ExitCode, Failure> {
    if let Some(cpu) = arguments.cpu {
        machine::pin_to(&[cpu])?;
    }
    let load = arguments.shape.load();
    if arguments.fill {
        let mut client = client::Client::connect(arguments.port)
            .map_err(Failure::io(format!("connecting to port {}", arguments.port)))?;
        keys::fill(&mut client, keys::KeyShape::Benchmark, load.keys, load.value_bytes)?;
    }
    let window = Duration::from_secs_f64(arguments.shape.seconds);
    let measured = generator::run(&load, arguments.port, arguments.pid, window / 8, window)?;
    println!(
        "{} requests, {:.0} a second{}",
        measured.requests,
        measured.requests_per_second,
        measured
            .cpu_us_per_request
            .map_or(String::new(), |cpu| format!(", {cpu:.3} µs CPU of the server each")),
    );
    Ok(ExitCode::SUCCESS)
}

fn flamegraph(arguments: FlamegraphArguments) -> Result<ExitCode, Failure> {
    let (server_cpu, load_cpu) = two_cpus(&arguments.subject)?;
    let program = Program::ringfort(&arguments.subject.ringfort)?;
    let load = arguments.shape.load();
    let out = arguments.out.unwrap_or_else(|| {
        let verb = load.verb.name().to_lowercase();
        PathBuf::from(format!("perf/flamegraph-{verb}-p{}.svg", load.pipeline))
    });
    let plan = flamegraph::Plan {
        load,
        seconds: arguments.shape.seconds,
        server_cpu,
        load_cpu,
        ringfort_arguments: words(&arguments.subject.ringfort_args),
        work_folder: PathBuf::from(SCRATCH_FOLDER),
        out,
    };
    let samples = flamegraph::run(&plan, &program)?;
    println!("{samples} samples, drawn in {}", plan.out.display());
    Ok(ExitCode::SUCCESS)
}

impl LoadShape {
    fn load(&self) -> Load {
        Load {
            verb: match self.verb {
                VerbName::Get => Verb::Get,
                VerbName::Set => Verb::Set,
            },
            pipeline: self.pipeline.max(1),
            connections: self.connections.max(1),
            value_bytes: self.value_bytes,
            keys: self.keys.max(1),
        }
    }
}

/// A CPU for the server and another one for the load.
fn two_cpus(subject: &Subject) -> Result<(usize, usize), Failure> {
    let allowed = machine::allowed_cpus()?;
    let server_cpu = subject.server_cpu.or(allowed.first().copied());
    let load_cpu =
        subject.load_cpu.or_else(|| allowed.iter().copied().find(|cpu| Some(*cpu) != server_cpu));
    match (server_cpu, load_cpu) {
        (Some(server_cpu), Some(load_cpu)) if server_cpu != load_cpu => Ok((server_cpu, load_cpu)),
        _ => Err(Failure::Setup(
            "two CPUs are needed: one for the server, one for the load".to_owned(),
        )),
    }
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

fn write(path: &Path, text: &str) -> Result<(), Failure> {
    fs::write(path, text).map_err(Failure::path("writing", path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn command_line_is_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn options_of_the_server_may_begin_with_hyphens() {
        let parsed = Arguments::try_parse_from([
            "ringfort-perf",
            "compare",
            "--quick",
            "--ringfort-args",
            "--io-spin-us 0",
            "--peer",
            "v=taskset valkey-server",
            "--only",
            "load,memory",
        ]);
        let Ok(Arguments { verb: What::Compare(arguments) }) = parsed else {
            panic!("not understood");
        };
        assert_eq!(words(&arguments.common.subject.ringfort_args), ["--io-spin-us", "0"]);
        assert_eq!(arguments.common.peers.named[0].command, ["taskset", "valkey-server"]);
        assert_eq!(arguments.only, [Part::Load, Part::Memory]);
    }
}

//! GET and SET on one worker: throughput, CPU, latency and memory.

use std::time::Duration;

use super::workers_label;
use crate::client::{Reply, ask};
use crate::compare::{Figure, Measurement, Report, Round, Scenario, Setup, chart};
use crate::error::Failure;
use crate::keys::{KeyShape, fill, read_back};
use crate::process::{SETTLE_QUIET, SETTLE_TIMEOUT, settled_pss_bytes};
use crate::server::{Program, Server, display_command};
use crate::tools::{Load, Operation, Tool};
use crate::{generator, latency, machine};

/// The number of keys in the benchmark. memtier's key names only match ours if key numbers have six
/// digits.
const KEYS: u64 = 1_000_000;
/// How long a server's memory usage must stay unchanged before the benchmark reads it to compute
/// the memory per idle connection. Redis and Valkey free an idle client's buffers after two
/// seconds.
const IDLE_QUIET: Duration = Duration::from_secs(3);

/// GET and SET: throughput, CPU per request, latency and memory.
#[derive(clap::Args)]
pub struct Basic {
    /// Pipeline depths to measure.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 100])]
    pipelines: Vec<usize>,
    /// Connections of the load.
    #[arg(long, default_value_t = 50)]
    connections: usize,
    /// Size of each value.
    #[arg(long, default_value_t = 64)]
    value_bytes: usize,
    /// Connections for the idle part [default: 10000, or 2000 with --quick].
    #[arg(long)]
    idle_connections: Option<usize>,
    /// Skip the built-in load generator.
    #[arg(long)]
    no_own_load: bool,
}

impl Scenario for Basic {
    const NAME: &str = "basic";
    const TITLE: &str = "GET and SET";
    const ROUNDS: (usize, usize) = (5, 2);
    const SECONDS: (f64, f64) = (1.5, 0.3);
    const PARTS: &[&str] = &["load", "latency", "memory", "idle", "workers"];

    fn method(&self, setup: &Setup) -> String {
        let tools = Tool::find().unwrap_or_default().into_iter();
        let tools: Vec<_> = tools.map(|it| machine::tool_version(it.name(), "--version")).collect();
        format!(
            "Servers run on CPU {} and the load on CPU {} ({}). Servers are restarted in each \
             round. The load has {} connections and {}-byte values, over {KEYS} existing keys. CPU \
             time covers the whole server process: user, kernel and spinning.\n\n\
             - Latency is the round trip of a GET on one connection. Peers do not spin, so their \
             figures appear in both sets of rows.\n\
             - Memory is the growth of the proportional set size (PSS), for {KEYS} 11-byte keys \
             with 32-byte values, and for {} connections that are idle after one PING.\n\
             - Two workers share both CPUs with the load, so compare only their CPU per request.",
            setup.server_cpu,
            setup.load_cpu,
            tools.join(", "),
            self.connections,
            self.value_bytes,
            self.idle_connections(setup),
        )
    }

    fn prepare(&self, setup: &Setup) -> Result<Vec<String>, Failure> {
        Tool::find()?;
        let count = self.idle_connections(setup) as u64;
        let limit = machine::raise_open_files(count * 2 + 1_000);
        if limit < count + 100 {
            let reason = format!("{count} idle connections exceed ulimit -n ({limit})");
            return Err(Failure::Setup(reason));
        }
        setup.check_servers()
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        if setup.includes("load") {
            self.throughput(setup, round)?;
        }
        if setup.includes("latency") {
            round.interleave("Latency", |program| self.latency(setup, program));
        }
        // Memory figures are repeatable, so they need fewer rounds.
        if setup.includes("memory") && round.index < 2 {
            round.interleave("Memory", |program| bytes_per_key(&setup.start(program, &[])?));
        }
        if setup.includes("idle") && round.index == 0 {
            round.interleave("Memory", |program| self.bytes_per_idle_connection(setup, program));
        }
        if setup.includes("workers") && setup.programs[0].is_ringfort {
            round.record("One and two workers", 0, self.two_workers(setup));
        }
        Ok(())
    }

    fn chart(&self, report: &Report) -> Option<String> {
        let loads: Vec<String> = self.loads().map(|load| load.label()).collect();
        chart::svg(report, &load_section(Some(Tool::RedisBenchmark)), &loads)
    }
}

impl Basic {
    fn idle_connections(&self, setup: &Setup) -> usize {
        self.idle_connections.unwrap_or(setup.pick(10_000, 2_000))
    }

    fn load(&self, operation: Operation, pipeline: usize) -> Load {
        let Basic { connections, value_bytes, .. } = *self;
        Load { operation, pipeline, connections, value_bytes, keys: KEYS }.clamped()
    }

    fn loads(&self) -> impl Iterator<Item = Load> {
        self.pipelines.iter().flat_map(|depth| Operation::ALL.map(|it| self.load(it, *depth)))
    }

    fn filled(&self, server: Server) -> Result<Server, Failure> {
        fill(&mut server.client()?, KeyShape::Benchmark, KEYS, self.value_bytes)?;
        Ok(server)
    }

    /// Measures GET and SET throughput and CPU time per request, for each load tool and pipeline
    /// depth, and records them in `round`. Starts and fills all servers, then loads one at a time
    /// while the others are idle.
    fn throughput(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        let start = |program| self.filled(setup.start(program, &[])?);
        let servers: Vec<_> = setup.programs.iter().map(start).collect();
        let tools = Tool::find()?.into_iter().map(Some);
        for tool in tools.chain((!self.no_own_load).then_some(None)) {
            for load in self.loads() {
                round.interleave_columns(&load_section(tool), servers.len(), |column| {
                    let server = servers[column].as_ref();
                    let server = server.map_err(|failure| Failure::Setup(failure.to_string()))?;
                    let (rate, cpu_us) = match tool {
                        Some(tool) => run_tool(setup, tool, &load, server, &[setup.load_cpu])?,
                        None => run_generator(setup, &load, server)?,
                    };
                    Ok(Figure::of_load(&load.label(), rate, cpu_us))
                });
            }
        }
        Ok(())
    }

    fn latency(&self, setup: &Setup, program: &Program) -> Measurement {
        const LATENCY_KEYS: u64 = 10_000;
        let window = setup.window().min(Duration::from_secs(1));
        let measure = |options: &[&str]| {
            let server = setup.start(program, options)?;
            let mut client = server.client()?;
            fill(&mut client, KeyShape::Benchmark, LATENCY_KEYS, self.value_bytes)?;
            latency::probe(&mut client, LATENCY_KEYS, window / 4, window)
        };
        let trips = if program.is_ringfort {
            [measure(&["--io-spin-us", "50"])?, measure(&["--io-spin-us", "0"])?]
        } else {
            [measure(&[])?; 2]
        };
        let figures = ["50 µs spin", "no spin"].into_iter().zip(trips).flat_map(|(spin, trips)| {
            [("median", trips.median_us), ("p99", trips.p99_us)]
                .map(|(name, value)| Figure::cost(format!("{spin}: {name}, µs"), 1, value))
        });
        Ok(figures.collect())
    }

    /// Measures the server's memory per idle connection. Kernel memory for the sockets is not
    /// included.
    fn bytes_per_idle_connection(&self, setup: &Setup, program: &Program) -> Measurement {
        let count = self.idle_connections(setup);
        let server = setup.start(program, &["--maxclients", &(count + 100).to_string()])?;
        let before = settled_pss_bytes(server.pid, SETTLE_QUIET, SETTLE_TIMEOUT)?;
        let ping = |client: &mut _| match ask(client, &["PING"])? {
            Reply::Simple(_) => Ok(()),
            other => Err(Failure::server(&server.name, format!("PING returned {other:?}"))),
        };
        let mut clients = Vec::with_capacity(count);
        for _ in 0..count {
            let mut client = server.client()?;
            ping(&mut client)?;
            clients.push(client);
        }
        let after = settled_pss_bytes(server.pid, IDLE_QUIET, SETTLE_TIMEOUT)?;
        // The figure is only valid if no connection was closed.
        clients.iter_mut().try_for_each(ping)?;
        let bytes = after.saturating_sub(before) as f64 / count as f64;
        Ok(vec![Figure::cost("bytes per idle connection", 0, bytes)])
    }

    /// Measures Ringfort's GET and SET throughput and CPU time per request twice: with one worker
    /// on a dedicated CPU, and with two workers that share both CPUs with the load generator.
    fn two_workers(&self, setup: &Setup) -> Measurement {
        let both = setup.both_cpus();
        let (mut figures, mut costs) = (Vec::new(), Vec::new());
        for (workers, server_cpus, load_cpus) in [(1, &both[..1], &both[1..]), (2, &both, &both)] {
            let server =
                self.filled(setup.start_on(&setup.programs[0], server_cpus, workers, &[])?)?;
            for load in Operation::ALL.map(|operation| self.load(operation, 16)) {
                let (rate, cpu_us) =
                    run_tool(setup, Tool::RedisBenchmark, &load, &server, load_cpus)?;
                let name = format!("{}, {}", load.label(), workers_label(workers));
                figures.extend(Figure::of_load(&name, rate, cpu_us));
                costs.push(cpu_us);
            }
        }
        let (one, two) = costs.split_at(Operation::ALL.len());
        for (operation, (one, two)) in Operation::ALL.into_iter().zip(one.iter().zip(two)) {
            let name = format!("{}: CPU per request, 2 workers / 1 worker", operation.name());
            figures.push(Figure::cost(name, 2, two / one));
        }
        Ok(figures)
    }
}

/// Returns the heading of the report section for a load tool. `None` is the built-in load
/// generator.
fn load_section(tool: Option<Tool>) -> String {
    format!("Load from {}", tool.map_or("ringfort-perf", Tool::name))
}

/// Runs the external load `tool` on `cpus` against `server`, after a warm-up. Returns requests per
/// second and the server's CPU time per request in µs.
fn run_tool(
    setup: &Setup,
    tool: Tool,
    load: &Load,
    server: &Server,
    cpus: &[usize],
) -> Result<(f64, f64), Failure> {
    // The tools take a request count, not a duration, so estimate it from the expected rate.
    let expected_rate = match load.pipeline {
        0..=1 => 100_000.0,
        2..=31 => 1_000_000.0,
        _ => 1_500_000.0,
    };
    let requests = (setup.seconds * expected_rate) as u64;
    setup.log_command(&display_command(&tool.command_line(load, requests, "PORT")));
    tool.run(load, requests / 8, server.port, cpus)?;
    let before_ns = server.cpu_ns()?;
    let rate = tool.run(load, requests, server.port, cpus)?;
    let used_ns = server.cpu_ns()?.saturating_sub(before_ns);
    Ok((rate, used_ns as f64 / 1e3 / tool.actual_requests(load, requests) as f64))
}

/// Like [`run_tool`], with the built-in load generator: returns requests per second and the
/// server's CPU time per request in µs.
fn run_generator(setup: &Setup, load: &Load, server: &Server) -> Result<(f64, f64), Failure> {
    let Load { operation, pipeline, connections, value_bytes, keys } = load;
    setup.log_command(&format!(
        "ringfort-perf load --port PORT --verb {} --pipeline {pipeline} --connections \
         {connections} --keys {keys} --value-bytes {value_bytes} --seconds {}",
        operation.name().to_lowercase(),
        setup.seconds,
    ));
    let window = setup.window();
    let result = generator::run(load, server.port, Some(server.pid), window / 8, window)?;
    Ok((result.requests_per_second, result.cpu_us()?))
}

fn bytes_per_key(server: &Server) -> Measurement {
    let mut client = server.client()?;
    let before = settled_pss_bytes(server.pid, SETTLE_QUIET, SETTLE_TIMEOUT)?;
    fill(&mut client, KeyShape::Short, KEYS, 32)?;
    // Incremental rehashing advances with each command. Reading all keys completes it, so that
    // the old table is not counted.
    read_back(&mut client, KeyShape::Short, KEYS, 32)?;
    let after = settled_pss_bytes(server.pid, SETTLE_QUIET, SETTLE_TIMEOUT)?;
    Ok(vec![Figure::cost("bytes per key", 1, after.saturating_sub(before) as f64 / KEYS as f64)])
}

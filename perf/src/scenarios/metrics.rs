//! Command latency while metrics are scraped continuously, and the CPU cost of one scrape.

use std::io::{Read, Write};
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;

use crate::background::BackgroundTask;
use crate::client::{Client, Reply, ask};
use crate::compare::{Figure, Measurement, Round, Scenario, Setup};
use crate::error::Failure;
use crate::keys::{self, KeyShape};
use crate::machine;
use crate::probe::{Latencies, Probe};
use crate::server::Program;

const KEYS: u64 = 1_000_000;
/// The number of idle client connections that are open while metrics are scraped. A scrape has to
/// count them.
const CONNECTIONS: usize = 9_000;

/// Comma-separated commands that the metrics benchmark runs once before measuring, so that the
/// scraped metrics include their counters and histograms.
const WARM_UP_COMMANDS: &str = "SET s 1, INCR s, DECR s, APPEND s 1, STRLEN s, GETRANGE s 0 1, \
    MGET s, MSET s 1, EXISTS s, TYPE s, TTL s, EXPIRE s 999, PERSIST s, DEL s, UNLINK s, \
    LPUSH l 1, RPUSH l 1, LLEN l, LRANGE l 0 1, LPOP l, RPOP l, HSET h a 1, HGET h a, HMGET h a, \
    HGETALL h, HINCRBY h a 1, HDEL h a, SADD t 1, SCARD t, SMEMBERS t, SISMEMBER t 1, SREM t 1, \
    ZADD z 1 a, ZCARD z, ZSCORE z a, ZRANGE z 0 1, ZREM z a, XADD x * a 1, XLEN x, XRANGE x - +, \
    PUBLISH c 1, PFADD p 1, PFCOUNT p, SCAN 0, PING, ECHO 1, DBSIZE, TIME, SELECT 0, EVAL return 0";
/// The expensive commands that redis_exporter sends. Redis and Valkey have no `/metrics`, so the
/// benchmark sends them these instead.
const EXPORTER_COMMANDS: &str =
    "CONFIG GET *, INFO ALL, LATENCY LATEST, LATENCY HISTOGRAM, SLOWLOG LEN, SLOWLOG GET 1";

/// The cases of the metrics benchmark: each one's name for `--only`, and the HTTP path that is
/// fetched, if any. Redis and Valkey support only the first two.
const CASES: [(&str, Option<&str>); 4] = [
    ("idle", None),
    ("metrics", Some("/metrics")),
    ("dashboard", Some("/state")),
    ("profile", Some("/profile?seconds=1")),
];

/// Command latency while metrics are scraped.
#[derive(clap::Args)]
pub struct Metrics {}

impl Scenario for Metrics {
    const NAME: &str = "metrics";
    const TITLE: &str = "Metrics scraping";
    const ROUNDS: (usize, usize) = (5, 1);
    const SECONDS: (f64, f64) = (3.0, 1.0);
    const PARTS: &[&str] = &[CASES[0].0, CASES[1].0, CASES[2].0, CASES[3].0];

    fn method(&self, setup: &Setup) -> String {
        format!(
            "All threads of a server run on CPU {}, and the clients on CPU {}. The server has {KEYS} \
             keys, {CONNECTIONS} idle connections and statistics for 50 commands. For {} s, one \
             client scrapes continuously and another sends a GET every millisecond, timed until the \
             reply reaches its socket. Peers receive the commands that redis_exporter sends. The \
             *idle* rows have no scraping and show the machine's own noise.",
            setup.server_cpu, setup.load_cpu, setup.seconds,
        )
    }

    fn prepare(&self, setup: &Setup) -> Result<Vec<String>, Failure> {
        machine::raise_open_files(2 * CONNECTIONS as u64 + 1_000);
        setup.check_servers()
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        round.interleave("Results", |program| measure(setup, program));
        Ok(())
    }
}

fn measure(setup: &Setup, program: &Program) -> Measurement {
    let server = setup.start(program, &[])?;
    let mut client = server.client()?;
    keys::fill(&mut client, KeyShape::Benchmark, KEYS, 64)?;
    send_all(&mut client, WARM_UP_COMMANDS)?;
    let connect = |_| server.client().and_then(|mut it| ask(&mut it, &["PING"]).map(|_| it));
    let _idle = (0..CONNECTIONS).map(connect).collect::<Result<Vec<_>, _>>()?;
    let (port, is_ringfort) = (server.port, program.is_ringfort);
    let cases = CASES.into_iter().take(if is_ringfort { CASES.len() } else { 2 });
    let mut figures = Vec::new();
    for (name, path) in cases.filter(|(name, _)| setup.includes(name)) {
        let probe = Probe::start(&server, KEYS)?;
        let before_ns = server.cpu_ns()?;
        let mut exporter = server.client()?;
        let scraper = BackgroundTask::start(move |stop| {
            let mut scrapes = 0.0;
            while !stop.load(Relaxed) {
                match path {
                    None => break,
                    Some(path) if is_ringfort => fetch(port, path)?,
                    Some(_) => send_all(&mut exporter, EXPORTER_COMMANDS)?,
                }
                scrapes += 1.0;
            }
            Ok(scrapes)
        });
        sleep(setup.window());
        let scrapes = scraper.finish()?;
        let cpu_ms = (server.cpu_ns()? - before_ns) as f64 / 1e6;
        let times = probe.take();
        probe.stop()?;
        let Latencies { p99_us, p999_us, max_us, .. } = Latencies::of(times.at_socket)?;
        for (quantile, value) in [("p99", p99_us), ("p99.9", p999_us), ("max", max_us)] {
            figures.push(Figure::cost(format!("{name}: GET {quantile}, µs"), 0, value));
        }
        if matches!(name, "metrics" | "dashboard") {
            figures.push(Figure::cost(format!("{name}: CPU per scrape, ms"), 2, cpu_ms / scrapes));
        }
    }
    Ok(figures)
}

fn send_all(client: &mut Client, commands: &str) -> Result<(), Failure> {
    for command in commands.split(", ") {
        if let Reply::Error(error) = ask(client, &command.split(' ').collect::<Vec<_>>())? {
            return Err(Failure::Setup(format!("{command}: {error}")));
        }
    }
    Ok(())
}

fn fetch(port: u16, target: &str) -> Result<(), Failure> {
    let mut response = String::new();
    let mut exchange = || {
        let mut socket = Client::open(port)?;
        socket.write_all(format!("GET {target} HTTP/1.0\r\nX-Ringfort: 1\r\n\r\n").as_bytes())?;
        socket.read_to_string(&mut response)
    };
    exchange().map_err(Failure::io(format!("fetching {target}")))?;
    if response.starts_with("HTTP/1.1 200") { Ok(()) } else { Err(Failure::Setup(response)) }
}

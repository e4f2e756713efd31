//! How long a server keeps a client waiting while its metrics are fetched without a pause, and what one fetch costs it.
//!
//! Peers have no `/metrics`: they are sent the commands for which redis_exporter makes them work.

use std::io::{Read, Write};
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::client::{Client, Reply, ask};
use crate::error::Failure;
use crate::figures::{Measured, Part};
use crate::keys::{self, KeyShape};
use crate::plan::Plan;
use crate::probe::{Latencies, Probe};
use crate::process::cpu_ns;
use crate::record::Record;
use crate::server::Program;
use crate::worker::Worker;

pub const KEYS: u64 = 1_000_000;
/// Idle ones, which an answer counts.
pub const CONNECTIONS: usize = 9_000;

/// Commands that have been used, so that they have counters and histograms.
const USED: &str = "SET s 1, INCR s, DECR s, APPEND s 1, STRLEN s, GETRANGE s 0 1, MGET s, MSET s 1, EXISTS s, TYPE s, TTL s, \
    EXPIRE s 999, PERSIST s, DEL s, UNLINK s, LPUSH l 1, RPUSH l 1, LLEN l, LRANGE l 0 1, LPOP l, RPOP l, HSET h a 1, HGET h a, \
    HMGET h a, HGETALL h, HINCRBY h a 1, HDEL h a, SADD t 1, SCARD t, SMEMBERS t, SISMEMBER t 1, SREM t 1, ZADD z 1 a, ZCARD z, \
    ZSCORE z a, ZRANGE z 0 1, ZREM z a, XADD x * a 1, XLEN x, XRANGE x - +, PUBLISH c 1, PFADD p 1, PFCOUNT p, SCAN 0, PING, \
    ECHO 1, DBSIZE, TIME, SELECT 0, EVAL return 0";
const OF_EXPORTER: &str =
    "CONFIG GET *, INFO ALL, LATENCY LATEST, LATENCY HISTOGRAM, SLOWLOG LEN, SLOWLOG GET 1";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asked {
    Nothing,
    Metrics,
    /// What the page asks for once a second. Of ringfort only, as the next.
    State,
    Profile,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Figure {
    /// Of a GET, in µs.
    P99(Asked),
    P999(Asked),
    Longest(Asked),
    /// Of one answer, in ms.
    Cpu(Asked),
}

pub type Results = Record<Plan, (Figure, f64)>;

pub fn run(plan: &Plan, subject: &Program, peers: &[Program]) -> Result<Results, Failure> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .map_err(|error| Failure::Setup(format!("raising the limit on open files: {error}")))?;
    let parts: [Part<Plan, Figure>; 1] = [all_cases];
    Results::measure(plan, plan.rounds, plan.load_cpu, subject, peers, Plan::start, &parts)
}

fn all_cases(plan: &Plan, program: &Program) -> Measured<Figure> {
    let server = plan.start(program)?;
    let mut client = server.client()?;
    keys::fill(&mut client, KeyShape::Benchmark, KEYS, 64)?;
    send_all(&mut client, USED)?;
    let connect = |_| server.client().and_then(|mut it| ask(&mut it, &["PING"]).map(|_| it));
    let _idle = (0..CONNECTIONS).map(connect).collect::<Result<Vec<_>, _>>()?;
    let cases = [Asked::Nothing, Asked::Metrics, Asked::State, Asked::Profile];
    let mut figures = Vec::new();
    for asked in cases.into_iter().take(if program.is_ringfort { 4 } else { 2 }) {
        let probe = Probe::start(&server, KEYS)?;
        let (port, is_ringfort, before_ns) =
            (server.port, program.is_ringfort, cpu_ns(server.pid)?);
        let mut exporter = server.client()?;
        let asker = Worker::start(move |stop| {
            let mut answers = 0.0;
            while !stop.load(Relaxed) {
                match asked {
                    Asked::Nothing => break,
                    Asked::Metrics if !is_ringfort => send_all(&mut exporter, OF_EXPORTER)?,
                    Asked::Metrics => fetch(port, "/metrics")?,
                    Asked::State => fetch(port, "/state")?,
                    Asked::Profile => fetch(port, "/profile?seconds=1")?,
                }
                answers += 1.0;
            }
            Ok(answers)
        });
        sleep(Duration::from_secs_f64(plan.seconds));
        let answers = asker.finish()?;
        if matches!(asked, Asked::Metrics | Asked::State) {
            let cpu_ms = (cpu_ns(server.pid)? - before_ns) as f64 / 1e6;
            figures.push((Figure::Cpu(asked), cpu_ms / answers));
        }
        let waits = Latencies::of(probe.take().in_socket);
        probe.stop()?;
        let waits = waits.ok_or_else(|| Failure::server(&server.name, "no GET was answered"))?;
        figures.extend([
            (Figure::P99(asked), waits.p99_us),
            (Figure::P999(asked), waits.p999_us),
            (Figure::Longest(asked), waits.max_us),
        ]);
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

//! memtier_benchmark's usual mixes of SET and GET, and its latency percentiles at a fixed rate.
//! memcached is a further peer if it is on PATH.

use crate::compare::{Figure, Measurement, Round, Scenario, Setup};
use crate::error::Failure;
use crate::machine::tool_version;
use crate::plain_server::PlainServer;
use crate::process::cpu_ns;
use crate::server::{Server, find_on_path};
use crate::tools::{RUN_MAX, Tool, run_bounded};

const MEMCACHED: &str = "memcached";
/// One worker thread, and enough memory never to evict. memcached refuses to run as root, and
/// ignores `-u` for other users.
const MEMCACHED_ARGUMENTS: &str = "-l 127.0.0.1 -p PORT -t 1 -m 2048 -u nobody";

const CONNECTIONS: u64 = 50;
/// The ratios of SETs to GETs. The first is memtier's default.
const RATIOS: [&str; 2] = ["1:10", "1:1"];
const PIPELINES: [u64; 2] = [1, 30];
const VALUE_BYTES: [usize; 2] = [32, 1024];

/// memtier_benchmark: mixes of SET and GET, and latency at a fixed rate.
///
/// Needs memtier_benchmark 2.1 or later on PATH. memcached is a further peer if it is on PATH.
#[derive(clap::Args)]
pub struct Memtier {
    /// Requests per second on each connection, for the latency part.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..))]
    rate: u64,
}

impl Scenario for Memtier {
    const NAME: &str = "memtier";
    const TITLE: &str = "memtier_benchmark";
    const ROUNDS: (usize, usize) = (3, 1);
    const SECONDS: (f64, f64) = (5.0, 1.0);
    const PARTS: &[&str] = &["mixes", "latency"];

    fn method(&self, setup: &Setup) -> String {
        format!(
            "Servers run with one worker on CPU {}, and {} with one thread on CPU {} for {} s. Servers \
             are restarted for each round and value size. The load has {CONNECTIONS} connections, over \
             {} existing keys, so every GET is a hit. Ratios in row names are SETs to GETs. \
             memcached uses its text protocol.\n\n\
             - memtier on one CPU can be slower than the server. CPU per request then shows the \
             difference between servers, and requests per second do not.\n\
             - Latency is measured at {} requests per second, without pipelining. memtier releases \
             each connection's requests in bursts, up to 50 times per second, and times each request \
             from when it is sent. The figures include queueing in memtier.",
            setup.server_cpu,
            tool_version(Tool::Memtier.name(), "--version"),
            setup.load_cpu,
            whole_seconds(setup),
            key_count(setup),
            self.rate * CONNECTIONS,
        )
    }

    fn prepare(&self, setup: &Setup) -> Result<Vec<String>, Failure> {
        if find_on_path(Tool::Memtier.name()).is_none() {
            return Err(Failure::Setup("memtier_benchmark is not on PATH".into()));
        }
        let mut labels = setup.check_servers()?;
        if find_on_path(MEMCACHED).is_some() {
            labels.push(tool_version(MEMCACHED, "--version"));
        }
        Ok(labels)
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        for value_bytes in VALUE_BYTES {
            let targets = start_filled(setup, value_bytes)?;
            for ratio in RATIOS {
                let mix = Mix { ratio, value_bytes };
                if setup.includes("mixes") {
                    for pipeline in PIPELINES {
                        round.interleave_columns("Mixes", targets.len(), |column| {
                            mix.at_full_speed(setup, &targets[column], pipeline)
                        });
                    }
                }
                if setup.includes("latency") {
                    round.interleave_columns("Latency at a fixed rate", targets.len(), |column| {
                        mix.at_rate(setup, &targets[column], self.rate)
                    });
                }
            }
        }
        Ok(())
    }
}

/// The duration of one measurement. memtier accepts only whole seconds.
fn whole_seconds(setup: &Setup) -> f64 {
    setup.seconds.ceil()
}

fn key_count(setup: &Setup) -> u64 {
    setup.pick(500_000, 50_000)
}

/// Starts one server per report column, and sets all keys on each.
fn start_filled(setup: &Setup, value_bytes: usize) -> Result<Vec<Target>, Failure> {
    let mut targets = Vec::new();
    for program in &setup.programs {
        targets.push(Target::Resp(setup.start(program, &[])?));
    }
    if let Some(path) = find_on_path(MEMCACHED) {
        targets.push(Target::Memcached(PlainServer::start(setup, &path, MEMCACHED_ARGUMENTS)?));
    }
    let options =
        format!("-c 1 --ratio=1:0 -d {value_bytes} --pipeline=100 --key-pattern=P:P -n allkeys");
    for target in &targets {
        target.run_memtier(setup, &options)?;
    }
    Ok(targets)
}

/// A running server that memtier can load.
enum Target {
    Resp(Server),
    Memcached(PlainServer),
}

impl Target {
    fn port(&self) -> u16 {
        match self {
            Target::Resp(server) => server.port,
            Target::Memcached(server) => server.port,
        }
    }

    fn protocol(&self) -> &'static str {
        match self {
            Target::Resp(_) => "redis",
            Target::Memcached(_) => "memcache_text",
        }
    }

    fn cpu_ns(&self) -> Result<u64, Failure> {
        match self {
            Target::Resp(server) => server.cpu_ns(),
            Target::Memcached(server) => cpu_ns(server.pid()),
        }
    }

    /// Runs memtier with `options` and the common ones. Fails if a GET missed, which is also how
    /// a failed fill shows.
    fn run_memtier(&self, setup: &Setup, options: &str) -> Result<Totals, Failure> {
        let name = Tool::Memtier.name();
        let line = format!(
            "{name} -s 127.0.0.1 -p PORT --protocol={} -t 1 {options} --key-minimum=1 \
             --key-maximum={} --distinct-client-seed --print-percentiles=50,99,99.9 \
             --out-file=/dev/null --json-out-file=/dev/stdout",
            self.protocol(),
            key_count(setup),
        );
        setup.log_command(&line);
        let line = line.replace("PORT", &self.port().to_string());
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let output = run_bounded(&words, &[setup.load_cpu], RUN_MAX + setup.window())?;
        let Some(totals) = Totals::parse(&output) else {
            return Err(Failure::tool(name, format!("'{line}' printed no totals")));
        };
        if totals.misses_per_second > 0.0 {
            return Err(Failure::tool(name, format!("'{line}' had GETs that missed")));
        }
        Ok(totals)
    }
}

/// A ratio of SETs to GETs, and the size of their values.
struct Mix {
    ratio: &'static str,
    value_bytes: usize,
}

/// The result of one run of a [`Mix`].
struct MixResult {
    totals: Totals,
    requests_per_second: f64,
    cpu_us_per_request: f64,
}

impl Mix {
    fn at_full_speed(&self, setup: &Setup, target: &Target, pipeline: u64) -> Measurement {
        let result = self.run(setup, target, &format!("--pipeline={pipeline}"))?;
        let label = format!("{}, pipeline {pipeline}", self.label());
        Ok(Figure::of_load(&label, result.requests_per_second, result.cpu_us_per_request))
    }

    fn at_rate(&self, setup: &Setup, target: &Target, connection_rate: u64) -> Measurement {
        let result = self.run(setup, target, &format!("--rate-limiting={connection_rate}"))?;
        let label = self.label();
        Ok(vec![
            Figure::cost(format!("{label}: p50, ms"), 3, result.totals.p50_ms),
            Figure::cost(format!("{label}: p99, ms"), 3, result.totals.p99_ms),
            Figure::cost(format!("{label}: p99.9, ms"), 3, result.totals.p999_ms),
            Figure::cost(Figure::cpu_name(&label), 3, result.cpu_us_per_request),
            Figure::context(Figure::throughput_name(&label), 0, result.requests_per_second),
        ])
    }

    fn run(&self, setup: &Setup, target: &Target, option: &str) -> Result<MixResult, Failure> {
        let Mix { ratio, value_bytes } = self;
        let seconds = whole_seconds(setup);
        let options = format!(
            "-c {CONNECTIONS} --ratio={ratio} -d {value_bytes} {option} --test-time={seconds}"
        );
        let before_ns = target.cpu_ns()?;
        let totals = target.run_memtier(setup, &options)?;
        let used_ns = target.cpu_ns()?.saturating_sub(before_ns);
        // memtier's own rate is unreliable: its duration can be off by a second if the connections
        // start or end in different seconds of the clock.
        let requests_per_second = totals.requests / seconds;
        let cpu_us_per_request = used_ns as f64 / 1e3 / totals.requests;
        Ok(MixResult { totals, requests_per_second, cpu_us_per_request })
    }

    fn label(&self) -> String {
        format!("{}, {} B", self.ratio, self.value_bytes)
    }
}

/// The figures for all requests of one memtier run.
#[derive(Debug, PartialEq)]
struct Totals {
    requests: f64,
    misses_per_second: f64,
    p50_ms: f64,
    p99_ms: f64,
    p999_ms: f64,
}

impl Totals {
    /// Reads memtier's JSON output, which has one member per line. Returns `None` if a figure is
    /// missing or no request completed.
    fn parse(json: &str) -> Option<Totals> {
        let (_, totals) = json.split_once("\"Totals\"")?;
        // The percentiles of each second come first, under the same names.
        let (_, percentiles) = totals.split_once("\"Percentile Latencies\"")?;
        Some(Totals {
            requests: first_number(totals, "Count").filter(|count| *count > 0.0)?,
            misses_per_second: first_number(totals, "Misses/sec")?,
            p50_ms: first_number(percentiles, "p50.00")?,
            p99_ms: first_number(percentiles, "p99.00")?,
            p999_ms: first_number(percentiles, "p99.90")?,
        })
    }
}

/// Returns the value of the first JSON member called `name`.
fn first_number(json: &str, name: &str) -> Option<f64> {
    let (_, rest) = json.split_once(&format!("\"{name}\":"))?;
    rest.lines().next()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OUTPUT: &str = r#"{"Gets":{
        "Count": 90
        },"Totals":{
        "Count": 100
        ,"Misses/sec": 2.00
        ,"Time-Serie":{"0":{
            "Count": 60
            ,"p50.00": 9.000
        }},"Percentile Latencies":{
            "p50.00": 0.250
            ,"p99.00": 0.750
            ,"p99.90": 1.500
        }}}"#;

    #[test]
    fn totals_cover_all_commands_and_the_whole_run() {
        let expected = Totals {
            requests: 100.0,
            misses_per_second: 2.0,
            p50_ms: 0.25,
            p99_ms: 0.75,
            p999_ms: 1.5,
        };
        assert_eq!(Totals::parse(OUTPUT), Some(expected));
    }

    #[test]
    fn incomplete_or_empty_totals_are_rejected() {
        assert_eq!(Totals::parse(&OUTPUT.replace("p99.90", "p99.99")), None);
        assert_eq!(Totals::parse(&OUTPUT.replace("100", "0")), None);
        assert_eq!(Totals::parse(""), None);
    }
}

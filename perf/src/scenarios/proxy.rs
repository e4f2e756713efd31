//! The cost of a request through Ringfort's proxy, compared with nutcracker (twemproxy).

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::client::{Client, Reply, encode_command};
use crate::compare::{Baseline, Figure, Measurement, Round, Scenario, Setup};
use crate::error::Failure;
use crate::generator::{self, Requests};
use crate::keys::KeyShape;
use crate::latency;
use crate::server::{Program, Server, display_command, free_port};

const CONNECTIONS: usize = 50;
const KEYS: u64 = 100_000;
const VALUE: &[u8] = &[b'x'; 64];
const RINGFORT_OPTIONS: &str = "--shards 1 --backend ring ketama fnv1a_64";

/// The proxy, compared with nutcracker: CPU per request and added latency.
#[derive(clap::Args)]
pub struct Proxy {
    /// The command that starts nutcracker.
    #[arg(long, value_name = "COMMAND", default_value = "nutcracker")]
    nutcracker: String,
}

impl Scenario for Proxy {
    const NAME: &str = "proxy";
    const TITLE: &str = "Proxy";
    const ROUNDS: (usize, usize) = (5, 1);
    const SECONDS: (f64, f64) = (3.0, 1.0);
    const PARTS: &[&str] = &["one-backend", "three-backends"];
    const BASELINE: Baseline = Baseline::OtherProgram;

    fn method(&self, setup: &Setup) -> String {
        format!(
            "The proxy runs alone on CPU {}. The load ({CONNECTIONS} connections) and the backends \
             (redis-server) share CPU {}, which is busier, so the proxy's CPU per request is more \
             meaningful than throughput. Added latency is the median round trip of a GET on one \
             connection, minus that of a direct connection.",
            setup.server_cpu, setup.load_cpu,
        )
    }

    fn prepare(&self, setup: &Setup) -> Result<Vec<String>, Failure> {
        let mut words = self.nutcracker.split_whitespace();
        let output = Command::new(words.next().unwrap_or_default()).args(words).arg("-V").output();
        let output = output.map_err(Failure::io("starting nutcracker (see --nutcracker)"))?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let version = text.split("nutcracker-").nth(1).and_then(|it| it.split_whitespace().next());
        let mut labels = setup.check_servers()?;
        labels.push(format!("nutcracker {}", version.unwrap_or("unknown")));
        setup.log_command(&format!(
            "ringfort proxy --port PORT {RINGFORT_OPTIONS} --backend server ADDRESS ..."
        ));
        setup.log_command("nutcracker -c nutcracker.yml");
        Ok(labels)
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        for (part, backends) in Self::PARTS.iter().zip([1, 3]) {
            if setup.includes(part) {
                round.interleave_columns("Requests", 2, |column| {
                    measure(setup, (column == 1).then_some(&*self.nutcracker), backends)
                });
            }
        }
        Ok(())
    }
}

/// Benchmarks a proxy in front of `backend_count` Redis servers: nutcracker if its command is
/// given, and otherwise Ringfort's. Measures throughput and CPU time per request: for GET and SET,
/// plus the added latency, with one backend, and for MGET with several.
fn measure(setup: &Setup, nutcracker: Option<&str>, backend_count: usize) -> Measurement {
    let redis = Program::parse_peer("redis-server=redis-server").map_err(Failure::Setup)?;
    let backends = (0..backend_count).map(|_| setup.start_on(&redis, &[setup.load_cpu], 1, &[]));
    let backends = backends.collect::<Result<Vec<_>, _>>()?;
    let proxy = ProxyProcess::start(setup, nutcracker, &backends)?;
    let connect = |port| Client::connect(port).map_err(Failure::io("connecting"));
    fill(&mut connect(proxy.port)?).map_err(Failure::io("filling the backends"))?;

    let (pid, window) = (Some(proxy.child.id()), setup.window());
    let load = |name: &str, words: &[&[u8]], pipeline| -> Measurement {
        let requests = Requests::of_words(words, pipeline, KEYS);
        let result =
            generator::run_requests(&requests, CONNECTIONS, proxy.port, pid, window / 5, window)?;
        Ok(Figure::of_load(name, result.requests_per_second, result.cpu_us()?))
    };
    if backend_count > 1 {
        let words = [&[&b"MGET"[..]][..], &[&b"key:#"[..]; 100]].concat();
        return load(&format!("MGET of 100 keys, {backend_count} backends"), &words, 1);
    }
    let mut figures = Vec::new();
    for pipeline in [1, 16] {
        figures.extend(load(&format!("GET, pipeline {pipeline}"), &[b"GET", b"key:#"], pipeline)?);
        let set = [b"SET", &b"key:#"[..], VALUE];
        figures.extend(load(&format!("SET, pipeline {pipeline}"), &set, pipeline)?);
    }
    let round_trip = |port| latency::probe(&mut connect(port)?, KEYS, window / 5, window);
    let added_us = round_trip(proxy.port)?.median_us - round_trip(backends[0].port)?.median_us;
    figures.push(Figure::cost("added latency, µs", 1, added_us));
    Ok(figures)
}

/// Sets the keys that the proxy benchmark reads. Unlike `keys::fill` it does not check DBSIZE,
/// which nutcracker lacks; a missing key fails the benchmark later instead.
fn fill(client: &mut Client) -> std::io::Result<()> {
    for number in 0..KEYS {
        let (mut key, mut request) = (Vec::new(), Vec::new());
        KeyShape::Benchmark.write(number, &mut key);
        encode_command(&mut request, &[b"SET", &key, VALUE]);
        client.send(&request)?;
        if number % 100 == 99 {
            (0..100).try_for_each(|_| client.reply().map(drop))?;
        }
    }
    Ok(())
}

/// A running proxy. Dropping it kills the process.
struct ProxyProcess {
    port: u16,
    child: Child,
    directory: PathBuf,
}

impl ProxyProcess {
    fn start(
        setup: &Setup,
        nutcracker: Option<&str>,
        backends: &[Server],
    ) -> Result<Self, Failure> {
        let port = free_port()?;
        let directory = std::env::temp_dir().join(format!("ringfort-perf-proxy-{port}"));
        fs::create_dir_all(&directory).map_err(Failure::path("creating", &directory))?;
        let mut words = vec!["taskset".to_owned(), "-c".to_owned(), setup.server_cpu.to_string()];
        let addresses = backends.iter().map(|backend| format!("127.0.0.1:{}", backend.port));
        if let Some(nutcracker) = nutcracker {
            let mut config = format!(
                "proxy:\n  listen: 127.0.0.1:{port}\n  hash: fnv1a_64\n  distribution: ketama\n  \
                 redis: true\n  servers:\n"
            );
            config.extend(addresses.map(|address| format!("   - {address}:1\n")));
            let file = directory.join("nutcracker.yml");
            fs::write(&file, config).map_err(Failure::path("writing", &file))?;
            let [file, log] = [file, directory.join("log")].map(|path| path.display().to_string());
            let stats_port = free_port()?.to_string();
            let options = ["-c", &file, "-s", &stats_port, "-a", "127.0.0.1", "-o", &log];
            words.extend(nutcracker.split_whitespace().chain(options).map(str::to_owned));
        } else {
            let mut options = format!("proxy --port {port} {RINGFORT_OPTIONS}");
            options.extend(addresses.map(|address| format!(" --backend server {address}")));
            words.extend(setup.programs[0].command.clone());
            words.extend(options.split(' ').map(str::to_owned));
        }
        let child = Command::new(&words[0])
            .args(&words[1..])
            .current_dir(&directory)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map_err(Failure::io(format!("starting {}", display_command(&words))))?;
        let proxy = ProxyProcess { port, child, directory };
        let deadline = Instant::now() + Duration::from_secs(10);
        loop {
            let answer =
                Client::connect(port).and_then(|mut client| client.command(&[b"GET", b"x"]));
            if let Ok(Reply::Bulk(None)) = answer {
                return Ok(proxy);
            }
            if Instant::now() > deadline {
                return Err(Failure::Setup(format!(
                    "{} is not responding",
                    display_command(&words)
                )));
            }
            // A process does not signal readiness, so poll.
            sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for ProxyProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = fs::remove_dir_all(&self.directory);
    }
}

//! The cost of TLS: GETs, new connections and a full sync.
//!
//! Every server also has a plaintext port, for setup. This program opens the new connections
//! itself, because an OpenSSL client would be slower than the servers.

use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use ringfort_tls::TlsContext;
use ringfort_tls::testing::{self, AUTHORITY, CertificateDirectory, CertificateSpec, USUAL};

use crate::background::BackgroundTask;
use crate::client::{Client, ask, expect_ok};
use crate::compare::{Figure, Measurement, Round, Scenario, Setup};
use crate::error::Failure;
use crate::probe::{Latencies, Probe};
use crate::process::tree_cpu_ns;
use crate::replication::{RandomValues, fill_randomly, wait_for_link};
use crate::server::{Program, Server, free_port};
use crate::tools::{Load, Operation, Tool};

const GETS: Load = Load { operation: Operation::Get, ..Load::standard_set(1) };
const CONCURRENT_HANDSHAKES: usize = 16;
const SYNC_VALUE_BYTES: usize = 1024;

/// TLS: CPU per GET, new connections per second and a full sync.
#[derive(clap::Args)]
pub struct Tls {}

impl Scenario for Tls {
    const NAME: &str = "tls";
    const TITLE: &str = "TLS";
    const ROUNDS: (usize, usize) = (5, 1);
    const SECONDS: (f64, f64) = (3.0, 1.0);
    const PARTS: &[&str] = &["get", "connect", "full-sync"];

    fn method(&self, setup: &Setup) -> String {
        format!(
            "All threads of a server run on CPU {}; the load or the replica runs on CPU {}. \
             Connections use mutual TLS 1.3 with AES-256-GCM.\n\n\
             - GET: redis-benchmark, {}-byte values, {} connections.\n\
             - New connections: {CONCURRENT_HANDSHAKES} at a time, each a full handshake and a \
             PING. The rustls client offers X25519MLKEM768 and X25519 and has a P-256 key; the CA \
             has an RSA key. Rows name the server's key type.\n\
             - Full sync: {} MiB of {SYNC_VALUE_BYTES}-byte values, without other load.",
            setup.server_cpu,
            setup.load_cpu,
            GETS.value_bytes,
            GETS.connections,
            sync_bytes(setup) >> 20,
        )
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        if setup.includes("get") {
            round.interleave("Results", |program| get(setup, program));
        }
        if setup.includes("connect") {
            round.interleave("Results", |program| connect(setup, program, false));
            round.interleave("Results", |program| connect(setup, program, true));
        }
        if setup.includes("full-sync") {
            round.interleave("Results", |program| full_sync(setup, program));
        }
        Ok(())
    }
}

fn sync_bytes(setup: &Setup) -> u64 {
    setup.pick(1_024, 200) << 20
}

/// Starts a server that requires client certificates, and returns it with its TLS port.
fn start(
    setup: &Setup,
    program: &Program,
    cpu: usize,
    certificates: &CertificateDirectory,
) -> Result<(Server, u16), Failure> {
    let port = free_port()?;
    // The values are incompressible, so RDB compression would only cost time.
    let options = format!(
        "--tls-port {port} --tls-cert-file node.crt --tls-key-file node.key --tls-ca-cert-file \
         ca.crt --tls-replication yes --repl-diskless-sync-delay 0 --repl-diskless-load swapdb \
         --rdbcompression no"
    );
    let options: Vec<&str> = options.split(' ').collect();
    let prepare = |directory: &Path| {
        let copy = |file| std::fs::write(directory.join(file), certificates.text(file));
        let mut files = ["node.crt", "node.key", "ca.crt"].into_iter();
        files.try_for_each(copy).map_err(Failure::path("writing", directory))
    };
    Ok((setup.start_prepared(program, &[cpu], 1, &options, prepare)?, port))
}

fn get(setup: &Setup, program: &Program) -> Measurement {
    let certificates = CertificateDirectory::create();
    let (server, tls_port) = start(setup, program, setup.server_cpu, &certificates)?;
    fill_randomly(&server, GETS.keys, &RandomValues::new(GETS.value_bytes))?;
    let [ca, cert, key] = ["ca.crt", "client.crt", "client.key"].map(|it| certificates.path(it));
    let tls = ["--tls", "--cacert", &ca, "--cert", &cert, "--key", &key];
    let mut figures = Vec::new();
    for pipeline in [1, 16] {
        let load = Load { pipeline, ..GETS };
        let requests = (setup.seconds * 80_000.0 * pipeline.min(8) as f64) as u64;
        for (mode, port, options) in [("without", server.port, &[][..]), ("with", tls_port, &tls)] {
            let before_ns = server.cpu_ns()?;
            Tool::RedisBenchmark.run_with(options, &load, requests, port, &[setup.load_cpu])?;
            let cpu_us = (server.cpu_ns()? - before_ns) as f64 / 1e3 / requests as f64;
            let name = format!("CPU per GET {mode} TLS, pipeline {pipeline}, µs");
            figures.push(Figure::cost(name, 2, cpu_us));
        }
    }
    Ok(figures)
}

/// Measures new TLS connections per second, the server's CPU time per connection, and another
/// client's GET latency meanwhile. The server's key is RSA if `is_rsa`, and otherwise P-256. The CA
/// and client keys are the cheapest ones for the client, which has to be faster than the server.
fn connect(setup: &Setup, program: &Program, is_rsa: bool) -> Measurement {
    const RSA: &str = "rsa:2048";
    let certificates = CertificateDirectory::create();
    certificates.issue("ca", CertificateSpec { key: RSA, ..AUTHORITY });
    certificates.issue("client", USUAL);
    certificates.issue("node", if is_rsa { CertificateSpec { key: RSA, ..USUAL } } else { USUAL });
    let (server, port) = start(setup, program, setup.server_cpu, &certificates)?;
    fill_randomly(&server, 1000, &RandomValues::new(GETS.value_bytes))?;
    let (context, made) = (Arc::new(certificates.context("client")), Arc::new(AtomicU64::new(0)));
    let clients = [0; CONCURRENT_HANDSHAKES].map(|_| {
        let (context, made) = (Arc::clone(&context), Arc::clone(&made));
        BackgroundTask::start(move |stop| {
            while !stop.load(Relaxed) {
                ping_once(&context, port).map_err(Failure::io("connecting with TLS"))?;
                made.fetch_add(1, Relaxed);
            }
            Ok(())
        })
    });
    let window = setup.window();
    sleep(window / 4);
    let (began, before, before_ns) = (Instant::now(), made.load(Relaxed), server.cpu_ns()?);
    sleep(window);
    let (took, count) = (began.elapsed(), (made.load(Relaxed) - before) as f64);
    let cpu_us = (server.cpu_ns()? - before_ns) as f64 / 1e3;
    let probe = Probe::start(&server, 1000)?;
    sleep(window);

    let times = probe.take();
    probe.stop()?;
    clients.into_iter().try_for_each(BackgroundTask::finish)?;
    let p99_us = Latencies::of(times.at_socket).map_or(f64::NAN, |it| it.p99_us);
    let key = if is_rsa { "RSA 2048" } else { "P-256" };
    Ok(vec![
        Figure::rate(format!("new connections per second, {key}"), 0, count / took.as_secs_f64()),
        Figure::cost(format!("CPU per new connection, {key}, µs"), 0, cpu_us / count),
        Figure::cost(format!("GET p99 of another client, {key}, µs"), 0, p99_us),
    ])
}

/// Connects to `port` with a full TLS handshake, checks that PING is answered, and disconnects.
fn ping_once(context: &TlsContext, port: u16) -> std::io::Result<()> {
    let socket = Client::open(port)?;
    // Close with a reset. Sockets in TIME_WAIT would exhaust the local ports within seconds.
    rustix::net::sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
    let (mut stream, mut reply) = (testing::client(context, socket), [0; 7]);
    stream.write_all(b"PING\r\n")?;
    stream.read_exact(&mut reply)?;
    if &reply == b"+PONG\r\n" {
        Ok(())
    } else {
        Err(std::io::Error::other("unexpected reply to PING"))
    }
}

fn full_sync(setup: &Setup, program: &Program) -> Measurement {
    let certificates = CertificateDirectory::create();
    let (primary, port) = start(setup, program, setup.server_cpu, &certificates)?;
    let (replica, _) = start(setup, program, setup.load_cpu, &certificates)?;
    let keys = sync_bytes(setup) / SYNC_VALUE_BYTES as u64;
    fill_randomly(&primary, keys, &RandomValues::new(SYNC_VALUE_BYTES))?;
    let both_ns = || Ok::<_, Failure>(tree_cpu_ns(primary.pid)? + tree_cpu_ns(replica.pid)?);
    let (before_ns, began) = (both_ns()?, Instant::now());
    expect_ok(&mut replica.client()?, &["REPLICAOF", "127.0.0.1", &port.to_string()])?;
    wait_for_link(&replica, began)?;
    let (took_s, cpu_s) = (began.elapsed().as_secs_f64(), (both_ns()? - before_ns) as f64 / 1e9);
    if ask(&mut primary.client()?, &["DBSIZE"])? != ask(&mut replica.client()?, &["DBSIZE"])? {
        return Err(Failure::server(&replica.name, "the replica is missing keys"));
    }

    Ok(vec![
        Figure::cost("full sync, s", 2, took_s),
        Figure::cost("full sync, CPU time of both servers, s", 2, cpu_s),
    ])
}

//! What TLS costs, beside the peers: GETs of redis-benchmark, new connections, a full sync.
//!
//! Every server has all its threads on one CPU, asks clients for certificates, and has a plain port too, for what is not
//! measured. New connections are this program's: a client of OpenSSL would be slower than the servers.

use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use ringfort_tls::Context;
use ringfort_tls::testing::{self, AUTHORITY, CertificateDirectory, CertificateSpec, USUAL};

use crate::client::{Client, ask, expect_ok};
use crate::error::Failure;
use crate::figures::Measured;
use crate::probe::{Latencies, Probe};
use crate::process::{cpu_ns, tree_cpu_ns};
use crate::record::Record;
use crate::server::{Program, Server, free_port};
use crate::sync::{Values, fill_randomly, wait_for_link};
use crate::tools::{Load, Tool, Verb};
use crate::worker::Worker;

#[derive(Clone, Debug)]
pub struct Plan {
    pub rounds: usize,
    /// About how long one load is measured.
    pub seconds: f64,
    /// Of the values of a full sync.
    pub data_bytes: u64,
    pub server_cpu: usize,
    pub load_cpu: usize,
    pub ringfort_arguments: Vec<String>,
}

pub const PIPELINES: [usize; 2] = [1, 16];
pub const GETS: Load =
    Load { verb: Verb::Get, pipeline: 1, connections: 50, value_bytes: 64, keys: 1_000_000 };
/// Those that connect at the same time.
pub const CONNECTING: usize = 16;
pub const SYNCED_VALUE_BYTES: usize = 1024;

/// Of the server. Those of the authority and of clients are the cheapest for the client, which has to outrun it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    Ecdsa,
    Rsa,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Figure {
    /// CPU per GET in µs at this pipeline, without TLS and with it.
    PlainGet(usize),
    Get(usize),
    /// In a second.
    Connections(Key),
    /// CPU for each, in µs.
    ConnectionCpu(Key),
    /// The 99th percentile of another client's GETs meanwhile, in µs.
    Bystander(Key),
    /// In seconds.
    FullSync,
    FullSyncCpu,
}

pub type Results = Record<Plan, (Figure, f64)>;

pub fn run(plan: &Plan, subject: &Program, peers: &[Program]) -> Result<Results, Failure> {
    let shown = |plan: &Plan, program: &Program| {
        let (mut server, port) =
            start(plan, program, plan.server_cpu, &CertificateDirectory::create())?;
        server.command_line = server.command_line.replace(&port.to_string(), "TLS_PORT");
        Ok(server)
    };
    let with_ecdsa = |plan: &Plan, program: &Program| connect(plan, program, Key::Ecdsa);
    let with_rsa = |plan: &Plan, program: &Program| connect(plan, program, Key::Rsa);
    let parts = [get, with_ecdsa, with_rsa, full_sync];
    Results::measure(plan, plan.rounds, plan.load_cpu, subject, peers, shown, &parts)
}

/// With its port for TLS.
fn start(
    plan: &Plan,
    program: &Program,
    cpu: usize,
    folder: &CertificateDirectory,
) -> Result<(Server, u16), Failure> {
    let port = free_port()?;
    // Values that do not compress are sent fastest without the attempt.
    let options = format!(
        "--tls-port {port} --tls-cert-file node.crt --tls-key-file node.key --tls-ca-cert-file ca.crt --tls-replication yes \
         --repl-diskless-sync-delay 0 --repl-diskless-load swapdb --rdbcompression no"
    );
    let mut arguments = program.one_shard(&plan.ringfort_arguments);
    arguments.extend(options.split(' '));
    let prepare = |own: &Path| {
        let copy = |file| std::fs::write(own.join(file), folder.text(file));
        ["node.crt", "node.key", "ca.crt"]
            .into_iter()
            .try_for_each(copy)
            .map_err(Failure::path("writing", own))
    };
    Ok((Server::start_prepared(program, &[cpu], &arguments, prepare)?, port))
}

fn get(plan: &Plan, program: &Program) -> Measured<Figure> {
    let folder = CertificateDirectory::create();
    let (server, tls_port) = start(plan, program, plan.server_cpu, &folder)?;
    fill_randomly(&server, GETS.keys, &Values::new(GETS.value_bytes))?;
    let [ca, cert, key] = ["ca.crt", "client.crt", "client.key"].map(|file| folder.path(file));
    let tls = ["--tls", "--cacert", &ca, "--cert", &cert, "--key", &key];
    let mut values = Vec::new();
    for pipeline in PIPELINES {
        let load = Load { pipeline, ..GETS };
        let requests = (plan.seconds * 80_000.0 * pipeline.min(8) as f64) as u64;
        for (figure, port, options) in [
            (Figure::PlainGet(pipeline), server.port, &[][..]),
            (Figure::Get(pipeline), tls_port, &tls),
        ] {
            let before_ns = cpu_ns(server.pid)?;
            Tool::RedisBenchmark.run_with(options, &load, requests, port, &[plan.load_cpu])?;
            values.push((figure, (cpu_ns(server.pid)? - before_ns) as f64 / 1e3 / requests as f64));
        }
    }
    Ok(values)
}

fn connect(plan: &Plan, program: &Program, key: Key) -> Measured<Figure> {
    const RSA: &str = "rsa:2048";
    let folder = CertificateDirectory::create();
    folder.issue("ca", CertificateSpec { key: RSA, ..AUTHORITY });
    folder.issue("client", USUAL);
    folder
        .issue("node", if key == Key::Rsa { CertificateSpec { key: RSA, ..USUAL } } else { USUAL });
    let (server, port) = start(plan, program, plan.server_cpu, &folder)?;
    fill_randomly(&server, 1000, &Values::new(GETS.value_bytes))?;
    let (context, made) = (Arc::new(folder.context("client")), Arc::new(AtomicU64::new(0)));
    let workers = [0; CONNECTING].map(|_| {
        let (context, made) = (Arc::clone(&context), Arc::clone(&made));
        Worker::start(move |stop| {
            while !stop.load(Relaxed) {
                ping_once(&context, port).map_err(Failure::io("connecting with TLS"))?;
                made.fetch_add(1, Relaxed);
            }
            Ok(())
        })
    });
    let window = Duration::from_secs_f64(plan.seconds);
    sleep(window / 4);
    let (began, before, before_ns) = (Instant::now(), made.load(Relaxed), cpu_ns(server.pid)?);
    sleep(window);
    let (took, count) = (began.elapsed(), (made.load(Relaxed) - before) as f64);
    let cpu_us = (cpu_ns(server.pid)? - before_ns) as f64 / 1e3;
    let probe = Probe::start(&server, 1000)?;
    sleep(window);
    let bystander = Latencies::of(probe.take().in_socket).map_or(f64::NAN, |it| it.p99_us);
    probe.stop()?;
    workers.into_iter().try_for_each(Worker::finish)?;
    Ok(vec![
        (Figure::Connections(key), count / took.as_secs_f64()),
        (Figure::ConnectionCpu(key), cpu_us / count),
        (Figure::Bystander(key), bystander),
    ])
}

/// A full handshake, a command, and the end.
fn ping_once(context: &Context, port: u16) -> std::io::Result<()> {
    let socket = Client::open(port)?;
    // Ended by a reset, it leaves no port in TIME_WAIT: there are too few for some seconds of this.
    rustix::net::sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
    let (mut stream, mut reply) = (testing::client(context, socket), [0; 7]);
    stream.write_all(b"PING\r\n")?;
    stream.read_exact(&mut reply)?;
    if &reply == b"+PONG\r\n" { Ok(()) } else { Err(std::io::Error::other("no PONG")) }
}

fn full_sync(plan: &Plan, program: &Program) -> Measured<Figure> {
    let folder = CertificateDirectory::create();
    let (primary, port) = start(plan, program, plan.server_cpu, &folder)?;
    let (replica, _) = start(plan, program, plan.load_cpu, &folder)?;
    let keys = plan.data_bytes / SYNCED_VALUE_BYTES as u64;
    fill_randomly(&primary, keys, &Values::new(SYNCED_VALUE_BYTES))?;
    let both_ns = || Ok::<_, Failure>(tree_cpu_ns(primary.pid)? + tree_cpu_ns(replica.pid)?);
    let (before_ns, began) = (both_ns()?, Instant::now());
    expect_ok(&mut replica.client()?, &["REPLICAOF", "127.0.0.1", &port.to_string()])?;
    wait_for_link(&replica, began)?;
    let (took_s, cpu_s) = (began.elapsed().as_secs_f64(), (both_ns()? - before_ns) as f64 / 1e9);
    if ask(&mut primary.client()?, &["DBSIZE"])? != ask(&mut replica.client()?, &["DBSIZE"])? {
        return Err(Failure::server(&replica.name, "the replica lacks keys"));
    }
    Ok(vec![(Figure::FullSync, took_s), (Figure::FullSyncCpu, cpu_s)])
}

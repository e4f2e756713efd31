//! The cost of client-side caching (CLIENT TRACKING): CPU per request, and memory per key.
//!
//! Clients speak RESP2 and redirect their invalidations to connections that discard them.

use std::io;
use std::time::Duration;

use crate::client::{Client, Reply, ask, expect_ok, info_field};
use crate::compare::{Figure, Measurement, Round, Scenario, Setup};
use crate::error::Failure;
use crate::generator::{Random, Requests};
use crate::keys::{self, KeyShape};
use crate::process::settled_pss_bytes;
use crate::server::{Program, Server};

const KEYS: u64 = 1_000_000;
const VALUE_BYTES: usize = 64;
const BROADCAST_CLIENTS: usize = 10;

#[derive(Clone, Copy, PartialEq)]
enum Workload {
    /// A client tracking workload: GETs of keys that another client has already read.
    Tracked,
    /// A client tracking workload: GETs that start with an empty tracking table, and run so briefly
    /// that most keys are new to it.
    EmptyTable,
    /// A client tracking workload: GETs of ten times as many keys as `tracking-table-max-keys`
    /// allows. Nearly every GET invalidates a key.
    OverLimit,
    /// A client tracking workload: SETs whose invalidations go to clients in BCAST mode.
    Broadcast,
}

/// One case of the client tracking benchmark: its row name in the report, its workload, its
/// pipeline depth and its number of connections.
type Case = (&'static str, Workload, usize, usize);

const CASES: [Case; 6] = [
    ("GET of tracked keys, pipeline 1", Workload::Tracked, 1, 50),
    ("GET of tracked keys", Workload::Tracked, 16, 50),
    // More clients than one word of the tracking table has bits.
    ("GET of tracked keys, 500 connections", Workload::Tracked, 16, 500),
    ("GET into an empty table", Workload::EmptyTable, 16, 50),
    ("GET with a table for a tenth of the keys", Workload::OverLimit, 16, 50),
    ("SET with 10 clients in broadcast mode", Workload::Broadcast, 16, 50),
];

/// A function that builds a key name for the client tracking benchmark, from the key's number or
/// from random numbers.
type KeyNamer = fn(u64, &mut Random) -> String;

const KEY_NAMES: [(&str, KeyNamer); 3] = [
    ("sequential 16-byte names", |number, _| format!("key:{number:012}")),
    ("random 40-byte names", |_, random| {
        (0..4).fold("session:".to_owned(), |name, _| format!("{name}{:08x}", random.below(1 << 32)))
    }),
    // The best case for a radix tree, and the worst for Ringfort's table.
    ("sequential 40-byte names with ten prefixes", |number, _| {
        format!("{}:{:038}", number % 10, number / 10)
    }),
];

/// Client-side caching: CPU per request and memory per tracked key.
#[derive(clap::Args)]
pub struct Tracking {}

impl Scenario for Tracking {
    const NAME: &str = "tracking";
    const TITLE: &str = "Client-side caching";
    const ROUNDS: (usize, usize) = (5, 1);
    const SECONDS: (f64, f64) = (2.0, 1.0);
    const PARTS: &[&str] = &["cpu", "memory"];

    fn method(&self, setup: &Setup) -> String {
        format!(
            "Each case starts a new server on CPU {}; the load runs on CPU {}. It uses {KEYS} random \
             keys with {VALUE_BYTES}-byte values, and 50 connections at pipeline 16 unless the row \
             says otherwise. Each load runs without tracking first. Memory is the growth of the \
             proportional set size when one client reads {KEYS} keys.",
            setup.server_cpu, setup.load_cpu,
        )
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        for case in CASES.into_iter().filter(|_| setup.includes("cpu")) {
            round.interleave("CPU", |program| cpu(setup, program, case));
        }
        for (name, namer) in KEY_NAMES.into_iter().filter(|_| setup.includes("memory")) {
            round.interleave("Memory", |program| {
                let bytes = bytes_per_key(&setup.start(program, &[])?, namer)?;
                Ok(vec![Figure::cost(format!("bytes per tracked key, {name}"), 0, bytes)])
            });
        }
        Ok(())
    }
}

fn cpu(
    setup: &Setup,
    program: &Program,
    (name, workload, pipeline, connections): Case,
) -> Measurement {
    let server = setup.start(program, &[])?;
    let mut client = server.client()?;
    keys::fill(&mut client, KeyShape::Benchmark, KEYS, VALUE_BYTES)?;
    let words: &[&[u8]] = match workload {
        Workload::Broadcast => &[b"SET", b"key:#", &[b'x'; VALUE_BYTES]],
        _ => &[b"GET", b"key:#"],
    };
    let window = setup.window();
    let measure = |it: &Requests| it.run(&server, connections, window / 2, window)?.cpu_us();
    let plain = Requests::of_words(words, pipeline, KEYS);
    let without = measure(&plain)?;
    let tracked =
        plain.clone().with_greeting(&["CLIENT", "TRACKING", "ON", "REDIRECT", &listen(&server)?]);
    let with = match workload {
        Workload::Tracked => {
            expect_ok(&mut client, &["CLIENT", "TRACKING", "ON"])?;
            keys::read_back(&mut client, KeyShape::Benchmark, KEYS, VALUE_BYTES)?;
            measure(&tracked)?
        }
        Workload::EmptyTable => tracked
            .run(&server, connections, Duration::ZERO, Duration::from_millis(500))?
            .cpu_us()?,
        Workload::OverLimit => {
            let limit = (KEYS / 10).to_string();
            expect_ok(&mut client, &["CONFIG", "SET", "tracking-table-max-keys", &limit])?;
            measure(&tracked)?
        }
        Workload::Broadcast => {
            let trackers = (0..BROADCAST_CLIENTS).map(|_| server.client());
            let mut trackers = trackers.collect::<Result<Vec<_>, _>>()?;
            for tracker in &mut trackers {
                let id = listen(&server)?;
                expect_ok(tracker, &["CLIENT", "TRACKING", "ON", "BCAST", "REDIRECT", &id])?;
            }
            measure(&plain)?
        }
    };
    Ok(vec![
        Figure::cost(Figure::cpu_name(name), 2, with),
        Figure::cost(format!("{name}: with / without tracking"), 2, with / without),
    ])
}

/// Opens a connection that subscribes to client tracking invalidations and discards them until the
/// server stops. Returns its client ID, for REDIRECT.
fn listen(server: &Server) -> Result<String, Failure> {
    let mut client = server.client()?;
    let Reply::Integer(id) = ask(&mut client, &["CLIENT", "ID"])? else {
        return Err(Failure::server(&server.name, "CLIENT ID is not a number"));
    };
    ask(&mut client, &["SUBSCRIBE", "__redis__:invalidate"])?;
    std::thread::spawn(move || client.discard_all());
    Ok(id.to_string())
}

/// Measures the server's memory in bytes per key in the CLIENT TRACKING table. `namer` builds the
/// key names. The keys are only read, because the server tracks keys even if they do not exist.
fn bytes_per_key(server: &Server, namer: KeyNamer) -> Result<f64, Failure> {
    let mut client = server.client()?;
    let settled = || settled_pss_bytes(server.pid, Duration::from_secs(1), Duration::from_secs(10));
    // A first pass without tracking faults in the buffers, so that they are not counted.
    read_all(&mut client, namer).map_err(Failure::io("EXISTS"))?;
    let before = settled()?;
    expect_ok(&mut client, &["CLIENT", "TRACKING", "ON"])?;
    read_all(&mut client, namer).map_err(Failure::io("EXISTS"))?;
    if info_field(&client.info("stats")?, "tracking_total_keys") != Some(&KEYS.to_string()) {
        return Err(Failure::server(&server.name, "not all keys are tracked"));
    }
    Ok((settled()? as f64 - before as f64) / KEYS as f64)
}

fn read_all(client: &mut Client, namer: KeyNamer) -> io::Result<()> {
    const BATCH: u64 = 500;
    let mut random = Random::new(1);
    let mut name = |number| namer(number, &mut random);
    for first in (0..KEYS).step_by(BATCH as usize) {
        let words: Vec<String> = std::iter::once("EXISTS".to_owned())
            .chain((first..first + BATCH).map(&mut name))
            .collect();
        client.command(&words.iter().map(String::as_bytes).collect::<Vec<_>>())?;
    }
    Ok(())
}

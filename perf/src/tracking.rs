//! What client-side caching costs a server, beside the peers: CPU per request without tracking and with it, and memory.
//!
//! Clients speak RESP2 and redirect their invalidations to connections that read them and do nothing else.

use std::io;
use std::time::Duration;

use crate::client::{Client, Reply, ask, expect_ok, info_field};
use crate::error::Failure;
use crate::figures::{Measured, Part};
use crate::generator::{self, Random, Requests};
use crate::keys::{self, KeyShape};
use crate::plan::Plan;
use crate::process::settled_pss_bytes;
use crate::record::Record;
use crate::server::{Program, Server};

pub const KEYS: u64 = 1_000_000;
pub const VALUE_BYTES: usize = 64;
pub const CONNECTIONS: usize = 50;
pub const MANY_CONNECTIONS: usize = 500;
pub const BROADCAST_CLIENTS: usize = 10;
pub const PIPELINE: usize = 16;
pub const NAMES: [Names; 3] = [Names::Numbered, Names::Random, Names::OfFamilies];

/// Of the keys whose memory is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Names {
    /// Those of redis-benchmark.
    Numbered,
    /// `session:` and 32 random hex digits.
    Random,
    /// Numbered ones of 40 bytes in ten families that differ in the first byte: what a radix tree stores best, and we worst.
    OfFamilies,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Case {
    /// GETs of keys that another client has read, at this pipeline.
    Known(usize),
    /// The same by more clients than a word of the table has bits.
    ManyClients,
    /// GETs into an empty table, for so short a time that most are a key's first.
    New,
    /// GETs of ten times as many keys as the table may have: nearly each one invalidates another.
    OverLimit,
    /// SETs of which some clients hear in broadcast mode.
    Broadcast,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Figure {
    /// CPU per request in µs, with tracking.
    Cpu(Case),
    /// That to the same without.
    Ratio(Case),
    /// Bytes of the process for a tracked key.
    Memory(Names),
}

pub type Results = Record<Plan, (Figure, f64)>;

pub fn run(plan: &Plan, subject: &Program, peers: &[Program]) -> Result<Results, Failure> {
    let parts: [Part<Plan, Figure>; 7] = [
        |plan, program| cpu(plan, program, Case::Known(1)),
        |plan, program| cpu(plan, program, Case::Known(PIPELINE)),
        |plan, program| cpu(plan, program, Case::ManyClients),
        |plan, program| cpu(plan, program, Case::New),
        |plan, program| cpu(plan, program, Case::OverLimit),
        |plan, program| cpu(plan, program, Case::Broadcast),
        |plan, program| NAMES.into_iter().map(|names| memory(plan, program, names)).collect(),
    ];
    Results::measure(plan, plan.rounds, plan.load_cpu, subject, peers, Plan::start, &parts)
}

fn cpu(plan: &Plan, program: &Program, case: Case) -> Measured<Figure> {
    let server = plan.start(program)?;
    let mut client = server.client()?;
    keys::fill(&mut client, KeyShape::Benchmark, KEYS, VALUE_BYTES)?;
    let pipeline = if let Case::Known(pipeline) = case { pipeline } else { PIPELINE };
    let connections = if case == Case::ManyClients { MANY_CONNECTIONS } else { CONNECTIONS };
    let words: &[&[u8]] = if case == Case::Broadcast {
        &[b"SET", b"key:#", &[b'x'; VALUE_BYTES]]
    } else {
        &[b"GET", b"key:#"]
    };
    let measure = |requests: &Requests, (warm_up, window)| {
        let measured = generator::run_requests(
            requests,
            connections,
            server.port,
            Some(server.pid),
            warm_up,
            window,
        );
        measured.map(|it| it.cpu_us_per_request.unwrap_or(f64::NAN))
    };
    let (plain, window) =
        (Requests::of_words(words, pipeline, KEYS), Duration::from_secs_f64(plan.seconds));
    let times = (window / 2, window);
    let without_us = measure(&plain, times)?;
    let tracked = plain.clone().after(&["CLIENT", "TRACKING", "ON", "REDIRECT", &listen(&server)?]);
    let with_us = match case {
        Case::Known(_) | Case::ManyClients => {
            expect_ok(&mut client, &["CLIENT", "TRACKING", "ON"])?;
            keys::read_back(&mut client, KeyShape::Benchmark, KEYS, VALUE_BYTES)?;
            measure(&tracked, times)?
        }
        Case::New => measure(&tracked, (Duration::ZERO, Duration::from_millis(500)))?,
        Case::OverLimit => {
            expect_ok(
                &mut client,
                &["CONFIG", "SET", "tracking-table-max-keys", &(KEYS / 10).to_string()],
            )?;
            measure(&tracked, times)?
        }
        Case::Broadcast => {
            let mut trackers =
                (0..BROADCAST_CLIENTS).map(|_| server.client()).collect::<Result<Vec<_>, _>>()?;
            for tracker in &mut trackers {
                expect_ok(
                    tracker,
                    &["CLIENT", "TRACKING", "ON", "BCAST", "REDIRECT", &listen(&server)?],
                )?;
            }
            measure(&plain, times)?
        }
    };
    Ok(vec![(Figure::Cpu(case), with_us), (Figure::Ratio(case), with_us / without_us)])
}

/// The CLIENT ID of a connection that takes invalidations until the server ends.
fn listen(server: &Server) -> Result<String, Failure> {
    let mut client = server.client()?;
    let Reply::Integer(id) = ask(&mut client, &["CLIENT", "ID"])? else {
        return Err(Failure::server(&server.name, "CLIENT ID is no number"));
    };
    ask(&mut client, &["SUBSCRIBE", "__redis__:invalidate"])?;
    std::thread::spawn(move || client.discard_all());
    Ok(id.to_string())
}

/// The keys need not exist.
fn memory(plan: &Plan, program: &Program, names: Names) -> Result<(Figure, f64), Failure> {
    let server = plan.start(program)?;
    let mut client = server.client()?;
    let settled = || settled_pss_bytes(server.pid, Duration::from_secs(1), Duration::from_secs(10));
    let ask_for_all =
        |client: &mut Client| ask_for_names(client, names).map_err(Failure::io("EXISTS"));
    // Buffers are touched before they would count.
    ask_for_all(&mut client)?;
    let before = settled()?;
    expect_ok(&mut client, &["CLIENT", "TRACKING", "ON"])?;
    ask_for_all(&mut client)?;
    if info_field(&client.info("stats")?, "tracking_total_keys") != Some(&KEYS.to_string()) {
        return Err(Failure::server(&server.name, "not all keys are tracked"));
    }
    Ok((Figure::Memory(names), (settled()? as f64 - before as f64) / KEYS as f64))
}

fn ask_for_names(client: &mut Client, names: Names) -> io::Result<()> {
    const BATCH: u64 = 500;
    let mut random = Random::new(1);
    let mut name = |number: u64| match names {
        Names::Numbered => format!("key:{number:012}"),
        Names::Random => (0..4)
            .fold("session:".to_owned(), |name, _| format!("{name}{:08x}", random.below(1 << 32))),
        Names::OfFamilies => format!("{}:{:038}", number % 10, number / 10),
    };
    for first in (0..KEYS).step_by(BATCH as usize) {
        let words: Vec<String> = std::iter::once("EXISTS".to_owned())
            .chain((first..first + BATCH).map(&mut name))
            .collect();
        client.command(&words.iter().map(String::as_bytes).collect::<Vec<_>>())?;
    }
    Ok(())
}

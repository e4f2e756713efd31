//! JSON documents and Bloom filters: server CPU per request, and memory per document.

use super::deployment::Deployment;
use super::document::document;
use super::flush;
use super::load::PreparedWorkload;
use super::workload::{CONNECTIONS, PIPELINE, Workload, row};
use crate::client;
use crate::compare::{Figure, Round, Scenario, Setup};
use crate::error::Failure;
use crate::scenarios::ranked::{Contender, SECTION};
use crate::server::Server;

const DOCUMENTS_400_B: &str = "1000: JSON.SET doc:<n> $ <j400>";
const DOCUMENTS_20_KB: &str = "100: JSON.SET doc:<n> $ <j20000>";
const DOCUMENTS_1_MB: &str = "4: JSON.SET doc:<n> $ <j1000000>";
const FILTER: &str = "BF.RESERVE filter 0.01 1000000; 500: BF.MADD filter [1000: item:<r1000000>]";

static WORKLOADS: &[Workload] = &[
    row("Read all of 400 B", DOCUMENTS_400_B, "JSON.GET doc:<r1000>"),
    row("Read a field of 400 B", DOCUMENTS_400_B, "JSON.GET doc:<r1000> $.orders[-2].status"),
    row("Filter 400 B", DOCUMENTS_400_B, "JSON.GET doc:<r1000> $.orders[?(@.total>490)].number"),
    row("Write all of 400 B", DOCUMENTS_400_B, "JSON.SET doc:<r1000> $ <j400>"),
    row(
        "Write a field of 400 B",
        DOCUMENTS_400_B,
        "JSON.SET doc:<r1000> $.orders[-2].total <r500>.25",
    ),
    row("Increment in 400 B", DOCUMENTS_400_B, "JSON.NUMINCRBY doc:<r1000> $.visits 1"),
    row("Read all of 20 KB", DOCUMENTS_20_KB, "JSON.GET doc:<r100>"),
    row("Read a field of 20 KB", DOCUMENTS_20_KB, "JSON.GET doc:<r100> $.orders[-2].status"),
    row("Filter 20 KB", DOCUMENTS_20_KB, "JSON.GET doc:<r100> $.orders[?(@.total>490)].number"),
    row("Write all of 20 KB", DOCUMENTS_20_KB, "JSON.SET doc:<r100> $ <j20000>"),
    row(
        "Write a field of 20 KB",
        DOCUMENTS_20_KB,
        "JSON.SET doc:<r100> $.orders[-2].total <r500>.25",
    ),
    row("Increment in 20 KB", DOCUMENTS_20_KB, "JSON.NUMINCRBY doc:<r100> $.visits 1"),
    row("Read all of 1 MB", DOCUMENTS_1_MB, "JSON.GET doc:<r4>").unpipelined(),
    row("Read a field of 1 MB", DOCUMENTS_1_MB, "JSON.GET doc:<r4> $.orders[-2].status"),
    row("Filter 1 MB", DOCUMENTS_1_MB, "JSON.GET doc:<r4> $.orders[?(@.total>490)].number")
        .unpipelined(),
    row("Write all of 1 MB", DOCUMENTS_1_MB, "JSON.SET doc:<r4> $ <j1000000>").unpipelined(),
    row("Write a field of 1 MB", DOCUMENTS_1_MB, "JSON.SET doc:<r4> $.orders[-2].total <r500>.25"),
    row("Increment in 1 MB", DOCUMENTS_1_MB, "JSON.NUMINCRBY doc:<r4> $.visits 1"),
    row("BF.ADD", FILTER, "BF.ADD filter item:<r1000000>"),
    row("BF.EXISTS", FILTER, "BF.EXISTS filter item:<r1000000>"),
];

/// The text of all documents of one memory measurement.
const TOTAL_BYTES: usize = 20_000_000;

/// JSON documents and Bloom filters. A peer needs Redis's modules, as in
/// --only-named-peers --peer 'redis=redis-server --loadmodule rejson.so --loadmodule redisbloom.so'.
#[derive(clap::Args)]
pub struct Json {}

impl Scenario for Json {
    const NAME: &str = "json";
    const TITLE: &str = "JSON and Bloom filters";
    const ROUNDS: (usize, usize) = (3, 1);
    const SECONDS: (f64, f64) = (0.25, 0.1);
    const PARTS: &[&str] = &["cpu", "memory"];

    fn method(&self, setup: &Setup) -> String {
        format!(
            "Each server runs with one worker on CPU {}. The load runs on CPU {} for {} s after a \
             warm-up, with {CONNECTIONS} connections at pipeline {PIPELINE}, or pipeline 1 for whole \
             documents of 1 MB; `perf/src/scenarios/commands/json.rs` defines each workload. Memory \
             is the growth of `used_memory` in a new server, for distinct documents with 20 MB of text.",
            setup.server_cpu, setup.load_cpu, setup.seconds,
        )
    }

    fn prepare(&self, setup: &Setup) -> Result<Vec<String>, Failure> {
        setup.check_servers()
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        let start =
            |program| Deployment::Standalone.start(setup, &Contender { program, workers: 1 });
        let servers: Vec<_> = setup.programs.iter().map(start).collect::<Result<_, _>>()?;
        for workload in WORKLOADS.iter().filter(|_| setup.includes("cpu")) {
            let mut prepared = PreparedWorkload::new(workload, 1)?;
            round.interleave_columns(SECTION, servers.len(), |column| {
                flush(servers[column].server())?;
                let cpu_us = prepared.measure(&servers[column], setup.window())?;
                Ok(vec![Figure::cost(workload.name, 2, cpu_us)])
            });
        }
        let sizes = [("400 B", 400), ("20 KB", 20_000), ("1 MB", 1_000_000)];
        for (name, bytes) in sizes.into_iter().filter(|_| setup.includes("memory")) {
            round.interleave_columns("Bytes per document", servers.len(), |column| {
                Ok(vec![Figure::cost(
                    name,
                    0,
                    bytes_per_document(start(&setup.programs[column])?.server(), bytes)?,
                )])
            });
        }
        Ok(())
    }
}

fn bytes_per_document(server: &Server, bytes: usize) -> Result<f64, Failure> {
    let used_bytes = || -> Result<f64, Failure> {
        let info = server.client()?.info("memory")?;
        let used = client::info_field(&info, "used_memory").and_then(|it| it.parse().ok());
        used.ok_or_else(|| Failure::Setup("INFO has no used_memory".into()))
    };
    let (before, count) = (used_bytes()?, TOTAL_BYTES / bytes);
    let mut client = server.client()?;
    for number in 0..count {
        let words = ["JSON.SET", &format!("doc:{number}"), "$", &document(bytes, number as u64)];
        client::expect_ok(&mut client, &words)?;
    }
    drop(client);
    Ok((used_bytes()? - before) / count as f64)
}

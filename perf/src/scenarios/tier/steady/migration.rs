//! An atomic slot migration while a client changes the migrating keys, with and without a tier.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::nodes::{BACKENDS, key_count, start_node, tier_options};
use crate::background::BackgroundTask;
use crate::client::{Client, Reply, ask, encode_command, expect_ok, text};
use crate::compare::{Figure, Measurement, Round, Setup};
use crate::error::Failure;
use crate::generator::Random;
use crate::keys::KeyShape;
use crate::replication::{RandomValues, fill_randomly};
use crate::scenarios::cluster::join_pair;
use crate::scenarios::tier::RINGFORT_COLUMN;
use crate::server::{Server, free_port};

const SECTION: &str = "Steady state: an atomic migration under writes";

const SLOWDOWN_GOAL: f64 = 3.0;

const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 4 << 10;
const MEMORY_MIB: u64 = 8;
/// The tier has ample room, so that only its speed matters.
const TIER_MIB: u64 = 1 << 10;
const PIPELINE: u64 = 100;

/// A migration that falls behind its writer may never end. It is abandoned once it has taken this
/// many times as long as the one without a tier.
const SLOWDOWN_MAX: f64 = 8.0;
const CONTROL_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The nodes that have a tier.
#[derive(Clone, Copy)]
enum Tiers {
    Neither,
    /// The source accepts writes at the speed of memory, and the target must apply them all.
    Target,
    Both,
}

struct Migration {
    seconds: f64,
    is_complete: bool,
    writes: u64,
}

pub fn method() -> String {
    format!(
        "CLUSTER MIGRATESLOTS moves {KEYS} values of {VALUE_BYTES} bytes, while one client sends \
         SETRANGE to random ones at full speed, in pipelines of {PIPELINE}. A node with a tier has \
         {MEMORY_MIB} MiB of memory. A migration is abandoned once it has taken {SLOWDOWN_MAX} times \
         as long as without a tier, and its figures are then lower bounds."
    )
}

pub fn run(setup: &Setup, round: &mut Round) {
    for index in round.order(BACKENDS.len()) {
        round.record(SECTION, RINGFORT_COLUMN, measure(setup, BACKENDS[index]));
    }
}

fn measure(setup: &Setup, backend: &str) -> Measurement {
    let control = migrate(setup, backend, Tiers::Neither, CONTROL_MAX)?;
    if !control.is_complete {
        return Err(Failure::Setup(format!("{backend}: the migration without a tier timed out")));
    }
    let limit = Duration::from_secs_f64(SLOWDOWN_MAX * control.seconds);
    let mut figures = control.figures(&format!("{backend}, no tier"));
    for (tiers, name) in [(Tiers::Target, "tier on the target"), (Tiers::Both, "tier on both")] {
        let migration = migrate(setup, backend, tiers, limit)?;
        let case = format!("{backend}, {name}");
        let goal = format!("{case}: times as long as without (goal: at most {SLOWDOWN_GOAL})");
        figures.push(Figure::cost(goal, 2, migration.seconds / control.seconds));
        figures.extend(migration.figures(&case));
        let abandoned = f64::from(!migration.is_complete);
        figures.push(Figure::cost(format!("{case}: abandoned (1 if so)"), 0, abandoned));
    }
    Ok(figures)
}

impl Migration {
    fn figures(&self, case: &str) -> Vec<Figure> {
        let writes_per_second = self.writes as f64 / self.seconds;
        vec![
            Figure::cost(format!("{case}: duration, s"), 2, self.seconds),
            Figure::context(format!("{case}: writes per second"), 0, writes_per_second),
        ]
    }
}

fn migrate(
    setup: &Setup,
    backend: &str,
    tiers: Tiers,
    limit: Duration,
) -> Result<Migration, Failure> {
    let tier = tier_options(MEMORY_MIB, TIER_MIB);
    let (source_options, target_options) = match tiers {
        Tiers::Neither => ("", ""),
        Tiers::Target => ("", tier.as_str()),
        Tiers::Both => (tier.as_str(), tier.as_str()),
    };
    let source = start_cluster_node(setup, backend, source_options)?;
    let target = start_cluster_node(setup, backend, target_options)?;
    join_pair(&source, &target)?;
    fill_randomly(&source, KEYS, &RandomValues::new(VALUE_BYTES))?;
    let mut source_client = source.client()?;
    let mut target_client = target.client()?;
    let target_id = text(&mut target_client, &["CLUSTER", "MYID"])?;

    let writer_client = source.client()?;
    let writer = BackgroundTask::start(move |stop| write_until(stop, writer_client));
    let began = Instant::now();
    let command = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", "0", "16383", "NODE", &target_id];
    expect_ok(&mut source_client, &command)?;
    let mut is_complete = false;
    while !is_complete && began.elapsed() < limit {
        thread::sleep(POLL_INTERVAL);
        is_complete = has_succeeded(&mut source_client)?;
    }
    let seconds = began.elapsed().as_secs_f64();
    if !is_complete {
        // The source may be holding back the writer for the target's sake.
        ask(&mut source_client, &["CLUSTER", "CANCELSLOTMIGRATIONS"])?;
    }
    let writes = writer.finish()?;

    if is_complete && key_count(&mut target_client)? != KEYS {
        return Err(Failure::server(&target.name, "keys are missing after the migration"));
    }
    Ok(Migration { seconds, is_complete, writes })
}

fn start_cluster_node(setup: &Setup, backend: &str, extra: &str) -> Result<Server, Failure> {
    let bus_port = free_port()?;
    // By default, a source that has lost all its slots would start a full sync from the target.
    let options = format!(
        "--cluster-enabled yes --cluster-port {bus_port} --cluster-allow-replica-migration no \
         {extra}"
    );
    start_node(setup, backend, &options)
}

/// Changes random keys until their slots have moved. Returns the number of writes.
///
/// Unlike SET, SETRANGE needs the old value, so a node has to read a cold one.
fn write_until(stop: &AtomicBool, mut client: Client) -> Result<u64, Failure> {
    let mut random = Random::new(17);
    let mut request = Vec::new();
    let mut key = Vec::new();
    let mut writes = 0;
    while !stop.load(Ordering::Relaxed) {
        request.clear();
        for _ in 0..PIPELINE {
            key.clear();
            KeyShape::Benchmark.write(random.below(KEYS), &mut key);
            encode_command(&mut request, &[b"SETRANGE", &key, b"0", b"changed"]);
        }
        client.send(&request).map_err(Failure::io("changing keys"))?;
        for _ in 0..PIPELINE {
            match client.reply().map_err(Failure::io("changing keys"))? {
                Reply::Integer(_) => writes += 1,
                Reply::Error(error) if error.starts_with("MOVED") => return Ok(writes),
                other => return Err(Failure::Setup(format!("SETRANGE returned {other:?}"))),
            }
        }
    }
    Ok(writes)
}

/// Asks the source about its only migration. Fails if that has failed.
fn has_succeeded(source: &mut Client) -> Result<bool, Failure> {
    let reply = ask(source, &["CLUSTER", "GETSLOTMIGRATIONS"])?;
    match migration_field(&reply, "state").as_deref() {
        Some("success") => Ok(true),
        Some("failed") => {
            let message = migration_field(&reply, "message").unwrap_or_default();
            Err(Failure::Setup(format!("the migration failed: {message}")))
        }
        Some(_) => Ok(false),
        None => Err(Failure::Setup(format!("GETSLOTMIGRATIONS returned {reply:?}"))),
    }
}

/// Returns a text field of the first migration in a reply to CLUSTER GETSLOTMIGRATIONS.
fn migration_field(reply: &Reply, field: &str) -> Option<String> {
    let Reply::Array(migrations) = reply else { return None };
    let Reply::Array(fields) = migrations.first()? else { return None };
    for pair in fields.chunks(2) {
        if let [Reply::Bulk(Some(name)), Reply::Bulk(Some(value))] = pair
            && name == field.as_bytes()
        {
            return Some(String::from_utf8_lossy(value).into_owned());
        }
    }
    None
}

//! Slot migration speed: atomic (CLUSTER MIGRATESLOTS) and key by key (`redis-cli` reshard).

use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::{Trial, join_pair, key_within};
use crate::client::{Client, Reply, ask, expect_ok, text};
use crate::compare::{Figure, Measurement};
use crate::error::Failure;
use crate::keys::{self, KeyShape};
use crate::probe::{Latencies, Probe};
use crate::server::Server;
use crate::wait::wait_until;

const KEYS: u64 = 1_000_000;
const VALUE_BYTES: usize = 64;
const RESHARDED_SLOTS: u64 = 100;
/// How long the slot migration benchmark samples GET latency before it starts migrating, as a
/// baseline.
const IDLE: Duration = Duration::from_millis(500);

/// The two-node cluster of the slot migration benchmark: a source with all slots and keys, and an
/// empty target, each on its own CPU.
struct NodePair {
    nodes: [Server; 2],
    clients: [Client; 2],
    ids: [String; 2],
}

impl NodePair {
    fn start(trial: &Trial) -> Result<NodePair, Failure> {
        let start = |cpu| trial.start(&[cpu], 1, &[]);
        let nodes = [start(trial.setup.server_cpu)?, start(trial.setup.load_cpu)?];
        let mut clients = [nodes[0].client()?, nodes[1].client()?];
        join_pair(&nodes[0], &nodes[1])?;
        keys::fill(&mut clients[0], KeyShape::Benchmark, KEYS, VALUE_BYTES)?;
        let ids = [
            text(&mut clients[0], &["CLUSTER", "MYID"])?,
            text(&mut clients[1], &["CLUSTER", "MYID"])?,
        ];
        Ok(NodePair { nodes, clients, ids })
    }

    fn keys_on_target(&mut self) -> Result<f64, Failure> {
        match ask(&mut self.clients[1], &["DBSIZE"])? {
            Reply::Integer(keys) => Ok(keys as f64),
            other => Err(Failure::Setup(format!("DBSIZE returned {other:?}"))),
        }
    }
}

/// Migrates half of the slots with CLUSTER MIGRATESLOTS. Measures the keys moved per second, and
/// the p99 GET latency of a key that stays on the source, before and during the migration. Returns
/// no figures if the server lacks the command, as Redis does.
pub fn migrate_slots(trial: &Trial) -> Measurement {
    let mut pair = NodePair::start(trial)?;
    let key = key_within(&mut pair.clients[0], (8192, 16383))?;
    expect_ok(&mut pair.clients[0], &["SET", &key, "value"])?;
    let probe = Probe::start_with(&pair.nodes[0], move |_, next| next.extend(key.as_bytes()))?;
    sleep(IDLE);
    let idle = probe.take();
    let moved = key_within(&mut pair.clients[0], (0, 8191))?;
    let target = pair.ids[1].clone();
    let command = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", "0", "8191", "NODE", &target];
    if let Reply::Error(error) = ask(&mut pair.clients[0], &command)? {
        if error.contains("unknown subcommand") {
            return Ok(Vec::new());
        }
        return Err(Failure::Setup(format!("CLUSTER MIGRATESLOTS: {error}")));
    }
    let began = Instant::now();
    wait_until("the target serves the slots", || {
        Ok(!matches!(ask(&mut pair.clients[1], &["GET", &moved])?, Reply::Error(_)))
    })?;
    let seconds = began.elapsed().as_secs_f64();
    let moving = probe.take();
    probe.stop()?;
    let p99 = |times| Latencies::of(times).map_or(f64::NAN, |it| it.p99_us);
    Ok(vec![
        Figure::rate("MIGRATESLOTS, keys per second", 0, pair.keys_on_target()? / seconds),
        Figure::cost("GET p99 before MIGRATESLOTS, µs", 0, p99(idle.at_socket)),
        Figure::cost("GET p99 during MIGRATESLOTS, µs", 0, p99(moving.at_socket)),
    ])
}

/// Measures the keys per second of `redis-cli --cluster reshard`, which migrates ten keys at a
/// time.
pub fn reshard(trial: &Trial) -> Measurement {
    let mut pair = NodePair::start(trial)?;
    let address = format!("127.0.0.1:{}", pair.nodes[0].port);
    let slots = RESHARDED_SLOTS.to_string();
    let mut reshard = Command::new("redis-cli");
    reshard.args(["--cluster", "reshard", &address, "--cluster-from", &pair.ids[0]]);
    reshard.args(["--cluster-to", &pair.ids[1], "--cluster-slots", &slots, "--cluster-yes"]);

    let began = Instant::now();
    let status = reshard.stdout(Stdio::null()).stderr(Stdio::null()).status();
    let seconds = began.elapsed().as_secs_f64();
    let status = status.map_err(Failure::io("starting redis-cli"))?;
    if !status.success() {
        return Err(Failure::tool("redis-cli", format!("failed with {status}")));
    }
    Ok(vec![Figure::rate("reshard, keys per second", 0, pair.keys_on_target()? / seconds)])
}

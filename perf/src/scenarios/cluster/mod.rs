//! Redis Cluster: failover time, the CPU cost of cluster mode, and slot migration speed.

mod migration;
mod worker_ports;

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::client::{Client, Reply, ask, expect_ok, text};
use crate::compare::{Figure, Measurement, Round, Scenario, Setup, Spread};
use crate::error::Failure;
use crate::generator;
use crate::keys::{self, KeyShape};
use crate::replication::wait_for_members;
use crate::server::{Program, Server, free_port};
use crate::tools::{Load, Operation};
use crate::wait::wait_until;

/// The first and last slot of each of the three primaries.
const RANGES: [(u16, u16); 3] = [(0, 5460), (5461, 10922), (10923, 16383)];
/// How many short measurements `alternate` takes from each of the two nodes under comparison.
const REPEATS: u32 = 5;
/// The default `cluster-node-timeout` of the nodes.
pub(super) const NODE_TIMEOUT_MS: u64 = 2_000;

/// Cluster: failover time, the cost of cluster mode and slot migration.
#[derive(clap::Args)]
pub struct Cluster {
    /// Pipeline depth of the GET loads.
    #[arg(long, default_value_t = 16)]
    pipeline: usize,
    /// The cluster-node-timeout of all nodes, in milliseconds.
    #[arg(long, default_value_t = NODE_TIMEOUT_MS)]
    cluster_node_timeout: u64,
}

impl Scenario for Cluster {
    const NAME: &str = "cluster";
    const TITLE: &str = "Cluster";
    const ROUNDS: (usize, usize) = (10, 2);
    const SECONDS: (f64, f64) = (1.5, 1.5);
    const PARTS: &[&str] = &["failover", "get", "worker-ports", "migrate", "reshard"];
    const PINS_LOAD: bool = false;

    fn method(&self, setup: &Setup) -> String {
        let Setup { server_cpu, load_cpu, seconds, .. } = setup;
        format!(
            "- Failover: three primaries with one replica each share both CPUs, with \
             `cluster-node-timeout {}`. The time runs from `kill -9` of a primary until its replica \
             accepts a write.\n\
             - GET: a standalone node and a single-node cluster run on CPU {server_cpu}. The load is \
             not pinned (50 connections, pipeline {}, {seconds} s).\n\
             - Worker ports (`cluster-shard-ports`): each GET goes to the port of the worker that \
             owns its key. The node and the load share both CPUs.\n\
             - Slot migration: the source runs on CPU {server_cpu} with a million 64-byte values, \
             and the target on CPU {load_cpu}. CLUSTER MIGRATESLOTS moves half of the slots, while \
             a probe reads from the source. `redis-cli --cluster reshard` moves 100 slots.",
            self.cluster_node_timeout, self.pipeline,
        )
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        let measurements = [
            ("Failover", failover as fn(&Trial) -> Measurement),
            ("CPU per GET", cluster_mode_cost),
            ("CPU per GET", worker_ports::cost),
            ("Slot migration", migration::migrate_slots),
            ("Slot migration", migration::reshard),
        ];
        let index = round.index;
        for (part, (section, measure)) in Self::PARTS.iter().zip(measurements) {
            if setup.includes(part) {
                round.interleave(section, |program| {
                    measure(&Trial { options: self, setup, program, round: index })
                });
            }
        }
        Ok(())
    }
}

/// The context of one measurement in the cluster benchmark: the options, the server program and the
/// round number.
struct Trial<'a> {
    options: &'a Cluster,
    setup: &'a Setup,
    program: &'a Program,
    round: usize,
}

impl Trial<'_> {
    /// Starts the benchmarked server in cluster mode, without slots, pinned to `cpus` and with the
    /// `extra` command-line options.
    fn start(&self, cpus: &[usize], workers: usize, extra: &[&str]) -> Result<Server, Failure> {
        let (bus, timeout) =
            (free_port()?.to_string(), self.options.cluster_node_timeout.to_string());
        let mut options = vec!["--cluster-enabled", "yes", "--cluster-port", &bus];
        options.extend(["--cluster-node-timeout", &timeout].iter().chain(extra));
        self.setup.start_on(self.program, cpus, workers, &options)
    }

    /// Measures two nodes several times in alternation, so that noise affects both alike. `measure`
    /// gets the node's index (0 or 1) and a short duration to measure for. Returns the median of
    /// each node's results.
    fn alternate(
        &self,
        measure: impl Fn(usize, Duration) -> Result<f64, Failure>,
    ) -> Result<[f64; 2], Failure> {
        let mut values = [Vec::new(), Vec::new()];
        for step in 0..2 * REPEATS as usize {
            let node = (step + self.round) % 2;
            values[node].push(measure(node, self.setup.window() / REPEATS)?);
        }
        Ok(values.map(|values| Spread::of(&values).map_or(f64::NAN, |spread| spread.median)))
    }
}

fn failover(trial: &Trial) -> Measurement {
    Ok(vec![Figure::cost("write outage, s", 2, kill_primary(trial, 1, &[])?)])
}

/// Runs [`kill_primary`] with the default node timeout, for another scenario.
pub(super) fn write_outage(
    setup: &Setup,
    program: &Program,
    round: usize,
    replicas: usize,
    extra: &[&str],
) -> Result<f64, Failure> {
    let options = &Cluster { pipeline: 1, cluster_node_timeout: NODE_TIMEOUT_MS };
    kill_primary(&Trial { options, setup, program, round }, replicas, extra)
}

/// Starts a cluster with `replicas` per primary and the `extra` options, and kills a primary.
/// Returns the seconds until one of its replicas accepts a write.
fn kill_primary(trial: &Trial, replicas: usize, extra: &[&str]) -> Result<f64, Failure> {
    let start = |_| trial.start(&trial.setup.both_cpus(), 1, extra);
    let nodes = (0..(1 + replicas) * RANGES.len()).map(start).collect::<Result<Vec<_>, _>>()?;
    form_cluster(&nodes)?;
    for primary in &nodes[..RANGES.len()] {
        wait_for_members(primary, 1 + replicas)?;
    }
    // Wait for the extra gossip of a newly formed cluster to subside.
    sleep(Duration::from_millis(trial.options.cluster_node_timeout));

    let victim = trial.round % RANGES.len();
    let replicas = nodes[RANGES.len() + victim..].iter().step_by(RANGES.len());
    let mut replicas = replicas.map(Server::client).collect::<Result<Vec<_>, _>>()?;
    let key = key_within(&mut replicas[0], RANGES[victim])?;
    expect_ok(&mut nodes[victim].client()?, &["SET", &key, "before"])?;
    for replica in &mut replicas {
        expect_ok(replica, &["READONLY"])?;
        wait_until("the replica has the key", || {
            Ok(ask(replica, &["GET", &key])? == Reply::Bulk(Some(b"before".to_vec())))
        })?;
    }
    let killed = Instant::now();
    nodes[victim].kill()?;
    wait_until("a replica accepts writes", || {
        for replica in &mut replicas {
            if ask(replica, &["SET", &key, "value"])? == Reply::Simple("OK".to_owned()) {
                return Ok(true);
            }
        }
        Ok(false)
    })?;
    Ok(killed.elapsed().as_secs_f64())
}

/// Joins `nodes` into a cluster and waits until it is up. The first three become primaries that
/// share the slots, and the others their replicas in rotation.
fn form_cluster(nodes: &[Server]) -> Result<(), Failure> {
    let mut clients = nodes.iter().map(Server::client).collect::<Result<Vec<_>, _>>()?;
    let (port, bus) = (nodes[0].port.to_string(), bus_port(&mut clients[0])?);
    for (index, client) in clients.iter_mut().enumerate() {
        let epoch = (index + 1).to_string();
        expect_ok(client, &["CLUSTER", "SET-CONFIG-EPOCH", &epoch])?;
        if let Some((first, last)) = RANGES.get(index) {
            let (first, last) = (first.to_string(), last.to_string());
            expect_ok(client, &["CLUSTER", "ADDSLOTSRANGE", &first, &last])?;
        }
        if index > 0 {
            expect_ok(client, &["CLUSTER", "MEET", "127.0.0.1", &port, &bus])?;
        }
    }
    for client in &mut clients {
        wait_until("the nodes know each other", || {
            let info = text(client, &["CLUSTER", "INFO"])?;
            Ok(info.contains(&format!("cluster_known_nodes:{}\r", nodes.len()))
                && info.contains("cluster_state:ok"))
        })?;
    }
    for index in RANGES.len()..nodes.len() {
        let primary = text(&mut clients[index % RANGES.len()], &["CLUSTER", "MYID"])?;
        // This fails until the handshake is complete and the real node ID is known.
        wait_until("a node becomes a replica", || {
            let reply = ask(&mut clients[index], &["CLUSTER", "REPLICATE", &primary])?;
            Ok(reply == Reply::Simple("OK".to_owned()))
        })?;
    }
    for client in &mut clients[RANGES.len()..] {
        wait_until("a replica is in sync", || {
            Ok(client.info("replication")?.contains("master_link_status:up"))
        })?;
    }
    for client in &mut clients {
        wait_until("all nodes know the replicas", || {
            let listed = text(client, &["CLUSTER", "NODES"])?;
            Ok(listed.matches("slave ").count() == nodes.len() - RANGES.len())
        })?;
    }
    Ok(())
}

/// Joins two new nodes into a cluster in which `source` has all slots, and waits until it is up.
pub(super) fn join_pair(source: &Server, target: &Server) -> Result<(), Failure> {
    let mut clients = [source.client()?, target.client()?];
    expect_ok(&mut clients[0], &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
    for (client, epoch) in clients.iter_mut().zip(["1", "2"]) {
        expect_ok(client, &["CLUSTER", "SET-CONFIG-EPOCH", epoch])?;
    }
    let bus = bus_port(&mut clients[1])?;
    let port = target.port.to_string();
    expect_ok(&mut clients[0], &["CLUSTER", "MEET", "127.0.0.1", &port, &bus])?;
    for client in &mut clients {
        wait_until("both nodes see all slots", || {
            let info = text(client, &["CLUSTER", "INFO"])?;
            Ok(info.contains("cluster_known_nodes:2\r") && info.contains("cluster_state:ok"))
        })?;
    }
    Ok(())
}

/// Returns the cluster bus port of a node that has not met any other node yet.
fn bus_port(client: &mut Client) -> Result<String, Failure> {
    let nodes = text(client, &["CLUSTER", "NODES"])?;
    let address = nodes.split(' ').nth(1).unwrap_or_default();
    let port = address.split('@').nth(1).and_then(|rest| rest.split(',').next());
    port.map(str::to_owned)
        .ok_or_else(|| Failure::Setup(format!("no cluster bus port in '{nodes}'")))
}

/// Returns a key whose slot is in `first..=last`.
fn key_within(client: &mut Client, (first, last): (u16, u16)) -> Result<String, Failure> {
    for number in 0.. {
        let key = format!("key:{number}");
        if let Reply::Integer(slot) = ask(client, &["CLUSTER", "KEYSLOT", &key])?
            && (i64::from(first)..=i64::from(last)).contains(&slot)
        {
            return Ok(key);
        }
    }
    unreachable!("the range is unbounded")
}

/// Assigns all slots to the cluster-mode `node`, and returns it once this single-node cluster is
/// up.
pub(super) fn assign_all_slots(node: Server) -> Result<Server, Failure> {
    let mut client = node.client()?;
    expect_ok(&mut client, &["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
    wait_until("the single-node cluster is up", || {
        Ok(text(&mut client, &["CLUSTER", "INFO"])?.contains("cluster_state:ok"))
    })?;
    Ok(node)
}

/// Measures the server's CPU time per GET on a standalone node and on a single-node cluster, and
/// their ratio.
fn cluster_mode_cost(trial: &Trial) -> Measurement {
    let pipeline = trial.options.pipeline.max(1);
    let load = Load { operation: Operation::Get, keys: 100_000, ..Load::standard_set(pipeline) };
    let nodes = [
        trial.setup.start(trial.program, &[])?,
        assign_all_slots(trial.start(&[trial.setup.server_cpu], 1, &[])?)?,
    ];
    for node in &nodes {
        keys::fill(&mut node.client()?, KeyShape::Benchmark, load.keys, load.value_bytes)?;
    }
    let [standalone, cluster] = trial.alternate(|index, window| {
        let node = &nodes[index];
        generator::run(&load, node.port, Some(node.pid), window / 8, window)?.cpu_us()
    })?;
    Ok(vec![
        Figure::cost("standalone, µs", 2, standalone),
        Figure::cost("cluster mode, µs", 2, cluster),
        Figure::cost("cluster mode / standalone", 2, cluster / standalone),
    ])
}

//! Decides whether a deployment has recovered. It only observes, and never repairs anything.

use std::thread;
use std::time::{Duration, Instant};

use super::deployment::{Deployment, MEMBERS, Topology};
use crate::common::field_in;
use crate::common::node::DEADLINE;
use crate::common::sentinel::GROUP;

/// A shard with one primary, whose members are all connected and complete.
pub struct HealthyShard {
    pub primary: usize,
    /// The counter of the primary's term, or 0 with asynchronous replication.
    pub term: u64,
}

/// Polls `check` until it succeeds. Panics with its last error after the deadline. The interval is
/// long because a check queries every host.
pub fn wait_until<T>(what: &str, mut check: impl FnMut() -> Result<T, String>) -> T {
    let start = Instant::now();
    loop {
        match check() {
            Ok(value) => return value,
            Err(why) => assert!(start.elapsed() < DEADLINE, "timed out until {what}: {why}"),
        }
        thread::sleep(Duration::from_millis(100));
    }
}

/// Succeeds if the shard is healthy, and the arbiters agree. The error names the problem.
pub fn inspect(deployment: &Deployment) -> Result<HealthyShard, String> {
    let info = |host| deployment.info(host).ok_or(format!("host {host} does not answer"));
    let infos = (0..MEMBERS).map(info).collect::<Result<Vec<_>, _>>()?;
    let primary = infos.iter().position(|info| field(info, "role") == "master");
    let primary = primary.ok_or("there is no primary")?;
    let expect = |host: usize, name: &str, expected: &str| match field(&infos[host], name) {
        value if value == expected => Ok(()),
        value => Err(format!("host {host} has {name}:{value} instead of {expected}")),
    };
    let port = deployment.hosts[primary].announced.port().to_string();
    for replica in (0..MEMBERS).filter(|host| *host != primary) {
        expect(replica, "role", "slave")?;
        expect(replica, "master_port", &port)?;
        expect(replica, "master_link_status", "up")?;
    }
    expect(primary, "master_failover_state", "no-failover")?;
    if deployment.k > 0 {
        expect(primary, "quorum_status", "ok")?;
        expect(primary, "quorum_connected_members", "3")?;
        for (host, info) in infos.iter().enumerate() {
            expect(host, "quorum_log_complete", "1")?;
            // A joint membership also lists the ID that a wiped member had.
            expect(host, "quorum_members", "3")?;
            let entry = format!(":id={},", field(info, "quorum_member_id"));
            if !infos.iter().all(|info| info.contains(&entry)) {
                return Err(format!("host {host} is not in every membership"));
            }
        }
    }
    let dissenter = match deployment.topology {
        Topology::Sentinel => (MEMBERS..deployment.hosts.len())
            .find(|host| sentinel_agrees(deployment, *host, &port) != Some(true)),
        Topology::Cluster => (0..deployment.hosts.len())
            .find(|host| cluster_node_agrees(deployment, *host, &port) != Some(true)),
    };
    match dissenter {
        Some(host) => Err(format!("host {host} does not see a healthy shard led by {primary}")),
        None => {
            let term = field(&infos[primary], "quorum_term").parse().unwrap_or(0);
            Ok(HealthyShard { primary, term })
        }
    }
}

fn field<'a>(info: &'a str, name: &str) -> &'a str {
    field_in(info, name).unwrap_or("")
}

fn sentinel_agrees(deployment: &Deployment, host: usize, port: &str) -> Option<bool> {
    let ask = |question| deployment.ask(host, &format!("SENTINEL {question} {GROUP}"));
    let (primary, replicas) = (ask("MASTER")?, ask("REPLICAS")?);
    let up = replicas.members().iter().filter(|it| it.field("flags").text() == "slave").count();
    Some(
        primary.field("port").text() == port
            && primary.field("flags").text() == "master"
            && primary.field("num-other-sentinels").number() == 2
            && up == MEMBERS - 1,
    )
}

fn cluster_node_agrees(deployment: &Deployment, host: usize, port: &str) -> Option<bool> {
    let nodes = deployment.ask(host, "CLUSTER NODES")?.text();
    let primary = nodes.lines().find(|line| line.ends_with(" 2-16383"))?;
    let replica_of_primary = format!("slave {} ", primary.split(' ').next()?);
    Some(
        primary.contains(&format!(":{port}@"))
            && nodes.lines().count() == deployment.hosts.len()
            && nodes.matches(&replica_of_primary).count() == MEMBERS - 1
            && !["fail", "handshake", "disconnected"].iter().any(|flag| nodes.contains(flag))
            && deployment.ask(host, "CLUSTER INFO")?.text().contains("cluster_state:ok"),
    )
}

/// Succeeds if all members have the same data.
pub fn compare_data(deployment: &Deployment) -> Result<(), String> {
    let digests: Vec<_> =
        (0..MEMBERS).map(|host| deployment.ask(host, "DEBUG DIGEST").map(|it| it.text())).collect();
    if digests.iter().all(|digest| digest.is_some() && *digest == digests[0]) {
        Ok(())
    } else {
        Err(format!("the digests are {digests:?}"))
    }
}

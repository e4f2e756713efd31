//! The processes under test: a shard of three data nodes, and the *arbiters* that decide about its
//! failovers. Those are three sentinels, or two more primaries of a cluster.

use std::collections::VecDeque;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use super::network::{Network, RelayPort, host_ip};
use crate::common::ports::free_port;
use crate::common::sentinel::GROUP;
use crate::common::{Client, Node, Reply, Start, eventually};

/// The data nodes are the hosts below this number, and the arbiters follow them.
pub const MEMBERS: usize = 3;

/// The time after which the arbiters consider a node down.
const DOWN_AFTER_MS: u64 = 800;

/// The value of `min-sync-replicas-timeout`.
pub const COMMIT_TIMEOUT_MS: u64 = 1200;

/// The number of logs of exited processes that are kept for a failure report.
const OLD_LOGS: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    Sentinel,
    Cluster,
}

pub struct Host {
    pub node: Node,
    /// The address at which the other hosts reach this one's client port.
    pub announced: SocketAddr,
}

pub struct Deployment {
    pub topology: Topology,
    /// The value of `min-sync-replicas`.
    pub k: usize,
    pub hosts: Vec<Host>,
    pub network: Network,
    /// The host, process ID and log of the processes that exited last.
    old_logs: VecDeque<(usize, u32, String)>,
}

impl Deployment {
    /// Starts all processes, with host 0 as the primary. They may not have found each other yet.
    /// The seed selects the members that have four workers and an AOF.
    pub fn start(topology: Topology, k: usize, seed: u64) -> Deployment {
        let (network, old_logs) = Default::default();
        let mut deployment = Deployment { topology, k, hosts: Vec::new(), network, old_logs };
        let members = [0, 1, 2].map(|host| member_settings(k, (seed % 3 + host) % 3));
        match topology {
            Topology::Sentinel => deployment.start_with_sentinels(members),
            Topology::Cluster => deployment.start_cluster(members),
        }
        deployment
    }

    fn start_with_sentinels(&mut self, members: [(usize, String); MEMBERS]) {
        for (workers, mut settings) in members {
            if let Some(Host { announced, .. }) = self.hosts.first() {
                settings += &format!("replicaof {} {}\n", announced.ip(), announced.port());
            }
            self.add_data_node(workers, &settings);
        }
        eventually("the replicas connect", || {
            self.info(0)?.contains("connected_slaves:2").then_some(())
        });
        let (ip, port) = (self.hosts[0].announced.ip(), self.hosts[0].announced.port());
        for host in MEMBERS..MEMBERS + 3 {
            let settings = format!(
                "sentinel monitor {GROUP} {ip} {port} 2\n\
                 sentinel down-after-milliseconds {GROUP} {DOWN_AFTER_MS}\n\
                 sentinel failover-timeout {GROUP} 2500\n\
                 sentinel parallel-syncs {GROUP} 2\n\
                 sentinel announce-ip {}\n",
                host_ip(host)
            );
            let start = Start::ringfort(1).in_memory().configuration(&settings);
            let start = start.on_ip(host_ip(host)).words(&["--sentinel"]);
            let node = start.node_after_log_line("+monitor master");
            // With the default periods, a sentinel takes up to 30 s to correct a node's role.
            let periods = "SENTINEL DEBUG info-period 500 publish-period 400 ask-period 200 \
                           ping-period 300 tilt-period 1000 slave-reconf-timeout 2000 \
                           min-link-reconnect-period 2000";
            assert_eq!(node.connect().run(periods), Reply::ok());
            self.hosts.push(Host { announced: node.address(), node });
        }
    }

    fn start_cluster(&mut self, members: [(usize, String); MEMBERS]) {
        let voters = [(1, String::new()), (1, String::new())];
        let buses: Vec<SocketAddr> = (members.into_iter().chain(voters))
            .map(|(workers, settings)| self.add_cluster_node(workers, &settings))
            .collect();
        let order = |host: usize, command: &str| {
            assert_eq!(self.hosts[host].node.connect().run(command), Reply::ok(), "{command}");
        };
        for (host, slots) in [(0, "2 16383"), (MEMBERS, "0 0"), (MEMBERS + 1, "1 1")] {
            order(host, &format!("CLUSTER ADDSLOTSRANGE {slots}"));
            order(host, &format!("CLUSTER SET-CONFIG-EPOCH {}", host + 1));
        }
        for (host, bus) in buses.iter().enumerate() {
            let port = self.hosts[host].announced.port();
            for other in 0..host {
                order(other, &format!("CLUSTER MEET {} {port} {}", bus.ip(), bus.port()));
            }
        }
        let primary = self.hosts[0].node.connect().run("CLUSTER MYID").text();
        for replica in 1..MEMBERS {
            eventually("the replica knows its primary", || {
                self.ask(replica, &format!("CLUSTER REPLICATE {primary}"))
            });
        }
    }

    /// Returns the announced address of the node's cluster bus.
    fn add_cluster_node(&mut self, workers: usize, settings: &str) -> SocketAddr {
        let (relay, bus_port) = (RelayPort::bind(self.hosts.len()), free_port());
        let announced = relay.address();
        self.network.relay(relay, (announced.ip(), bus_port).into());
        let settings = format!(
            "{settings}cluster-enabled yes\ncluster-port {bus_port}\n\
             cluster-announce-bus-port {}\ncluster-node-timeout {DOWN_AFTER_MS}\n\
             cluster-replica-validity-factor 0\ncluster-allow-replica-migration no\n",
            announced.port()
        );
        self.add_data_node(workers, &settings);
        announced
    }

    fn add_data_node(&mut self, workers: usize, settings: &str) {
        let (host, relay) = (self.hosts.len(), RelayPort::bind(self.hosts.len()));
        let announced = relay.address();
        let (ip, port) = (announced.ip(), announced.port());
        let settings = format!(
            "{settings}replica-announce-ip {ip}\nreplica-announce-port {port}\n\
             cluster-announce-ip {ip}\ncluster-announce-port {port}\n"
        );
        let start = Start::ringfort(workers).in_memory().on_ip(host_ip(host));
        let node = start.configuration(&settings).keeping_configuration().node();
        self.network.relay(relay, node.address());
        self.hosts.push(Host { node, announced });
    }

    /// Returns the members' addresses for clients, which bypass the relays.
    pub fn member_addresses(&self) -> [SocketAddr; MEMBERS] {
        std::array::from_fn(|host| self.hosts[host].node.address())
    }

    /// Returns a client that bypasses the relays, and gives up on a silent host.
    pub fn connect(&self, host: usize) -> Option<Client> {
        let client = self.hosts[host].node.try_connect().ok()?;
        client.set_read_timeout(Duration::from_secs(5));
        Some(client)
    }

    /// Returns the reply to `command`, or `None` after any error.
    pub fn ask(&self, host: usize, command: &str) -> Option<Reply> {
        let words: Vec<&str> = command.split(' ').collect();
        self.connect(host)?.try_call(&words).ok().filter(|reply| !reply.is_error())
    }

    pub fn info(&self, host: usize) -> Option<String> {
        self.ask(host, "INFO replication").map(|reply| reply.text())
    }

    /// Restarts a host whose process has exited.
    pub fn restart(&mut self, host: usize) {
        let node = &mut self.hosts[host].node;
        node.wait();
        let log = node.log();
        assert!(!log.contains("panicked at"), "host {host} panicked");
        if self.old_logs.len() == OLD_LOGS {
            self.old_logs.pop_front();
        }
        self.old_logs.push_back((host, node.pid(), log));
        node.start_again();
    }

    /// Deletes a stopped member's data and `quorum.conf`. The node keeps its configuration, and
    /// thus its role.
    pub fn wipe(&self, host: usize) {
        for entry in fs::read_dir(self.hosts[host].node.directory()).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                fs::remove_dir_all(path).unwrap();
            } else if !path.ends_with("redis.conf") && !path.ends_with("nodes.conf") {
                fs::remove_file(path).unwrap();
            }
        }
    }

    pub fn assert_running(&mut self) {
        for (host, Host { node, .. }) in self.hosts.iter_mut().enumerate() {
            assert!(node.is_running(), "host {host} has exited");
        }
    }

    /// Writes the logs and the hosts' current state to `directory`.
    pub fn save_evidence(&self, directory: &Path) {
        let save = |name: String, text: &str| drop(fs::write(directory.join(name), text));
        for (host, pid, log) in &self.old_logs {
            save(format!("host{host}-exited-{pid}.log"), log);
        }
        for (host, Host { node, .. }) in self.hosts.iter().enumerate() {
            save(format!("host{host}.log"), &node.log());
            let state = ["INFO everything", "CLUSTER NODES"].map(|it| self.ask(host, it));
            let state: String = state.iter().flatten().map(Reply::text).collect();
            save(format!("host{host}.info"), &state);
        }
    }
}

/// Returns the number of workers and the configuration of one of three kinds of member.
fn member_settings(k: usize, kind: u64) -> (usize, String) {
    let (workers, storage) = match kind {
        0 => (1, "appendonly no\nrepl-diskless-load swapdb"),
        1 => (4, "appendonly yes\nappendfsync everysec"),
        _ => (1, "appendonly yes\nappendfsync always\nrepl-diskless-sync no"),
    };
    // The save point only makes a clean shutdown write an RDB file.
    let settings = format!(
        "{storage}\nsave 86400 1\nshutdown-timeout 1\nrepl-diskless-sync-delay 0\n\
         maxmemory 6mb\nmaxmemory-policy volatile-lru\nrepl-backlog-size 256kb\n\
         repl-ping-replica-period 1\nlong-command-threshold 0\nmin-sync-replicas {k}\n\
         min-sync-replicas-timeout {COMMIT_TIMEOUT_MS}\n"
    );
    (workers, settings)
}

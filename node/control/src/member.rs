//! Loads this node's cluster state at startup, before any worker exists: from nodes.conf, or as a
//! new node.

use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use ringfort_cluster::id::NodeId;
use ringfort_cluster::machine::{DataFacts, Machine};
use ringfort_cluster::message::NodeFlags;
use ringfort_cluster::nodes_conf;
use ringfort_cluster::state::{ClusterState, Node};
use ringfort_cluster::view::{Client, Endpoint, View};
use ringfort_config::Config;
use ringfort_net::clock;
use ringfort_resp::log_text;
use ringfort_server::listeners::{self, Listen};

use super::{SlotMap, StateFile, endpoint, machine_config, validate_ports};

pub struct Member {
    pub machine: Machine,
    pub file: StateFile,
    pub endpoint: Endpoint,
    pub source_ip: Option<IpAddr>,
    /// The listening sockets of the cluster bus.
    pub listeners: Vec<OwnedFd>,
    pub bus_port: u16,
}

impl Member {
    /// Loads the cluster state from nodes.conf, or creates a new node, and opens the bus port.
    /// Returns `Ok(None)` if cluster mode is disabled, and a log message on error. `workers` is the
    /// number of data workers. `random` supplies a new node's ID and the cluster state machine's
    /// random seed.
    pub fn load(
        config: &Config,
        workers: usize,
        random: [u8; 20],
    ) -> Result<Option<Member>, String> {
        if !config.cluster.cluster_enabled {
            return Ok(None);
        }
        let name = &config.cluster.cluster_config_file;
        let path = config.persistence.dir.as_path().join(name.as_path());
        let (file, text) = StateFile::open(&path)?;
        let now_ms = clock::monotonic_us() / 1000;
        let unix_zero_ms = clock::wall_clock_ms() as u64 - now_ms;
        let saved = nodes_conf::parse(text.as_bytes(), config.tls.tls_cluster).map_err(|error| {
            format!(
                "The cluster config file '{}' is corrupt: {error}. Restore it from a backup, or \
                 remove it and add the node to its cluster again. Use 'ringfort check' to \
                 validate a backup.",
                path.display()
            )
        })?;
        if let Some(state) = &saved {
            ringfort_server::notice!(
                "Loaded the cluster state. This node's ID is {}",
                state.myself().id
            );
        }
        let mut state = saved.unwrap_or_else(|| {
            let id = NodeId::from_random(random);
            ringfort_server::notice!(
                "Starting with an empty cluster state. This node's ID is {id}"
            );
            ClusterState::new(Node::new(id, NodeFlags::PRIMARY))
        });
        state.unix_zero_ms = unix_zero_ms;
        let port = validate_ports(config, workers)?;
        let listen = Listen { port, ..config.network.listen() };
        let listeners = listeners::open(&listen)
            .map_err(|_| format!("{} {port} (cluster), aborting.", log_text::LISTEN_FAILED))?;
        if !config.tls.tls_cluster {
            warn_if_open(&listen);
        }
        let seed = u64::from_ne_bytes(random[..8].try_into().expect("eight"));
        let machine = Machine::new(
            state,
            machine_config(config, workers, port),
            DataFacts::default(),
            seed,
            now_ms,
        );
        Ok(Some(Member {
            machine,
            file,
            endpoint: endpoint(config),
            source_ip: config.network.source_ip(),
            listeners,
            bus_port: port,
        }))
    }

    /// Returns the workers' initial slot map, which serves nothing until the cluster's state is
    /// known.
    pub fn map(&self) -> Arc<SlotMap> {
        let (state, endpoint) = (self.machine.state(), self.endpoint);
        let view = View { state, offset: 0, endpoint, client: Client::default() };
        Arc::new(SlotMap::new(0, &self.machine, &view))
    }
}

/// Warns if the cluster bus listens on a non-loopback address. Any host that can reach it can join
/// the cluster, and read and write all data.
fn warn_if_open(listen: &Listen) {
    let is_loopback = |name: &str| name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    if !listen.hosts.iter().all(|host| is_loopback(&host.name)) {
        ringfort_server::warning!(
            "The cluster bus on port {} accepts connections from any host that can reach this machine, without \
             authentication. Restrict access with 'tls-cluster', a firewall, or 'bind'.",
            listen.port
        );
    }
}

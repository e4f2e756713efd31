//! Converts the cluster directives of the configuration into settings for the state machine.

use ringfort_cluster::ip_or_name::IpOrName;
use ringfort_cluster::machine;
use ringfort_cluster::message::{Ports, ShardPorts};
use ringfort_cluster::state::Announced;
use ringfort_cluster::view::Endpoint;
use ringfort_config::{Config, EndpointType};

/// The offset of the bus port from the client port, unless `cluster-port` is set.
const BUS_PORT_ABOVE: u16 = 10_000;

/// Returns the cluster bus port for a node with this many workers. Both startup and
/// `ringfort check` call this. Fails if the port is out of range, or if two of the node's listeners
/// need the same port.
pub fn validate_ports(config: &Config, workers: usize) -> Result<u16, String> {
    let bus = match config.cluster.cluster_port {
        0 => config.port_or_other(config.tls.tls_cluster).checked_add(BUS_PORT_ABOVE),
        port => Some(port),
    };
    let bus = bus.ok_or(
        "Redis port number too high for cluster mode: the cluster bus has no port. Please set \
         'cluster-port', or a port below 55536",
    )?;
    let (plain, tls) = (config.network.port, config.tls.tls_port);
    if bus == plain || bus == tls {
        return Err(format!("Port {bus} cannot serve both clients and the cluster bus"));
    }
    let is_shard_port = |port: &u16| {
        let ports = shard_ports(config, plain, workers);
        ports.is_some_and(|it| port.checked_sub(it.first()).is_some_and(|at| at < it.workers()))
    };
    match [bus, tls].into_iter().find(is_shard_port) {
        Some(port) => Err(format!(
            "'cluster-shard-ports' needs port {port}, which is already the bus or TLS port"
        )),
        None => Ok(bus),
    }
}

/// Returns the per-worker client ports (`cluster-shard-ports`) for `workers` workers. They directly
/// follow `node`, the node's main client port. Returns `None` if they are not enabled or are out of
/// range.
pub fn shard_ports(config: &Config, node: u16, workers: usize) -> Option<ShardPorts> {
    let are_wanted = config.cluster.cluster_shard_ports && config.network.port > 0;
    let first = node.checked_add(1).filter(|_| are_wanted)?;
    ShardPorts::new(first, u16::try_from(workers).ok()?)
}

/// Builds the cluster state machine's settings. `workers` is the number of data workers, and
/// `bus_port` is the bus port bound at startup.
pub fn machine_config(config: &Config, workers: usize, bus_port: u16) -> machine::Config {
    let (cluster, valkey) = (&config.cluster, &config.valkey);
    let announced = |port: u16, own: u16| if port == 0 { own } else { port };
    let bus = announced(cluster.cluster_announce_bus_port, bus_port);
    let client = announced(cluster.cluster_announce_port, config.network.port);
    let client_tls = announced(cluster.cluster_announce_tls_port, config.tls.tls_port);
    machine::Config {
        node_timeout_ms: cluster.cluster_node_timeout_ms.max(1) as u64,
        require_full_coverage: cluster.cluster_require_full_coverage,
        allow_reads_when_down: cluster.cluster_allow_reads_when_down,
        replica_validity_factor: cluster.cluster_replica_validity_factor.into(),
        replica_no_failover: cluster.cluster_replica_no_failover,
        allow_replica_migration: cluster.cluster_allow_replica_migration,
        // A replica that left for an orphaned primary would be missing from its shard's quorum.
        migration_barrier: match config.replication.min_sync_replicas {
            0 => cluster.cluster_migration_barrier as usize,
            _ => usize::MAX,
        },
        manual_failover_timeout_ms: valkey.cluster_manual_failover_timeout_ms.into(),
        moves_remembered: valkey.cluster_slot_migration_log_max_len as usize,
        ping_replica_period_ms: u64::from(config.replication.repl_ping_replica_period_seconds)
            * 1000,
        has_aof: config.persistence.appendonly,
        ip: IpOrName::parse(&cluster.cluster_announce_ip.to_string()),
        ports: Ports { client, client_tls, bus },
        tls_bus: config.tls.tls_cluster,
        tls_replication: config.tls.tls_replication,
        announced: Announced {
            host_name: cluster.cluster_announce_hostname.to_string(),
            human_name: cluster.cluster_announce_human_nodename.to_string(),
            availability_zone: valkey.availability_zone.to_string(),
            client_ipv4: valkey.cluster_announce_client_ipv4.to_string().parse().ok(),
            client_ipv6: valkey.cluster_announce_client_ipv6.to_string().parse().ok(),
            client_port: Some(valkey.cluster_announce_client_port).filter(|port| *port > 0),
            client_tls_port: Some(valkey.cluster_announce_client_tls_port).filter(|port| *port > 0),
            shard_ports: shard_ports(config, client, workers),
        },
    }
}

pub fn endpoint(config: &Config) -> Endpoint {
    match config.cluster.cluster_preferred_endpoint_type {
        EndpointType::Ip => Endpoint::Ip,
        EndpointType::Hostname => Endpoint::HostName,
        EndpointType::Unknown => Endpoint::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_synchronous_shard_has_no_replica_to_spare_for_migration() {
        let mut config = Config::default();
        assert_eq!(machine_config(&config, 1, 16_379).migration_barrier, 1);
        config.replication.min_sync_replicas = 1;
        assert_eq!(machine_config(&config, 1, 16_379).migration_barrier, usize::MAX);
    }
}

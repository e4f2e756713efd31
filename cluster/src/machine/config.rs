//! The settings of the cluster state machine, and their defaults.

use crate::ip_or_name::IpOrName;
use crate::message::Ports;
use crate::state::Announced;

/// The cluster settings, named after their `cluster-…` directives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub node_timeout_ms: u64,
    pub require_full_coverage: bool,
    pub allow_reads_when_down: bool,
    /// Limits how stale a replica's data may be for an automatic failover, in node timeouts. 0
    /// means no limit.
    pub replica_validity_factor: u64,
    pub replica_no_failover: bool,
    pub allow_replica_migration: bool,
    pub migration_barrier: usize,
    /// A finished slot migration is dropped from the history once there are this many newer ones.
    pub moves_remembered: usize,
    pub manual_failover_timeout_ms: u64,
    /// `repl-ping-replica-period`, which is added to the allowed age of a replica's data.
    pub ping_replica_period_ms: u64,
    /// `appendonly`: whether a restart loads the data from an AOF.
    pub has_aof: bool,
    /// `cluster-announce-ip`. If unset, the address is learned from inbound links.
    pub ip: Option<IpOrName>,
    pub ports: Ports,
    /// `tls-cluster`: whether the port in CLUSTER MEET is a TLS port. `tls_replication` likewise
    /// selects the port used for replication.
    pub tls_bus: bool,
    pub tls_replication: bool,
    pub announced: Announced,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            node_timeout_ms: 15_000,
            require_full_coverage: true,
            allow_reads_when_down: false,
            replica_validity_factor: 10,
            replica_no_failover: false,
            allow_replica_migration: true,
            migration_barrier: 1,
            moves_remembered: 1000,
            manual_failover_timeout_ms: 5000,
            ping_replica_period_ms: 10_000,
            has_aof: false,
            ip: None,
            ports: Ports::default(),
            tls_bus: false,
            tls_replication: false,
            announced: Announced::default(),
        }
    }
}

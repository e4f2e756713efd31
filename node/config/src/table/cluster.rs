//! Cluster directives.

use crate::directive::*;
use crate::setting::{EndpointType, Text, check};

directives! {
    /// The directives for cluster membership, failover and announced addresses.
    pub struct Cluster in cluster {
        cluster_enabled: bool = "cluster-enabled", ValueSyntax::Own, IMMUTABLE, "no";
        cluster_config_file: Text = "cluster-config-file", TEXT, IMMUTABLE, "nodes.conf";
        cluster_port: u16 = "cluster-port", number(0, 65535), IMMUTABLE, "0";
        /// Ringfort only. Give each worker its own port, following the node's port, and direct
        /// cluster clients there for that worker's slots.
        cluster_shard_ports: bool = "cluster-shard-ports", ValueSyntax::Own, IMMUTABLE, "no";
        cluster_node_timeout_ms: i64 = "cluster-node-timeout", number(0, LONG_MAX), 0, "15000";
        cluster_ping_interval_ms: i64 = "cluster-ping-interval", number(0, LONG_MAX), HIDDEN | INERT, "0";
        cluster_replica_validity_factor: u32 = "cluster-replica-validity-factor" / "cluster-slave-validity-factor",
            number(0, INT_MAX), 0, "10";
        cluster_migration_barrier: u32 = "cluster-migration-barrier", number(0, INT_MAX), 0, "1";
        cluster_replica_no_failover: bool = "cluster-replica-no-failover" / "cluster-slave-no-failover", ValueSyntax::Own,
            0, "no";
        cluster_allow_replica_migration: bool = "cluster-allow-replica-migration", ValueSyntax::Own, 0, "yes";
        cluster_require_full_coverage: bool = "cluster-require-full-coverage", ValueSyntax::Own, 0, "yes";
        cluster_allow_reads_when_down: bool = "cluster-allow-reads-when-down", ValueSyntax::Own, 0, "no";
        cluster_allow_pubsubshard_when_down: bool = "cluster-allow-pubsubshard-when-down", ValueSyntax::Own, INERT, "yes";
        cluster_link_sendbuf_limit_bytes: u64 = "cluster-link-sendbuf-limit", memory(0, ULONG_MAX), INERT, "0";
        cluster_announce_ip: Text = "cluster-announce-ip", checked_optional_text(check::announced_ip), 0, "";
        cluster_announce_port: u16 = "cluster-announce-port", number(0, 65535), 0, "0";
        cluster_announce_bus_port: u16 = "cluster-announce-bus-port", number(0, 65535), 0, "0";
        cluster_announce_tls_port: u16 = "cluster-announce-tls-port", number(0, 65535), 0, "0";
        cluster_announce_hostname: Text = "cluster-announce-hostname", checked_optional_text(check::hostname),
            0, "";
        cluster_announce_human_nodename: Text = "cluster-announce-human-nodename",
            checked_optional_text(check::node_name), 0, "";
        cluster_preferred_endpoint_type: EndpointType = "cluster-preferred-endpoint-type", ValueSyntax::Own, 0, "ip";
    }
}

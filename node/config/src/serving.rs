//! Converts the configuration into the server settings that all roles share.

use ringfort_resp::Limits;
use ringfort_server::access::UserField;
use ringfort_server::info::{self, ProcessInfo};
use ringfort_server::{CommandLogLimits, LoggedArgumentLimits, Service, Settings, http};
use ringfort_sort::ColdSort;

use super::{Config, HttpEnabled, OutputLimit, TlsUserField};

impl Config {
    /// Converts this configuration into the settings with which the `ringfort_server` crate serves
    /// clients, such as client and buffer limits, timeouts, ACL users, the slow log and HTTP.
    pub fn server_settings(&self) -> Settings {
        let (clients, monitoring) = (&self.clients, &self.monitoring);
        let (redis, valkey) = (&self.redis, &self.valkey);
        let limits = clients.client_output_buffer_limit;
        let mut output_replica = output_limit(limits.replica);
        for bytes in [&mut output_replica.hard_bytes, &mut output_replica.soft_bytes] {
            // Raise replica limits to the backlog size. With a lower limit, a disconnected replica
            // would exceed it again in its partial resync.
            if *bytes > 0 {
                *bytes = (*bytes).max(self.replication.repl_backlog_size_bytes as usize);
            }
        }
        let mut latency_percentiles = monitoring.latency_tracking_info_percentiles.0.clone();
        latency_percentiles.cold_sort_by(f64::total_cmp);
        latency_percentiles.dedup();
        Settings {
            maxclients: clients.maxclients as usize,
            client_bytes_max: clients.maxmemory_clients.limit_bytes(self.memory.maxmemory.bytes()),
            maxmemory_bytes: self.memory.maxmemory.bytes(),
            import_mode: valkey.import_mode,
            limits: Limits {
                bulk_bytes_max: clients.proto_max_bulk_len_bytes as usize,
                authenticated: true,
            },
            query_buffer_bytes_max: clients.client_query_buffer_limit_bytes as usize,
            output_normal: output_limit(limits.normal),
            output_pubsub: output_limit(limits.pubsub),
            output_replica,
            users: self.users.clone(),
            user_field: match self.tls.tls_auth_clients_user {
                TlsUserField::Off => None,
                TlsUserField::CommonName => Some(UserField::CommonName),
                TlsUserField::Uri => Some(UserField::Uri),
            },
            handshake_timeout_ms: self.tls.tls_handshake_timeout_ms.into(),
            acl_log_max: self.access.acllog_max_len as usize,
            renames: self.renames.clone(),
            databases: self.databases(),
            timeout_ms: u64::from(clients.timeout_seconds) * 1000,
            tcp_keepalive_s: self.network.tcp_keepalive_seconds,
            protected_mode: self.access.protected_mode,
            availability_zone: valkey.availability_zone.to_string(),
            slow_log: command_log(
                monitoring.slowlog_log_slower_than_us.saturating_mul(1000),
                monitoring.slowlog_max_len,
            ),
            large_request_log: command_log(
                valkey.commandlog_request_larger_than_bytes,
                valkey.commandlog_large_request_max_len,
            ),
            large_reply_log: command_log(
                valkey.commandlog_reply_larger_than_bytes,
                valkey.commandlog_large_reply_max_len,
            ),
            logged_arguments: LoggedArgumentLimits {
                count_max: redis.slowlog_entry_max_argc as usize,
                bytes_max: redis.slowlog_entry_max_string_bytes as usize,
            },
            latency_ms: monitoring.latency_monitor_threshold_ms as u64,
            latency_tracking: monitoring.latency_tracking,
            latency_percentiles,
            http: self.http_settings(),
            spin_us: self.threading.io_spin_us.into(),
            long_command_ns: usize::try_from(self.threading.long_command_threshold_us)
                .map_or(usize::MAX, |us| us * 1000),
            balances_connections: self.threading.connection_balancing,
            hz: self.process.hz as u64,
            ..Settings::default()
        }
    }

    /// Appends the fields of INFO's `server` section that all roles share, without its title.
    pub fn write_process_info(&self, role: &impl Service, text: &mut String) {
        let process = ProcessInfo {
            shared: role.server().shared(),
            mode: role.mode().0,
            supervised: self.process.supervisor(),
            port: self.port_or_other(false),
            hz: self.process.hz,
            file: self.file.as_deref(),
            has_several_workers: role.server().workers() > 1,
        };
        info::write_process(text, &process);
    }

    fn http_settings(&self) -> http::Settings {
        let announced =
            [&self.cluster.cluster_announce_hostname, &self.replication.replica_announce_ip];
        let announced =
            announced.into_iter().filter(|name| !name.is_empty()).map(ToString::to_string);
        http::Settings {
            enabled: match self.monitoring.http_enabled {
                HttpEnabled::Auto => http::Enabled::IfOpen,
                HttpEnabled::Yes => http::Enabled::Always,
                HttpEnabled::No => http::Enabled::Never,
            },
            hosts: announced.chain(self.monitoring.http_hosts.0.iter().cloned()).collect(),
        }
    }
}

/// A negative `threshold` disables the log.
fn command_log(threshold: i64, entries_max: i64) -> CommandLogLimits {
    let threshold = u64::try_from(threshold).unwrap_or(u64::MAX);
    CommandLogLimits { threshold, entries_max: entries_max as usize }
}

fn output_limit(limit: OutputLimit) -> ringfort_server::OutputLimit {
    ringfort_server::OutputLimit {
        hard_bytes: limit.hard_bytes as usize,
        soft_bytes: limit.soft_bytes as usize,
        soft_ms: u64::from(limit.soft_seconds) * 1000,
    }
}

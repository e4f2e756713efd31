//! What every role takes of the configuration to serve its clients.

use ringfort_core::resp::Limits;
use ringfort_server::Settings;
use ringfort_server::access::UserField;

use super::{Config, OutputLimit, TlsUserField};

impl Config {
    /// What serving clients needs.
    pub fn of_server(&self) -> Settings {
        let (clients, monitoring) = (&self.clients, &self.monitoring);
        let limits = clients.client_output_buffer_limit;
        let mut output_replica = output_limit(limits.replica);
        for bytes in [&mut output_replica.hard_bytes, &mut output_replica.soft_bytes] {
            // No limit is lower than the backlog is long: the replica would come back to just that.
            if *bytes > 0 {
                *bytes = (*bytes).max(self.replication.repl_backlog_size_bytes as usize);
            }
        }
        Settings {
            maxclients: clients.maxclients as usize,
            client_bytes_max: clients.maxmemory_clients.limit_bytes(self.memory.maxmemory_bytes),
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
            slow_ns: u64::try_from(monitoring.slowlog_log_slower_than_us)
                .map_or(u64::MAX, |us| us.saturating_mul(1000)),
            slowlog_max: monitoring.slowlog_max_len as usize,
            latency_ms: monitoring.latency_monitor_threshold_ms as u64,
            latency_tracking: monitoring.latency_tracking,
            spin_us: self.sharding.io_spin_us.into(),
            hz: self.process.hz as u64,
            ..Settings::default()
        }
    }
}

fn output_limit(limit: OutputLimit) -> ringfort_server::OutputLimit {
    ringfort_server::OutputLimit {
        hard_bytes: limit.hard_bytes as usize,
        soft_bytes: limit.soft_bytes as usize,
        soft_ms: u64::from(limit.soft_seconds) * 1000,
    }
}

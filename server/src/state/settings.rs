//! The configuration values needed to serve clients, precomputed at each change.

use std::sync::Arc;

use ringfort_acl::{DefaultChannels, User, Users};
use ringfort_commands::table::{RenameOutcome, Renames};
use ringfort_resp::Limits;
use ringfort_resp::args::Args;

use crate::connection::peer_handler::Peers;
use crate::connection::state::Connection;
use crate::stats::command_log::{CommandLogKind, CommandLogLimits, LoggedArgumentLimits};

/// The bytes of a client's output that do not count against `client-output-buffer-limit`, like the
/// static reply buffer of a Redis client. The limits are meant for slow readers, not for a single
/// reply.
pub const OUTPUT_UNLIMITED_BYTES: usize = 16 << 10;

/// The limits of one class of `client-output-buffer-limit`. Zero means no limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct OutputLimit {
    pub hard_bytes: usize,
    pub soft_bytes: usize,
    pub soft_ms: u64,
}

impl OutputLimit {
    /// Returns the lower of the two limits, if there is any.
    pub fn lowest_bytes(self) -> Option<u64> {
        [self.hard_bytes as u64, self.soft_bytes as u64]
            .into_iter()
            .filter(|bytes| *bytes > 0)
            .min()
    }
}

/// The field of a TLS client certificate that holds the ACL user name.
#[derive(Clone, Copy, Debug)]
pub enum UserField {
    CommonName,
    /// The user name is the first URI in the client's certificate that names an enabled user.
    Uri,
}

#[derive(Clone, Debug, Default)]
pub struct HttpSettings {
    pub enabled: Enabled,
    /// The host names accepted in the HTTP `Host` header; see [`ringfort_web::origin::check`].
    pub hosts: Vec<String>,
}

/// The value of `http-enabled`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Enabled {
    /// HTTP metrics and the dashboard are served only while the default user needs no password.
    #[default]
    IfOpen,
    Always,
    Never,
}

/// One worker's copy of the configuration that concerns clients.
#[derive(Clone, Debug)]
pub struct Settings {
    pub maxclients: usize,
    pub limits: Limits,
    pub query_buffer_bytes_max: usize,
    /// `maxmemory-clients` in bytes, or 0 for no limit.
    pub client_bytes_max: u64,
    /// `maxmemory` in bytes, or 0 for no limit. Here it is used to bound the workers' network
    /// buffers.
    pub maxmemory_bytes: u64,
    /// `import-mode`: clients may declare themselves import sources with CLIENT IMPORT-SOURCE.
    pub import_mode: bool,
    pub output_normal: OutputLimit,
    pub output_pubsub: OutputLimit,
    pub output_replica: OutputLimit,
    /// The ACL users. Call [`review`](crate::access::review) after changing them.
    pub users: Users,
    /// The certificate field that names a client's user. `None` disables authentication by
    /// certificate.
    pub user_field: Option<UserField>,
    /// The maximum number of entries in ACL LOG.
    pub acl_log_max: usize,
    /// The `rename-command` rules. `None` if no command is renamed.
    pub renames: Option<Arc<Renames>>,
    /// The number of databases, for ACL rules about them.
    pub databases: usize,
    /// Idle clients are closed after this many milliseconds. 0 disables the timeout.
    pub timeout_ms: u64,
    /// Idle outgoing connections are closed after this many milliseconds.
    pub outgoing_timeout_ms: u64,
    /// The milliseconds that a connecting peer has to complete the TLS handshake.
    pub handshake_timeout_ms: u64,
    pub tcp_keepalive_s: u32,
    /// Accept only local connections while no password is set.
    pub protected_mode: bool,
    /// `availability-zone`, or empty if it is not set.
    pub availability_zone: String,
    pub slow_log: CommandLogLimits,
    pub large_request_log: CommandLogLimits,
    pub large_reply_log: CommandLogLimits,
    pub logged_arguments: LoggedArgumentLimits,
    /// The threshold of the latency monitor in milliseconds. 0 disables it.
    pub latency_ms: u64,
    pub latency_tracking: bool,
    /// The latency percentiles reported in metrics, in ascending order.
    pub latency_percentiles: Vec<f64>,
    pub http: HttpSettings,
    /// How many microseconds a worker spins for work before it sleeps.
    pub spin_us: u64,
    /// `long-command-threshold`, or `usize::MAX` if it is off.
    pub long_command_ns: usize,
    /// Whether clients move between workers according to the load.
    pub balances_connections: bool,
    /// The configured `hz`: the number of periodic maintenance ticks per second. Workers run at
    /// least 10.
    pub hz: u64,
}

impl Settings {
    /// Returns the lower of the thresholds of the slow log and the latency monitor, in nanoseconds.
    pub(crate) fn slow_ns_min(&self) -> u64 {
        match self.latency_ms {
            0 => self.slow_log.threshold,
            ms => self.slow_log.threshold.min(ms.saturating_mul(1_000_000)),
        }
    }

    /// Returns the lower of the thresholds of the logs of large requests and replies.
    pub(crate) fn large_bytes_min(&self) -> u64 {
        self.large_request_log.threshold.min(self.large_reply_log.threshold)
    }

    #[inline]
    pub(crate) fn command_log(&self, kind: CommandLogKind) -> CommandLogLimits {
        match kind {
            CommandLogKind::Slow | CommandLogKind::Wait => self.slow_log,
            CommandLogKind::LargeRequest => self.large_request_log,
            CommandLogKind::LargeReply => self.large_reply_log,
        }
    }

    /// Returns the limit on one worker's receive buffers, and also on its spare output buffers, or
    /// `None` without `maxmemory`. Both count against `maxmemory`, so a burst of traffic must not
    /// let them displace many keys.
    pub fn buffer_limit_bytes(&self, workers: usize) -> Option<usize> {
        /// The lowest limit on a worker's network buffers. Below this, large values would cost too
        /// many system calls.
        const BYTES_MIN: usize = 64 << 10;
        const MAXMEMORY_DIVISOR: usize = 64;
        let quota = self.maxmemory_bytes as usize / MAXMEMORY_DIVISOR / workers;
        (self.maxmemory_bytes > 0).then_some(quota.max(BYTES_MIN))
    }

    /// Returns the current definition of `user`. A deleted user is returned without any
    /// permissions.
    pub fn current_user(&self, user: &User) -> Arc<User> {
        let known = self.users.named(user.name()).cloned();
        known.unwrap_or_else(|| Arc::new(User::new(user.name(), DefaultChannels::None)))
    }

    /// Returns the class of `client-output-buffer-limit` that applies to `connection`.
    #[inline]
    pub(crate) fn output_limit<R: Peers>(&self, connection: &Connection<R>) -> OutputLimit {
        if connection.kind().is_replica() {
            self.output_replica
        } else if connection.is_subscriber() {
            self.output_pubsub
        } else {
            self.output_normal
        }
    }

    /// Returns the size above which a single reply exceeds the connection's hard output limit.
    pub fn reply_bytes_max<R: Peers>(&self, connection: &Connection<R>) -> usize {
        match self.output_limit(connection).hard_bytes {
            0 => usize::MAX,
            bytes => bytes.saturating_add(OUTPUT_UNLIMITED_BYTES),
        }
    }

    /// Returns the size of the parts in which a long reply is sent. It is small with a small
    /// threshold, so that tests reach that path with little data.
    pub fn reply_part_bytes(&self) -> usize {
        const BYTES_MIN: usize = 1 << 10;
        const BYTES_MAX: usize = 256 << 10;
        const NS_PER_BYTE: usize = 4;
        (self.long_command_ns / NS_PER_BYTE).clamp(BYTES_MIN, BYTES_MAX)
    }

    #[inline]
    pub fn resolve_rename(&self, args: &Args) -> RenameOutcome {
        self.renames.as_ref().map_or(RenameOutcome::Itself, |renames| renames.resolve_rename(args))
    }
}

impl Default for Settings {
    /// Returns the defaults of an unconfigured Redis.
    fn default() -> Self {
        Settings {
            maxclients: 10_000,
            limits: Limits::default(),
            query_buffer_bytes_max: 1 << 30,
            client_bytes_max: 0,
            maxmemory_bytes: 0,
            import_mode: false,
            output_normal: OutputLimit::default(),
            output_pubsub: OutputLimit {
                hard_bytes: 32 << 20,
                soft_bytes: 8 << 20,
                soft_ms: 60_000,
            },
            output_replica: OutputLimit {
                hard_bytes: 256 << 20,
                soft_bytes: 64 << 20,
                soft_ms: 60_000,
            },
            users: Users::new(None),
            user_field: None,
            acl_log_max: 128,
            renames: None,
            databases: 16,
            timeout_ms: 0,
            outgoing_timeout_ms: 10_000,
            handshake_timeout_ms: 10_000,
            tcp_keepalive_s: 300,
            protected_mode: true,
            availability_zone: String::new(),
            slow_log: CommandLogLimits { threshold: 10_000_000, entries_max: 128 },
            large_request_log: CommandLogLimits { threshold: 1 << 20, entries_max: 128 },
            large_reply_log: CommandLogLimits { threshold: 1 << 20, entries_max: 128 },
            logged_arguments: LoggedArgumentLimits { count_max: 32, bytes_max: 128 },
            latency_ms: 0,
            latency_tracking: true,
            latency_percentiles: vec![50.0, 99.0, 99.9],
            http: Default::default(),
            spin_us: 0,
            long_command_ns: 1_000_000,
            balances_connections: false,
            hz: 10,
        }
    }
}

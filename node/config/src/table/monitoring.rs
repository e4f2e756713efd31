//! Monitoring directives.

use ringfort_core::keyspace::notify::EventClasses;

use crate::directive::*;
use crate::setting::{HostNames, HttpEnabled, Percentiles};

directives! {
    /// The directives for the slow log, latency, keyspace events and metrics.
    pub struct Monitoring in monitoring {
        /// In microseconds; -1 disables the slow log, and 0 logs every command.
        slowlog_log_slower_than_us: i64 = "slowlog-log-slower-than" / "commandlog-execution-slower-than",
            number(-1, LONG_MAX), 0, "10000";
        slowlog_max_len: i64 = "slowlog-max-len" / "commandlog-slow-execution-max-len", number(0, LONG_MAX), 0,
            "128";
        /// In milliseconds; 0 disables the latency monitor.
        latency_monitor_threshold_ms: i64 = "latency-monitor-threshold", number(0, LONG_MAX), 0, "0";
        latency_tracking: bool = "latency-tracking", ValueSyntax::Own, 0, "yes";
        latency_tracking_info_percentiles: Percentiles = "latency-tracking-info-percentiles", ValueSyntax::Own, MULTI,
            "50 99 99.9";
        notify_keyspace_events: EventClasses = "notify-keyspace-events", ValueSyntax::Own, 0, "";
        /// Ringfort only. Serve [metrics and the dashboard](monitoring.md). `auto`: only if clients
        /// need no password. `yes`: always, with authentication if needed.
        http_enabled: HttpEnabled = "http-enabled", ValueSyntax::Own, 0, "auto";
        /// Ringfort only. Names accepted in the HTTP `Host` header, in addition to IP addresses,
        /// `localhost` and the node's announced names.
        http_hosts: HostNames = "http-hosts", ValueSyntax::Own, MULTI, "";
    }
}

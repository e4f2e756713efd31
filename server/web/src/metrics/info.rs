//! Derives metrics from the text of INFO, so that the two always agree and every role has metrics.
//! The text is processed line by line, so that the caller can serve commands in between.

use std::collections::{HashMap, HashSet};

use super::Exposition;
use super::MetricKind::Gauge;
use super::names::{self, Label, RECORDS, Record};

/// The INFO fields of a replica whose metrics are labelled with the primary's host and port.
const OF_LINK: [&str; 4] = [
    "master_link_status",
    "master_last_io_seconds_ago",
    "master_sync_in_progress",
    "slave_repl_offset",
];
/// The INFO fields that are also directives, and are additionally exported as `redis_config_…`.
const OF_CONFIG: [&str; 3] = ["maxclients", "maxmemory", "repl_backlog_size"];
#[rustfmt::skip]
const OF_INSTANCE: [&str; 10] = [
    "master_replid", "maxmemory_policy", "os", "process_id", "redis_build_id", "redis_mode", "redis_version", "role", "run_id",
    "tcp_port",
];
/// Configured databases with an index below this get metrics with the value 0 even while they are
/// empty.
const EMPTY_DATABASES_MAX: usize = 16;

/// Converts INFO lines to Prometheus metrics, and remembers the fields it has read.
#[derive(Debug, Default)]
pub struct InfoConverter<'t> {
    fields: HashMap<&'t str, &'t str>,
    /// The Prometheus label sets already written, each with the kind of its INFO record. Two
    /// replicas may announce the same address, and Prometheus rejects duplicate series.
    records: HashSet<(&'static str, Vec<(&'static str, &'t str)>)>,
}

impl<'t> InfoConverter<'t> {
    pub fn read_line(&mut self, line: &'t str, out: &mut Exposition) {
        let Some((field, text)) = line.split_once(':') else { return };
        if self.fields.insert(field, text).is_some() {
            return;
        }
        let stem = field.trim_end_matches(|letter: char| letter.is_ascii_digit());
        for record in RECORDS.iter().filter(|record| record.field == stem) {
            self.read_record(record, field, text, out);
        }
        let Some((value, name)) = number(text).zip(names::of_field(field)) else { return };
        // Omit the metric for a missing certificate, which would otherwise look expired.
        let certificate = field.strip_suffix("_expires_in_seconds");
        if certificate.is_some_and(|prefix| self.field(&format!("{prefix}_serial")) == "none") {
            return;
        }
        let help = format!("The INFO field {field}.");
        let labels = if OF_LINK.contains(&field) { &self.primary()[..] } else { &[] };
        out.metric(&name.metric, name.kind, &help).add(labels, value / name.divisor);
        if OF_CONFIG.contains(&field) {
            out.metric(&format!("redis_config_{field}"), Gauge, &help).add(&[], value);
        }
    }

    fn read_record(
        &mut self,
        record: &Record,
        field: &'t str,
        text: &'t str,
        out: &mut Exposition,
    ) {
        let labels = record.labels.iter().map(|(name, source)| match source {
            Label::Field => (*name, field),
            Label::Number => (*name, &field[record.field.len()..]),
            Label::Value(value) => (*name, value_in(text, value).unwrap_or_default()),
        });
        let labels: Vec<_> = labels.collect();
        if !self.records.insert((record.field, labels.clone())) {
            return;
        }
        for (name, metric, kind, divisor) in record.values {
            let Some(value) = value_in(text, name) else { continue };
            // Any state other than `ok` becomes 0.
            let value = number(value).unwrap_or(0.0);
            let help = format!("The value {name} of each INFO record {}.", record.field);
            out.metric(metric, *kind, &help).add(&labels, value / divisor);
        }
    }

    /// Adds the Prometheus metrics that do not come from a single INFO field: `redis_up`, the
    /// instance, build, replica and quorum information, and zero key counts for empty databases.
    /// `databases` is the configured number of databases.
    pub fn finish(self, databases: usize, out: &mut Exposition) {
        let mut describe =
            |name, help, labels: &[_]| out.metric(name, Gauge, help).add(labels, 1.0);
        let help = "Always 1. Use the Prometheus metric up to detect an unreachable node.";
        describe("redis_up", help, &[]);
        let labels = OF_INSTANCE.map(|name| (name, self.field(name)));
        describe("redis_instance_info", "Information about this instance.", &labels);
        let labels = [("version", self.field("ringfort_version"))];
        describe("ringfort_build_info", "The Ringfort version.", &labels);
        let labels = [("backend", self.field("multiplexing_api"))];
        describe("ringfort_io_backend_info", "The I/O driver in use: io_uring or epoll.", &labels);
        if self.field("role") == "slave" {
            let [host, port] = self.primary();
            let labels = [host, port, ("read_only", self.field("slave_read_only"))];
            describe("redis_slave_info", "Information about this replica's primary.", &labels);
        }
        self.add_quorum_status(out);
        let databases = (0..databases.min(EMPTY_DATABASES_MAX)).map(|number| format!("db{number}"));
        for empty in databases.filter(|name| self.field(name).is_empty()) {
            InfoConverter::default().read_line(&format!("{empty}:keys=0,expires=0"), out);
        }
    }

    fn add_quorum_status(&self, out: &mut Exposition) {
        let Some(&status) = self.fields.get("quorum_status") else { return };
        out.metric("ringfort_quorum_status_info", Gauge, "The INFO field quorum_status.")
            .add(&[("status", status)], 1.0);
        // A replica does not know whether its primary has a quorum.
        if status != "replica" {
            let help = "Whether this primary has a quorum of synchronous replicas.";
            out.metric("ringfort_quorum_up", Gauge, help).add(&[], f64::from(status == "ok"));
        }
    }

    fn field(&self, name: &str) -> &'t str {
        self.fields.get(name).copied().unwrap_or_default()
    }

    fn primary(&self) -> [(&'static str, &'t str); 2] {
        ["master_host", "master_port"].map(|name| (name, self.field(name)))
    }
}

fn number(text: &str) -> Option<f64> {
    match text {
        "ok" | "up" => Some(1.0),
        "err" | "fail" | "down" => Some(0.0),
        _ => text.parse().ok(),
    }
}

/// Returns the last value of `name` in a record of `name=value` pairs. Peer-supplied text comes
/// first in a record and may contain commas, so it could forge an earlier match.
fn value_in<'t>(record: &'t str, name: &str) -> Option<&'t str> {
    record.rsplit(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &[&str]) {
        let mut info = InfoConverter::default();
        let mut out = Exposition::default();
        text.lines().for_each(|line| info.read_line(line, &mut out));
        let text = out.into_parts().concat();
        assert_eq!(
            text.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>(),
            expected
        );
    }

    #[test]
    fn fields_get_the_names_and_units_of_their_metrics() {
        check(
            "# Memory\r\nused_memory:7\r\nused_memory_human:7B\r\n",
            &["redis_memory_used_bytes 7"],
        );
        check("snapshot_last_cut_usec:250", &["ringfort_snapshot_cut_seconds 0.00025"]);
        check("cluster_state:fail", &["redis_cluster_state 0"]);
        check(
            "cluster_stats_messages_auth-req_sent:2",
            &["redis_cluster_stats_messages_auth_req_sent 2"],
        );
    }

    #[test]
    fn missing_certificate_has_no_expiry_metric() {
        check("tls_ca_cert_serial:none\ntls_ca_cert_expires_in_seconds:0", &[]);
        check(
            "tls_ca_cert_serial:1F\ntls_ca_cert_expires_in_seconds:0",
            &["ringfort_tls_ca_cert_expires_in_seconds 0"],
        );
    }

    #[test]
    fn announced_addresses_cannot_forge_values_or_duplicate_series() {
        check(
            "slave0:ip=a,lag=9,port=1,state=online,lag=2\nslave1:ip=a,port=1,state=online,lag=3",
            &[
                r#"redis_connected_slave_lag_seconds{slave_ip="a",slave_port="1",slave_state="online"} 2"#,
            ],
        );
    }
}

//! Metrics from the text of INFO, so that the two cannot disagree and every role has them. One line at a time: the caller serves
//! commands in between.

use std::collections::{HashMap, HashSet};

use super::Exposition;
use super::Kind::Gauge;
use super::names::{self, Label, RECORDS, Record};

/// Fields of a replica that have its primary as labels.
const OF_LINK: [&str; 4] = [
    "master_link_status",
    "master_last_io_seconds_ago",
    "master_sync_in_progress",
    "slave_repl_offset",
];
/// Fields that are a directive too.
const OF_CONFIG: [&str; 3] = ["maxclients", "maxmemory", "repl_backlog_size"];
#[rustfmt::skip]
const OF_INSTANCE: [&str; 10] = [
    "master_replid", "maxmemory_policy", "os", "process_id", "redis_build_id", "redis_mode", "redis_version", "role", "run_id",
    "tcp_port",
];
/// So many databases have samples also while they are empty.
const EMPTY_DATABASES_MAX: usize = 16;

/// What has been read so far.
#[derive(Debug, Default)]
pub struct Info<'t> {
    fields: HashMap<&'t str, &'t str>,
    /// Two replicas may announce the same address, and Prometheus takes no series twice.
    records: HashSet<(&'static str, Vec<(&'static str, &'t str)>)>,
}

impl<'t> Info<'t> {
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
        // No certificate is not one that has expired.
        let certificate = field.strip_suffix("_expires_in_seconds");
        if certificate.is_some_and(|it| self.field(&format!("{it}_serial")) == "none") {
            return;
        }
        let help = format!("The field {field} of INFO.");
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
            // States other than `ok` have many words.
            let value = number(value).unwrap_or(0.0);
            out.metric(metric, *kind, &format!("{name} of each {}.", record.field))
                .add(&labels, value / divisor);
        }
    }

    /// Adds what is made of several fields. `databases`: how many there are.
    pub fn finish(self, databases: usize, out: &mut Exposition) {
        let mut describe =
            |name, help, labels: &[_]| out.metric(name, Gauge, help).add(labels, 1.0);
        describe("redis_up", "Always 1: for a node that does not answer see the metric up.", &[]);
        describe(
            "redis_instance_info",
            "What this process is.",
            &OF_INSTANCE.map(|it| (it, self.field(it))),
        );
        describe(
            "ringfort_build_info",
            "Its version.",
            &[("version", self.field("ringfort_version"))],
        );
        if self.field("role") == "slave" {
            let [host, port] = self.primary();
            let labels = [host, port, ("read_only", self.field("slave_read_only"))];
            describe("redis_slave_info", "Whose replica this is.", &labels);
        }
        let databases = (0..databases.min(EMPTY_DATABASES_MAX)).map(|number| format!("db{number}"));
        for empty in databases.filter(|name| self.field(name).is_empty()) {
            Info::default().read_line(&format!("{empty}:keys=0,expires=0"), out);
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

/// The last: what others have named stands first in a record, and may have commas.
fn value_in<'t>(record: &'t str, name: &str) -> Option<&'t str> {
    record.rsplit(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &[&str]) {
        let (mut info, mut out) = (Info::default(), Exposition::default());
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
    fn a_certificate_that_is_not_there_does_not_expire() {
        check("tls_ca_cert_serial:none\ntls_ca_cert_expires_in_seconds:0", &[]);
        check(
            "tls_ca_cert_serial:1F\ntls_ca_cert_expires_in_seconds:0",
            &["ringfort_tls_ca_cert_expires_in_seconds 0"],
        );
    }

    #[test]
    fn what_replicas_announce_forges_no_value_and_repeats_no_series() {
        check(
            "slave0:ip=a,lag=9,port=1,state=online,lag=2\nslave1:ip=a,port=1,state=online,lag=3",
            &[
                r#"redis_connected_slave_lag_seconds{slave_ip="a",slave_port="1",slave_state="online"} 2"#,
            ],
        );
    }
}

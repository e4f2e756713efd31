//! The Prometheus text format. Samples can be added in any order and are grouped by metric on
//! output, as the format requires.

use std::collections::BTreeMap;
use std::fmt::Write;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    Counter,
    Gauge,
    Summary,
    Histogram,
}

/// The approximate size in bytes of one chunk of a Prometheus metric's text. A single growing
/// buffer would stall the worker when it is reallocated.
const PART_BYTES: usize = 8 << 10;

#[derive(Debug, Default)]
pub struct Exposition {
    metrics: BTreeMap<String, Vec<String>>,
}

/// A writer for the samples of one Prometheus metric.
pub struct Metric<'a> {
    name: &'a str,
    lines: &'a mut String,
}

impl Exposition {
    /// Returns the writer for the metric `name`, declaring it on first use. `help` must be one line
    /// of trusted text, because it is not escaped.
    pub fn metric<'a>(&'a mut self, name: &'a str, kind: MetricKind, help: &str) -> Metric<'a> {
        let parts = self.metrics.entry(name.to_owned()).or_insert_with(|| {
            let kind = ["counter", "gauge", "summary", "histogram"][kind as usize];
            vec![format!("# HELP {name} {help}\n# TYPE {name} {kind}\n")]
        });
        if parts.last().is_some_and(|part| part.len() > PART_BYTES) {
            parts.push(String::new());
        }
        Metric { name, lines: parts.last_mut().expect("a metric has at least one chunk") }
    }

    /// Returns the Prometheus text of all metrics, as chunks to be sent in order.
    pub fn into_parts(self) -> Vec<String> {
        self.metrics.into_values().flatten().collect()
    }
}

impl Metric<'_> {
    pub fn add(&mut self, labels: &[(&str, &str)], value: f64) {
        self.add_as("", labels, value);
    }

    /// Appends a Prometheus sample line with `labels` and `value`. Its name is the metric's name
    /// followed by `suffix`: `_sum`, `_count`, `_bucket` or nothing.
    pub fn add_as(&mut self, suffix: &str, labels: &[(&str, &str)], value: f64) {
        let lines = &mut *self.lines;
        lines.extend([self.name, suffix]);
        for (at, (name, text)) in labels.iter().enumerate() {
            lines.extend([if at == 0 { "{" } else { "," }, name, "=\""]);
            for letter in text.chars() {
                match letter {
                    '\\' | '"' => lines.extend(['\\', letter]),
                    '\n' => lines.push_str("\\n"),
                    _ => lines.push(letter),
                }
            }
            lines.push('"');
        }
        lines.push_str(if labels.is_empty() { " " } else { "} " });
        if value as i64 as f64 == value {
            lines.extend([itoa::Buffer::new().format(value as i64), "\n"]);
        } else {
            let _ = writeln!(lines, "{value}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_grouped_by_metric_and_labels_are_escaped() {
        let mut out = Exposition::default();
        out.metric("a", MetricKind::Counter, "First.").add(&[("x", "1"), ("y", "\"} 1\n\\")], 3.0);
        out.metric("b", MetricKind::Summary, "Second.").add_as("_sum", &[], -0.5);
        out.metric("a", MetricKind::Counter, "First.").add(&[("x", "2")], 4.0);
        let expected = r#"# HELP a First.
# TYPE a counter
a{x="1",y="\"} 1\n\\"} 3
a{x="2"} 4
# HELP b Second.
# TYPE b summary
b_sum -0.5
"#;
        assert_eq!(out.into_parts().concat(), expected);
    }
}

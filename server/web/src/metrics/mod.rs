//! Metrics in the Prometheus text format, version 0.0.4.
//!
//! Metrics that start with `redis_` have the names, labels, units and types of redis_exporter
//! (github.com/oliver006/redis_exporter), including its inconsistencies, because dashboards and
//! alerts rely on them. Ringfort's own metrics start with `ringfort_`.

mod exposition;
mod info;
mod names;

pub use exposition::{Exposition, MetricKind};
pub use info::InfoConverter;

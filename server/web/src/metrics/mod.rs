//! Metrics in Prometheus's text format, version 0.0.4.
//!
//! Names that begin with `redis_` are those of redis_exporter (github.com/oliver006/redis_exporter), with its labels, units and types,
//! also where they are odd: dashboards and alerts rely on them. Ours begin with `ringfort_`.

mod exposition;
mod info;
mod names;

pub use exposition::{Exposition, Kind};
pub use info::Info;

//! Metrics and the dashboard.

mod dashboard;
mod guards;
mod metrics;

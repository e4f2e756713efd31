//! Statistics and logs of what has happened: counters, the command logs and ACL LOG.

pub mod acl_log;
mod bounded_log;
pub mod command_log;
pub mod command_stats;
pub mod counters;
pub mod history;
pub mod latency;
pub mod waits;

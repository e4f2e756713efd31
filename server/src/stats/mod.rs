//! Statistics and logs of what has happened: counters, the slow log and ACL LOG.

pub mod acl_log;
pub mod command_stats;
pub mod counters;
pub mod slow;

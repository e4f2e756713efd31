//! Background work on the key space: expiry, eviction and defragmentation.

pub mod active_expiry;
pub mod defrag;
pub mod demotion;
pub mod eviction;

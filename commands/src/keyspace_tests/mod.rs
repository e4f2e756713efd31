//! Tests of `ringfort_core` that need commands to build their keys.

mod defrag;
mod digest;
mod recreate;
mod replica_expiry;
mod snapshot;

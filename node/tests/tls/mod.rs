//! TLS.

mod bad_peers;
mod chains;
mod clients;
mod configuration;
mod fleet;

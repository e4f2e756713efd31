//! Fuzz targets for Ringfort's parsers, one per module.
//!
//! Each module has `run`, which panics if an input reveals a bug, and `seeds`, which returns inputs
//! to start from. The binaries in `fuzz_targets` pass them to libFuzzer, and `tests/seeds.rs` runs
//! them without it.

#![forbid(unsafe_code)]

pub mod aof;
pub mod cluster_bus;
pub mod commands;
pub mod config;
pub mod filter_chunks;
mod fixtures;
pub mod full_sync;
pub mod json;
mod keyspace;
pub mod manifest;
pub mod quorum;
pub mod rdb;
pub mod resp;
pub mod search;
mod split;
pub mod tls_records;
mod uses;

pub use fixtures::write_corpus;

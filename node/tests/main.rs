//! The node's integration tests. They form one binary, because linking dominates the build time of
//! a separate test file.
//!
//! `make unit CRATE=node ARGS=cluster::failover` builds `ringfort` and runs the tests of one file.

mod common;

mod acl;
mod aof;
mod check;
mod clients;
mod cluster;
mod commands;
mod differential;
mod durability;
mod http;
mod memory;
mod persistence;
mod process;
mod project;
mod proxy;
mod replication;
mod scripts;
mod search;
mod sentinel;
mod series;
mod synchronous;
mod tier;
mod tls;
mod tools;
mod tracking;
mod units;

use std::fs;
use std::path::Path;

/// Every test file is declared by a `mod` line. Without one it is not compiled, so its tests would
/// never run.
#[test]
fn every_test_file_is_a_module() {
    check_modules(Path::new(env!("CARGO_MANIFEST_DIR")), "main.rs");
}

fn check_modules(directory: &Path, root: &str) {
    let declarations = fs::read_to_string(directory.join(root)).unwrap();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.join("mod.rs").exists() {
            check_modules(&path, "mod.rs");
        } else if path.extension().is_none_or(|extension| extension != "rs") || path.ends_with(root)
        {
            continue;
        }
        let module = path.file_stem().unwrap().to_str().unwrap();
        assert!(declarations.contains(&format!("mod {module};")), "{path:?} has no `mod` line");
    }
}

//! Runs every target on its seeds and on a fixed series of mutations, so that the targets keep
//! working without libFuzzer.

use std::panic::catch_unwind;

use ringfort_fuzz::{
    aof, cluster_bus, commands, config, filter_chunks, full_sync, json, manifest, quorum, rdb,
    resp, search, tls_records,
};
use ringfort_store::random::next_random;

fn check(run: fn(&[u8]), seeds: &[Vec<u8>], mutations: usize) {
    let mut state = 1;
    let mut below = |bound: usize| next_random(&mut state) as usize % bound;
    let mutated = (0..mutations).map(|_| {
        let mut input = seeds[below(seeds.len())].clone();
        let at = below(input.len());
        match below(4) {
            0 => input[at] ^= 1 << below(8),
            1 => input.insert(at, below(256) as u8),
            2 => _ = input.remove(at),
            _ => input.truncate(at),
        }
        input
    });
    for input in seeds.iter().cloned().chain(mutated) {
        assert!(catch_unwind(|| run(&input)).is_ok(), "input: {}", input.escape_ascii());
    }
}

#[test]
fn aof_survives_seeds_and_mutations() {
    check(aof::run, &aof::seeds(), 2000);
}

#[test]
fn cluster_bus_survives_seeds_and_mutations() {
    check(cluster_bus::run, &cluster_bus::seeds(), 200);
}

#[test]
fn commands_survives_seeds_and_mutations() {
    check(commands::run, &commands::seeds(), 100);
}

#[test]
fn config_survives_seeds_and_mutations() {
    check(config::run, &config::seeds(), 100);
}

#[test]
fn filter_chunks_survives_seeds_and_mutations() {
    check(filter_chunks::run, &filter_chunks::seeds(), 500);
}

#[test]
fn full_sync_survives_seeds_and_mutations() {
    check(full_sync::run, &full_sync::seeds(), 2000);
}

#[test]
fn json_survives_seeds_and_mutations() {
    check(json::run, &json::seeds(), 1000);
}

#[test]
fn manifest_survives_seeds_and_mutations() {
    check(manifest::run, &manifest::seeds(), 2000);
}

#[test]
fn quorum_survives_seeds_and_mutations() {
    check(quorum::run, &quorum::seeds(), 2000);
}

#[test]
fn rdb_survives_seeds_and_mutations() {
    check(rdb::run, &rdb::seeds(), 300);
}

#[test]
fn resp_survives_seeds_and_mutations() {
    check(resp::run, &resp::seeds(), 1000);
}

#[test]
fn search_survives_seeds_and_mutations() {
    check(search::run, &search::seeds(), 2000);
}

#[test]
fn tls_records_survives_seeds_and_mutations() {
    check(tls_records::run, &tls_records::seeds(), 100);
}

//! Bytes per key over a range of value sizes: the growth of a new server's RSS when it is filled.

use std::thread;
use std::time::Duration;

use super::MB;
use super::connection::Connection;
use crate::client::expect_ok;
use crate::compare::{Figure, Round, Setup};
use crate::error::Failure;
use crate::process::{rss_bytes, settled};
use crate::server::Program;

pub const METHOD: &str = "Bytes per key: the growth of RSS divided by the number of keys, with one \
    worker, after MEMORY PURGE. Sizes marked * fill a jemalloc size class exactly, which is the \
    peers' best case.";

const ROUND_SIZES: &[usize] = &[
    8, 16, 24, 32, 48, 64, 100, 128, 150, 200, 256, 300, 400, 500, 700, 1_000, 1_024, 1_500, 2_000,
    3_000, 4_096, 5_000, 7_000, 10_000, 15_000, 20_000, 30_000, 50_000, 65_536, 70_000, 100_000,
    150_000, 200_000, 300_000, 500_000, 700_000, 1_000_000, 1_048_576, 1_500_000, 2_000_000,
    3_000_000, 5_000_000, 7_000_000, 10_000_000,
];
const QUICK_SIZES: &[usize] = &[8, 100, 500, 1_000, 10_000, 70_000, 300_000, 10_000_000];

/// Some of jemalloc's size classes. A value that fills one exactly is the best case for Redis and
/// Valkey.
const JEMALLOC_CLASSES: &[usize] = &[
    64, 128, 256, 512, 640, 768, 1_024, 1_280, 2_048, 3_072, 4_096, 8_192, 14_336, 16_384, 32_768,
    65_536, 131_072, 262_144, 1_048_576, 4_194_304, 8_388_608,
];
const QUICK_CLASSES: &[usize] = &[512, 1_024, 4_096, 65_536];

const QUIET: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the value sizes in bytes for the memory-per-key benchmark, in ascending order. Each
/// comes with whether it fills a jemalloc size class exactly in Redis and Valkey.
fn sizes(setup: &Setup) -> Vec<(usize, bool)> {
    let (round, classes) =
        setup.pick((ROUND_SIZES, JEMALLOC_CLASSES), (QUICK_SIZES, QUICK_CLASSES));
    let fitting = classes.iter().map(|class| (class - string_overhead(*class), true));
    let mut sizes: Vec<_> = round.iter().map(|size| (*size, false)).chain(fitting).collect();
    sizes.sort_unstable();
    sizes
}

/// The bytes that Redis or Valkey allocates in addition to a string in size class `class`: a header
/// and a NUL. A large value stays in its query buffer, which also holds the CRLF.
fn string_overhead(class: usize) -> usize {
    match class {
        ..=256 => 4,
        257..=32_768 => 6,
        _ => 12,
    }
}

/// Measures each server's memory per key for each value size. The servers run at the same time,
/// because much of a measurement is waiting.
pub fn run(setup: &Setup, round: &mut Round) {
    for (value_bytes, fills_class) in sizes(setup) {
        let name = format!("{value_bytes}-byte values{}", if fills_class { " *" } else { "" });
        thread::scope(|scope| {
            let spawn = |program| scope.spawn(move || measure(setup, program, value_bytes));
            let threads: Vec<_> = setup.programs.iter().map(spawn).collect();
            for (column, thread) in threads.into_iter().enumerate() {
                let bytes = thread.join().expect("a measurement panicked");
                round.record(
                    "Bytes per key",
                    column,
                    bytes.map(|it| vec![Figure::cost(&name, 1, it)]),
                );
            }
        });
    }
}

fn measure(setup: &Setup, program: &Program, value_bytes: usize) -> Result<f64, Failure> {
    let server = setup.start_on(program, &setup.both_cpus(), 1, &[])?;
    let mut client = server.client()?;
    // jemalloc keeps freed pages for ten seconds, which would count against the peers.
    let mut purged_rss = || {
        settled(|| rss_bytes(server.pid), QUIET, TIMEOUT)?;
        expect_ok(&mut client, &["MEMORY", "PURGE"])?;
        settled(|| rss_bytes(server.pid), QUIET, TIMEOUT)
    };
    let before = purged_rss()?;
    let keys = key_count(setup, value_bytes);
    // The connection closes here, so its buffers do not count.
    Connection::open(&server)?.set_all(0..keys, value_bytes)?;
    let growth = purged_rss()?.saturating_sub(before);
    Ok(growth as f64 / keys as f64)
}

/// Returns the number of keys for measuring memory per key: 85 % of a power of two. At that count
/// the hash tables of both Redis and Valkey are nearly full and have finished rehashing, which is
/// their best case.
fn key_count(setup: &Setup, value_bytes: usize) -> u64 {
    let (keys_max, bytes_max) = setup.pick((1 << 20, 400 * MB), (1 << 19, 200 * MB));
    let keys = (bytes_max / value_bytes as u64).min(keys_max);
    (1 << keys.ilog2()) * 85 / 100
}

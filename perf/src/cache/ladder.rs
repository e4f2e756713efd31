//! Bytes per key over a ladder of value sizes: the growth of a new server's RSS when it is filled.

use std::thread;
use std::time::Duration;

use super::connection::Connection;
use super::{Figure, MB, Plan};
use crate::client::expect_ok;
use crate::figures::Measured;
use crate::process::{rss_bytes, settled};
use crate::server::Program;

const ROUND_SIZES: &[usize] = &[
    8, 16, 24, 32, 48, 64, 100, 128, 150, 200, 256, 300, 400, 500, 700, 1_000, 1_024, 1_500, 2_000,
    3_000, 4_096, 5_000, 7_000, 10_000, 15_000, 20_000, 30_000, 50_000, 65_536, 70_000, 100_000,
    150_000, 200_000, 300_000, 500_000, 700_000, 1_000_000, 1_048_576, 1_500_000, 2_000_000,
    3_000_000, 5_000_000, 7_000_000, 10_000_000,
];
const QUICK_SIZES: &[usize] = &[8, 100, 500, 1_000, 10_000, 70_000, 300_000, 10_000_000];

/// Some of jemalloc's size classes. A value that fills one exactly is a peer's best case.
const JEMALLOC_CLASSES: &[usize] = &[
    64, 128, 256, 512, 640, 768, 1_024, 1_280, 2_048, 3_072, 4_096, 8_192, 14_336, 16_384, 32_768,
    65_536, 131_072, 262_144, 1_048_576, 4_194_304, 8_388_608,
];
const QUICK_CLASSES: &[usize] = &[512, 1_024, 4_096, 65_536];

const QUIET: Duration = Duration::from_millis(100);
const PATIENCE: Duration = Duration::from_secs(3);

/// The value sizes in ascending order, each with whether it fills a size class of jemalloc.
pub fn sizes(plan: &Plan) -> Vec<(usize, bool)> {
    let (round, classes) =
        if plan.quick { (QUICK_SIZES, QUICK_CLASSES) } else { (ROUND_SIZES, JEMALLOC_CLASSES) };
    let fitting = classes.iter().map(|class| (class - string_overhead(*class), true));
    let mut sizes: Vec<_> = round.iter().map(|size| (*size, false)).chain(fitting).collect();
    sizes.sort_unstable();
    sizes
}

/// What a peer allocates besides a string's bytes: a header and a NUL. A large value stays in its
/// query buffer, which also holds the CRLF.
fn string_overhead(class: usize) -> usize {
    match class {
        ..=256 => 4,
        257..=32_768 => 6,
        _ => 12,
    }
}

/// The servers of one size run at the same time, because much of a measurement is waiting.
pub fn run(plan: &Plan, programs: &[&Program], note: &mut impl FnMut(usize, Measured<Figure>)) {
    for (value_bytes, _) in sizes(plan) {
        thread::scope(|scope| {
            let threads: Vec<_> = programs
                .iter()
                .map(|program| scope.spawn(move || measure(plan, program, value_bytes)))
                .collect();
            for (server, thread) in threads.into_iter().enumerate() {
                note(server, thread.join().expect("a measurement panicked"));
            }
        });
    }
}

fn measure(plan: &Plan, program: &Program, value_bytes: usize) -> Measured<Figure> {
    let server = plan.start(program, 1, &[])?;
    let mut client = server.client()?;
    // jemalloc keeps freed pages for ten seconds, which would count against the peers.
    let mut purged_rss = || {
        settled(|| rss_bytes(server.pid), QUIET, PATIENCE)?;
        expect_ok(&mut client, &["MEMORY", "PURGE"])?;
        settled(|| rss_bytes(server.pid), QUIET, PATIENCE)
    };
    let before = purged_rss()?;
    let keys = key_count(plan, value_bytes);
    // The connection closes here, so its buffers do not count.
    Connection::open(&server)?.set_all(0..keys, value_bytes)?;
    let growth = purged_rss()?.saturating_sub(before);
    Ok(vec![(Figure::BytesPerKey { value_bytes }, growth as f64 / keys as f64)])
}

/// 85 % of a power of two. At that count the hash tables of both Redis and Valkey are nearly full
/// and have finished rehashing, which is their best case.
fn key_count(plan: &Plan, value_bytes: usize) -> u64 {
    let (keys_max, bytes_max) = if plan.quick { (1 << 19, 200 * MB) } else { (1 << 20, 400 * MB) };
    let keys = (bytes_max / value_bytes as u64).min(keys_max);
    (1 << keys.ilog2()) * 85 / 100
}

//! How closely RSS follows `maxmemory`: in a full cache, and after value sizes shift.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::connection::Connection;
use super::{MB, expect_evictions, start_cache};
use crate::compare::{Figure, Measurement, Round, Setup};
use crate::error::Failure;
use crate::process::{peak_rss_bytes, rss_bytes};
use crate::scenarios::workers_label;

const PEAK_SIZES: &[usize] =
    &[8, 100, 500, 1_000, 4_096, 10_000, 70_000, 300_000, 1_048_576, 3_000_000, 10_000_000];
const QUICK_PEAK_SIZES: &[usize] = &[8, 1_000, 70_000, 10_000_000];

const SHIFT_MEGABYTES: u64 = 100;
const SHIFT_SIZES: [usize; 5] = [100, 300, 1_000, 3_000, 10_000];
/// The cache benchmark considers RSS recovered from a change of value sizes once it is at most this
/// multiple of `maxmemory`.
const RECOVERED: f64 = 1.25;

fn peak_maxmemory_megabytes(setup: &Setup) -> u64 {
    setup.pick(192, 64)
}

fn recovery_timeout(setup: &Setup) -> Duration {
    Duration::from_secs(setup.pick(40, 15))
}

pub fn method(setup: &Setup) -> String {
    format!(
        "Peak RSS (VmHWM): with `maxmemory {}mb` and allkeys-lru, the workers write twice that \
         amount, one worker after the other.\n\
         - Size shift: with `maxmemory {SHIFT_MEGABYTES}mb` and allkeys-random, the cache receives \
         {SHIFT_MEGABYTES} MB of each of the value sizes {SHIFT_SIZES:?}, and is then idle. \"inf\" \
         means no recovery within {} s.",
        peak_maxmemory_megabytes(setup),
        recovery_timeout(setup).as_secs(),
    )
}

/// Measures the RSS of a full cache: its peak, and its recovery after value sizes change. Measures
/// only the first program, which is normally Ringfort.
pub fn run(setup: &Setup, round: &mut Round) {
    for &value_bytes in setup.pick(PEAK_SIZES, QUICK_PEAK_SIZES) {
        for workers in [1, 4, 8] {
            let name = format!("{value_bytes}-byte values, {}", workers_label(workers));
            let measurement = peak_megabytes(setup, value_bytes, workers)
                .map(|peak| vec![Figure::cost(format!("{name}, MB"), 1, peak)])
                .map_err(|failure| Failure::Setup(format!("{name}: {failure}")));
            round.record("Peak RSS of a full cache", 0, measurement);
        }
    }
    for workers in [1, 4] {
        round.record("RSS after value sizes shift", 0, shift(setup, workers));
    }
}

/// Returns the peak RSS in MB after writing twice `maxmemory` to a cache. The workers write one
/// after the other, so each frees memory that an idle worker allocated.
fn peak_megabytes(setup: &Setup, value_bytes: usize, workers: usize) -> Result<f64, Failure> {
    let megabytes = peak_maxmemory_megabytes(setup);
    let server = start_cache(setup, &setup.programs[0], workers, megabytes, "allkeys-lru")?;
    let mut connections = Connection::open_all(&server, workers)?;
    write_new_keys(&mut connections, &mut 0, 2 * megabytes, value_bytes)?;
    expect_evictions(&server)?;
    Ok(peak_rss_bytes(server.pid)? as f64 / MB as f64)
}

/// Starts a cache with `workers` workers and fills it with one value size after another. Measures
/// its peak RSS and how long RSS then takes to fall back near `maxmemory`. Random eviction leaves
/// survivors of every earlier size scattered over that size's pages.
fn shift(setup: &Setup, workers: usize) -> Measurement {
    let server =
        start_cache(setup, &setup.programs[0], workers, SHIFT_MEGABYTES, "allkeys-random")?;
    let mut connections = Connection::open_all(&server, workers)?;
    let mut next_key = 0;
    for value_bytes in SHIFT_SIZES {
        write_new_keys(&mut connections, &mut next_key, SHIFT_MEGABYTES, value_bytes)?;
    }
    let start = Instant::now();
    let ratio = |bytes: u64| bytes as f64 / (SHIFT_MEGABYTES * MB) as f64;
    let seconds = loop {
        if ratio(rss_bytes(server.pid)?) <= RECOVERED {
            break start.elapsed().as_secs_f64();
        }
        if start.elapsed() > recovery_timeout(setup) {
            break f64::INFINITY;
        }
        sleep(Duration::from_millis(100));
    };
    expect_evictions(&server)?;
    let (name, peak) = (workers_label(workers), ratio(peak_rss_bytes(server.pid)?));
    Ok(vec![
        Figure::cost(format!("{name}: peak RSS / maxmemory"), 2, peak),
        Figure::cost(format!("{name}: time until RSS ≤ {RECOVERED} × maxmemory, s"), 1, seconds),
    ])
}

/// Writes at least `megabytes` of entries, an equal share over each connection in turn. Keys are
/// numbered from `next_key`, which is advanced past them.
fn write_new_keys(
    connections: &mut [Connection],
    next_key: &mut u64,
    megabytes: u64,
    value_bytes: usize,
) -> Result<(), Failure> {
    const ENTRY_OVERHEAD_MIN: u64 = 32;
    let keys = megabytes * MB / (value_bytes as u64 + ENTRY_OVERHEAD_MIN);
    let share = keys.div_ceil(connections.len() as u64);
    for connection in connections {
        connection.set_all(*next_key..*next_key + share, value_bytes)?;
        *next_key += share;
    }
    Ok(())
}

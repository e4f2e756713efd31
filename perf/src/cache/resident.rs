//! How closely RSS follows `maxmemory`: in a full cache, and after value sizes shift.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::connection::Connection;
use super::{Figure, MB, Plan, expect_evictions};
use crate::error::Failure;
use crate::figures::Measured;
use crate::process::{peak_rss_bytes, rss_bytes};
use crate::server::Program;

pub const PEAK_WORKERS: [usize; 3] = [1, 4, 8];

pub const SHIFT_WORKERS: [usize; 2] = [1, 4];
pub const SHIFT_MEGABYTES: u64 = 100;
pub const SHIFT_SIZES: [usize; 5] = [100, 300, 1_000, 3_000, 10_000];
/// RSS has recovered when it is at most this multiple of `maxmemory`.
pub const RECOVERED: f64 = 1.25;
pub const RECOVERY_SECONDS_GOAL: f64 = 30.0;

pub fn peak_sizes(plan: &Plan) -> &'static [usize] {
    if plan.quick {
        &[8, 1_000, 70_000, 10_000_000]
    } else {
        &[8, 100, 500, 1_000, 4_096, 10_000, 70_000, 300_000, 1_048_576, 3_000_000, 10_000_000]
    }
}

pub fn peak_maxmemory_megabytes(plan: &Plan) -> u64 {
    if plan.quick { 64 } else { 192 }
}

/// How long a recovery is awaited. A quick run does not wait for the whole goal.
pub fn recovery_patience(plan: &Plan) -> Duration {
    Duration::from_secs(if plan.quick { 15 } else { 40 })
}

pub fn run(plan: &Plan, subject: &Program, note: &mut impl FnMut(Measured<Figure>)) {
    for &value_bytes in peak_sizes(plan) {
        for workers in PEAK_WORKERS {
            note(peak(plan, subject, value_bytes, workers).map_err(|failure| {
                Failure::Setup(format!("{value_bytes} bytes, {workers} workers: {failure}"))
            }));
        }
    }
    for workers in SHIFT_WORKERS {
        note(shift(plan, subject, workers));
    }
}

/// The workers write one after the other, so each frees memory that an idle worker allocated.
fn peak(plan: &Plan, subject: &Program, value_bytes: usize, workers: usize) -> Measured<Figure> {
    let megabytes = peak_maxmemory_megabytes(plan);
    let server = plan.start_cache(subject, workers, megabytes, "allkeys-lru")?;
    let mut connections = Connection::open_all(&server, workers)?;
    write_new_keys(&mut connections, &mut 0, 2 * megabytes, value_bytes)?;
    expect_evictions(&server)?;
    let peak = peak_rss_bytes(server.pid)? as f64 / MB as f64;
    Ok(vec![(Figure::PeakMegabytes { value_bytes, workers }, peak)])
}

/// Random eviction leaves survivors of every earlier size scattered over that size's pages.
fn shift(plan: &Plan, subject: &Program, workers: usize) -> Measured<Figure> {
    let server = plan.start_cache(subject, workers, SHIFT_MEGABYTES, "allkeys-random")?;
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
        if start.elapsed() > recovery_patience(plan) {
            break f64::INFINITY;
        }
        sleep(Duration::from_millis(100));
    };
    expect_evictions(&server)?;
    Ok(vec![
        (Figure::ShiftPeak { workers }, ratio(peak_rss_bytes(server.pid)?)),
        (Figure::ShiftRecovery { workers }, seconds),
    ])
}

/// Writes at least `megabytes` of entries, an equal share over each connection in turn.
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

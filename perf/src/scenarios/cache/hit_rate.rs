//! The hit rate of a cache-aside client (GET, then SET after a miss) with Zipf-distributed keys.
//!
//! LRU clocks count seconds, so the request rate changes the hit rate. All servers of a case
//! therefore run at the same time and receive each batch of one paced trace in lockstep: if one of
//! them falls behind the pace, all slow down alike.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::connection::{Connection, Template};
use super::zipf::{self, Zipf};
use super::{MB, expect_evictions, start_cache};
use crate::client::{Reply, ask};
use crate::compare::{Figure, Measurement, Round, Setup};
use crate::error::Failure;
use crate::scenarios::workers_label;
use crate::server::{Program, Server};

const WORKERS: [usize; 2] = [1, 4];

/// The size of the hit rate benchmark's key space, as a multiple of the keys that fit in the cache
/// ([`Case::capacity`]). `WARM_UP` and `MEASURED` count requests in the same unit.
const KEY_SPACE: u64 = 4;
const WARM_UP: u64 = 8;
const MEASURED: u64 = 4;

const SECTION: &str = "Hit rate";
const BATCH: usize = 250;
const REQUESTS_PER_SECOND_MAX: f64 = 200_000.0;
const SEED: u64 = 0x9e37_79b9_7f4a_7c15;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Case {
    megabytes: u64,
    policy: &'static str,
    value_bytes: usize,
}

impl Case {
    /// Roughly how many keys fit under this benchmark case's `maxmemory`. It is the same number for
    /// every server.
    fn capacity(self) -> u64 {
        self.megabytes * MB / (self.value_bytes as u64 + 50)
    }
}

pub fn method() -> String {
    format!(
        "Hit rate: a cache-aside client (GET, then SET after a miss) draws keys from a seeded Zipf \
         distribution with exponent {}. The key space is about {KEY_SPACE} times the cache's \
         capacity in keys, the warm-up {WARM_UP} times, and the measured requests {MEASURED} times. \
         All servers receive the same requests at the same time, over connections on all workers. \
         The worker count applies to Ringfort; a peer's figures appear in both sets of rows.",
        zipf::EXPONENT
    )
}

/// Measures the cache hit rate of Ringfort and of the servers that have "valkey" in their name, or
/// of all servers if none has.
pub fn run(setup: &Setup, round: &mut Round) {
    let is_valkey = |program: &Program| program.name.contains("valkey");
    let has_valkey = setup.programs.iter().any(is_valkey);
    let mut servers = Vec::new();
    for (column, program) in setup.programs.iter().enumerate() {
        if program.is_ringfort {
            servers.extend(WORKERS.map(|workers| (column, workers)));
        } else if is_valkey(program) || !has_valkey {
            servers.push((column, 1));
        }
    }
    for &megabytes in setup.pick(&[20, 100][..], &[20]) {
        for policy in ["allkeys-lru", "allkeys-lfu"] {
            for value_bytes in [100, 1_000] {
                let case = Case { megabytes, policy, value_bytes };
                if let Err(failure) = run_case(setup, round, case, &servers) {
                    round.record(SECTION, 0, Err(Failure::Setup(format!("{case:?}: {failure}"))));
                }
            }
        }
    }
}

/// Measures and records the cache hit rates for one combination of `maxmemory`, eviction policy and
/// value size. `servers` holds each server's report column and worker count.
fn run_case(
    setup: &Setup,
    round: &mut Round,
    case: Case,
    servers: &[(usize, usize)],
) -> Result<(), Failure> {
    let start = |&(column, workers): &(usize, usize)| {
        CacheServer::start(setup, &setup.programs[column], workers, case)
    };
    let mut caches = servers.iter().map(start).collect::<Result<Vec<_>, _>>()?;
    let rate = play(setup, case, &mut caches)?;
    let name = format!("{} MB, {}, {}-byte values", case.megabytes, case.policy, case.value_bytes);
    round.record(
        SECTION,
        0,
        Ok(vec![Figure::context(format!("{name}: GETs per second"), 0, rate)]),
    );
    for (cache, &(column, workers)) in caches.iter().zip(servers) {
        let is_ringfort = setup.programs[column].is_ringfort;
        for row in WORKERS.into_iter().filter(|row| !is_ringfort || *row == workers) {
            round.record(
                SECTION,
                column,
                cache.figures(&format!("{name}, {}", workers_label(row))),
            );
        }
    }
    Ok(())
}

/// Sends the same paced, Zipf-distributed GETs to all `caches`, with a SET after each miss. Counts
/// each cache's GETs and misses after a warm-up. Returns the GETs per second that were achieved.
fn play(setup: &Setup, case: Case, caches: &mut [CacheServer]) -> Result<f64, Failure> {
    let warm_up_batches = (WARM_UP * case.capacity()) as usize / BATCH;
    let batches = warm_up_batches + (MEASURED * case.capacity()) as usize / BATCH;
    let interval = (setup.seconds / batches as f64).max(BATCH as f64 / REQUESTS_PER_SECOND_MAX);

    let mut zipf = Zipf::new(KEY_SPACE * case.capacity(), SEED);
    let (get, set) = (Template::get(), Template::set(case.value_bytes));
    let hit_bytes = format!("${}\r\n\r\n", case.value_bytes).len() + case.value_bytes;
    let (mut gets, mut sets) = (Vec::new(), Vec::new());
    let start = Instant::now();
    for batch in 0..batches {
        if batch == warm_up_batches {
            for cache in caches.iter_mut() {
                expect_evictions(&cache.server)?;
                (cache.gets, cache.misses) = (0, 0);
            }
        }
        let keys: [u64; BATCH] = std::array::from_fn(|_| zipf.draw());
        gets.clear();
        keys.iter().for_each(|key| get.append(*key, &mut gets));
        sleep(Duration::from_secs_f64(interval * batch as f64).saturating_sub(start.elapsed()));

        for cache in caches.iter_mut() {
            cache.connection(batch).send(&gets)?;
        }
        let mut misses = vec![0; caches.len()];
        for (cache, misses) in caches.iter_mut().zip(&mut misses) {
            let connection = cache.connection(batch);
            sets.clear();
            for key in keys {
                if !connection.is_hit(hit_bytes)? {
                    set.append(key, &mut sets);
                    *misses += 1;
                }
            }
            connection.send(&sets)?;
        }
        for (cache, misses) in caches.iter_mut().zip(misses) {
            cache.connection(batch).expect_oks(misses)?;
            cache.gets += BATCH;
            cache.misses += misses;
        }
    }
    Ok((batches * BATCH) as f64 / start.elapsed().as_secs_f64())
}

struct CacheServer {
    connections: Vec<Connection>,
    server: Server,
    gets: usize,
    misses: usize,
}

impl CacheServer {
    fn start(
        setup: &Setup,
        program: &Program,
        workers: usize,
        case: Case,
    ) -> Result<Self, Failure> {
        let server = start_cache(setup, program, workers, case.megabytes, case.policy)?;
        // Connections use memory too, so every server gets the same number.
        let connections = Connection::open_all(&server, 2 * WORKERS[1])?;
        Ok(Self { connections, server, gets: 0, misses: 0 })
    }

    fn connection(&mut self, batch: usize) -> &mut Connection {
        let index = batch % self.connections.len();
        &mut self.connections[index]
    }

    fn figures(&self, name: &str) -> Measurement {
        let Reply::Integer(keys) = ask(&mut self.server.client()?, &["DBSIZE"])? else {
            return Err(Failure::server(&self.server.name, "DBSIZE is not a number"));
        };
        let percent = 100.0 * (self.gets - self.misses) as f64 / self.gets as f64;
        Ok(vec![
            Figure::rate(format!("{name}: hit rate, %"), 2, percent),
            Figure::context(format!("{name}: cached keys"), 0, keys as f64),
        ])
    }
}

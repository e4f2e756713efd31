//! The hit rate of a cache-aside client (GET, then SET after a miss) with Zipf-distributed keys.
//!
//! LRU clocks count seconds, so the request rate changes the hit rate. All servers of a case
//! therefore run at the same time and receive each batch of one paced trace in lockstep: if one of
//! them falls behind the pace, all slow down alike.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::connection::{Connection, Template};
use super::zipf::Zipf;
use super::{Figure, MB, Plan, expect_evictions};
use crate::client::{Reply, ask};
use crate::error::Failure;
use crate::figures::{Measured, OURS};
use crate::server::{Program, Server};

pub const WORKERS: [usize; 2] = [1, 4];

/// The key space, the warm-up and the measured requests, as multiples of [`Case::capacity`].
pub const KEY_SPACE: u64 = 4;
pub const WARM_UP: u64 = 8;
pub const MEASURED: u64 = 4;

const BATCH: usize = 250;
const REQUESTS_PER_SECOND_MAX: f64 = 200_000.0;
const SEED: u64 = 0x9e37_79b9_7f4a_7c15;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Case {
    pub megabytes: u64,
    pub policy: &'static str,
    pub value_bytes: usize,
}

impl Case {
    /// Roughly how many keys fit. It is the same number for every server.
    fn capacity(self) -> u64 {
        self.megabytes * MB / (self.value_bytes as u64 + 50)
    }
}

pub fn cases(plan: &Plan) -> Vec<Case> {
    let limits: &[u64] = if plan.quick { &[20] } else { &[20, 100] };
    let mut cases = Vec::new();
    for &megabytes in limits {
        for policy in ["allkeys-lru", "allkeys-lfu"] {
            cases.extend([100, 1_000].map(|value_bytes| Case { megabytes, policy, value_bytes }));
        }
    }
    cases
}

/// Compares with the peers that have "valkey" in their name, or with all if there is none.
pub fn run(plan: &Plan, programs: &[&Program], note: &mut impl FnMut(usize, Measured<Figure>)) {
    let is_valkey = |peer: &usize| programs[*peer].name.contains("valkey");
    let mut peers: Vec<usize> = (1..programs.len()).collect();
    if peers.iter().any(is_valkey) {
        peers.retain(is_valkey);
    }
    let ours = WORKERS.map(|workers| (OURS, workers));
    let entrants: Vec<_> = ours.into_iter().chain(peers.iter().map(|peer| (*peer, 1))).collect();
    for case in cases(plan) {
        let caches = entrants
            .iter()
            .map(|&(program, workers)| Cache::start(plan, programs[program], workers, case))
            .collect::<Result<Vec<_>, _>>();
        match caches.and_then(|mut caches| Ok((play(plan, case, &mut caches)?, caches))) {
            Ok((rate, caches)) => {
                note(OURS, Ok(vec![(Figure::RequestRate(case), rate)]));
                for (cache, (program, _)) in caches.iter().zip(&entrants) {
                    note(*program, cache.figures(case));
                }
            }
            Err(failure) => note(OURS, Err(Failure::Setup(format!("{case:?}: {failure}")))),
        }
    }
}

/// Plays the case's trace, and returns the requests per second that were achieved.
fn play(plan: &Plan, case: Case, caches: &mut [Cache]) -> Result<f64, Failure> {
    let warm_up_batches = (WARM_UP * case.capacity()) as usize / BATCH;
    let batches = warm_up_batches + (MEASURED * case.capacity()) as usize / BATCH;
    // A case lasts long enough for the cache's contents to span several ticks of an LRU clock.
    let seconds_min = if plan.quick { 8.0 } else { 15.0 };
    let interval = (seconds_min / batches as f64).max(BATCH as f64 / REQUESTS_PER_SECOND_MAX);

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

struct Cache {
    connections: Vec<Connection>,
    server: Server,
    workers: usize,
    gets: usize,
    misses: usize,
}

impl Cache {
    fn start(plan: &Plan, program: &Program, workers: usize, case: Case) -> Result<Cache, Failure> {
        let server = plan.start_cache(program, workers, case.megabytes, case.policy)?;
        // Connections use memory too, so every server gets the same number.
        let connections = Connection::open_all(&server, 2 * WORKERS[1])?;
        Ok(Cache { connections, server, workers, gets: 0, misses: 0 })
    }

    fn connection(&mut self, batch: usize) -> &mut Connection {
        let index = batch % self.connections.len();
        &mut self.connections[index]
    }

    fn figures(&self, case: Case) -> Measured<Figure> {
        let Reply::Integer(keys) = ask(&mut self.server.client()?, &["DBSIZE"])? else {
            return Err(Failure::server(&self.server.name, "DBSIZE is not a number"));
        };
        let percent = 100.0 * (self.gets - self.misses) as f64 / self.gets as f64;
        let workers = self.workers;
        Ok(vec![
            (Figure::HitRate { case, workers }, percent),
            (Figure::CachedKeys { case, workers }, keys as f64),
        ])
    }
}

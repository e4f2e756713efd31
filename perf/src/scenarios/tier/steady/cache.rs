//! A full cache under paced traffic: how many GETs read the disk, and how much the tier writes.

use std::thread;
use std::time::{Duration, Instant};

use super::ideal_lru::{Access, IdealLru, ReplayCounts};
use super::nodes::{BACKENDS, TierCounters, key_count, start_node, tier_options};
use super::traffic::{GETS_PER_BATCH, NEW_KEYS_PER_BATCH, Traffic, VALUE_BYTES};
use crate::background::BackgroundTask;
use crate::client::Client;
use crate::compare::{Figure, Round, Setup};
use crate::error::Failure;
use crate::scenarios::cache::zipf;
use crate::scenarios::tier::RINGFORT_COLUMN;
use crate::server::Server;

const READS_SECTION: &str = "Steady state: GETs that read the disk";
const WRITES_SECTION: &str = "Steady state: disk writes of a full cache";

const POINTS_ABOVE_IDEAL_GOAL: f64 = 3.0;
const WRITE_FACTOR_GOAL: f64 = 2.5;

const POLICIES: [&str; 2] = ["allkeys-lru", "allkeys-lfu"];

const MEMORY_MIB: u64 = 16;
const TIER_MIB: u64 = 128;
/// This gives segments of 1 MiB. With the default, so small a tier would have only 32 segments, and
/// the collector would have less choice than in a tier of a usual size.
const MAX_VALUE_SIZE: &str = "256kb";

/// The values of this many keys have the tier's size, which is slightly more than the cache holds.
const RANKS: u64 = (TIER_MIB << 20) / VALUE_BYTES as u64;

/// Access clocks count seconds, so a node cannot order values that all arrived within a few. At
/// this pace, the memory's contents turn over in more than 10 s.
const BATCHES_PER_SECOND: u32 = 10;

/// A node that throttles writes to a full tier must not make the run arbitrarily long. The report
/// shows how much it has written by the start of the measurement.
const AGING_MAX: Duration = Duration::from_secs(30);
const AGING_BATCHES_PER_CHECK: usize = 20;

pub const FIGURES_METHOD: &str = "Only GETs of keys that exist count, the same ones for the node and \
    for the ideal LRU. The node's disk reads are `tier_reads` minus `tier_collected_segments`. The \
    ideal LRU replays the node's trace with room for as many values as the node has in memory: \
    DBSIZE minus `tier_keys`, averaged over the measurement. The turnover is the time in which that \
    many values enter the ideal LRU. The write factor is the growth of `tier_written_bytes` divided \
    by the bytes of the values that the client has set.";

pub fn traffic_method(duration: Duration) -> String {
    format!(
        "The full cache has {MEMORY_MIB} MiB of memory, a tier of {TIER_MIB} MiB, and values of \
         {VALUE_BYTES} bytes. A client draws GETs from a Zipf distribution with exponent {} over \
         {RANKS} keys, and sets a key after a miss. For every {GETS_PER_BATCH} GETs it sets \
         {NEW_KEYS_PER_BATCH} new keys, each of which takes over a random rank. After the fill, this \
         runs at full speed until the tier has written twice its size, or for {} s. It then runs for \
         {} s at up to {} GETs per second, of which the last two thirds count. All cases run at the \
         same time, and only in the first round.",
        zipf::EXPONENT,
        AGING_MAX.as_secs(),
        duration.as_secs(),
        GETS_PER_BATCH * u64::from(BATCHES_PER_SECOND),
    )
}

/// Measures all cases at once. Their traffic is paced, so they leave each other enough CPU time.
pub fn run(setup: &Setup, round: &mut Round, duration: Duration) {
    let mut tasks = Vec::new();
    for backend in BACKENDS {
        for policy in POLICIES {
            let server = start_cache(setup, backend, policy);
            let task = BackgroundTask::start(move |_| measure(&server?, duration));
            tasks.push((format!("{backend}, {policy}"), task));
        }
    }
    for (case, task) in tasks {
        match task.finish() {
            Ok(outcome) => {
                round.record(READS_SECTION, RINGFORT_COLUMN, Ok(outcome.read_figures(&case)));
                round.record(WRITES_SECTION, RINGFORT_COLUMN, Ok(outcome.write_figures(&case)));
            }
            Err(failure) => {
                let failure = Failure::Setup(format!("{case}: {failure}"));
                round.record(READS_SECTION, RINGFORT_COLUMN, Err(failure));
            }
        }
    }
}

fn start_cache(setup: &Setup, backend: &str, policy: &str) -> Result<Server, Failure> {
    let tier = tier_options(MEMORY_MIB, TIER_MIB);
    let options =
        format!("{tier} --tier-max-value-size {MAX_VALUE_SIZE} --maxmemory-policy {policy}");
    start_node(setup, backend, &options)
}

fn measure(server: &Server, duration: Duration) -> Result<Outcome, Failure> {
    let mut traffic = Traffic::start_filled(server, RANKS)?;
    let mut client = server.client()?;

    let mut warm_up = age_segments(&mut traffic, &mut client)?;
    let warm_up_seconds = duration.as_secs() / 3;
    warm_up.extend(play_paced(&mut traffic, &mut client, warm_up_seconds)?.trace);

    let before = TierCounters::read(&mut client)?;
    let measured = play_paced(&mut traffic, &mut client, duration.as_secs() - warm_up_seconds)?;
    let after = TierCounters::read(&mut client)?;
    if after.evicted_keys == before.evicted_keys {
        return Err(Failure::server(&server.name, "the cache was not full: it evicted no key"));
    }

    let mut lru = IdealLru::new(measured.values_in_memory as usize);
    lru.replay(&warm_up);
    Ok(Outcome {
        ideal: lru.replay(&measured.trace),
        values_in_memory: measured.values_in_memory,
        seconds: measured.seconds,
        before,
        after,
    })
}

/// Sends traffic at full speed until the tier has written twice its size, and returns the trace.
///
/// The fill leaves segments without dead records. At the measured pace, it would take minutes until
/// the collector has replaced them.
fn age_segments(traffic: &mut Traffic, client: &mut Client) -> Result<Vec<Access>, Failure> {
    let written_bytes_goal = TierCounters::read(client)?.written_bytes + 2 * (TIER_MIB << 20);
    let mut trace = Vec::new();
    let began = Instant::now();
    while began.elapsed() < AGING_MAX {
        for _ in 0..AGING_BATCHES_PER_CHECK {
            traffic.send_batch(&mut trace)?;
        }
        if TierCounters::read(client)?.written_bytes >= written_bytes_goal {
            break;
        }
    }
    Ok(trace)
}

struct PacedRun {
    trace: Vec<Access>,
    /// The mean of one sample per second.
    values_in_memory: u64,
    seconds: f64,
}

fn play_paced(
    traffic: &mut Traffic,
    client: &mut Client,
    seconds: u64,
) -> Result<PacedRun, Failure> {
    let interval = Duration::from_secs(1) / BATCHES_PER_SECOND;
    let mut trace = Vec::new();
    let mut values_in_memory_sum = 0;
    let began = Instant::now();
    for _ in 0..seconds {
        for _ in 0..BATCHES_PER_SECOND {
            // A late batch delays the others, because catching up would exceed the pace.
            let batch_began = Instant::now();
            traffic.send_batch(&mut trace)?;
            thread::sleep(interval.saturating_sub(batch_began.elapsed()));
        }
        let cold_keys = TierCounters::read(client)?.cold_keys;
        values_in_memory_sum += key_count(client)?.saturating_sub(cold_keys);
    }
    Ok(PacedRun {
        trace,
        values_in_memory: values_in_memory_sum / seconds,
        seconds: began.elapsed().as_secs_f64(),
    })
}

/// What one node and its ideal LRU did during the measurement.
struct Outcome {
    before: TierCounters,
    after: TierCounters,
    ideal: ReplayCounts,
    values_in_memory: u64,
    seconds: f64,
}

impl Outcome {
    fn read_figures(&self, case: &str) -> Vec<Figure> {
        let gets = self.ideal.gets as f64;
        let disk_reads = self.after.value_reads.saturating_sub(self.before.value_reads);
        let node_percent = 100.0 * disk_reads as f64 / gets;
        let ideal_percent = 100.0 * self.ideal.disk_reads as f64 / gets;
        let values = self.values_in_memory as f64;
        let turnover_seconds = self.seconds * values / self.ideal.insertions as f64;
        let goal = format!("points above the ideal LRU (goal: at most {POINTS_ABOVE_IDEAL_GOAL})");
        vec![
            Figure::cost(format!("{case}: {goal}"), 1, node_percent - ideal_percent),
            Figure::cost(format!("{case}: the node, %"), 1, node_percent),
            Figure::context(format!("{case}: the ideal LRU, %"), 1, ideal_percent),
            Figure::context(format!("{case}: GETs of keys that exist"), 0, gets),
            Figure::context(format!("{case}: values in memory"), 0, values),
            Figure::context(format!("{case}: turnover of the memory, s"), 1, turnover_seconds),
        ]
    }

    fn write_figures(&self, case: &str) -> Vec<Figure> {
        let set_bytes = self.ideal.sets as f64 * VALUE_BYTES as f64;
        let written_bytes = (self.after.written_bytes - self.before.written_bytes) as f64;
        let segments = (self.after.collected_segments - self.before.collected_segments) as f64;
        let live_percent = 100.0 * self.after.live_bytes as f64 / (TIER_MIB << 20) as f64;
        let earlier_sizes = self.before.written_bytes as f64 / (TIER_MIB << 20) as f64;
        let goal = format!("write factor (goal: at most {WRITE_FACTOR_GOAL})");
        vec![
            Figure::cost(format!("{case}: {goal}"), 2, written_bytes / set_bytes),
            Figure::context(format!("{case}: values set, MB"), 1, set_bytes / 1e6),
            Figure::context(format!("{case}: segments collected"), 0, segments),
            Figure::context(format!("{case}: live share of the tier, %"), 1, live_percent),
            Figure::context(format!("{case}: earlier writes / tier size"), 1, earlier_sizes),
        ]
    }
}

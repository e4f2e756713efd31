//! One worker's counters, and their recent rates.

use crate::stats::acl_log::Denied;

/// One worker's counters for INFO.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServerStats {
    pub commands: u64,
    pub connections_received: u64,
    pub connections_rejected: u64,
    /// The number of clients that have moved to this worker from another.
    pub connections_moved: u64,
    pub input_bytes: u64,
    pub output_bytes: u64,
    pub iterations: u64,
    /// The number of times the worker went to sleep.
    pub sleeps: u64,
    /// The number of times the worker busy-polled for work before sleeping. `spins_fruitful` counts
    /// the spins that found work, and `spin_us` is the total time of all spins.
    pub spins: u64,
    pub spins_fruitful: u64,
    pub spin_us: u64,
    pub output_limit_disconnections: u64,
    pub query_limit_disconnections: u64,
    pub evicted_clients: u64,
    /// The number of ACL denials of each kind, indexed by [`Denied`].
    pub denied: [u64; Denied::FIELDS.len()],
    /// The CPU time of the worker's thread excluding spins, in microseconds. Updated periodically.
    pub busy_us: u64,
}

/// A worker's per-second rates of commands, network bytes, event loop iterations and busy time.
/// They are sampled every 100 ms and averaged over 16 samples, as in Redis.
#[derive(Debug, Default)]
pub struct Meter {
    samples: [[f64; METERS]; 16],
    at: usize,
    last: [u64; METERS],
    last_us: u64,
    /// The thread's total CPU time at the last sample, and the part of it that was spent spinning.
    cpu_us: u64,
    spin_us: u64,
}

/// The number of metered values: commands, input bytes, output bytes, event loop iterations and
/// busy microseconds.
pub const METERS: usize = 5;

impl Meter {
    /// Samples `stats`, after updating its busy time from the thread's total CPU time, `cpu_us`.
    pub(crate) fn sample(&mut self, now_us: u64, cpu_us: u64, stats: &mut ServerStats) {
        let spun_us = stats.spin_us.saturating_sub(self.spin_us);
        stats.busy_us += cpu_us.saturating_sub(self.cpu_us).saturating_sub(spun_us);
        self.cpu_us = cpu_us;
        self.spin_us = stats.spin_us;
        let ServerStats { commands, input_bytes, output_bytes, iterations, busy_us, .. } = *stats;
        let totals = [commands, input_bytes, output_bytes, iterations, busy_us];
        if self.last_us > 0 && now_us > self.last_us {
            let seconds = (now_us - self.last_us) as f64 / 1e6;
            for (meter, (total, last)) in totals.iter().zip(self.last).enumerate() {
                self.samples[self.at][meter] = (total.saturating_sub(last)) as f64 / seconds;
            }
            self.at = (self.at + 1) % self.samples.len();
        }
        self.last = totals;
        self.last_us = now_us;
    }

    /// Returns the recent per-second rates of commands, input bytes, output bytes, event loop
    /// iterations and busy microseconds.
    pub fn rates(&self) -> [f64; METERS] {
        let samples = &self.samples;
        std::array::from_fn(|meter| {
            samples.iter().map(|sample| sample[meter]).sum::<f64>() / samples.len() as f64
        })
    }
}

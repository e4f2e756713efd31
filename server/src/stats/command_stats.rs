//! Statistics per command and per error code, for INFO commandstats, errorstats and latencystats,
//! and LATENCY HISTOGRAM.
//!
//! Each worker has its own [`CommandStats`]. They are added up to [`CommandTotals`] on request.

use std::collections::BTreeMap;

use ringfort_commands::table::{Spec, rows};

/// The number of buckets per power of two of nanoseconds in a command's latency histogram. With
/// four, a percentile is at most 25% off.
const STEPS: usize = 4;
const BUCKETS: usize = 40 * STEPS;

#[derive(Clone, Debug, Default)]
pub struct CommandCounter {
    pub calls: u64,
    pub ns: u64,
    pub rejected: u64,
    pub failed: u64,
    /// The command's latency histogram: its call counts by duration. Empty until the first call
    /// with latency tracking on.
    pub histogram: Vec<u64>,
}

/// Scripts can invent error codes, and a counter for each could exhaust memory. Beyond this many
/// codes, only [`SERVER_ERROR_CODES`] get a new counter.
const ERROR_CODES_MAX: usize = 128;

/// The counter for the errors whose code has none of its own. The name is Valkey's.
const OVERFLOW_CODE: &str = "ERRORSTATS_OVERFLOW";

/// The codes of the server's own errors, separated by spaces. Monitoring relies on their counters.
const SERVER_ERROR_CODES: &str = "ASK BUSY BUSYGROUP BUSYKEY CLUSTERDOWN CROSSSLOT ERR EXECABORT \
    INVALIDOBJ IOERR LOADING MASTERDOWN MISCONF MOVED NOAUTH NOGROUP NOMASTERLINK NOPERM NOPROTO \
    NOREPLICAS NOSCRIPT NOTBUSY OOM READONLY REDIRECT TRYAGAIN UNBLOCKED UNKILLABLE WRONGPASS \
    WRONGTYPE";

/// One worker's command and error counters.
#[derive(Debug)]
pub struct CommandStats {
    /// Indexed by [`Spec::id`].
    commands: Vec<CommandCounter>,
    errors: BTreeMap<Box<str>, u64>,
    pub error_replies: u64,
    pub track_latency: bool,
}

/// The sum of the counters of one or more workers. To stay small, it
/// omits unused commands, and a request passes a single one from worker to worker.
#[derive(Clone, Debug, Default)]
pub struct CommandTotals {
    /// By [`Spec::id`].
    commands: BTreeMap<usize, CommandCounter>,
    pub errors: BTreeMap<Box<str>, u64>,
}

impl Default for CommandStats {
    fn default() -> Self {
        CommandStats {
            commands: vec![CommandCounter::default(); rows::COUNT],
            errors: BTreeMap::new(),
            error_replies: 0,
            track_latency: true,
        }
    }
}

impl CommandStats {
    /// Records a call of the command `spec` that took `ns` nanoseconds in its counters and latency
    /// histogram.
    #[inline]
    pub fn ran(&mut self, spec: &Spec, ns: u64, failed: bool) {
        let counter = &mut self.commands[spec.id()];
        counter.calls += 1;
        counter.ns += ns;
        if failed {
            counter.failed += 1;
        }
        if self.track_latency {
            let bucket = bucket_of(ns);
            match counter.histogram.get_mut(bucket) {
                Some(calls) => *calls += 1,
                None => counter.count_beyond_histogram(bucket),
            }
        }
    }

    /// Records a command that was rejected before it ran.
    pub fn rejected(&mut self, spec: &Spec) {
        self.commands[spec.id()].rejected += 1;
    }

    /// Records an error reply under its code, the first word of `text`.
    #[cold]
    pub fn error(&mut self, text: &[u8]) {
        self.error_replies += 1;
        let code = text.split(|byte| *byte == b' ').next().unwrap_or_default();
        let code = String::from_utf8_lossy(code);
        if let Some(count) = self.errors.get_mut(&*code) {
            *count += 1;
        } else if self.errors.len() < ERROR_CODES_MAX
            || SERVER_ERROR_CODES.split(' ').any(|known| known == &*code)
        {
            self.errors.insert(code.into(), 1);
        } else {
            *self.errors.entry(OVERFLOW_CODE.into()).or_default() += 1;
        }
    }

    /// Returns the total duration of all commands, in nanoseconds.
    pub fn commands_ns(&self) -> u64 {
        self.commands.iter().map(|counter| counter.ns).sum()
    }

    /// Returns the number of error replies by their code.
    pub fn errors(&self) -> &BTreeMap<Box<str>, u64> {
        &self.errors
    }
}

impl CommandTotals {
    /// Adds the counters of the commands that one worker has called or rejected.
    pub fn add_commands(&mut self, stats: &CommandStats) {
        for (id, counter) in stats.commands.iter().enumerate() {
            if counter.calls + counter.rejected > 0 {
                self.commands.entry(id).or_default().add(counter);
            }
        }
    }

    /// Adds numbers of error replies by their code.
    pub fn add_errors(&mut self, errors: &BTreeMap<Box<str>, u64>) {
        for (code, count) in errors {
            *self.errors.entry(code.clone()).or_default() += count;
        }
    }

    /// Returns each command that has been called or rejected, in the order of the command table.
    pub fn commands(&self) -> impl Iterator<Item = (&'static Spec, &CommandCounter)> {
        self.commands.iter().map(|(id, counter)| (&rows::ALL[*id], counter))
    }

    /// Returns `None` if the command has been neither called nor rejected.
    pub fn command(&self, spec: &Spec) -> Option<&CommandCounter> {
        self.commands.get(&spec.id())
    }
}

impl CommandCounter {
    fn add(&mut self, other: &CommandCounter) {
        self.calls += other.calls;
        self.ns += other.ns;
        self.rejected += other.rejected;
        self.failed += other.failed;
        self.histogram.resize(self.histogram.len().max(other.histogram.len()), 0);
        for (calls, other_calls) in self.histogram.iter_mut().zip(&other.histogram) {
            *calls += other_calls;
        }
    }

    /// Counts the first call, or one that has taken longer than the last bucket covers.
    #[cold]
    fn count_beyond_histogram(&mut self, bucket: usize) {
        self.histogram.resize(BUCKETS, 0);
        self.histogram[bucket.min(BUCKETS - 1)] += 1;
    }

    /// Returns the command's latency at percentile `percent`, in nanoseconds, rounded up to the end
    /// of its histogram bucket. 0 if there were no calls.
    pub fn percentile_ns(&self, percent: f64) -> u64 {
        let calls: u64 = self.histogram.iter().sum();
        let wanted = (calls as f64 * percent / 100.0).ceil() as u64;
        let mut seen = 0;
        for (bucket, count) in self.histogram.iter().enumerate() {
            seen += count;
            if *count > 0 && seen >= wanted {
                return bucket_end_ns(bucket);
            }
        }
        0
    }

    /// Returns the cumulative histogram for LATENCY HISTOGRAM: pairs of a power of two in
    /// microseconds and the number of calls that took at most that long. Empty buckets are omitted.
    pub fn histogram_us(&self) -> Vec<(u64, u64)> {
        let mut result: Vec<(u64, u64)> = Vec::new();
        let mut seen = 0;
        for (bucket, count) in self.histogram.iter().enumerate().filter(|(_, count)| **count > 0) {
            seen += count;
            let us = (bucket_end_ns(bucket).div_ceil(1000)).max(1).next_power_of_two();
            match result.last_mut() {
                Some((last_us, calls)) if *last_us == us => *calls = seen,
                _ => result.push((us, seen)),
            }
        }
        result
    }
}

#[inline]
fn bucket_of(ns: u64) -> usize {
    let ns = ns.max(STEPS as u64);
    let power = ns.ilog2() as usize;
    let step = (ns >> (power - 2)) as usize & (STEPS - 1);
    (power - 2) * STEPS + step
}

/// Returns the upper bound, in nanoseconds, of a bucket of the command latency histogram.
fn bucket_end_ns(bucket: usize) -> u64 {
    let power = bucket / STEPS + 2;
    let step = bucket % STEPS;
    ((STEPS + step + 1) as u64) << (power - 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_end_is_at_most_a_quarter_above_the_duration() {
        for ns in (4..100_000).step_by(7) {
            let end = bucket_end_ns(bucket_of(ns));
            assert!(ns <= end && end <= ns + ns / 4 + 2, "{ns} ends at {end}");
        }
    }

    #[test]
    fn percentiles_come_from_the_merged_counts() {
        let spec = ringfort_commands::table::lookup(b"get").unwrap();
        let mut a = CommandStats::default();
        let mut b = CommandStats::default();
        for _ in 0..99 {
            a.ran(spec, 1000, false);
        }
        b.ran(spec, 1_000_000, true);
        let mut totals = CommandTotals::default();
        totals.add_commands(&a);
        totals.add_commands(&b);
        let counter = totals.command(spec).unwrap();
        assert_eq!((counter.calls, counter.failed), (100, 1));
        assert!((1000..1300).contains(&counter.percentile_ns(50.0)));
        assert!((1_000_000..1_300_000).contains(&counter.percentile_ns(100.0)));
        assert_eq!(counter.histogram_us().last().unwrap().1, 100);
    }

    #[test]
    fn totals_have_only_the_used_commands() {
        let [get, set] =
            [b"get", b"set"].map(|name| ringfort_commands::table::lookup(name).unwrap());
        let mut stats = CommandStats::default();
        stats.ran(get, 1000, false);
        stats.rejected(set);
        let mut totals = CommandTotals::default();
        totals.add_commands(&stats);
        let mut names: Vec<&str> = totals.commands().map(|(spec, _)| spec.name).collect();
        names.sort_unstable();
        assert_eq!(names, ["get", "set"]);
    }

    #[test]
    fn the_last_bucket_counts_all_longer_calls() {
        let spec = ringfort_commands::table::lookup(b"get").unwrap();
        let mut stats = CommandStats::default();
        for ns in [1000, 1 << 50, 1 << 60] {
            stats.ran(spec, ns, false);
        }
        let histogram = &stats.commands[spec.id()].histogram;
        assert_eq!((histogram[bucket_of(1000)], histogram[BUCKETS - 1]), (1, 2));
    }

    #[test]
    fn errors_are_counted_by_code_and_bounded() {
        let mut stats = CommandStats::default();
        stats.error(b"WRONGTYPE Operation");
        for code in 0..1000 {
            stats.error(format!("E{code} x").as_bytes());
        }
        assert_eq!(stats.errors["WRONGTYPE"], 1);
        assert_eq!(stats.errors.len(), ERROR_CODES_MAX + 1);
        assert_eq!(stats.error_replies, 1001);
    }

    /// Regression: once scripts have used up the error codes, the server's own errors must still be
    /// counted under their code, and the others as overflow.
    #[test]
    fn errors_beyond_the_limit_are_still_counted() {
        let mut stats = CommandStats::default();
        for code in 0..ERROR_CODES_MAX + 5 {
            stats.error(format!("E{code} x").as_bytes());
        }
        stats.error(b"OOM command not allowed");
        stats.error(b"E0 x");
        assert_eq!(stats.errors["OOM"], 1);
        assert_eq!(stats.errors["E0"], 2);
        assert_eq!(stats.errors[OVERFLOW_CODE], 5);
    }
}

//! Bounds an index's queue by the time that applying it takes.
//!
//! A query waits for the batch in progress and for the queue. Their time per byte depends on the
//! schema, the documents and the machine's load, so it is measured.

/// How full the queue is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Backlog {
    /// A query applies it on its own worker. No thread is worth waking for it.
    Small,
    Medium,
    /// A scan waits.
    Large,
    /// Clients that write the index's keys wait.
    Full,
}

/// English text of this size takes about a worker's time slice.
pub const SMALL_WORK_MAX: usize = 6 << 10;

/// The estimated times at which the two highest levels begin. Two full batches leave a query more
/// than half of 100 ms for the errors of the estimate.
const LARGE_NS: usize = 8_000_000;
const FULL_NS: usize = 20_000_000;

/// The lower bound limits the queue's memory, and the wait when documents become more costly. The
/// upper one limits the effect of a thread that has been suspended.
const BYTE_NS_MIN: usize = 25;
const BYTE_NS_MAX: usize = 20_000;

/// The time that an index takes for a byte.
pub struct Pace {
    byte_ns: usize,
}

impl Default for Pace {
    /// That of English text on a slow machine.
    fn default() -> Pace {
        Pace { byte_ns: 400 }
    }
}

impl Pace {
    /// Returns the level of a queue with this much [work](super::batch::Batch::work).
    pub fn backlog(&self, work: usize) -> Backlog {
        match work.saturating_mul(self.byte_ns) {
            _ if work <= SMALL_WORK_MAX => Backlog::Small,
            FULL_NS.. => Backlog::Full,
            LARGE_NS.. => Backlog::Large,
            _ => Backlog::Medium,
        }
    }

    /// Learns from a batch. The estimate rises at once, and falls in steps.
    pub fn record(&mut self, work: usize, elapsed_us: u64) {
        if work > SMALL_WORK_MAX {
            let measured_ns = elapsed_us as usize * 1000 / work;
            let averaged_ns = (self.byte_ns + measured_ns) / 2;
            self.byte_ns = measured_ns.max(averaged_ns).clamp(BYTE_NS_MIN, BYTE_NS_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_takes_the_same_time_at_any_pace() {
        let mut pace = Pace::default();
        for byte_ns in [50, 2000, 100] {
            for _ in 0..20 {
                pace.record(1_000_000, byte_ns * 1000);
            }
            let work_in_ms = |ms: u64| (ms * 1_000_000 / byte_ns) as usize;
            assert_eq!(pace.backlog(work_in_ms(21)), Backlog::Full, "at {byte_ns} ns");
            assert_eq!(pace.backlog(work_in_ms(19)), Backlog::Large, "at {byte_ns} ns");
        }
    }
}

//! Limits the reads that end in one event loop iteration.
//!
//! Each one resumes a command, whose client soon sends the next. Without a limit, those clients
//! form one large batch, and a command that needs no disk waits for all of it.

/// The limit after a short iteration. A lower one costs throughput, because fewer replies and reads
/// share a system call.
const READS_MIN: u64 = 4;

/// The limit rises by one for each such period since the previous iteration began, so that long
/// iterations do not starve cold reads. Sleep counts too. Cold commands that take longer than this,
/// such as those on values of 64 KB, are not limited.
const US_PER_READ: u64 = 100;

#[derive(Default)]
pub(super) struct ReadPace {
    last_iteration_us: u64,
}

impl ReadPace {
    /// Returns the limit for the iteration that began at `now_us`.
    pub(super) fn reads_to_end(&mut self, now_us: u64) -> u64 {
        let elapsed_us = now_us.saturating_sub(self.last_iteration_us);
        self.last_iteration_us = now_us;
        READS_MIN + elapsed_us / US_PER_READ
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the limit that a worker settles on, if completed reads are always waiting.
    fn steady_limit(other_work_us: u64, cold_command_us: u64) -> u64 {
        let mut pace = ReadPace::default();
        let mut now_us = 1_000_000;
        let mut limit = 0;
        for _ in 0..100 {
            limit = pace.reads_to_end(now_us);
            now_us += other_work_us + limit * cold_command_us;
        }
        limit
    }

    #[test]
    fn a_large_batch_shrinks_to_a_few_reads() {
        assert_eq!(steady_limit(0, 40), 6);
    }

    #[test]
    fn cold_commands_keep_a_fraction_of_long_iterations() {
        for other_work_us in [1000, 100_000] {
            let cold_us = steady_limit(other_work_us, 40) * 40;
            assert!(cold_us > other_work_us / 2, "{cold_us} µs beside {other_work_us}");
        }
    }
}

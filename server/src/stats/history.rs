//! The last hour's load, so that the dashboard does not start empty.

const PERIOD_MS: u64 = 30_000;
const PERIODS: usize = 120;

/// Counters of one worker, or their growth in one period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub commands: u64,
    /// The time that the commands have run or waited.
    pub command_ns: u64,
    pub evicted_keys: u64,
    pub errors: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Period {
    /// Periods are numbered from the start of the process.
    number: u64,
    pub counts: Counts,
    pub peak_memory_bytes: u64,
}

/// The periods of all workers, in a ring of fixed size.
#[derive(Debug)]
pub struct History {
    started_ms: u64,
    periods: [Period; PERIODS],
}

impl History {
    pub fn new(now_ms: u64) -> History {
        History { started_ms: now_ms, periods: [Period::default(); PERIODS] }
    }

    /// Adds the growth of a worker's counters. One that CONFIG RESETSTAT has lowered adds nothing.
    pub fn add(&mut self, now_ms: u64, before: Counts, after: Counts, memory_bytes: u64) {
        let number = now_ms.saturating_sub(self.started_ms) / PERIOD_MS;
        let period = &mut self.periods[number as usize % PERIODS];
        if period.number != number {
            *period = Period { number, ..Period::default() };
        }
        period.counts.commands += after.commands.saturating_sub(before.commands);
        period.counts.command_ns += after.command_ns.saturating_sub(before.command_ns);
        period.counts.evicted_keys += after.evicted_keys.saturating_sub(before.evicted_keys);
        period.counts.errors += after.errors.saturating_sub(before.errors);
        period.peak_memory_bytes = period.peak_memory_bytes.max(memory_bytes);
    }

    /// Returns the periods, oldest first, each with its length so far in milliseconds.
    pub fn periods(&self, now_ms: u64) -> Vec<(Period, u64)> {
        let age_ms = now_ms.saturating_sub(self.started_ms);
        let last = age_ms / PERIOD_MS;
        let describe = |number: u64| {
            let stored = self.periods[number as usize % PERIODS];
            // A frozen process skips periods.
            let period = if stored.number == number { stored } else { Period::default() };
            (period, PERIOD_MS.min(age_ms - number * PERIOD_MS))
        };
        (last.saturating_sub(PERIODS as u64 - 1)..=last).map(describe).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add_commands(history: &mut History, now_ms: u64, commands: u64) {
        history.add(now_ms, Counts::default(), Counts { commands, ..Counts::default() }, 0);
    }

    fn commands(history: &History, now_ms: u64) -> Vec<u64> {
        history.periods(now_ms).iter().map(|(period, _)| period.counts.commands).collect()
    }

    #[test]
    fn the_history_has_one_hour_with_its_gaps() {
        let mut history = History::new(1000);
        add_commands(&mut history, 1000, 1);
        add_commands(&mut history, 30_999, 2);
        add_commands(&mut history, 61_000, 4);
        assert_eq!(commands(&history, 62_000), [3, 0, 4]);
        assert_eq!(history.periods(62_000)[2].1, 1000);
        let later_ms = 1000 + 121 * PERIOD_MS;
        add_commands(&mut history, later_ms, 8);
        assert_eq!(commands(&history, later_ms), [&[4][..], &[0; 118], &[8]].concat());
    }
}

//! Counts the recent failure reports about one node.
//!
//! It stores one bit per voter and time period, to stay compact: if a cluster of a thousand
//! primaries loses a third of them, every node has to keep a third of a million reports.

/// The set of voters that report a node as failing. A report expires one to two periods of
/// `period_ms` after it was last received.
#[derive(Clone, Debug, Default)]
pub(super) struct FailureReports {
    /// A bit for each voter that has reported in the current period, which began at `since_ms`.
    now: Vec<u64>,
    /// The same for the previous period.
    before: Vec<u64>,
    since_ms: u64,
}

impl FailureReports {
    pub(super) fn insert(&mut self, voter: u16, now_ms: u64, period_ms: u64) {
        self.age(now_ms, period_ms);
        let at = usize::from(voter / 64);
        if self.now.len() <= at {
            self.now.resize(at + 1, 0);
        }
        self.now[at] |= 1 << (voter % 64);
    }

    pub(super) fn remove(&mut self, voter: u16) {
        for words in [&mut self.now, &mut self.before] {
            if let Some(word) = words.get_mut(usize::from(voter / 64)) {
                *word &= !(1 << (voter % 64));
            }
        }
    }

    pub(super) fn len(&mut self, now_ms: u64, period_ms: u64) -> usize {
        self.age(now_ms, period_ms);
        let word = |words: &[u64], at: usize| words.get(at).copied().unwrap_or(0);
        let words = 0..self.now.len().max(self.before.len());
        words.map(|at| (word(&self.now, at) | word(&self.before, at)).count_ones() as usize).sum()
    }

    fn age(&mut self, now_ms: u64, period_ms: u64) {
        let age_ms = now_ms - self.since_ms;
        if age_ms < period_ms {
            return;
        }
        self.before = std::mem::take(&mut self.now);
        if age_ms >= 2 * period_ms {
            self.before.clear();
        }
        self.since_ms = now_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_count_once_and_expire() {
        let mut voters = FailureReports::default();
        voters.insert(3, 0, 100);
        voters.insert(3, 10, 100);
        voters.insert(900, 110, 100);
        assert_eq!(voters.len(110, 100), 2);
        voters.remove(900);
        assert_eq!(voters.len(150, 100), 1);
        voters.insert(4, 200, 100);
        assert_eq!(voters.len(220, 100), 1);
        assert_eq!(voters.len(1000, 100), 0);
    }
}

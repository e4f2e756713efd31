//! Limits how long one connection's commands run in an event loop iteration, so that a deep
//! pipeline does not delay the worker's other clients.
//!
//! The time is sampled, so a command pays only for one comparison. Whenever a command ends after
//! the sampling deadline, its connection is charged for the time since the previous sample. A wrong
//! charge only delays the connection until the next iteration.

use ringfort_net::Ticks;

use crate::connection::id::ConnectionId;
use crate::connection::peer_handler::Peers;
use crate::connection::state::Wait;
use crate::connection::table::Connections;

pub(crate) const BUDGET_NS: u64 = 1_000_000;
const INTERVAL_NS: u32 = 250_000;

/// The time that connections have used in the current iteration.
pub(crate) struct TimeBudget {
    sampled: Ticks,
    next_sample: Ticks,
    /// The index of each connection that was charged, and its nanoseconds.
    used: Vec<(ConnectionId, u64)>,
}

impl TimeBudget {
    pub(crate) fn new() -> TimeBudget {
        TimeBudget { sampled: Ticks::now(), next_sample: Ticks::now(), used: Vec::new() }
    }

    /// Starts a sampling interval that lasts from `now` until `next_sample`.
    #[inline]
    pub(crate) fn start_interval(&mut self, now: Ticks, next_sample: Ticks) {
        self.sampled = now;
        self.next_sample = next_sample;
    }

    /// Starts a new sampling interval, so that the next connection is not charged for the tasks and
    /// the maintenance that have run since the last sample.
    pub(crate) fn restart_interval(&mut self) {
        let now = Ticks::now();
        self.start_interval(now, now.plus_ns(INTERVAL_NS));
    }

    /// Whether connection `index`, whose command ended at `now`, has used up its budget. It must
    /// then wait with [`Wait::NextIteration`].
    #[inline]
    pub(crate) fn is_used_up(&mut self, index: ConnectionId, now: Ticks) -> bool {
        now >= self.next_sample && self.charge(index, now) >= BUDGET_NS
    }

    /// Gives all connections a new budget, and resumes those that had used up theirs. Called at the
    /// end of an iteration.
    #[inline]
    pub(crate) fn renew<R: Peers>(&mut self, connections: &mut Connections<R>) {
        while let Some((index, _)) = self.used.pop() {
            connections.end_wait(index, Wait::NextIteration);
        }
    }

    /// Charges the connection for the current interval, and returns its total in nanoseconds.
    #[cold]
    fn charge(&mut self, index: ConnectionId, now: Ticks) -> u64 {
        let ns = now.since_ns(self.sampled);
        self.start_interval(now, now.plus_ns(INTERVAL_NS));
        match self.used.iter_mut().find(|(charged, _)| *charged == index) {
            Some((_, used_ns)) => {
                *used_ns += ns;
                *used_ns
            }
            None => {
                self.used.push((index, ns));
                ns
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs commands of `command_ns` for the connections in `order`, repeatedly. Returns the first
    /// connection that uses up its budget, and the number of commands until then.
    fn first_over_budget(order: &[u32], command_ns: u32) -> (u32, usize) {
        let mut budget = TimeBudget::new();
        let mut now = Ticks::now();
        budget.start_interval(now, now.plus_ns(INTERVAL_NS));
        let over = order.iter().cycle().zip(1..).find(|(index, _)| {
            now = now.plus_ns(command_ns);
            budget.is_used_up(ConnectionId(**index), now)
        });
        over.map(|(index, commands)| (*index, commands)).unwrap()
    }

    #[test]
    fn a_connection_gets_about_a_millisecond_even_if_it_runs_in_several_parts() {
        assert_eq!(first_over_budget(&[7], 20_000_000), (7, 1));
        assert_eq!(first_over_budget(&[7], 90_000), (7, 12));
        assert_eq!(first_over_budget(&[7, 8], 300_000), (7, 7));
    }
}

//! Faults of hosts, partitions, and connections that delay messages.

use std::collections::{BTreeSet, VecDeque};

use crate::{Random, Simulation};

/// A simulation whose numbered hosts can fail.
pub trait Faults: Simulation {
    /// Kills the process on `host`, and restarts it after `ms`.
    fn kill_for(&mut self, host: usize, ms: u64);

    /// Freezes the process on `host`. After `ms` it handles the events that arrived meanwhile.
    fn freeze_for(&mut self, host: usize, ms: u64);

    fn partitions(&mut self) -> &mut Partitions;

    /// Repairs the network, and starts all processes.
    fn end_faults(&mut self);
}

/// One-way partitions between numbered hosts.
#[derive(Default)]
pub struct Partitions {
    /// No message gets from the first host to the second.
    pub blocked: BTreeSet<(usize, usize)>,
}

impl Partitions {
    pub fn block(&mut self, from: usize, to: usize) {
        self.blocked.insert((from, to));
    }

    pub fn blocks(&self, from: usize, to: usize) -> bool {
        self.blocked.contains(&(from, to))
    }

    pub fn separates(&self, one: usize, other: usize) -> bool {
        self.blocks(one, other) || self.blocks(other, one)
    }

    /// Blocks both directions between `host` and each of `others`.
    pub fn isolate(&mut self, host: usize, others: impl IntoIterator<Item = usize>) {
        self.blocked.extend(others.into_iter().flat_map(|other| [(host, other), (other, host)]));
    }

    /// Divides the hosts into two random sides.
    pub fn split(&mut self, hosts: usize, random: &mut Random) {
        let (one, other): (Vec<_>, Vec<_>) = (0..hosts).partition(|_| random.one_in(2));
        self.separate(&one, &other);
    }

    /// Blocks both directions between two groups of hosts.
    pub fn separate(&mut self, one: &[usize], other: &[usize]) {
        one.iter().for_each(|host| self.isolate(*host, other.iter().copied()));
    }

    pub fn heal(&mut self) {
        self.blocked.clear();
    }
}

/// One direction of a TCP connection. The caller schedules one arrival for each message.
#[derive(Debug)]
pub struct Pipe<M> {
    pub in_flight: VecDeque<M>,
    /// The number of blocked arrivals, which the caller schedules again once the path is clear.
    pub held: usize,
    last_ms: u64,
}

impl<M> Default for Pipe<M> {
    fn default() -> Self {
        Pipe { in_flight: VecDeque::new(), held: 0, last_ms: 0 }
    }
}

impl<M> Pipe<M> {
    /// Returns the time of arrival, which is not before that of the previous message.
    pub fn send(&mut self, message: M, earliest_ms: u64) -> u64 {
        self.in_flight.push_back(message);
        self.last_ms = self.last_ms.max(earliest_ms);
        self.last_ms
    }

    /// Calls `schedule` once for each blocked arrival.
    pub fn release(&mut self, mut schedule: impl FnMut()) {
        (0..std::mem::take(&mut self.held)).for_each(|_| schedule());
    }

    pub fn arrive(&mut self, is_blocked: bool) -> Option<M> {
        self.held += usize::from(is_blocked);
        (!is_blocked).then(|| self.in_flight.pop_front().expect("each arrival has its message"))
    }
}

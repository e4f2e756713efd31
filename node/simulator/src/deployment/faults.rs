//! The faults of a shard: those of an episode, and those that never heal.

use super::{Mode, Run};
use crate::fleet::trace;
use crate::host::Disk;
use crate::node::now_us;

/// The time in which a majority must serve again after a lasting fault. An idle replica counts as
/// connected for three seconds, each failure timeout is one second, and full syncs are slow.
const OUTAGE_US_MAX: u64 = 20_000_000;

/// The members of one shard that an episode's faults affect.
pub struct Victims {
    shard: usize,
    pub primary: usize,
    pub replica: usize,
    /// Without `appendfsync always`, a shard survives the crash of one member.
    may_crash: bool,
}

impl Run {
    pub(super) fn choose_victims(&mut self, shard: usize) -> Victims {
        self.retry("the shard is healthy", |run| run.is_healthy(shard));
        let primary = self.primaries(shard)[0];
        let replicas: Vec<_> = self.shards[shard].clone().filter(|it| *it != primary).collect();
        Victims { shard, primary, replica: self.random.pick(&replicas), may_crash: true }
    }

    /// Returns all hosts, and the number that stands for the sentinel.
    pub(super) fn everyone(&self) -> Vec<usize> {
        (0..=self.hosts().end).collect()
    }

    pub(super) fn partition(&mut self, host: usize, others: Vec<usize>) {
        trace(host, format_args!("is partitioned from {others:?}"));
        self.partitions.isolate(host, others);
    }

    pub(super) fn crash(&mut self, host: usize, loses_power: bool) {
        if self.fleet.node(host).is_some() {
            self.fleet.stop(host, loses_power);
        }
    }

    pub(super) fn inject_fault(&mut self, victims: &mut Victims) {
        let Victims { shard, primary, replica, .. } = *victims;
        let hits_primary = self.mode != Mode::Asynchronous && self.random.percent(50);
        let (host, is_durable) =
            (if hits_primary { primary } else { replica }, self.mode == Mode::Durable);
        match self.random.within(0..=5) {
            0 | 1 => self.partition(host, self.everyone()),
            2 if is_durable => self.shards[shard].clone().for_each(|it| self.crash(it, true)),
            3 | 4 if is_durable || std::mem::take(&mut victims.may_crash) => {
                let loses_power = self.random.percent(50);
                self.crash(host, loses_power);
            }
            _ => self.partition(replica, vec![primary]),
        }
    }

    /// Breaks one of the newest connections soon.
    pub(super) fn break_connection(&mut self) {
        let Some(at) = self.fleet.links.len().checked_sub(self.fleet_random.within(1..=5)) else {
            return;
        };
        trace(self.fleet.links[at].ends[0].host, format_args!("a connection breaks"));
        self.fleet.links[at].bytes_left = self.fleet_random.within(0..=2000);
    }

    /// Makes one member useless for good. The other two must serve without an operator.
    pub(super) fn survive_lasting_fault(&mut self) {
        let shard = self.random.index(self.shards_with_keys().end);
        let Victims { primary, replica, .. } = self.choose_victims(shard);
        let host = if self.random.percent(75) { primary } else { replica };
        let (members, outside): (Vec<_>, Vec<_>) =
            self.everyone().into_iter().partition(|it| self.shards[shard].contains(it));
        let kind = self.random.within(0..=9);
        trace(host, format_args!("gets the lasting fault {kind}"));
        match kind {
            0 => self.partition(host, self.everyone()),
            1 => self.partition(host, members),
            2 => self.partition(host, outside),
            3 => self.partition(primary, vec![replica]),
            4 => members.iter().for_each(|other| self.partitions.block(host, *other)),
            5 => members.iter().for_each(|other| self.partitions.block(*other, host)),
            // A cluster node exits if it cannot write nodes.conf.
            6 if self.sentinel.is_some() => self.fleet.hosts[host].set_disk(Disk::Full(0)),
            6 | 7 => self.fleet.hosts[host].set_disk(Disk::FailsToSync),
            8 if self.mode == Mode::Durable => {
                members.iter().for_each(|it| self.crash(*it, true));
                members.iter().filter(|it| **it != host).for_each(|it| self.fleet.start(*it));
            }
            _ => self.crash(host, kind == 9),
        }
        let (has_advanced, since_us) = (self.progress(2), now_us());
        self.retry_for(OUTAGE_US_MAX, "a majority serves", |run| has_advanced(run));
        trace(host, format_args!("a majority serves after {} ms", (now_us() - since_us) / 1000));
    }
}

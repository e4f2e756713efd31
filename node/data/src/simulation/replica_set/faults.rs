//! The faults and administrative commands of a run, and the repair at its end.

use ringfort_engine::restriction;

use super::{Run, Stop};
use crate::simulation::host::{Disk, port_of};
use crate::simulation::node::now_us;
use crate::simulation::trace::trace;

/// The longest that a host stays down, or its disk or a wire stays faulty.
const FAULT_US_MAX: usize = 1_500_000;

/// The time in which all replicas must have the primary's data after the last fault. It covers the
/// longest pauses between reconnects and between AOF rewrites.
const REPAIR_US_MAX: u64 = 150_000_000;

impl Run {
    pub(super) fn inject_fault(&mut self) {
        let host = self.any_host();
        let until_us = now_us() + self.random.within(0..=FAULT_US_MAX) as u64;
        match self.random.within(0..=19) {
            0..=4 => self.disturb_wire(None),
            5 => self.disturb_wire(Some(until_us)),
            6 | 7 => self.promote(host),
            8 | 9 => {
                let other =
                    (host + self.random.within(1..=self.hosts.len() - 1)) % self.hosts.len();
                self.follow(host, other);
            }
            10 => self.administer(self.primary, "FAILOVER TIMEOUT 500"),
            11..=13 if self.hosts[host].node.is_some() && self.survives_crash() => {
                let stop = self.random.pick(&[Stop::Kill, Stop::PowerLoss]);
                self.stop(host, stop);
            }
            14 if self.survives_crash() => {
                self.members[host].is_stopping = true;
                let line = self.random.pick(&["SHUTDOWN", "SHUTDOWN SAVE"]);
                self.administer(host, line);
            }
            15..=17 if self.members[host].has_loaded => {
                let bytes_max = self.random.pick(&[1000, 100_000, 300_000]);
                let full = Disk::Full(self.random.within(0..=bytes_max) as u64);
                let disk = self.random.pick(&[Disk::Stalled, full, full, Disk::FailsToSync]);
                trace(host, format_args!("disk {disk:?}"));
                self.hosts[host].set_disk(disk);
                self.members[host].repair_at_us = until_us;
                // A fault shows only if there are writes.
                (self.bursts, self.next_burst_us) = (self.bursts.saturating_sub(3), 0);
            }
            _ => {
                let aof = ["CONFIG SET appendonly yes", "CONFIG SET appendonly no"];
                let line = self.random.pick(&["BGSAVE", "BGREWRITEAOF", "SAVE", aof[0], aof[1]]);
                self.administer(host, line);
            }
        }
    }

    pub(super) fn downtime_us(&mut self) -> u64 {
        let any = self.random.within(0..=FAULT_US_MAX) as u64;
        self.random.pick(&[0, any])
    }

    fn any_host(&mut self) -> usize {
        self.random.within(0..=self.hosts.len() - 1)
    }

    /// Stalls one of the newest wires, or without `until_us` breaks it soon.
    fn disturb_wire(&mut self, until_us: Option<u64>) {
        let bytes_max = self.random.pick(&[100, 5000, 200_000]);
        let (bytes, age) = (self.random.within(0..=bytes_max), self.random.within(0..=2));
        let Some(at) = self.wires.len().checked_sub(1) else { return };
        let wire = &mut self.wires[at.saturating_sub(age)];
        match until_us {
            Some(until_us) => wire.stalled_until_us = until_us,
            None => wire.break_after(bytes),
        }
        let host = wire.ends[0].host;
        trace(host, format_args!("its wire breaks after {bytes} or stalls until {until_us:?}"));
    }

    /// Promotes `host`. Some of the others follow it, and the rest keep their roles.
    fn promote(&mut self, host: usize) {
        self.administer(host, "REPLICAOF NO ONE");
        self.primary = host;
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            if self.random.percent(50) {
                self.follow(other, host);
            }
        }
    }

    fn follow(&mut self, host: usize, primary: usize) {
        self.administer(host, &format!("REPLICAOF host {}", port_of(primary)));
    }

    /// Arranges the hosts in a random tree below the primary, until all have its data.
    pub(super) fn repair(&mut self) {
        let count = self.hosts.len();
        let order: Vec<_> = (0..count).map(|at| (self.primary + at) % count).collect();
        // The members of a synchronous shard form no chains.
        let depth_max = if self.ledger.is_some() { 1 } else { count };
        let mut parent_of = |at: usize| order[self.random.within(0..=at.min(depth_max) - 1)];
        let parents: Vec<_> = (0..count).map(|at| (at > 0).then(|| parent_of(at))).collect();
        let deadline_us = now_us() + REPAIR_US_MAX;
        loop {
            let mut is_done = true;
            for (host, parent) in order.iter().zip(&parents) {
                is_done &= self.repair_host(*host, *parent);
            }
            if is_done
                && self.hosts[self.primary].node.as_ref().is_some_and(|it| it.data().is_some())
            {
                return;
            }
            assert!(now_us() < deadline_us, "the replicas do not catch up");
            self.run_for(if self.is_busy() { 5_000 } else { 100_000 });
        }
    }

    /// Moves `host` towards following `parent`. Returns whether it has caught up.
    fn repair_host(&mut self, host: usize, parent: Option<usize>) -> bool {
        let (Some(node), Some(primary)) =
            (self.hosts[host].node.clone(), self.hosts[self.primary].node.clone())
        else {
            return false;
        };
        let member = &self.members[host];
        if !member.has_loaded || member.administrator.as_ref().is_some_and(|it| !it.is_done()) {
            return false;
        }
        let (shared, follower) = (&node.shared, node.shared.replication.follower());
        let followed = shared.history.restrictions.shows_replica().then(|| follower.report().port);
        let is_up = follower.is_up();
        drop(follower);
        if node.is_failing_over() {
            self.administer(host, "FAILOVER ABORT");
        } else if shared.engine.restrictions.has(restriction::UNSAVED) {
            // As in Redis, a failed save is not retried until a save point has enough changes.
            self.administer(host, "BGSAVE");
        } else if followed != parent.map(port_of) {
            match parent {
                Some(parent) => self.follow(host, parent),
                None => self.administer(host, "REPLICAOF NO ONE"),
            }
        } else {
            let is_caught_up = is_up && node.position() == primary.position();
            let is_stored = !shared.config.current().persistence.appendonly
                || shared.persistence.aof().synced().is_some();
            let has_quorum = !shared.engine.restrictions.has(restriction::NO_QUORUM);
            let is_repaired = (parent.is_none() || is_caught_up) && has_quorum;
            return is_repaired && is_stored && self.check_data(host);
        }
        false
    }
}

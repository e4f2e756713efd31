//! The faults and administrative commands of a run, and the repair at its end.

use super::Run;
use crate::fleet::{run_for, trace};
use crate::host::{Disk, port_of};
use crate::node::now_us;
use ringfort_server::holds::Cause;

/// The longest that a host stays down, or its disk or a link stays faulty.
const FAULT_US_MAX: u64 = 1_500_000;

/// The time in which all replicas must have the primary's data after the last fault. It covers the
/// longest pauses between reconnects and between AOF rewrites.
const REPAIR_US_MAX: u64 = 150_000_000;

impl Run {
    pub(super) fn inject_fault(&mut self) {
        let host = self.random.index(self.members.len());
        let until_us = now_us() + self.random.up_to(FAULT_US_MAX);
        match self.random.within(0..=19) {
            0..=4 => self.disturb_link(None),
            5 => self.disturb_link(Some(until_us)),
            6 | 7 => self.promote(host),
            8 | 9 => {
                let other =
                    (host + self.random.within(1..=self.members.len() - 1)) % self.members.len();
                self.follow(host, other);
            }
            10 => self.administer(self.primary, "FAILOVER TIMEOUT 500"),
            11..=13 if self.fleet.node(host).is_some() && self.survives_crash() => {
                let loses_power = self.random.pick(&[false, true]);
                self.stop(host, loses_power);
            }
            14 if self.survives_crash() => {
                self.members[host].is_stopping = true;
                let line = self.random.pick(&["SHUTDOWN", "SHUTDOWN SAVE"]);
                self.administer(host, line);
            }
            15..=17 if self.members[host].has_loaded => {
                let bytes_max = self.random.pick(&[1000, 100_000, 300_000]);
                let full = Disk::Full(self.random.up_to(bytes_max));
                let disk = self.random.pick(&[Disk::Stalled, full, full, Disk::FailsToSync]);
                trace(host, format_args!("disk {disk:?}"));
                self.fleet.hosts[host].set_disk(disk);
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
        let any = self.random.up_to(FAULT_US_MAX);
        self.random.pick(&[0, any])
    }

    /// Stalls one of the newest links, or without `until_us` breaks it soon.
    fn disturb_link(&mut self, until_us: Option<u64>) {
        let bytes_max = self.random.pick(&[100, 5000, 200_000]);
        let (bytes, age) = (self.random.within(0..=bytes_max), self.random.within(0..=2));
        let Some(at) = self.fleet.links.len().checked_sub(1) else { return };
        let link = &mut self.fleet.links[at.saturating_sub(age)];
        match until_us {
            Some(until_us) => link.stalled_until_us = until_us,
            None => link.bytes_left = bytes,
        }
        let host = link.ends[0].host;
        trace(host, format_args!("its link breaks after {bytes} or stalls until {until_us:?}"));
    }

    /// Promotes `host`. Some of the others follow it, and the rest keep their roles.
    fn promote(&mut self, host: usize) {
        self.administer(host, "REPLICAOF NO ONE");
        self.primary = host;
        for other in (0..self.members.len()).filter(|other| *other != host) {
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
        let count = self.members.len();
        let order: Vec<_> = (0..count).map(|at| (self.primary + at) % count).collect();
        // The members of a synchronous shard form no chains.
        let depth_max = if self.ledger.is_some() { 1 } else { count };
        let mut parent_of = |at: usize| order[self.random.index(at.min(depth_max))];
        let parents: Vec<_> = (0..count).map(|at| (at > 0).then(|| parent_of(at))).collect();
        let deadline_us = now_us() + REPAIR_US_MAX;
        loop {
            let mut is_done = true;
            for (host, parent) in order.iter().zip(&parents) {
                is_done &= self.repair_host(*host, *parent);
            }
            if is_done && self.fleet.node(self.primary).is_some_and(|it| it.data().is_some()) {
                return;
            }
            assert!(now_us() < deadline_us, "the replicas do not catch up");
            run_for(if self.is_busy() { 5_000 } else { 100_000 }, || self.step());
        }
    }

    /// Moves `host` towards following `parent`. Returns whether it has caught up.
    fn repair_host(&mut self, host: usize, parent: Option<usize>) -> bool {
        let Some((node, primary)) = self.fleet.node(host).zip(self.fleet.node(self.primary)) else {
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
        } else if shared.engine.restrictions.is_set(Cause::Unsaved) {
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
            let has_quorum = !shared.engine.restrictions.is_set(Cause::NoQuorum);
            let is_repaired = (parent.is_none() || is_caught_up) && has_quorum;
            return is_repaired && is_stored && self.check_data(host);
        }
        false
    }
}

//! Three asynchronous nodes under a sentinel, whose primary returns with less data, or whose
//! addresses go to the nodes of another group.
//!
//! If any node that stayed up had a write before the restart, the group must have it afterwards,
//! and also every write that has been acknowledged since. A stranger must keep its data.

use super::{Mode, Run};
use crate::Random;
use crate::fleet::{run_for, trace};
use crate::resp::Frame;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Crash,
    LostFiles,
    OldFiles,
    StrangerAtReplica,
    StrangerAtPrimary,
}

const FAULTS: [Fault; 5] = [
    Fault::Crash,
    Fault::LostFiles,
    Fault::OldFiles,
    Fault::StrangerAtReplica,
    Fault::StrangerAtPrimary,
];

/// Longer than the sentinel waits before it reconfigures an unexpected primary.
const CONVERSION_US: u64 = 10_000_000;

/// Runs and checks one seed on the current thread, in an empty current directory.
pub fn run(seed: u64, random: Random) {
    let mut run = Run::start_watched(Mode::Asynchronous, random);
    run.counters.iter_mut().for_each(|counter| counter.only_writes = true);
    for fault in [FAULTS[seed as usize % FAULTS.len()], run.random.pick(&FAULTS[..3])] {
        run.wait_for_sentinel();
        // The nodes store that they are monitored, and the sentinel reads their latest IDs.
        run_for(2_500_000, || run.step());
        let victims = run.choose_victims(0);
        trace(victims.primary, format_args!("is the primary at the fault {fault:?}"));
        match fault {
            Fault::StrangerAtReplica => run.reuse_address(victims.replica),
            Fault::StrangerAtPrimary => run.reuse_address(victims.primary),
            _ => run.restart_primary(victims.primary, fault),
        }
        run.recover();
    }
}

impl Run {
    fn restart_primary(&mut self, primary: usize, fault: Fault) {
        if self.random.percent(50) {
            self.insist(primary, "SAVE");
        }
        let old_files = self.fleet.hosts[primary].read_files();
        let has_advanced = self.progress(3);
        self.retry("the clients write", |run| has_advanced(run));
        if self.random.percent(30) {
            // This replica falls behind, so it must not be the one to take over.
            let lagging = self.choose_victims(0).replica;
            self.partition(lagging, vec![primary]);
            run_for(500_000, || self.step());
        }
        self.lose_node(primary);
        match fault {
            Fault::LostFiles => self.fleet.hosts[primary].replace_files(Vec::new()),
            Fault::OldFiles => self.fleet.hosts[primary].replace_files(old_files),
            _ => {}
        }
        run_for(self.random.below_one_of(&[1, 300_001, 1_500_001]), || self.step());
    }

    /// Crashes a node. If it is the primary, the group may lose only the writes that no other has.
    fn lose_node(&mut self, host: usize) {
        let loses_power = self.random.percent(50);
        let is_primary = self.primaries(0) == [host];
        self.crash(host, loses_power);
        if !is_primary {
            return;
        }
        // Replies that were already sent still arrive, and so does the stream.
        self.pause_clients();
        for at in 0..self.counters.len() {
            let command = format!("LLEN {}", self.counters[at].key());
            let mut kept = 0;
            for other in self.hosts().filter(|other| *other != host) {
                let Some(Frame::Integer(length)) = self.call(other, &command) else { continue };
                kept = kept.max(length);
            }
            self.counters[at].expect(kept);
        }
        self.resume_clients();
    }

    /// Replaces the node on `host` with a primary of another group, and later with an empty node.
    fn reuse_address(&mut self, host: usize) {
        let was_primary = self.primaries(0) == [host];
        self.lose_node(host);
        // A client cannot tell the stranger from its primary, and would write to it.
        self.pause_clients();
        self.partition(host, self.everyone());
        self.fleet.hosts[host].become_new();
        self.fleet.start(host);
        self.insist(host, "SET foreign data");
        self.insist(host, "SAVE");
        self.crash(host, false);
        self.fleet.start(host);
        self.partitions.heal();
        run_for(CONVERSION_US, || self.step());
        assert_eq!(
            self.call(host, "EXISTS foreign"),
            Some(Frame::Integer(1)),
            "it was overwritten"
        );
        assert_eq!(self.primaries(0).len(), 2, "the stranger was a primary: {was_primary}");
        self.crash(host, false);
        self.fleet.hosts[host].become_new();
        self.resume_clients();
    }
}

//! Regression tests for races in a cluster, mostly with a slot migration. Each holds a node back
//! until the race is certain, so it does not depend on the schedule of one seed.

use ringfort_resp::slot::{Slot, slot_of};

use super::cluster::TAGS;
use super::request::Request;
use super::{Mode, Run};
use crate::Random;
use crate::fleet::run_for;
use crate::host::Disk;
use crate::node::now_us;
use crate::resp::Frame;

/// The first primaries of the two shards with keys, and of the third.
const SOURCE: usize = 0;
const TARGET: usize = 3;
const VOTER: usize = 6;

const WORKERS: usize = 4;

const RACES: [fn(&mut Run, Slot); 4] = [
    import_ends_at_a_snapshot_point,
    claim_is_withdrawn_during_an_fsync,
    failover_pauses_a_deletion,
    slow_fsync_pauses_writes,
];

/// Runs and checks one seed on the current thread, in an empty current directory.
pub fn run(seed: u64, random: Random) {
    let mut run = Run::of_cluster(Mode::Asynchronous, random);
    run.fleet.hosts[TARGET].workers = WORKERS;
    run.start_cluster(false);
    RACES[seed as usize % RACES.len()](&mut run, slot_of(TAGS[0].as_bytes()));
}

/// Regression: a snapshot has the keys of an import that ends before the snapshot sends anything.
fn import_ends_at_a_snapshot_point(run: &mut Run, slot: Slot) {
    run.insist(TARGET, "CONFIG SET save  appendonly yes");
    let target = run.node(TARGET);
    run.retry("the AOF is open", |_| {
        let persistence = &target.shared.persistence;
        persistence.aof().synced().is_some() && !persistence.is_snapshot_running()
    });
    // A client's locks would keep the snapshot from getting its own.
    run.recover();
    run.pause_clients();
    run.migrate_up_to_the_grant(slot);
    // The snapshot locks all stripes and waits for this worker, and the import for the snapshot.
    target.frozen_worker.set(Some(WORKERS - 1));
    let _rewrites: Vec<_> =
        (0..WORKERS).map(|_| Request::send(run.node(TARGET), &["BGREWRITEAOF"])).collect();
    run.step_until("the snapshot locks the keys", |_| target.data().is_none());
    run.deliver_grant(slot);
    run_for(100_000, || run.step());
    assert!(target.is_importing(), "the import has not waited");
    target.frozen_worker.set(None);
    let directory = run.fleet.hosts[TARGET].directory.join("appendonlydir");
    let key = format!("{}0", TAGS[0]);
    run.retry("the AOF's base has the imported keys", |_| {
        let paths = std::fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path());
        let mut bases = paths.filter(|path| path.to_string_lossy().contains(".base."));
        bases.any(|path| String::from_utf8_lossy(&std::fs::read(path).unwrap()).contains(&key))
    });
}

/// Regression: an import ends even if no slot map ever has its slots. Its keys would otherwise
/// overwrite newer ones when the node owns the slots later.
fn claim_is_withdrawn_during_an_fsync(run: &mut Run, slot: Slot) {
    // The target will send no more heartbeats.
    run.retry("the replica knows the target's slots", |run| {
        let nodes = run.call(TARGET + 1, "CLUSTER NODES");
        matches!(nodes, Some(Frame::Text(text)) if String::from_utf8_lossy(&text).contains("5001-"))
    });
    // An asynchronous takeover may lose the writes of the moment.
    run.pause_clients();
    run.migrate_up_to_the_grant(slot);
    run.fleet.hosts[TARGET].set_disk(Disk::Stalled);
    run.deliver_grant(slot);
    // The replica must know the claim's epoch, to take a higher one.
    run_for(2_000_000, || run.step());
    run.insist(TARGET + 1, "CLUSTER FAILOVER TAKEOVER");
    let target = run.node(TARGET);
    run.step_until("the target learns of it", |_| target.own_cluster_line().contains("slave"));
    assert!(target.is_importing(), "a slot map has had the slot");
    run.fleet.hosts[TARGET].set_disk(Disk::Healthy);
    run.resume_clients();
    run.recover();
    assert!(!target.is_importing(), "the import has not ended");
}

/// Regression: a former primary redirects at once, even if the pause of a manual failover holds up
/// the deletion of a slot that its successor claims.
fn failover_pauses_a_deletion(run: &mut Run, slot: Slot) {
    let [uninformed, unelectable] = [SOURCE + 1, SOURCE + 2];
    for batch in 0..20 {
        let pairs: String = (0..500).map(|key| format!(" {}:{batch}:{key} 1", TAGS[0])).collect();
        run.insist(SOURCE, &format!("MSET{pairs}"));
    }
    run.recover();
    run.pause_clients();
    run.migrate_up_to_the_grant(slot);
    run.partitions.heal();
    for replica in [uninformed, unelectable] {
        run.partition(replica, (TARGET..=VOTER).collect());
    }
    let source = run.node(SOURCE);
    run.step_until("the source learns of the claim", |_| source.slot_map().has_left(slot));
    run.insist(unelectable, "CLUSTER FAILOVER");
    run.step_until("writes are paused", |_| source.is_paused_for_failover());
    run_for(100_000, || run.step());
    let keys = run.call(SOURCE, &format!("CLUSTER COUNTKEYSINSLOT {}", slot.number()));
    assert!(matches!(keys, Some(Frame::Integer(1..))), "the deletion has ended: {keys:?}");
    run.insist(uninformed, "CLUSTER FAILOVER TAKEOVER");
    // The pause would last for ten seconds.
    run.retry_for(2_000_000, "the source follows", |_| source.shared.history.is_replica());
    assert!(!source.slot_map().has_left(slot), "the successor does not claim the slot");
}

/// A primary sends no heartbeats while it waits for nodes.conf, so it may be replaced unawares.
fn slow_fsync_pauses_writes(run: &mut Run, _: Slot) {
    let write = format!("SET {}key 1", TAGS[0]);
    run.insist(SOURCE, "CONFIG SET save  appendonly no");
    run_for(2_000_000, || run.step());
    run.fleet.hosts[SOURCE].set_disk(Disk::Stalled);
    assert!(run.call(SOURCE, &write).is_some(), "the write itself needs the disk");
    // Every node stores the new epoch.
    run.insist(TARGET, "CLUSTER BUMPEPOCH");
    run_for(1_000_000, || run.step());
    assert_eq!(run.call(SOURCE, &write), None);
    run.fleet.hosts[SOURCE].set_disk(Disk::Healthy);
    run.recover();
}

impl Run {
    /// Like [`Run::retry`], but checks after each step.
    fn step_until(&mut self, goal: &str, mut is_reached: impl FnMut(&mut Run) -> bool) {
        let deadline_us = now_us() + super::GOAL_US_MAX;
        while !is_reached(self) {
            assert!(now_us() < deadline_us, "timeout: {goal}");
            self.step();
        }
    }

    /// Migrates `slot` until the source has sent the grant, which a partition holds back.
    fn migrate_up_to_the_grant(&mut self, slot: Slot) {
        let source = self.node(SOURCE);
        let _request = Request::send(self.node(SOURCE), &[&self.migration_command(slot, TARGET)]);
        self.step_until("the source grants the slot", |_| source.has_granted_slots());
        self.partitions.block(SOURCE, TARGET);
    }

    /// Delivers the grant, and waits until the target's state machine claims `slot`.
    fn deliver_grant(&mut self, slot: Slot) {
        self.partitions.heal();
        let target = self.node(TARGET);
        let claim = format!(" {} ", slot.number());
        self.step_until("the target claims the slot", |_| {
            target.own_cluster_line().contains(&claim)
        });
    }
}

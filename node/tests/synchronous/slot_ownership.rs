//! A member that the cluster promotes has the slots and migrations of the committed log.

use super::shard::{
    assert_keys, crash_ahead_of, leave_behind, lock_out_members, run_when_served, synchronous,
    wait_for_field, wait_for_leader, wait_for_members, wait_for_status, with_member_user,
    write_keys,
};
use crate::common::append_only::{kill, run_all};
use crate::common::cluster::{
    begin_move, follows, id, join, member, outcome, wait_until_no_migration, wait_until_replica_of,
};
use crate::common::replication::{Server, Stopped, config_set};
use crate::common::{Node, Reply, eventually};

/// The slot of the keys that `write_keys` sets.
const SLOT: u16 = 3300;

/// Starts three primaries, of which the first owns [`SLOT`], and two replicas of the one at `shard`.
/// Only that shard is synchronous.
fn cluster(shard: usize) -> [Node; 5] {
    let nodes: [Node; 5] = std::array::from_fn(|at| {
        let start = with_member_user(member(Server::Ours(if at % 3 == 0 { 4 } else { 1 })));
        if at == shard || at >= 3 { synchronous(start) } else { start }.node()
    });
    join(&nodes, &[shard, shard]);
    wait_for_members(&[&nodes[shard], &nodes[3], &nodes[4]]);
    assert_eq!(run_when_served(&nodes[0], "SET {b}ready 1"), Reply::ok());
    write_keys(&nodes[0], "kept");
    nodes
}

fn open_and_move_one_key(source: &Node, target: &Node) {
    run_all(&mut target.connect(), &[&format!("CLUSTER SETSLOT {SLOT} IMPORTING {}", id(source))]);
    let migrating = format!("CLUSTER SETSLOT {SLOT} MIGRATING {}", id(target));
    let migrate = format!("MIGRATE 127.0.0.1 {} {{b}}0 0 60000", target.port());
    run_all(&mut source.connect(), &[&migrating, &migrate]);
}

fn read_asking(node: &Node) -> Reply {
    let mut client = node.connect();
    run_all(&mut client, &["ASKING"]);
    client.run("GET {b}0")
}

#[test]
fn a_lagging_successor_of_the_source_redirects_to_the_keys_that_have_moved() {
    let [mut source, target, _voter, lagging, current] = cluster(0);
    config_set(&current, "cluster-replica-no-failover", "yes");
    crash_ahead_of(&mut source, &lagging, |source| open_and_move_one_key(source, &target));
    run_all(&mut lagging.connect(), &["CLUSTER FAILOVER FORCE"]);
    wait_for_status(&lagging, "ok");
    let reply = run_when_served(&lagging, "GET {b}0");
    assert_eq!(reply.error(), format!("ASK {SLOT} 127.0.0.1:{}", target.port()));
    assert_eq!(read_asking(&target), Reply::bulk("kept"));
}

#[test]
fn a_lagging_successor_of_the_target_keeps_the_imported_keys() {
    let [source, mut target, _voter, lagging, current] = cluster(1);
    config_set(&current, "cluster-replica-no-failover", "yes");
    let frozen = Stopped::stop(&lagging);
    run_all(&mut target.connect(), &["CLIENT KILL TYPE replica"]);
    wait_for_field(&target, "quorum_connected_members", "2");
    open_and_move_one_key(&source, &target);
    kill(&mut target);
    drop(frozen);
    run_all(&mut lagging.connect(), &["CLUSTER FAILOVER FORCE"]);
    wait_for_status(&lagging, "ok");
    eventually("the key is served", || {
        (read_asking(&lagging) == Reply::bulk("kept")).then_some(())
    });
    assert!(!lagging.log().contains("will be deleted"));
}

/// Regression: both shards deleted the keys.
#[test]
fn a_takeover_by_a_replica_that_has_missed_a_migration_leaves_the_slot_with_its_target() {
    let [source, target, _voter, isolated, current] = cluster(0);
    run_all(&mut isolated.connect(), &["DEBUG DROP-CLUSTER-PACKET-FILTER -2"]);
    drop(leave_behind(&source, &isolated, |source| {
        begin_move(source, &target, SLOT, SLOT);
        assert_eq!(outcome(source).0, "success");
        wait_until_no_migration(&target);
    }));
    let take_over = ["CLUSTER FAILOVER TAKEOVER", "DEBUG DROP-CLUSTER-PACKET-FILTER -1"];
    run_all(&mut isolated.connect(), &take_over);
    wait_for_status(&isolated, "ok");
    eventually("the former primary follows", || {
        run_all(&mut isolated.connect(), &["CLUSTER BUMPEPOCH"]);
        follows(&source, &isolated).then_some(())
    });
    wait_for_members(&[&isolated, &source, &current]);
    let moved = format!("MOVED {SLOT} 127.0.0.1:{}", target.port());
    eventually("the slot is the target's", || {
        (isolated.connect().run("GET {b}0") == Reply::Error(moved.clone())).then_some(())
    });
    assert_keys(&target, "kept");
}

#[test]
fn a_cluster_replaces_a_primary_that_only_its_replicas_cannot_reach() {
    let [old, _one, _other, first, second] = cluster(0);
    for replica in [&first, &second] {
        // Regression: the age of the link must not matter.
        config_set(replica, "cluster-replica-validity-factor", "1");
    }
    lock_out_members(&old);
    let new = wait_for_leader(&[&first, &second]);
    assert_keys(new, "kept");
    wait_until_replica_of(&old, new);
}

#[test]
fn a_nominee_refuses_changes_of_its_slots_that_its_election_would_undo() {
    let [mut primary, _one, _other, nominee, mut last] = cluster(0);
    [&mut last, &mut primary].into_iter().for_each(kill);
    run_all(&mut nominee.connect(), &["CLUSTER FAILOVER TAKEOVER"]);
    wait_for_status(&nominee, "waiting");
    for command in ["CLUSTER DELSLOTS 0", "CLUSTER ADDSLOTSRANGE 0 1", "CLUSTER FLUSHSLOTS"] {
        assert!(nominee.connect().run(command).error().starts_with("CLUSTERDOWN"), "{command}");
    }
}

//! A new replica has none of its primary's data, and must not be promoted before its first sync.

use crate::common::append_only::{kill, run_all};
use crate::common::client::words;
use crate::common::cluster::{
    OURS, address, cluster, cluster_field, follows, id, is_primary, join, member,
    redis_cli_cluster, slots, wait_until_primary, wait_until_replica_of,
};
use crate::common::replication::{
    Server, Stopped, assert_same_data, config_set, number, offset, syncs, wait_for_link,
    wait_until_caught_up,
};
use crate::common::{Node, Reply, eventually, field_in};

/// Returns a primary with all slots and 1,000 keys, and a replica just added by
/// `redis-cli --cluster add-node`. `sync_delay` is the primary's `repl-diskless-sync-delay`, in
/// seconds.
fn joined(kind: Server, sync_delay: &str) -> [Node; 2] {
    let mut nodes = cluster(&[kind], &[]);
    let primary = nodes.remove(0);
    let mut client = primary.connect();
    assert_eq!(
        client.call(&["CONFIG", "SET", "repl-diskless-sync-delay", sync_delay]),
        Reply::ok()
    );
    for number in 0..1000 {
        assert_eq!(client.run(&format!("SET key:{number} {number}")), Reply::ok());
    }
    let replica = member(OURS).node();
    let (new, old) = (address(&replica), address(&primary));
    redis_cli_cluster(&["add-node", &new, &old, "--cluster-slave"]);
    [primary, replica]
}

/// Regression: CLUSTER SLOTS must list the replica of an empty primary without waiting for the
/// first replication ping (ten seconds by default).
#[test]
fn cluster_slots_lists_the_replica_of_an_empty_primary() {
    let start = || member(OURS).option("--repl-ping-replica-period", "1000").node();
    let nodes = [start(), start()];
    join(&nodes, &[0]);
    let known = slots(&nodes[0]);
    assert_eq!(known, [format!("0-16383 {} {}", id(&nodes[0]), id(&nodes[1]))]);
}

/// A replica that loads a snapshot cannot serve reads, even if it had synced before.
#[test]
fn cluster_slots_omits_a_replica_while_it_loads_a_full_resync() {
    let [primary, replica] = joined(OURS, "0");
    let alone = format!("0-16383 {}", id(&primary));
    let both = format!("{alone} {}", id(&replica));
    let wait_for_slots = |what: &str, wanted: &str| {
        eventually(what, || (slots(&primary) == [wanted]).then_some(()));
    };
    wait_for_slots("the replica is listed", &both);

    // The load of 1,000 keys outlasts the waits below, until the delay is removed.
    config_set(&replica, "key-load-delay", "1000000");
    config_set(&primary, "repl-backlog-size", "16kb");
    let stopped = Stopped::freeze(&replica);
    let mut client = primary.connect();
    assert_eq!(client.run("CLIENT KILL TYPE replica"), Reply::Integer(1));
    let next_byte = offset(&primary) + 1;
    let value = "x".repeat(100_000);
    eventually("the backlog has lost the replica's offset", || {
        assert_eq!(client.call(&["SET", "large", &value]), Reply::ok());
        (number(&primary, "repl_backlog_first_byte_offset") > next_byte).then_some(())
    });
    drop(stopped);
    eventually("the replica loads", || (replica.info("loading") == "1").then_some(()));
    wait_for_slots("the replica is omitted", &alone);

    config_set(&replica, "key-load-delay", "0");
    wait_for_slots("the replica is listed again", &both);
    assert_same_data(&[&primary, &replica]);
}

/// Regression: a new replica must sync before a manual failover promotes it. Otherwise the old
/// primary would replicate its empty dataset.
#[test]
fn new_replica_syncs_before_a_manual_failover() {
    for kind in [OURS, Server::Redis] {
        let [old, new] = joined(kind, "1");
        assert_eq!(new.connect().run("CLUSTER FAILOVER"), Reply::ok());
        wait_until_primary(&new);
        wait_until_replica_of(&old, &new);
        assert_eq!(new.connect().run("DBSIZE"), Reply::Integer(1000));
        wait_until_caught_up(&new, &old);
        assert_same_data(&[&new, &old]);
    }
}

/// Regression: a replica must not replace a primary that died before the first sync. Otherwise the
/// restarted primary would discard the data that it has loaded.
#[test]
fn primary_that_dies_before_the_first_sync_keeps_its_data() {
    let others = cluster(&[OURS; 3], &[]);
    let replica = member(OURS).node();
    let [mut primary, witness, _other] = <[Node; 3]>::try_from(others).ok().expect("three");
    let mut client = primary.connect();
    assert_eq!(client.run("CONFIG SET repl-diskless-sync-delay 60"), Reply::ok());
    let mut keys = 0;
    for number in 0..1000 {
        keys += i64::from(client.run(&format!("SET key:{number} {number}")) == Reply::ok());
    }
    assert_eq!(client.run("SAVE"), Reply::ok());
    let (new, old) = (address(&replica), address(&primary));
    redis_cli_cluster(&[
        "add-node",
        &new,
        &old,
        "--cluster-slave",
        "--cluster-master-id",
        &id(&primary),
    ]);
    primary.signal(9);
    primary.wait();
    eventually(
        "the primary is marked as failed and the replica reports why it does not fail over",
        || {
            let reason = cluster_field_if_any(&replica, "ringfort_no_failover_reason")?;
            reason.contains("has not finished a sync").then_some(())
        },
    );
    for how in ["FORCE", "TAKEOVER"] {
        let refused = replica.connect().call(&["CLUSTER", "FAILOVER", how]).to_string();
        assert!(refused.contains("has not finished a sync"), "{refused}");
    }
    primary.start_again();
    // The primary stays marked as failed for a while, so the replica may take over once it has
    // synced.
    eventually("the slots are served again", || {
        let state = cluster_field(&mut witness.connect(), "cluster_state");
        (state == "ok" && is_primary(&primary) != is_primary(&replica)).then_some(())
    });
    wait_until_caught_up_either_way(&primary, &replica);
    assert_eq!(primary.connect().run("DBSIZE"), Reply::Integer(keys));
    assert_eq!(replica.connect().run("DBSIZE"), Reply::Integer(keys));
}

/// Regression: a replica that moves to another shard must not take over before it syncs there.
/// Its copy of the former shard's keys would replace the data of the new one.
#[test]
fn replica_from_another_shard_does_not_take_over_before_its_sync() {
    let nodes = cluster(&[OURS; 2], &[(OURS, 0)]);
    assert_eq!(nodes[0].connect().run("SET bar 1"), Reply::ok());
    wait_until_caught_up(&nodes[0], &nodes[2]);
    assert_eq!(nodes[1].connect().run("CONFIG SET repl-diskless-sync-delay 600"), Reply::ok());

    let mut replica = nodes[2].connect();
    assert_eq!(replica.call(&["CLUSTER", "REPLICATE", &id(&nodes[1])]), Reply::ok());
    let refused = replica.run("CLUSTER FAILOVER TAKEOVER").to_string();
    assert!(refused.contains("has not finished a sync"), "{refused}");
}

fn wait_until_caught_up_either_way(one: &Node, other: &Node) {
    eventually("one node replicates the other", || {
        (follows(one, other) || follows(other, one)).then_some(())
    });
    let (primary, replica) = if is_primary(one) { (one, other) } else { (other, one) };
    wait_until_caught_up(primary, replica);
}

fn cluster_field_if_any(node: &Node, field: &str) -> Option<String> {
    let info = node.connect().run("CLUSTER INFO").text();
    field_in(&info, field).map(str::to_owned)
}

/// Regression: a replica that still loads its own files must not make its primary take snapshots.
#[test]
fn a_restarting_replica_asks_for_no_sync_while_it_loads() {
    let mut nodes = [member(OURS).node(), member(OURS).option("--key-load-delay", "2000").node()];
    join(&nodes, &[0]);
    let writes: Vec<_> = (0..1500).map(|number| words(&format!("SET {number} value"))).collect();
    assert!(nodes[0].connect().pipeline(&writes).iter().all(|reply| !reply.is_error()));
    wait_until_caught_up(&nodes[0], &nodes[1]);
    run_all(&mut nodes[1].connect(), &["SAVE"]);
    let before = syncs(&nodes[0]).full;
    kill(&mut nodes[1]);
    nodes[1].start_again();
    wait_for_link(&nodes[1]);
    assert_eq!(syncs(&nodes[0]).full, before);
}

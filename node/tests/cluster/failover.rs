//! Automatic and manual cluster failover while an application writes.

use crate::common::cluster::{
    Application, OURS, address, cluster, follows, is_primary, join, member, members,
    redis_cli_cluster, wait_until_primary, wait_until_replica_of, wait_until_settled,
};
use crate::common::replication::{Stopped, assert_same_data, config_set, wait_until_caught_up};
use crate::common::{Reply, eventually};

#[test]
fn cluster_created_by_redis_cli_fails_over_and_readmits_the_old_primary() {
    let mut nodes = members(&[OURS; 6]);
    let addresses: Vec<String> = nodes.iter().map(address).collect();
    let mut create = vec!["create"];
    create.extend(addresses.iter().map(String::as_str));
    create.extend(["--cluster-replicas", "1", "--cluster-yes"]);
    let made = redis_cli_cluster(&create);
    assert!(made.contains("[OK] All 16384 slots covered."), "{made}");
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());

    let mut application = Application::start(&nodes[1], 1);
    let primary = nodes.remove(0);
    let replica =
        nodes.iter().position(|node| follows(node, &primary)).expect("the primary has a replica");
    let (mut old, new) = (primary, nodes.remove(replica));
    old.signal(9);
    old.wait();
    wait_until_primary(&new);
    application.wait_for_more();
    old.start_again();
    wait_until_replica_of(&old, &new);
    application.wait_for_more();
    application.assert_confirmed_writes_survive();

    assert_same_data(&[&new, &old]);
    nodes.extend([old, new]);
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
    let check = redis_cli_cluster(&["check", &addresses[0]]);
    assert!(check.contains("[OK] All nodes agree about slots configuration."), "{check}");
    assert!(check.contains("[OK] All 16384 slots covered."), "{check}");
}

/// A primary that restarts within the node timeout is not marked as failed. Without a file to load
/// it is empty, so it must hand over to its replica instead of replicating the empty dataset.
#[test]
fn primary_that_restarts_empty_hands_over_to_its_replica() {
    let mut nodes = cluster(&[OURS; 3], &[(OURS, 0), (OURS, 1), (OURS, 2)]);
    let mut application = Application::start(&nodes[1], 1);
    nodes[0].signal(9);
    nodes[0].wait();
    nodes[0].start_again();
    wait_until_primary(&nodes[3]);
    wait_until_replica_of(&nodes[0], &nodes[3]);
    application.wait_for_more();
    application.assert_confirmed_writes_survive();
    assert_same_data(&[&nodes[3], &nodes[0]]);
}

/// Regression: the primary had stopped waiting for the replica, which then synced from it while it
/// won the election. Whether it wins depends on when the primary's next message arrives.
#[test]
fn a_late_replica_keeps_its_data_if_it_replaces_a_restarted_primary() {
    let mut nodes = cluster(&[OURS; 3], &[(OURS, 0)]);
    nodes.iter().for_each(|node| config_set(node, "cluster-node-timeout", "60000"));
    assert_eq!(nodes[0].connect().run("SET b kept"), Reply::ok());
    wait_until_caught_up(&nodes[0], &nodes[3]);
    let stopped = Stopped::stop(&nodes[3]);
    nodes[0].signal(9);
    nodes[0].wait();
    nodes[0].start_again();
    eventually("the primary serves", || nodes[0].connect().run("GET b").is_nothing().then_some(()));
    drop(stopped);
    let has_won = eventually("the replica wins or syncs", || {
        let is_empty = nodes[3].connect().run("DBSIZE") == Reply::Integer(0);
        let has_won = is_primary(&nodes[3]);
        (has_won || is_empty).then_some(has_won)
    });
    let (primary, replica) = if has_won { (&nodes[3], &nodes[0]) } else { (&nodes[0], &nodes[3]) };
    wait_until_replica_of(replica, primary);
    assert_same_data(&[primary, replica]);
    assert!(is_primary(primary));
    assert_eq!(primary.connect().run("DBSIZE"), Reply::Integer(has_won.into()));
}

/// Regression: a restarted primary does not wait for a replica that may not take over. The node
/// timeout is an hour, so any wait that depends on it fails the test.
#[test]
fn a_restarted_primary_does_not_wait_for_a_no_failover_replica() {
    let start = || member(OURS).option("--cluster-node-timeout", "3600000");
    let mut nodes = [start().node(), start().option("--cluster-replica-no-failover", "yes").node()];
    join(&nodes, &[0]);
    assert_eq!(nodes[0].connect().run("SET key lost"), Reply::ok());
    wait_until_caught_up(&nodes[0], &nodes[1]);
    nodes[0].signal(9);
    nodes[0].wait();
    nodes[0].start_again();
    let mut client = nodes[0].connect();
    eventually("the primary accepts writes", || {
        (client.run("SET key new") == Reply::ok()).then_some(())
    });
    assert_same_data(&[&nodes[0], &nodes[1]]);
}

#[test]
fn manual_failover_loses_no_write() {
    let nodes = cluster(&[OURS; 2], &[(OURS, 0), (OURS, 1)]);
    let mut application = Application::start(&nodes[1], 0);
    for (new, old) in [(&nodes[2], &nodes[0]), (&nodes[0], &nodes[2]), (&nodes[3], &nodes[1])] {
        assert_eq!(new.connect().run("CLUSTER FAILOVER"), Reply::ok());
        wait_until_primary(new);
        wait_until_replica_of(old, new);
        application.wait_for_more();
    }
    application.assert_confirmed_writes_survive();
}

/// CLUSTER FAILOVER FORCE and TAKEOVER do not consult the old primary. Acknowledged writes may be
/// lost, but writes that WAIT confirmed must not be.
#[test]
fn a_forced_failover_loses_no_write_that_wait_confirmed() {
    let nodes = cluster(&[OURS; 2], &[(OURS, 0), (OURS, 1)]);
    let mut application = Application::start(&nodes[1], 1);
    let takes = [("FORCE", 2, 0), ("TAKEOVER", 0, 2), ("TAKEOVER", 3, 1), ("FORCE", 1, 3)];
    for (how, new, old) in takes {
        let (new, old) = (&nodes[new], &nodes[old]);
        assert_eq!(new.connect().call(&["CLUSTER", "FAILOVER", how]), Reply::ok());
        wait_until_primary(new);
        wait_until_replica_of(old, new);
        application.wait_for_more();
    }
    application.assert_confirmed_writes_survive();
}

/// A primary that stops with SHUTDOWN FAILOVER, or on SIGTERM with the `failover` flag, hands over
/// without losing an acknowledged write. Automatic failover is disabled on the replicas, so they
/// take over only because the primary requests it.
#[test]
fn shutdown_failover_loses_no_write() {
    let mut nodes = cluster(&[OURS; 3], &[(OURS, 0), (OURS, 1)]);
    for node in &nodes {
        config_set(node, "cluster-replica-no-failover", "yes");
    }
    config_set(&nodes[1], "shutdown-on-sigterm", "nosave failover");
    let mut application = Application::start(&nodes[2], 0);
    let refused = nodes[0].connect().run("SHUTDOWN NOSAVE SAFE");
    assert_eq!(refused.error(), "ERR Errors trying to SHUTDOWN. Check logs.");
    let mut client = nodes[0].connect();
    client.send_command(&["SHUTDOWN", "NOSAVE", "FAILOVER"]);
    nodes[0].wait();
    wait_until_primary(&nodes[3]);
    application.wait_for_more();
    nodes[1].signal(15);
    nodes[1].wait();
    wait_until_primary(&nodes[4]);
    application.wait_for_more();
    application.assert_confirmed_writes_survive();
}

/// A primary that was replaced while it was down becomes a replica while it is still loading its
/// RDB. From then on it must not append to the replication log itself, or it would need another
/// full sync.
#[test]
fn primary_demoted_while_loading_stays_in_sync() {
    // Loading all keys takes half a second.
    let start = || member(OURS).option("--key-load-delay", "1000").node();
    let mut nodes = [start(), start()];
    join(&nodes, &[0]);
    for number in 0..500 {
        nodes[0].connect().run(&format!("SET key:{number} old"));
    }
    wait_until_caught_up(&nodes[0], &nodes[1]);
    assert_eq!(nodes[0].connect().run("SAVE"), Reply::ok());
    nodes[0].signal(9);
    nodes[0].wait();
    assert_eq!(nodes[1].connect().run("CLUSTER FAILOVER TAKEOVER"), Reply::ok());
    wait_until_primary(&nodes[1]);
    nodes[0].start_again();
    wait_until_replica_of(&nodes[0], &nodes[1]);
    let syncs = nodes[1].info("sync_full");
    for number in 0..100 {
        nodes[1].connect().run(&format!("SET key:{number} new"));
    }
    assert_same_data(&[&nodes[1], &nodes[0]]);
    assert_eq!(nodes[1].info("sync_full"), syncs, "the replica needed another full sync");
}

/// Regression: a promoted cluster replica must restart as a primary, even if it ran CONFIG REWRITE
/// while it was a replica.
#[test]
fn replica_promoted_after_config_rewrite_restarts_as_a_primary() {
    let start = || member(OURS).configuration("save \"\"\n").keeping_configuration().node();
    let mut nodes = [start(), start()];
    join(&nodes, &[0]);
    assert_eq!(nodes[1].connect().run("CONFIG REWRITE"), Reply::ok());
    assert_eq!(nodes[1].connect().run("CLUSTER FAILOVER"), Reply::ok());
    wait_until_primary(&nodes[1]);
    for node in &mut nodes {
        node.signal(9);
        node.wait();
    }
    nodes[1].start_again();
    let mut client = nodes[1].connect();
    eventually("the node accepts writes", || {
        (client.run("SET key value") == Reply::ok()).then_some(())
    });
}

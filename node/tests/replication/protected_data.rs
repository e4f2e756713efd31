//! `repl-protect-data` without sentinels.

use crate::common::append_only::{kill, run_all};
use crate::common::replication::{
    Server, config_set, follow, link_is_up, offset, promote, replica_of, wait_for_link,
    wait_for_link_down, wait_until_caught_up,
};
use crate::common::{Node, Reply, Start, eventually};

const OURS: Server = Server::Ours(4);
const REFUSAL: &str = "its full sync is refused";

/// Returns `primary` and a protected replica, which both have `key`.
fn protected_pair(primary: Start) -> (Node, Node) {
    let primary = primary.node();
    let replica = replica_of(&primary, OURS);
    config_set(&replica, "repl-protect-data", "yes");
    run_all(&mut primary.connect(), &["SET key value"]);
    wait_until_caught_up(&primary, &replica);
    (primary, replica)
}

fn restart(primary: &mut Node, replica: &Node) {
    kill(primary);
    wait_for_link_down(replica);
    primary.start_again();
}

#[test]
fn a_replica_keeps_its_data_until_replicaof_is_repeated() {
    for kind in [OURS, Server::Redis] {
        let (mut primary, mut replica) = protected_pair(kind.start());
        restart(&mut primary, &replica);
        assert!(replica.wait_for_log(REFUSAL));
        assert!(!link_is_up(&replica));
        assert_eq!(replica.connect().run("GET key"), Reply::bulk("value"));
        follow(&replica, &primary);
        wait_for_link(&replica);
        assert_eq!(replica.connect().run("EXISTS key"), Reply::Integer(0));
    }
}

/// Like [`protected_pair`], but `key` is older than the primary's log, which stays empty.
fn protected_pair_at_offset_zero(primary: Start) -> (Node, Node) {
    let primary = primary.option("--repl-ping-replica-period", "3600").node();
    run_all(&mut primary.connect(), &["SET key value"]);
    let replica = replica_of(&primary, OURS);
    config_set(&replica, "repl-protect-data", "yes");
    assert_eq!(offset(&replica), 0);
    (primary, replica)
}

/// Regression: the data of the first sync is protected even if no write has followed it.
#[test]
fn a_replica_at_offset_zero_keeps_its_data() {
    for kind in [OURS, Server::Redis] {
        let (mut primary, mut replica) = protected_pair_at_offset_zero(kind.start());
        restart(&mut primary, &replica);
        assert!(replica.wait_for_log(REFUSAL));
        assert_eq!(replica.connect().run("GET key"), Reply::bulk("value"));
    }
}

#[test]
fn a_replica_at_offset_zero_follows_a_primary_that_has_kept_its_data() {
    let start = Server::Redis.start().option("--appendonly", "yes");
    let (mut primary, replica) = protected_pair_at_offset_zero(start);
    restart(&mut primary, &replica);
    wait_for_link(&replica);
    assert_eq!(replica.connect().run("GET key"), Reply::bulk("value"));
}

#[test]
fn replicaof_consents_before_the_sync_is_offered() {
    let (mut primary, replica) = protected_pair(OURS.start());
    kill(&mut primary);
    wait_for_link_down(&replica);
    run_all(&mut replica.connect(), &[&format!("REPLICAOF 127.0.0.1 {}", primary.port())]);
    primary.start_again();
    wait_for_link(&replica);
    assert_eq!(replica.connect().run("EXISTS key"), Reply::Integer(0));
}

#[test]
fn a_replica_that_refuses_can_take_over() {
    let (mut primary, mut replica) = protected_pair(OURS.start());
    restart(&mut primary, &replica);
    assert!(replica.wait_for_log(REFUSAL));
    promote(&replica);
    follow(&primary, &replica);
    wait_for_link(&primary);
    assert_eq!(primary.connect().run("GET key"), Reply::bulk("value"));
}

#[test]
fn a_primary_that_has_kept_its_data_is_followed() {
    for kind in [OURS, Server::Redis] {
        let (mut primary, replica) = protected_pair(kind.start().option("--appendonly", "yes"));
        restart(&mut primary, &replica);
        wait_for_link(&replica);
        assert_eq!(replica.connect().run("GET key"), Reply::bulk("value"));
        assert!(!replica.log().contains(REFUSAL));
    }
}

#[test]
fn a_replica_that_may_not_run_info_compares_the_offsets() {
    let start =
        OURS.start().words(&["--user", "copier", "on", ">secret", "+psync", "+replconf", "+ping"]);
    let (mut primary, mut replica) = protected_pair(start);
    run_all(&mut replica.connect(), &["CONFIG SET masteruser copier masterauth secret"]);
    restart(&mut primary, &replica);
    assert!(replica.wait_for_log(REFUSAL));
}

#[test]
fn a_replica_that_has_restarted_too_keeps_its_data() {
    let mut primary = OURS.node();
    let port = primary.port().to_string();
    let start =
        OURS.start().words(&["--replicaof", "127.0.0.1", &port, "--repl-protect-data", "yes"]);
    let mut replica = start.node();
    wait_for_link(&replica);
    run_all(&mut primary.connect(), &["SET key value"]);
    wait_until_caught_up(&primary, &replica);
    run_all(&mut replica.connect(), &["SAVE"]);
    kill(&mut replica);
    kill(&mut primary);
    primary.start_again();
    replica.start_again();
    assert!(replica.wait_for_log(REFUSAL));
    assert_eq!(replica.connect().run("GET key"), Reply::bulk("value"));
}

#[test]
fn by_default_a_replica_follows_a_primary_that_has_lost_its_data() {
    let (mut primary, replica) = protected_pair(OURS.start());
    config_set(&replica, "repl-protect-data", "auto");
    restart(&mut primary, &replica);
    eventually("the replica is empty", || {
        (replica.connect().run("EXISTS key") == Reply::Integer(0)).then_some(())
    });
}

//! REPLICAOF NO ONE and FAILOVER keep every acknowledged write.

use super::shard::{
    assert_error, assert_keys, crash_ahead_of, field, follow_as_member, member, pair,
    run_when_served, shard_of, trio, wait_for_field, wait_for_members, wait_for_status, write_keys,
};
use crate::common::append_only::{kill, run_all};
use crate::common::replication::{
    assert_same_data, config_set, number, promote, syncs, write_bytes,
};
use crate::common::tls::CertificateDirectory;
use crate::common::users::logged_in;
use crate::common::{Node, Reply, eventually};

/// Promotes a replica that lacks `missed_bytes` of committed writes. Returns the number of full
/// syncs that the other replica has served for it.
fn promote_lagging_replica(missed_bytes: usize) -> i64 {
    let [mut old, new, other] =
        shard_of([1, 4, 4].map(|workers| member(workers).option("--repl-backlog-size", "64kb")));
    write_keys(&old, "old");
    crash_ahead_of(&mut old, &new, |old| {
        write_bytes(old, missed_bytes);
        write_keys(old, "new");
    });
    promote(&new);
    follow_as_member(&other, &new);
    wait_for_status(&new, "ok");
    assert_keys(&new, "new");
    assert!(new.log().contains(&format!("Fetching the most recent log from {}", other.address())));
    write_keys(&new, "newer");
    assert_same_data(&[&new, &other]);
    assert_eq!(syncs(&new).full, 0, "the source of the log needed a full sync");
    syncs(&other).full
}

#[test]
fn a_lagging_replica_fetches_the_missing_writes_when_promoted() {
    assert_eq!(promote_lagging_replica(0), 0);
}

#[test]
fn a_replica_behind_the_backlog_fetches_a_snapshot_when_promoted() {
    assert_eq!(promote_lagging_replica(5 << 20), 1);
}

#[test]
fn a_full_cache_that_is_being_saved_keeps_its_persistent_keys_in_a_failover() {
    let [mut old, new, other] = shard_of([4; 3].map(|workers| {
        member(workers).option("--maxmemory-policy", "volatile-lru").option("--appendonly", "yes")
    }));
    let (limit, value) = (number(&old, "mem_counted_for_evict") + (16 << 20), "v".repeat(50_000));
    let overfill = |node: &Node| {
        let (mut client, evicted) = (node.connect(), number(node, "evicted_keys"));
        for number in 0..500 {
            let key = format!("cached:{}:{number}", node.port());
            assert_eq!(client.call(&["SET", &key, &value, "EX", "3600"]), Reply::ok());
        }
        assert!(number(node, "evicted_keys") > evicted);
    };
    write_keys(&old, "old");
    for node in [&old, &new, &other] {
        config_set(node, "maxmemory", &limit.to_string());
        config_set(node, "rdb-key-save-delay", "100000000");
        run_all(&mut node.connect(), &["BGSAVE"]);
    }
    overfill(&old);
    crash_ahead_of(&mut old, &new, |old| write_keys(old, "new"));
    promote(&new);
    follow_as_member(&other, &new);
    wait_for_status(&new, "ok");
    assert_eq!(new.info("rdb_bgsave_in_progress"), "1");
    overfill(&new);
    assert_keys(&new, "new");
    for node in [&new, &other] {
        config_set(node, "rdb-key-save-delay", "0");
        config_set(node, "maxmemory", "0");
    }
    assert_same_data(&[&new, &other]);
}

#[test]
fn promoting_a_replica_deposes_a_running_primary() {
    let [old, new, other] = trio();
    write_keys(&old, "kept");
    promote(&new);
    follow_as_member(&other, &new);
    assert_keys(&new, "kept");
    wait_for_status(&old, "replica");
    assert_error(&old.connect().run("SET key value"), "READONLY");
    wait_for_members(&[&new, &old, &other]);
    assert_same_data(&[&new, &old, &other]);
}

#[test]
fn the_survivor_of_two_members_serves_once_the_other_returns() {
    let [mut old, new] = pair();
    write_keys(&old, "kept");
    kill(&mut old);
    promote(&new);
    wait_for_status(&new, "no-quorum");
    assert_error(&new.connect().run("SET key value"), "NOREPLICAS");
    old.start_again();
    follow_as_member(&old, &new);
    wait_for_members(&[&new, &old]);
    assert_keys(&new, "kept");
}

fn fail_over(old: &Node, new: &Node, other: &Node) {
    run_all(&mut old.connect(), &[&format!("FAILOVER TO 127.0.0.1 {}", new.port())]);
    wait_for_members(&[new, old, other]);
    wait_for_field(old, "master_failover_state", "no-failover");
    assert_eq!(field(old, "role"), "slave");
}

#[test]
fn failover_hands_over_without_a_full_sync() {
    let [first, second, third] = trio();
    for (old, new, other) in [(&first, &second, &third), (&second, &first, &third)] {
        let value = old.port().to_string();
        write_keys(old, &value);
        let full_syncs = syncs(new).full;
        fail_over(old, new, other);
        assert_keys(new, &value);
        assert_same_data(&[new, old, other]);
        assert_eq!(syncs(new).full, full_syncs);
    }
}

#[test]
fn members_elect_and_fetch_over_tls() {
    let certificates = CertificateDirectory::create();
    let [mut old, new, other] =
        shard_of([1, 4, 1].map(|workers| member(workers).with_tls(&certificates)));
    crash_ahead_of(&mut old, &new, |old| write_keys(old, "kept"));
    promote(&new);
    follow_as_member(&other, &new);
    assert_keys(&new, "kept");
    assert_eq!(run_when_served(&new, "SET key value"), Reply::ok());
}

#[test]
fn members_need_only_the_permissions_of_a_replica() {
    let users = "save \"\"\nuser default on nopass ~* &* +@all -psync -sync -replconf\n\
                 user ann on >secret +psync +replconf +ping +info\n";
    let [mut old, new, other] = shard_of([1, 4, 1].map(|workers| {
        let start = member(workers).configuration(users);
        start.option("--masteruser", "ann").option("--masterauth", "secret")
    }));
    crash_ahead_of(&mut old, &new, |old| write_keys(old, "kept"));
    promote(&new);
    follow_as_member(&other, &new);
    assert_keys(&new, "kept");
    for node in [&new, &other] {
        assert_eq!(node.info("acl_access_denied_cmd"), "0");
    }
    assert_error(&logged_in(&new, "ann").run("QUORUM FORCE"), "NOPERM");
    assert_error(&new.connect().run("REPLCONF ringfort-member status"), "NOPERM");
}

#[test]
fn members_authenticate_with_masterauth() {
    let [mut old, new, other] = shard_of([1; 3].map(member));
    write_keys(&old, "kept");
    kill(&mut old);
    let [mut new_admin, mut other_admin] = [&new, &other].map(|node| {
        let mut client = node.connect();
        run_all(&mut client, &["CONFIG SET requirepass secret masterauth secret", "AUTH secret"]);
        client
    });
    run_all(&mut new_admin, &["REPLICAOF NO ONE"]);
    run_all(&mut other_admin, &[&format!("REPLICAOF 127.0.0.1 {}", new.port())]);
    eventually("the new primary commits a write", || {
        (new_admin.run("SET key value") == Reply::ok()).then_some(())
    });
    assert_eq!(new_admin.run("GET {b}0").text(), "kept");
}

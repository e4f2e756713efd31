//! Faults after which the other members must serve without an operator, and clients must find them.

use std::fs;
use std::process::Command;

use super::shard::{
    assert_keys, field, follow_as_member, following, lock_out_members, member, run_when_served,
    shard_of, state_file, trio, wait_for_field, wait_for_members, wait_for_reason, wait_for_status,
    wipe, with_member_user, write_keys,
};
use crate::common::append_only::{kill, run_all};
use crate::common::node::Process;
use crate::common::replication::{Server, promote, wait_until_caught_up};
use crate::common::sentinel::{
    GROUP, Settings, ask, primary_port, wait_for_switch, wait_until_met, watch,
};
use crate::common::throttled_relay::ThrottledRelay;
use crate::common::{Node, Reply, eventually, field_in};

fn watched(kind: Server, lines: &str) -> ([Node; 3], Node) {
    let start = |workers| {
        let user = ["--user", "sentinel", "on", ">secret", "+@all", "~*", "&*"];
        with_member_user(member(workers).configuration("save \"\"\n")).words(&user)
    };
    let nodes = shard_of([4, 4, 1].map(start));
    write_keys(&nodes[0], "kept");
    let settings = Settings { lines: lines.to_owned(), ..Settings::with_quorum(1) };
    let sentinel = watch(kind, nodes[0].port(), &settings);
    wait_until_met(&[&sentinel], 2);
    (nodes, sentinel)
}

/// Waits until the sentinel names a member that serves all keys.
fn wait_until_served(nodes: &[Node], sentinel: &Node) {
    let primary = eventually("the sentinel names the elected primary", || {
        let port = primary_port(sentinel);
        nodes.iter().find(|it| it.port() == port && field(it, "quorum_status") == "ok")
    });
    assert_keys(primary, "kept");
}

fn check_primary_without_replicas(kind: Server) {
    let (nodes, sentinel) = watched(kind, "");
    lock_out_members(&nodes[0]);
    wait_for_switch(&[&sentinel], nodes[0].port());
    wait_until_served(&nodes, &sentinel);
}

#[test]
fn a_ringfort_sentinel_replaces_a_primary_that_its_replicas_cannot_reach() {
    check_primary_without_replicas(Server::Ours(1));
}

#[test]
fn a_redis_sentinel_replaces_a_primary_that_its_replicas_cannot_reach() {
    check_primary_without_replicas(Server::Redis);
}

#[test]
fn only_sentinels_are_told_that_a_primary_has_failed_and_that_a_replica_is_current() {
    let [primary, replica] = shard_of([4, 1].map(|workers| with_member_user(member(workers))));
    lock_out_members(&primary);
    wait_for_status(&primary, "no-quorum");
    let [mut to_primary, mut to_replica] = [&primary, &replica].map(Node::connect);
    assert_eq!(to_primary.run("PING").text(), "PONG");
    let down = "master_link_down_since_seconds";
    eventually("the link is old", || field(&replica, down).parse().ok().filter(|it: &i64| *it > 0));
    for client in [&mut to_primary, &mut to_replica] {
        run_all(client, &["CLIENT SETNAME sentinel-0123abcd-cmd"]);
    }
    assert!(to_primary.run("PING").error().starts_with("NOREPLICAS"));
    assert_eq!(field_in(&to_replica.run("INFO replication").text(), down), Some("0"));
}

#[test]
fn members_follow_a_replica_that_was_promoted_by_mistake() {
    let [old, new, other] = trio();
    write_keys(&old, "kept");
    let mut client = old.connect();
    run_all(&mut client, &["PING"]);
    promote(&new);
    wait_for_members(&[&new, &old, &other]);
    assert_keys(&new, "kept");
    assert!(client.try_read().is_err(), "the former primary keeps its clients");
}

/// Regression: a sentinel that had switched first regarded it as down for a minute.
#[test]
fn a_former_primary_looks_failed_until_a_sentinel_announces_its_successor() {
    let [old, new, other] = trio();
    let mut sentinel = old.connect();
    run_all(&mut sentinel, &["CLIENT SETNAME sentinel-0123abcd-cmd"]);
    promote(&new);
    wait_for_members(&[&new, &old, &other]);
    eventually("it looks failed", || sentinel.run("PING").is_error().then_some(()));
    let hello = format!("127.0.0.1,26379,id,1,{GROUP},127.0.0.1,{},1", new.port());
    run_all(&mut sentinel, &[&format!("PUBLISH __sentinel__:hello {hello}")]);
    assert_eq!(sentinel.run("PING").text(), "PONG");
}

#[test]
fn sentinels_find_a_primary_that_they_have_not_promoted() {
    for kind in [Server::Ours(1), Server::Redis] {
        let (nodes, sentinel) = watched(kind, "");
        promote(&nodes[1]);
        wait_for_switch(&[&sentinel], nodes[0].port());
        wait_until_served(&nodes, &sentinel);
    }
}

#[test]
fn a_nominee_that_cannot_store_its_term_is_replaced_and_not_chosen_again() {
    let (nodes, sentinel) = watched(Server::Ours(1), "");
    let broken = &nodes[1];
    let temporary = format!("{}.tmp-{}", state_file(broken).display(), broken.pid());
    fs::create_dir(temporary).unwrap();
    promote(broken);
    follow_as_member(&nodes[2], broken);
    wait_for_reason(broken, "the state file cannot be written");
    wait_for_field(broken, "slave_priority", "0");
    wait_until_served(&nodes, &sentinel);
    assert!(!ask(&sentinel, "MASTER").is_error());
}

/// Regression: the replica's former ID stayed a member, so the election needed three of four.
#[test]
fn members_that_return_empty_at_new_addresses_one_after_the_other_keep_a_quorum() {
    let [mut old, new, mut replaced] = trio();
    write_keys(&old, "kept");
    kill(&mut replaced);
    wait_for_field(&old, "quorum_connected_members", "2");
    let replacement = following(member(1), old.port());
    wait_for_members(&[&old, &new, &replacement]);
    kill(&mut old);
    promote(&new);
    assert_keys(&new, "kept");
}

/// Regression: the guarantee resumes after QUORUM FORCE, even if clients write faster than the link.
#[test]
fn writers_wait_for_a_lagging_replica_after_quorum_force() {
    let primary = member(4).option("--quorum-allow-new-shard", "no").node();
    wait_for_reason(&primary, "quorum-allow-new-shard is off");
    let mut client = primary.connect();
    run_all(&mut client, &["QUORUM FORCE"]);
    let relay = ThrottledRelay::to(primary.port(), u64::MAX);
    relay.limit_rate(8 << 20);
    let value = "x".repeat(1 << 20);
    let batch = vec![vec!["SET", "key", &value]; 4];
    let _replica = following(member(1), relay.port());
    eventually("the guarantee resumes", || {
        client.pipeline(&batch);
        (field(&primary, "quorum_status") == "ok").then_some(())
    });
    assert_eq!(field(&primary, "connected_slaves"), "1");
    assert_eq!(primary.info("sync_full"), "1");
}

#[test]
fn wiped_members_found_no_new_shard_if_that_is_not_allowed() {
    let start = |workers| member(workers).option("--quorum-allow-new-shard", "no");
    let mut primary = start(4).node();
    wait_for_reason(&primary, "quorum-allow-new-shard is off");
    run_all(&mut primary.connect(), &["QUORUM FORCE"]);
    let [mut wiped, mut survivor] =
        [start(1), start(1).option("--save", "3600 1")].map(|it| following(it, primary.port()));
    wait_for_members(&[&primary, &wiped, &survivor]);
    write_keys(&primary, "kept");
    wait_until_caught_up(&primary, &survivor);
    survivor.signal(libc::SIGTERM);
    assert!(survivor.wait().success());
    for node in [&mut primary, &mut wiped] {
        wipe(node);
        fs::remove_file(node.directory().join("dump.rdb")).ok();
    }
    [&mut primary, &mut wiped].into_iter().for_each(Node::start_again);
    eventually("the replica is turned away repeatedly", || {
        let info = primary.try_connect().ok()?.run("INFO commandstats").text();
        let calls = field_in(&info, "cmdstat_replconf")?.strip_prefix("calls=")?.split(',').next();
        (calls?.parse::<u32>().ok()? > 3).then_some(())
    });
    wait_for_reason(&primary, "quorum-allow-new-shard is off");

    survivor.start_again();
    wait_for_reason(&primary, "run QUORUM FORCE on the member with the most recent data");
    promote(&survivor);
    run_all(&mut survivor.connect(), &["QUORUM FORCE"]);
    wait_for_status(&survivor, "forced");
    [&primary, &wiped].into_iter().for_each(|node| follow_as_member(node, &survivor));
    wait_for_members(&[&survivor, &primary, &wiped]);
    assert_keys(&survivor, "kept");
}

/// Runs a client `script` that increments a key through the sentinel, while that replaces a primary
/// which it can no longer reconfigure.
fn check_client_finds_successor(program: &str, script: &str, library: &str) {
    let lines = format!("sentinel auth-user {GROUP} sentinel\nsentinel auth-pass {GROUP} secret\n");
    let (nodes, sentinel) = watched(Server::Ours(1), &lines);
    let mut command = Command::new(program);
    command.arg(format!("{}/{script}", env!("CARGO_MANIFEST_DIR")));
    command.args([library, &sentinel.port().to_string(), GROUP]);
    let mut client = Process::spawn(command);
    let mut wait_for_count = |node: &Node, above: i64| {
        eventually("the client writes", || {
            assert!(client.is_running(), "{}", client.log());
            let count = run_when_served(node, "GET count");
            (count != Reply::NullBulk && count.number() > above).then_some(())
        })
    };
    wait_for_count(&nodes[0], 0);
    run_all(&mut nodes[0].connect(), &["ACL SETUSER sentinel -@all"]);
    let port = wait_for_switch(&[&sentinel], nodes[0].port());
    let new = nodes.iter().find(|node| node.port() == port).unwrap();
    wait_for_count(new, run_when_served(new, "GET count").number());
}

#[test]
fn redis_py_leaves_a_deposed_primary() {
    check_client_finds_successor("/usr/bin/python3", "python/sentinel_client.py", "redis-py");
}

#[test]
fn ioredis_leaves_a_deposed_primary() {
    check_client_finds_successor("node", "javascript/sentinel_client.js", "ioredis");
}

#[test]
fn node_redis_leaves_a_deposed_primary() {
    check_client_finds_successor("node", "javascript/sentinel_client.js", "node-redis");
}

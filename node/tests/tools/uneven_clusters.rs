//! `ringfort cluster` with nodes that differ in their server, settings, functions or past.

use super::support::{
    LIBRARY, await_line, keys_len, listed, run, spawn_in, write_lines, write_strings,
};
use crate::common::append_only::{kill, run_all};
use crate::common::check::CheckDirectory;
use crate::common::cluster::{
    OURS, cluster, fail_over_to, id, in_cluster_mode, is_primary, join, member, members,
};
use crate::common::newer_peers::NewerPeer;
use crate::common::replication::{Server, config_set, number, wait_until_caught_up};
use crate::common::{Node, Reply, eventually};

/// Waits until the line of the node `id` in the view of `viewer` contains `text`.
fn wait_for_line(viewer: &Node, id: &str, text: &str) {
    eventually(text, || {
        let view = viewer.connect().run("CLUSTER NODES").text();
        view.lines().any(|line| line.starts_with(id) && line.contains(text)).then_some(())
    });
}

/// Restarts a node without its files, so that it has another ID at the same address.
fn replace(node: &mut Node) {
    kill(node);
    std::fs::remove_file(node.directory().join("nodes.conf")).unwrap();
    let _ = std::fs::remove_file(node.directory().join("dump.rdb"));
    node.start_again();
}

/// Regression: a Redis replica took over, and the data that it could not hold was lost.
#[test]
fn only_a_ringfort_replica_that_may_fail_over_replaces_a_ringfort_primary() {
    let nodes = cluster(&[OURS], &[(Server::Redis, 0), (OURS, 0), (OURS, 0)]);
    run_all(&mut nodes[0].connect(), &["JSON.SET document $ 1"]);
    config_set(&nodes[2], "cluster-replica-no-failover", "yes");
    wait_for_line(&nodes[0], &id(&nodes[2]), "nofailover");
    let seed = nodes[0].address();
    run(&format!("cluster remove {seed} {seed} {}", nodes[3].address()))
        .is(1, &["no remaining replica may take over"]);
    run(&format!("cluster remove {seed} {seed}")).is(0, &["Done"]);
    assert!(is_primary(&nodes[3]));
    assert_eq!(nodes[3].connect().run("JSON.GET document").text(), "1");
}

/// Regression: a seed without its files reported that no shard had to be drained.
#[test]
fn a_seed_that_has_lost_its_files_does_not_speak_for_the_cluster() {
    let mut nodes = cluster(&[OURS; 2], &[(OURS, 0)]);
    write_strings(&nodes, 100);
    replace(&mut nodes[2]);
    let seed = nodes[2].address();
    let remove = format!("cluster remove {seed} --except --ignore-unknown {seed}");
    run(&remove).is(1, &["is not in a cluster"]);
    run(&format!("cluster rebalance {seed}")).is(1, &["is not in a cluster"]);
    run(&format!("{remove},{}", nodes[0].address())).is(0, &["Move 8192 slots", "Done"]);
    assert_eq!(keys_len(&nodes[0]), 100);
}

/// Regression: the member was forgotten, although it was listed and only down.
#[test]
fn a_listed_member_stays_while_another_node_has_its_address() {
    let mut nodes = cluster(&[OURS], &[(OURS, 0)]);
    let displaced = id(&nodes[1]);
    config_set(&nodes[1], "cluster-announce-hostname", "second.pods");
    wait_for_line(&nodes[0], &displaced, "second.pods");
    replace(&mut nodes[1]);
    wait_for_line(&nodes[0], &displaced, "noaddr");
    let seed = nodes[0].address();
    run(&format!("cluster remove {seed} --except {seed},second.pods"))
        .is(0, &["Nothing to change"]);
    run(&format!("cluster add {seed} {}", nodes[1].address())).is(0, &["Done"]).lacks("Forget");
    run(&format!("cluster remove {seed} --except {}", listed(&nodes, " "))).is(0, &["Forget"]);
}

/// Regression: a new shard got slots without the libraries, or kept outdated ones.
#[test]
fn a_shard_gets_the_function_libraries_before_its_slots() {
    let mut nodes = cluster(&[OURS], &[]);
    nodes.extend(members(&[OURS]));
    let load = |node: &Node, code: &str| {
        assert_eq!(node.connect().call(&["FUNCTION", "LOAD", "REPLACE", code]).text(), "numbers");
    };
    let outdated = LIBRARY.replace("return 7", "return 6");
    load(&nodes[0], LIBRARY);
    load(&nodes[1], &outdated);
    let (seed, new) = (nodes[0].address(), nodes[1].address());
    run(&format!("cluster add {seed} {new}")).is(0, &[]);
    run(&format!("cluster rebalance {seed}")).is(0, &["Load the function library"]);
    assert_eq!(nodes[1].connect().run("FCALL seven 1 {a}"), Reply::Integer(7));
    run(&format!("cluster check {seed}")).is(0, &[]).lacks("function");

    load(&nodes[1], &outdated);
    run(&format!("cluster check {seed}")).is(0, &["has other function libraries"]);
    run(&format!("cluster remove {seed} {new}")).is(1, &["differs from that of another shard"]);
}

/// Regression: the receiver evicted keys, and the tool reported success.
#[test]
fn slots_move_to_a_shard_without_room_only_with_consent() {
    let nodes = cluster(&[OURS; 2], &[]);
    write_lines(&nodes, (0..1000).map(|number| format!("SETRANGE {number} 10000 x")));
    let before = nodes.iter().map(keys_len).collect::<Vec<_>>();
    let limit = number(&nodes[0], "mem_counted_for_evict") + (2 << 20);
    config_set(&nodes[0], "maxmemory", &limit.to_string());
    let remove = format!("cluster remove {} {}", nodes[0].address(), nodes[1].address());
    run(&format!("{remove} --allow-eviction")).is(1, &["left below its maxmemory"]);
    config_set(&nodes[0], "maxmemory-policy", "allkeys-lru");
    run(&remove).is(1, &["use --allow-eviction"]);
    assert_eq!(nodes.iter().map(keys_len).collect::<Vec<_>>(), before);
    run(&format!("{remove} --allow-eviction")).is(0, &["Done"]);
}

/// Regression: the migration stopped at the first such key, and left its slot open.
#[test]
fn no_slot_moves_to_a_node_that_cannot_hold_one_of_its_keys() {
    let nodes = cluster(&[OURS, Server::Redis], &[]);
    let remove = format!("cluster remove {} {}", nodes[1].address(), nodes[0].address());
    // `{b}` is in slot 3300, which the first node owns.
    for (lines, message) in [
        (&["JSON.SET {b}key $ 1"][..], "has the type ReJSON-RL"),
        (&["BF.ADD {b}key a"], "has the type MBbloom--"),
        (&["HSET {b}key a 1", "HEXPIRE {b}key 1000 FIELDS 1 a"], "has field TTLs"),
    ] {
        run_all(&mut nodes[0].connect(), lines);
        run(&remove).is(1, &["{b}key", message]).lacks("Move");
        run_all(&mut nodes[0].connect(), &["DEL {b}key"]);
    }
    run(&format!("{remove} --dry-run")).is(0, &["Move 8192 slots"]);
}

/// Opens slot 3300, which has the keys with the tag `{b}`, and moves `{b}moved`.
fn interrupt_migration(from: &Node, to: &Node) {
    run_all(&mut from.connect(), &["SET {b}moved 1", "JSON.SET {b}document $ 1"]);
    run_all(&mut to.connect(), &[&format!("CLUSTER SETSLOT 3300 IMPORTING {}", id(from))]);
    let open = format!("CLUSTER SETSLOT 3300 MIGRATING {}", id(to));
    let migrate = format!("MIGRATE 127.0.0.1 {} {{b}}moved 0 5000", to.port());
    run_all(&mut from.connect(), &[&open, &migrate]);
}

/// Regression: no message named the key that kept a slot open.
#[test]
fn a_key_that_cannot_move_is_named() {
    let nodes = cluster(&[OURS, Server::Redis], &[]);
    interrupt_migration(&nodes[0], &nodes[1]);
    let rebalance = format!("cluster rebalance {} --threshold 5", nodes[0].address());
    run(&rebalance).is(1, &["{b}document", "cannot move", "move-back"]);
    run_all(&mut nodes[0].connect(), &["DEL {b}document"]);
    run(&rebalance).is(0, &["Done"]);
    assert_eq!(nodes[1].connect().run("GET {b}moved").text(), "1");
}

/// Regression: every command retried the migration that had failed, so the slot stayed open.
#[test]
fn an_open_slot_moves_back_without_overwriting_a_key() {
    let nodes = cluster(&[OURS, Server::Redis], &[]);
    run_all(&mut nodes[0].connect(), &["SET {b}both owner"]);
    interrupt_migration(&nodes[0], &nodes[1]);
    run_all(&mut nodes[1].connect(), &["ASKING", "SET {b}both other"]);
    let seed = nodes[0].address();
    run(&format!("cluster move-back {seed}")).is(1, &["both have 1 key", "{b}both"]);
    assert_eq!(nodes[0].connect().run("MGET {b}moved {b}both").texts(), ["1", "owner"]);
    run_all(&mut nodes[1].connect(), &["ASKING", "DEL {b}both"]);
    run(&format!("cluster move-back {seed}")).is(0, &["Done"]);
    run(&format!("cluster check {seed}")).is(0, &[]);
    assert_eq!(nodes.iter().map(keys_len).collect::<Vec<_>>(), [3, 0]);
}

/// Regression: keys move back under running clients, which would miss them, only with consent.
#[test]
fn an_open_slot_that_clients_use_moves_back_only_with_consent() {
    let nodes = cluster(&[OURS; 2], &[]);
    interrupt_migration(&nodes[0], &nodes[1]);
    let directory = CheckDirectory::new();
    let mut client = nodes[0].connect();
    for (option, text) in [("", "clients are using an open slot"), ("--ignore-clients", "Done")] {
        assert_eq!(keys_len(&nodes[1]), 1);
        let line = format!("cluster move-back {} {option}", nodes[0].address());
        let mut tool = spawn_in(&directory, &line);
        while tool.is_running() {
            client.run("GET {b}moved");
        }
        assert_eq!(tool.wait().success(), !option.is_empty(), "{}", tool.log());
        assert!(tool.log().contains(text), "{}", tool.log());
    }
    assert_eq!(client.run("GET {b}moved").text(), "1");
}

/// Regression: a scale-down failed while one particular pod was down.
#[test]
fn a_seed_that_is_down_is_replaced_by_a_listed_node() {
    let mut nodes = cluster(&[OURS], &[(OURS, 0)]);
    kill(&mut nodes[1]);
    run(&format!("cluster remove {} --except {}", nodes[1].address(), listed(&nodes, ",")))
        .is(0, &["Nothing to change"]);
}

/// Regression: the owner closed the slot first, so keys that it could not hold became unreachable.
#[test]
fn a_slot_moves_back_only_to_an_owner_that_can_hold_its_keys() {
    let nodes = cluster(&[Server::Redis, OURS], &[]);
    let [owner, receiver] = [0, 1].map(|at| id(&nodes[at]));
    let import = format!("CLUSTER SETSLOT 3300 IMPORTING {owner}");
    run_all(&mut nodes[1].connect(), &[&import, "ASKING", "JSON.SET {b}document $ 1"]);
    run_all(&mut nodes[0].connect(), &[&format!("CLUSTER SETSLOT 3300 MIGRATING {receiver}")]);
    let move_back = format!("cluster move-back {}", nodes[0].address());
    run(&move_back).is(1, &["{b}document", "ReJSON-RL"]);

    run_all(&mut nodes[1].connect(), &["ASKING", "SETRANGE {b}document2 9000000 x"]);
    let limit = number(&nodes[0], "used_memory") + (2 << 20);
    config_set(&nodes[0], "maxmemory", &limit.to_string());
    run(&move_back).is(1, &["left below its maxmemory"]);
    assert!(nodes[0].connect().run("EXISTS {b}document").error().starts_with("ASK"));
}

/// Regression: keys on a receiver that had lost its mark were left behind, and then deleted.
#[test]
fn keys_that_a_receiver_no_longer_imports_are_not_lost() {
    let nodes = cluster(&[OURS, Server::Redis], &[]);
    interrupt_migration(&nodes[0], &nodes[1]);
    let close = |node: &Node| run_all(&mut node.connect(), &["CLUSTER SETSLOT 3300 STABLE"]);
    nodes.iter().for_each(close);
    let seed = nodes[0].address();
    run(&format!("cluster remove {seed} {} --wait 0", nodes[1].address()))
        .is(1, &["has keys in slot 3300"]);
    run_all(
        &mut nodes[0].connect(),
        &[&format!("CLUSTER SETSLOT 3300 MIGRATING {}", id(&nodes[1]))],
    );
    run(&format!("cluster move-back {seed}")).is(0, &["Done"]);
    assert_eq!(nodes[0].connect().run("GET {b}moved").text(), "1");
}

/// Regression: a failover to that replica would have lost the document.
#[test]
fn no_slot_moves_to_a_shard_whose_successor_cannot_hold_its_keys() {
    let nodes = cluster(&[OURS; 2], &[(Server::Redis, 1)]);
    run_all(&mut nodes[0].connect(), &["JSON.SET {b}document $ 1"]);
    let remove = format!("cluster remove {} {} --dry-run", nodes[1].address(), nodes[0].address());
    run(&remove).is(1, &["{b}document", "would be lost"]);
    config_set(&nodes[2], "cluster-replica-no-failover", "yes");
    wait_for_line(&nodes[1], &id(&nodes[2]), "nofailover");
    run(&remove).is(0, &["Move 8192 slots"]);
}

/// Regression: the first MIGRATE failed, and left its slot open.
#[test]
fn no_slot_moves_to_a_server_that_cannot_read_its_payloads() {
    let Some(newer) = NewerPeer::Redis.start() else { return };
    let nodes = [in_cluster_mode(newer).node(), member(Server::Redis).node()];
    join(&nodes, &[]);
    run_all(&mut nodes[0].connect(), &["SET {b}string 1"]);
    run(&format!("cluster remove {} {}", nodes[1].address(), nodes[0].address()))
        .is(1, &["{b}string", "is sent in RDB version"]);
}

/// Regression: the keys were asked of the former receiver, which had become a replica.
#[test]
fn a_slot_moves_back_from_the_successor_of_its_receiver() {
    let nodes = cluster(&[OURS; 2], &[(OURS, 1)]);
    interrupt_migration(&nodes[0], &nodes[1]);
    wait_until_caught_up(&nodes[1], &nodes[2]);
    fail_over_to(&nodes[2]);
    run(&format!("cluster move-back {}", nodes[0].address())).is(0, &["Done"]);
    assert_eq!(nodes[0].connect().run("GET {b}moved").text(), "1");
    eventually("no slot is open", || {
        (run(&format!("cluster check {}", nodes[0].address())).status == 0).then_some(())
    });
}

/// Regression: the tool waited for the dead primary, although its replica had taken over.
#[test]
fn a_shard_is_removed_although_its_primary_dies_meanwhile() {
    let mut nodes = cluster(&[OURS; 4], &[(OURS, 3)]);
    write_strings(&nodes, 400);
    wait_until_caught_up(&nodes[3], &nodes[4]);
    let directory = CheckDirectory::new();
    // The receivers cannot take a slot until the primary has died.
    let pause = |node: &Node, line: &str| run_all(&mut node.connect(), &[line]);
    nodes[..3].iter().for_each(|node| pause(node, "CLIENT PAUSE 100000 WRITE"));
    let line = format!("cluster remove {} {}", nodes[0].address(), listed(&nodes[3..], " "));
    let mut tool = spawn_in(&directory, &line);
    await_line(&mut tool, "Wait for the clients to leave");
    kill(&mut nodes[3]);
    nodes[..3].iter().for_each(|node| pause(node, "CLIENT UNPAUSE"));
    assert!(tool.wait().success(), "{}", tool.log());
    assert!(tool.log().contains("so it is not reset"), "{}", tool.log());
    assert_eq!(nodes[..3].iter().map(keys_len).sum::<i64>(), 400);
}

/// Regression: a slot does not move to a Redis node that has old copies of its keys.
#[test]
fn old_copies_on_a_receiver_do_not_come_back() {
    let nodes = cluster(&[OURS, Server::Redis], &[]);
    let importing = format!("CLUSTER SETSLOT 3300 IMPORTING {}", id(&nodes[0]));
    let lines = [importing.as_str(), "ASKING", "SET {b}deleted 1", "CLUSTER SETSLOT 3300 STABLE"];
    run_all(&mut nodes[1].connect(), &lines);
    let seed = nodes[0].address();
    run(&format!("cluster rebalance {seed} --weight {seed}=0 --wait 1 --dry-run"))
        .is(1, &["has keys in slot 3300"]);
}

//! Members that restart, with or without their data and their state file.

use std::fs;

use super::shard::{
    assert_error, assert_keys, field, follow_as_member, member, pair, run_when_served, shard_of,
    state_file, trio, wait_for_field, wait_for_members, wait_for_reason, wipe, write_keys,
};
use crate::common::append_only::{kill, run_all};
use crate::common::replication::{Stopped, assert_same_data, config_set, promote};
use crate::common::{Node, Reply, Start, eventually};

fn shut_down(node: &mut Node) {
    node.signal(15);
    assert!(node.wait().success(), "{}", node.log());
}

/// Asserts that a primary that `stop` leaves without data gets it back from its replicas.
fn check_empty_restart<const N: usize>(mut nodes: [Node; N], stop: fn(&mut Node)) {
    write_keys(&nodes[0], "kept");
    stop(&mut nodes[0]);
    nodes[0].start_again();
    assert_keys(&nodes[0], "kept");
    wait_for_members(&nodes.each_ref());
    write_keys(&nodes[0], "later");
    assert_same_data(&nodes.each_ref());
}

#[test]
fn a_crashed_primary_fetches_its_data_from_its_replicas() {
    check_empty_restart(trio(), kill);
}

#[test]
fn a_crashed_primary_fetches_its_data_from_its_only_replica() {
    check_empty_restart(pair(), kill);
}

/// Regression: members that refuse to serve stale data still serve a candidate's fetch.
#[test]
fn a_crashed_primary_fetches_its_data_from_replicas_that_serve_no_stale_data() {
    for is_interleaved in ["yes", "no"] {
        let nodes = shard_of([4, 4, 1].map(|workers| {
            let start = member(workers).option("--replica-serve-stale-data", "no");
            start.option("--repl-interleaved-sync", is_interleaved)
        }));
        check_empty_restart(nodes, kill);
    }
}

#[test]
fn a_wiped_primary_fetches_its_data_from_its_replicas() {
    check_empty_restart(trio(), wipe);
}

#[test]
fn a_wiped_primary_with_one_worker_fetches_its_data_from_its_replicas() {
    check_empty_restart(shard_of([1; 3].map(member)), wipe);
}

#[test]
fn a_primary_that_shuts_down_without_saving_fetches_its_data() {
    check_empty_restart(trio(), shut_down);
}

#[test]
fn a_primary_that_restarts_from_an_old_snapshot_fetches_the_later_writes() {
    let nodes = trio();
    write_keys(&nodes[0], "outdated");
    run_all(&mut nodes[0].connect(), &["SAVE"]);
    check_empty_restart(nodes, kill);
}

#[test]
fn replicas_keep_their_data_if_a_wiped_primary_also_lost_the_setting() {
    let [mut old, new, other] = trio();
    write_keys(&old, "kept");
    kill(&mut old);
    let _empty = Start::ringfort(1).node_on(old.port());
    for replica in [&new, &other] {
        wait_for_reason(replica, "is not in this node's synchronous shard");
    }
    promote(&new);
    follow_as_member(&other, &new);
    assert_keys(&new, "kept");
}

#[test]
fn a_wiped_replica_replaces_its_former_member_id() {
    let [mut old, new, mut wiped] = trio();
    write_keys(&old, "kept");
    let former_id = field(&wiped, "quorum_member_id");
    wipe(&mut wiped);
    wiped.start_again();
    wait_for_members(&[&old, &new, &wiped]);
    assert!(!old.connect().run("INFO replication").text().contains(&former_id));

    // The election needs the new member's promise.
    kill(&mut old);
    promote(&new);
    follow_as_member(&wiped, &new);
    assert_keys(&new, "kept");
}

/// Shuts down all members and starts them again, first with the primary as the first to stop, and
/// then as the last.
fn check_clean_restart(persistent: fn(Start) -> Start) {
    let mut nodes = shard_of([4, 4, 1].map(|workers| persistent(member(workers))));
    for (order, value) in [([0, 1, 2], "first"), ([2, 1, 0], "second")] {
        write_keys(&nodes[0], value);
        order.into_iter().for_each(|at| shut_down(&mut nodes[at]));
        order.into_iter().for_each(|at| nodes[at].start_again());
        assert_keys(&nodes[0], value);
        wait_for_members(&nodes.each_ref());
        assert_same_data(&nodes.each_ref());
    }
}

#[test]
fn a_shard_resumes_from_rdb_files_after_a_clean_shutdown() {
    check_clean_restart(|start| start.option("--save", "3600 1"));
}

#[test]
fn a_shard_resumes_from_aofs_after_a_clean_shutdown() {
    check_clean_restart(|start| start.option("--appendonly", "yes"));
}

#[test]
fn a_candidate_that_could_win_during_its_shutdown_can_still_vote_afterwards() {
    let [mut old, mut candidate, other] =
        shard_of([1; 3].map(|workers| member(workers).option("--save", "3600 1")));
    write_keys(&old, "kept");
    assert_same_data(&[&old, &candidate, &other]);
    kill(&mut old);
    let frozen = Stopped::stop(&other);
    promote(&candidate);
    config_set(&candidate, "rdb-key-save-delay", "20000");
    candidate.signal(15);
    eventually("the candidate saves", || {
        candidate.log().contains("Saving a snapshot").then_some(())
    });
    drop(frozen);
    assert!(candidate.wait().success());
    candidate.start_again();
    wait_for_field(&candidate, "quorum_log_complete", "1");
}

#[test]
fn a_replica_whose_final_save_fails_continues_to_confirm_writes() {
    let [primary, replica] = pair();
    let file = replica.directory().join("dump.rdb");
    fs::remove_file(&file).unwrap();
    fs::create_dir(&file).unwrap();
    assert_error(&replica.connect().run("SHUTDOWN SAVE"), "ERR Errors trying to SHUTDOWN");
    assert_eq!(run_when_served(&primary, "SET key value"), Reply::ok());
}

#[test]
fn a_shard_that_syncs_each_second_needs_force_after_all_members_crash() {
    let mut nodes =
        shard_of([4, 1, 1].map(|workers| member(workers).option("--appendonly", "yes")));
    write_keys(&nodes[0], "kept");
    nodes.iter_mut().for_each(kill);
    nodes.iter_mut().for_each(Node::start_again);
    for node in &nodes {
        wait_for_reason(&nodes[0], &format!("{} may have lost writes", node.address()));
    }
    assert_error(&nodes[0].connect().run("GET key"), "NOREPLICAS");
    run_all(&mut nodes[0].connect(), &["QUORUM FORCE"]);
    assert_keys(&nodes[0], "kept");
    wait_for_members(&nodes.each_ref());
    assert_same_data(&nodes.each_ref());
}

#[test]
fn a_damaged_state_file_prevents_startup() {
    let [primary, _replica] = shard_of([member(1), member(1)]);
    let valid = fs::read_to_string(state_file(&primary)).unwrap();
    for (text, error) in [
        ("", "the first line is not 'ringfort-quorum 1'"),
        (&valid.replace("quorum 1", "quorum 2"), "the first line is not 'ringfort-quorum 1'"),
        (&valid.replace("\nterm ", "\nterm x"), "the 'term' line is missing or invalid"),
        (valid.trim_end_matches("end\n"), "the 'end' line is missing or invalid"),
    ] {
        let (status, log) = member(1).with_file("quorum.conf", text.as_bytes()).refused();
        assert_eq!(status.code(), Some(1), "{log}");
        assert!(
            log.contains(&format!("Can't load quorum.conf: {error}. Delete the file")),
            "{log}"
        );
    }
}

#[test]
fn two_nodes_cannot_share_a_state_file() {
    let [primary, _replica] = shard_of([member(1), member(1)]);
    let (_, log) = member(1).in_directory_of(&primary).refused();
    assert!(log.contains("Can't load quorum.conf: it belongs to another node"), "{log}");

    let neighbor =
        member(1).in_directory_of(&primary).option("--quorum-state-file", "other.conf").node();
    wait_for_reason(&neighbor, "0 Ringfort replicas have caught up");
    assert!(primary.directory().join("other.conf").exists());
    assert_eq!(run_when_served(&primary, "SET key value"), Reply::ok());
}

#[test]
fn an_unwritable_state_file_is_reported_until_it_can_be_written() {
    let primary = member(1).option("--quorum-state-file", "missing/quorum.conf").node();
    wait_for_reason(&primary, "the state file cannot be written");
    let refusal = primary.connect().run("SET key value");
    assert!(refusal.error().contains("the state file cannot be written"), "{refusal}");
    fs::create_dir(primary.directory().join("missing")).unwrap();
    wait_for_reason(&primary, "0 Ringfort replicas have caught up");
}

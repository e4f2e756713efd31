//! Members with an AOF that crash together. The simulations of real nodes also drop unsynced data.

use std::fs;

use super::shard::{
    assert_keys, field, follow_as_member, leave_behind, member, shard_of, wait_for_field,
    wait_for_members, wait_for_reason, write_keys,
};
use crate::common::append_only::{
    LOAD_FUNCTION, aof_directory, appending, kill, last_file, rewrite, run_all, wait_for_rewrite,
};
use crate::common::check::CheckDirectory;
use crate::common::replication::{
    assert_same_data, config_set, offset, promote, wait_for_link, wait_until_caught_up,
};
use crate::common::{Node, Start, eventually};

fn with_aof(appendfsync: &str, more: fn(Start) -> Start) -> [Node; 3] {
    let start = |workers| member(workers).option("--appendonly", "yes");
    shard_of([4, 4, 1].map(|workers| more(start(workers).option("--appendfsync", appendfsync))))
}

fn wait_until_durable(nodes: &[Node]) {
    nodes.iter().for_each(|node| wait_for_field(node, "quorum_log_durable", "1"));
}

fn durable_trio() -> [Node; 3] {
    let nodes = with_aof("always", |start| start);
    wait_until_durable(&nodes);
    nodes
}

fn crash_and_restart(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(|node| node.signal(libc::SIGSTOP));
    nodes.iter_mut().for_each(kill);
    nodes.iter_mut().for_each(Node::start_again);
}

#[test]
fn a_shard_recovers_by_itself_each_time_all_members_crash() {
    let mut nodes = durable_trio();
    for value in ["first", "after a full sync", "after a rewrite"].map(|it| it.replace(' ', "-")) {
        write_keys(&nodes[0], &value);
        for mut client in nodes.iter().map(Node::connect).filter(|_| value.ends_with("rewrite")) {
            wait_for_rewrite(&mut client);
            assert_eq!(rewrite(&mut client), "ok");
        }
        crash_and_restart(&mut nodes);
        assert_keys(&nodes[0], &value);
        wait_for_members(&nodes.each_ref());
        wait_until_durable(&nodes);
    }
    assert_same_data(&nodes.each_ref());
}

/// Regression: `no-appendfsync-on-rewrite` must not weaken the guarantee.
#[test]
fn members_stay_durable_with_no_appendfsync_on_rewrite() {
    let mut nodes = with_aof("always", |start| start.option("--no-appendfsync-on-rewrite", "yes"));
    wait_until_durable(&nodes);
    write_keys(&nodes[0], "kept");
    crash_and_restart(&mut nodes);
    assert_keys(&nodes[0], "kept");
}

#[test]
fn a_primary_that_crashes_while_a_replica_is_down_recovers() {
    let [mut primary, _replica, mut stopped] = durable_trio();
    kill(&mut stopped);
    write_keys(&primary, "kept");
    kill(&mut primary);
    primary.start_again();
    assert_keys(&primary, "kept");
}

/// Kills all members after writes that the second has missed, and restarts the replicas.
fn lose_primary_ahead_of_second([mut primary, mut lagging, mut current]: [Node; 3]) -> [Node; 2] {
    let frozen = leave_behind(&primary, &lagging, |primary| {
        // WAITAOF counts the writes of its own connection.
        let mut client = primary.connect();
        write_keys(primary, "kept");
        run_all(&mut client, &["SET last 1", "WAITAOF 0 1 0"]);
    });
    [&mut primary, &mut current].into_iter().for_each(kill);
    lagging.signal(libc::SIGKILL);
    drop(frozen);
    lagging.wait();
    [&mut lagging, &mut current].into_iter().for_each(Node::start_again);
    [lagging, current]
}

/// Regression: a member without an AOF reports the term of its snapshot, not that of the data which
/// it has lost.
#[test]
fn members_that_restart_without_an_aof_show_the_term_of_their_data() {
    let [mut old, mut unsaved, mut saved] = shard_of([4, 4, 1].map(member));
    let first_term = field(&saved, "quorum_log_term");
    run_all(&mut saved.connect(), &["SAVE"]);
    kill(&mut old);
    promote(&unsaved);
    follow_as_member(&saved, &unsaved);
    eventually("the replica is in the next term", || {
        (field(&saved, "quorum_log_term") != first_term).then_some(())
    });
    [&mut unsaved, &mut saved].into_iter().for_each(kill);
    fs::remove_file(unsaved.directory().join("dump.rdb")).ok();
    [&mut unsaved, &mut saved].into_iter().for_each(Node::start_again);
    wait_for_field(&saved, "quorum_log_term", &first_term);
    wait_for_field(&unsaved, "quorum_log_term", "0");
}

/// Regression: both reported offset 0, so the operator could not tell which one to force.
#[test]
fn members_that_restart_from_an_aof_show_how_much_they_have() {
    let nodes = with_aof("everysec", |start| start);
    run_all(&mut nodes[0].connect(), &["SET first 1", "WAITAOF 0 2 0"]);
    let [lagging, current] = lose_primary_ahead_of_second(nodes);
    assert_eq!(field(&lagging, "quorum_log_term"), field(&current, "quorum_log_term"));
    assert!(offset(&current) > offset(&lagging) + 3000);
    promote(&current);
    wait_for_reason(&current, "run QUORUM FORCE on the member with the most recent data");
    run_all(&mut current.connect(), &["QUORUM FORCE"]);
    follow_as_member(&lagging, &current);
    assert_keys(&current, "kept");
}

#[test]
fn a_lagging_replica_fetches_from_the_aof_of_another_after_a_power_failure() {
    let [lagging, _current] = lose_primary_ahead_of_second(durable_trio());
    promote(&lagging);
    assert_keys(&lagging, "kept");
}

#[test]
fn a_member_that_has_stopped_syncing_or_lost_its_aof_does_not_vote_after_a_crash() {
    let [mut primary, mut unsynced, mut emptied] = durable_trio();
    config_set(&unsynced, "appendfsync", "everysec");
    wait_for_field(&unsynced, "quorum_log_durable", "0");
    write_keys(&primary, "kept");
    [&mut primary, &mut unsynced, &mut emptied].into_iter().for_each(kill);
    fs::remove_dir_all(aof_directory(&emptied)).unwrap();
    for node in [&mut unsynced, &mut emptied, &mut primary] {
        node.start_again();
    }
    for node in [&unsynced, &emptied] {
        wait_for_reason(&primary, &format!("{} may have lost writes", node.address()));
    }
}

/// Regression: a member whose AOF is older than its clean shutdown does not vote.
#[test]
fn a_member_whose_aof_was_restored_does_not_vote() {
    let [mut primary, mut restored, mut lagging] = durable_trio();
    kill(&mut lagging);
    run_all(&mut primary.connect(), &["SET early 1"]);
    let file = last_file(&restored);
    let backup = fs::read(&file).unwrap();
    write_keys(&primary, "kept");
    kill(&mut primary);
    restored.signal(libc::SIGTERM);
    assert!(restored.wait().success());
    fs::write(&file, backup).unwrap();
    restored.start_again();
    lagging.start_again();
    promote(&lagging);
    wait_for_reason(&lagging, &format!("{} may have lost writes", restored.address()));
}

/// Regression: a crashed member voted as if a repair had removed nothing from its AOF.
#[test]
fn a_member_whose_aof_was_repaired_does_not_vote() {
    let [mut primary, mut repaired, mut lagging] = durable_trio();
    kill(&mut lagging);
    run_all(&mut primary.connect(), &["SET early 1"]);
    let file = last_file(&repaired);
    let damaged_at = fs::read(&file).unwrap().len();
    write_keys(&primary, "kept");
    kill(&mut primary);
    kill(&mut repaired);
    let mut bytes = fs::read(&file).unwrap();
    bytes[damaged_at] = b'?';
    fs::write(&file, bytes).unwrap();
    let directory = aof_directory(&repaired);
    let arguments = ["check", "--fix", directory.to_str().unwrap()];
    CheckDirectory::new().ours("ringfort", &arguments, "y\n").is(0, &["marked as incomplete"]);
    repaired.start_again();
    lagging.start_again();
    promote(&lagging);
    wait_for_reason(&lagging, &format!("{} may have lost writes", repaired.address()));
}

/// A rewrite in between would have moved the AOF.
#[test]
fn a_member_refuses_to_change_its_directory() {
    let nodes = with_aof("always", |start| start.option("--enable-protected-configs", "yes"));
    wait_until_durable(&nodes);
    let elsewhere = nodes[2].directory().join("elsewhere");
    fs::create_dir(&elsewhere).unwrap();
    let reply = nodes[2].connect().call(&["CONFIG", "SET", "dir", elsewhere.to_str().unwrap()]);
    assert!(reply.error().contains("must be restarted"), "{reply}");
    assert_eq!(field(&nodes[2], "quorum_log_durable"), "1");
}

/// Regression: these formats dropped field TTLs or functions from full syncs and AOF rewrites.
#[test]
fn rdb_compat_drops_no_data_from_members() {
    let mut nodes = with_aof("always", |start| start.option("--rdb-compat", "9"));
    wait_until_durable(&nodes);
    let mut client = nodes[0].connect();
    run_all(
        &mut client,
        &["HSET hash field 1", "HEXPIRE hash 10000 FIELDS 1 field", LOAD_FUNCTION],
    );
    wait_for_rewrite(&mut client);
    assert_eq!(rewrite(&mut client), "ok");
    crash_and_restart(&mut nodes);
    wait_for_members(&nodes.each_ref());
    for mut client in nodes.iter().map(Node::connect) {
        assert!(client.run("HTTL hash FIELDS 1 field").members()[0].integer() > 0);
        assert_eq!(client.run("FUNCTION LIST").members().len(), 1);
    }
}

/// A restart in the configured directory would not find the latest AOF.
#[test]
fn a_node_that_changed_its_directory_before_it_joined_is_not_durable() {
    let start = || member(1).option("--appendonly", "yes").option("--appendfsync", "always");
    let nodes = shard_of([start(), start()]);
    let moved = appending("always").option("--enable-protected-configs", "yes").node();
    let elsewhere = moved.directory().join("elsewhere");
    fs::create_dir(&elsewhere).unwrap();
    config_set(&moved, "dir", elsewhere.to_str().unwrap());
    let unmoved = appending("always").node();
    for node in [&moved, &unmoved] {
        follow_as_member(node, &nodes[0]);
        wait_for_link(node);
        config_set(node, "min-sync-replicas", "1");
    }
    wait_for_members(&[&nodes[0], &nodes[1], &moved, &unmoved]);
    write_keys(&nodes[0], "kept");
    for node in [&moved, &unmoved] {
        wait_until_caught_up(&nodes[0], node);
        wait_for_rewrite(&mut node.connect());
    }
    wait_for_field(&unmoved, "quorum_log_durable", "1");
    assert_eq!(field(&moved, "quorum_log_durable"), "0");
}

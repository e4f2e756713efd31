//! A member keeps its vote if a failure or a shutdown coincides with its full sync.

use super::shard::{
    assert_keys, crash_ahead_of, follow_as_member, leave_behind, member, shard_of, wait_for_field,
    wait_for_reason, write_keys,
};
use crate::common::append_only::{kill, run_all, wait_for_info};
use crate::common::replication::{
    Stopped, assert_same_data, config_set, promote, syncs, wait_until_caught_up, write_bytes,
};
use crate::common::{Node, eventually};

/// Waits until `source` has sent a whole snapshot to `receiver`, whose load is delayed.
fn wait_for_stalled_load(source: &Node, receiver: &Node) {
    let is_loading = || ["loading", "async_loading"].iter().any(|it| receiver.info(it) == "1");
    eventually("the snapshot is being loaded", || is_loading().then_some(()));
    wait_for_info(source, "rdb_bgsave_in_progress", "0");
}

/// Writes so much that an absent replica needs a full sync, but keeps the snapshot small.
fn outrun_backlog(primary: &Node) {
    write_bytes(primary, 5 << 20);
    run_all(&mut primary.connect(), &["FLUSHALL"]);
    write_keys(primary, "new");
}

#[test]
fn a_replica_can_vote_if_its_primary_crashes_while_it_loads_a_snapshot() {
    for is_interleaved in ["yes", "no"] {
        let [mut old, loading, new] = shard_of([4, 4, 1].map(|workers| {
            let start = member(workers).option("--repl-backlog-size", "64kb");
            start.option("--repl-interleaved-sync", is_interleaved)
        }));
        config_set(&loading, "key-load-delay", "1000000");
        drop(leave_behind(&old, &loading, outrun_backlog));
        wait_for_stalled_load(&old, &loading);
        kill(&mut old);
        promote(&new);
        config_set(&loading, "key-load-delay", "0");
        assert_keys(&loading, "new");
        follow_as_member(&loading, &new);
        assert_keys(&new, "new");
    }
}

#[test]
fn a_candidate_can_vote_if_its_source_stops_while_it_loads_a_snapshot() {
    let [mut old, new, other] =
        shard_of([1, 4, 4].map(|workers| member(workers).option("--repl-backlog-size", "64kb")));
    config_set(&new, "key-load-delay", "1000000");
    crash_ahead_of(&mut old, &new, outrun_backlog);
    promote(&new);
    wait_for_stalled_load(&other, &new);
    let frozen = Stopped::stop(&other);
    wait_for_reason(&new, "stopped sending the most recent log");
    config_set(&new, "key-load-delay", "0");
    wait_for_reason(&new, &format!("{} is unreachable", other.address()));
    drop(frozen);
    follow_as_member(&other, &new);
    assert_keys(&new, "new");
    assert_eq!(syncs(&other).full, 1);
}

/// Regression: a member that is shut down while it loads a full sync stores that data, so the shard
/// survives a crash of the primary during the member's restart.
fn check_shutdown_during_load(persistence: [&str; 2], load_mode: &str) {
    let [mut old, mut loading, new] = shard_of([4, 4, 1].map(|workers| {
        let start = member(workers).option("--repl-backlog-size", "64kb");
        start.option(persistence[0], persistence[1]).option("--repl-diskless-load", load_mode)
    }));
    config_set(&loading, "key-load-delay", "1000000");
    drop(leave_behind(&old, &loading, outrun_backlog));
    wait_for_stalled_load(&old, &loading);
    let mut client = loading.connect();
    loading.signal(15);
    eventually("the shutdown begins", || loading.log().contains("Shutting down").then_some(()));
    // A node that still has its old data may have exited already.
    let _ = client.try_call(&["CONFIG", "SET", "key-load-delay", "0"]);
    assert!(loading.wait().success(), "{}", loading.log());
    kill(&mut old);
    loading.start_again();
    wait_for_field(&loading, "quorum_log_complete", "1");
    promote(&new);
    follow_as_member(&loading, &new);
    assert_keys(&new, "new");
}

#[test]
fn a_member_with_snapshots_can_vote_after_a_shutdown_during_its_load() {
    for load_mode in ["disabled", "swapdb"] {
        check_shutdown_during_load(["--save", "3600 1"], load_mode);
    }
}

#[test]
fn a_member_with_an_aof_can_vote_after_a_shutdown_during_its_load() {
    for load_mode in ["disabled", "swapdb"] {
        check_shutdown_during_load(["--appendonly", "yes"], load_mode);
    }
}

/// Regression: a member gets past a command that it cannot apply, and acknowledges writes again.
#[test]
fn a_member_bypasses_a_failing_command_with_a_full_sync() {
    let [primary, _other, stuck] =
        shard_of([member(1), member(1), member(2).option("--databases", "2")]);
    let before = syncs(&primary).full;
    // The snapshot has nothing of the database that the member lacks.
    run_all(&mut primary.connect(), &["SELECT 5", "SET gone v", "DEL gone"]);
    write_keys(&primary, "new");
    wait_until_caught_up(&primary, &stuck);
    assert_same_data(&[&primary, &stuck]);
    assert_eq!(syncs(&primary).full, before + 1);
    wait_for_field(&stuck, "quorum_log_complete", "1");
}

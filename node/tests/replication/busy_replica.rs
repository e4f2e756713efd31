//! A replica that cannot apply its stream for a while loses none of it, and does not look healthy.

use crate::common::append_only::{appending, run_all};
use crate::common::client::frame;
use crate::common::fake_primary::{FakePrimary, OFFSET, linked, wait_for_offset};
use crate::common::long_running::{HeldScript, first_error, kill_script, start_delaying_script};
use crate::common::replication::{
    Server, assert_same_data, config_set, follow, number, replica_of, wait_for_link,
    wait_for_link_down, wait_until_caught_up,
};
use crate::common::{Client, Node, Reply, eventually};

const OURS: Server = Server::Ours(4);

/// These are more than the replica reads ahead, so that some remain in its socket.
const WRITES: i64 = 2500;

fn increments() -> Vec<u8> {
    frame(&["INCRBY", "{b}to", "1"]).repeat(WRITES as usize)
}

/// Starts a local write that blocks the primary's writes to `{b}to`. It adds 1 to that key.
fn block_stream(replica: &Node) -> HeldScript<'_> {
    config_set(replica, "replica-read-only", "no");
    config_set(replica, "replica-full-sync-buffer-limit", "1");
    HeldScript::start(replica)
}

fn wait_until_stalled(replica: &Node) {
    let mut sentinel = replica.connect();
    run_all(&mut sentinel, &["CLIENT SETNAME sentinel-01234567-cmd"]);
    eventually("sentinels see the worst priority", || {
        sentinel.run("INFO replication").text().contains("slave_priority:2147483647").then_some(())
    });
}

/// Regression: the end of the link dropped the commands that had not started.
#[test]
fn received_writes_outlive_their_link() {
    let primary = FakePrimary::honest();
    let replica = linked(&primary);
    let script = block_stream(&replica);
    let truncated = &frame(&["INCR", "{b}to"])[..10];
    primary.send(&[&increments()[..], &frame(&["MULTI"]), truncated].concat());
    wait_until_stalled(&replica);
    drop(primary);
    assert_eq!(script.release().read(), Reply::ok());
    wait_for_offset(&replica, OFFSET + increments().len() as i64);
    assert_eq!(replica.connect().run("GET {b}to").number(), WRITES + 1);
}

#[test]
fn a_link_that_has_ended_is_down_while_its_writes_wait() {
    let primary = FakePrimary::honest();
    let replica = linked(&primary);
    let script = block_stream(&replica);
    primary.send(&frame(&["INCR", "{b}to"]));
    wait_until_stalled(&replica);
    drop(primary);
    wait_for_link_down(&replica);
    assert_eq!(script.release().read(), Reply::ok());
    eventually("the write is applied", || {
        (replica.connect().run("GET {b}to").number() == 2).then_some(())
    });
}

/// Regression: a link that the replica closed itself dropped the commands that had not started.
#[test]
fn received_writes_precede_a_promotion() {
    for closes in ["REPLICAOF NO ONE", "CLIENT KILL TYPE master", "REPLICAOF 127.0.0.1 1"] {
        let primary = FakePrimary::honest();
        let replica = linked(&primary);
        let script = block_stream(&replica);
        primary.send(&increments());
        wait_until_stalled(&replica);
        let mut admin = replica.connect();
        admin.send_command(&closes.split(' ').collect::<Vec<_>>());
        primary.wait_for_close();
        drop(primary);
        script.release().read();
        assert!(!admin.read().is_error(), "{closes}");
        assert_eq!(admin.run("REPLICAOF NO ONE"), Reply::ok());
        assert_eq!(admin.run("GET {b}to").number(), WRITES + 1, "{closes}");
    }
}

/// Regression: the files lacked the writes that waited for a script.
#[test]
fn received_writes_precede_a_shutdown() {
    let primary = OURS.node();
    let mut replica = appending("everysec").node();
    follow(&replica, &primary);
    wait_for_link(&replica);
    let _script = start_delaying_script(&replica, &["{b}to"]);
    let mut client = primary.connect();
    client.send(&increments());
    (0..WRITES).for_each(|_| assert!(!client.read().is_error()));
    wait_until_stalled(&replica);
    drop(primary);
    replica.signal(libc::SIGTERM);
    eventually("the shutdown begins", || replica.log().contains("Shutting down").then_some(()));
    // The stream interrupts the script, and the shutdown does not wait for a busy one.
    let limits = ["CONFIG", "SET", "read-conflict-timeout", "0", "busy-reply-threshold", "1"];
    let _ = replica.connect().try_call(&limits);
    assert!(replica.wait().success());
    replica.start_again();
    assert_eq!(replica.connect().run("GET {b}to").number(), WRITES);
}

/// Regression: the replica repeated its old offset, and so counted as good.
#[test]
fn a_stalled_replica_does_not_satisfy_min_replicas_to_write() {
    for primary in [OURS.node(), Server::Redis.node()] {
        let replica = replica_of(&primary, OURS);
        wait_until_caught_up(&primary, &replica);
        config_set(&primary, "min-replicas-max-lag", "2");
        config_set(&primary, "min-replicas-to-write", "1");
        let _script = start_delaying_script(&replica, &["key"]);
        let mut client = primary.connect();
        let write = |client: &mut Client| (!client.run("INCR key").is_error()).then_some(());
        eventually("the replica is good", || write(&mut client));
        assert!(first_error(&mut client, "INCR key").starts_with("NOREPLICAS"));
        kill_script(&replica);
        eventually("the replica is good again", || write(&mut client));
        assert_same_data(&[&primary, &replica]);
        assert_eq!(number(&primary, "sync_full"), 1);
    }
}

/// Regression: what the replica applied between two scripts counted as progress, although it fell
/// further and further behind.
#[test]
fn a_replica_that_falls_behind_a_series_of_scripts_is_stalled() {
    const SCRIPT: &str = "local function now() local time = redis.call('TIME')
        return time[1] + time[2] / 1e6 end
        local ends = now() + 0.6 + 0 * redis.call('DBSIZE') while now() < ends do end";
    let primary = OURS.node();
    let replica = replica_of(&primary, OURS);
    wait_until_caught_up(&primary, &replica);
    let mut reader = replica.connect();
    reader.send(&frame(&["EVAL_RO", SCRIPT, "0"]).repeat(100));
    let mut writer = primary.connect();
    let writes = vec![vec!["SET".to_owned(), "key".to_owned(), "x".repeat(1000)]; 200];
    let mut sentinel = replica.connect();
    run_all(&mut sentinel, &["CLIENT SETNAME sentinel-01234567-cmd"]);
    eventually("sentinels see the worst priority", || {
        writer.pipeline(&writes);
        sentinel.run("INFO replication").text().contains("slave_priority:2147483647").then_some(())
    });
}

/// Regression: the end of the sync cancelled the save, and the node stayed up.
#[test]
fn a_shutdown_completes_during_a_full_sync() {
    let primary = OURS.node();
    run_all(&mut primary.connect(), &["SET key new"]);
    let mut replica = OURS.start().option("--save", "3600 1").node();
    // The save outlasts the sync.
    run_all(&mut replica.connect(), &["DEBUG POPULATE 200", "CONFIG SET rdb-key-save-delay 10000"]);
    config_set(&primary, "repl-diskless-sync-delay", "1");
    follow(&replica, &primary);
    replica.signal(libc::SIGTERM);
    assert!(replica.wait().success());
}

//! Replication and snapshots wait for a unit. A change of role interrupts one that has not written.

use std::time::{Duration, Instant};

use crate::common::append_only::{kill, run_all, wait_for_info};
use crate::common::cluster::wait_until_replica_of;
use crate::common::long_running::{HeldScript, kill_script, start_endless_script};
use crate::common::replication::{
    Server, assert_same_data, config_set, follow, offset, promote, replica_of, wait_for_link,
    wait_until_caught_up,
};
use crate::common::{Node, Reply, eventually, field_in};

const SERVERS: [Server; 2] = [Server::Ours(1), Server::Ours(4)];

const READ_FROM: &str = "result = {redis.call('GET', KEYS[1])}";
const READ_TO: &str = "result[2] = redis.call('GET', KEYS[2])";

/// Starts a primary with `{b}from` and `{b}to` at 1, and its replica.
fn pair(server: Server) -> [Node; 2] {
    let primary = server.node();
    run_all(&mut primary.connect(), &["MSET {b}from 1 {b}to 1 other 1"]);
    let replica = replica_of(&primary, server);
    wait_until_caught_up(&primary, &replica);
    [primary, replica]
}

/// Sets all keys of [`pair`] to 2, and waits until the replica reports that it cannot apply that.
fn overwrite(primary: &Node, replica: &Node) {
    run_all(&mut primary.connect(), &["MSET {b}from 2 {b}to 2 other 2"]);
    let mut sentinel = replica.connect();
    run_all(&mut sentinel, &["CLIENT SETNAME sentinel-01234567-cmd"]);
    eventually("the replica is stalled", || {
        sentinel.run("INFO replication").text().contains("slave_priority:2147483647").then_some(())
    });
}

/// Regression: the stream made a script with undeclared keys fail with TRYAGAIN.
#[test]
fn the_stream_waits_for_a_script() {
    for (server, first) in SERVERS.into_iter().zip(["DBSIZE", "GET', 'other"]) {
        let [primary, replica] = pair(server);
        config_set(&replica, "read-conflict-timeout", "0");
        let before = format!("redis.call('{first}') {READ_FROM}");
        let script = HeldScript::start_around(&replica, &before, READ_TO);
        overwrite(&primary, &replica);
        assert_eq!(script.release().read().texts(), ["1", "1"]);
        assert_same_data(&[&primary, &replica]);
    }
}

/// Regression: a snapshot aborted the transaction, whose message was still delivered.
#[test]
fn a_snapshot_waits_for_a_transaction() {
    for server in SERVERS {
        let node = server.node();
        let mut admin = node.connect();
        run_all(&mut admin, &["SET {b}from 1", "CONFIG SET read-conflict-timeout 0"]);
        let script = HeldScript::pause_transaction(&node, &["PUBLISH news done"], &["INCR {b}to"]);
        admin.send_command(&["BGSAVE"]);
        wait_for_info(&node, "rdb_bgsave_in_progress", "1");
        // The periodic check for conflicts runs several times in a second.
        wait_for_info(&node, "rdb_current_bgsave_time_sec", "1");
        assert_eq!(script.release().read().to_string(), "[:0, +OK, :1]");
        assert!(!admin.read().is_error());
    }
}

/// Regression: the stream and the promotion waited for the script.
#[test]
fn a_promotion_interrupts_a_script_and_keeps_the_writes_behind_it() {
    for server in SERVERS {
        for before in [READ_FROM, "redis.call('GET', 'other')"] {
            let [primary, replica] = pair(server);
            let script = HeldScript::start_around(&replica, before, "");
            overwrite(&primary, &replica);
            promote(&replica);
            assert!(script.read().error().starts_with("TRYAGAIN"));
            assert_eq!(replica.connect().run("GET {b}to"), Reply::bulk("2"));
        }
    }
}

/// Returns what a replica has received from its primary. `qbuf` would leave out the commands that
/// parallel apply has taken.
fn received_bytes(replica: &Node) -> i64 {
    let link = replica.connect().run("CLIENT LIST TYPE master").text();
    let field = link.split(' ').find_map(|field| field.strip_prefix("tot-net-in="));
    field.expect("the replica is connected").parse().unwrap()
}

/// Regression: the writes that had not fitted into the sockets were lost with the primary.
#[test]
fn a_replica_keeps_receiving_behind_a_script() {
    const KEYS: usize = 2000;
    for server in SERVERS {
        let [mut primary, replica] = pair(server);
        let offset_before = offset(&primary);
        let received_before = received_bytes(&replica);
        let script = HeldScript::start_around(&replica, READ_FROM, "");
        overwrite(&primary, &replica);
        let set = |number: usize| vec!["SET".to_owned(), number.to_string(), "x".repeat(8000)];
        primary.connect().pipeline(&Vec::from_iter((0..KEYS).map(set)));
        let written_bytes = offset(&primary) - offset_before;
        eventually("the replica has received the writes", || {
            (received_bytes(&replica) - received_before >= written_bytes).then_some(())
        });
        kill(&mut primary);
        promote(&replica);
        assert!(script.read().error().starts_with("TRYAGAIN"));
        assert_eq!(replica.connect().run("DBSIZE"), Reply::Integer(KEYS as i64 + 3));
    }
}

/// Regression: all commands got LOADING while the load waited for the script, even SCRIPT KILL.
#[test]
fn a_full_sync_does_not_leave_a_replica_loading_behind_a_script() {
    for (mode, is_empty) in [("disabled", false), ("swapdb", false), ("on-empty-db", true)] {
        let [primary, other] = [(); 2].map(|()| Server::Ours(1).node());
        run_all(&mut primary.connect(), &[if is_empty { "PING" } else { "DEBUG POPULATE 100" }]);
        let replica = replica_of(&primary, Server::Ours(4));
        config_set(&replica, "repl-diskless-load", mode);
        config_set(&replica, "busy-reply-threshold", "0");
        let mut script = start_endless_script(&replica, &["key"]);
        follow(&replica, &other);
        if is_empty {
            assert!(script.read().error().starts_with("TRYAGAIN"));
        } else {
            eventually("the load has had time to begin", || {
                let info = replica.connect().run("INFO replication").text();
                field_in(&info, "master_sync_last_io_seconds_ago").filter(|s| *s != "0").map(drop)
            });
            assert_eq!(replica.connect().run("EXISTS key:1"), Reply::Integer(1), "{mode}");
            assert_eq!(replica.connect().run("SCRIPT KILL"), Reply::ok(), "{mode}");
        }
        wait_for_link(&replica);
        assert_same_data(&[&other, &replica]);
    }
}

#[test]
fn a_demotion_interrupts_a_transaction_before_its_first_write() {
    for server in SERVERS {
        let node = server.node();
        let mut admin = node.connect();
        run_all(&mut admin, &["SET {b}from 1", "CONFIG SET read-conflict-timeout 0"]);
        let script = HeldScript::pause_transaction(&node, &["GET {b}to"], &["INCR {b}to"]);
        run_all(&mut admin, &["REPLICAOF 127.0.0.1 1"]);
        assert!(script.read().error().starts_with("EXECABORT"));
        assert!(admin.run("GET {b}to").is_nothing());
    }
}

/// Regression: the script started again, and wrote after the reply to CLIENT KILL.
#[test]
fn a_script_does_not_start_again_for_a_killed_client() {
    for server in SERVERS {
        let node = server.node();
        let mut admin = node.connect();
        run_all(&mut admin, &["MSET {b}from 1 other 1"]);
        // The undeclared key makes it start again.
        let script = HeldScript::start_around(&node, READ_FROM, "redis.call('INCR', 'other')");
        let clients = admin.run("CLIENT LIST").text();
        let line = clients.lines().find(|line| line.contains("cmd=eval")).unwrap();
        let id = line.split([' ', '=']).nth(1).unwrap();
        assert_eq!(admin.call(&["CLIENT", "KILL", "ID", id]), Reply::Integer(1));
        script.release();
        eventually("the script is refused", || {
            admin.run("INFO errorstats").text().contains("errorstat_TRYAGAIN").then_some(())
        });
        assert_eq!(admin.run("GET other"), Reply::bulk("1"));
    }
}

/// Regression: FAILOVER waited for the script, whatever its timeout.
#[test]
fn failover_waits_only_for_a_script_that_has_written_and_only_until_its_timeout() {
    for server in SERVERS {
        let [primary, replica] = pair(server);
        let writer = HeldScript::start(&primary);
        run_all(&mut primary.connect(), &["FAILOVER TIMEOUT 50"]);
        wait_for_info(&primary, "master_failover_state", "no-failover");
        run_all(&mut primary.connect(), &["SET other 3"]);
        assert_eq!(writer.release().read(), Reply::ok());

        let mut reader = start_endless_script(&primary, &["{b}from"]);
        run_all(&mut primary.connect(), &["FAILOVER"]);
        wait_until_replica_of(&primary, &replica);
        assert!(reader.read().error().starts_with("TRYAGAIN"));
        assert_same_data(&[&replica, &primary]);
    }
}

/// Regression: BGSAVE replied before its snapshot point.
#[test]
fn a_snapshot_has_no_write_that_follows_the_reply_to_bgsave() {
    for server in SERVERS {
        let mut node = server.node();
        let mut client = node.connect();
        run_all(&mut client, &["MSET {b}from 1 kept 1"]);
        let script = HeldScript::start_around(&node, READ_FROM, "");
        client.send_command(&["BGSAVE"]);
        client.send_command(&["DEL", "kept"]);
        wait_for_info(&node, "rdb_bgsave_in_progress", "1");
        script.release().read();
        assert!(!client.read().is_error());
        assert_eq!(client.read(), Reply::Integer(1));
        wait_for_info(&node, "rdb_bgsave_in_progress", "0");
        kill(&mut node);
        node.start_again();
        assert_eq!(node.connect().run("GET kept"), Reply::bulk("1"));
    }
}

/// Regression: a script's time included the slices of the other scripts on its worker.
#[test]
fn a_script_is_busy_only_after_its_own_running_time() {
    const SCRIPTS: usize = 8;
    const THRESHOLD: Duration = Duration::from_millis(200);
    let node = Node::ringfort(1);
    config_set(&node, "busy-reply-threshold", &THRESHOLD.as_millis().to_string());
    let mut clients = [(); SCRIPTS].map(|()| node.connect());
    let began = Instant::now();
    for (key, client) in clients.iter_mut().enumerate() {
        client.send_command(&["EVAL", "while true do end", "1", &key.to_string()]);
    }
    eventually("a script is busy", || node.log().contains("still in execution").then_some(()));
    // They take turns, and a slow machine can only lengthen those.
    assert!(began.elapsed() > 2 * THRESHOLD);
}

#[test]
fn bgsave_fails_once_the_script_that_it_waits_for_is_busy() {
    let node = Server::Ours(4).node();
    let _script = HeldScript::start(&node);
    let mut admin = node.connect();
    admin.send_command(&["BGSAVE"]);
    wait_for_info(&node, "rdb_bgsave_in_progress", "1");
    run_all(&mut node.connect(), &["CONFIG SET busy-reply-threshold 1"]);
    assert!(admin.read().error().starts_with("BUSY"));
}

/// Each script must not get a timeout of its own.
#[test]
fn a_promotion_completes_behind_a_queue_of_endless_scripts() {
    // With a second for each, the promotion would outlast the client's timeout.
    const SCRIPTS: usize = 70;
    let [_primary, replica] = pair(Server::Ours(2));
    config_set(&replica, "busy-reply-threshold", "0");
    let mut clients = [(); SCRIPTS].map(|()| replica.connect());
    for client in &mut clients {
        client.send_command(&["EVAL_RO", "redis.call('DBSIZE') while true do end", "0"]);
    }
    let mut observer = replica.connect();
    eventually("the scripts have arrived", || {
        let count = observer.run("CLIENT LIST").text().matches("cmd=eval_ro").count();
        (count == SCRIPTS).then_some(())
    });
    promote(&replica);
}

#[test]
fn a_script_that_a_promotion_interrupts_may_have_published() {
    let [_primary, replica] = pair(Server::Ours(1));
    let mut subscriber = replica.connect();
    assert!(!subscriber.run("SUBSCRIBE news").is_error());
    let script = HeldScript::start_around(&replica, "redis.call('PUBLISH', 'news', 'early')", "");
    promote(&replica);
    assert!(script.read().error().starts_with("TRYAGAIN"));
    assert_eq!(subscriber.read().texts(), ["message", "news", "early"]);
}

#[test]
fn a_fifth_script_waits_for_the_four_long_scripts_of_its_worker() {
    let node = Node::ringfort(1);
    config_set(&node, "busy-reply-threshold", "0");
    let mut client = node.connect();
    let _three = ["a", "b", "c"].map(|key| start_endless_script(&node, &[key]));
    assert_eq!(client.call(&["EVAL", "return 4", "1", "e"]), Reply::Integer(4));
    let _fourth = start_endless_script(&node, &["d"]);
    client.send_command(&["EVAL", "return 5", "1", "e"]);
    assert_eq!(client.read_within(Duration::from_millis(200)), None);
    kill_script(&node);
    assert_eq!(client.read(), Reply::Integer(5));
}

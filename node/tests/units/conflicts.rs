//! A unit that has not written does not delay the node's own work.

use std::time::{Duration, Instant};

use crate::common::append_only::{kill, run_all, wait_for_info};
use crate::common::client::frame;
use crate::common::cluster::wait_until_replica_of;
use crate::common::long_running::{HeldScript, kill_script, start_endless_script};
use crate::common::replication::{
    Server, assert_same_data, config_set, number, promote, replica_of, wait_until_caught_up,
};
use crate::common::tracking::{read_reply, tracking};
use crate::common::{Node, Reply, eventually};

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

/// Sets all keys of [`pair`] to 2, and waits until the replica has applied that.
fn overwrite(primary: &Node, replica: &Node) {
    run_all(&mut primary.connect(), &["MSET {b}from 2 {b}to 2 other 2"]);
    wait_until_caught_up(primary, replica);
}

fn save(node: &Node) {
    // The snapshot of a full sync may not have ended yet.
    eventually("BGSAVE starts", || (!node.connect().run("BGSAVE").is_error()).then_some(()));
    wait_for_info(node, "rdb_bgsave_in_progress", "0");
}

/// Regression: the stream and the promotion waited for the script.
#[test]
fn a_script_continues_on_the_old_values_of_its_keys() {
    for server in SERVERS {
        let [primary, replica] = pair(server);
        let script = HeldScript::start_around(&replica, READ_FROM, READ_TO);
        overwrite(&primary, &replica);
        promote(&replica);
        run_all(&mut replica.connect(), &["DEL {b}from", "FLUSHALL"]);
        assert_eq!(script.release().read().texts(), ["1", "1"]);
    }
}

#[test]
fn a_transaction_continues_on_the_old_values_of_its_keys() {
    for server in SERVERS {
        let [primary, replica] = pair(server);
        let script = HeldScript::pause_transaction(&replica, &["GET {b}to"], &["GET other"]);
        overwrite(&primary, &replica);
        assert_eq!(script.release().read().to_string(), r#"["1", +OK, "1"]"#);
    }
}

#[test]
fn a_script_starts_again_if_copies_are_not_enough() {
    for server in SERVERS {
        let [primary, replica] = pair(server);
        let read_other = "result[2] = redis.call('GET', 'other')";
        let script = HeldScript::start_around(&replica, READ_FROM, read_other);
        overwrite(&primary, &replica);
        assert_eq!(script.release().read().texts(), ["2", "2"]);
    }
}

/// Regression: the snapshot point waited for the script.
#[test]
fn a_script_that_writes_after_a_snapshot_point_starts_again() {
    for server in SERVERS {
        let [primary, replica] = pair(server);
        let add = "result = redis.pcall('INCRBY', KEYS[2], result[1])";
        let script = HeldScript::start_around(&primary, READ_FROM, add);
        save(&primary);
        run_all(&mut primary.connect(), &["SET {b}from 10"]);
        assert_eq!(script.release().read(), Reply::Integer(11));
        assert_same_data(&[&primary, &replica]);
    }
}

#[test]
fn a_script_with_undeclared_keys_fails_after_its_last_attempt() {
    for server in SERVERS {
        let [primary, replica] = pair(server);
        config_set(&replica, "read-conflict-timeout", "0");
        let script = HeldScript::start_around(&replica, "redis.call('GET', 'other')", "");
        let mut observer = replica.connect();
        eventually("the script fails", || {
            overwrite(&primary, &replica);
            observer.run("INFO errorstats").text().contains("errorstat_TRYAGAIN").then_some(())
        });
        assert!(script.read().error().starts_with("TRYAGAIN"));
    }
}

#[test]
fn a_transaction_starts_again_before_its_first_write() {
    for server in SERVERS {
        let [primary, replica] = pair(server);
        config_set(&primary, "read-conflict-timeout", "500");
        let script = HeldScript::pause_transaction(&primary, &["GET {b}to"], &["INCR {b}to"]);
        // The scan that follows the snapshot point waits for the second attempt.
        eventually("BGSAVE starts", || (!primary.connect().run("BGSAVE").is_error()).then_some(()));
        assert_eq!(script.release().read().to_string(), r#"["1", +OK, :2]"#);
        assert_same_data(&[&primary, &replica]);
    }
}

#[test]
fn a_script_that_is_repeated_publishes_once() {
    let [primary, replica] = pair(Server::Ours(4));
    config_set(&replica, "read-conflict-timeout", "0");
    let mut subscriber = replica.connect();
    run_all(&mut subscriber, &["SUBSCRIBE news"]);
    let script = HeldScript::start_around(&replica, "redis.call('PUBLISH', 'news', 'once')", "");
    overwrite(&primary, &replica);
    assert_eq!(script.release().read(), Reply::ok());
    assert_eq!(subscriber.read().texts(), ["message", "news", "once"]);
    assert_eq!(subscriber.run("PING").texts(), ["pong", ""]);
}

/// Regression: the second attempt overtook the stream, which had no reservation, and was interrupted too.
#[test]
fn a_busy_script_loses_only_one_attempt_to_a_write() {
    // Having published, a second attempt fails if it is interrupted.
    let source = "redis.call('PUBLISH', 'news', 'once')
        local value = redis.call('GET', 'other')
        while value == '1' do end
        return value";
    let [primary, replica] = pair(Server::Ours(4));
    run_all(&mut replica.connect(), &["CONFIG SET read-conflict-timeout 0 busy-reply-threshold 1"]);
    let mut client = replica.connect();
    client.send_command(&["EVAL", source, "0"]);
    eventually("the script is busy", || replica.log().contains("still in execution").then_some(()));
    run_all(&mut primary.connect(), &["SET other 2"]);
    assert_eq!(client.read(), Reply::bulk("2"));
}

/// Regression: the script started again, and wrote after the reply to CLIENT KILL.
#[test]
fn a_script_does_not_start_again_for_a_killed_client() {
    for server in SERVERS {
        let node = server.node();
        let mut admin = node.connect();
        run_all(&mut admin, &["MSET {b}from 1 {b}to 1"]);
        let script = HeldScript::start_around(&node, READ_FROM, "redis.call('INCR', KEYS[2])");
        // The script continues on copies, so its write makes it start again.
        save(&node);
        let clients = admin.run("CLIENT LIST").text();
        let line = clients.lines().find(|line| line.contains("cmd=eval")).unwrap();
        let id = line.split([' ', '=']).nth(1).unwrap();
        assert_eq!(admin.call(&["CLIENT", "KILL", "ID", id]), Reply::Integer(1));
        script.release();
        eventually("the script is refused", || {
            admin.run("INFO errorstats").text().contains("errorstat_TRYAGAIN").then_some(())
        });
        assert_eq!(admin.run("GET {b}to"), Reply::bulk("1"));
    }
}

#[test]
fn a_client_that_caches_an_old_value_is_told_of_the_change() {
    let [primary, replica] = pair(Server::Ours(4));
    config_set(&replica, "busy-reply-threshold", "0");
    let source = "redis.log(redis.LOG_WARNING, 'started')
        repeat until type(redis.pcall('OBJECT', 'FREQ', KEYS[1])) ~= 'table'
        return redis.call('GET', KEYS[2])";
    let mut client = tracking(replica.connect(), "");
    client.send(&frame(&["EVAL_RO", source, "2", "{b}from", "{b}to"]));
    eventually("the script starts", || replica.log().contains("started").then_some(()));
    overwrite(&primary, &replica);
    config_set(&replica, "maxmemory-policy", "volatile-lfu");
    // An invalidation before the reply would let the client cache the old value.
    assert_eq!(read_reply(&mut client), (Vec::new(), Reply::bulk("1")));
    client.send_command(&["PING"]);
    assert!(read_reply(&mut client).0.contains(&"{b}to".to_owned()));
}

#[test]
fn old_values_are_freed_with_their_script() {
    const VALUE_BYTES: i64 = 16 << 20;
    let [primary, replica] = pair(Server::Ours(4));
    run_all(&mut primary.connect(), &[&format!("SETRANGE {{b}}to {VALUE_BYTES} x")]);
    wait_until_caught_up(&primary, &replica);
    let dataset_bytes = || number(&replica, "used_memory_dataset");
    let full_bytes = dataset_bytes();
    let script = HeldScript::start_around(&replica, "", "result = redis.call('STRLEN', KEYS[2])");
    overwrite(&primary, &replica);
    assert_eq!(script.release().read(), Reply::Integer(VALUE_BYTES + 1));
    eventually("the value is freed", || {
        (dataset_bytes() < full_bytes - VALUE_BYTES / 2).then_some(())
    });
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
        kill_script(&primary);
        assert!(reader.read().is_error());
        assert_same_data(&[&replica, &primary]);
    }
}

/// Regression: the snapshot never ended.
#[test]
fn a_snapshot_ends_beside_an_endless_script_with_undeclared_keys() {
    let node = Server::Ours(4).node();
    run_all(&mut node.connect(), &["SET {b}from 1", "CONFIG SET read-conflict-timeout 10"]);
    let script = HeldScript::start_around(&node, "redis.call('GET', 'other')", "");
    // Each snapshot interrupts it at least once, and it has three attempts.
    (0..3).for_each(|_| save(&node));
    assert!(script.read().error().starts_with("TRYAGAIN"));
}

/// Regression: BGSAVE replied before its snapshot point.
#[test]
fn a_snapshot_has_no_write_that_follows_the_reply_to_bgsave() {
    for server in SERVERS {
        let mut node = server.node();
        let mut client = node.connect();
        run_all(&mut client, &["MSET {b}from 1 kept 1"]);
        let script = HeldScript::start_around(&node, READ_FROM, "");
        let replies = client.pipeline(&[vec!["BGSAVE"], vec!["DEL", "kept"]]);
        assert_eq!(replies[1], Reply::Integer(1));
        script.release().read();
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

/// A login changes the tracking table, which copies do not have.
#[test]
fn a_transaction_with_a_login_keeps_its_keys() {
    let [primary, replica] = pair(Server::Ours(4));
    config_set(&replica, "read-conflict-timeout", "0");
    let later = ["CLIENT TRACKING ON", "AUTH default any", "GET {b}to"];
    let script = HeldScript::pause_transaction(&replica, &[], &later);
    overwrite(&primary, &replica);
    assert_eq!(script.release().read().to_string(), r#"[+OK, +OK, +OK, "2"]"#);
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

/// A repeated attempt locks all keys, so it would stop the new primary.
#[test]
fn a_script_that_a_promotion_interrupts_does_not_start_again() {
    let [_primary, replica] = pair(Server::Ours(4));
    config_set(&replica, "read-conflict-timeout", "0");
    let script = HeldScript::start_around(&replica, "redis.call('GET', 'other')", "");
    promote(&replica);
    assert!(script.read().error().starts_with("TRYAGAIN"));
}

//! A suspended unit delays only the clients of its keys. All keys with `{t}` share a stripe.

use std::net::TcpListener;
use std::time::Duration;

use crate::common::append_only::run_all;
use crate::common::long_running::{
    HeldMigrate, kill_script, start_blocked_client, start_endless_script,
};
use crate::common::replication::{Server, assert_same_data, config_set, number, replica_of};
use crate::common::{Client, Node, Reply, Start, eventually};

const WORKERS: [usize; 2] = [1, 4];

/// Lua code that waits until the eviction policy is LFU. The script's first key must exist.
const AT_GATE: &str = "redis.log(redis.LOG_WARNING, 'at the gate')
    repeat
        local reply = redis.pcall('OBJECT', 'FREQ', KEYS[1])
    until type(reply) ~= 'table' or not reply.err:find('LFU')";

fn node(workers: usize) -> Node {
    Start::ringfort(workers).option("--busy-reply-threshold", "0").node()
}

/// Runs `lines` as a transaction, and returns the reply to EXEC.
fn exec(client: &mut Client, lines: &[&str]) -> Reply {
    run_all(client, &["MULTI"]);
    run_all(client, lines);
    client.run("EXEC")
}

/// Sends `line` on a new connection, and returns that once the command waits for a lock.
fn start_waiting(node: &Node, line: &[&str]) -> Client {
    let waits = number(node, "claim_waits");
    let mut client = node.connect();
    client.send_command(line);
    eventually("the command waits", || (number(node, "claim_waits") > waits).then_some(()));
    assert_eq!(client.read_within(Duration::from_millis(1)), None);
    client
}

/// Regression: these waited for any long write in their stripe.
#[test]
fn units_on_other_keys_of_the_stripe_do_not_wait() {
    const INCREMENT: &str = "EVAL \"return redis.call('INCR', KEYS[1])\" 1 {t}counter";
    const UNDECLARED: &str = "EVAL \"return redis.call('INCR', '{t}counter')\" 0";
    const SLOW: &str =
        "EVAL \"for i = 1, 3e6 do end return redis.call('INCR', KEYS[1])\" 1 {t}counter";
    const LARGE: &str = "EVAL \"return redis.call('APPEND', KEYS[1], 'x')\" 1 {t}large";
    for workers in WORKERS {
        let node = node(workers);
        let replica = replica_of(&node, Server::Ours(workers));
        let mut client = node.connect();
        run_all(&mut client, &["SET {t}locked 1", "SETRANGE {t}large 99999 x", "SADD {t}set a b"]);
        let holder = HeldMigrate::start(&node, "{t}locked");
        let mut waiter = start_waiting(&node, &["INCR", "{t}locked"]);

        assert_eq!(client.run("WATCH {t}counter"), Reply::ok());
        assert_eq!(exec(&mut client, &["INCR {t}counter"]).members(), [Reply::Integer(1)]);
        assert_eq!(client.run(INCREMENT), Reply::Integer(2));
        assert_eq!(client.run(UNDECLARED), Reply::Integer(3));
        assert_eq!(exec(&mut client, &[INCREMENT]).members(), [Reply::Integer(4)]);
        assert_eq!(client.run(SLOW), Reply::Integer(5));
        assert_eq!(client.run(LARGE), Reply::Integer(100_001));

        let mut blocked = start_blocked_client(&node, "{t}list");
        assert!(!exec(&mut client, &["RPUSH {t}list first second"]).is_error());
        assert_eq!(blocked.read().texts(), ["{t}list", "first"]);
        assert_eq!(blocked.run("BLPOP {t}list 0").texts(), ["{t}list", "second"]);

        config_set(&node, "long-command-threshold", "0");
        assert_eq!(client.run("SUNIONSTORE {t}copy {t}set"), Reply::Integer(2));
        assert_eq!(number(&node, "long_commands"), 1);

        assert_eq!(holder.release().read(), Reply::ok());
        assert_eq!(waiter.read(), Reply::Integer(1));
        assert_same_data(&[&node, &replica]);
    }
}

#[test]
fn a_script_that_meets_a_locked_key_waits_and_runs_once() {
    const SCRIPT: &str = "redis.call('INCR', KEYS[1]) return redis.call('INCR', '{t}locked')";
    for workers in WORKERS {
        let node = node(workers);
        let replica = replica_of(&node, Server::Ours(workers));
        let mut client = node.connect();
        client.run("SET {t}locked 10");
        let holder = HeldMigrate::start(&node, "{t}locked");
        let tasks = number(&node, "multi_shard_commands");
        client.send_command(&["EVAL", SCRIPT, "1", "{t}counter"]);
        let has_restarted = || number(&node, "multi_shard_commands") > tasks;
        eventually("the script restarts", || has_restarted().then_some(()));
        assert_eq!(node.connect().run("GET {t}counter"), Reply::NullBulk);
        assert_eq!(holder.release().read(), Reply::ok());
        assert_eq!(client.read(), Reply::Integer(1));
        assert_eq!(client.run("GET {t}counter").number(), 1);
        assert_same_data(&[&node, &replica]);
    }
}

#[test]
fn a_script_that_needs_an_undeclared_key_after_its_first_slice_locks_the_node() {
    const SCRIPT: &str = "for i = 1, 3e6 do end redis.call('GET', 'late')
        redis.log(redis.LOG_WARNING, 'the key is read') while true do end";
    for workers in WORKERS {
        let mut node = node(workers);
        let mut runner = node.connect();
        runner.send_command(&["EVAL", SCRIPT, "0"]);
        assert!(node.wait_for_log("the key is read"));
        let mut waiter = start_waiting(&node, &["INCR", "other"]);
        kill_script(&node);
        assert_eq!(waiter.read(), Reply::Integer(1));
    }
}

/// Regression: the transaction waited for the whole node with its clock frozen, so its lock had
/// expired when it was granted.
#[test]
fn a_transaction_that_waits_for_the_node_gets_a_new_time() {
    let script = format!("{AT_GATE} return redis.call('SET', 'lock', 1, 'NX', 'PX', 100000)");
    for workers in WORKERS {
        let mut node = node(workers);
        let mut runner = node.connect();
        let mut client = node.connect();
        run_all(&mut client, &["SET gate 1", "SET migrated 1", "CONFIG RESETSTAT"]);
        let migrate = HeldMigrate::start(&node, "migrated");
        run_all(&mut runner, &["MULTI"]);
        runner.call(&["EVAL", &script, "1", "gate"]);
        runner.send_command(&["EXEC"]);
        assert!(node.wait_for_log("at the gate"));
        config_set(&node, "maxmemory-policy", "volatile-lfu");
        client.run("SET timer 1 PX 50");
        eventually("time passes", || client.run("GET timer").is_nothing().then_some(()));
        client.run("SET earlier 1 PX 99990");
        migrate.release().read();
        assert_eq!(runner.read().to_string(), "[+OK]");
        let [earlier, lock] =
            ["earlier", "lock"].map(|key| client.call(&["PEXPIRETIME", key]).integer());
        assert!(lock >= earlier, "{workers} workers: {lock} < {earlier}");
    }
}

/// Regression: a script's clock is frozen, so it saw keys that had expired before a write that it saw.
#[test]
fn a_script_that_locks_a_key_late_sees_no_earlier_time() {
    const ENDINGS: [&str; 2] = [
        "return redis.call('PTTL', 'lease') <= 100010",
        "redis.call('GET', 'marker') redis.call('SET', KEYS[1], 1, 'PX', 100000)
        return redis.call('PEXPIRETIME', KEYS[1]) >= tonumber(redis.call('GET', 'marker'))",
    ];
    for (workers, ending) in WORKERS.into_iter().flat_map(|it| ENDINGS.map(|ending| (it, ending))) {
        let mut node = node(workers);
        let mut runner = node.connect();
        let mut client = node.connect();
        client.run("SET gate 1");
        runner.send_command(&["EVAL", &format!("{AT_GATE} {ending}"), "1", "gate"]);
        assert!(node.wait_for_log("at the gate"));
        client.run("SET timer 1 PX 20");
        eventually("time passes", || client.run("GET timer").is_nothing().then_some(()));
        client.run("SET lease 1 PX 100000");
        let expiry = client.run("PEXPIRETIME lease").integer();
        // Each worker's clock may be a few milliseconds old.
        client.run(&format!("SET marker {}", expiry - 10));
        config_set(&node, "maxmemory-policy", "volatile-lfu");
        assert_eq!(runner.read(), Reply::Integer(1), "{workers} workers: {ending}");
    }
}

/// Regression: a script saw a key alive, but not an undeclared one that expires later.
#[test]
fn keys_expire_in_order_for_a_script() {
    let source =
        format!("{AT_GATE} return redis.call('EXISTS', 'later') - redis.call('EXISTS', KEYS[2])");
    let script = ["EVAL", &source, "2", "gate", "earlier"];
    for (workers, can_restart) in WORKERS.into_iter().flat_map(|it| [(it, true), (it, false)]) {
        let mut node = node(workers);
        let mut runner = node.connect();
        let mut client = node.connect();
        run_all(&mut runner, &["SET gate 1", "SET earlier 1 PX 300", "SET later 1 PX 310"]);
        if can_restart {
            runner.send_command(&script);
        } else {
            runner.run("MULTI");
            runner.call(&script);
            runner.send_command(&["EXEC"]);
        }
        assert!(node.wait_for_log("at the gate"));
        // That is long enough for several cycles of active expiry.
        client.run("SET timer 1 PX 800");
        eventually("time passes", || client.run("GET timer").is_nothing().then_some(()));
        config_set(&node, "maxmemory-policy", "volatile-lfu");
        let reply = runner.read();
        let difference = if can_restart { &reply } else { &reply.members()[0] };
        assert!(difference.integer() >= 0, "{workers} workers, can restart: {can_restart}");
    }
}

/// Regression: other clients' reads must not delete a key that is alive for a script which cannot
/// restart. A write that reads an expired key must still delete it, also on the replica.
#[test]
fn reads_leave_expired_keys_to_a_script_that_cannot_restart() {
    let source = format!(
        "redis.call('SET', KEYS[1], 1) redis.call('SET', KEYS[2], 1, 'PX', 100000)
        local began = redis.call('PEXPIRETIME', KEYS[2]) - 100000 {AT_GATE}
        return {{began, redis.call('EXISTS', 'lease')}}"
    );
    for workers in WORKERS {
        let mut node = node(workers);
        let replica = replica_of(&node, Server::Ours(2));
        let mut runner = node.connect();
        let mut client = node.connect();
        run_all(&mut runner, &["SADD source a", "PEXPIRE source 500", "SET lease 1 PX 500"]);
        let expiry = runner.run("PEXPIRETIME lease").integer();
        runner.run("MULTI");
        runner.call(&["EVAL", &source, "2", "gate", "clock"]);
        runner.send_command(&["EXEC"]);
        assert!(node.wait_for_log("at the gate"));
        client.run("SET timer 1 PX 600");
        eventually("time passes", || client.run("GET timer").is_nothing().then_some(()));

        assert!(client.run("GET lease").is_nothing());
        assert!(exec(&mut client, &["GET lease"]).members()[0].is_nothing());
        assert!(client.call(&["EVAL", "return redis.call('GET', 'lease')", "0"]).is_nothing());
        assert_eq!(client.run("PFCOUNT lease"), Reply::Integer(0));
        assert_eq!(exec(&mut client, &["PFCOUNT lease"]).members()[0], Reply::Integer(0));
        // PFCOUNT still stores its estimate, which is in bytes 8 to 15.
        run_all(&mut client, &["PFADD visitors a", "PFCOUNT visitors"]);
        assert_eq!(client.run("BITFIELD_RO visitors GET u8 #8").members()[0], Reply::Integer(1));
        assert_eq!(client.run("DEL visitors"), Reply::Integer(1));
        assert_eq!(client.run("SUNIONSTORE copy source"), Reply::Integer(0));

        config_set(&node, "maxmemory-policy", "volatile-lfu");
        let reply = runner.read();
        let results = reply.members()[0].members();
        let was_alive = results[0].integer() <= expiry;
        assert_eq!(results[1], Reply::Integer(was_alive.into()), "{workers} workers");
        eventually("the keys expire", || (client.run("DBSIZE").integer() == 2).then_some(()));
        assert_same_data(&[&node, &replica]);
    }
}

/// Regression: nothing was evicted from the stripes of a suspended unit.
#[test]
fn writes_evict_other_keys_but_no_locked_one() {
    const VALUE_BYTES: i64 = 100_000;
    for workers in WORKERS {
        let node = node(workers);
        let replica = replica_of(&node, Server::Ours(2));
        let mut client = node.connect();
        // Most keys are locked, so that sampling has to search for the others.
        let locked: Vec<_> = (0..3000).map(|number| format!("{{t}}locked{number}")).collect();
        let locked: Vec<_> = locked.iter().map(String::as_str).collect();
        client.pipeline(&locked.iter().map(|key| vec!["SET", key, "old"]).collect::<Vec<_>>());
        let limit = number(&node, "mem_counted_for_evict") + 50 * VALUE_BYTES;
        let mut script = start_endless_script(&node, &locked);
        config_set(&node, "maxmemory-policy", "allkeys-lru");
        config_set(&node, "maxmemory", &limit.to_string());
        for key in 0..500 {
            client.run(&format!("SETRANGE {{t}}{key} {VALUE_BYTES} x")).integer();
        }
        assert!(number(&node, "evicted_keys") >= 400);
        config_set(&node, "maxmemory", "0");
        kill_script(&node);
        assert!(script.read().is_error());
        assert_eq!(client.call(&[&["EXISTS"], &locked[..]].concat()), Reply::Integer(3000));
        assert_same_data(&[&node, &replica]);
    }
}

/// Regression: MIGRATE stopped the node if it had a key in every stripe.
#[test]
fn migrate_of_keys_in_all_stripes_delays_no_other_key() {
    for workers in WORKERS {
        let node = node(workers);
        let target = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = target.local_addr().unwrap().port();
        let (mut mover, mut other) = (node.connect(), node.connect());
        other.run("SET key0 value");
        let keys: Vec<_> = (0..5000).map(|number| format!("key{number}")).collect();
        let line = format!("MIGRATE 127.0.0.1 {port} \"\" 0 600000 KEYS {}", keys.join(" "));
        mover.send_command(&crate::common::client::words(&line));
        let migration = target.accept().unwrap();
        assert_eq!(other.run("SET other value"), Reply::ok());
        drop((migration, target));
        assert!(mover.read().is_error());
    }
}

/// Regression: a long write took its keys out of INFO's counts.
#[test]
fn info_counts_the_keys_of_a_long_write() {
    for workers in WORKERS {
        let node = node(workers);
        let (mut writer, mut other) = (node.connect(), node.connect());
        let fill = "for n = 1, 100000 do redis.call('ZADD', KEYS[1], n, n) end";
        writer.call(&["EVAL", fill, "1", "source"]);
        run_all(&mut writer, &["EXPIRE source 1000", "SET out old"]);
        eventually("INFO runs during the write", || {
            let before = number(&node, "long_commands");
            writer.send_command(&["ZUNIONSTORE", "out", "1", "source"]);
            eventually("it starts", || (number(&node, "long_commands") > before).then_some(()));
            let keyspace = other.run("INFO keyspace").text();
            let early = writer.read_within(Duration::from_millis(1));
            let is_during = early.is_none();
            assert_eq!(early.unwrap_or_else(|| writer.read()), Reply::Integer(100_000));
            is_during.then_some(()).filter(|()| keyspace.contains("db0:keys=2,expires=1,"))
        });
    }
}

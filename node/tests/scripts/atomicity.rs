//! Scripts are atomic and isolated, whichever workers own their keys and whether or not the keys
//! are declared. A script that does not finish causes BUSY errors for waiting clients, and can be
//! killed.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread;

use crate::common::client::words as split;
use crate::common::cluster::cluster;
use crate::common::replication::Server;
use crate::common::words::{command, words};
use crate::common::{Client, Node, Random, Reply, Start, eventually};

/// The number of account keys in the transfer test: enough that each of four workers owns some.
const ACCOUNTS: usize = 12;
const EACH: i64 = 100;

/// A Lua script that moves an amount between two account keys, and records and counts the transfer.
/// It builds the key names itself from ARGV.
const TRANSFER: &str = "local from, to = 'account:' .. ARGV[1], 'account:' .. ARGV[2] \
redis.call('DECRBY', from, ARGV[3]) \
redis.call('RPUSH', 'moves:' .. ARGV[1], ARGV[2]) \
redis.call('INCRBY', to, ARGV[3]) \
return redis.call('INCR', 'moves')";

const SUM: &str = "local sum = 0 \
for number = 0, 11 do sum = sum + redis.call('GET', 'account:' .. number) end \
return sum";

fn accounts() -> Vec<String> {
    (0..ACCOUNTS).map(|number| format!("account:{number}")).collect()
}

fn open_accounts(client: &mut Client) {
    for account in accounts() {
        assert_eq!(client.call(&["SET", &account, &EACH.to_string()]), Reply::ok());
    }
}

/// Returns a command that runs a random transfer between accounts as EVAL, EVALSHA or FCALL,
/// declaring none, one or all of its keys. `digest` is the transfer script's SHA1.
fn transfer(random: &mut Random, digest: &str) -> Vec<Vec<u8>> {
    let (from, to) = (random.below(ACCOUNTS).to_string(), random.below(ACCOUNTS).to_string());
    let mut words = match random.below(3) {
        0 => command(&["EVAL", TRANSFER]),
        1 => command(&["EVALSHA", digest]),
        _ => command(&["FCALL", "transfer"]),
    };
    let keys = [
        format!("account:{from}"),
        format!("account:{to}"),
        format!("moves:{from}"),
        "moves".to_owned(),
    ];
    let told = *random.pick(&[0, 1, 1, 4]);
    words.push(told.to_string().into_bytes());
    words.extend(command(&keys[..told]));
    words.extend(words![from, to, random.between(-30, 30).to_string()]);
    words
}

fn check_transfers(node: &Node) {
    const CLIENTS: u64 = 5;
    const MOVES: i64 = 120;
    let mut client = node.connect();
    open_accounts(&mut client);
    let digest = client.call(&["SCRIPT", "LOAD", TRANSFER]).text();
    let library = format!(
        "#!lua name=bank\nredis.register_function('transfer', function(KEYS, ARGV) {TRANSFER} end)"
    );
    assert_eq!(client.call(&["FUNCTION", "LOAD", &library]).text(), "bank");
    let moving = AtomicBool::new(true);
    let looks = AtomicI64::new(0);
    thread::scope(|scope| {
        let movers: Vec<_> = (0..CLIENTS)
            .map(|seed| {
                let digest = &digest;
                scope.spawn(move || {
                    let mut client = node.connect();
                    let mut random = Random::new(seed);
                    for _ in 0..MOVES {
                        let transfer = transfer(&mut random, digest);
                        let reply = if random.one_in(4) {
                            let commands = [words!["MULTI"], transfer, words!["EXEC"]];
                            client.pipeline(&commands).pop().unwrap().members()[0].clone()
                        } else {
                            client.call(&transfer)
                        };
                        assert!(reply.integer() > 0);
                    }
                })
            })
            .collect();
        for watcher in 0..3 {
            let (moving, looks) = (&moving, &looks);
            scope.spawn(move || {
                let mut client = node.connect();
                while moving.load(Ordering::Relaxed) {
                    let sum = look(&mut client, watcher);
                    assert_eq!(
                        sum,
                        ACCOUNTS as i64 * EACH,
                        "partial transfer seen by watcher {watcher}"
                    );
                    looks.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let ended: Vec<_> = movers.into_iter().map(|mover| mover.join()).collect();
        moving.store(false, Ordering::Relaxed);
        assert!(ended.iter().all(Result::is_ok), "a transfer client failed");
    });
    assert!(looks.load(Ordering::Relaxed) > 0);
    // Each transfer was applied once, even if it was restarted with more locks.
    let moves = CLIENTS as i64 * MOVES;
    assert_eq!(client.run("GET moves").number(), moves);
    let noted = (0..ACCOUNTS).map(|number| client.run(&format!("LLEN moves:{number}")).integer());
    assert_eq!(noted.sum::<i64>(), moves);
    assert_eq!(look(&mut client, 0), ACCOUNTS as i64 * EACH);
}

/// Returns the sum of all accounts, read atomically with MGET, a script or a transaction, depending
/// on `way`.
fn look(client: &mut Client, way: usize) -> i64 {
    let accounts = accounts();
    let sum = |replies: &[Reply]| replies.iter().map(Reply::number).sum();
    match way {
        0 => sum(client.call(&[&["MGET".to_owned()], &accounts[..]].concat()).members()),
        1 => client.call(&["EVAL", SUM, "0"]).integer(),
        _ => {
            let mut commands = vec![words!["MULTI"]];
            commands.extend(accounts.iter().map(|account| words!["GET", account]));
            commands.push(words!["EXEC"]);
            sum(client.pipeline(&commands).pop().unwrap().members())
        }
    }
}

#[test]
fn script_transfers_are_atomic_with_one_worker() {
    check_transfers(&Node::ringfort(1));
}

#[test]
fn script_transfers_are_atomic_with_four_workers() {
    check_transfers(&Node::ringfort(4));
}

/// A blocked client must not get an element that a script pushes and then pops, whichever keys the
/// script accesses in between.
#[test]
fn blocked_client_is_served_only_after_the_script() {
    let node = Node::ringfort(4);
    let (mut client, mut waiting) = (node.connect(), node.connect());
    for number in 0..8 {
        let (list, other) = (format!("list:{number}"), format!("other:{number}"));
        waiting.send_command(&["BLPOP", &list, "0"]);
        eventually("a client waits", || (node.info("blocked_clients") == "1").then_some(()));
        let script = "redis.call('RPUSH', KEYS[1], 'taken away') redis.call('SET', ARGV[1], 'x') \
                      return redis.call('LPOP', KEYS[1])";
        let taken = client.call(&["EVAL", script, "1", &list, &other]);
        assert_eq!(taken, Reply::bulk("taken away"));
        let script =
            "redis.call('RPUSH', KEYS[1], 'left', 'more') return redis.call('GET', ARGV[1])";
        assert_eq!(client.call(&["EVAL", script, "1", &list, &other]), Reply::bulk("x"));
        assert_eq!(waiting.read(), Reply::Array(vec![Reply::bulk(&list), Reply::bulk("left")]));
        assert_eq!(client.call(&["LLEN", &list]), Reply::Integer(1));
    }
}

const BUSY_EVAL: &str =
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";
const BUSY_FUNCTION: &str =
    "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.";

fn soon_busy(workers: usize) -> Node {
    Start::ringfort(workers).option("--busy-reply-threshold", "100").node()
}

/// Waits until the node logs that a running script has exceeded `busy-reply-threshold`.
fn wait_until_busy(node: &mut Node) {
    assert!(node.wait_for_log("Slow script detected"));
}

/// Sends commands continuously while an endless script starts, and asserts that each client that
/// waits for it gets BUSY until SCRIPT KILL ends the script.
fn check_busy(node: &Node) {
    let mut running = node.connect();
    let lines = [
        "GET x",
        "SET x 1",
        "MGET a b c d e f g h",
        "EVAL \"return redis.call('GET', 'x')\" 1 x",
        "EVAL \"return 1\" 0",
        "DBSIZE",
    ];
    thread::scope(|scope| {
        let told: Vec<_> = lines
            .iter()
            .map(|line| {
                let mut client = node.connect();
                assert!(!client.run(line).is_error());
                scope.spawn(move || {
                    loop {
                        if let Reply::Error(text) = client.run(line) {
                            assert_eq!(text, BUSY_EVAL, "{line}");
                            return;
                        }
                    }
                })
            })
            .collect();
        // The script declares all the keys that the other clients need.
        running.send_command(&split("EVAL \"while true do end\" 9 a b c d e f g h x"));
        assert!(told.into_iter().all(|one| one.join().is_ok()), "a client did not get BUSY");
    });
    let mut client = node.connect();
    for line in lines {
        assert_eq!(client.run(line).error(), BUSY_EVAL, "{line}");
    }
    assert_eq!(client.run("FUNCTION STATS").error(), BUSY_EVAL);
    assert_eq!(client.run("FUNCTION KILL").error(), BUSY_EVAL);
    assert_eq!(client.run("SCRIPT KILL"), Reply::ok());
    let ended = running.read();
    assert!(ended.error().starts_with("ERR Script killed by user with SCRIPT KILL"), "{ended}");
    for line in lines {
        assert!(!client.run(line).is_error(), "{line}");
    }
    assert!(client.run("SCRIPT KILL").error().starts_with("NOTBUSY"));
}

#[test]
fn long_script_causes_busy_until_killed_with_one_worker() {
    check_busy(&soon_busy(1));
}

#[test]
fn long_script_causes_busy_until_killed_with_four_workers() {
    check_busy(&soon_busy(4));
}

#[test]
fn long_script_does_not_block_reads_of_unrelated_keys() {
    let mut node = soon_busy(4);
    let (mut running, mut client) = (node.connect(), node.connect());
    running.send_command(&["EVAL", "while true do redis.call('GET', KEYS[1]) end", "1", "key:0"]);
    wait_until_busy(&mut node);
    assert_eq!(client.run("GET key:0").error(), BUSY_EVAL);
    let answers = (0..32).map(|number| client.run(&format!("GET key:{number}")));
    let refused = answers.filter(Reply::is_error).count();
    assert!((1..32).contains(&refused), "{refused} of 32 keys refused");
    // The node looks failed to sentinels, so it may be replaced.
    for number in 0..32 {
        assert_eq!(client.run(&format!("INCR key:{number}")).error(), BUSY_EVAL);
    }
    assert_eq!(client.run("SCRIPT KILL"), Reply::ok());
    assert!(running.read().is_error());
}

/// Regression: the cost of a script's write must not grow with the number of keys that it has
/// already written.
#[test]
fn a_script_may_write_very_many_keys() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    let script = "for number = 1, ARGV[1] do redis.call('SET', KEYS[1] .. number, number) end";
    assert_eq!(client.call(&["EVAL", script, "1", "{x}", "100000"]), Reply::NullBulk);
    assert_eq!(client.run("DBSIZE"), Reply::Integer(100_000));
}

/// Regression: a script that loops on a keyless command such as PING must still yield its worker,
/// so that it can be killed.
#[test]
fn script_looping_on_ping_can_be_killed() {
    for workers in [1, 4] {
        let mut node = soon_busy(workers);
        let (mut running, mut client) = (node.connect(), node.connect());
        let script = "local function ask() while true do redis.call('PING') end end while true do pcall(ask) end";
        running.send_command(&["EVAL", script, "0"]);
        wait_until_busy(&mut node);
        assert_eq!(client.run("SCRIPT KILL"), Reply::ok());
        assert!(running.read().is_error());
    }
}

/// Regression: a script may run CLUSTER queries such as COUNTKEYSINSLOT, which must not deadlock on
/// the stripes that the script has locked. CLUSTER commands that change slots are rejected.
#[test]
fn script_can_query_but_not_change_slots() {
    for workers in [1, 2] {
        let nodes = cluster(&[Server::Ours(workers)], &[]);
        let mut client = nodes[0].connect();
        assert_eq!(client.run("SET x 1"), Reply::ok());
        let mut ask = |question: &str| {
            let script = "return redis.call('CLUSTER', unpack(ARGV))";
            client.call(
                &[&["EVAL", script, "0"], &question.split(' ').collect::<Vec<_>>()[..]].concat(),
            )
        };
        assert_eq!(ask("COUNTKEYSINSLOT 16287"), Reply::Integer(1));
        assert_eq!(ask("GETKEYSINSLOT 16287 9").texts(), ["x"]);
        for change in ["FLUSHSLOT 16287", "SETSLOT 16287 STABLE", "DELSLOTS 16287"] {
            let refused = ask(change);
            assert!(refused.error().contains("not allowed from script"), "{change}: {refused}");
        }
        assert_eq!(ask("COUNTKEYSINSLOT 16287"), Reply::Integer(1));
    }
}

#[test]
fn script_that_has_written_is_unkillable() {
    for keys in [&["0"][..], &["1", "x"]] {
        let mut node = soon_busy(4);
        let (mut running, mut client) = (node.connect(), node.connect());
        let script = "redis.call('SET', 'x', 1) while true do end";
        running.send_command(&[&["EVAL", script], keys].concat());
        wait_until_busy(&mut node);
        assert_eq!(client.run("GET x").error(), BUSY_EVAL);
        assert!(
            client.run("SCRIPT KILL").error().starts_with("UNKILLABLE Sorry the script already")
        );
        assert_eq!(client.run("SHUTDOWN").error(), BUSY_EVAL);
        client.send_command(&["SHUTDOWN", "NOSAVE"]);
        assert!(node.wait().success());
        assert_eq!(running.read_to_close(), b"");
    }
}

#[test]
fn long_function_is_reported_and_needs_function_kill() {
    let mut node = soon_busy(4);
    let (mut running, mut client) = (node.connect(), node.connect());
    let library =
        "#!lua name=library\nredis.register_function('endless', function() while true do end end)";
    assert_eq!(client.call(&["FUNCTION", "LOAD", library]).text(), "library");
    assert!(client.run("FUNCTION STATS").field("running_script").is_nothing());
    running.send_command(&["FCALL", "endless", "1", "x", "argument"]);
    wait_until_busy(&mut node);
    assert_eq!(client.run("GET x").error(), BUSY_FUNCTION);
    let stats = client.run("FUNCTION STATS").field("running_script");
    assert_eq!(stats.field("name"), Reply::bulk("endless"));
    assert_eq!(stats.field("command").texts(), ["FCALL", "endless", "1", "x", "argument"]);
    assert!(stats.field("duration_ms").integer() >= 100);
    assert_eq!(client.run("SCRIPT KILL").error(), BUSY_FUNCTION);
    assert_eq!(client.run("FUNCTION KILL"), Reply::ok());
    assert!(running.read().error().starts_with("ERR Script killed by user with "));
    assert_eq!(client.run("GET x"), Reply::NullBulk);
    assert!(client.run("FUNCTION STATS").field("running_script").is_nothing());
}

/// Regression: keys must not expire or be evicted between two time slices of a script, even with a
/// single worker. Otherwise replicas get the DEL before the script's writes.
#[test]
fn no_key_expires_or_is_evicted_in_the_middle_of_a_script() {
    const SCRIPT: &str = "local function now() local time = redis.call('TIME') return time[1] + time[2] / 1e6 end \
        redis.call('SET', KEYS[1], 'value', 'PX', 1) redis.call('SETRANGE', KEYS[2], 100000000, 'x') \
        local since = now() while now() < since + 0.5 do end return redis.call('EXISTS', KEYS[1], KEYS[2])";
    for workers in [1, 2] {
        let node = Start::ringfort(workers)
            .option("--maxmemory", "80mb")
            .option("--maxmemory-policy", "allkeys-lru")
            .node();
        assert_eq!(
            node.connect().call(&["EVAL", SCRIPT, "2", "brief", "large"]),
            Reply::Integer(2),
            "{workers} shards"
        );
    }
}

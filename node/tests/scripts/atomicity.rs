//! Scripts are atomic and isolated, whatever shards their keys lie on and whether they were told of or not; and one that does not
//! end is reported to those who wait for it, and can be ended.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread;

use crate::common::client::words as split;
use crate::common::cluster::cluster;
use crate::common::replication::Server;
use crate::common::words::{command, words};
use crate::common::{Client, Node, Random, Reply, Start, eventually};

/// Enough that four shards hold some each.
const ACCOUNTS: usize = 12;
const EACH: i64 = 100;

/// Moves an amount between two accounts, and notes it in between: both accounts' keys are put together here.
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

/// A transfer as one of the commands that run scripts, which is told of none, one or all of its keys.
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
                    assert_eq!(sum, ACCOUNTS as i64 * EACH, "half a transfer, watcher {watcher}");
                    looks.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let ended: Vec<_> = movers.into_iter().map(|mover| mover.join()).collect();
        moving.store(false, Ordering::Relaxed);
        assert!(ended.iter().all(Result::is_ok), "a mover failed");
    });
    assert!(looks.load(Ordering::Relaxed) > 0);
    // Each ran once, also where it had to begin again with more shards.
    let moves = CLIENTS as i64 * MOVES;
    assert_eq!(client.run("GET moves").number(), moves);
    let noted = (0..ACCOUNTS).map(|number| client.run(&format!("LLEN moves:{number}")).integer());
    assert_eq!(noted.sum::<i64>(), moves);
    assert_eq!(look(&mut client, 0), ACCOUNTS as i64 * EACH);
}

/// The sum of all accounts, read at once in one of three ways.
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
fn transfers_by_scripts_are_never_seen_half_done_on_one_shard() {
    check_transfers(&Node::ringfort(1));
}

#[test]
fn transfers_by_scripts_are_never_seen_half_done_on_four_shards() {
    check_transfers(&Node::ringfort(4));
}

/// What a script has pushed and taken away again, a client that waits for it must not get, wherever the script had to go
/// between the two.
#[test]
fn who_waits_for_a_list_gets_what_a_script_leaves_there() {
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

fn soon_busy(shards: usize) -> Node {
    Start::ringfort(shards).option("--busy-reply-threshold", "100").node()
}

/// Until the script has run for longer than others are to wait for it.
fn wait_until_busy(node: &mut Node) {
    assert!(node.wait_for_log("Slow script detected"));
}

/// Sends commands without a pause while a script begins that does not end: so each finds itself waiting, and is told.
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
        // Its keys are those that all of them need.
        running.send_command(&split("EVAL \"while true do end\" 9 a b c d e f g h x"));
        assert!(told.into_iter().all(|one| one.join().is_ok()), "somebody was not told");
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
fn whoever_waits_for_a_long_script_is_told_until_it_is_killed_on_one_shard() {
    check_busy(&soon_busy(1));
}

#[test]
fn whoever_waits_for_a_long_script_is_told_until_it_is_killed_on_four_shards() {
    check_busy(&soon_busy(4));
}

#[test]
fn a_long_script_on_one_shard_leaves_the_others_alone() {
    let mut node = soon_busy(4);
    let (mut running, mut client) = (node.connect(), node.connect());
    running.send_command(&["EVAL", "while true do redis.call('GET', KEYS[1]) end", "1", "key:0"]);
    wait_until_busy(&mut node);
    assert_eq!(client.run("GET key:0").error(), BUSY_EVAL);
    let answers = (0..32).map(|number| client.run(&format!("INCR key:{number}")));
    let refused = answers.filter(Reply::is_error).count();
    assert!(node.is_redis() || (1..32).contains(&refused), "{refused} of 32 keys refused");
    assert_eq!(client.run("SCRIPT KILL"), Reply::ok());
    assert!(running.read().is_error());
}

/// Each key was looked for among all that the script had written before.
#[test]
fn a_script_may_write_very_many_keys() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    let script = "for number = 1, ARGV[1] do redis.call('SET', KEYS[1] .. number, number) end";
    assert_eq!(client.call(&["EVAL", script, "1", "{x}", "100000"]), Reply::NullBulk);
    assert_eq!(client.run("DBSIZE"), Reply::Integer(100_000));
}

/// PING is answered by the connection's core, which had no time for anybody else: the node hung for ever.
#[test]
fn a_script_that_only_asks_its_node_can_be_killed() {
    for shards in [1, 4] {
        let mut node = soon_busy(shards);
        let (mut running, mut client) = (node.connect(), node.connect());
        let script = "local function ask() while true do redis.call('PING') end end while true do pcall(ask) end";
        running.send_command(&["EVAL", script, "0"]);
        wait_until_busy(&mut node);
        assert_eq!(client.run("SCRIPT KILL"), Reply::ok());
        assert!(running.read().is_error());
    }
}

/// The answer waited for shards that were the script's: the node hung for ever.
#[test]
fn a_script_asks_about_slots_and_leaves_the_cluster_as_it_is() {
    for shards in [1, 2] {
        let nodes = cluster(&[Server::Ours(shards)], &[]);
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
fn a_script_that_has_written_ends_only_with_the_server() {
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
fn a_long_function_is_named_and_killed_as_one() {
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

/// The databases of a node with one core knew nothing of the blocks that tasks have. So between two time slices of a script its keys
/// expired or were evicted, and replicas got the DEL before the script's writes.
#[test]
fn no_key_expires_or_is_evicted_in_the_middle_of_a_script() {
    const SCRIPT: &str = "local function now() local time = redis.call('TIME') return time[1] + time[2] / 1e6 end \
        redis.call('SET', KEYS[1], 'value', 'PX', 1) redis.call('SETRANGE', KEYS[2], 100000000, 'x') \
        local since = now() while now() < since + 0.5 do end return redis.call('EXISTS', KEYS[1], KEYS[2])";
    for shards in [1, 2] {
        let node = Start::ringfort(shards)
            .option("--maxmemory", "80mb")
            .option("--maxmemory-policy", "allkeys-lru")
            .node();
        assert_eq!(
            node.connect().call(&["EVAL", SCRIPT, "2", "brief", "large"]),
            Reply::Integer(2),
            "{shards} shards"
        );
    }
}

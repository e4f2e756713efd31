//! Long commands, transactions and scripts let other keys be used, and stay atomic.
//!
//! Most tests set `long-command-threshold 0`, which makes every command with an estimate long.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use crate::common::client::frame;
use crate::common::cluster::{begin_move, cluster, outcome};
use crate::common::replication::{Server, assert_same_data, config_set, number, replica_of};
use crate::common::{Client, Node, Reply, Start, eventually};

fn node(workers: usize) -> Node {
    let start = Server::Ours(workers).start().option("--long-command-threshold", "0");
    start.option("--busy-reply-threshold", "0").node()
}

/// Runs `command` with the arguments from `each` for the numbers below `count`, in batches.
fn fill(client: &mut Client, command: &str, count: usize, each: impl Fn(usize) -> String) {
    for first in (0..count).step_by(1000) {
        let arguments: Vec<_> = (first..count.min(first + 1000)).map(&each).collect();
        assert!(!client.run(&format!("{command} {}", arguments.join(" "))).is_error());
    }
}

fn has_replied(client: &mut Client) -> Option<Reply> {
    client.read_within(Duration::from_millis(1))
}

fn wait_for_long_command(node: &Node, before: i64) {
    eventually("a long command starts", || (number(node, "long_commands") > before).then_some(()));
}

/// Runs commands in the stripe of `{t}`, on keys that no test locks.
fn use_other_keys(client: &mut Client) {
    assert_eq!(client.run("MSET {t}other 1 elsewhere 2"), Reply::ok());
    assert_eq!(client.run("INCR {t}other"), Reply::Integer(2));
    assert_eq!(client.run("DEL {t}other elsewhere"), Reply::Integer(2));
}

#[test]
fn every_family_of_commands_has_an_estimate() {
    const SETUP: &str = "SADD set a b c,ZADD zset 1 a 2 b,HSET hash a 1,RPUSH list 3 2 1,\
        XADD stream 1-1 a 1,XGROUP CREATE stream g 0,XREADGROUP GROUP g c STREAMS stream >,\
        XADD stream 2-1 a 1,GEOADD geo 13 52 a,SETRANGE string 100 x";
    const LONG: &str = "SMEMBERS set,SRANDMEMBER set -5,SSCAN set 0,SPOP set 2,SINTER set set,\
        SUNIONCARD 2 set set,SDIFFSTORE out set,ZRANGE zset 0 -1,ZRANGESTORE out zset 0 -1,\
        ZRANDMEMBER zset 2,ZSCAN zset 0,ZUNION 1 zset,ZINTERCARD 1 zset,ZDIFFSTORE out 1 zset,\
        ZPOPMIN zset 2,BZMPOP 0 1 zset MAX,ZREMRANGEBYSCORE zset 0 9,HGETALL hash,HKEYS hash,\
        HVALS hash,HRANDFIELD hash 2,HSCAN hash 0,HEXPIRE hash 9 FIELDS 1 a,LRANGE list 0 -1,\
        LPOS list x,LINSERT list AFTER x y,LREM list 0 1,LPOP list 2,BLMPOP 0 1 list LEFT,\
        LMOVEM list out LEFT LEFT,XRANGE stream - +,XREAD STREAMS stream 0,XTRIM stream MAXLEN 0,\
        XADD stream MINID 2 * a 1,XREADGROUP GROUP g c STREAMS stream >,XPENDING stream g,\
        XAUTOCLAIM stream g d 0 0,XINFO STREAM stream FULL,XGROUP DELCONSUMER stream g c,\
        XGROUP DESTROY stream g,GEOSEARCH geo FROMMEMBER a BYRADIUS 1 km,SORT list,\
        SORT list STORE out,DUMP set,GETRANGE string 0 -1,GETEX string,DIGEST string,\
        APPEND string x,SETBIT string 9999 1,BITFIELD string SET u8 9999 1,BITCOUNT string,\
        BITPOS string 1,BITOP NOT out string,LCS string string,PFADD out a";
    let node = node(1);
    let mut client = node.connect();
    for command in LONG.split(',') {
        client.run("FLUSHALL");
        SETUP.split(',').for_each(|line| assert!(!client.run(line).is_error(), "{line}"));
        let before = number(&node, "long_commands");
        assert!(!client.run(command).is_error(), "{command}");
        assert_eq!(number(&node, "long_commands"), before + 1, "{command}");
    }
}

#[test]
fn a_write_that_returns_a_string_is_long_if_its_reply_may_wait_for_the_log() {
    let node = Server::Ours(1).start().option("--appendonly", "yes").node();
    let mut client = node.connect();
    for (count, command) in (1..).zip(["GETDEL key", "GETSET key new", "SET key new GET"]) {
        client.run("SET key x");
        config_set(&node, "long-command-threshold", "-1");
        client.run("SETRANGE key 3999999 x");
        config_set(&node, "long-command-threshold", "1000");
        assert_eq!(client.run(command).text().len(), 4_000_000);
        assert_eq!(number(&node, "long_commands"), count);
    }
}

#[test]
fn only_commands_above_the_threshold_are_long() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    fill(&mut client, "RPUSH list", 100_000, |n| n.to_string());
    ["LRANGE list 0 99", "LPOS list 5", "LREM list 1 0", "LTRIM list 1 -1", "COPY list copy"]
        .iter()
        .for_each(|line| assert!(!client.run(line).is_error()));
    assert_eq!(number(&node, "long_commands"), 0);
    assert_eq!(client.run("LPOS list 99999"), Reply::Integer(99_997));
    config_set(&node, "long-command-threshold", "-1");
    assert_eq!(client.run("LPOS list 99999"), Reply::Integer(99_997));
    assert_eq!(number(&node, "long_commands"), 1);
}

/// The reply is far larger than the socket buffers, so the read is under way until it is read.
#[test]
fn a_long_read_sees_one_state_and_waits_for_its_client_without_locks_or_a_buffer() {
    const FIELDS: usize = 16_000;
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let (mut reader, mut other) = (node.connect_resp3(), node.connect());
        config_set(&node, "client-output-buffer-limit", "pubsub 0 0 0");
        let value = "v".repeat(3000);
        fill(&mut other, "HSET hash", FIELDS, |n| format!("{n} {value}"));
        reader.run("CLIENT TRACKING ON");
        reader.run("SUBSCRIBE channel");
        let (memory, before) = (number(&node, "used_memory"), number(&node, "long_commands"));
        reader.send_command(&["HVALS", "hash"]);
        wait_for_long_command(&node, before);
        assert_eq!(other.run("HVALS hash").members().len(), FIELDS);
        let grown = number(&node, "used_memory") - memory;
        assert!(grown < 8 << 20, "a reply of 48 MB takes {grown} bytes");
        fill(&mut other, "HSET hash", FIELDS, |n| format!("{n} new"));
        assert_eq!(other.run("PUBLISH channel message"), Reply::Integer(1));
        assert_eq!(other.run("FLUSHALL"), Reply::ok());
        assert_eq!(reader.read(), Reply::Array(vec![Reply::bulk(&value); FIELDS]));
        let kinds = [(); 2].map(|()| reader.read().members()[0].text());
        assert_eq!(kinds, ["message", "invalidate"]);
    }
}

#[test]
fn an_endless_reply_ends_with_its_client() {
    let node = node(2);
    let mut admin = node.connect();
    admin.run("SADD set member");
    for is_killed in [false, true] {
        admin.run("CONFIG RESETSTAT");
        let mut reader = node.connect();
        let id = reader.run("CLIENT ID").integer();
        reader.send_command(&["SRANDMEMBER", "set", "-1000000000000"]);
        reader.read_bytes(100_000);
        if is_killed {
            assert_eq!(admin.run(&format!("CLIENT KILL ID {id}")), Reply::Integer(1));
            reader.read_to_close();
        }
        drop(reader);
        let has_ended =
            || admin.run("INFO commandstats").text().contains("srandmember").then_some(());
        eventually("the command ends", has_ended);
    }
}

#[test]
fn a_client_may_send_a_whole_pipeline_before_it_reads_a_long_reply() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    client.run("SETRANGE string 30000000 x");
    let mut request = frame(&["GETRANGE", "string", "0", "-1"]);
    (0..300).for_each(|_| request.extend(frame(&["SET", "key", &"v".repeat(100_000)])));
    client.send(&request);
    assert!(matches!(client.read(), Reply::Bulk(bytes) if bytes.len() == 30_000_001));
    (0..300).for_each(|_| assert_eq!(client.read(), Reply::ok()));
}

#[test]
fn a_long_write_locks_only_its_keys_alone_and_in_transactions_and_scripts() {
    const MEMBERS: usize = 50_000;
    let copy = frame(&["SINTERSTORE", "{t}out", "{t}set"]);
    let script = "return redis.call('SINTERSTORE', KEYS[1], KEYS[2])";
    let eval = frame(&["EVAL", script, "2", "{t}out", "{t}set"]);
    let in_multi = |command: &[u8]| [&frame(&["MULTI"]), command, &frame(&["EXEC"])].concat();
    for workers in [1, 4] {
        let node = node(workers);
        let replica = replica_of(&node, Server::Ours(workers));
        let (mut writer, mut other) = (node.connect(), node.connect());
        fill(&mut other, "SADD {t}set", MEMBERS, |n| format!("member{n}"));
        for (request, queued) in
            [(copy.clone(), 0), (eval.clone(), 0), (in_multi(&copy), 2), (in_multi(&eval), 2)]
        {
            // A slow machine may need several attempts to fit the other commands in.
            eventually("other commands pass the write", || {
                other.run("DEL {t}out");
                let before = number(&node, "long_commands");
                writer.send(&request);
                (0..queued).for_each(|_| drop(writer.read()));
                wait_for_long_command(&node, before);
                use_other_keys(&mut other);
                let early = has_replied(&mut writer);
                assert_eq!(other.run("SCARD {t}out"), Reply::Integer(MEMBERS as i64));
                let has_passed = early.is_none();
                assert!(!early.unwrap_or_else(|| writer.read()).is_error());
                has_passed.then_some(())
            });
        }
        assert_same_data(&[&node, &replica]);
    }
}

#[test]
fn a_long_write_is_complete_before_what_interrupts_it() {
    for (workers, interruption) in
        [(1, "CLIENT KILL TYPE normal"), (4, "FLUSHALL"), (4, "SAVE"), (1, "REPLICAOF 127.0.0.1 1")]
    {
        let mut node = Server::Ours(workers).start().option("--appendonly", "yes").node();
        let (mut writer, mut other) = (node.connect(), node.connect());
        fill(&mut other, "ZADD zset", 50_000, |n| format!("{n} {n}"));
        let before = number(&node, "long_commands");
        writer.send_command(&["ZREMRANGEBYRANK", "zset", "1", "-1"]);
        wait_for_long_command(&node, before);
        assert!(!other.run(interruption).is_error());
        let left = Reply::Integer((interruption != "FLUSHALL").into());
        assert_eq!(other.run("ZCARD zset"), left, "{interruption}");
        node.signal(libc::SIGTERM);
        node.wait();
        node.start_again();
        assert_eq!(node.connect().run("ZCARD zset"), left, "{interruption}");
    }
}

/// Starts a script that never ends, and waits until it is registered as running.
fn start_endless(node: &Node, words: &[&str]) -> Client {
    let mut client = node.connect();
    client.send_command(words);
    let is_running = || node.connect().run("FUNCTION KILL").error().starts_with("BUSY");
    eventually("the script runs", || is_running().then_some(()));
    client
}

/// The script runs too few Lua instructions to reach the interpreter's periodic hook.
#[test]
fn a_script_yields_between_its_commands() {
    const SCRIPT: &str = "for i = 1, 1000 do redis.call('LPOS', KEYS[1], 'missing') end";
    let node = node(1);
    let (mut runner, mut other) = (node.connect(), node.connect());
    fill(&mut other, "RPUSH {t}list", 1_000_000, |n| n.to_string());
    config_set(&node, "long-command-threshold", "-1");
    config_set(&node, "busy-reply-threshold", "1");
    runner.send_command(&["EVAL", SCRIPT, "1", "{t}list"]);
    eventually("the script is busy", || other.run("LLEN {t}list").is_error().then_some(()));
    assert_eq!(other.run("GET elsewhere"), Reply::NullBulk);
    assert_eq!(other.run("SCRIPT KILL"), Reply::ok());
    assert!(runner.read().error().contains("Script killed by user"));
}

#[test]
fn a_script_delays_only_clients_of_its_declared_keys() {
    const READS: &str = "while true do redis.call('GET', KEYS[1]) end";
    for workers in [1, 4] {
        let node = node(workers);
        let (mut other, mut waiter) = (node.connect(), node.connect());
        for words in [&["EVAL", READS, "1", "{t}key"][..], &["EVAL", "while true do end", "0"]] {
            let mut script = start_endless(&node, words);
            use_other_keys(&mut other);
            fill(&mut other, "MSET", 2000, |n| format!("key{n} value"));
            for mut client in (0..workers).map(|_| node.connect()) {
                assert_eq!(client.run("EVAL return(1) 1 elsewhere"), Reply::Integer(1));
            }
            waiter.send_command(&["INCR", "{t}key"]);
            let has_key = words.len() > 3;
            assert!(!has_key || has_replied(&mut waiter).is_none());
            assert_eq!(other.run("SCRIPT KILL"), Reply::ok());
            assert!(script.read().error().contains("killed"));
            assert!(!waiter.read().is_error());
        }
    }
}

/// Scripts move units between two accounts for many time slices, and then between two that they have
/// not declared. They meet each other there, and then widen their locks or restart.
#[test]
fn scripts_stay_atomic_when_they_reach_for_undeclared_keys() {
    const TRANSFER: &str = "redis.call('DECR', KEYS[1]) for i = 1, 300000 do end
        redis.call('INCR', KEYS[2]) redis.call('INCR', 'total') return redis.call('DECR', 'negated')";
    for workers in [1, 4] {
        let node = node(workers);
        let replica = replica_of(&node, Server::Ours(2));
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            let mut reader = node.connect();
            let is_done = &is_done;
            scope.spawn(move || {
                while !is_done.load(Relaxed) {
                    for keys in ["{0}a {0}b", "total negated"] {
                        let values = reader.run(&format!("MGET {keys}"));
                        let values = values.members().iter().filter(|it| !it.is_nothing());
                        assert_eq!(values.map(Reply::number).sum::<i64>(), 0);
                    }
                    reader.run("RPUSH {0}list element");
                }
            });
            let writers = (0..6).map(|number| {
                let mut client = node.connect();
                let keys = ["a", "b"].map(|name| format!("{{{number}}}{name}"));
                scope.spawn(move || {
                    for _ in 0..5 {
                        client.call(&["EVAL", TRANSFER, "2", &keys[0], &keys[1]]).integer();
                    }
                })
            });
            let ended: Vec<_> =
                writers.collect::<Vec<_>>().into_iter().map(|it| it.join()).collect();
            is_done.store(true, Relaxed);
            ended.into_iter().for_each(Result::unwrap);
        });
        assert_eq!(node.connect().run("GET total").number(), 30);
        assert_same_data(&[&node, &replica]);
    }
}

#[test]
fn the_slow_log_marks_a_script_that_has_locked_all_keys() {
    const SCRIPT: &str = "redis.call(unpack(ARGV)) for i = 1, 3000000 do end";
    for workers in [1, 4] {
        let node = Start::ringfort(workers).option("--slowlog-log-slower-than", "1000").node();
        let mut client = node.connect();
        for (call, last) in
            [(&["ECHO", "text"][..], "text"), (&["DBSIZE"], "... (locked all keys)")]
        {
            client.call(&[&["EVAL", SCRIPT, "0"], call].concat());
            let entry = client.run("SLOWLOG GET 1").members()[0].clone();
            assert_eq!(entry.members()[3].texts().last().unwrap(), last);
        }
    }
}

/// Tokens are renamed all the time, so a scan that is not atomic sees too many or too few.
#[test]
fn keys_lists_one_instant() {
    const TOKENS: usize = 3000;
    for workers in [1, 4] {
        let node = node(workers);
        let mut client = node.connect();
        let is_done = AtomicBool::new(false);
        for database in [1, 0] {
            client.run(&format!("SELECT {database}"));
            fill(&mut client, "MSET", TOKENS, |n| format!("token:{n}:0 x"));
        }
        thread::scope(|scope| {
            let renamer = scope.spawn(|| {
                let (mut client, mut versions) = (node.connect(), vec![0; TOKENS]);
                for step in (0..).take_while(|_| !is_done.load(Relaxed)) {
                    let (token, version) = (step % TOKENS, &mut versions[step % TOKENS]);
                    let rename =
                        format!("RENAME token:{token}:{version} token:{token}:{}", *version + 1);
                    assert_eq!(client.run(&rename), Reply::ok());
                    *version += 1;
                    if step % 500 == 499 {
                        client.pipeline(&vec![vec!["SWAPDB", "0", "1"]; 2]);
                    }
                }
            });
            let counts: Vec<_> = (0..10)
                .map(|_| {
                    let keys = client.run("KEYS token:*").texts();
                    let tokens: BTreeSet<_> = keys.iter().map(|it| it.split(':').nth(1)).collect();
                    (keys.len(), tokens.len())
                })
                .collect();
            is_done.store(true, Relaxed);
            renamer.join().unwrap();
            assert_eq!(counts, [(TOKENS, TOKENS); 10]);
        });
    }
}

#[test]
fn long_writes_follow_a_migrating_slot() {
    let nodes = cluster(&[Server::Ours(4), Server::Ours(1)], &[]);
    nodes.iter().for_each(|node| config_set(node, "long-command-threshold", "0"));
    let mut clients = [nodes[0].connect(), nodes[1].connect()];
    // `{b}` hashes to slot 3300, which the first node owns.
    fill(&mut clients[0], "SADD {b}set", 20_000, |n| format!("member{n}"));
    begin_move(&nodes[0], &nodes[1], 3300, 3300);
    let mut added = 0;
    while [format!("SADD {{b}}new {added}"), "SUNIONSTORE {b}set {b}set {b}new".to_owned()]
        .iter()
        .all(|line| !clients[0].run(line).is_error())
    {
        added += 1;
    }
    assert_eq!(outcome(&nodes[0]).0, "success");
    let count = eventually("the target serves the slot", || {
        Some(clients[1].run("SCARD {b}set")).filter(|reply| !reply.is_error())
    });
    assert_eq!(count, Reply::Integer(20_000 + added));
}

#[test]
fn the_temporary_memory_of_a_long_command_evicts_nothing() {
    for workers in [1, 4] {
        let node = Start::ringfort(workers).option("--maxmemory-policy", "allkeys-lru").node();
        let (mut sorter, mut writer) = (node.connect(), node.connect());
        fill(&mut writer, "RPUSH list", 300_000, |n| format!("element{n}"));
        config_set(
            &node,
            "maxmemory",
            &(number(&node, "mem_counted_for_evict") + (2 << 20)).to_string(),
        );
        sorter.send_command(&["SORT_RO", "list", "ALPHA", "LIMIT", "0", "1"]);
        let sorted = eventually("the list is sorted", || {
            assert_eq!(writer.run("SET key value"), Reply::ok());
            has_replied(&mut sorter)
        });
        assert_eq!(sorted.texts(), ["element0"]);
        assert_eq!((number(&node, "long_commands"), number(&node, "evicted_keys")), (1, 0));
    }
}

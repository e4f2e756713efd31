//! Replication and persistence of script writes and function libraries, between Ringfort and Redis.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use crate::common::append_only::{kill, run_all, wait_for_info, wait_for_rewrite};
use crate::common::replication::{
    PAIRS, Server, assert_same_data, follow, replica_of, wait_for_link, wait_until_caught_up,
};
use crate::common::script_commands::{functions, script_writes};
use crate::common::words::words;
use crate::common::{Client, Node, Random, Reply, Start, eventually};

/// Returns the name and code of each function library on the node, sorted.
fn libraries(node: &Node) -> Vec<(String, String)> {
    let list = node.connect().run("FUNCTION LIST WITHCODE");
    let text = |library: &Reply, field| library.field(field).text();
    let members = list.members().iter();
    let mut all: Vec<_> = members
        .map(|library| (text(library, "library_name"), text(library, "library_code")))
        .collect();
    all.sort();
    all
}

/// Returns the source of a Lua function library called `name`, for FUNCTION LOAD. Its only function
/// returns `version`.
fn library(name: &str, version: usize) -> String {
    format!(
        "#!lua name={name}\nredis.register_function{{function_name = '{name}_version', \
         callback = function() return {version} end, flags = {{'no-writes'}}}}"
    )
}

fn load(node: &Node, name: &str, version: usize) {
    let reply = node.connect().call(&["FUNCTION", "LOAD", "REPLACE", &library(name, version)]);
    assert_eq!(reply, Reply::bulk(name));
}

fn version(node: &Node, name: &str) -> Reply {
    node.connect().call(&["FCALL_RO", &format!("{name}_version"), "0"])
}

fn assert_same_libraries(primary: &Node, replica: &Node, count: usize) {
    wait_until_caught_up(primary, replica);
    let all = libraries(primary);
    assert_eq!(all.len(), count);
    assert_eq!(libraries(replica), all);
}

/// Runs the generated commands in `steps` on `node`, in pipelines of up to 20, each on the
/// connection that its step names. Fails only on READONLY and MISCONF errors.
fn play(node: &Node, steps: Vec<crate::common::differential::SequenceStep>) {
    let mut clients: Vec<Client> =
        (0..crate::common::differential::CONNECTIONS).map(|_| node.connect()).collect();
    for steps in steps.chunks(20) {
        for (connection, client) in clients.iter_mut().enumerate() {
            let own = steps.iter().filter(|step| step.connection == connection);
            let commands: Vec<_> = own.map(|step| step.words.clone()).collect();
            for reply in client.pipeline(&commands) {
                if let Reply::Error(text) = reply {
                    assert!(
                        !text.starts_with("READONLY") && !text.starts_with("MISCONF"),
                        "{text}"
                    );
                }
            }
        }
    }
}

#[test]
fn concurrent_scripts_and_functions_are_replicated() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let replica = replica_of(&primary, replica);
        thread::scope(|scope| {
            for seed in 0..3 {
                let primary = &primary;
                scope.spawn(move || play(primary, script_writes(&mut Random::new(seed), 300)));
            }
            scope.spawn(|| play(&primary, functions(&mut Random::new(9), 200)));
        });
        assert_same_data(&[&primary, &replica]);
        assert_ne!(primary.connect().run("DBSIZE"), Reply::Integer(0));
        assert_eq!(libraries(&replica), libraries(&primary));
    }
}

/// A Lua script that sets 12 keys across the workers to the same value, declaring only the first.
const SET_ALL: &str = "redis.call('SET', KEYS[1], ARGV[1]) \
for number = 1, 11 do redis.call('SET', 'spread:' .. number, ARGV[1]) end";

#[test]
fn script_writes_are_atomic_on_primary_and_replica() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let replica = replica_of(&primary, replica);
        let read = words!["MGET"]
            .into_iter()
            .chain((0..12).map(|number| format!("spread:{number}").into_bytes()));
        let read: Vec<_> = read.collect();
        let writing = AtomicBool::new(true);
        let changes = AtomicUsize::new(0);
        thread::scope(|scope| {
            for node in [&primary, &replica, &replica] {
                let (read, writing, changes) = (&read, &writing, &changes);
                scope.spawn(move || {
                    let mut client = node.connect();
                    let mut last = Reply::NullBulk;
                    while writing.load(Ordering::Relaxed) {
                        let reply = client.call(read);
                        let values = reply.members();
                        assert!(
                            values.iter().all(|value| *value == values[0]),
                            "partial script write is visible: {reply}"
                        );
                        changes.fetch_add(usize::from(values[0] != last), Ordering::Relaxed);
                        last = values[0].clone();
                    }
                });
            }
            let writers: Vec<_> = (0..3)
                .map(|writer| {
                    let primary = &primary;
                    scope.spawn(move || {
                        let mut client = primary.connect();
                        for round in 0..100 {
                            let value = format!("{writer}:{round}");
                            let reply = client.call(&["EVAL", SET_ALL, "1", "spread:0", &value]);
                            assert_eq!(reply, Reply::NullBulk);
                        }
                    })
                })
                .collect();
            let ended: Vec<_> = writers.into_iter().map(|writer| writer.join()).collect();
            writing.store(false, Ordering::Relaxed);
            assert!(ended.iter().all(Result::is_ok), "a writer failed");
        });
        assert!(changes.load(Ordering::Relaxed) > 3, "the readers saw too few changes");
        assert_same_data(&[&primary, &replica]);
    }
}

#[test]
fn functions_arrive_with_a_full_sync_and_with_the_stream() {
    for (primary, replica) in PAIRS {
        let (primary, replica) = (primary.node(), replica.node());
        load(&primary, "first", 1);
        load(&primary, "second", 1);
        load(&replica, "of_its_own", 1);
        follow(&replica, &primary);
        wait_for_link(&replica);
        assert_same_libraries(&primary, &replica, 2);
        assert_eq!(version(&replica, "first"), Reply::Integer(1));

        load(&primary, "first", 2);
        load(&primary, "third", 1);
        assert_same_libraries(&primary, &replica, 3);
        assert_eq!(version(&replica, "first"), Reply::Integer(2));

        let mut client = primary.connect();
        let Reply::Bulk(payload) = client.run("FUNCTION DUMP") else { panic!("no payload") };
        assert_eq!(client.run("FUNCTION DELETE second"), Reply::ok());
        assert_same_libraries(&primary, &replica, 2);
        assert!(version(&replica, "second").is_error());
        assert_eq!(client.run("FUNCTION FLUSH"), Reply::ok());
        assert_same_libraries(&primary, &replica, 0);
        let restore: [&[u8]; 3] = [b"FUNCTION", b"RESTORE", &payload];
        assert_eq!(client.call(&restore), Reply::ok());
        assert_same_libraries(&primary, &replica, 3);
        assert_eq!(version(&replica, "first"), Reply::Integer(2));

        let refused = replica.connect().call(&["FUNCTION", "LOAD", &library("fourth", 1)]);
        assert!(refused.error().starts_with("READONLY"), "{refused}");
    }
}

#[test]
fn functions_survive_save_and_restart() {
    for server in [Server::Ours(1), Server::Ours(4)] {
        let mut node = server.node();
        load(&node, "first", 7);
        load(&node, "second", 8);
        let before = libraries(&node);
        let mut client = node.connect();
        assert_eq!(client.run("SAVE"), Reply::ok());
        client.send_command(&["SHUTDOWN", "NOSAVE"]);
        assert!(node.wait().success());
        node.start_again();
        assert_eq!(libraries(&node), before);
        assert_eq!(version(&node, "second"), Reply::Integer(8));
    }
}

#[test]
fn a_snapshot_has_the_libraries_of_its_snapshot_point() {
    for workers in [1, 4] {
        let mut node = Server::Ours(workers).node();
        let (next, is_saved) = (AtomicUsize::new(0), AtomicBool::new(false));
        let load_until_saved = |mut client: Client| {
            while !is_saved.load(Ordering::Relaxed) {
                let name = format!("library{}", next.fetch_add(1, Ordering::Relaxed));
                let load = words!["FUNCTION", "LOAD", library(&name, 0)];
                let commands = [words!["MULTI"], load, words!["INCR", "loads"], words!["EXEC"]];
                assert!(!client.pipeline(&commands).iter().any(Reply::is_error));
            }
        };
        thread::scope(|scope| {
            for client in [0; 8].map(|_| node.connect()) {
                scope.spawn(|| load_until_saved(client));
            }
            eventually("the clients load", || (next.load(Ordering::Relaxed) > 16).then_some(()));
            let reply = node.connect().run("BGSAVE");
            wait_for_info(&node, "rdb_bgsave_in_progress", "0");
            is_saved.store(true, Ordering::Relaxed);
            assert!(!reply.is_error(), "{reply}");
        });
        kill(&mut node);
        node.start_again();
        assert_eq!(libraries(&node).len() as i64, node.connect().run("GET loads").number());
    }
}

#[test]
fn function_dumps_are_interchangeable_with_redis() {
    let (ours, theirs) = (Server::Ours(2).node(), Server::Redis.node());
    for (from, to) in [(&ours, &theirs), (&theirs, &ours)] {
        from.connect().run("FUNCTION FLUSH");
        to.connect().run("FUNCTION FLUSH");
        load(from, "first", 1);
        // Long enough to be compressed.
        let long = format!("{}\n-- {}", library("long", 5), "and so on ".repeat(200));
        assert_eq!(from.connect().call(&["FUNCTION", "LOAD", &long]), Reply::bulk("long"));
        let Reply::Bulk(payload) = from.connect().run("FUNCTION DUMP") else {
            panic!("no payload")
        };
        let mut client = to.connect();
        let mut restore = |policy: &str| {
            client.call(&[&b"FUNCTION"[..], b"RESTORE", &payload, policy.as_bytes()])
        };
        assert_eq!(restore("APPEND"), Reply::ok());
        assert_eq!(libraries(to), libraries(from));
        let refused = restore("APPEND");
        let either = ["first", "long"].map(|name| format!("ERR Library {name} already exists"));
        assert!(either.iter().any(|text| text == refused.error()), "{refused}");
        load(to, "first", 2);
        load(to, "third", 3);
        assert_eq!(restore("REPLACE"), Reply::ok());
        assert_eq!(
            (version(to, "first"), version(to, "third")),
            (Reply::Integer(1), Reply::Integer(3))
        );
        assert_eq!(restore("FLUSH"), Reply::ok());
        assert_eq!(libraries(to), libraries(from));
        assert_eq!(version(to, "long"), Reply::Integer(5));
    }
}

/// Regression: the replication link must wait for a long script on a replica instead of getting
/// BUSY, which would silently drop the primary's writes.
#[test]
fn a_script_that_runs_for_long_on_a_replica_loses_no_write() {
    let primary = Server::Ours(2).node();
    let replica = Server::Ours(2).start().option("--busy-reply-threshold", "300").node();
    follow(&replica, &primary);
    wait_for_link(&replica);
    // The keys are in slots 3300, 7365, 11298 and 15495.
    for (number, key) in ["b", "c", "d", "a"].into_iter().enumerate() {
        let mut client = replica.connect();
        client.send_command(&["EVAL_RO", "while true do end", "1", key]);
        let mut other = replica.connect();
        eventually("it runs", || {
            let answer = other.run("FUNCTION STATS").to_string();
            answer.contains("BUSY").then_some(())
        });
        let mut writer = primary.connect();
        let value = number.to_string();
        for key in ["a", "b", "c", "d"] {
            writer.call(&["SET", key, &value]);
            writer.run("MULTI");
            writer.call(&["APPEND", key, "-"]);
            writer.call(&["INCR", &format!("{{{key}}}count")]);
            writer.run("EXEC");
        }
        writer.call(&["MSET", "a2", &value, "b2", &value, "c2", &value, "d2", &value]);
        assert_eq!(other.run("SCRIPT KILL"), Reply::ok());
        assert!(client.read().is_error());
        wait_until_caught_up(&primary, &replica);
        assert_eq!(other.call(&["GET", key]), Reply::bulk(format!("{value}-")));
        assert_same_data(&[&primary, &replica]);
    }
}

/// Regression: SHUTDOWN NOSAVE must not wait for replicas or locks while an unkillable script runs.
#[test]
fn primary_shuts_down_despite_an_unkillable_script() {
    for workers in [1, 2] {
        let mut primary = Start::ringfort(workers).words(&["--shutdown-timeout", "1"]).node();
        let _replica = replica_of(&primary, Server::Ours(1));
        let mut client = primary.connect();
        assert_eq!(client.run("CONFIG SET busy-reply-threshold 10"), Reply::ok());
        let endless = "redis.call('SET', KEYS[1], 1) while true do end";
        client.send_command(&["EVAL", endless, "1", "a"]);
        let mut other = primary.connect();
        eventually("the script is unkillable", || {
            let error = other.run("SCRIPT KILL").to_string();
            error.contains("UNKILLABLE").then_some(())
        });
        other.send_command(&["SHUTDOWN", "NOSAVE"]);
        assert_eq!(other.read_to_close(), b"");
        assert_eq!(primary.wait().code(), Some(0), "{}", primary.log());
    }
}

#[test]
fn commands_of_scripts_that_use_no_keys_are_counted_too() {
    let node = Server::Ours(1).node();
    assert!(
        node.connect()
            .call(&["EVAL", "redis.call('TIME') redis.call('SELECT', 99)", "0"])
            .is_error()
    );
    let info = node.connect().run("INFO everything").text();
    for line in ["cmdstat_time:calls=1,", "cmdstat_select:calls=1,", "errorstat_ERR:count=1\r"] {
        assert!(info.contains(line), "{line}: {info}");
    }
}

/// Returns the keys of databases 0 and 1 with their values.
fn strings_of(node: &Node) -> Vec<String> {
    let (mut client, mut all) = (node.connect(), Vec::new());
    for database in 0..2 {
        client.run(&format!("SELECT {database}"));
        for key in client.run("KEYS *").texts() {
            all.push(format!("{database} {key} {}", client.call(&["GET", &key]).text()));
        }
    }
    all.sort();
    all
}

/// Runs random scripts that use `redis.set_repl`. Returns the data of the primary and its replica,
/// and then that of their AOFs.
fn data_after_selective_scripts(kind: Server, seed: u64) -> [[Vec<String>; 2]; 2] {
    let nodes = [(); 2].map(|()| kind.start().option("--appendonly", "yes").node());
    follow(&nodes[1], &nodes[0]);
    wait_for_link(&nodes[1]);
    wait_for_rewrite(&mut nodes[1].connect());
    let (mut client, mut random) = (nodes[0].connect(), Random::new(seed));
    client.run("DEBUG SET-ACTIVE-EXPIRE 0");
    for round in 0..200 {
        let key = format!("expired{round}");
        client.run(&format!("SET {key} 41 PXAT 1"));
        let mut script = String::new();
        for _ in 0..=random.below(4) {
            let call = match random.below(6) {
                0 => format!("'SELECT', {}", random.below(2)),
                1 => "'GET', KEYS[1]".to_owned(),
                2 => "'SCAN', 0, 'COUNT', 10000".to_owned(),
                _ => format!("'APPEND', 'k{}', '{round},'", random.below(3)),
            };
            script += &format!("redis.set_repl({}) redis.call({call}) ", random.below(4));
        }
        assert!(!client.call(&["EVAL", &script, "2", &key, "k0"]).is_error(), "{script}");
        assert_eq!(client.call(&["INCR", &key]), Reply::Integer(1));
    }
    wait_until_caught_up(&nodes[0], &nodes[1]);
    let live = nodes.each_ref().map(strings_of);
    nodes.iter().rev().for_each(|it| assert_eq!(it.connect().run("DEBUG LOADAOF"), Reply::ok()));
    [live, nodes.each_ref().map(strings_of)]
}

/// Regression: each flag of `redis.set_repl` works as in Redis, and none drops the deletion of an
/// expired key.
#[test]
fn selective_propagation_matches_redis() {
    for workers in [1, 4] {
        let data = |kind| data_after_selective_scripts(kind, workers as u64);
        assert_eq!(data(Server::Ours(workers)), data(Server::Redis));
    }
}

/// Regression: `REPL_NONE` does not drop the deletion of an expired hash field.
#[test]
fn an_unreplicated_script_propagates_expired_fields() {
    let primary = Server::Ours(4).node();
    let (replica, mut client) = (replica_of(&primary, Server::Ours(1)), primary.connect());
    run_all(
        &mut client,
        &["DEBUG SET-ACTIVE-EXPIRE 0", "HSET h g 1", "HSETEX h PX 1 FIELDS 1 f 41"],
    );
    eventually("the field expires", || client.run("HGET h f").is_nothing().then_some(()));
    let script = "redis.set_repl(redis.REPL_NONE) return redis.call('HDEL', 'h', 'f')";
    assert_eq!(client.call(&["EVAL", script, "1", "h"]), Reply::Integer(0));
    client.run("HINCRBY h f 1");
    wait_until_caught_up(&primary, &replica);
    assert_eq!(replica.connect().run("HGET h f"), Reply::bulk("1"));
}

/// Regression: the estimate that PFCOUNT caches reaches a replica during its full sync, during its
/// CLIENT PAUSE, and from a script that restarts.
#[test]
fn pfcount_leaves_the_same_bytes_on_a_replica() {
    let (primary, replica) = (Server::Ours(4).node(), Server::Ours(4).node());
    let mut client = primary.connect();
    run_all(&mut client, &["DEBUG POPULATE 1000", "CONFIG SET rdb-key-save-delay 100000000"]);
    follow(&replica, &primary);
    wait_for_info(&replica, "master_sync_in_progress", "1");
    // The flush makes the snapshot omit keys, so the replica applies the log as part of its load.
    run_all(&mut client, &["FLUSHDB", "PFADD h a", "PFCOUNT h"]);
    client.run("CONFIG SET rdb-key-save-delay 0");
    wait_for_link(&replica);
    assert_same_data(&[&primary, &replica]);

    let script = "redis.call('INCR', '{h}n') redis.call('PFCOUNT', 'h') redis.call('DBSIZE')";
    client.run("PFADD h b");
    client.call(&["EVAL", script, "1", "h"]);
    assert_same_data(&[&primary, &replica]);

    replica.connect().run("CLIENT PAUSE 1000000 WRITE");
    run_all(&mut client, &["PFADD h c", "PFCOUNT h"]);
    assert_same_data(&[&primary, &replica]);
}

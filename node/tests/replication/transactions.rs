//! The writes of a command or transaction enter the replication log contiguously and in order,
//! regardless of other workers.

use std::thread;

use crate::common::append_only::run_all;
use crate::common::replication::{Server, assert_same_data, replica_of, wait_until_caught_up};
use crate::common::words::words;
use crate::common::{Client, Node, Random, Reply, eventually};

const PRIMARY: Server = Server::Ours(2);

/// Sets `key` with a 1 ms TTL and waits until it has expired, without accessing it.
fn set_expired(client: &mut Client, key: &str) {
    assert_eq!(client.call(&["SET", key, "old", "PX", "1"]), Reply::ok());
    assert_eq!(client.run("SET probe x PX 1"), Reply::ok());
    eventually("a key expires", || (client.run("EXISTS probe") == Reply::Integer(0)).then_some(()));
}

/// Starts MONITOR on a replica, to observe the commands that it receives.
fn monitor(replica: &Node) -> Client {
    let mut monitor = replica.connect();
    assert_eq!(monitor.run("MONITOR"), Reply::ok());
    monitor
}

/// Reads the output of `monitor`, a MONITOR connection to `replica`, up to the present. Calls
/// `check` with each command's lower-case name, and whether a transaction is open after it.
fn for_each_line(replica: &Node, mut monitor: Client, mut check: impl FnMut(&str, bool)) {
    replica.connect().run("ECHO end");
    let mut inside = false;
    loop {
        let line = monitor.read().text().to_lowercase();
        let name = line.split('"').nth(1).expect("a command");
        match name {
            "echo" => return,
            "multi" => inside = true,
            "exec" => inside = false,
            _ => {}
        }
        check(name, inside);
    }
}

fn numbered(name: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{name}:{number}")).collect()
}

/// Regression: if SCAN or RANDOMKEY finds an expired key inside EXEC, its DEL must be logged in
/// order within the transaction. Logged after a later RENAME to that key, it would delete the new
/// value on replicas.
#[test]
fn a_key_that_expires_inside_a_transaction_is_deleted_there() {
    for look in ["SCAN 0 COUNT 1000", "RANDOMKEY"] {
        let primary = PRIMARY.node();
        let mut client = primary.connect();
        assert_eq!(client.run("DEBUG SET-ACTIVE-EXPIRE 0"), Reply::ok());
        let replica = replica_of(&primary, Server::Redis);
        // Enough key pairs to cover both the same worker and different workers.
        for number in 0..16 {
            let (source, target) = (format!("source:{number}"), format!("target:{number}"));
            client.run("FLUSHALL");
            assert_eq!(client.call(&["SET", &source, "new"]), Reply::ok());
            set_expired(&mut client, &target);
            let look = look.split(' ').map(|word| word.into()).collect();
            let rename = words!["RENAME", source, target];
            // Repeat the lookup, so that RANDOMKEY eventually picks the expired key.
            let mut transaction = vec![words!["MULTI"]];
            transaction.extend(vec![look; 16]);
            transaction.extend([rename, words!["EXEC"]]);
            let replies = client.pipeline(&transaction).pop().unwrap();
            assert_eq!(replies.members().last(), Some(&Reply::ok()));
            wait_until_caught_up(&primary, &replica);
            let copy = replica.connect().call(&["GET", &target]);
            assert_eq!(copy, Reply::bulk("new"), "before RENAME to {target}");
        }
    }
}

/// Regression: keyspace notifications must wait until the whole transaction is in the log.
/// Publishing them earlier flushes partial writes, so a replica could see half of the transaction.
#[test]
fn transaction_with_keyspace_events_is_logged_atomically() {
    let primary = PRIMARY.node();
    let mut client = primary.connect();
    client.run("CONFIG SET notify-keyspace-events KEA");
    let mut listener = primary.connect();
    listener.run("PSUBSCRIBE __key*");
    let replica = replica_of(&primary, Server::Redis);
    let monitor = monitor(&replica);
    // Use connections and keys on both workers.
    let mut clients: Vec<Client> = (0..4).map(|_| primary.connect()).collect();
    for tag in numbered("tag", 8) {
        for client in &mut clients {
            let mut transaction = vec![words!["MULTI"]];
            for number in 0..5 {
                transaction.push(words!["SET", format!("{{{tag}}}{number}"), "x"]);
            }
            transaction.push(words!["EXEC"]);
            client.pipeline(&transaction);
        }
    }
    wait_until_caught_up(&primary, &replica);
    let mut transactions = 0;
    for_each_line(&replica, monitor, |name, inside| {
        transactions += usize::from(name == "exec");
        assert!(inside || name != "set", "SET outside of its transaction");
    });
    assert_eq!(transactions, 8 * 4);
}

/// Regression: the SETs that MSETEX propagates must be wrapped in one transaction.
#[test]
fn msetex_is_logged_atomically() {
    let primary = PRIMARY.node();
    let replica = replica_of(&primary, Server::Redis);
    let monitor = monitor(&replica);
    let mut client = primary.connect();
    for tag in numbered("tag", 8) {
        let (one, two) = (format!("{{{tag}}}1"), format!("{{{tag}}}2"));
        let set = words!["MSETEX", "2", one, "x", two, "y", "EX", "100"];
        let commands = [words!["INCR", one], set.clone(), words!["INCR", tag], set];
        client.pipeline(&commands);
    }
    wait_until_caught_up(&primary, &replica);
    let (mut sets, mut transactions) = (0, 0);
    for_each_line(&replica, monitor, |name, inside| {
        sets += usize::from(name == "set");
        transactions += usize::from(name == "exec");
        assert!(inside == (name == "set" || name == "multi") || name == "select", "{name}");
    });
    assert_eq!((sets, transactions), (8 * 4, 8 * 2));
}

/// Replicas end with the primary's data when clients on all workers write the same keys: the log
/// preserves the order of each key's changes, whichever worker made them.
#[test]
fn replicas_converge_when_all_workers_write_the_same_keys() {
    const LINES: [&str; 12] = [
        "APPEND $ $",
        "SET $ $",
        "MSET $ 1 $ 2 $ 3",
        "RENAME $ $",
        "COPY $ $ REPLACE",
        "DEL $",
        "RPUSH l$ $ $",
        "LMOVE l$ l$ LEFT RIGHT",
        "LPOP l$ 2",
        "SADD s$ $ $",
        "SDIFFSTORE s$ s$ s$",
        "EVAL return\u{a0}redis.call('APPEND',KEYS[1],redis.call('STRLEN',KEYS[2])) 2 $ $",
    ];
    for workers in [2, 8] {
        let primary = Server::Ours(workers).node();
        let replicas = [Server::Redis, Server::Ours(3)].map(|kind| replica_of(&primary, kind));
        thread::scope(|scope| {
            for seed in 1..=6 {
                let mut client = primary.connect();
                scope.spawn(move || {
                    let mut random = Random::new(seed);
                    for _ in 0..80 {
                        let command = |random: &mut Random| {
                            let line = LINES[random.below(LINES.len())].split(' ');
                            let fill = |word: &str| {
                                let word = word.replace('\u{a0}', " ");
                                word.replace('$', &random.below(9).to_string())
                            };
                            line.map(fill).collect::<Vec<_>>()
                        };
                        let count = 1 + random.below(40);
                        let commands: Vec<_> = (0..count).map(|_| command(&mut random)).collect();
                        client.pipeline(&commands);
                    }
                });
            }
        });
        assert!(primary.connect().run("DBSIZE") != Reply::Integer(0));
        assert_same_data(&[&primary, &replicas[0], &replicas[1]]);
    }
}

/// Regression: a crash between the DEL and the RPUSH of a SORT with STORE lost the list.
#[test]
fn a_command_that_is_propagated_as_several_is_logged_atomically() {
    for threshold_us in ["-1", "0"] {
        let primary = PRIMARY.start().option("--long-command-threshold", threshold_us).node();
        let replica = replica_of(&primary, Server::Ours(1));
        let mut client = primary.connect();
        let setup = [
            "RPUSH list 2 1",
            "XADD stream 1-1 field value",
            "XADD stream 2-1 field value",
            "XGROUP CREATE stream group 0",
        ];
        run_all(&mut client, &setup);
        wait_until_caught_up(&primary, &replica);
        let monitor = monitor(&replica);
        run_all(
            &mut client,
            &["SORT list STORE list", "XREADGROUP GROUP group c STREAMS stream >"],
        );
        wait_until_caught_up(&primary, &replica);
        let mut writes = 0;
        for_each_line(&replica, monitor, |name, inside| {
            if ["del", "rpush", "xclaim"].contains(&name) {
                assert!(inside, "{name} is outside a transaction");
                writes += 1;
            }
        });
        assert_eq!(writes, 4);
    }
}

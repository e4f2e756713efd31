//! MONITOR reports the commands that a node runs. Commands on the same key appear in execution
//! order.

use std::collections::BTreeMap;
use std::thread;

use crate::common::append_only::appending;
use crate::common::client::words;
use crate::common::node::TemporaryDirectory;
use crate::common::{Client, Node, Random, Reply, Start, eventually};

fn monitor(node: &Node) -> Client {
    let mut client = node.connect();
    assert_eq!(client.run("MONITOR"), Reply::ok());
    client
}

/// Reads the next MONITOR line. Returns the bracketed part (database and client address) and the
/// command's arguments.
fn line(monitor: &mut Client) -> (String, Vec<String>) {
    let line = monitor.read().text();
    let (time, rest) =
        line.split_once(" [").unwrap_or_else(|| panic!("invalid MONITOR line: {line}"));
    assert!(time.parse::<f64>().is_ok_and(|seconds| seconds > 1.6e9), "{line}");
    let (from, command) = rest.split_once("] ").unwrap();
    let words = words(command).into_iter().map(|word| String::from_utf8(word).unwrap());
    (from.to_owned(), words.collect())
}

const KEYS: usize = 12;

/// On a node with `workers` workers, several clients overwrite the same keys with single-key
/// commands, multi-key commands and transactions. Asserts that replaying the MONITOR output
/// produces the same final values.
fn check_replay(workers: usize) {
    let node = Node::ringfort(workers);
    let mut monitors = [monitor(&node), monitor(&node)];
    thread::scope(|scope| {
        for writer in 0..4 {
            let node = &node;
            scope.spawn(move || {
                let mut client = node.connect();
                let mut random = Random::new(writer);
                for step in 0..60 {
                    let value = format!("{writer}.{step}");
                    let mut key = || format!("key:{}", random.below(KEYS));
                    let (one, other) = (key(), key());
                    let commands: Vec<Vec<&str>> = match random.below(4) {
                        0 => vec![vec!["MSET", &one, &value, &other, &value]],
                        1 => vec![
                            vec!["MULTI"],
                            vec!["SET", &one, &value],
                            vec!["SET", &other, &value],
                            vec!["EXEC"],
                        ],
                        2 => vec![vec!["DEL", &one, &other]],
                        _ => vec![vec!["SET", &one, &value], vec!["SET", &other, &value]],
                    };
                    client.pipeline(&commands);
                }
            });
        }
    });
    let mut client = node.connect();
    // The end marker uses all keys, so it appears after every earlier command on them. A command
    // without keys is ordered only relative to its own worker's lines.
    let keys: Vec<String> = (0..KEYS).map(|number| format!("key:{number}")).collect();
    client.run(&format!("EXISTS {}", keys.join(" ")));
    // Read all monitors up to the end marker before sending anything else.
    let replays = monitors.each_mut().map(|monitor| {
        let mut replayed: BTreeMap<String, String> = BTreeMap::new();
        loop {
            let (_, words) = line(monitor);
            match words[0].as_str() {
                "SET" | "MSET" => {
                    for pair in words[1..].chunks(2) {
                        replayed.insert(pair[0].clone(), pair[1].clone());
                    }
                }
                "DEL" => words[1..].iter().for_each(|key| drop(replayed.remove(key))),
                "EXISTS" => break replayed,
                "MULTI" | "EXEC" => {}
                other => panic!("unexpected command {other}"),
            }
        }
    });
    for key in &keys {
        let value = client.call(&["GET", key]);
        for replayed in &replays {
            let expected = replayed.get(key).map_or(Reply::NullBulk, Reply::bulk);
            assert_eq!(value, expected, "{key}");
        }
    }
}

#[test]
fn monitor_output_can_be_replayed_with_one_worker() {
    check_replay(1);
}

#[test]
fn monitor_output_can_be_replayed_with_two_workers() {
    check_replay(2);
}

#[test]
fn monitor_output_can_be_replayed_with_four_workers() {
    check_replay(4);
}

/// Regression: the log and MONITOR showed the attempt that was rolled back.
#[test]
fn a_script_that_restarts_after_its_first_slice_shows_its_last_attempt() {
    let node = Node::ringfort(4);
    let mut monitor = monitor(&node);
    let mut attempts = 0;
    // The first attempt is shown if it takes 100 ms, which it may on a busy machine.
    eventually("the last attempt is shown", || {
        attempts += 1;
        // A changed source has no hint from an earlier restart.
        let script = format!(
            "local id = math.random(1e9) redis.call('SET', KEYS[1], id) for _ = 1, 5e5 do end
            redis.call('SET', 'undeclared', {attempts}) return id"
        );
        let stored = node.connect().call(&["EVAL", &script, "1", "key"]).integer();
        let [_, first, _] = [(); 3].map(|()| line(&mut monitor).1);
        (first == ["SET", "key", &stored.to_string()]).then_some(())
    });
}

/// Regression: the script's commands came first.
#[test]
fn a_script_is_shown_in_its_place_in_a_transaction() {
    for (workers, call) in [(1, "GET', KEYS[1]"), (4, "GET', KEYS[1]"), (4, "INFO', 'memory'")] {
        let node = Node::ringfort(workers);
        let mut monitor = monitor(&node);
        let script = format!("redis.call('{call}) redis.call('INCR', KEYS[1])");
        let eval = vec!["EVAL", &script, "1", "a"];
        let commands = [vec!["MULTI"], vec!["SET", "a", "1"], eval, vec!["DEL", "a"], vec!["EXEC"]];
        node.connect().pipeline(&commands);
        let names = [(); 7].map(|()| line(&mut monitor).1.remove(0));
        let first = call.split('\'').next().unwrap();
        assert_eq!(names, ["MULTI", "SET", "EVAL", first, "INCR", "DEL", "EXEC"]);
    }
}

#[test]
fn a_transaction_is_shown_when_it_runs() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let mut monitor = monitor(&node);
        let mut client = node.connect();
        let commands = [
            "MULTI",
            "SET a 1",
            "SELECT 3",
            "MSET b 2 c 3 d 4",
            "PUBLISH news x",
            "GET a",
            "EXEC",
            "MULTI",
            "GET a",
            "DISCARD",
            "MULTI",
            "NOSUCH",
            "EXEC",
            "SELECT 0",
            "WATCH w",
        ];
        for command in commands {
            client.run(command);
        }
        node.connect().run("SET w 1");
        for command in ["MULTI", "GET w", "EXEC", "EXEC"] {
            client.run(command);
        }
        let expected = [
            "0 MULTI",
            "0 SET a 1",
            "3 SELECT 3",
            "3 MSET b 2 c 3 d 4",
            "3 PUBLISH news x",
            "3 GET a",
            "3 EXEC",
            "3 MULTI",
            "3 DISCARD",
            "3 MULTI",
            "3 EXEC",
            "0 SELECT 0",
            "0 WATCH w",
            "0 SET w 1",
            "0 MULTI",
            "0 EXEC",
            "0 EXEC",
        ];
        for expected in expected {
            let (from, words) = line(&mut monitor);
            let database = from.split(' ').next().unwrap();
            assert_eq!(format!("{database} {}", words.join(" ")), expected, "{workers} shards");
        }
    }
}

#[test]
fn admin_and_rejected_commands_are_not_shown() {
    let node = Node::ringfort(2);
    let mut monitor = monitor(&node);
    let mut client = node.connect();
    for command in [
        "CONFIG GET save",
        "CLIENT LIST",
        "CLIENT PAUSE 0",
        "GET",
        "NOSUCH a",
        "GET a b",
        "MULTI",
        "MONITOR",
        "EXEC",
    ] {
        client.run(command);
    }
    assert_eq!(line(&mut monitor).1, ["MULTI"]);
    assert_eq!(line(&mut monitor).1, ["EXEC"]);
    // A monitor sees its own commands after their replies, and cannot access keys.
    assert_eq!(monitor.run("PING"), Reply::Simple("PONG".into()));
    assert_eq!(line(&mut monitor).1, ["PING"]);
    assert_eq!(monitor.run("GET a").error(), "ERR Replica can't interact with the keyspace");
    assert_eq!(monitor.run("RESET"), Reply::Simple("RESET".into()));
    client.run("GET a");
    assert_eq!(monitor.run("GET a"), Reply::NullBulk);
}

#[test]
fn clients_of_a_unix_socket_are_shown_by_its_path() {
    let directory = TemporaryDirectory::new();
    let path = directory.path().join("node.sock");
    let node = Start::ringfort(2).option("--unixsocket", path.to_str().unwrap()).node();
    let mut monitor = monitor(&node);
    let mut client = Client::connect_unix(&path);
    for number in 0..8 {
        client.call(&["SET", &format!("unix:{number}"), "x"]);
        let (from, _) = line(&mut monitor);
        assert_eq!(from, format!("0 unix:{}", path.display()));
    }
}

#[test]
fn disconnected_monitor_is_removed() {
    let node = Node::ringfort(4);
    let mut client = node.connect();
    for _ in 0..3 {
        let mut some: Vec<Client> = (0..8).map(|_| monitor(&node)).collect();
        client.run("ECHO hello");
        for monitor in &mut some {
            assert_eq!(line(monitor).1, ["ECHO", "hello"]);
        }
        drop(some);
        crate::common::eventually("only one client is left", || {
            (client.run("CLIENT LIST").text().lines().count() == 1).then_some(())
        });
    }
    let mut other = monitor(&node);
    let killed = client.call(&["CLIENT", "KILL", &other.local_address().to_string()]);
    assert_eq!(killed, Reply::ok());
    other.read_to_close();
    assert_eq!(client.run("SET a 1"), Reply::ok());
}

#[test]
fn commands_from_the_aof_are_shown_with_the_address_replay() {
    let node = appending("always").node();
    let mut client = node.connect();
    assert_eq!(client.run("SET key value"), Reply::ok());
    let mut monitor = monitor(&node);
    assert_eq!(client.run("DEBUG LOADAOF"), Reply::ok());
    let (from, command) = line(&mut monitor);
    assert_eq!(from, "0 replay");
    assert_eq!(command, ["SET", "key", "value"]);
}

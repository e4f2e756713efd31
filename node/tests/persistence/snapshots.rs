//! RDB snapshots: when they are saved, how they are loaded, and how truncated or corrupt files are
//! handled.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use crate::common::node::TemporaryDirectory;
use crate::common::replication::{
    EMPTY_DIGEST, Server, Writer, begin_stalled_sync, digest, fill, number,
};
use crate::common::{Client, Node, Reply, Start, eventually};

/// The `(saver, loader)` combinations for RDB tests: the kind of server that saves a file, and the
/// kind that loads it.
const PAIRS: [(Server, Server); 5] = [
    (Server::Ours(2), Server::Redis),
    (Server::Redis, Server::Ours(2)),
    (Server::Ours(1), Server::Ours(4)),
    (Server::Ours(4), Server::Ours(1)),
    (Server::Ours(2), Server::Ours(2)),
];

fn shut_down(node: &mut Node, how: &[&str]) {
    let mut words = vec!["SHUTDOWN"];
    words.extend(how);
    let mut client = node.connect();
    client.send_command(&words);
    assert_eq!(client.read_to_close(), b"");
    assert!(node.wait().success());
}

fn file(node: &Node) -> PathBuf {
    node.directory().join("dump.rdb")
}

fn wait_for_background_save(client: &mut Client) {
    eventually("the background save ends", || {
        let info = client.run("INFO persistence").text();
        info.contains("rdb_bgsave_in_progress:0\r\n").then_some(())
    });
}

#[test]
fn rdb_files_are_interchangeable_between_servers() {
    for (writer, reader) in PAIRS {
        let mut node = writer.node();
        fill(&node);
        let random = Writer::start(&node, 51);
        random.wait_for_more(1000);
        random.stop();
        let expected = digest(&node);
        assert_eq!(node.connect().run("SAVE"), Reply::ok());
        shut_down(&mut node, &["NOSAVE"]);
        let other = reader.start().in_directory_of(&node).node();
        assert_eq!(digest(&other), expected, "{writer:?} to {reader:?}");
        assert!(number(&other, "rdb_last_load_keys_loaded") > 2000);
        assert_eq!(number(&other, "rdb_last_load_keys_expired"), 0);
    }
}

/// Returns the total number of keys in all databases, and how many of them have a TTL. Asserts that
/// there are over 2,000 keys, at least two of them with a TTL.
fn keys_of_all_databases(node: &Node) -> (u64, u64) {
    let text = node.connect().run("INFO keyspace").text();
    let lines = text.lines().filter_map(|line| line.split_once(":keys="));
    let counts = lines.map(|(_, counts)| {
        let (keys, rest) = counts.split_once(",expires=").expect("an `expires` field");
        let expiring = rest.split_once(',').expect("a field after `expires`").0;
        (keys.parse::<u64>().expect("a number"), expiring.parse::<u64>().expect("a number"))
    });
    let sums = counts.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    assert!(sums.0 > 2000 && sums.1 >= 2, "{text}");
    sums
}

#[test]
fn redis_check_rdb_accepts_our_file() {
    for (compression, checksum) in [("yes", "yes"), ("no", "yes"), ("yes", "no")] {
        for workers in [1, 4] {
            let start = Server::Ours(workers).start().option("--rdbcompression", compression);
            let node = start.option("--rdbchecksum", checksum).node();
            fill(&node);
            assert_eq!(node.connect().run("SAVE"), Reply::ok());
            let output = Command::new("redis-check-rdb")
                .arg(file(&node))
                .output()
                .expect("run redis-check-rdb");
            let said = String::from_utf8_lossy(&output.stdout).into_owned();
            assert!(output.status.success(), "{said}");
            assert!(said.contains("RDB looks OK!"), "{said}");
            let (keys, expiring) = keys_of_all_databases(&node);
            assert!(said.contains(&format!("{keys} keys read")), "{keys}: {said}");
            assert!(said.contains(&format!("{expiring} expires")), "{expiring}: {said}");
            assert!(said.contains("0 already expired"), "{said}");
        }
    }
}

#[test]
fn bgsave_allows_writes_and_is_point_in_time() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        fill(&node);
        let mut client = node.connect();
        // Two counters in different slots that are always incremented together.
        client.run("MSET left 0 right 0");
        client.run("DEBUG POPULATE 50000 many 200");
        let before = client.run("LASTSAVE").integer();
        let reply = client.run("BGSAVE");
        assert_eq!(reply, Reply::Simple("Background saving started".to_owned()));
        let mut rounds = 0;
        loop {
            client.pipeline(&[
                vec!["MULTI"],
                vec!["INCR", "left"],
                vec!["INCR", "right"],
                vec!["EXEC"],
            ]);
            rounds += 1;
            if rounds % 20 == 0 && node.info("rdb_bgsave_in_progress") == "0" {
                break;
            }
        }
        assert_eq!(node.info("rdb_last_bgsave_status"), "ok");
        assert!(client.run("LASTSAVE").integer() >= before);
        let reader = Server::Redis.start().in_directory_of(&node).node();
        let values = reader.connect().run("MGET left right").texts();
        assert_eq!(values[0], values[1], "the snapshot contains a partial transaction");
        assert_eq!(reader.connect().run("EXISTS many:1 many:49999"), Reply::Integer(2));
    }
}

#[test]
fn only_one_save_runs_at_a_time() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    client.run("DEBUG POPULATE 100000 key 100");
    let started = client.pipeline(&[
        vec!["BGSAVE"],
        vec!["BGSAVE"],
        vec!["SAVE"],
        vec!["BGSAVE", "SCHEDULE"],
        vec!["BGSAVE", "NOW"],
    ]);
    assert_eq!(started[0].text(), "Background saving started");
    // On a fast machine the first save may already have finished.
    if started[1].is_error() {
        assert_eq!(started[1].error(), "ERR Background save already in progress");
    }
    if started[2].is_error() {
        assert_eq!(started[2].error(), "ERR Background save already in progress");
    }
    assert_eq!(started[4].error(), "ERR syntax error");
    wait_for_background_save(&mut client);
    assert_eq!(client.run("SAVE"), Reply::ok());
    assert!(client.run("SAVE now").error().contains("wrong number of arguments"));
    let reply = client.run("BGSAVE SCHEDULE").text();
    assert!(reply.starts_with("Background saving"), "{reply}");
    wait_for_background_save(&mut client);
}

/// Regression: a BGSAVE that is scheduled inside EXEC must start even if no other snapshot is
/// running.
#[test]
fn bgsave_in_a_transaction_runs_after_it() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    client.run("SET a b");
    client.run("MULTI");
    client.run("BGSAVE");
    assert_eq!(client.run("EXEC").members()[0].text(), "Background saving scheduled");
    eventually("the file is written", || file(&node).exists().then_some(()));
}

#[test]
fn lastsave_and_info_report_saves() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    let started = client.run("LASTSAVE").integer();
    assert_eq!(node.info("rdb_last_save_time"), started.to_string());
    assert_eq!(node.info("rdb_changes_since_last_save"), "0");
    assert_eq!(node.info("rdb_saves"), "0");
    assert_eq!(node.info("loading"), "0");
    client.run("SET a b");
    client.run("MSET a 1 b 2");
    client.run("DEL nothing");
    client.run("GET a");
    assert_eq!(node.info("rdb_changes_since_last_save"), "3");
    assert_eq!(client.run("SAVE"), Reply::ok());
    assert_eq!(node.info("rdb_changes_since_last_save"), "0");
    assert_eq!(node.info("rdb_saves"), "1");
    eventually("LASTSAVE advances", || {
        client.run("SAVE");
        (client.run("LASTSAVE").integer() > started).then_some(())
    });
    assert_eq!(node.info("rdb_last_save_time"), client.run("LASTSAVE").to_string()[1..]);
}

#[test]
fn info_persistence_has_redis_fields_in_redis_order() {
    let (ours, theirs) = (Node::ringfort(2), Start::redis().node());
    let names = |node: &Node| -> Vec<String> {
        let info = node.connect().run("INFO persistence").text();
        // Redis 7.0 lacks this field.
        let lines =
            info.lines().filter(|line| !line.starts_with("rdb_saves_consecutive_failures:"));
        lines.map(|line| line.split(':').next().unwrap().to_owned()).collect()
    };
    assert_eq!(names(&ours), names(&theirs));
    for node in [&ours, &theirs] {
        node.connect().run("SAVE");
    }
    assert_eq!(names(&ours), names(&theirs));
}

#[test]
fn save_points_trigger_a_save() {
    let node = Start::ringfort(2).configuration("save 3600 100000 1 3\n").node();
    let mut client = node.connect();
    client.run("SET a 1");
    client.run("SET b 2");
    assert!(!file(&node).exists());
    client.run("SET c 3");
    eventually("the file is written", || file(&node).exists().then_some(()));
    wait_for_background_save(&mut client);
    assert_eq!(node.info("rdb_changes_since_last_save"), "0");
    let reader = Server::Redis.start().in_directory_of(&node).node();
    assert_eq!(digest(&reader), digest(&node));
    // Save points can be disabled and enabled at runtime.
    assert_eq!(client.run("CONFIG SET save \"\""), Reply::ok());
    fs::remove_file(file(&node)).unwrap();
    client.run("MSET a 1 b 1 c 1 d 1");
    assert_eq!(node.info("rdb_changes_since_last_save"), "4");
    assert_eq!(client.run("CONFIG SET save \"1 1\""), Reply::ok());
    eventually("the file is written", || file(&node).exists().then_some(()));
}

#[test]
fn shutdown_saves_on_request_or_with_save_points() {
    for (configuration, how, saves) in [
        ("save 3600 100000\n", &[][..], true),
        ("save 3600 100000\n", &["NOSAVE"], false),
        ("save \"\"\n", &[], false),
        ("save \"\"\n", &["SAVE"], true),
    ] {
        let mut node = Start::ringfort(2).configuration(configuration).node();
        node.connect().run("SET a b");
        let expected = digest(&node);
        shut_down(&mut node, how);
        assert_eq!(file(&node).exists(), saves, "{configuration} {how:?}");
        node.start_again();
        assert_eq!(digest(&node) == expected, saves, "{configuration} {how:?}");
    }
}

#[test]
fn sigterm_saves_like_shutdown() {
    let mut node = Start::ringfort(2).configuration("save 3600 100000\n").node();
    fill(&node);
    let expected = digest(&node);
    node.signal(15);
    assert!(node.wait().success());
    node.start_again();
    assert_eq!(digest(&node), expected);
}

/// Regression: a second SIGTERM during the final save must wait for that save. Interrupting it
/// would fail the shutdown and let clients write unsaved data.
#[test]
fn a_second_signal_lets_the_last_save_finish() {
    let mut node = Start::ringfort(2).configuration("save 3600 100000\n").node();
    let mut client = node.connect();
    client.run("DEBUG POPULATE 5000 key 100");
    // The save takes a second.
    assert_eq!(client.run("CONFIG SET rdb-key-save-delay 200"), Reply::ok());
    node.signal(15);
    assert!(node.wait_for_log("Saving a snapshot for the shutdown"));
    node.signal(15);
    assert!(node.wait().success());
    assert!(!node.log().contains("Error"), "{}", node.log());
    node.start_again();
    assert_eq!(node.connect().run("DBSIZE"), Reply::Integer(5000));
}

/// Returns the names of the temporary files in the node's directory.
fn temporary_files(node: &Node) -> Vec<String> {
    let entries = std::fs::read_dir(node.directory()).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.starts_with("temp-")).collect()
}

/// Regression: a process that exits during a save must delete its temporary file.
#[test]
fn exit_during_a_save_leaves_no_temporary_file() {
    // Cases: SIGTERM during a BGSAVE, and a second SIGINT during the final save.
    for (points, last, code) in [("save \"\"\n", 15, 0), ("save 3600 100000\n", 2, 1)] {
        let mut node = Start::ringfort(2).configuration(points).node();
        let mut client = node.connect();
        client.run("DEBUG POPULATE 1000 key 100");
        assert_eq!(client.run("CONFIG SET rdb-key-save-delay 1000000"), Reply::ok());
        match last {
            15 => drop(client.run("BGSAVE")),
            _ => node.signal(2),
        }
        eventually("it saves", || (!temporary_files(&node).is_empty()).then_some(()));
        node.signal(last);
        assert_eq!(node.wait().code(), Some(code), "{}", node.log());
        assert_eq!(temporary_files(&node), Vec::<String>::new(), "{}", node.log());
    }
}

#[test]
fn a_save_that_fails_leaves_no_temporary_file() {
    let node = Node::ringfort(2);
    std::fs::create_dir(node.directory().join("dump.rdb")).unwrap();
    let mut client = node.connect();
    client.run("SET a b");
    assert!(client.run("SAVE").is_error());
    assert_eq!(temporary_files(&node), Vec::<String>::new());
}

#[test]
fn a_killed_node_starts_with_its_last_file() {
    let mut node = Node::ringfort(2);
    fill(&node);
    let expected = digest(&node);
    assert_eq!(node.connect().run("SAVE"), Reply::ok());
    node.connect().run("SET not saved");
    node.signal(9);
    assert_eq!(node.wait().signal(), Some(9));
    node.start_again();
    assert_eq!(digest(&node), expected);
}

/// A node that is killed during a save must leave the old file intact, and never a partial new one.
#[test]
fn a_node_killed_while_it_saves_leaves_the_old_file() {
    let mut node = Node::ringfort(2);
    let mut client = node.connect();
    client.run("SET old data");
    assert_eq!(client.run("SAVE"), Reply::ok());
    let expected = digest(&node);
    client.run("DEBUG POPULATE 100000 key 100");
    client.run("BGSAVE");
    let finished = node.info("rdb_bgsave_in_progress") == "0";
    node.signal(9);
    node.wait();
    if !finished {
        // Redis's child process outlives its parent, but uses its own temporary file until it is
        // done.
        node.start_again();
        let keys = node.connect().run("DBSIZE").integer();
        assert!(digest(&node) == expected || keys == 100_001, "{keys} keys");
    }
}

#[test]
fn dbfilename_sets_the_file_name() {
    let mut node = Start::ringfort(2).option("--dbfilename", "other.rdb").node();
    node.connect().run("SET a b");
    let expected = digest(&node);
    assert_eq!(node.connect().run("SAVE"), Reply::ok());
    assert!(node.directory().join("other.rdb").exists() && !file(&node).exists());
    shut_down(&mut node, &["NOSAVE"]);
    node.start_again();
    assert_eq!(digest(&node), expected);
    // No other file is left behind.
    let names = fs::read_dir(node.directory()).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(names.collect::<Vec<_>>(), ["other.rdb"]);
}

#[test]
fn failed_bgsave_blocks_writes_until_a_save_succeeds() {
    let node = Start::ringfort(2).configuration("save 3600 100000\n").node();
    let mut client = node.connect();
    client.run("SET a b");
    let directory = node.directory().join("dump.rdb");
    // A file cannot be renamed over a non-empty directory, so saving fails.
    fs::create_dir_all(directory.join("in the way")).unwrap();
    assert!(client.run("SAVE").is_error());
    client.run("BGSAVE");
    wait_for_background_save(&mut client);
    assert_eq!(node.info("rdb_last_bgsave_status"), "err");
    let refused = client.run("SET a c");
    assert!(refused.error().starts_with("MISCONF "), "{refused}");
    assert_eq!(client.run("GET a"), Reply::bulk("b"));
    assert_eq!(client.run("CONFIG SET stop-writes-on-bgsave-error no"), Reply::ok());
    assert_eq!(client.run("SET a c"), Reply::ok());
    assert_eq!(client.run("CONFIG SET stop-writes-on-bgsave-error yes"), Reply::ok());
    fs::remove_dir_all(&directory).unwrap();
    client.run("BGSAVE");
    wait_for_background_save(&mut client);
    assert_eq!(node.info("rdb_last_bgsave_status"), "ok");
    assert_eq!(client.run("SET a d"), Reply::ok());
}

/// Regression: a failed SAVE or SHUTDOWN must not block writes, because its client gets the error.
/// Only a BGSAVE fails silently.
#[test]
fn failed_foreground_save_does_not_block_writes() {
    let node = Start::ringfort(2).configuration("save 3600 100000\n").node();
    let mut client = node.connect();
    fs::create_dir_all(node.directory().join("dump.rdb/in the way")).unwrap();
    assert!(client.run("SAVE").is_error());
    assert_eq!(client.run("SET a b"), Reply::ok());
    assert!(client.run("SHUTDOWN").is_error());
    assert_eq!(client.run("SET a c"), Reply::ok());
    assert_eq!(node.info("rdb_last_bgsave_status"), "ok");
}

/// Regression: with save points, FLUSHALL must replace the RDB, so that a restart does not restore
/// the flushed data.
#[test]
fn flushed_data_does_not_return_after_a_crash() {
    let start = || Start::ringfort(2).configuration("save 3600 100000\n");
    let mut node = start().node();
    for flush in ["FLUSHALL", "FLUSHALL ASYNC"] {
        let mut client = node.connect();
        client.run("SET a b");
        assert_eq!(client.run("SAVE"), Reply::ok());
        assert_eq!(client.run(flush), Reply::ok());
        node.signal(9);
        node.wait();
        node.start_again();
        assert_eq!(node.connect().run("DBSIZE"), Reply::Integer(0), "{flush}");
    }
    // In a transaction, the file is replaced after the reply.
    let mut client = node.connect();
    client.run("SET a b");
    assert_eq!(client.run("SAVE"), Reply::ok());
    let with_a_key = fs::read(file(&node)).unwrap().len();
    client.run("MULTI");
    client.run("FLUSHALL");
    assert_eq!(client.run("EXEC").members(), [Reply::ok()]);
    eventually("the file is replaced", || {
        (fs::read(file(&node)).unwrap().len() < with_a_key).then_some(())
    });
}

/// Regression: empty collections, which some old servers saved, must be skipped instead of stopping
/// startup.
#[test]
fn empty_collections_in_an_rdb_are_skipped() {
    let (node, _) = good_file();
    let keys = b"\x01\x04list\x00\x02\x03set\x00\x05\x04zset\x00\x04\x04hash\x00\x00\x01a\x01b";
    let bytes = [&b"REDIS0010\xfe\x00"[..], keys, b"\xff", &[0; 8]].concat();
    fs::write(file(&node), bytes).unwrap();
    let node = Start::ringfort(2).in_directory_of(&node).node();
    assert_eq!(node.connect().run("KEYS *").texts(), ["a"]);
    let log = node.log();
    assert!(log.contains("skipping empty key: zset"), "{log}");
    assert!(log.contains("empty keys skipped: 4"), "{log}");
}

/// Regression: `rdb-key-save-delay` and `key-load-delay` must take effect and be changeable
/// meanwhile. Clients can write during the slow save, and get LOADING errors during the slow load.
#[test]
fn saving_and_loading_can_be_made_slow() {
    let mut node = Start::ringfort(2).configuration("save \"\"\n").node();
    let mut client = node.connect();
    client.run("DEBUG POPULATE 2000");
    client.run("SET a b");
    assert_eq!(client.run("CONFIG SET rdb-key-save-delay 10000000"), Reply::ok());
    client.run("BGSAVE");
    assert_eq!(client.run("SET a c"), Reply::ok());
    assert_eq!(number(&node, "rdb_bgsave_in_progress"), 1);
    assert_eq!(client.run("CONFIG SET rdb-key-save-delay 0"), Reply::ok());
    wait_for_background_save(&mut client);
    assert_eq!(node.info("rdb_last_bgsave_status"), "ok");
    shut_down(&mut node, &["NOSAVE"]);

    let slow = Start::ringfort(2).in_directory_of(&node).option("--key-load-delay", "10000000");
    let node = slow.node_after_log_line("Loading RDB file");
    let mut client = node.connect();
    eventually("the node answers", || {
        client.run("GET a").error().starts_with("LOADING").then_some(())
    });
    assert_eq!(number(&node, "loading"), 1);
    assert!(client.run("CONFIG SET appendonly yes").error().starts_with("LOADING"));
    assert_eq!(client.run("CONFIG SET key-load-delay 0"), Reply::ok());
    eventually("the data is loaded", || (client.run("GET a") == Reply::bulk("b")).then_some(()));
}

/// Regression: failing to create the snapshot file must not crash the node. The task reports this
/// failure immediately, so it must not run while the worker is still borrowed.
#[test]
fn save_to_a_missing_directory_fails_without_a_crash() {
    let node = Start::ringfort(2).option("--enable-protected-configs", "yes").node();
    let mut client = node.connect();
    client.run("SET a b");
    fs::remove_dir_all(node.directory()).unwrap();
    assert!(client.run("SAVE").is_error());
    client.run("BGSAVE");
    wait_for_background_save(&mut client);
    assert_eq!(node.info("rdb_last_bgsave_status"), "err");
    let other = TemporaryDirectory::new();
    assert_eq!(client.call(&["CONFIG", "SET", "dir", other.path().to_str().unwrap()]), Reply::ok());
    assert_eq!(client.run("SAVE"), Reply::ok());
    assert!(other.path().join("dump.rdb").exists());
    assert_eq!(client.run("GET a"), Reply::bulk("b"));
}

/// Returns a stopped node, whose directory holds a valid RDB, and the bytes of that file.
fn good_file() -> (Node, Vec<u8>) {
    let mut node = Node::ringfort(2);
    let mut client = node.connect();
    for number in 0..300 {
        client.call(&["SET", &format!("key:{number}"), &format!("value {number}").repeat(5)]);
    }
    assert_eq!(client.run("SAVE"), Reply::ok());
    shut_down(&mut node, &["NOSAVE"]);
    let bytes = fs::read(file(&node)).unwrap();
    (node, bytes)
}

/// Writes `bytes` as the RDB in the directory of the stopped `node`. Asserts that a server then
/// fails to start there and leaves the file unchanged. Returns its log.
#[track_caller]
fn refused(node: &Node, bytes: &[u8]) -> String {
    fs::write(file(node), bytes).unwrap();
    let (status, log) = Start::ringfort(2).in_directory_of(node).refused();
    assert!(status.code().is_some_and(|code| code != 0), "{status}: {log}");
    assert_eq!(fs::read(file(node)).unwrap(), bytes, "the file was modified");
    log
}

#[test]
fn truncated_rdb_is_rejected_with_its_offset() {
    let (node, good) = good_file();
    for length in [good.len() - 1, good.len() - 9, good.len() / 2, 20, 9] {
        let log = refused(&node, &good[..length]);
        assert!(log.contains("offset") || length < 10, "truncated at {length}: {log}");
        // The log names an offset near the end of the truncated file.
        let places = log.split(|char: char| !char.is_ascii_digit());
        let mut places = places.filter_map(|text| text.parse::<usize>().ok());
        assert!(places.any(|place| place <= length && place + 4096 > length), "{length}: {log}");
    }
    // The intact file still loads.
    fs::write(file(&node), &good).unwrap();
    let again = Start::ringfort(2).in_directory_of(&node).node();
    assert_eq!(again.connect().run("DBSIZE"), Reply::Integer(300));
}

#[test]
fn corrupt_rdb_is_rejected() {
    let (node, good) = good_file();
    for place in [good.len() - 1, good.len() - 12, good.len() / 2, good.len() / 3] {
        let mut bytes = good.clone();
        bytes[place] ^= 0x10;
        refused(&node, &bytes);
    }
    for magic in ["VALKEY999", "NONSENSE9", "REDIS9999"] {
        let mut bytes = good.clone();
        bytes[..9].copy_from_slice(magic.as_bytes());
        refused(&node, &bytes);
    }
}

#[test]
fn loading_node_replies_loading() {
    for workers in [1, 4] {
        let mut node = Node::ringfort(workers);
        node.connect().run("DEBUG POPULATE 100000 key 10");
        assert_eq!(node.connect().run("SAVE"), Reply::ok());
        shut_down(&mut node, &["NOSAVE"]);
        let loading = Start::ringfort(workers)
            .in_directory_of(&node)
            .node_after_log_line("Server initialized");
        let mut client = eventually("the node accepts connections", || {
            Client::try_connect(loading.address()).ok()
        });
        let mut refusals = 0;
        loop {
            let reply = client.run("GET key:1");
            if !reply.is_error() {
                break;
            }
            assert_eq!(reply.error(), "LOADING Redis is loading the dataset in memory");
            refusals += 1;
            // Introspection commands work during loading.
            let info = client.run("INFO persistence").text();
            assert!(info.contains("loading:1\r\n") || info.contains("loading:0\r\n"), "{info}");
            if info.contains("loading:1\r\n") {
                for field in [
                    "loading_start_time:",
                    "loading_total_bytes:",
                    "loading_loaded_bytes:",
                    "loading_eta_seconds:",
                ] {
                    assert!(info.contains(field), "{info}");
                }
            }
            assert!(!client.run("CONFIG GET port").is_error());
        }
        assert!(refusals > 0, "loading finished before the first command");
        assert_eq!(client.run("DBSIZE"), Reply::Integer(100_000));
    }
}

#[test]
fn keys_that_expired_meanwhile_are_not_loaded() {
    let mut node = Node::ringfort(2);
    let mut client = node.connect();
    client.run("DEBUG SET-ACTIVE-EXPIRE 0");
    client.run("SET gone v PX 1");
    client.run("SET here v");
    client.run("SET later v EX 10000");
    assert_eq!(client.run("SAVE"), Reply::ok());
    shut_down(&mut node, &["NOSAVE"]);
    eventually("the key has expired", || {
        let again = Start::ringfort(2).in_directory_of(&node).node();
        (again.connect().run("DBSIZE") == Reply::Integer(2)).then_some(())
    });
}

#[test]
fn an_empty_node_saves_and_loads_nothing() {
    for (writer, reader) in PAIRS {
        let mut node = writer.node();
        assert_eq!(node.connect().run("SAVE"), Reply::ok());
        shut_down(&mut node, &["NOSAVE"]);
        let other = reader.start().in_directory_of(&node).node();
        assert_eq!(digest(&other), EMPTY_DIGEST);
    }
}

#[test]
fn debug_reload_gives_the_same_data() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        fill(&node);
        let expected = digest(&node);
        assert_eq!(node.connect().run("DEBUG RELOAD"), Reply::ok());
        assert_eq!(digest(&node), expected);
    }
}

/// Regression: no write may be acknowledged between the snapshot point of DEBUG RELOAD and the swap
/// to the reloaded data, because it would be lost.
#[test]
fn a_debug_reload_loses_no_write() {
    let node = Node::ringfort(2);
    node.connect().run("DEBUG POPULATE 50000 key 10");
    let writing = AtomicBool::new(true);
    let reloads = thread::scope(|scope| {
        for number in 0..4 {
            let (node, writing) = (&node, &writing);
            scope.spawn(move || {
                let mut client = node.connect();
                let incr = format!("INCR counter:{number}");
                let mut count = 0;
                while writing.load(Relaxed) {
                    count += 1;
                    assert_eq!(client.run(&incr), Reply::Integer(count));
                }
                assert!(count > 1);
            });
        }
        let mut client = node.connect();
        let reloads = [(); 3].map(|()| client.run("DEBUG RELOAD"));
        writing.store(false, Relaxed);
        reloads
    });
    assert_eq!(reloads, [(); 3].map(|()| Reply::ok()));
    assert_eq!(node.connect().run("DBSIZE"), Reply::Integer(50_004));
}

const LOADING_ALREADY: &str = "ERR Another load is in progress";

/// Regression: DEBUG RELOAD must be rejected while another reload or the load at startup is
/// running, because loads share the staging databases and the file reader.
#[test]
fn one_load_at_a_time() {
    let mut node = Node::ringfort(2);
    node.connect().run("DEBUG POPULATE 100000 key 10");
    let expected = digest(&node);
    let mut clients = [(); 4].map(|()| node.connect());
    clients.iter_mut().for_each(|client| client.send_command(&["DEBUG", "RELOAD"]));
    let replies = clients.each_mut().map(Client::read);
    let done = replies.iter().filter(|reply| **reply == Reply::ok()).count();
    let refused = replies.iter().filter(|reply| reply.is_error()).count();
    assert!(done > 0 && refused > 0 && done + refused == 4, "{replies:?}");
    for reply in replies.iter().filter(|reply| reply.is_error()) {
        assert_eq!(reply.error(), LOADING_ALREADY);
    }
    assert_eq!(digest(&node), expected);

    // The load at startup also excludes other loads.
    shut_down(&mut node, &["NOSAVE"]);
    let again = Start::ringfort(2).in_directory_of(&node).node_after_log_line("Server initialized");
    let mut client =
        eventually("the node accepts connections", || Client::try_connect(again.address()).ok());
    let mut refusals = 0;
    eventually("the node has loaded the file", || {
        let reply = client.run("DEBUG RELOAD NOSAVE");
        if reply.is_error() {
            assert_eq!(reply.error(), LOADING_ALREADY);
            refusals += 1;
        }
        (reply == Reply::ok()).then_some(())
    });
    assert!(refusals > 0, "loading finished before the first command");
    assert_eq!(digest(&again), expected);
}

#[test]
fn flushall_cancels_bgsave_without_an_error_status() {
    let node =
        Start::ringfort(2).option("--save", "").option("--rdb-key-save-delay", "100000000").node();
    let mut client = node.connect();
    for line in ["DEBUG POPULATE 10000", "BGSAVE", "FLUSHALL"] {
        assert!(!client.run(line).is_error(), "{line}");
    }
    eventually("it ends", || (node.info("rdb_bgsave_in_progress") == "0").then_some(()));
    assert_eq!(node.info("rdb_last_bgsave_status"), "ok");
    assert!(!node.directory().join("dump.rdb").exists());
}

#[test]
fn bgsave_cancel_stops_a_running_or_scheduled_save() {
    let node =
        Start::ringfort(2).option("--save", "").option("--rdb-key-save-delay", "100000000").node();
    let mut client = node.connect();
    for line in ["DEBUG POPULATE 10000", "BGSAVE"] {
        assert!(!client.run(line).is_error(), "{line}");
    }
    assert_eq!(client.run("BGSAVE CANCEL").to_string(), "+Background saving cancelled");
    eventually("it ends", || (node.info("rdb_bgsave_in_progress") == "0").then_some(()));
    assert_eq!(node.info("rdb_last_bgsave_status"), "ok");
    assert!(!node.directory().join("dump.rdb").exists());

    for line in ["BGREWRITEAOF", "BGSAVE SCHEDULE"] {
        assert!(!client.run(line).is_error(), "{line}");
    }
    let reply = client.run("BGSAVE CANCEL").to_string();
    assert!(reply.ends_with("saving cancelled"), "{reply}");
    assert!(client.run("BGSAVE CANCEL").error().contains("not in progress or scheduled"));
}

#[test]
fn bgsave_cancel_spares_the_snapshot_of_a_full_sync() {
    let start = Start::ringfort(2).option("--repl-diskless-sync-delay", "0");
    let node = start.option("--rdb-key-save-delay", "100000000").node();
    let mut client = node.connect();
    assert_eq!(client.run("DEBUG POPULATE 10000"), Reply::ok());
    let _replica = begin_stalled_sync(&node);
    assert!(client.run("BGSAVE CANCEL").error().contains("not in progress or scheduled"));
    assert_eq!(node.info("rdb_bgsave_in_progress"), "1");
}

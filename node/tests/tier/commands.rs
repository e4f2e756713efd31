//! Commands reply as they do without a tier.

use super::*;
use crate::common::append_only::{run_all, wait_for_info};
use crate::common::client::transcript;
use crate::common::replication::{config_set, digest, follow, wait_for_link, wait_until_caught_up};

/// One key of each type and encoding.
const EVERY_TYPE: [&str; 17] = [
    "SET integer 12",
    "SET text hello",
    "APPEND raw hello",
    "RPUSH packed-list a b",
    "RPUSH list a b c d e f g h",
    "SADD intset 1 2",
    "SADD packed-set a b",
    "SADD set a b c d e f g h",
    "HSET packed-hash a 1",
    "HSET hash a 1 b 2 c 3 d 4 e 5",
    "HSETEX expiring-hash PXAT 99999999999999 FIELDS 1 a 1",
    "ZADD packed-zset 1 a",
    "ZADD zset 1 a 2 b 3 c 4 d 5 e",
    "XADD stream 1-1 a 1",
    "JSON.SET json $ [1,2]",
    "BF.ADD filter a",
    "TDIGEST.CREATE sketch",
];

fn with_small_packing(start: Start) -> Node {
    let limits =
        ["hash-max-listpack-entries", "set-max-listpack-entries", "list-max-listpack-size"];
    let start = limits.iter().fold(start, |start, name| start.option(&format!("--{name}"), "4"));
    start.option("--zset-max-listpack-entries", "4").node()
}

#[test]
fn every_type_comes_back_with_its_contents_and_encoding() {
    let nodes = [eager(4), Start::ringfort(4)].map(with_small_packing);
    for node in &nodes {
        run_all(&mut node.connect(), &EVERY_TYPE);
        // They stay unpacked, although they would fit.
        run_all(&mut node.connect(), &["SREM set a b c d e", "HDEL hash a b", "LPOP list 4"]);
    }
    for line in EVERY_TYPE {
        for command in ["TYPE", "OBJECT ENCODING", "DEBUG DIGEST-VALUE"] {
            wait_until_cold(&nodes[0], EVERY_TYPE.len() as i64);
            let asked = format!("{command} {}", line.split(' ').nth(1).unwrap());
            assert_eq!(nodes[0].connect().run(&asked), nodes[1].connect().run(&asked), "{asked}");
        }
    }
    assert_eq!(digest(&nodes[0]), digest(&nodes[1]));
}

/// Regression: a sorted set came back as a tree, in three times its memory.
#[test]
fn small_collections_of_long_members_come_back_small() {
    let member = "x".repeat(80);
    for add in ["ZADD key 1", "SADD key", "HSET key field"] {
        let nodes = [eager(2).node(), Node::ringfort(2)];
        let add = format!("{add} {member}");
        run_all(&mut nodes[0].connect(), &[&add]);
        wait_until_cold(&nodes[0], 1);
        config_set(&nodes[0], "tier-eager", "no");
        let [loaded_bytes, usual_bytes] = nodes.each_ref().map(|node| {
            run_all(&mut node.connect(), &[&add]);
            node.connect().run("MEMORY USAGE key").number()
        });
        assert!(loaded_bytes < usual_bytes + 100, "{add}: {loaded_bytes} and {usual_bytes} bytes");
    }
}

#[test]
fn cold_values_that_need_a_newer_rdb_version_are_saved_completely() {
    let cases = [
        ("HSETEX key PXAT 99999999999999 FIELDS 1 a 1", "HPEXPIRETIME key FIELDS 1 a"),
        ("XADD key IDMP producer 1 * a 1", "XADD key IDMP producer 1 * a 1"),
    ];
    for (create, ask) in cases {
        let mut node = eager(4).node();
        run_all(&mut node.connect(), &[create]);
        let expected = node.connect().run(ask);
        wait_until_cold(&node, 1);
        assert_eq!(node.connect().run(ask), expected);
        wait_until_cold(&node, 1);
        assert_eq!(node.connect().run("SAVE"), Reply::ok());
        node.signal(libc::SIGKILL);
        node.wait();
        node.start_again();
        wait_until_cold(&node, 1);
        assert_eq!(node.connect().run(ask), expected);
    }
}

#[test]
fn the_fields_of_cold_hashes_expire_without_a_command() {
    const KEYS: u64 = 8000;
    let [primary, replica] = [limited(4).node(), limited(4).node()];
    follow(&replica, &primary);
    wait_for_link(&replica);
    let mut client = primary.connect();
    assert_eq!(client.run("DEBUG SET-ACTIVE-EXPIRE 0"), Reply::ok());
    let set_field = |options: &str, number, key| {
        let mut words = vec![b"HSETEX".to_vec(), key];
        words.extend(options.split(' ').map(Vec::from));
        words.push(value(number, 4000));
        words
    };
    for_each_key(&mut client, 0..KEYS / 2, |n, key| {
        set_field("EX 100000 FIELDS 1 lasting", n, key)
    });
    for_each_key(&mut client, 0..KEYS, |n, key| set_field("PX 100 FIELDS 1 brief", n, key));
    assert!(number(&primary, "tier_keys") > KEYS as i64 / 2);
    client.run("DEBUG SET-ACTIVE-EXPIRE 1");
    eventually("the fields have expired", || {
        (number(&primary, "expired_fields") == KEYS as i64).then_some(())
    });
    assert_eq!(client.run("DBSIZE").integer(), KEYS as i64 / 2);
    assert!(number(&primary, "tier_keys") > 0);
    assert_within_memory(&primary);
    wait_until_caught_up(&primary, &replica);
    assert_eq!(digest(&primary), digest(&replica));
}

#[test]
fn inspecting_deleting_and_overwriting_read_nothing() {
    let node = limited(4).node();
    fill(&node, 8000, 4000);
    let mut client = node.connect();
    let commands: [&[&str]; 7] =
        [&["EXISTS"], &["TYPE"], &["EXPIRE", "1000"], &["TTL"], &["PERSIST"], &["TOUCH"], &["DEL"]];
    assert!(number(&node, "tier_keys") > 5000);
    for command in commands {
        let replies = for_each_key(&mut client, 0..500, |_, key| {
            let mut words: Vec<Vec<u8>> = command.iter().map(|it| it.as_bytes().to_vec()).collect();
            words.insert(1, key);
            words
        });
        assert_eq!(replies.iter().find(|reply| reply.is_error()), None);
    }
    set_all(&mut client, 500..1000, 10);
    assert_eq!(client.run("SCAN 0 COUNT 100000 TYPE string").members()[1].members().len(), 7500);
    assert_eq!(number(&node, "tier_reads"), 0);
}

#[test]
fn transactions_and_scripts_load_what_they_use() {
    for workers in [1, 4] {
        let node = eager(workers).node();
        let mut client = node.connect();
        run_all(&mut client, &["MSET a 1 b 2 w1 9 w2 8", "RPUSH ids 1 2", "SELECT 1", "SET a 10"]);
        let check = |script: &str| {
            wait_until_cold(&node, 6);
            transcript(&mut node.connect(), script);
        };
        check("> EVAL \"return redis.call('incr', 'a') + redis.call('incr', 'b')\" 0\n:5");
        check("> EVAL \"return redis.call('incr', KEYS[1]) + redis.call('get', 'b')\" 1 a\n:6");
        wait_until_cold(&node, 6);
        assert_eq!(node.connect().run("SORT ids BY w* GET w*").texts(), ["8", "9"]);
        wait_until_cold(&node, 6);
        run_all(&mut client, &["MULTI", "INCR a", "SWAPDB 0 1", "INCR a", "SORT ids BY w*"]);
        let replies = client.run("EXEC");
        assert_eq!((replies.members()[0].integer(), replies.members()[2].integer()), (11, 4));
        assert_eq!(replies.members()[3].texts(), ["2", "1"]);
    }
}

#[test]
fn cold_values_are_readable_under_any_limit() {
    let node = eager(1).node();
    fill(&node, 10, 100);
    wait_until_cold(&node, 10);
    assert_eq!(node.connect().run("CONFIG SET maxmemory 1"), Reply::ok());
    assert_filled(&node, 10, 100);
}

#[test]
fn a_blocked_client_is_served_with_a_cold_destination() {
    let node = eager(4).node();
    let (mut blocked, mut client) = (node.connect(), node.connect());
    client.run("RPUSH to old");
    blocked.send_command(&["BLMOVE", "from", "to", "LEFT", "RIGHT", "0"]);
    wait_for_info(&node, "blocked_clients", "1");
    wait_until_cold(&node, 1);
    client.run("RPUSH from new");
    assert!(client.run("LPOP from").is_nothing(), "the blocked client was first");
    assert_eq!(blocked.read(), Reply::bulk("new"));
    assert_eq!(client.run("LRANGE to 0 -1").texts(), ["old", "new"]);
}

#[test]
fn an_index_includes_cold_documents_and_keeps_them_in_memory() {
    let node = eager(4).node();
    let mut client = node.connect();
    for_each_key(&mut client, 0..300, |_, key| vec![b"HSET".into(), key, b"t".into(), b"x".into()]);
    client.run("SET other 1");
    wait_until_cold(&node, 301);
    assert_eq!(client.run("FT.CREATE i PREFIX 1 key: SCHEMA t TAG"), Reply::ok());
    eventually("all documents are indexed", || {
        (client.run("FT.SEARCH i @t:{x} LIMIT 0 0").members()[0].integer() == 300).then_some(())
    });
    wait_until_cold(&node, 1);
}

#[test]
fn a_new_ttl_adds_a_cold_document_to_an_index_that_skipped_it() {
    let node = eager(1).node();
    let mut client = node.connect();
    client.run("HSET document t x");
    wait_until_cold(&node, 1);
    run_all(&mut client, &["FT.CREATE i SKIPINITIALSCAN SCHEMA t TAG", "EXPIRE document 1000"]);
    assert_eq!(client.run("FT.SEARCH i @t:{x} LIMIT 0 0").members()[0].integer(), 1);
}

/// Regression: its handler ran once more, in case it had waited for the disk.
#[test]
fn a_long_command_counts_its_keys_as_without_a_tier() {
    let hits = [limited(1), Start::ringfort(1)].map(|start| {
        let node = start.option("--long-command-threshold", "1").node();
        let members: String = (0..5000).map(|number| format!(" m{number}")).collect();
        run_all(&mut node.connect(), &[&format!("SADD set{members}"), "SUNIONSTORE to set none"]);
        assert_eq!(number(&node, "long_commands"), 2);
        (number(&node, "keyspace_hits"), number(&node, "keyspace_misses"))
    });
    assert_eq!(hits[0], hits[1]);
}

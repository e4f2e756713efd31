//! What a query sees on one node, and what indexes cost.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;

use super::{INDEX, assert_equals_keys, assert_is_own_nearest, count, found, run, write};
use crate::common::client::transcript;
use crate::common::replication::{Server, config_set, number};
use crate::common::{Client, Node, eventually, field_in};

fn indexed(documents: usize) -> (Node, Client) {
    let node = Server::Ours(4).node();
    let mut client = node.connect();
    write(&mut client, 0..documents / 2);
    run(&mut client, INDEX);
    write(&mut client, documents / 2..documents);
    (node, client)
}

#[test]
fn every_kind_of_change_reaches_the_index() {
    let (_node, mut client) = indexed(40);
    for (line, documents) in [
        ("DEL d:0", 39),
        ("UNLINK d:1 d:2", 37),
        ("RENAME d:3 other", 36),
        ("RENAME other d:new", 37),
        ("RENAME d:4 d:5", 36),
        ("COPY d:6 d:copy", 37),
        ("MOVE d:7 1", 36),
        ("SET d:8 string", 35),
        ("HDEL d:9 t", 34),
        ("HSET d:9 t common", 35),
        ("HGETDEL d:10 FIELDS 1 t", 34),
        ("HPEXPIREAT d:11 1 FIELDS 1 t", 33),
        ("PEXPIREAT d:12 1", 32),
        ("HSET d:13 n wrong", 31),
        ("SORT none STORE d:14", 30),
        ("SWAPDB 0 1", 1),
        ("SWAPDB 0 1", 30),
        ("DEBUG RELOAD", 30),
    ] {
        run(&mut client, line);
        assert_eq!(count(&mut client, "common"), documents, "after {line}");
    }
    run(&mut client, "PEXPIRE d:15 20");
    run(&mut client, "HPEXPIRE d:16 20 FIELDS 1 t");
    eventually("both expire", || (count(&mut client, "common") == 28).then_some(()));
    assert_is_own_nearest(&mut client, 20);
    assert_eq!(run(&mut client, "FT.INFO i").field("hash_indexing_failures").number(), 1);
    transcript(
        &mut client,
        "> FLUSHDB\n+OK\n> FT._LIST\n[]\n> FT.SEARCH i *\n-Unknown index name...",
    );
}

#[test]
fn transactions_and_scripts_see_their_own_writes() {
    let (_node, mut client) = indexed(10);
    // The undeclared keys make the script roll back and start again.
    transcript(
        &mut client,
        r#"> MULTI
        +OK
        > DEL d:1
        +QUEUED
        > FT.SEARCH i common LIMIT 0 0
        +QUEUED
        > EXEC
        [:1, [:9]]
        > EVAL "redis.call('HINCRBY', KEYS[1], 'n', 100) for i = 3, 9 do redis.call('DEL', 'd:' .. i) end return redis.call('FT.SEARCH', 'i', '@n:[102 102]', 'NOCONTENT')" 1 d:2
        [:1, "d:2"]
        > FT.SEARCH i "@n:[1 +inf]" RETURN 1 n
        [:1, "d:2", ["n", "102"]]
        > EVAL "redis.call('FT.CREATE', 'j', 'SCHEMA', 'g', 'TAG') return redis.call('FT.SEARCH', 'j', '@g:{g0}', 'NOCONTENT')" 0
        [:1, "d:0"]"#,
    );
    write(&mut client, 0..2500);
    let script = "redis.call('FT.CREATE', 'k', 'SCHEMA', 'g', 'TAG') return redis.call('FT.SEARCH', 'k', '*')";
    assert!(client.call(&["EVAL", script, "0"]).error().contains("being built"));
}

#[test]
fn a_query_sees_no_part_of_a_transaction() {
    let (node, mut client) = indexed(100);
    run(&mut client, "FT.ALIASADD alias i");
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut writer = node.connect();
            for round in 0..300 {
                let rename = format!("RENAME d:{round} d:{}", round + 100);
                let aliases =
                    if round % 4 == 0 { "FT.ALIASDEL alias;FT.ALIASADD alias i;" } else { "" };
                format!("MULTI;{aliases}{rename};EXEC")
                    .split(';')
                    .for_each(|it| _ = run(&mut writer, it));
            }
            is_done.store(true, SeqCst);
        });
        while !is_done.load(SeqCst) {
            assert_eq!(client.run("FT.SEARCH alias common LIMIT 0 0").to_string(), "[:100]");
        }
    });
    assert_equals_keys(&mut client);
}

#[test]
fn a_user_needs_all_prefixes_of_an_index() {
    let (_node, mut client) = indexed(4);
    transcript(
        &mut client,
        r#"> ACL SETUSER narrow on nopass ~d:1* +@all
        +OK
        > ACL SETUSER reader on nopass %R~d:* +@all
        +OK
        > AUTH narrow any
        +OK
        > FT.SEARCH i *
        -NOPERM...
        > FT.AGGREGATE i * LOAD *
        -NOPERM...
        > FT.INFO i
        -NOPERM...
        > FT.DROPINDEX i
        -NOPERM...
        > FT.CREATE all SCHEMA t TEXT
        -NOPERM...
        > _FT.CATALOG
        -NOPERM...
        > _FT.INSTALL any
        -NOPERM...
        > AUTH reader any
        +OK
        > FT.SEARCH i * LIMIT 0 0
        [:4]
        > FT.DROPINDEX i DD
        -NOPERM...
        > _FT.PURGE i
        -NOPERM..."#,
    );
    run(&mut client, "AUTH default any");
    let catalog = run(&mut client, "_FT.CATALOG").members()[1].text();
    let stamp: Vec<i64> =
        catalog.lines().filter_map(|it| it.strip_prefix(':')?.parse().ok()).collect();
    let shard = format!("_FT.SHARD {} {} 2 0 \"\" FT.SEARCH i *", stamp[0], stamp[1] as u64);
    run(&mut client, &shard);
    run(&mut client, "AUTH narrow any");
    assert!(client.run(&shard).error().starts_with("NOPERM"));
}

#[test]
fn a_cursor_reads_the_documents_as_they_were() {
    let (_node, mut client) = indexed(25);
    let mut page = run(&mut client, "FT.AGGREGATE i * LOAD 1 @n WITHCURSOR COUNT 10");
    run(&mut client, "DEL d:20 d:21 d:22 d:0 d:1");
    let mut rows = page.members()[0].members().len() - 1;
    while let id @ 1.. = page.members()[1].integer() {
        page = run(&mut client, &format!("FT.CURSOR READ i {id}"));
        rows += page.members()[0].members().len() - 1;
    }
    assert_eq!(rows, 25);
}

#[test]
fn a_slow_query_times_out_and_delays_no_other_client() {
    let node = Node::ringfort(1);
    let (mut client, mut other) = (node.connect(), node.connect());
    run(&mut client, INDEX);
    write(&mut client, 0..2000);
    let slow = (0..20_000).map(|it| format!("%%wor{it}%%")).collect::<Vec<_>>().join("|");
    assert_eq!(
        client.call(&["FT.SEARCH", "i", &slow, "TIMEOUT", "20"]).error(),
        "Timeout limit was reached"
    );
    client.send_command(&["FT.SEARCH", "i", &slow, "TIMEOUT", "0"]);
    for number in 2000..2020 {
        write(&mut other, [number]);
        assert_eq!(count(&mut other, "common"), number as i64 + 1);
    }
    assert!(client.read_within(std::time::Duration::from_millis(1)).is_none());
}

#[test]
fn a_full_cache_stays_full_and_indexed_during_a_snapshot_and_with_a_cursor() {
    let (node, mut client) = indexed(10);
    // A query that lists all documents must stay below the 1 MiB that a full node grants it.
    let empty = number(&node, "mem_counted_for_evict");
    let room = 2 << 20;
    config_set(&node, "maxmemory-policy", "allkeys-lru");
    config_set(&node, "maxmemory", &(empty + room).to_string());
    write(&mut client, 0..6000);
    assert_equals_keys(&mut client);
    let kept = found(&mut client, "*").len();
    assert!((500..6000).contains(&kept), "{kept}");
    assert!(number(&node, "search_used_memory_indexes") > 200 * kept as i64);
    run(&mut client, "FT.AGGREGATE i * WITHCURSOR COUNT 1");
    run(&mut client, "BGSAVE");
    write(&mut client, 6000..12_000);
    assert_equals_keys(&mut client);
    assert!(found(&mut client, "*").len() > kept / 2);
    config_set(&node, "maxmemory", "0");
    run(&mut client, "FT.DROPINDEX i DD");
    assert_eq!(run(&mut client, "DBSIZE").integer(), 0);
    eventually("the memory is freed", || {
        (number(&node, "mem_counted_for_evict") < empty + room / 2).then_some(())
    });
}

#[test]
fn what_is_not_supported_is_named() {
    let (_node, mut client) = indexed(2);
    transcript(
        &mut client,
        r#"> FT.CREATE j SCHEMA s GEOSHAPE
        -ERR GEOSHAPE is not supported
        > FT.CREATE j TEMPORARY 9 SCHEMA s TEXT
        -ERR TEMPORARY is not supported
        > FT.CREATE j LANGUAGE tagalog SCHEMA s TEXT
        -ERR LANGUAGE tagalog is not supported
        > FT.SEARCH i * EXPLAINSCORE
        -ERR EXPLAINSCORE is not supported
        > SELECT 1
        +OK
        > FT.CREATE j SCHEMA s TEXT
        -Cannot create index on db != 0"#,
    );
}

#[test]
fn writes_to_keys_of_another_type_free_no_memory() {
    let (node, mut client) = indexed(2000);
    count(&mut client, "*");
    let before = number(&node, "used_memory");
    let mut commands = vec![vec!["FT.SUGADD", "d:words", "word", "1"]; 2000];
    commands.push(vec!["INFO", "memory"]);
    let info = client.pipeline(&commands).pop().unwrap().text();
    let during: i64 = field_in(&info, "used_memory").unwrap().parse().unwrap();
    assert!(during > before - number(&node, "search_used_memory_indexes") / 2, "{before} {during}");
}

#[test]
fn the_count_of_queries_outlives_an_index() {
    let node = Server::Ours(2).node();
    for line in [INDEX, "FT.SEARCH i *", "FT.DROPINDEX i", INDEX, "FT.SEARCH i *", "FLUSHALL"] {
        run(&mut node.connect(), line);
    }
    assert_eq!(number(&node, "search_total_queries_processed"), 2);
}

#[test]
fn errors_for_a_missing_index_have_the_words_that_libraries_look_for() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    assert!(client.run("FT.SEARCH none *").error().contains("no such index"), "LangGraph.js");
    let of_info = client.run("FT.INFO none").error().to_lowercase();
    assert!(of_info.contains("not found"), "mem0");
    assert!(of_info.contains("unknown index name"), "RedisVL");
    assert_eq!(client.run("FT.DROPINDEX none").error(), "Unknown index name", "redis-om");
}

#[test]
fn errors_for_an_existing_index_or_bad_syntax_have_the_words_that_libraries_look_for() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    run(&mut client, INDEX);
    assert!(client.run(INDEX).error().contains("Index already exists"), "LangGraph.js");
    assert!(client.run("FT.SEARCH i (red").error().starts_with("Syntax error"), "redis-om");
    // With these words, redis-om for Python suggests migrating dates that are indexed as tags.
    let of_range = client.run("FT.SEARCH i \"@g:[1 2]\" DIALECT 2").error().to_lowercase();
    assert!(of_range.contains("syntax error"), "redis-om");
}

/// Regression: FT.ALTER with SKIPINITIALSCAN must not index the existing keys.
#[test]
fn a_new_field_can_leave_out_the_existing_keys() {
    let node = Node::ringfort(4);
    let mut client = node.connect();
    write(&mut client, 0..3);
    run(&mut client, "FT.CREATE i PREFIX 1 d: SKIPINITIALSCAN SCHEMA t TEXT");
    write(&mut client, 3..6);
    assert_eq!(count(&mut client, "common"), 3);
    run(&mut client, "FT.ALTER i SKIPINITIALSCAN SCHEMA ADD n NUMERIC");
    write(&mut client, 6..8);
    assert_eq!(count(&mut client, "common"), 5);
    assert_eq!(count(&mut client, "@n:[0 9]"), 2);
    run(&mut client, "FT.ALTER i SCHEMA ADD g TAG");
    // Only a query on the new field waits for the scan.
    count(&mut client, "@g:{any}");
    assert_eq!(count(&mut client, "@n:[0 9]"), 8);
}

#[test]
fn loading_a_snapshot_indexes_the_keys_that_skipinitialscan_left_out() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    write(&mut client, 0..3);
    run(&mut client, "FT.CREATE i PREFIX 1 d: SKIPINITIALSCAN SCHEMA t TEXT");
    assert_eq!(count(&mut client, "common"), 0);
    run(&mut client, "DEBUG RELOAD");
    assert_eq!(count(&mut client, "common"), 3);
}

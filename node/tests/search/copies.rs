//! Indexes in snapshots, the AOF and replicas.

use std::path::Path;

use super::{INDEX, assert_equals_keys, assert_is_own_nearest, count, run, write};
use crate::common::client::frame;
use crate::common::replication::{
    Server, Stopped, assert_same_data, digest, follow, number, promote, replica_of, wait_for_link,
    wait_until_caught_up,
};
use crate::common::{Client, Node, eventually, field_in};

fn define_all(client: &mut Client) {
    let others = "FT.ALTER i SCHEMA ADD x TAG;FT.ALIASADD alias i;FT.SYNUPDATE i 1 common usual;\
                  FT.DICTADD words one;FT.CREATE gone SCHEMA t TEXT;FT.DROP gone KEEPDOCS";
    [INDEX].into_iter().chain(others.split(';')).for_each(|line| _ = run(client, line));
}

fn assert_has_all(node: &Node, documents: usize) {
    let client = &mut node.connect();
    assert_eq!(run(client, "FT._LIST").texts(), ["i"]);
    assert_eq!(run(client, "FT.DICTDUMP words").texts(), ["one"]);
    assert_eq!(count(client, "usual"), documents as i64);
    assert_eq!(run(client, "FT.SEARCH alias @x:{none} DIALECT 2").to_string(), "[:0]");
    assert_equals_keys(client);
    assert_is_own_nearest(client, documents - 1);
}

fn wait_until_linked(node: &Node) {
    count(&mut node.connect(), "*");
    eventually("the graph is built", || {
        (number(node, "search_unlinked_vectors") == 0).then_some(())
    });
}

#[test]
fn replicas_follow_with_each_kind_of_sync() {
    for is_interleaved in ["yes", "no"] {
        let primary =
            Server::Ours(4).start().option("--repl-interleaved-sync", is_interleaved).node();
        let (early, mut client) = (replica_of(&primary, Server::Ours(2)), primary.connect());
        define_all(&mut client);
        write(&mut client, 0..1000);
        let late = Server::Ours(4).node();
        run(&mut late.connect(), "FT.CREATE stale SCHEMA t TEXT");
        follow(&late, &primary);
        write(&mut client, 500..2000);
        wait_for_link(&late);
        for replica in [&early, &late] {
            wait_until_caught_up(&primary, replica);
            assert_has_all(replica, 2000);
            assert_eq!(replica.connect().run("_FT.CATALOG"), client.run("_FT.CATALOG"));
        }
        assert!(late.connect().run("FT.DROPINDEX i").error().starts_with("READONLY"));
        promote(&late);
        write(&mut late.connect(), [2000]);
        assert_has_all(&late, 2001);
        run(&mut client, "FT.DROPINDEX i DD");
        wait_until_caught_up(&primary, &early);
        assert_eq!(early.connect().run("FT._LIST").to_string(), "[]");
        assert_same_data(&[&primary, &early]);
    }
}

#[test]
fn the_aof_keeps_the_definitions() {
    for has_preamble in ["yes", "no"] {
        let start = Server::Ours(4).start().option("--appendonly", "yes");
        let mut node = start.option("--aof-use-rdb-preamble", has_preamble).node();
        define_all(&mut node.connect());
        write(&mut node.connect(), 0..100);
        for _ in 0..2 {
            node.signal(libc::SIGKILL);
            node.wait();
            node.start_again();
            assert_has_all(&node, 100);
            run(&mut node.connect(), "BGREWRITEAOF");
            eventually("the rewrite ends", || {
                (number(&node, "aof_rewrite_in_progress") + number(&node, "aof_rewrite_scheduled")
                    == 0)
                    .then_some(())
            });
        }
    }
}

#[test]
fn a_saved_graph_is_not_built_again_and_redis_loads_the_file() {
    let node = Server::Ours(4).node();
    let mut client = node.connect();
    define_all(&mut client);
    write(&mut client, 0..1500);
    wait_until_linked(&node);
    // The second snapshot is taken before the first one's keys are indexed.
    let commands =
        ["DEBUG RELOAD", "DEBUG RELOAD", "FT.SEARCH i * TIMEOUT 0", "INFO search", "SAVE"];
    let replies = client.pipeline(&commands.map(|it| it.split(' ').collect::<Vec<_>>()));
    let info = replies[3].text();
    let unlinked = field_in(&info, "search_unlinked_vectors").unwrap();
    assert!(unlinked.parse::<usize>().unwrap() < 150, "{info}");
    assert_has_all(&node, 1500);
    let rdb = std::fs::read(node.directory().join("dump.rdb")).unwrap();
    assert_eq!(digest(&node), digest(&Server::Redis.start().with_file("dump.rdb", &rdb).node()));
}

/// Redis replicates the definitions under other names.
#[test]
fn the_commands_of_a_redis_primary_are_applied() {
    let commands = [
        "FT._CREATEIFNX i SCHEMA t TEXT s GEOSHAPE FLAT",
        "FT._CREATEIFNX i SCHEMA t TEXT",
        "_FT._ALTERIFNX i SCHEMA ADD g TAG",
        "FT._ALIASADDIFNX alias i",
        "FT._DROPINDEXIFX none",
        "HSET a t word g tag",
    ];
    let aof: Vec<_> =
        commands.iter().flat_map(|it| frame(&it.split(' ').collect::<Vec<_>>())).collect();
    let node = Server::Ours(2)
        .start()
        .option("--appendonly", "yes")
        .with_file("appendonly.aof", &aof)
        .node();
    assert_eq!(
        node.connect().run("FT.SEARCH alias \"word @g:{tag}\" NOCONTENT DIALECT 2").to_string(),
        "[:1, \"a\"]"
    );
    assert!(node.log().contains("GEOSHAPE is not supported"));
}

/// Redis 8.8 has saved the file, with an index on hashes that uses most options, and one on JSON.
#[test]
fn the_definitions_in_a_file_of_redis_are_loaded() {
    let rdb = include_bytes!("../foreign/redis14_search.rdb");
    let node = Server::Ours(2).start().with_file("dump.rdb", rdb).node();
    let client = &mut node.connect();
    assert_eq!(run(client, "FT._LIST").texts(), ["books", "docs"]);
    // An alias, a synonym, and a filter that excludes the other hash.
    assert_eq!(run(client, "FT.SEARCH al car|none NOCONTENT").to_string(), "[:1, \"b:1\"]");
    assert_eq!(run(client, "FT.SEARCH docs @tags:{b} NOCONTENT").to_string(), "[:1, \"j:1\"]");
    assert_eq!(run(client, "FT.DICTDUMP pets").texts(), ["cat", "dog"]);
    assert_eq!(run(client, "FT.SUGGET sg he").texts(), ["hello", "help"]);
}

/// The file has the indexes of [`define_all`] with their graph, 50 documents and a suggestion.
#[test]
fn a_released_file_is_loaded() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("released/modules/search.rdb");
    let node = Server::Ours(2).start().with_file("dump.rdb", &std::fs::read(path).unwrap()).node();
    assert_has_all(&node, 50);
    assert_eq!(node.connect().run("FT.SUGGET suggestions he WITHPAYLOADS").texts(), ["hello", "p"]);
}

/// A query waits for the writes that the index lacks, so those must be few.
#[test]
fn a_replica_applies_a_burst_no_faster_than_it_indexes() {
    const DOCUMENTS: i64 = 1000;
    /// The batch in progress and the queue each have at most 800 KB.
    const UNINDEXED_MAX: i64 = 450;
    let primary = Node::ringfort(1);
    let mut client = primary.connect();
    run(&mut client, "FT.CREATE i PREFIX 1 d: SCHEMA t TEXT NOSTEM");
    let replicas = [1, 4].map(|workers| replica_of(&primary, Server::Ours(workers)));
    for replica in &replicas {
        assert_eq!(count(&mut replica.connect(), "*"), 0);
    }
    let stopped = replicas.each_ref().map(Stopped::stop);
    let text: String = (0..800).map(|word| format!("w{word:03},")).collect();
    for number in 0..DOCUMENTS {
        run(&mut client, &format!("HSET d:{number} t {text}"));
    }
    for (replica, stopped) in replicas.iter().zip(stopped) {
        let mut client = replica.connect();
        drop(stopped);
        eventually("the replica has indexed everything", || {
            let applied = run(&mut client, "DBSIZE").integer();
            let indexed = number(replica, "search_total_num_docs_in_indexes");
            assert!(applied - indexed <= UNINDEXED_MAX, "{indexed} of {applied} are indexed");
            (indexed == DOCUMENTS).then_some(())
        });
        assert_same_data(&[&primary, replica]);
    }
}
